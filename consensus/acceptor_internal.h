/* SPDX-License-Identifier: Apache-2.0 */
/* Declarations that the acceptor's files share. acceptor.c answers messages (A1-A3, A5-A8), and
 * acceptor_log.c changes the log (A4, A6, A7). */
#ifndef QBD_CONSENSUS_ACCEPTOR_INTERNAL_H
#define QBD_CONSENSUS_ACCEPTOR_INTERNAL_H

#include "consensus/acceptor.h"

/* Appends a zeroed effect of the given type and returns it. */
struct acceptor_effect *acceptor_effect(struct acceptor_effects *fx,
                                        enum acceptor_effect_type type);
/* Appends a persist effect with the next seq and returns it. */
struct acceptor_effect *acceptor_persist(struct acceptor *a, struct acceptor_effects *fx,
                                         enum acceptor_effect_type type);

/* Forgets the stream and the match position. */
void acceptor_drop_stream(struct acceptor *a);

/* Puts the entry into slot match + 1. A local entry with the same ballot stays. One with another
 * ballot is cut off with all later entries, unless it is committed (A4). Returns false, and changes
 * nothing, if the entry is refused. */
bool acceptor_take(struct acceptor *a, struct acceptor_effects *fx, struct entry *e);
/* A6: raises the commit slot, and never lowers it. A membership at or below the slot becomes the
 * committed membership. */
void acceptor_commit_to(struct acceptor *a, uint64_t slot);
/* Emits a COMMIT effect if min(commit, durable) has risen. */
void acceptor_tell_commit(struct acceptor *a, struct acceptor_effects *fx);
void acceptor_on_durable(struct acceptor *a, uint64_t seq);
/* Takes entries that a peer has committed. The local tail stays unless an entry differs, because
 * this replica's vote may have chosen it (A7). */
void acceptor_on_caught_up(struct acceptor *a, struct acceptor_effects *fx,
                           const struct acceptor_event *ev);
void acceptor_on_trim(struct acceptor *a, uint64_t slot);
void acceptor_on_resync_start(struct acceptor *a, struct acceptor_effects *fx,
                              const struct acceptor_event *ev);
void acceptor_on_recover(struct acceptor *a, struct acceptor_effects *fx,
                         const struct acceptor_event *ev);
void acceptor_on_join(struct acceptor *a, struct acceptor_effects *fx, const struct membership *m);
/* Makes `m` the committed membership and updates `retired`. */
void acceptor_set_committed(struct acceptor *a, const struct membership *m);

/* Sets the capacity of the log's run table. */
void acceptor_resize_log(struct acceptor *a, uint32_t cap);

bool acceptor_is_lost(const struct acceptor *a, uint64_t slot);
/* Recomputes `durable` from the log, the LOST list and the pending records. */
void acceptor_find_durable(struct acceptor *a);

#endif
