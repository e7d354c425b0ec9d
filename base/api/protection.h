/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether a change reduces a protection (docs/internals/cluster.md#protections).
 *
 * It compares two states. A state is an object that maps any stable key to a subject, which is a
 * volume, the catalog, a template or the cluster. Each member of a subject is optional:
 *
 *   volume             the name of a volume; other subjects have `title`, such as "the catalog"
 *   replicas           the wanted number of copies
 *   copies, voters     those of its weakest part that are on disks of the cluster
 *   majority           an enum protection_majority
 *   domains            the number of failure domains (racks, or else hosts) that have a voter
 *   survives_domain    1 if a majority outlives the failure of any one of those domains
 *   schedules          a name -> every, keep, keep_backups, target and key_file, as in the API,
 *                      left_backups, the most backups that it has left in a former target, and
 *                      by_default, which says that it comes from the setting default-schedule
 *   mirror, way_back   the other site, if the mirror can work now, and after a switch
 *   mirror_every_s     the interval of the rounds that this site fetches
 *   racks              the number of racks that can take copies
 *   keep_trash_s, heal_after_s, encrypts_data    the settings
 *   why_final          the reason why no snapshot can undo a shrink, only in the later state
 *   writers            the name of a machine that writes now -> an enum protection_right
 *
 * A request that widens access names that itself. Only the state of a configuration file therefore
 * has the following members:
 *
 *   open_clients       an array with the elements `all` and `plain:` of a list of clients
 *   limits_storage     1 if that list excludes the storage hosts that it does not name, or 0
 *   read_only, has_lock, requires_tls, makes_backups    1 or 0 */
#ifndef QBD_BASE_API_PROTECTION_H
#define QBD_BASE_API_PROTECTION_H

#include "base/util/json.h"
#include "base/util/why.h"

enum protection_majority {
    MAJORITY_LOST,    /* Only a recovery helps. */
    MAJORITY_ABSENT,  /* It needs a disk that does not answer. */
    MAJORITY_PRESENT, /* A majority of the voters is on disks that answer. */
};

enum protection_right {
    RIGHT_FENCED,  /* The list of clients no longer admits the writer. */
    RIGHT_STOPPED, /* A switch refuses its writes, until an operator turns that off again. */
    RIGHT_WRITES,
};

/* The digest of an empty list of reductions. */
#define PROTECTION_NO_REDUCTIONS "none"

/* Returns an array of Reduction (openapi.json), which the caller owns. Equal reductions of several
 * volumes form one element. A subject that `after` lacks has lost its schedules and its mirror.
 * Unless ret_digest is NULL, it gets a string that identifies these reductions, which the caller
 * also owns. */
json_t *protection_compare(const json_t *before, const json_t *after, json_t **ret_digest);

/* Compares two members `writers`, and names the machines whose right falls to `right`, as in "a, b
 * and c". The text is "" if there are none. */
struct why protection_name_writers(const json_t *before, const json_t *after,
                                   enum protection_right right);

#endif
