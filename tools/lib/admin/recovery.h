/* SPDX-License-Identifier: Apache-2.0 */
/* Recovers each group from one surviving disk after a majority of its disks is permanently lost
 * (docs/internals/resync.md#10-recovery). It talks only to the disks, and needs no manager. */
#ifndef QBD_TOOLS_LIB_ADMIN_RECOVERY_H
#define QBD_TOOLS_LIB_ADMIN_RECOVERY_H

#include "base/util/why.h"
#include "manager/inventory/inventory.h"

#define RECOVERY_RETIRED_MAX 32u

struct recovery_request {
    const char *from; /* The name of the preferred survivor, or NULL. */
    /* A volume's name or id, or ".catalog". NULL selects all volumes that need it, or those on
     * `from`. */
    const char *volume;
    /* The disks that the operator declares lost although the address book does not know them. */
    struct uuid retired[RECOVERY_RETIRED_MAX];
    unsigned n_retired;
    bool zeroes_lost; /* Groups without a survivor are founded anew. */
    bool given_up;    /* The survivors are the members that an earlier recovery has given up. */
    bool accepted;    /* If false, nothing is changed. */
};

/* Prints what each recovery loses, and performs it if it is accepted. `inv` must be fresh. Returns
 * 0, or -1 if any selected group cannot be recovered. Sets *has_recovered if any group was. */
MUST_USE int recovery_run(const struct inventory *inv, const struct recovery_request *request,
                          bool *has_recovered, struct why *why);

#endif
