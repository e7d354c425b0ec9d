/* SPDX-License-Identifier: Apache-2.0 */
/* Imports an image: see transfer.h. Like a restore, it fills a draft, and succeeds only if the
 * draft's token has never changed. Unlike a restore, it deletes the draft after a failure. */
#include "tools/backup/transfer.h"

#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/transfer/footprint.h"
#include "tools/lib/transfer/task.h"
#include "tools/backup/restore_internal.h"

/* An import from a stream reserves at most this much beyond the data that it has read. */
#define RESERVE_AHEAD_MAX_BYTES (UINT64_C(1) << 30)
static_assert(IMAGE_BUFFER_BYTES <= PACK_BYTES && CONTENTS_HEAD_BYTES <= PACK_BYTES,
              "the image uses the buffers of the import");

/* One thread reads the image while the other one writes to the volume. */
#define IMPORT_THREADS 2u

struct import {
    struct restore r;
    struct image *image;
    pthread_mutex_t image_lock, link_lock;
    uint8_t *head;                          /* The first chunk, until it is written. */
    uint8_t *scratch;                       /* For the checks that read the image again. */
    bool has_failed_read;                   /* image_lock protects it, */
    struct footprint read_data;             /* and this too. */
    uint64_t reserved_bytes, written_bytes; /* link_lock protects them. */
};

/* An image without data needs no link. */
static int finish_writes(struct import *i, struct why *why)
{
    return i->r.link.nbd ? export_flush(&i->r.link, why) : 0;
}

static int resize_draft(struct import *i, uint64_t size_bytes, struct why *why)
{
    struct restore *r = &i->r;
    if (size_bytes == r->draft.size_bytes)
        return 0;

    /* The change closes the link. */
    if (finish_writes(i, why) < 0)
        return -1;

    bool shrinks = size_bytes < r->draft.size_bytes;
    r->draft.size_bytes = size_bytes;
    json_t *body = json_pack("{sI sb sb}", "size_bytes", (json_int_t)size_bytes, "shrink", shrinks,
                             "restore", true);
    return restore_change_draft(r, "PATCH", "", body, why);
}

/* It searches by the name, so it also finds the draft of a command that was killed. */
static int delete_draft(struct restore *r, struct why *why)
{
    json_auto_t *list =
        cluster_call(r->cluster, "GET", NULL, why, "/v1/volumes?name=%s", r->draft.volume);
    TEXT_SET(r->draft.volume_id, json_text_or(json_array_get(list, 0), "id", ""));
    int err = !list                   ? -1
              : r->draft.volume_id[0] ? restore_change_draft(r, "DELETE", "?now=true", NULL, why)
                                      : 0;
    r->draft.volume_id[0] = '\0';
    return err;
}

static int create_draft(struct import *i, json_t *properties, struct why *why)
{
    struct restore *r = &i->r;
    i->image->sector_bytes = (uint64_t)json_number_or(properties, "sector_size_bytes", 0);
    if (image_read(i->image, i->head, PACK_BYTES, why) < 0 ||
        image_check_start(i->image, i->head, why) < 0)
        return -1;

    if (!json_object_get(properties, "sector_size_bytes"))
        json_put_count(properties, "sector_size_bytes", i->image->contents.sector_bytes);

    /* The draft for a stream of unknown size begins with one region, and grows. */
    uint64_t bytes = i->image->expected_bytes ? i->image->expected_bytes : i->image->size_bytes;
    r->draft.size_bytes = bytes == UINT64_MAX ? MAP_BYTES : restore_size_bytes(r->rq, bytes);
    json_put_text(properties, "name", r->draft.volume);
    json_put_count(properties, "size_bytes", r->draft.size_bytes);

    json_auto_t *volume = restore_call(r, "POST", "", json_incref(properties), why);
    TEXT_SET(r->draft.volume_id, json_text_or(volume, "id", ""));
    json_object_set(properties, "warnings", json_object_get(volume, "warnings"));
    return !volume || restore_update_token(r, why) < 0 ? -1 : 0;
}

static int reserve(struct import *i, uint64_t data_bytes, struct why *why)
{
    if (restore_reserve(&i->r, data_bytes, i->written_bytes, why) < 0)
        return -1;
    i->reserved_bytes = data_bytes;
    return 0;
}

/* The map of a file gives an upper bound. Only if that does not fit is the file read twice, because
 * its allocated blocks may hold zeroes. */
static int reserve_for_file(struct import *i, struct why *why)
{
    uint64_t bytes;
    if (image_count_data(i->image, NULL, &bytes, why) < 0)
        return -1;
    if (reserve(i, bytes, why) == 0)
        return 0;
    if (!i->r.lacks_space || image_count_data(i->image, i->scratch, &bytes, why) < 0)
        return -1;
    return reserve(i, bytes, why);
}

/* The size of a stream's data is unknown, so its reservation grows in steps. */
static int reserve_for_chunk(struct import *i, uint64_t needed, struct why *why)
{
    if (needed <= i->reserved_bytes)
        return 0;

    /* The manager subtracts the written bytes, so the disks must have them. */
    if (finish_writes(i, why) < 0)
        return -1;
    if (reserve(i, needed + min_u64(needed / 4, RESERVE_AHEAD_MAX_BYTES), why) == 0)
        return 0;
    return i->r.lacks_space ? reserve(i, needed, why) : -1;
}

/* Notes a chunk in the order of the reads. Returns the space that the data needs up to its end. */
static uint64_t count_chunk(struct import *i, uint64_t offset, const uint8_t *data)
{
    footprint_add_data(&i->read_data, offset, data, PACK_BYTES);
    return footprint_bytes(&i->read_data);
}

/* Writes the blocks of the chunk that are not zero, and takes over `data`. The draft of a stream
 * grows if necessary. */
static int write_chunk(struct import *i, uint64_t offset, uint8_t *data, uint64_t needed_bytes,
                       struct why *why)
{
    struct pack pack = {0};
    for (uint32_t k = 0; k < PACK_BLOCKS; k++) {
        bool is_zero = bytes_are_zero(data + (size_t)k * BLOCK_SIZE, BLOCK_SIZE);
        pack.place[k] = is_zero ? PLACE_NONE : (uint32_t)(offset % MAP_BYTES / BLOCK_SIZE) + k;
        pack.n_blocks = is_zero ? pack.n_blocks : k + 1;
    }

    if (pack.n_blocks == 0) {
        free(data);
        return 0;
    }

    uint64_t end = offset + (uint64_t)pack.n_blocks * BLOCK_SIZE;
    uint64_t data_bytes = (uint64_t)pack_used_blocks(&pack) * BLOCK_SIZE;

    pthread_mutex_lock(&i->link_lock);

    /* Each resize closes the link, so the draft grows in large steps. It is cut to size at the
     * end. */
    int err = end > i->r.draft.size_bytes ? resize_draft(i, 4 * end, why) : 0;
    if (!err)
        err = reserve_for_chunk(i, needed_bytes, why);
    if (err)
        free(data);
    else
        err = export_write(&i->r.link, offset / MAP_BYTES, &pack, data, why);
    i->written_bytes += err ? 0 : data_bytes;
    pthread_mutex_unlock(&i->link_lock);
    return err;
}

static int copy_chunks(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct import *i = user;
    struct image *im = i->image;
    for (bool more = true; more;) {
        pthread_mutex_lock(&i->image_lock);
        if (i->has_failed_read) {
            pthread_mutex_unlock(&i->image_lock);
            return 0; /* The other thread reports the failure. */
        }

        uint8_t *data = must_realloc(NULL, PACK_BYTES);
        uint64_t before = im->position;
        int err = task_check(why) < 0 ? -1 : image_skip_hole(im, why);
        uint64_t offset = im->position;
        err = err ? err : image_read(im, data, PACK_BYTES, why);
        task_advance(im->position - before);
        uint64_t needed_bytes = err ? 0 : count_chunk(i, offset, data);
        i->has_failed_read = err;
        more = im->position < im->size_bytes;
        pthread_mutex_unlock(&i->image_lock);

        if (err)
            free(data);
        if (err || write_chunk(i, offset, data, needed_bytes, why) < 0)
            return -1;
    }
    return 0;
}

static int read_end(void *user, uint64_t index, unsigned thread, struct why *why)
{
    struct import *i = user;
    return image_check_end(i->image, i->scratch, why);
}

/* The draft keeps its link meanwhile, and with it the reservation. */
static int check_image(struct import *i, struct why *why)
{
    if (i->image->is_read_twice)
        task_expect("compared", i->image->size_bytes);
    return task_run(1, read_end, i, why);
}

static int check_token(struct restore *r, struct why *why)
{
    int differs = restore_update_token(r, why);
    return differs > 0 ? why_set(why, "the volume was recovered or attached during the import")
                       : differs;
}

static int fill_draft(struct import *i, struct why *why)
{
    struct restore *r = &i->r;
    if (image_has_map(i->image) && reserve_for_file(i, why) < 0)
        return -1;

    task_expect("imported", i->image->size_bytes);
    task_advance(i->image->position);

    uint8_t *head = i->head;
    i->head = NULL;
    if (write_chunk(i, 0, head, count_chunk(i, 0, head), why) < 0 ||
        task_run(IMPORT_THREADS, copy_chunks, i, why) < 0 || finish_writes(i, why) < 0 ||
        check_image(i, why) < 0 ||
        resize_draft(i, restore_size_bytes(r->rq, i->image->size_bytes), why) < 0)
        return -1;

    /* As in a restore, the token must be unchanged both before and after the rename. */
    export_close(&r->link);
    if (check_token(r, why) < 0)
        return -1;
    if (restore_rename(r, r->rq->name, why) == 0)
        return check_token(r, why);

    /* After any other error, the rename may have taken effect. */
    r->may_be_renamed = strcmp(r->cluster->api.code, "name_taken") != 0;
    return -1;
}

static void clean_up(struct restore *r, struct why *why)
{
    struct why ignored;
    export_close(&r->link);
    task_ignore_signal(true);

    /* If the manager has ended the connection, its refusal of the token has the reason. */
    struct why cause;
    if (r->link.was_refused && restore_update_token(r, &cause) < 0 && r->lacks_space)
        *why = cause;

    if (r->may_be_renamed)
        why_append(why,
                   "all data was written, but if %s is missing or was recovered, import it again",
                   r->rq->name);
    else if (delete_draft(r, &ignored) == 0)
        why_append(why, "no volume was created");
    else
        why_append(why, "repeat the import on this host, or run %s",
                   cluster_command(r->cluster, "qbd volume delete %s", r->draft.volume).s);
    json_decref(r->volume);
    r->volume = NULL;
}

json_t *transfer_import(struct cluster_handle *c, struct image *im, const char *name,
                        json_t *properties, struct why *why)
{
    struct restore_request rq = {.name = name,
                                 .erasure = json_text_or(properties, "erasure", NULL)};
    struct import i = {.r = {.cluster = c,
                             .rq = &rq,
                             .draft = {.cluster = c, .writes = true, .holds_name = true},
                             .link.spec = &i.r.draft},
                       .image = im,
                       .image_lock = PTHREAD_MUTEX_INITIALIZER,
                       .link_lock = PTHREAD_MUTEX_INITIALIZER};

    restore_name_draft(&i.r);
    int lock = restore_lock(&i.r, why);
    if (lock < 0)
        return NULL;

    i.head = must_realloc(NULL, PACK_BYTES);
    i.scratch = must_realloc(NULL, PACK_BYTES);

    bool is_name_free = restore_check_name(&i.r, why) == 0 && delete_draft(&i.r, why) == 0;
    if (is_name_free && (create_draft(&i, properties, why) < 0 || fill_draft(&i, why) < 0))
        clean_up(&i.r, why);

    json_object_set(i.r.volume, "warnings", json_object_get(properties, "warnings"));
    free(i.head);
    free(i.scratch);
    close(lock);
    return i.r.volume;
}
