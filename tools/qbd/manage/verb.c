/* SPDX-License-Identifier: Apache-2.0 */
/* Runs commands of the form `qbd NOUN VERB ARGUMENTS`: see verb.h. */
#include "tools/qbd/manage/verb.h"

#include <stdarg.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/terminal.h"
#include "tools/lib/image/image_format.h"
#include "tools/qbd/manage/output.h"

/* A user who writes a lower rate without a unit does not mean bytes. */
#define BARE_RATE_MIN_BYTES (64u << 10)

static struct verb_numbers numbers;

static void check_rate(const char *text)
{
    uint64_t n;
    if (parse_decimal(text, 0, BARE_RATE_MIN_BYTES - 1, &n) == 0)
        options_fail("--rate needs a unit, as in --rate %sM", text);
}

/* list_options() adds invocation.option as a destination to each row. */
static const struct option_row all_options[VERB_OPTIONS] = {
    [VERB_JSON] = {"json", .help = "Print the result as JSON"},
    [VERB_WIDE] = {TERMINAL_WIDE_OPTION},
    [VERB_YES] = {"yes", .help = "Do not ask for confirmation", .letter = 'y'},
    [VERB_FORCE] = {"force", .help = "Skip this command's safety check"},
    [VERB_SHRINK] = {"shrink",
                     .help = "Allow a smaller size, which discards the data beyond the new end"},
    [VERB_KEEP_OLD_DATA] = {"keep-old-data",
                            .help = "After a recovery, keep the data that lies beyond the end"},
    [VERB_ZERO_OLD_DATA] = {"zero-old-data",
                            .help = "After a recovery, erase the data that lies beyond the end"},
    [VERB_FROM] = {"from", "DISK", .help = "Move the replica that is on this disk"},
    [VERB_TO] = {"to", "DISK", .help = "Move it to this disk (default: the manager chooses)"},
    [VERB_LOST] = {"lost", "DISK", .help = "Another way to give the argument DISK"},
    [VERB_DRY_RUN] = {"dry-run", .help = "Show what would be done, and change nothing"},
    [VERB_SIZE] = {"size", "SIZE", .help = "Fail unless the image has exactly SIZE bytes",
                   .size_bytes = &numbers.size_bytes, .min = 1},
    [VERB_WAIT] = {"wait", .help = "Wait until this host's device, if any, has grown"},
    [VERB_NO_WAIT] = {"no-wait", .help = "Start the work, and do not wait for its end"},
    [VERB_CANCEL] = {"cancel", .help = "Withdraw an earlier request"},
    [VERB_QUIET] = {"quiet", .help = "Do not show progress", .letter = 'q'},
    [VERB_KEY_FILE] = {"key-file", "FILE",
                       .help = "The backups are encrypted with the key in FILE"},
    [VERB_NO_ENCRYPTION] = {"no-encryption", .help = "Store the backups without a key"},
    [VERB_RATE] = {"rate", "SIZE", .help = "Copy at most SIZE bytes per second",
                   .size_bytes = &numbers.rate_bytes, .min = 1, .take = check_rate},
    [VERB_TO_SITE] = {"to", "SITE", .help = "Let SITE read these volumes"},
    [VERB_FROM_SITE] = {"from", "SITE", .help = "Fetch the volumes from SITE"},
    [VERB_ALL_MIRRORS] = {"all",
                          .help = "Take all mirrors that do not have that role at this site"},
    [VERB_KEEP] = {"keep", "N", .help = "Keep the newest N, and delete the others"},
    [VERB_FULL] = {"full", .help = "Read all data, and write every object again"},
    [VERB_SALVAGE] = {"salvage",
                      .help = "Skip data that cannot be read, list its ranges, and exit with 1"},
    [VERB_PART] = {"part", "N/TOTAL", .help = "Verify this part of the data, such as 3/7 or 1-2/7"},
    [VERB_NO_FREEZE] = {"no-freeze", .help = "Do not freeze a mounted file system"},
    [VERB_DEFERRED] = {"deferred",
                       .help = "If clones need it, hide it now and free it with the last clone"},
    [VERB_ALL] = {"all", .help = "Also list the trash, and deleted volumes that clones need"},
    [VERB_ALL_CLAIMS] = {"all", .help = "Print the objects of every volume that has a claim"},
    [VERB_ALL_SCHEDULES] = {"all", .help = "Resume the backups of all schedules"},
    [VERB_ALL_VOLUMES] = {"all", .help = "Restore a whole cluster: its configuration and volumes"},
    [VERB_LATEST] = {"latest", .help = "Restore the newest backup of the volume"},
    [VERB_BEFORE] = {"before", "TIME",
                     .help = "With --all or --latest, ignore all from TIME on, such as "
                             "2027-01-04T03:00:00Z"},
    [VERB_CLUSTER] = {"cluster", "ID",
                      .help = "With --all, restore the cluster whose id begins with ID"},
    [VERB_ROLE] = {"role", "ROLE", .help = "storage (default), client, viewer, operator or site",
                   .choices = "storage|client|viewer|operator|site"},
    [VERB_LIFE] = {"life", "TIME", .help = "Let the token expire after TIME",
                   .duration_ns = &numbers.life_ns, .min = NS_PER_S},
    [VERB_HOST] = {"name", "NAME",
                   .help = "Admit only this host or site, or name a program's token"},
    [VERB_EVERY] = {"every", "TIME", .help = "Take a snapshot this often, such as 15m, 1h or 7d"},
    [VERB_AT] = {"at", "HH:MM",
                 .help = "Run at this time of day, in UTC or as in '02:00 Europe/Berlin'"},
    [VERB_SCHEDULE] = {"name", "NAME",
                       .help = "Select one of the volume's schedules (default: default)"},
    [VERB_TEMPLATE] = {"template", "NAME", .help = "Select this template instead of a volume"},
    [VERB_TEMPLATES] = {"templates", .help = "List the templates instead"},
    [VERB_KEEP_BACKUPS] = {"keep-backups", "N",
                           .help = "Keep the newest N backups (default: as many as --keep)",
                           .u64 = &numbers.keep_backups, .min = 1, .max = INT64_MAX},
    [VERB_BACKUP] = {"backup", "TARGET",
                     .help = "Also make backups, in a directory or in s3://BUCKET/PREFIX"},
    [VERB_LIST] = {"list", .help = "List the tokens instead"},
    [VERB_REVOKE] = {"revoke", "ID", .help = "Revoke this token instead"},
    [VERB_READ_ONLY] = {"read-only", .help = "Let the user see all, and change nothing"},
    [VERB_CSI] = {"csi", .help = "Give the user only the rights of the CSI driver"},
    [VERB_USES] = {"uses", "N", .help = "Admit up to N hosts (default: 1)", .u64 = &numbers.uses,
                   .min = 1},
    [VERB_LIMIT] = {"limit", "N", .help = "Show the newest N events (default: 50)",
                    .u64 = &numbers.limit, .min = 1},
    [VERB_SORT] = {"sort", "FIGURE",
                   .help = "Sort the volumes by iops (default), throughput or latency",
                   .choices = "iops|throughput|latency"},
    [VERB_ONCE] = {"once", .help = "Print the tables once, also on a terminal"},
    [VERB_NOW] = {"now", .help = "Destroy the data at once, and do not keep it in the trash"},
    [VERB_TRASH] = {"trash", .help = "List the deleted volumes that can be undeleted"},
    [VERB_FOLLOW] = {"follow", .help = "Wait for new events, and print one on each line",
                     .letter = 'f'},
    [VERB_FORMAT] = {"format", "FORMAT",
                     .help = "raw, qcow2, vmdk, vhdx, vpc, vdi, qed or parallels (default: the "
                             "suffix of FILE)",
                     .choices = IMAGE_FORMATS},
    [VERB_ALLOW_SHORT] = {"allow-short",
                          .help = "Accept a size that is smaller than the contents say"},
    [VERB_FOLLOW_BACKING] = {"follow-backing",
                             .help = "Also read the other files that the image names"},
    [VERB_ACCESS_MODE] =
        {"access-mode", "MODE",
         .help = "ReadWriteOncePod (default), ReadWriteOnce, ReadOnlyMany or ReadWriteMany",
         .choices = "ReadWriteOncePod|ReadWriteOnce|ReadOnlyMany|ReadWriteMany"},
    [VERB_BLOCK] = {"block", .help = "Give the pods the device instead of its file system"},
    [VERB_SECRET] = {"secret", "SECRET",
                     .help = "This Secret in the claim's namespace has the volume's key"},
    [VERB_STORAGE_CLASS] = {"storage-class", "CLASS",
                            .help = "The StorageClass of the claim (default: qbd)"},
};

/* ---- the command line ---- */

bool verb_switch(const char *text)
{
    if (strcmp(text, "on") != 0 && strcmp(text, "off") != 0)
        options_fail("expected on or off, not \"%s\"", text);
    return strcmp(text, "on") == 0;
}

json_t *verb_parse_property(const struct property *p, const char *text)
{
    json_t *value = property_parse(p, text);
    if (!value)
        options_fail("the %s must be %s, not \"%s\"", p->noun, property_text_rule(p).s, text);
    return value;
}

const char *verb_property_text(const struct invocation *in, const char *name)
{
    const struct property *p = property_find(name);
    assert(p);
    return in->property_text[p - property_table];
}

bool verb_takes(const struct verb *verb, enum verb_option option)
{
    for (size_t i = 0; i < OPTIONS_PER_VERB_MAX && verb->options[i] != VERB_NO_OPTION; i++)
        if (verb->options[i] == option)
            return true;
    return false;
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
    if (parse_is_valid_name(text))
        return text;
    if (parse_snapshot_name(text, volume, snapshot))
        options_fail(
            "\"%s\" is not a valid name here, because '@' names a snapshot; expected %s %s", text,
            in->name, in->verb->arguments);
    options_fail("\"%.80s\" is not a valid name: " NAME_RULE, text);
}

/* Returns true if an argument for a VOLUME is a list, and the verb accepts lists. */
static bool has_list(const struct invocation *in)
{
    for (unsigned i = 0; in->verb->run_list && in->argument[i]; i++) {
        const char *kind = word_at(in->verb->arguments, i);
        if (strncmp(kind + (*kind == '['), "VOLUME", strlen("VOLUME")) == 0 &&
            strchr(in->argument[i], ','))
            return true;
    }
    return false;
}

/* Returns the value of an argument or option, and exits if it is not valid. `kind` is its word in
 * the usage text. Names become parts of the API's paths, and only a file's path may be other than
 * ASCII. */
static const char *checked(struct invocation *in, const char *kind, const char *value)
{
    static const char *const names[] = {"NAME", "OLD", "NEW", "DISK", "HOST", "ID"};
    for (size_t i = 0; i < ARRAY_LEN(names); i++)
        if (strncmp(kind, names[i], strlen(names[i])) == 0)
            verb_name(in, value);

    bool is_path =
        strncmp(kind + (*kind == '['), "TARGET", 6) == 0 || strncmp(kind, "FILE", 4) == 0;
    for (const char *p = value; *p; p++)
        if (text_is_control(*p) || ((unsigned char)*p >= 0x80 && !is_path))
            options_fail("\"%.80s\" may contain only printable ASCII characters", value);
    return value;
}

/* Matches the words of the command line with the verb's usage text, in which "..." repeats the only
 * argument, and brackets mark the optional ones. */
static void take_arguments(struct invocation *in, char **words)
{
    const char *all = in->verb->arguments;
    unsigned n = 0;
    for (; words[n]; n++) {
        const char *expected = strstr(all, "...") ? all : word_at(all, n);
        if (!*expected)
            options_fail("unexpected argument '%.140s'; expected %s %s", words[n], in->name, all);
        bool is_list = strcmp(expected, "NEW") == 0 && has_list(in);
        in->argument[n] = checked(in, is_list ? "LIST" : expected, words[n]);
    }

    if (*word_at(all, n) && *word_at(all, n) != '[')
        options_fail("an argument is missing; expected %s %s", in->name, all);
}

/* Fills `next` with the options of the verb. The invocation is their destination. */
static void list_options(struct invocation *in, struct option_row *next)
{
    for (enum verb_option i = VERB_NO_OPTION + 1; i < VERB_OPTIONS; i++) {
        bool takes = verb_takes(in->verb, i);
        /* A script may pass --yes to every verb. */
        if (takes || i == VERB_YES) {
            *next = all_options[i];
            next->help = takes ? next->help : NULL;
            next++->text = &in->option[i];
        }
    }

    for_each_property(p)
        if (p->traits & in->verb->property_trait)
            *next++ = (struct option_row){p->name, p->option_value, p->option_help,
                                          .text = &in->property_text[p - property_table]};
}

static void take_properties(struct invocation *in)
{
    in->properties = json_object();
    json_array_append_new(in->replies, in->properties);
    for_each_property(p) {
        const char *text = in->property_text[p - property_table];
        if (text) /* The option of a switch takes no value. */
            json_object_set_new(in->properties, p->member,
                                p->option_value ? verb_parse_property(p, text) : json_true());
    }
}

static void parse_command_line(struct invocation *in, int argc, char **argv)
{
    const struct verb *verb = in->verb;
    struct option_row options[VERB_OPTIONS + PROPERTIES_MAX] = {0};
    char help[2048];

    list_options(in, options);
    snprintf(help, sizeof help, "%s.%s%s", verb->summary, verb->details ? "\v" : "",
             verb->details ? verb->details : "");

    struct command_line line = {.options = options,
                                .arguments = verb->arguments,
                                .arguments_max = *verb->arguments ? OPTIONS_ANY_ARGUMENTS : 0,
                                .help = help};

    numbers = (struct verb_numbers){0};
    char **words = cluster_parse_options(line, argc, argv, &in->where);
    in->number = numbers;

    for (const struct option_row *o = options; o->name; o++)
        if (o->value && *o->text)
            checked(in, o->value, *o->text);

    take_arguments(in, words);
    take_properties(in);
}

int verb_run(const struct verb *verb, int argc, char **argv)
{
    assert(verb->run && !verb->command);
    struct invocation in = {.verb = verb, .name = argv[0], .replies = json_array()};
    in.argument = must_calloc((size_t)argc + strlen(verb->arguments), sizeof *in.argument);
    parse_command_line(&in, argc, argv);

    in.results = has_list(&in) ? json_array() : NULL;
    int err = (in.results ? verb->run_list : verb->run)(&in);
    if (json_array_size(in.results) > 0)
        output_json(in.results);

    json_decref(in.results);
    free(in.argument);
    json_decref(in.replies);
    cluster_close(&in.cluster);

    int status = command_end(in.name, err, &in.why);
    return err && in.failure_status ? in.failure_status : status;
}

/* Returns the index of the verb. The options that name the cluster may come before it. */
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
        {"qbd volume", "attach", "qbd attach"},
        {"qbd volume", "map", "qbd attach"},
        {"qbd volume", "mount", "qbd attach"},
        {"qbd volume", "detach", "qbd detach"},
        {"qbd volume", "unmap", "qbd detach"},
        {"qbd volume", "status", "qbd volume show"},
        {"qbd volume", "grow", "qbd volume resize"},
        {"qbd backup", "delete", "qbd backup prune"},
        {"qbd backup", "schedule", "qbd schedule set"},
        {"qbd cluster", "status", "qbd status"},
        {"qbd cluster", "health", "qbd status"},
        {"qbd cluster", "show", "qbd status"},
        {"qbd cluster", "info", "qbd status"},
        {"qbd cluster", "create", "qbd cluster init"},
        {"qbd cluster", "leave", "qbd host remove"},
        {"qbd config", "get", "qbd cluster get"},
        {"qbd config", "set", "qbd cluster set"},
        {"qbd disk", "replace",
         "qbd disk add for the new drive, and then qbd rebuild for a lost "
         "disk, or qbd disk drain for one that works"},
        {"qbd disk", "rebuild", "qbd rebuild"},
        {"qbd disk", "status", "qbd disk list"},
        {"qbd host", "add", "qbd cluster token here, and qbd cluster join on the new host"},
        {"qbd host", "join", "qbd cluster join"},
        {"qbd host", "drain", "qbd disk drain for each of its disks"},
        {"qbd host", "status", "qbd host list"},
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

        /* The verb's parser sees "qbd NOUN VERB" as its program name, followed by all other words
         * of the command line. */
        memmove(argv + 2, argv + 1, (size_t)(at - 1) * sizeof *argv);
        argv[1] = name;
        int status = verbs[i].command ? verbs[i].command(argc - 1, argv + 1)
                                      : verb_run(&verbs[i], argc - 1, argv + 1);
        argv[1] = argv[0];
        return status;
    }

    /* No verb has matched, so show the help or explain the mistake. */
    while (verbs[n - 1].is_hidden)
        n--;
    if (at >= argc && strcmp(argv[argc - 1], "--help") == 0) {
        print_verbs(argv[0], verbs, n);
        return 0;
    }

    const char *other = at < argc ? other_command(argv[0], argv[at]) : NULL;
    if (other) {
        fprintf(stderr, "%s: unknown verb \"%s\"; use %s\n", argv[0], argv[at], other);
        return options_exit_status;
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
    return options_exit_status;
}

/* ---- requests ---- */

bool verb_outcome_is_unknown(const struct invocation *in)
{
    return api_code_is_in_doubt(in->cluster.api.code);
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
    else if (api_code_lacks_leader(in->cluster.api.code) && in->cluster.api.status == 0)
        why_append(&in->why, "run %s to see why", cluster_command(&in->cluster, "qbd status").s);
    else if (changes)
        why_append(&in->why, "nothing was changed");
    return reply;
}

int verb_get_duration(struct invocation *in, const char *setting, uint64_t *ret_ns)
{
    json_t *settings = verb_call(in, "GET", NULL, "/v1/settings");
    if (!settings)
        return -1;
    if (parse_duration(json_text(settings, setting), ret_ns) < 0)
        return why_set(&in->why, "the manager has no valid setting %s; see %s", setting,
                       cluster_command(&in->cluster, "qbd cluster get").s);
    return 0;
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

    /* A refusal because of clones is not final, since the clones may be among the later arguments.
     * The loop ends when all remaining arguments have been refused in a row. */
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
