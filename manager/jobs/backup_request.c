/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the request of a backup job, and turns it into a command line. No text of a request can
 * become an option, because texts follow "--" or an option's "=". */
#include <stdio.h>

#include "base/proto/client_list.h"
#include "base/proto/erasure.h"
#include "base/proto/table.h"
#include "base/util/parse.h"
#include "manager/catalog/record.h"
#include "manager/jobs/backup_job.h"

/* Both paths must fit into the record of a schedule. */
#define TARGET_MAX_BYTES 500u
#define KEY_FILE_MAX_BYTES 250u
#define BACKUP_MAX_BYTES (3u * NAME_MAX_BYTES)
#define LIST_MAX_BYTES ((SNAPSHOT_VOLUMES_MAX + 1) * NAME_MAX_BYTES)
#define PART_MAX_BYTES 30u

/* RESTORE_ALL is the action restore with the member `all`. */
enum action {
    CREATE = 1,
    RESTORE_ONE = 2,
    VERIFY = 4,
    PRUNE = 8,
    LIST = 16,
    SAVE_CONFIG = 32,
    RESTORE_ALL = 64,
    RESTORE = RESTORE_ONE | RESTORE_ALL,
    ALL = 127,
};

/* In the order of their bits. */
static const char *const actions[] = {"create", "restore",          "verify",          "prune",
                                      "list",   BACKUP_SAVE_CONFIG, "restore with all"};

/* JSON_TRUE stands for both flags. A number must be at least 1. */
static const struct member {
    const char *key;
    json_type type;
    unsigned allowed, required; /* Masks of enum action. */
    const char *option;         /* Of `qbd backup`. NULL if the member is an argument. */
    const char *unit;
} members[] = {
    {"action", JSON_STRING, ALL, .required = ALL},
    {"target", JSON_STRING, ALL, .required = ALL},
    {"backup", JSON_STRING, ALL & ~RESTORE_ALL, .required = CREATE | RESTORE_ONE},
    {"name", JSON_STRING, RESTORE_ONE, .required = RESTORE_ONE},
    {"all", JSON_TRUE, RESTORE, .option = "all"},
    {"latest", JSON_TRUE, RESTORE_ONE, .option = "latest"},
    {"before", JSON_STRING, RESTORE, .option = "before"},
    {"cluster", JSON_STRING, RESTORE_ALL, .option = "cluster"},
    {"dry_run", JSON_TRUE, RESTORE_ALL, .option = "dry-run"},
    {"class", JSON_STRING, RESTORE, .option = "class"},
    {"key_file", JSON_STRING, ALL, .option = "key-file"},
    {"keep", JSON_INTEGER, PRUNE, .option = "keep"},
    {"rate_bytes", JSON_INTEGER, ALL & ~LIST, .option = "rate", .unit = "B"},
    {"replicas", JSON_INTEGER, RESTORE, .option = "replicas"},
    {"part", JSON_STRING, VERIFY | PRUNE, .option = "part"},
    {"schedule", JSON_STRING, RESTORE_ONE, .option = "schedule"},
    {"clients", JSON_ARRAY, RESTORE, .option = "clients"},
    {"erasure", JSON_STRING, RESTORE, .option = "erasure"},
    {"salvage", JSON_TRUE, CREATE | RESTORE, .option = "salvage"},
    {"force", JSON_TRUE, CREATE | RESTORE, .option = "force"},
    {"full", JSON_TRUE, CREATE, .option = "full"},
    {"no_encryption", JSON_TRUE, CREATE, .option = "no-encryption"},
};

#define for_each_member(m) \
    for (const struct member *m = members; m < members + ARRAY_LEN(members); m++)

static int check_member(const struct member *m, const json_t *value, unsigned action_index,
                        struct why *why)
{
    static const char *const types[] = {[JSON_STRING] = "a text",
                                        [JSON_INTEGER] = "an integer",
                                        [JSON_ARRAY] = "an array",
                                        [JSON_TRUE] = "true or false"};
    const char *action = actions[action_index];
    if (!value && m->required >> action_index & 1)
        return why_set(why, "the action %s needs the member %s", action, m->key);
    if (!value)
        return 0;

    if (!(m->allowed >> action_index & 1))
        return why_set(why, "the action %s does not take the member %s", action, m->key);
    if ((json_is_false(value) ? JSON_TRUE : json_typeof(value)) != m->type)
        return why_set(why, "the member %s must be %s", m->key, types[m->type]);
    if (m->type == JSON_INTEGER && json_integer_value(value) < 1)
        return why_set(why, "the member %s must be at least 1", m->key);
    return 0;
}

static int check_members(json_t *request, unsigned action_index, struct why *why)
{
    json_auto_t *unknown = json_copy(request);
    for_each_member(m) {
        if (check_member(m, json_object_get(request, m->key), action_index, why) < 0)
            return -1;
        json_object_del(unknown, m->key);
    }

    if (json_object_size(unknown) > 0)
        return why_set(why, "a request has no member %.64s; see /v1/openapi.json",
                       json_object_iter_key(json_object_iter(unknown)));
    return 0;
}

static bool is_printable(const char *text, size_t max_len)
{
    size_t n = 0;
    while (text[n] >= ' ' && text[n] <= '~')
        n++;
    return n > 0 && n <= max_len && !text[n];
}

static int check_values(json_t *request, struct why *why)
{
    const char *target = json_text(request, "target"), *key = json_text(request, "key_file");

    if (!is_printable(target, TARGET_MAX_BYTES) ||
        (target[0] != '/' && !launcher_target_is_s3(target)))
        return why_set(why,
                       "the target must be an absolute path or s3://BUCKET/PREFIX, with at most %u "
                       "ASCII characters",
                       TARGET_MAX_BYTES);

    /* Viewers can read the target of a schedule. */
    if (launcher_target_is_s3(target) && strcspn(target + 5, ":@") < strcspn(target + 5, "/"))
        return why_set(why, "the name of a bucket cannot contain ':' or '@'; credentials and the "
                            "server's address belong into /etc/qbd/backup.env");
    if (launcher_target_is_s3(target) && strpbrk(target, "?#"))
        return why_set(why, "a target in S3 cannot have a query; credentials and the server's "
                            "address belong into /etc/qbd/backup.env");

    if (json_object_get(request, "key_file") &&
        (!is_printable(key, KEY_FILE_MAX_BYTES) || key[0] != '/'))
        return why_set(why, "the key file must be an absolute path of at most %u ASCII characters",
                       KEY_FILE_MAX_BYTES);
    if (*key && json_flag(request, "no_encryption"))
        return why_set(why, "the members key_file and no_encryption exclude each other");

    size_t backup_max_bytes =
        json_text_is(request, "action", "create") ? LIST_MAX_BYTES : BACKUP_MAX_BYTES;
    if (json_object_get(request, "backup") &&
        !is_printable(json_text(request, "backup"), backup_max_bytes))
        return why_set(why, "the member backup must be VOLUME, VOLUME@NAME or a pattern");

    if (json_object_get(request, "part") &&
        !is_printable(json_text(request, "part"), PART_MAX_BYTES))
        return why_set(why, "the member part must be FIRST[-LAST]/TOTAL, such as 3/30");
    if (json_object_get(request, "name") && !parse_is_valid_name(json_text(request, "name")))
        return why_set(why, "the name of the new volume is not valid; " NAME_RULE);
    if (json_object_get(request, "schedule") &&
        !parse_is_valid_name(json_text(request, "schedule")))
        return why_set(why, "the name of the template is not valid; " NAME_RULE);

    if (json_object_get(request, "erasure") &&
        (!json_text_is(request, "erasure", ERASURE_NAME) || json_object_get(request, "replicas")))
        return why_set(why, "the member erasure must be " ERASURE_NAME ", and excludes replicas");

    char list[LABEL_CLIENTS_BYTES] = "";
    json_t *clients = json_object_get(request, "clients");
    return clients ? client_list_add(list, clients, why) : 0;
}

/* Checks the members that choose the backups of a restore, and their disks. */
static int check_choice(json_t *request, struct why *why)
{
    static const char *const names[] = {"cluster", "class"};
    for (size_t i = 0; i < ARRAY_LEN(names); i++)
        if (json_object_get(request, names[i]) &&
            !parse_is_valid_name(json_text(request, names[i])))
            return why_set(why, "the member %s is not valid; " NAME_RULE, names[i]);

    const char *before = json_text_or(request, "before", NULL);
    if (before && (!is_printable(before, NAME_MAX_BYTES) || parse_time(before, &(int64_t){0}) < 0))
        return why_set(why, "the member before must be a time such as 2027-01-04T03:00:00Z");
    if (before && !json_flag(request, "all") && !json_flag(request, "latest"))
        return why_set(why, "the member before needs all or latest");
    return 0;
}

int backup_request_check(json_t *request, struct why *why)
{
    const unsigned restore_all = ARRAY_LEN(actions) - 1;
    for (unsigned i = 0; i < restore_all; i++) {
        if (!json_text_is(request, "action", actions[i]))
            continue;

        bool restores_all = 1u << i == RESTORE_ONE && json_flag(request, "all");
        if (check_members(request, restores_all ? restore_all : i, why) < 0)
            return -1;
        return check_choice(request, why) < 0 ? -1 : check_values(request, why);
    }
    return why_set(why, "the action must be create, restore, verify, prune or list");
}

bool backup_request_writes(const json_t *request)
{
    return json_text_is(request, "action", "create") || json_text_is(request, "action", "prune") ||
           json_text_is(request, "action", BACKUP_SAVE_CONFIG);
}

/* Appends an argument, unless it is "". */
static void add(struct launch *l, const char *word)
{
    unsigned n = 0;
    while (l->arguments[n])
        n++;
    assert(n + 1 < LAUNCH_ARGUMENTS_MAX);
    l->arguments[n] = *word ? word : NULL;
}

/* Writes the option for a member that the request has, or "" for a flag that is false. */
static void write_option(const struct member *m, json_t *value, char *text, size_t size)
{
    char list[LABEL_CLIENTS_BYTES] = "";
    struct why impossible;

    if (m->type == JSON_INTEGER)
        snprintf(text, size, "--%s=%lld%s", m->option, json_integer_value(value),
                 m->unit ? m->unit : "");
    else if (m->type == JSON_STRING)
        snprintf(text, size, "--%s=%s", m->option, json_string_value(value));
    else if (m->type == JSON_ARRAY && client_list_add(list, value, &impossible) == 0)
        snprintf(text, size, "--%s=%s", m->option, list);
    else if (json_is_true(value))
        snprintf(text, size, "--%s", m->option);
    else
        text[0] = '\0';
}

void backup_request_to_command(json_t *request, unsigned flags, struct backup_command *c)
{
    const char *action = json_text(request, "action"), *backup = json_text(request, "backup");
    bool creates = strcmp(action, "create") == 0;
    struct launch *l = &c->launch;
    *l = (struct launch){.arguments = {action, "--json", "--yes"},
                         .target = json_text(request, "target"),
                         .key_file = json_string_value(json_object_get(request, "key_file")),
                         .writes = backup_request_writes(request),
                         .may_create = creates && !(flags & BACKUP_TARGET_EXISTS)};

    static_assert(ARRAY_LEN(members) <= ARRAY_LEN(c->options), "each member has a buffer");
    for_each_member(m) {
        json_t *value = json_object_get(request, m->key);
        char *text = c->options[m - members];
        if (value && m->option) {
            write_option(m, value, text, sizeof c->options[0]);
            add(l, text);
        }
    }

    /* The result must not depend on whether the volume is mounted on the leader's host. */
    add(l, creates ? "--no-freeze" : "");

    add(l, "--");
    add(l, creates ? backup : l->target);
    add(l, creates ? l->target : backup);
    add(l, json_text(request, "name"));
}
