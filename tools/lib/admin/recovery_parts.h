/* SPDX-License-Identifier: Apache-2.0 */
/* The steps of a recovery that only a volume of several groups needs (W16 in
 * docs/internals/wide.md). `lead` is the result of parts_find_lead(). */
#ifndef QBD_TOOLS_LIB_ADMIN_RECOVERY_PARTS_H
#define QBD_TOOLS_LIB_ADMIN_RECOVERY_PARTS_H

#include "base/proto/layout.h"
#include "manager/inventory/inventory.h"

/* Returns the lead group's membership, with all spans that hold data. If no disk has the lead
 * group, it derives one without members from the further groups. Some group of the volume must be
 * in the inventory. */
struct membership parts_find_lead(const struct inventory *inv, uint64_t volume);
/* Prints which bytes of the volume a group holds. */
void parts_print_range(const struct membership *lead, uint32_t index);
/* Prints the bytes of the volume for each pair [first, end) of chunks of this group. */
void parts_print_chunks(const struct membership *lead, uint64_t group, json_t *ranges);
/* Founds a group anew, with this count of recoveries and one empty voter, or two if it is coded.
 * Returns 0 or -1. */
MUST_USE int parts_found_anew(const struct inventory *inv, const struct membership *lead,
                              uint32_t index, uint32_t recoveries, struct why *why);
/* Prints what a recovery means for the volume, and its newest snapshot that all groups have.
 * source[i] is the member whose data group i keeps, or NULL if no member has all of it. */
void parts_print_outcome(const struct inventory *inv, const struct membership *lead,
                         const struct inventory_member *const *source);

#endif
