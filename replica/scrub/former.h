/* SPDX-License-Identifier: Apache-2.0 */
/* Repairs blocks from former members (docs/internals/verification.md). Such a member no longer
 * follows the log, so each of its blocks needs a proof that it is still the current version. */
#ifndef QBD_REPLICA_SCRUB_FORMER_H
#define QBD_REPLICA_SCRUB_FORMER_H

#include "replica/group/pairing.h"
#include "replica/peer/inquiry.h"

/* The repairs of one pass over a group. The caller owns the struct. It sets the fields up to
 * `done`, and zeroes the others before each pass. */
struct former_repair {
    struct replica *replica;
    const struct verify_request *order; /* Names the former members. */
    const struct store_scrub *step;
    void (*done)(struct former_repair *f);
    /* Bit i is set if order->former[i] has supplied a block or may have one. */
    uint32_t needed;

    /* Private: */
    uint32_t silent;     /* These members are not asked again in this pass. */
    uint32_t source;     /* An index into order->former. */
    uint32_t first, end; /* The blocks of the chunk that are being requested. */
    struct inquiry inquiry;
    struct pairing pairing;
    struct timer pairing_timer;
};

/* Asks each former member for the blocks in f->step->found, and passes the proven ones to the
 * store. The step must not change until `done` is called, which may happen inside this call. Only a
 * later read shows whether the repair has succeeded. */
void former_repair_start(struct former_repair *f);
/* Ends the repair without calling `done`. It does nothing if none is under way. */
void former_repair_cancel(struct former_repair *f);

#endif
