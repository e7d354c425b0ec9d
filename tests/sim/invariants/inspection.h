/* SPDX-License-Identifier: Apache-2.0 */
/* The checking functions, one for each main struct. Each also checks the parts of its struct. */
#ifndef QBD_TESTS_SIM_INVARIANTS_INSPECTION_H
#define QBD_TESTS_SIM_INVARIANTS_INSPECTION_H

#include "base/util/list.h"
#include "base/util/types.h"

struct connection_pool;
struct group_session;
struct nbd_server;
struct service;
struct store;
struct volume;

/* One check of one daemon. */
struct inspection {
    bool is_thorough;   /* Otherwise it must take constant time. */
    uint64_t cost;      /* Roughly the number of elements that it has visited. */
    const char *broken; /* The first broken condition, or NULL. */
};

/* Records a broken condition, and returns from the calling function, whose later conditions may
 * depend on this one. */
#define REQUIRE(in, condition)                         \
    do {                                               \
        if (!(condition)) {                            \
            inspection_fail(in, __func__, #condition); \
            return;                                    \
        }                                              \
    } while (0)

#define IMPLIES(premise, conclusion) (!(premise) || (conclusion))

/* Like list_for_each(), but it counts the cost. */
#define inspect_each(in, pos, head) \
    for (struct list *pos = (head)->next; pos != (head); pos = pos->next, (in)->cost++)

void inspection_fail(struct inspection *in, const char *function, const char *condition);

/* store.c. The store must be ready, and not dead. */
void inspect_store(struct inspection *in, const struct store *s);
/* log.c */
void inspect_wal(struct inspection *in, const struct store *s);
void inspect_groups(struct inspection *in, const struct store *s);
/* map.c */
void inspect_map(struct inspection *in, const struct store *s);
void inspect_overlay(struct inspection *in, const struct store *s);

/* service.c */
void inspect_service(struct inspection *in, const struct service *s);
/* volume.c */
void inspect_volume(struct inspection *in, const struct volume *v);
/* session.c */
void inspect_session(struct inspection *in, const struct group_session *g);
void inspect_connection_pool(struct inspection *in, const struct connection_pool *pool);

#endif
