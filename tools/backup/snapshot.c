/* SPDX-License-Identifier: Apache-2.0 */
/* See snapshot.h. */
#include "tools/backup/snapshot.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/table.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/device/attachment.h"
#include "tools/device/freeze.h"
#include "tools/device/stock.h"

/* A manager that hangs must not stop the applications for long. */
#define FREEZE_LIMIT_MS 10000u

/* Freezes the file systems of the volume, if it has a device on this host. */
static int freeze_volume(const struct cluster_handle *c, uint64_t id, struct freeze *ret,
                         struct why *why)
{
    struct attachment a;
    struct stat st;
    int found = attachment_of_id(c, id, &a, why);
    if (found <= 0)
        return found;
    if (!attachment_has_device(c, &a) && !stock_find_writer(c, &a))
        return 0;

    if (stat(attachment_device(&a).s, &st) < 0)
        return why_set(why, "cannot examine %s: %s", attachment_device(&a).s, strerror(errno));
    return freeze_begin(st.st_rdev, FREEZE_LIMIT_MS, ret, why);
}

static int compare_ids(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

/* Ends a freeze. A failure becomes a warning of the snapshot, or a part of `why` if there is no
 * snapshot. */
static void thaw(struct freeze *f, json_t *snapshot, struct why *why)
{
    struct why failure;
    if (freeze_end(f, &failure) < 0) {
        if (!snapshot)
            why_append(why, "%s", failure.text);
        why_append(&failure, "the snapshot may be like the disk after a power cut");
        json_array_append_new(json_object_get(snapshot, "warnings"),
                              json_lossy_string(failure.text));
    }

    json_t *frozen = json_object_get(snapshot, "frozen");
    for (unsigned i = 0; i < f->n; i++)
        if (f->fs[i].is_frozen && !json_has_text(frozen, f->fs[i].path))
            json_array_append_new(frozen, json_lossy_string(f->fs[i].path));
    freeze_free(f);
}

/* Sends the request while the n volumes are frozen. All commands freeze in the order of the ids, so
 * they do not wait for each other in a cycle. A file system on several volumes is frozen for the
 * first of them, which is therefore thawed last. */
static json_t *post_frozen(struct cluster_handle *c, uint64_t *ids, size_t n, const char *path,
                           json_t *body, struct why *why)
{
    struct freeze f[SNAPSHOT_VOLUMES_MAX] = {0};
    const char *command = c->api.command;
    json_t *reply = NULL;
    size_t n_frozen = 0;

    /* A backup or an export deletes its snapshot again, and must stay possible on nearly full
     * disks. */
    enum snapshot_kind kind =
        snapshot_kind_of_name(json_text_or(body, "name", ""), json_text_or(body, "id", ""));
    if (kind == KIND_BACKUP || kind == KIND_EXPORT)
        json_put_flag(body, "force", true);

    qsort(ids, n, sizeof *ids, compare_ids);
    for (; n_frozen < n && freeze_volume(c, ids[n_frozen], &f[n_frozen], why) == 0; n_frozen++)
        if (f[n_frozen].n > 0)
            c->api.command = NULL; /* stderr may be a file that is frozen. */

    if (n_frozen == n) {
        reply = cluster_call(c, "POST", json_incref(body), why, "%s", path);
    } else {
        TEXT_SET(c->api.code, "refused");
        why_append(why, "--no-freeze takes a snapshot that is like the disk after a power cut");
    }
    c->api.command = command;

    json_t *snapshot = json_is_array(reply) ? json_array_get(reply, 0) : reply;
    json_object_set_new(snapshot, "frozen", json_array());
    json_object_set_new(snapshot, "warnings", json_array());

    while (n_frozen > 0)
        thaw(&f[--n_frozen], snapshot, why);
    return reply;
}

json_t *snapshot_take(struct cluster_handle *c, const char *volume_id, const char *name,
                      const struct uuid *id, bool freeze, struct why *why)
{
    char path[API_PATH_BYTES];
    uint64_t volume = strtoull(volume_id, NULL, 10);
    json_auto_t *body = json_pack("{ss ss}", "name", name, "id", snapshot_id_text(id).s);
    snprintf(path, sizeof path, "/v1/volumes/%s/snapshots", volume_id);
    return post_frozen(c, &volume, freeze ? 1 : 0, path, body, why);
}

json_t *snapshot_post_for_list(struct cluster_handle *c, const char *path, json_t *body,
                               bool freeze, struct why *why)
{
    const json_t *volume_ids = json_object_get(body, "volume_ids");
    uint64_t ids[SNAPSHOT_VOLUMES_MAX];
    size_t n = freeze ? json_array_size(volume_ids) : 0;
    struct uuid request;
    assert(n <= ARRAY_LEN(ids));

    for (size_t i = 0; i < n; i++)
        ids[i] = strtoull(json_text_at(volume_ids, i), NULL, 10);

    command_random_uuid(&request);
    json_put_text(body, "request_id", snapshot_id_text(&request).s);
    json_t *reply = post_frozen(c, ids, n, path, body, why);

    /* The repetition replaces the snapshots of a leader that has died between two volumes. */
    if (!reply && api_code_is_in_doubt(c->api.code)) {
        reply = post_frozen(c, ids, n, path, body, why);
        if (!reply)
            TEXT_SET(c->api.code, API_CODE_IN_DOUBT);
    }

    /* The snapshots of an earlier request may have been taken after its freeze had ended. */
    json_t *first = json_is_array(reply) ? json_array_get(reply, 0) : reply;
    if (c->api.status == 200 && json_array_size(json_object_get(first, "frozen")) > 0)
        json_object_update_new(
            first, json_pack("{s[] s[s]}", "frozen", "warnings",
                             "the manager's first answer was lost, so the snapshots may be like "
                             "the disks after a power cut"));
    return reply;
}

json_t *snapshot_take_together(struct cluster_handle *c, json_t *volume_ids, const char *name,
                               bool freeze, struct why *why)
{
    json_auto_t *body = json_pack("{ss sO}", "name", name, "volume_ids", volume_ids);
    return snapshot_post_for_list(c, "/v1/snapshots", body, freeze, why);
}
