/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Checks of a replica's answer to READ, CACHE or BLOCK_STATUS, for volumes and for snapshots. The
 * wire layer has already checked that the message is consistent in itself.
 */
#ifndef QBD_NBDSERVER_VOLUME_READ_ANSWER_H
#define QBD_NBDSERVER_VOLUME_READ_ANSWER_H

#include "base/util/bits.h"
#include "nbdserver/volume/read/engine.h"

/* Returns the enum data_status of an answer. Any other type of message counts as DATA_BEHIND. */
uint32_t answer_data_status(const struct msg *m);
/* Returns a static description of the fault if a successful answer does not fit the read, or NULL.
 */
const char *answer_check(const struct msg *m, const struct group_read *r);
/* Returns the index of the first block that does not match its CRC, or -1. */
int answer_verify(const struct msg *m, const struct buf *payload);
/*
 * Returns a new reference to a buffer with all blocks of the answer, or NULL if all are zero. It
 * may rearrange and return the payload.
 */
struct buf *answer_expand(struct arena *arena, const struct msg *m, struct buf *payload);

#endif
