/* SPDX-License-Identifier: Apache-2.0 */
/* The collector fills an inventory. It polls each daemon of the address book about once a second.
 *
 * It has at most one INVENTORY request in flight to each shard, and gets only the changed rows.
 * Each request carries the newest stamp of the shard, so that the shard can notice that it has gone
 * back in time. */
#ifndef QBD_MANAGER_INVENTORY_COLLECTOR_H
#define QBD_MANAGER_INVENTORY_COLLECTOR_H

#include "base/rpc/rpc.h"
#include "manager/inventory/inventory.h"

#define COLLECTOR_INTERVAL_NS NS_PER_S
#define COLLECTOR_TIMEOUT_NS (1500 * NS_PER_MS)
/* A refresh ends after this time even if answers are still arriving. */
#define COLLECTOR_REFRESH_MAX_NS (10 * NS_PER_S)

struct collector;

/* Starts to poll. The inventory and the client must outlive the collector. */
struct collector *collector_start(struct reactor *r, struct rpc *rpc, struct inventory *inv);
/* Cancels all refreshes without calling their callbacks. Accepts NULL. */
void collector_free(struct collector *c);

/* Enters the changes of the book into the inventory, and polls the daemons that are new or have
 * changed their entry. The collector also does that by itself, a little later. */
void collector_read_book(struct collector *c);
/* Polls a node, or the disk of a member, at once. If a poll is in flight, another one follows. Call
 * it also for the sender of a BOOK request that is not up, because that daemon has just started. */
void collector_poll(struct collector *c, const struct uuid *identity);
/* Polls the disks of all voters and learners at once. */
void collector_poll_members(struct collector *c, const struct membership *m);

/* Returns the notice for the shard's next poll, which the caller may change. It is sent once. */
struct shard_notice *collector_notice(struct collector *c, const struct inventory_node *disk,
                                      uint32_t shard);

/* Forgets those rows of silent shards for which `is_stale` returns true. Such a shard lists all its
 * rows again when it answers, and no member counts as absent from it until then. */
void collector_forget_silent(struct collector *c,
                             bool (*is_stale)(void *user, const struct inventory_member *m),
                             void *user);

enum collector_depth {
    COLLECT_ROWS,     /* Only the disks' rows. It does not wait for disks that hang. */
    COLLECT_PROBLEMS, /* Like the next, but the figures of busy members may be 30 s old. */
    COLLECT_HEALTH,   /* All that the health needs, including the texts of problems. */
    COLLECT_METRICS,  /* Also the STATUS of every disk. */
};

/* Calls `done` once every daemon has answered or failed a request that was sent after this call.
 * A daemon that is known to hang gets less time. `done` is called from a timer, and may free the
 * collector. */
void collector_refresh(struct collector *c, enum collector_depth depth, void (*done)(void *user),
                       void *user);
/* Like COLLECT_HEALTH, but gets only the details of this lead group's members, and of the flagged
 * members of its further groups. */
void collector_refresh_group(struct collector *c, uint64_t group, void (*done)(void *user),
                             void *user);
/* Like COLLECT_ROWS, but polls only the disks of these voters. */
void collector_refresh_voters(struct collector *c, const struct membership *m,
                              void (*done)(void *user), void *user);
/* Cancels the refreshes with this `user` without calling their callbacks. */
void collector_cancel(struct collector *c, void *user);

/* Has a shard check a stamp that was saved earlier. inventory_shard.stamp is this stamp until the
 * shard has passed it. The call has no effect if the book lacks the disk. It may free the groups of
 * removed disks. */
void collector_seed_stamp(struct collector *c, const struct uuid *disk, uint32_t shard,
                          const struct stamp *stamp);

/* Returns the JSON object in a reply to STATUS, or NULL. The caller owns it. */
json_t *collector_parse_status(const struct rpc_result *result);

#endif
