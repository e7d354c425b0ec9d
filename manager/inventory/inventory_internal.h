/* SPDX-License-Identifier: Apache-2.0 */
/* The operations on an inventory's tables, which update.c uses. */
#ifndef QBD_MANAGER_INVENTORY_INVENTORY_INTERNAL_H
#define QBD_MANAGER_INVENTORY_INVENTORY_INTERNAL_H

#include "manager/inventory/inventory.h"

struct inventory_node *inventory_add_node(struct inventory *inv, const struct node *node);
/* Returns the disk's member of the group, or NULL. */
struct inventory_member *inventory_member_on(const struct inventory *inv, uint64_t key,
                                             const struct inventory_node *disk);
/* Adds the disk's member of row->group, or replaces its row. */
void inventory_put_row(struct inventory *inv, struct inventory_node *disk,
                       struct inventory_shard *shard, const struct member_row *row);
/* Frees the member, and its group if it was the last member. */
void inventory_remove_member(struct inventory *inv, struct inventory_member *m);
void inventory_note_change(struct inventory *inv, uint64_t group);

#endif
