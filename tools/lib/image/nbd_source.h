/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the export of any NBD server, for one thread at a time. It requests only the ranges that
 * may hold data, with several requests in flight. A signal ends each wait.
 *
 * It never connects again, because the export may have changed meanwhile. The functions return 0,
 * or -1 with the cause in `why`, after which only nbd_source_close() may be called. */
#ifndef QBD_TOOLS_LIB_IMAGE_NBD_SOURCE_H
#define QBD_TOOLS_LIB_IMAGE_NBD_SOURCE_H

#include "base/util/why.h"

/* Reads must begin at a multiple of this, which is the largest block that a server may demand. */
#define NBD_SOURCE_ALIGN_BYTES (64u << 10)
#define NBD_SOURCE_RANGES_MAX 1024u

struct nbd_source_range {
    uint64_t start, end;
};

/* It begins zeroed. */
struct nbd_source {
    struct nbd_handle *nbd;
    uint64_t size_bytes;
    /* If it is positive, this file has the bytes of the export. The server then gives only the map.
     */
    int raw_fd;
    /* Private: */
    bool is_remote;
    int error; /* The errno of the first request that has failed. */
    uint32_t request_bytes, align_bytes;
    /* The ranges with data in the part of the export whose map is known. */
    struct nbd_source_range known, data[NBD_SOURCE_RANGES_MAX];
    uint32_t n_data;
};

bool nbd_source_is_uri(const char *name);
MUST_USE int nbd_source_connect_uri(struct nbd_source *s, const char *uri, struct why *why);
/* It takes over the socket, and waits for its server without a limit. */
MUST_USE int nbd_source_connect_socket(struct nbd_source *s, int fd, struct why *why);
/* Returns true for a volume of qbd. Unlike a snapshot, it can have a writer that no flag shows. */
bool nbd_source_is_volume(const struct nbd_source *s);

/* Finds the first range that may hold data, from `offset` on. Without one, it begins at the end of
 * the export. */
MUST_USE int nbd_source_find_data(struct nbd_source *s, uint64_t offset,
                                  struct nbd_source_range *ret, struct why *why);
MUST_USE int nbd_source_read(struct nbd_source *s, uint8_t *data, size_t len, uint64_t offset,
                             struct why *why);
/* Drops the map, so that the next read asks the server again. */
void nbd_source_forget_map(struct nbd_source *s);
void nbd_source_close(struct nbd_source *s);

#endif
