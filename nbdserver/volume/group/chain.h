/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The holder's part of chained writes (docs/internals/chained-writes.md). While the holder's link
 * is the limit, the *last voter* gets large entries without their blocks. It pulls the blocks from
 * the *passing voter*.
 *
 * Invariants:
 * - The proposer does not know of the chain. Each of its ACCEPTs is sent, in order, either as it is
 *   or as a CHAINED.
 * - Only one voter gets CHAINED, so a majority gets each entry directly.
 * - No entry is repeated here. If its blocks are late, the last voter ends its stream. The proposer
 *   then opens it again, as after any other refusal.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_CHAIN_H
#define QBD_NBDSERVER_VOLUME_GROUP_CHAIN_H

#include "nbdserver/volume/group/read.h"

struct group_session;

/* A zeroed chain is off. */
struct session_chain {
    enum { CHAIN_OFF, CHAIN_MEASURING, CHAIN_ON } state;
    uint64_t membership_slot; /* Unless it is off: the membership that the links belong to. */
    /* The times of one entry that all voters get directly. */
    struct {
        uint64_t slot, began_ns;
        uint32_t awaited; /* A bit mask of the remote voters that have not acknowledged it. */
        uint64_t bytes[SESSION_LINKS_MAX]; /* What each had to acknowledge, up to that entry. */
    } trial;
    uint32_t passing, last;     /* The links that have acknowledged the trial first and last. */
    uint64_t direct_ns_per_kib; /* The speed of the direct way to the last voter. */
    uint64_t bytes;             /* Chained since the trial. */
    uint64_t newest_slot;       /* The newest chained slot of the last voter's stream, or 0. */
    bool has_delayed_entry;     /* chain_pump() must continue the last voter's stream. */
    uint64_t pause_ns, paused_until_ns;
};

/* Call these after the proposer has given the entry a slot, and after it has seen an ACCEPTED. */
void chain_on_proposed(struct group_session *g, const struct entry *e);
void chain_on_accepted(struct group_session *g, uint32_t link);
/* Call it for each OPEN. The chain ends if the link leads to a voter. */
void chain_on_open(struct group_session *g, uint32_t link);
/* Returns true if the link must not get this entry before the passing voter was sent more. */
bool chain_delays(struct group_session *g, uint32_t link, const struct entry *e);
/* Sends the delayed entries that may go now. Call it after each event. */
void chain_pump(struct group_session *g);
/* Returns true if the link would get this entry as a CHAINED now. */
bool chain_carries(const struct group_session *g, uint32_t link, const struct entry *e);
/* Sends a CHAINED in place of this ACCEPT and returns true, or does nothing and returns false. */
bool chain_send(struct group_session *g, uint32_t link, const struct msg *accept);

#endif
