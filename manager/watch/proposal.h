/* SPDX-License-Identifier: Apache-2.0 */
/* Lets the caller of a request accept the protections that it reduces
 * (docs/reference/api.md#changes-that-reduce-a-protection).
 *
 * A handler only states what it is about to write. It never judges that itself, so an indirect
 * consequence is found like a direct one. */
#ifndef QBD_MANAGER_WATCH_PROPOSAL_H
#define QBD_MANAGER_WATCH_PROPOSAL_H

#include "manager/api/operation.h"
#include "manager/watch/writers.h"

/* A change that has not happened yet. A zeroed struct changes nothing. It owns no member. */
struct proposal {
    /* A record of the catalog gets `changes` as in catalog_update(), or is deleted without them. */
    const char *kind, *key;
    json_t *changes;
    /* The record had this key so far, or it is NULL. "" begins a new record. */
    const char *former_key;

    const struct managed_volume *volume; /* It gets `label`. Nothing else may change then. */
    const struct label *label;
    const struct write_access *access; /* That volume's new access, or NULL. */
    const char *why_final; /* Why nothing can undo a shrink of that volume afterwards, or NULL. */
    bool opts_out;         /* That volume also turns its property default-schedule off. */

    const struct inventory_node *removed_disk;
};

/* Returns true if the request has no parameter `accept`, or accepts exactly the reductions that the
 * proposal causes. Otherwise it ends the request. */
bool proposal_check(struct api_request *rq, struct proposal proposal);
/* Checks the proposal to change one record, and then changes it like catalog_update(). `changes`
 * stays the caller's, and NULL deletes the record. It ends the request if it returns false. */
bool proposal_store(struct api_request *rq, const char *kind, const char *key, json_t *changes);

/* Returns the subject of base/api/protection.h for a result of settings_describe(). */
json_t *proposal_describe_settings(const json_t *settings);

#endif
