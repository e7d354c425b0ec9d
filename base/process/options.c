/* SPDX-License-Identifier: Apache-2.0 */
/* See options.h. */
#include "base/process/options.h"

#include <argp.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>

#include "base/util/parse.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "base/util/why.h"

#define ROWS_MAX 64u
#define FIRST_KEY 256 /* argp takes a lower key for the letter of a short form. */

int options_exit_status = 2;
static char command_name[NAME_MAX_BYTES];

void options_fail(const char *fmt, ...)
{
    char text[WHY_MAX];
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);
    TEXT_SET(text, text); /* An argument may contain a newline. */
    fprintf(stderr, "%s: %s\n", command_name, text);
    exit(options_exit_status);
}

/* ---- values ---- */

/* A type of number, and the units in which a message shows its limits. */
struct quantity {
    const char *noun, *example;
    int (*parse)(const char *text, uint64_t *ret);
    uint64_t factor[3]; /* In descending order. */
    const char *suffixes;
};

static int parse_count(const char *text, uint64_t *ret)
{
    return parse_decimal(text, 0, UINT64_MAX, ret);
}

static const struct quantity number = {"number", "10", parse_count, {0}, ""};
static const struct quantity size = {
    "size", "4K, 64M or 2G", parse_size, {1 << 30, 1 << 20, 1 << 10}, "GMK"};
static const struct quantity duration = {
    "duration", "30s, 12h or 7d", parse_duration, {3600 * NS_PER_S, NS_PER_S}, "hs"};

struct limit_text {
    char s[24];
};

/* Writes a limit as a user would type it. */
static struct limit_text limit_text(const struct quantity *q, uint64_t n)
{
    struct limit_text text;
    size_t i = 0;
    while (q->suffixes[i] && n % q->factor[i])
        i++;
    snprintf(text.s, sizeof text.s, "%" PRIu64 "%.1s", q->suffixes[i] ? n / q->factor[i] : n,
             &q->suffixes[i]);
    return text;
}

static uint64_t take_quantity(const struct option_row *o, const struct quantity *q,
                              const char *text)
{
    uint64_t n, max = o->max ? o->max : o->u32 ? UINT32_MAX : UINT64_MAX;
    struct why rule;
    char with_unit[32];
    bool is_bare = o->bare_unit && parse_count(text, &n) == 0;
    if (is_bare)
        snprintf(with_unit, sizeof with_unit, "%" PRIu64 "%s", n, o->bare_unit);
    bool is_parsed = q->parse(is_bare ? with_unit : text, &n) == 0;
    if (max < INT64_MAX && (!is_parsed || n < o->min || n > max))
        why_set(&rule, "%s from %s to %s", q->noun, limit_text(q, o->min).s, limit_text(q, max).s);
    else if (!is_parsed || n > max)
        why_set(&rule, "%s such as %s", q->noun, q->example);
    else if (n < o->min)
        why_set(&rule, "%s of at least %s", q->noun, limit_text(q, o->min).s);
    else if (o->multiple && n % o->multiple)
        why_set(&rule, "multiple of %s", limit_text(q, o->multiple).s);
    else
        return n;
    options_fail("--%s must be a %s, not '%s'", o->name, rule.text, text);
}

uint64_t options_number(const char *name, const char *text, uint64_t min, uint64_t max)
{
    return take_quantity(&(struct option_row){name, .min = min, .max = max}, &number, text);
}

static double take_real(const struct option_row *o, const char *text)
{
    char *end;
    errno = 0;
    double n = strtod(text, &end);
    if (errno || *end || !(n > 0) || n > (double)o->max)
        options_fail("--%s must be a number above 0 and up to %" PRIu64 ", not '%s'", o->name,
                     o->max, text);
    return n;
}

static unsigned take_choice(const struct option_row *o, const char *text)
{
    char words[128], list[4 * sizeof words], *rest = words, *end = list;
    TEXT_SET(words, o->choices);
    for (unsigned i = 0; rest; i++) {
        const char *word = strsep(&rest, "|");
        if (strcmp(word, text) == 0)
            return i;
        end = stpcpy(stpcpy(end, i == 0 ? "" : rest ? ", " : " or "), word);
    }
    options_fail("--%s must be %s, not '%s'", o->name, list, text);
}

static void take_option(const struct option_row *o, const char *text)
{
    unsigned at = o->count_max ? *o->count : 0, choice = o->choices ? take_choice(o, text) : 0;
    if (o->count_max && at == o->count_max)
        options_fail("--%s can be given at most %u times", o->name, o->count_max);
    if (o->valid_name && !parse_is_valid_name(text))
        options_fail("--%s: '%.80s' is not a valid name; " NAME_RULE, o->name, text);
    if (o->uuid && uuid_parse(text, &o->uuid[at]) < 0)
        options_fail("--%s must be a UUID, not '%s'", o->name, text);
    if (o->flag)
        *o->flag = true;
    if (o->text)
        o->text[at] = text;
    if (o->valid_name)
        *o->valid_name = text;
    if (o->choice)
        *o->choice = choice;
    if (o->u32)
        *o->u32 = (uint32_t)take_quantity(o, &number, text);
    if (o->u64)
        *o->u64 = take_quantity(o, &number, text);
    if (o->size_bytes)
        *o->size_bytes = take_quantity(o, &size, text);
    if (o->duration_ns)
        *o->duration_ns = take_quantity(o, &duration, text);
    if (o->real)
        *o->real = take_real(o, text);
    if (o->take)
        o->take(text);
    if (o->count)
        ++*o->count;
}

/* ---- argp ---- */

struct parser {
    const struct option_row *row[ROWS_MAX];
    struct argp_option option[ROWS_MAX + 1];
    unsigned n, given;
};

static void add_rows(struct parser *p, const struct option_row *table)
{
    for (const struct option_row *o = table; o && o->name; o++) {
        int key = o->letter ? o->letter : FIRST_KEY + (int)p->n;
        assert(p->n < ROWS_MAX && (o->count || !o->count_max) && (o->max || !o->real));
        p->row[p->n] = o;
        p->option[p->n++] = (struct argp_option){
            o->name, key, o->value, o->help ? 0 : OPTION_HIDDEN, o->help, o->group};
    }
}

/* NOLINTNEXTLINE(readability-non-const-parameter): argp defines the type. */
static error_t on_key(int key, char *text, struct argp_state *state)
{
    struct parser *p = state->input;
    /* getopt prints its own error line, and argp would add a second one to this stream. Without
     * the stream, argp also does not exit. */
    state->err_stream = NULL;
    for (unsigned i = 0; i < p->n; i++) {
        if (p->option[i].key == key) {
            take_option(p->row[i], text ? text : "");
            p->given |= p->row[i]->bit;
            return 0;
        }
    }
    return ARGP_ERR_UNKNOWN;
}

char **options_parse(const struct command_line *line, int argc, char **argv)
{
    struct parser p = {0};
    struct argp argp = {
        .options = p.option, .parser = on_key, .args_doc = line->arguments, .doc = line->help};
    int first = argc;
    for (size_t i = 0; i < ARRAY_LEN(line->shared); i++)
        add_rows(&p, line->shared[i]);
    add_rows(&p, line->options);
    TEXT_SET(command_name, basename(argv[0]));
    if (argp_parse(&argp, argc, argv, 0, &first, &p))
        exit(options_exit_status);
    if ((uint32_t)(argc - first) > line->arguments_max)
        options_fail("unexpected argument '%s'", argv[first + line->arguments_max]);
    if (line->given)
        *line->given = p.given;
    return argv + first;
}
