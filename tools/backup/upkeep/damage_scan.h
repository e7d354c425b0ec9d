/* SPDX-License-Identifier: Apache-2.0 */
/* Walks from the backups of one lineage to their objects, and sets `damage` in the backups that
 * need a bad object. The functions return 0, or -1 with the reason in `why`. Damage is no failure.
 */
#ifndef QBD_TOOLS_BACKUP_UPKEEP_DAMAGE_SCAN_H
#define QBD_TOOLS_BACKUP_UPKEEP_DAMAGE_SCAN_H

#include "tools/backup/repo.h"

#define PARTS_MAX 1000000u

/* The names of the packs divide them into `total` parts, which count from 1. A zeroed struct
 * selects no part. */
struct parts {
    uint32_t first, last, total;
};

struct verification {
    struct parts parts;
    bool is_passive; /* It writes neither a lock nor flags. */
    /* Optional. These packs are read as well. The values are their numbers of blocks. */
    const struct digest_set *also;
    /* Each call adds to these results. */
    json_t *problems; /* The caller's array, which gets a text for each bad file. */
    uint64_t read_bytes;
    struct why unrecorded; /* Empty, or why a bad object could not be flagged. */
};

/* Reads the maps of the chosen backups, the packs of the selected parts, and all packs that do not
 * look sound in the listings. It flags the bad objects, so that later commands read them too. A
 * backup that another command has deleted gets is_deleted instead of is_chosen. */
MUST_USE int damage_scan_verify(const struct lineage *l, struct backups *list,
                                struct verification *v, struct why *why);

/* Adds the objects of the chosen backups to the set. It reads only maps, and flags the bad
 * ones. It sets has_bad_object in the backups that may need further objects. A map that is corrupt,
 * and was flagged DAMAGE_SCAN_GIVE_UP_S before now_s, needs none. */
#define DAMAGE_SCAN_GIVE_UP_S 86400
MUST_USE int damage_scan_find_needed(const struct lineage *l, struct backups *list, int64_t now_s,
                                     struct digest_set *needed, struct why *why);

#endif
