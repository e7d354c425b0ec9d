/* SPDX-License-Identifier: Apache-2.0 */
/* See options.h. */
#include "base/process/options.h"

#include <argp.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>

#include "base/redact/redact.h"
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
    redact_message(text);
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
static struct limit_text limit_text(const struct quantity *quantity, uint64_t n)
{
    struct limit_text text;
    size_t i = 0;
    while (quantity->suffixes[i] && n % quantity->factor[i])
        i++;
    snprintf(text.s, sizeof text.s, "%" PRIu64 "%.1s",
             quantity->suffixes[i] ? n / quantity->factor[i] : n, &quantity->suffixes[i]);
    return text;
}

/* Parses and checks an option's number, size or duration. A wrong value ends the process. */
static uint64_t take_quantity(const struct option_row *row, const struct quantity *quantity,
                              const char *text)
{
    uint64_t n, max = row->max ? row->max : row->u32 ? UINT32_MAX : UINT64_MAX;
    struct why rule;
    char with_unit[32];

    bool is_bare = row->bare_unit && parse_count(text, &n) == 0;
    if (is_bare)
        snprintf(with_unit, sizeof with_unit, "%" PRIu64 "%s", n, row->bare_unit);
    bool is_parsed = quantity->parse(is_bare ? with_unit : text, &n) == 0;

    /* The message states the whole range only if the upper limit is a real one. */
    if (max < INT64_MAX && (!is_parsed || n < row->min || n > max))
        why_set(&rule, "%s from %s to %s", quantity->noun, limit_text(quantity, row->min).s,
                limit_text(quantity, max).s);
    else if (!is_parsed || n > max)
        why_set(&rule, "%s such as %s", quantity->noun, quantity->example);
    else if (n < row->min)
        why_set(&rule, "%s of at least %s", quantity->noun, limit_text(quantity, row->min).s);
    else if (row->multiple && n % row->multiple)
        why_set(&rule, "multiple of %s", limit_text(quantity, row->multiple).s);
    else
        return n;
    options_fail("--%s must be a %s, not '%s'", row->name, rule.text, text);
}

uint64_t options_number(const char *name, const char *text, uint64_t min, uint64_t max)
{
    return take_quantity(&(struct option_row){name, .min = min, .max = max}, &number, text);
}

static double take_real(const struct option_row *row, const char *text)
{
    char *end;
    errno = 0;
    double n = strtod(text, &end);
    if (errno || *end || !(n > 0) || n > (double)row->max)
        options_fail("--%s must be a number above 0 and up to %" PRIu64 ", not '%s'", row->name,
                     row->max, text);
    return n;
}

/* Returns the position of the word. On the way, it builds the list "a, b or c" for the message. */
static unsigned take_choice(const struct option_row *row, const char *text)
{
    char words[128], list[4 * sizeof words], *rest = words, *end = list;

    TEXT_SET(words, row->choices);
    for (unsigned i = 0; rest; i++) {
        const char *word = strsep(&rest, "|");
        if (strcmp(word, text) == 0)
            return i;
        end = stpcpy(stpcpy(end, i == 0 ? "" : rest ? ", " : " or "), word);
    }
    options_fail("--%s must be %s, not '%s'", row->name, list, text);
}

/* Checks an option's value, and stores it in each destination that the row has. */
static void take_option(const struct option_row *row, const char *text)
{
    unsigned at = row->count_max ? *row->count : 0,
             choice = row->choices ? take_choice(row, text) : 0;

    if (row->count_max && at == row->count_max)
        options_fail("--%s can be given at most %u times", row->name, row->count_max);
    if (row->valid_name && !parse_is_valid_name(text))
        options_fail("--%s: '%.80s' is not a valid name; " NAME_RULE, row->name, text);
    if (row->uuid && uuid_parse(text, &row->uuid[at]) < 0)
        options_fail("--%s must be a UUID, not '%s'", row->name, text);

    if (row->flag)
        *row->flag = true;
    if (row->text)
        row->text[at] = text;
    if (row->valid_name)
        *row->valid_name = text;
    if (row->choice)
        *row->choice = choice;

    if (row->u32)
        *row->u32 = (uint32_t)take_quantity(row, &number, text);
    if (row->u64)
        *row->u64 = take_quantity(row, &number, text);
    if (row->size_bytes)
        *row->size_bytes = take_quantity(row, &size, text);
    if (row->duration_ns)
        *row->duration_ns = take_quantity(row, &duration, text);
    if (row->real)
        *row->real = take_real(row, text);

    if (row->take)
        row->take(text);
    if (row->count)
        ++*row->count;
}

/* ---- argp ---- */

struct parser {
    const struct option_row *row[ROWS_MAX];
    struct argp_option option[ROWS_MAX + 1];
    unsigned n, given;
};

static void add_rows(struct parser *p, const struct option_row *table)
{
    for (const struct option_row *row = table; row && row->name; row++) {
        int key = row->letter ? row->letter : FIRST_KEY + (int)p->n;
        assert(p->n < ROWS_MAX && (row->count || !row->count_max) && (row->max || !row->real));
        p->row[p->n] = row;
        p->option[p->n++] = (struct argp_option){
            row->name, key, row->value, row->help ? 0 : OPTION_HIDDEN, row->help, row->group};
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
