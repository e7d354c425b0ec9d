/* SPDX-License-Identifier: Apache-2.0 */
/* Enters the daemons' replies into an inventory. Only the collector and tests use these functions.
 * They do no I/O. */
#ifndef QBD_MANAGER_INVENTORY_UPDATE_H
#define QBD_MANAGER_INVENTORY_UPDATE_H

#include "manager/inventory/inventory.h"

/* Adds the book's new daemons and updates the others. Returns true if the book has changed. */
bool inventory_take_book(struct inventory *inv, uint64_t now_ns);
/* Takes the reply to a request that was sent at `sent_ns` with the shard's listing id and cursor.
 * The reply's number of shards must be above `shard`, and at most INVENTORY_SHARDS_MAX. */
void inventory_take_rows(struct inventory *inv, struct inventory_node *disk, uint32_t shard,
                         const struct inventory_reply *reply, uint64_t sent_ns, uint64_t now_ns);
/* Notes that a front end or a manager has answered. */
void inventory_take_answer(struct inventory *inv, struct inventory_node *n, uint64_t now_ns);
/* Notes that a poll has failed. `shard` is 0 unless the node is a disk. */
void inventory_take_failure(struct inventory *inv, struct inventory_node *n, uint32_t shard,
                            int error, const char *why);
/* Forgets a shard's rows for which `is_stale` returns true. If there was one, it resets the shard's
 * listing id and cursor, and returns true. */
bool inventory_forget_rows(struct inventory *inv, struct inventory_shard *s,
                           bool (*is_stale)(void *user, const struct inventory_member *m),
                           void *user);
/* Notes which silent disks a holder still hears. It visits all groups if a disk is silent. */
void inventory_take_holders(struct inventory *inv, uint64_t now_ns);

/* Takes a reply to STATUS for the whole daemon, and the ownership of `status`. */
void inventory_take_status(struct inventory *inv, struct inventory_node *n, json_t *status,
                           uint64_t now_ns);
/* Takes the details of the members that a disk's reply to STATUS lists. */
void inventory_take_details(struct inventory *inv, struct inventory_node *disk, json_t *status,
                            uint64_t now_ns);
/* Forgets the details and the disks' statuses that arrived before this time. */
void inventory_expire_details(struct inventory *inv, uint64_t before_ns);

#endif
