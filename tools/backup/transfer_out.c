/* SPDX-License-Identifier: Apache-2.0 */
/* Exports an image: see transfer.h. The threads take the packs of the snapshot one after the other,
 * read them at the same time over their own links, and write them in their order. */
#include "tools/backup/known_targets.h"
#include "tools/backup/transfer.h"

#include <pthread.h>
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

#define EXPORT_THREADS 3u

struct exporting {
    struct export_spec spec;
    struct image *image;

    pthread_mutex_t take_lock; /* It protects the following fields. */
    uint64_t next_block, n_taken;
    uint64_t known_end; /* The end of the region that `allocated` describes. */
    uint64_t allocated[MAP_WORDS];

    pthread_mutex_t turn_lock; /* It protects n_written. */
    pthread_cond_t turn_ended;
    uint64_t n_written;
    _Atomic bool has_failed; /* Only the thread that sets it reports a failure. */
};

/* The share of the snapshot that a thread copies next. */
struct piece {
    uint64_t turn, region;
    uint64_t covered_blocks; /* They include the holes. */
    struct pack pack;
};

/* Skips some empty regions, or learns which blocks of the next region have data. */
static int look_ahead(struct exporting *x, struct export_link *link, struct why *why)
{
    uint64_t region = x->next_block / MAP_BLOCKS;
    uint32_t n_blocks =
        (uint32_t)min_u64(x->spec.size_bytes / BLOCK_SIZE - x->next_block, MAP_BLOCKS);
    uint8_t n_empty;
    if (export_count_empty(link, region, &n_empty, why) < 0)
        return -1;

    x->next_block += (uint64_t)n_empty * MAP_BLOCKS;
    task_advance(n_empty * MAP_BYTES);
    if (n_empty > 0)
        return 0;

    memset(x->allocated, 0, sizeof x->allocated);
    x->known_end = x->next_block + n_blocks;
    return export_status(link, region, n_blocks, x->allocated, NULL, why);
}

/* Returns 1 with the next blocks that have data, 0 at the end of the snapshot, or -1. */
static int take_piece(struct exporting *x, struct export_link *link, struct piece *ret,
                      struct why *why)
{
    while (x->next_block >= x->known_end) {
        if (x->next_block >= x->spec.size_bytes / BLOCK_SIZE)
            return 0;
        if (look_ahead(x, link, why) < 0)
            return -1;
    }

    uint64_t first = x->next_block;
    *ret = (struct piece){.turn = x->n_taken++, .region = first / MAP_BLOCKS};
    for (; x->next_block < x->known_end && ret->pack.n_blocks < PACK_BLOCKS; x->next_block++)
        if (bit_get(x->allocated, x->next_block % MAP_BLOCKS))
            ret->pack.place[ret->pack.n_blocks++] = x->next_block % MAP_BLOCKS;

    ret->covered_blocks = x->next_block - first;
    return 1;
}

/* Blocks of zeroes lose their place, so that they stay holes in the image. */
static int read_piece(struct export_link *link, struct piece *p, uint8_t *data, struct why *why)
{
    int result = export_read(link, p->region, &p->pack, data, why);
    if (result == EXPORT_UNREADABLE)
        return why_set(
            why, "no replica can read a block of %s; qbd backup create --salvage copies the rest",
            link->spec->title);

    for (uint32_t i = 0; result == 0 && i < p->pack.n_blocks; i++)
        if (bytes_are_zero(data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE))
            p->pack.place[i] = PLACE_NONE;
    return result;
}

static int write_piece(struct exporting *x, const struct piece *p, const uint8_t *data,
                       struct why *why)
{
    pthread_mutex_lock(&x->turn_lock);
    while (x->n_written < p->turn && !x->has_failed)
        pthread_cond_wait(&x->turn_ended, &x->turn_lock);
    pthread_mutex_unlock(&x->turn_lock);
    if (x->has_failed)
        return -1;

    for (uint32_t i = 0, n; i < p->pack.n_blocks; i += n ? n : 1) {
        uint64_t offset = p->region * MAP_BYTES + (uint64_t)p->pack.place[i] * BLOCK_SIZE;
        n = pack_run(&p->pack, i);
        if (n > 0 && image_write(x->image, offset, data + (size_t)i * BLOCK_SIZE,
                                 (size_t)n * BLOCK_SIZE, why) < 0)
            return -1;
    }

    task_advance(p->covered_blocks * BLOCK_SIZE);
    return 0;
}

/* Wakes the threads that wait for their turn. Returns true for the first failure. */
static bool end_turn(struct exporting *x, bool has_failed)
{
    pthread_mutex_lock(&x->turn_lock);
    bool is_first_failure = has_failed && !x->has_failed;
    x->has_failed |= has_failed;
    x->n_written += !has_failed;
    pthread_cond_broadcast(&x->turn_ended);
    pthread_mutex_unlock(&x->turn_lock);
    return is_first_failure;
}

static int copy_pieces(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct exporting *x = user;
    struct export_link link = {.spec = &x->spec};
    uint8_t *data = must_realloc(NULL, PACK_BYTES);
    bool reports_failure = false;

    while (!x->has_failed) {
        struct piece p;
        pthread_mutex_lock(&x->take_lock);
        int n = take_piece(x, &link, &p, why);
        if (n < 0) /* The other threads need not meet the same failure. */
            x->next_block = UINT64_MAX;
        pthread_mutex_unlock(&x->take_lock);
        if (n == 0)
            break;

        bool is_copied =
            n > 0 && read_piece(&link, &p, data, why) == 0 && write_piece(x, &p, data, why) == 0;
        reports_failure = end_turn(x, !is_copied);
    }

    export_close(&link);
    free(data);
    return reports_failure ? -1 : 0;
}

static int finish_image(void *user, uint64_t index, unsigned thread, struct why *why)
{
    return image_finish(user, why);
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
        .image = im,
        .take_lock = PTHREAD_MUTEX_INITIALIZER,
        .turn_lock = PTHREAD_MUTEX_INITIALIZER,
        .turn_ended = PTHREAD_COND_INITIALIZER};
    TEXT_SET(x.spec.title, title);
    TEXT_SET(x.spec.volume, json_text_or(snapshot, "volume", ""));
    TEXT_SET(x.spec.volume_id, json_text_or(snapshot, "volume_id", ""));

    cluster_admit_self(c, strtoull(x.spec.volume_id, NULL, 10));
    if (!hex_parse(json_text_or(snapshot, "id", ""), &x.spec.snapshot_id,
                   sizeof x.spec.snapshot_id))
        return why_set(why, "the manager's reply is not valid");

    if (check_place(im, why) < 0 || image_create(im, x.spec.size_bytes, why) < 0)
        return -1;

    task_expect("exported", x.spec.size_bytes);
    return task_run(EXPORT_THREADS, copy_pieces, &x, why) < 0 ? -1
                                                              : task_run(1, finish_image, im, why);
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
