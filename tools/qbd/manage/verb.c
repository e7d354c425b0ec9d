/* SPDX-License-Identifier: Apache-2.0 */
/* Runs commands of the form `qbd NOUN VERB ARGUMENTS`: see verb.h. */
#include "tools/qbd/manage/verb.h"

#include <stdarg.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/qbd/common/outcome.h"

#define FIRST_KEY 256

/* An option without a short form gets its key from its index. */
static const struct argp_option all_options[VERB_OPTIONS] = {
    [VERB_JSON] = {.name = "json", .doc = "Print the result as JSON"},
    [VERB_YES] = {.name = "yes", .key = 'y', .doc = "Do not ask for confirmation"},
    [VERB_FORCE] = {.name = "force", .doc = "Skip this command's safety check"},
    [VERB_REPLICAS] = {.name = "replicas",
                       .arg = "N",
                       .doc = "Keep 1, 2, 3 or 5 copies. Two come with a witness (default: 3, or 2 "
                              "with two hosts for data)"},
    [VERB_CLIENTS] = {.name = "clients",
                      .arg = "LIST",
                      .doc = "Admit these clients (see qbd volume allow --help)"},
    [VERB_SECTOR_SIZE] = {.name = "sector-size",
                          .arg = "BYTES",
                          .doc = "Give the volume's devices sectors of 512 or 4096 bytes"},
    [VERB_SHRINK] = {.name = "shrink",
                     .doc = "Allow a smaller size, which discards the data beyond the new end"},
    [VERB_FROM] = {.name = "from", .arg = "DISK", .doc = "Move the replica that is on this disk"},
    [VERB_TO] = {.name = "to",
                 .arg = "DISK",
                 .doc = "Move it to this disk (default: the manager chooses)"},
    [VERB_LOST] = {.name = "lost", .arg = "DISK", .doc = "The name or the id of the lost disk"},
    [VERB_DRY_RUN] = {.name = "dry-run", .doc = "Show what would be done, and change nothing"},
    [VERB_NO_WAIT] = {.name = "no-wait", .doc = "Start the work, and do not wait for its end"},
    [VERB_CANCEL] = {.name = "cancel", .doc = "Withdraw an earlier request"},
    [VERB_QUIET] = {.name = "quiet", .key = 'q', .doc = "Do not show progress"},
    [VERB_KEY_FILE] = {.name = "key-file",
                       .arg = "FILE",
                       .doc = "The backups are encrypted with the key in FILE"},
    [VERB_RATE] = {.name = "rate", .arg = "SIZE", .doc = "Copy at most SIZE bytes per second"},
    [VERB_KEEP] = {.name = "keep", .arg = "N", .doc = "Keep the newest N, and delete the others"},
    [VERB_FULL] = {.name = "full", .doc = "Read all data, and write every object again"},
    [VERB_SALVAGE] = {.name = "salvage",
                      .doc = "Skip data that cannot be read, list its ranges, and exit with 1"},
    [VERB_PART] = {.name = "part",
                   .arg = "N/TOTAL",
                   .doc = "Verify this part of the data, such as 3/7 or 1-2/7"},
    [VERB_NO_FREEZE] = {.name = "no-freeze", .doc = "Do not freeze a mounted file system"},
    [VERB_DEFERRED] = {.name = "deferred",
                       .doc = "If clones need it, hide it now and free it with the last clone"},
    [VERB_ALL] = {.name = "all",
                  .doc = "Also list the trash, and deleted volumes that clones need"},
    [VERB_ROLE] = {.name = "role",
                   .arg = "ROLE",
                   .doc = "storage (default), client, viewer or operator"},
    [VERB_LIFE] = {.name = "life", .arg = "TIME", .doc = "Let the token expire after TIME"},
    [VERB_HOST] = {.name = "name", .arg = "HOST", .doc = "Admit only a host with this name"},
    [VERB_EVERY] = {.name = "every",
                    .arg = "TIME",
                    .doc = "Take a snapshot this often, such as 15m, 1h or 7d"},
    [VERB_AT] = {.name = "at", .arg = "HH:MM", .doc = "Run at this time of day, in UTC"},
    [VERB_SCHEDULE] = {.name = "name",
                       .arg = "NAME",
                       .doc = "Select one of the volume's schedules (default: default)"},
    [VERB_KEEP_BACKUPS] = {.name = "keep-backups",
                           .arg = "N",
                           .doc = "Keep the newest N backups (default: as many as --keep)"},
    [VERB_BACKUP] = {.name = "backup",
                     .arg = "TARGET",
                     .doc = "Also make backups, in a directory or in s3://BUCKET/PREFIX"},
    [VERB_LIST] = {.name = "list", .doc = "List the tokens instead"},
    [VERB_REVOKE] = {.name = "revoke", .arg = "ID", .doc = "Revoke this token instead"},
    [VERB_READ_ONLY] = {.name = "read-only", .doc = "Let the user see all, and change nothing"},
    [VERB_CSI] = {.name = "csi", .doc = "Give the user only the rights of the CSI driver"},
    [VERB_LIMIT] = {.name = "limit", .arg = "N", .doc = "Show the newest N events (default: 50)"},
    [VERB_SORT] = {.name = "sort",
                   .arg = "FIGURE",
                   .doc = "Sort the volumes by iops (default), throughput or latency"},
    [VERB_ONCE] = {.name = "once", .doc = "Print the tables once, also on a terminal"},
    [VERB_NOW] = {.name = "now",
                  .doc = "Destroy the data at once, and do not keep it in the trash"},
    [VERB_TRASH] = {.name = "trash", .doc = "List the deleted volumes that can be undeleted"},
    [VERB_CLASS] = {.name = "class",
                    .arg = "CLASS",
                    .doc = "Use only disks of this class, such as ssd"},
    [VERB_IOPS_LIMIT] = {.name = "iops-limit",
                         .arg = "N",
                         .doc = "Allow at most N requests per second"},
    [VERB_BANDWIDTH_LIMIT] = {.name = "bandwidth-limit",
                              .arg = "SIZE",
                              .doc = "Allow at most SIZE bytes per second"},
    [VERB_FOLLOW] = {.name = "follow",
                     .key = 'f',
                     .doc = "Wait for new events, and print one on each line"},
    [VERB_FORMAT] = {.name = "format",
                     .arg = "raw|qcow2|vmdk",
                     .doc = "The format of FILE (default: its suffix)"},
    [VERB_FOLLOW_BACKING] = {.name = "follow-backing",
                             .doc = "Also read the other files that the image names"},
};

static int key_of(unsigned option)
{
    return all_options[option].key ? all_options[option].key : FIRST_KEY + (int)option;
}

/* ---- the command line ---- */

static void finish(struct invocation *in)
{
    free(in->argument);
    json_decref(in->replies);
    cluster_close(&in->cluster);
}

void verb_misused(struct invocation *in, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(in->why.text, sizeof in->why.text, fmt, ap);
    va_end(ap);
    TEXT_SET(in->why.text, in->why.text); /* An argument may contain a newline. */
    fprintf(stderr, "%s: %s\n", in->name, in->why.text);
    finish(in);
    exit(usage_exit_status);
}

bool verb_switch(struct invocation *in, const char *text)
{
    if (strcmp(text, "on") != 0 && strcmp(text, "off") != 0)
        verb_misused(in, "expected on or off, not \"%s\"", text);
    return strcmp(text, "on") == 0;
}

int verb_replicas(struct invocation *in, const char *text)
{
    if (text && (strlen(text) != 1 || !strchr("1235", text[0])))
        verb_misused(in, "the number of replicas must be 1, 2, 3 or 5, not \"%s\"", text);
    return text ? text[0] - '0' : 0;
}

/* Returns the rest of the text from its word number n on. */
static const char *word_at(const char *text, unsigned n)
{
    for (; n > 0 && *text; text++)
        n -= *text == ' ';
    return text;
}

const char *verb_name(struct invocation *in, const char *text)
{
    char volume[NAME_MAX_BYTES], snapshot[NAME_MAX_BYTES];
    if (name_is_valid(text))
        return text;
    if (parse_snapshot_name(text, volume, snapshot))
        verb_misused(
            in, "\"%s\" is not a valid name here, because '@' names a snapshot; expected %s %s",
            text, in->name, in->verb->arguments);
    verb_misused(in, "\"%.80s\" is not a valid name: " NAME_RULE, text);
}

static const char *checked(struct invocation *in, const char *kind, const char *value)
{
    static const char *const names[] = {"NAME", "OLD", "NEW", "DISK", "HOST", "ID"};
    for (size_t i = 0; i < ARRAY_LEN(names); i++)
        if (strncmp(kind, names[i], strlen(names[i])) == 0)
            verb_name(in, value);
    bool is_path = strncmp(kind, "TARGET", 6) == 0 || strncmp(kind, "FILE", 4) == 0;
    for (const char *p = value; *p; p++)
        if (text_is_control(*p) || ((unsigned char)*p >= 0x80 && !is_path))
            verb_misused(in, "\"%.80s\" may contain only printable ASCII characters", value);
    return value;
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct invocation *in = state->input;
    const char *expected = word_at(in->verb->arguments, state->arg_num);
    for (unsigned i = 0; i < VERB_OPTIONS; i++) {
        if (key == key_of(i)) {
            in->option[i] = all_options[i].arg ? checked(in, all_options[i].arg, arg) : "";
            return 0;
        }
    }
    if (key == ARGP_KEY_ARG && strstr(in->verb->arguments, "..."))
        expected = in->verb->arguments;
    if (key == ARGP_KEY_ARG && *expected) {
        in->argument[state->arg_num] = checked(in, expected, arg);
        return 0;
    }
    if (key == ARGP_KEY_ARG && *in->verb->arguments)
        verb_misused(in, "unexpected argument '%.140s'; expected %s %s", arg, in->name,
                     in->verb->arguments);
    if (key == ARGP_KEY_END && *expected && *expected != '[')
        verb_misused(in, "an argument is missing; expected %s %s", in->name, in->verb->arguments);
    return cluster_option_parse(key, arg, state, &in->where);
}

int verb_run(const struct verb *verb, int argc, char **argv)
{
    struct argp_option options[VERB_OPTIONS + 1] = {0}, *next = options;
    struct invocation in = {.verb = verb, .name = argv[0]};
    char doc[2048];
    in.argument = calloc_must((size_t)argc + strlen(verb->arguments), sizeof *in.argument);
    for (unsigned i = 0; i < VERB_OPTIONS; i++) {
        bool takes = verb->options >> i & 1;
        /* A script may pass --yes to every verb. */
        if (takes || i == VERB_YES) {
            *next = all_options[i];
            next->flags = takes ? 0 : OPTION_HIDDEN;
            next++->key = key_of(i);
        }
    }
    snprintf(doc, sizeof doc, "%s.%s%s", verb->summary, verb->details ? "\v" : "",
             verb->details ? verb->details : "");
    struct argp argp = {.options = options,
                        .parser = parse,
                        .args_doc = verb->arguments,
                        .doc = doc,
                        .children = cluster_option_children};
    parse_arguments(&argp, argc, argv, &in);
    in.replies = json_array();
    int err = verb->run(&in);
    finish(&in);
    return command_end(in.name, err, &in.why);
}

/* The options that name the cluster may come before the verb. */
static int find_verb(int argc, char **argv)
{
    int i = 1;
    for (; i < argc && argv[i][0] == '-'; i++)
        i += strcmp(argv[i], "--dir") == 0 || strcmp(argv[i], "--root") == 0 ||
             strcmp(argv[i], "-d") == 0;
    return i;
}

static void print_verbs(const char *noun, const struct verb *verbs, size_t n)
{
    printf("Usage: %s VERB [ARGUMENT...] [OPTION...]\n\n", noun);
    uint64_t width = 24;
    for (size_t i = 0; i < n; i++)
        width = max_u64(width, strlen(verbs[i].name) + strlen(verbs[i].arguments));
    for (size_t i = 0; i < n; i++)
        printf("  %s %-*s %s\n", verbs[i].name, (int)(width - strlen(verbs[i].name)),
               verbs[i].arguments, verbs[i].summary);
    printf("\nRun %s VERB --help for the options of a verb.\n", noun);
}

/* Verbs that users look for under the wrong noun. */
static const char *other_command(const char *noun, const char *verb)
{
    static const struct {
        const char *noun, *verb, *command;
    } others[] = {
        {"qbd snapshot", "clone", "qbd volume clone"},
        {"qbd snapshot", "rollback", "qbd volume rollback"},
        {"qbd snapshot", "restore", "qbd volume rollback or qbd volume clone"},
        {"qbd volume", "snapshot", "qbd snapshot create"},
        {"qbd volume", "backup", "qbd backup create"},
        {"qbd volume", "restore", "qbd backup restore or qbd volume rollback"},
        {"qbd backup", "delete", "qbd backup prune"},
    };
    for (size_t i = 0; i < ARRAY_LEN(others); i++)
        if (strcmp(noun, others[i].noun) == 0 && strcmp(verb, others[i].verb) == 0)
            return others[i].command;
    return NULL;
}

static bool names_verb(const char *word, const char *verb)
{
    static const char *const aliases[][2] = {
        {"ls", "list"}, {"rm", "delete"}, {"rm", "remove"}, {"info", "show"}};
    bool found = strcmp(word, verb) == 0;
    for (size_t i = 0; i < ARRAY_LEN(aliases); i++)
        found |= strcmp(word, aliases[i][0]) == 0 && strcmp(verb, aliases[i][1]) == 0;
    return found;
}

int verb_dispatch(const struct verb *verbs, size_t n, int argc, char **argv)
{
    int at = find_verb(argc, argv);
    char name[64];
    for (size_t i = 0; at < argc && i < n; i++) {
        if (!names_verb(argv[at], verbs[i].name))
            continue;
        snprintf(name, sizeof name, "%s %s", argv[0], verbs[i].name);
        memmove(argv + 2, argv + 1, (size_t)(at - 1) * sizeof *argv);
        argv[1] = name;
        int status = verbs[i].command ? verbs[i].command(argc - 1, argv + 1)
                                      : verb_run(&verbs[i], argc - 1, argv + 1);
        argv[1] = argv[0];
        return status;
    }
    if (at >= argc && strcmp(argv[argc - 1], "--help") == 0) {
        print_verbs(argv[0], verbs, n);
        return 0;
    }
    const char *other = at < argc ? other_command(argv[0], argv[at]) : NULL;
    if (other) {
        fprintf(stderr, "%s: unknown verb \"%s\"; use %s\n", argv[0], argv[at], other);
        return usage_exit_status;
    }
    if (at < argc)
        fprintf(stderr, "%s: unknown verb \"%s\"; expected", argv[0], argv[at]);
    else if (argc > 1)
        fprintf(stderr, "%s: a verb is missing before %s; expected", argv[0], argv[1]);
    else
        fprintf(stderr, "%s: a verb is missing; expected", argv[0]);
    for (size_t i = 0; i < n; i++)
        fprintf(stderr, "%s %s", i == 0 ? "" : i + 1 < n ? "," : " or", verbs[i].name);
    fputc('\n', stderr);
    return usage_exit_status;
}

/* ---- requests ---- */

bool verb_outcome_is_unknown(const struct invocation *in)
{
    return strcmp(in->cluster.api.code, "outcome_unknown") == 0;
}

json_t *verb_call(struct invocation *in, const char *method, json_t *body, const char *path, ...)
{
    bool changes = strcmp(method, "GET") != 0;
    char text[API_PATH_BYTES];
    va_list ap;
    va_start(ap, path);
    vsnprintf(text, sizeof text, path, ap);
    va_end(ap);
    /* The cluster is opened this late so that wrong usage is reported first. */
    if (!in->cluster.book && cluster_open(&in->cluster, &in->where, &in->why) < 0) {
        json_decref(body);
        return NULL;
    }
    in->cluster.api.command = in->name;
    if (changes)
        outcome_if_interrupted("the change may still take effect; check it before you repeat it");
    json_t *reply = cluster_call(&in->cluster, method, body, &in->why, "%s", text);
    if (reply)
        json_array_append_new(in->replies, reply);
    else if (verb_outcome_is_unknown(in))
        why_append(&in->why, "the change may still take effect");
    else if (strcmp(in->cluster.api.code, "no_leader") == 0 && in->cluster.api.status == 0)
        why_append(&in->why, "run qbd status%s to see why", in->cluster.option);
    else if (changes && !strstr(in->why.text, "nothing was changed"))
        why_append(&in->why, "nothing was changed");
    return reply;
}

int verb_confirm(struct invocation *in, const char *loss, ...)
{
    char text[WHY_MAX];
    va_list ap;
    if (in->option[VERB_YES])
        return 0;
    va_start(ap, loss);
    vsnprintf(text, sizeof text, loss, ap);
    va_end(ap);
    return command_confirm(text, &in->why);
}

int verb_delete_each(struct invocation *in,
                     json_t *(*find)(struct invocation *in, const char *name),
                     int (*destroy)(struct invocation *in, const char *name, json_t *found))
{
    json_t *found, *all = json_array();
    size_t i;
    json_array_append_new(in->replies, all);
    for (i = 0; in->argument[i]; i++)
        if (json_array_append(all, find(in, in->argument[i])) < 0)
            return -1;
    /* An origin is tried again after the others, because its clones may be among them. */
    size_t n = json_array_size(all), n_left = n, n_refused = 0;
    for (i = 0; n_left > 0; i = (i + 1) % n) {
        found = json_array_get(all, i);
        if (json_is_null(found))
            continue;
        if (destroy(in, in->argument[i], found) == 0) {
            json_array_set_new(all, i, json_null());
            n_left--;
            n_refused = 0;
        } else if (strcmp(in->cluster.api.code, "has_clones") != 0 || ++n_refused == n_left) {
            return n_left == n
                       ? -1
                       : why_append(&in->why, "the command has deleted %zu of the %zu, though",
                                    n - n_left, n);
        }
    }
    return 0;
}
