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

enum member {
    BACKUP = 1,
    NAME = 2,
    KEEP = 4,
    RATE = 8,
    FULL = 16,
    REPLICAS = 32,
    PART = 64,
    SALVAGE = 128,
    CLIENTS = 256,
    ERASURE = 512,
    FORCE = 1024,
    SCHEDULE = 2048,
    NO_ENCRYPTION = 4096
};

static const struct action {
    const char *name;
    unsigned required, optional;
} actions[] = {
    {"create", BACKUP, RATE | FULL | SALVAGE | FORCE | NO_ENCRYPTION},
    {"restore", BACKUP | NAME, RATE | REPLICAS | SALVAGE | CLIENTS | ERASURE | FORCE | SCHEDULE},
    {"verify", 0, BACKUP | RATE | PART},
    {"prune", 0, BACKUP | KEEP | RATE | PART},
    {"list", 0, BACKUP},
};

static int check_members(json_t *request, const struct action *a, struct why *why)
{
    /* The names are in the order of the bits of enum member. */
    static const char *const names[] = {
        "backup",  "name",    "keep",    "rate_bytes", "full",     "replicas",     "part",
        "salvage", "clients", "erasure", "force",      "schedule", "no_encryption"};
    for (unsigned i = 0; i < ARRAY_LEN(names); i++) {
        bool given = json_object_get(request, names[i]);
        if (!given && a->required >> i & 1)
            return why_set(why, "the action %s needs the member %s", a->name, names[i]);
        if (given && !((a->required | a->optional) >> i & 1))
            return why_set(why, "the action %s does not take the member %s", a->name, names[i]);
    }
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
    static const char *const numbers[] = {"keep", "rate_bytes", "replicas"};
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

    for (unsigned i = 0; i < ARRAY_LEN(numbers); i++)
        if (json_object_get(request, numbers[i]) && json_count(request, numbers[i]) == 0)
            return why_set(why, "the member %s must be at least 1", numbers[i]);
    if (json_object_get(request, "erasure") &&
        (!json_text_is(request, "erasure", ERASURE_NAME) || json_object_get(request, "replicas")))
        return why_set(why, "the member erasure must be " ERASURE_NAME ", and excludes replicas");

    char list[LABEL_CLIENTS_BYTES] = "";
    json_t *clients = json_object_get(request, "clients");
    return clients ? client_list_add(list, clients, why) : 0;
}

int backup_request_check(json_t *request, struct why *why)
{
    json_error_t error;
    if (json_unpack_ex(request, &error, JSON_STRICT | JSON_VALIDATE_ONLY,
                       "{ss ss s?s s?s s?s s?I s?I s?b s?I s?s s?b s?o s?s s?b s?s s?b}", "action",
                       "target", "key_file", "backup", "name", "keep", "rate_bytes", "full",
                       "replicas", "part", "salvage", "clients", "erasure", "force", "schedule",
                       "no_encryption") < 0)
        return why_set(why, "the request is not valid (%s); see /v1/openapi.json", error.text);

    for (const struct action *a = actions; a < actions + ARRAY_LEN(actions); a++)
        if (strcmp(a->name, json_text(request, "action")) == 0)
            return check_members(request, a, why) < 0 ? -1 : check_values(request, why);
    return why_set(why, "the action must be create, restore, verify, prune or list");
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

static void add_number(struct launch *l, char text[32], const char *option, uint64_t value,
                       const char *unit)
{
    snprintf(text, 32, "--%.8s=%llu%s", option, (unsigned long long)value, unit);
    add(l, value ? text : "");
}

void backup_request_to_command(json_t *request, unsigned flags, struct backup_command *c)
{
    const char *action = json_text(request, "action"), *backup = json_text(request, "backup");
    bool creates = strcmp(action, "create") == 0;
    struct launch *l = &c->launch;
    *l = (struct launch){.arguments = {action, "--json", "--yes"},
                         .target = json_text(request, "target"),
                         .key_file = json_string_value(json_object_get(request, "key_file")),
                         .writes = creates || strcmp(action, "prune") == 0,
                         .may_create = creates && !(flags & BACKUP_TARGET_EXISTS)};

    if (l->key_file) {
        snprintf(c->key_file, sizeof c->key_file, "--key-file=%s", l->key_file);
        add(l, c->key_file);
    }
    add_number(l, c->keep, "keep", json_count(request, "keep"), "");
    add_number(l, c->rate, "rate", json_count(request, "rate_bytes"), "B");
    add_number(l, c->replicas, "replicas", json_count(request, "replicas"), "");
    if (json_object_get(request, "part")) {
        snprintf(c->part, sizeof c->part, "--part=%s", json_text(request, "part"));
        add(l, c->part);
    }
    if (json_object_get(request, "schedule")) {
        snprintf(c->schedule, sizeof c->schedule, "--schedule=%s", json_text(request, "schedule"));
        add(l, c->schedule);
    }

    struct why absent;
    if (client_list_add(stpcpy(c->clients, "--clients="), json_object_get(request, "clients"),
                        &absent) == 0)
        add(l, c->clients);

    add(l, json_object_get(request, "erasure") ? "--erasure=" ERASURE_NAME : "");
    add(l, json_flag(request, "salvage") ? "--salvage" : "");
    add(l, json_flag(request, "force") ? "--force" : "");
    add(l, json_flag(request, "full") ? "--full" : "");
    add(l, json_flag(request, "no_encryption") ? "--no-encryption" : "");

    /* The result must not depend on whether the volume is mounted on the leader's host. */
    add(l, creates ? "--no-freeze" : "");

    add(l, "--");
    add(l, creates ? backup : l->target);
    add(l, creates ? l->target : backup);
    add(l, json_text(request, "name"));
}
