/* SPDX-License-Identifier: Apache-2.0 */
/* An NBD connection to a volume or a snapshot, for one thread at a time. It connects on first use.
 * If a request fails, it repeats the request through the next front end.
 *
 * The functions return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_LIB_TRANSFER_EXPORT_H
#define QBD_TOOLS_LIB_TRANSFER_EXPORT_H

#include "base/api/mirror_batch.h"
#include "tools/lib/admin/cluster.h"
#include "tools/lib/transfer/region.h"

/* export_read() returns this value if the volume works, but cannot read one of the blocks. */
#define EXPORT_UNREADABLE 1
/* The length of an NBD request has 32 bits. */
#define EXPORT_SCAN_REGIONS (UINT32_MAX / MAP_BYTES)

/* All connections of a command share this description. */
struct export_spec {
    const struct cluster_handle *cluster;
    char title[2 * NAME_MAX_BYTES]; /* For messages. */
    char volume[NAME_MAX_BYTES], volume_id[NAME_MAX_BYTES];
    char token[NAME_MAX_BYTES]; /* The volume's token in hex, or "" to select the snapshot. */
    struct uuid snapshot_id;
    bool observes; /* It reads the present contents without a token. */
    /* A writer must use only one link, because a link repeats writes after it has connected again.
     */
    bool writes;
    /* It selects the volume by its name and its token. The volume then cannot be renamed while the
     * link is open, and the link cannot open it afterward. */
    bool holds_name;
    uint64_t size_bytes;
    char bitmap[64]; /* The context of the dirty bitmap, or "". */
};

/* export_write() returns while up to this many packs are under way. The volume then has work while
 * the caller prepares the next pack. */
#define EXPORT_WRITES_BEHIND 2u

/* The caller sets `spec`, and zeroes the rest. */
struct export_link {
    const struct export_spec *spec;
    struct nbd_handle *nbd;
    unsigned turn;
    bool was_refused; /* A front end has refused the export or not known it, and none serves it. */
    bool lacks_space; /* A write has failed with ENOSPC. */
    /* Private: */
    int error; /* The errno of the first request that has failed. */
    struct export_job *unfinished[EXPORT_WRITES_BEHIND + 1]; /* The writes, oldest first. */
    unsigned n_unfinished;
};

/* It abandons the unfinished writes. */
void export_close(struct export_link *link);
/* Connects anew. Returns 1 if the server offers spec->bitmap, and 0 if not. */
MUST_USE int export_offers_bitmap(struct export_link *link, struct why *why);

/* Sets a bit for each block of the region that may hold data, and for each that is dirty. The
 * bitmaps have MAP_BLOCKS bits, and the caller zeroes them. `dirty` may be NULL without
 * spec->bitmap. */
MUST_USE int export_status(struct export_link *link, uint64_t region, uint32_t n_blocks,
                           uint64_t *allocated, uint64_t *dirty, struct why *why);
/* Counts the regions without data from `region` on, with a single request. The count ends at the
 * first region that may have data, and after EXPORT_SCAN_REGIONS. */
MUST_USE int export_count_empty(struct export_link *link, uint64_t region, uint8_t *ret_n,
                                struct why *why);
/* These functions transfer the blocks of the pack that have a place in the region. `data` has
 * pack->n_blocks blocks. */
MUST_USE int export_read(struct export_link *link, uint64_t region, const struct pack *pack,
                         uint8_t *data, struct why *why);
/* It takes over `data`, which is from malloc(). The write is complete only after another kind of
 * call has succeeded, such as export_flush(). Any later call may therefore report its failure. */
MUST_USE int export_write(struct export_link *link, uint64_t region, const struct pack *pack,
                          uint8_t *data, struct why *why);
/* Makes n_blocks blocks of the region read as zeroes, from its block `first` on. */
MUST_USE int export_zero(struct export_link *link, uint64_t region, uint32_t first,
                         uint32_t n_blocks, struct why *why);
/* Writes the data and the zeroes of a decoded batch. */
MUST_USE int export_write_batch(struct export_link *link, const struct mirror_batch *batch,
                                const uint8_t *data, struct why *why);
MUST_USE int export_flush(struct export_link *link, struct why *why);

/* Reads the first n_blocks of a VOLUME (openapi.json) as they are now, without a token. The blocks
 * beyond its end keep their contents in `data`. */
MUST_USE int export_read_start(const struct cluster_handle *c, const json_t *volume,
                               uint32_t n_blocks, uint8_t *data, struct why *why);

#endif
