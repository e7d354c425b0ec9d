/* SPDX-License-Identifier: Apache-2.0 */
/* Exports an image: see transfer.h. */
#include "tools/backup/known_targets.h"
#include "tools/backup/transfer.h"

#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/api/snapshot_kind.h"
#include "base/util/bits.h"
#include "base/util/must.h"
#include "base/util/parse.h"
#include "base/util/text.h"
#include "tools/backup/copy.h"
#include "tools/host/setup/data_dir.h"
#include "tools/lib/common/json_output.h"
#include "tools/lib/transfer/task.h"
#include "tools/lib/admin/snapshot_use.h"
#include "tools/lib/transfer/host_lock.h"
#include "tools/backup/snapshot.h"

#define COMMAND "qbd volume export"

struct exporting {
    struct export_spec spec;
    struct export_link link;
    struct image *image;
    uint8_t *data;
};

static int copy_pack(struct exporting *x, uint64_t region, struct pack *p, struct why *why)
{
    int result = export_read(&x->link, region, p, x->data, why);
    if (result == EXPORT_UNREADABLE)
        return why_set(
            why, "no replica can read a block of %s; qbd backup create --salvage copies the rest",
            x->spec.title);

    /* Blocks of zeroes stay holes in the image. The others are written in contiguous runs. */
    for (uint32_t i = 0; result == 0 && i < p->n_blocks; i++)
        if (bytes_are_zero(x->data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE))
            p->place[i] = PLACE_NONE;
    for (uint32_t i = 0, n; result == 0 && i < p->n_blocks; i += n ? n : 1)
        if ((n = pack_run(p, i)) > 0)
            result = image_write(x->image, region * MAP_BYTES + (uint64_t)p->place[i] * BLOCK_SIZE,
                                 x->data + (size_t)i * BLOCK_SIZE, (size_t)n * BLOCK_SIZE, why);
    return result;
}

/* Copies the blocks of a region that have data, up to PACK_BLOCKS with each read. */
static int copy_region(struct exporting *x, uint64_t region, struct why *why)
{
    uint32_t n_blocks =
        (uint32_t)min_u64(x->spec.size_bytes / BLOCK_SIZE - region * MAP_BLOCKS, MAP_BLOCKS);
    uint64_t allocated[MAP_WORDS] = {0};
    int err = export_status(&x->link, region, n_blocks, allocated, NULL, why);

    for (uint32_t at = 0, first = 0; !err && at < n_blocks; first = at) {
        struct pack pack = {0};
        for (; at < n_blocks && pack.n_blocks < PACK_BLOCKS; at++)
            if (bit_get(allocated, at))
                pack.place[pack.n_blocks++] = at;

        err = copy_pack(x, region, &pack, why);
        task_advance((uint64_t)(at - first) * BLOCK_SIZE);
    }
    return err;
}

static int copy_all(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct exporting *x = user;
    for (uint64_t region = 0; region * MAP_BYTES < x->spec.size_bytes;) {
        uint8_t n_empty;
        if (export_count_empty(&x->link, region, &n_empty, why) < 0 ||
            (n_empty == 0 && copy_region(x, region, why) < 0))
            return -1;
        task_advance(n_empty * MAP_BYTES);
        region += max_u64(n_empty, 1);
    }

    return image_finish(x->image, why);
}

/* A mistyped device becomes a file in /dev, and a missing share a directory on the system disk. */
static int check_place(const struct image *im, struct why *why)
{
    struct stat st;
    const char *path = strcmp(im->name, "-") == 0 ? "/proc/self/fd/1" : im->name;
    if (stat(path, &st) == 0 && !S_ISREG(st.st_mode))
        return 0;
    return data_dir_check_mounted(known_targets_name(path).s, why);
}

int transfer_export_snapshot(struct cluster_handle *c, json_t *snapshot, const char *title,
                             struct image *im, struct why *why)
{
    struct exporting x = {
        .spec = {.cluster = c, .size_bytes = (uint64_t)json_number_or(snapshot, "size_bytes", 0)},
        .link.spec = &x.spec,
        .image = im};
    TEXT_SET(x.spec.title, title);
    TEXT_SET(x.spec.volume, json_text_or(snapshot, "volume", ""));
    TEXT_SET(x.spec.volume_id, json_text_or(snapshot, "volume_id", ""));

    cluster_admit_self(c, strtoull(x.spec.volume_id, NULL, 10));
    if (!hex_parse(json_text_or(snapshot, "id", ""), &x.spec.snapshot_id,
                   sizeof x.spec.snapshot_id))
        return why_set(why, "the manager's reply is not valid");

    if (check_place(im, why) < 0 || image_create(im, x.spec.size_bytes, why) < 0)
        return -1;

    x.data = must_realloc(NULL, PACK_BYTES);
    task_expect("exported", x.spec.size_bytes);
    int err = task_run(1, copy_all, &x, why);

    export_close(&x.link);
    free(x.data);
    return err;
}

static bool drop_snapshot(struct cluster_handle *c, const char *volume_id, const char *name,
                          struct why *why)
{
    json_decref(cluster_call(c, "DELETE", NULL, why, "/v1/volumes/%s/snapshots/%s?deferred=true",
                             volume_id, name));
    return c->api.status == 200 || c->api.status == 404;
}

int transfer_export_volume(struct cluster_handle *c, json_t *volume, bool freeze, struct image *im,
                           struct why *why)
{
    const char *volume_id = json_text(volume, "id"), *title = json_text(volume, "name");
    struct digest host = digest_sha256(c->host, strlen(c->host));
    char name[NAME_MAX_BYTES];
    struct uuid id;
    struct why left;

    snprintf(name, sizeof name, SNAPSHOT_EXPORT_PREFIX "%.8s", HEX(host).s);
    FILE_FD lock = host_lock_take(c->tls, "%s@%s", volume_id, name);
    if (lock < 0 && errno != EWOULDBLOCK)
        return why_set(why, "cannot take a lock: %s", strerror(errno));
    if (lock < 0)
        return why_set(
            why, "another export of %s is running on this host; wait for it, or export a snapshot",
            title);

    /* The name depends only on this host, so this deletes the snapshot of a killed export. */
    drop_snapshot(c, volume_id, name, &left);

    command_random_uuid(&id);
    json_auto_t *snapshot = snapshot_take(c, volume_id, name, &id, freeze, why);
    output_warnings(COMMAND, snapshot);

    struct snapshot_use *use = snapshot_use_begin(c, volume_id, &id);
    int err = snapshot ? transfer_export_snapshot(c, snapshot, title, im, why) : -1;
    snapshot_use_end(use);

    /* After a lost reply, the snapshot may exist too. */
    if ((snapshot || api_code_is_in_doubt(c->api.code)) &&
        !drop_snapshot(c, volume_id, name, &left))
        fprintf(stderr, "%s: warning: the snapshot %s@%s is left: %s\n", COMMAND, title, name,
                left.text);
    return err;
}
