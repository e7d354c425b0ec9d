/* SPDX-License-Identifier: Apache-2.0 */
/* A manager or a disk that answers only FIND, from a list that the test sets. */
#ifndef QBD_TESTS_LIB_NBDSERVER_FAKE_FINDER_H
#define QBD_TESTS_LIB_NBDSERVER_FAKE_FINDER_H

#include "base/rpc/book.h"
#include "base/wire/wire.h"
#include "tests/sim/world/simio.h"

struct fake_finder {
    struct sim_reactor *sim;
    struct listener *listener;
    struct node node;
    struct wire_peer peer[8];
    struct found_group knows[4];
    uint32_t n_known;
    bool is_mute;
    unsigned n_asked;
};

/* Starts a process on the host `name`, and adds it to the book. It ends with the world. */
void fake_finder_open(struct fake_finder *f, struct sim_world *w, struct book *book,
                      enum node_role role, const char *name);
/* Adds a copy of the membership, with this name in its label. Returns the copy. */
struct membership *fake_finder_add(struct fake_finder *f, uint64_t group, const char *name,
                                   const struct membership *m);
/* Answers a FIND with those of the n groups that match it. */
void fake_answer_find(struct wire_peer *p, const struct msg *m, const struct found_group *known,
                      uint32_t n);

#endif
