/* SPDX-License-Identifier: Apache-2.0 */
/* See known_targets.h. */
#include "tools/backup/known_targets.h"

#include <stdlib.h>

#include "base/input/secret.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/host/setup/host.h"

/* ---- the targets of the cluster ---- */

static void drop_final_slashes(struct target_name *name)
{
    for (size_t len = strlen(name->s); len > 1 && name->s[len - 1] == '/';)
        name->s[--len] = '\0';
}

struct target_name known_targets_name(const char *target)
{
    struct target_name name;
    struct host_path resolved;
    struct why ignored;
    bool is_resolved = !target_is_s3(target) && host_resolve(target, &resolved, &ignored) == 0;
    TEXT_SET(name.s, is_resolved ? resolved.s : target);
    drop_final_slashes(&name);
    return name;
}

static void note_schedule(json_t *targets, json_t *schedule)
{
    const char *target = json_text(schedule, "target");
    bool has_key = json_is_string(json_object_get(targets, target));
    if (*target && *json_text(schedule, "last_backup") && !has_key)
        json_object_set(targets, target, json_object_get(schedule, "key_file"));
}

json_t *known_targets_list(struct cluster_handle *c, struct why *why)
{
    json_auto_t *volumes = cluster_call(c, "GET", NULL, why, "/v1/volumes?hidden=true&poll=false");
    json_auto_t *schedules = volumes ? cluster_call(c, "GET", NULL, why, "/v1/schedules") : NULL;
    if (!schedules)
        return NULL;

    json_t *targets = json_object(), *item;
    size_t i;
    json_array_foreach(volumes, i, item) {
        const char *target = json_text(json_object_get(item, "last_backup"), "target");
        if (*target)
            json_object_set_new(targets, target, json_null());
    }
    json_array_foreach(schedules, i, item)
        note_schedule(targets, item);
    return targets;
}

/* The known names are not resolved, because another target may be on a share that hangs. */
json_t *known_targets_find(json_t *targets, const char *target)
{
    struct target_name given, resolved = known_targets_name(target);
    TEXT_SET(given.s, target);
    drop_final_slashes(&given);

    json_t *found = NULL, *key_file;
    const char *key;
    json_object_foreach(targets, key, key_file) {
        struct target_name known;
        TEXT_SET(known.s, key);
        drop_final_slashes(&known);

        bool is_same = strcmp(known.s, given.s) == 0 || strcmp(known.s, resolved.s) == 0;
        if (is_same && !json_is_string(found))
            found = key_file;
    }
    return found;
}

bool known_targets_have_key(struct cluster_handle *c, const char *target)
{
    struct why ignored;
    json_auto_t *targets = known_targets_list(c, &ignored);
    return json_is_string(known_targets_find(targets, target));
}

int known_targets_check_plain(struct cluster_handle *c, const char *target, struct why *why)
{
    if (!known_targets_have_key(c, target))
        return 0;
    return why_set(
        why,
        "%s is not encrypted, although a schedule has made encrypted backups there; find "
        "out who has replaced it, and remove that schedule if you trust the target",
        target);
}

int known_targets_reopen(struct cluster_handle *c, struct repo *r,
                         const struct repo_creator *creator, struct why *why)
{
    struct target_name name;
    TEXT_SET(name.s, r->target->name);

    struct why ignored;
    json_auto_t *targets = known_targets_list(c, &ignored);
    const char *key_file = json_string_value(known_targets_find(targets, name.s));
    if (!key_file)
        return -EKEYREJECTED;

    repo_close(r);
    int err = repo_open(r, name.s, key_file, creator, why);
    if (err == -ENOKEY || err == -EKEYREJECTED)
        why_append(why, "a schedule names that file for %s; give the key with --key-file", name.s);
    return err;
}

/* ---- the managers' credentials ---- */

/* Returns a value as systemd reads it from one line of an EnvironmentFile=. It changes the text. */
static char *unquote(char *value)
{
    char quote = '\0', *from = value, *to = value;
    if (*from == '"' || *from == '\'')
        quote = *from++;

    for (; *from && *from != quote; *to++ = *from++) {
        bool can_be_escaped = quote ? quote == '"' && strchr("\"\\`$", from[1]) : true;
        if (*from == '\\' && from[1] && can_be_escaped)
            from++;
    }
    *to = '\0';
    return value;
}

static bool is_set(const char *variable)
{
    const char *value = getenv(variable);
    return value && *value;
}

void known_targets_load_credentials(const char *target)
{
    /* The managers' credentials belong to their server, and must not go to another one. */
    bool has_own_server = is_set("AWS_ENDPOINT_URL") || is_set("AWS_ENDPOINT_URL_S3");
    bool has_own_credentials = is_set("AWS_ACCESS_KEY_ID") || is_set("AWS_SECRET_ACCESS_KEY");
    if (!target_is_s3(target) || has_own_server || has_own_credentials)
        return;

    FILE *f = fopen(TARGET_ENV_PATH, "re");
    if (!f)
        return;

    char *line = NULL;
    for (size_t size = 0; getline(&line, &size, f) > 0;) {
        char *value = line, *name = secret_trim(strsep(&value, "="));
        if (value && name[0] != '#' && name[0] != ';')
            setenv(name, unquote(secret_trim(value)), true);
    }
    free(line);
    fclose(f);
}
