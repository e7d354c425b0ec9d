/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshot.h. */
#include "tools/qbd/manage/snapshot.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "base/proto/table.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/qbd/device/attachment.h"
#include "tools/qbd/device/freeze.h"

/* A manager that hangs must not stop the applications for long. */
#define FREEZE_LIMIT_MS 10000u

static int freeze_volume(const struct cluster_handle *c, uint64_t id, struct freeze *ret,
                         struct why *why)
{
    struct attachment a;
    struct stat st;
    int found = attachment_of_id(c, id, &a, why);
    if (found <= 0 || !attachment_has_device(c, &a))
        return found < 0 ? -1 : 0;
    if (stat(attachment_device(&a).s, &st) < 0)
        return why_set(why, "cannot examine %s: %s", attachment_device(&a).s, strerror(errno));
    return freeze_begin(st.st_rdev, FREEZE_LIMIT_MS, ret, why);
}

json_t *snapshot_take(struct cluster_handle *c, const char *volume_id, const char *name,
                      const struct uuid *id, bool freeze, struct why *why)
{
    struct freeze f = {0};
    struct why thaw;
    if (freeze && freeze_volume(c, strtoull(volume_id, NULL, 10), &f, why) < 0) {
        TEXT_SET(c->api.code, "refused");
        why_append(why, "--no-freeze takes a snapshot that is like the disk after a power cut");
        return NULL;
    }
    /* A backup deletes its snapshot again, and must stay possible on nearly full disks. */
    json_t *body =
        json_pack("{ss ss sb}", "name", name, "id", snapshot_id_text(id).s, "force",
                  strncmp(name, BACKUP_SNAPSHOT_PREFIX, strlen(BACKUP_SNAPSHOT_PREFIX)) == 0);
    const char *command = c->api.command;
    c->api.command = f.n ? NULL : command; /* stderr may be a file that is frozen. */
    json_t *snapshot = cluster_call(c, "POST", body, why, "/v1/volumes/%s/snapshots", volume_id);
    c->api.command = command;
    json_t *frozen = json_array(), *warnings = json_array();
    if (freeze_end(&f, &thaw) < 0) {
        if (!snapshot)
            why_append(why, "%s", thaw.text);
        why_append(&thaw, "the snapshot may be like the disk after a power cut");
        json_array_append_new(warnings, json_lossy_string(thaw.text));
    }
    for (unsigned i = 0; i < f.n; i++)
        if (f.fs[i].is_frozen)
            json_array_append_new(frozen, json_lossy_string(f.fs[i].path));
    freeze_free(&f);
    json_object_set_new(snapshot, "frozen", frozen);
    json_object_set_new(snapshot, "warnings", warnings);
    return snapshot;
}

struct snapshot_name snapshot_argument(const char *text)
{
    struct snapshot_name name;
    if (parse_snapshot_name(text, name.volume, name.snapshot))
        return name;
    if (parse_is_valid_name(text))
        options_fail("expected VOLUME@NAME, not \"%s\"; name both the volume and the snapshot, as "
                     "in db@monday",
                     text);
    options_fail("expected VOLUME@NAME, not \"%.140s\"; in both names, " NAME_RULE, text);
}

struct snapshot_name snapshot_or_volume_argument(struct invocation *in, const char *text)
{
    struct snapshot_name name = {0};
    if (strchr(text, '@'))
        return snapshot_argument(text);
    TEXT_SET(name.volume, verb_name(in, text));
    return name;
}

json_t *verb_find_volume(struct invocation *in, const char *name, bool fresh)
{
    json_t *found =
        verb_call(in, "GET", NULL, "/v1/volumes?name=%s%s", name, fresh ? "" : "&poll=false");
    if (found && json_array_size(found) == 0)
        why_set(&in->why, "there is no volume %s; qbd volume list%s lists the volumes", name,
                in->cluster.option);
    return json_array_get(found, 0);
}

json_t *snapshot_get(struct invocation *in, const struct snapshot_name *name, bool with_space)
{
    json_t *volume = verb_find_volume(in, name->volume, false);
    return volume ? verb_call(in, "GET", NULL, "/v1/volumes/%s/snapshots/%s%s",
                              json_text_or(volume, "id", ""), name->snapshot,
                              with_space ? "?space=true" : "")
                  : NULL;
}

json_t *verb_find_clones(struct invocation *in, json_t *volume)
{
    json_t *all = verb_call(in, "GET", NULL, "/v1/volumes?hidden=true&poll=false&base=%s",
                            json_text_or(volume, "id", ""));
    json_put_count(volume, "clones", json_array_size(all));
    return all;
}

struct basis snapshot_basis(struct invocation *in, json_t *snapshot)
{
    json_auto_t *volume = json_pack("{ss}", "name", json_text_or(snapshot, "volume", ""));
    return verb_basis(in, volume, "name", "/v1/volumes/%s",
                      json_text_or(snapshot, "volume_id", ""));
}
