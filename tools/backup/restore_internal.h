/* SPDX-License-Identifier: Apache-2.0 */
/* The steps that restores and imports share. Both fill a draft, and then give it its name.
 * A function that fails returns -1 or NULL, with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_RESTORE_INTERNAL_H
#define QBD_TOOLS_BACKUP_RESTORE_INTERNAL_H

#include "tools/backup/backup.h"
#include "tools/backup/copy.h"

struct restore {
    struct cluster_handle *cluster;
    const struct restore_request *rq; /* An import sets only its name. */
    struct export_spec draft;         /* Its id is empty while the volume is not known to exist. */
    struct export_link link;
    struct copy_in copy;
    bool may_be_renamed;
    bool lacks_space; /* The last request to the manager has failed with no_space. */
    json_t *volume;
    json_t *properties, *warnings; /* See properties.h. An import has neither. */
    /* Only for a job of the manager: */
    char run[17];
    char checkpoint[64]; /* The volume's id. After the copy, "-TOKEN" or "-salvaged" follows. */
};

void restore_name_draft(struct restore *r);
/* Returns the descriptor that holds this host's lock of the draft, or -1. */
MUST_USE int restore_lock(struct restore *r, struct why *why);
MUST_USE int restore_check_name(struct restore *r, struct why *why);
/* Repeats a request for the draft during an outage, so the request must be idempotent. It takes the
 * reference to `body`, and the caller owns the reply. */
json_t *restore_call(struct restore *r, const char *method, const char *suffix, json_t *body,
                     struct why *why);
/* Returns 1 if the token differs from the last one, and 0 if not. It changes nothing. */
MUST_USE int restore_update_token(struct restore *r, struct why *why);
/* Reserves the space for data_bytes in total, of which this command has written written_bytes. */
MUST_USE int restore_reserve(struct restore *r, uint64_t data_bytes, uint64_t written_bytes,
                             struct why *why);
/* Closes the link, and repeats the request until the front end has noticed that. It takes the
 * reference to `body`. */
MUST_USE int restore_change_draft(struct restore *r, const char *method, const char *suffix,
                                  json_t *body, struct why *why);
MUST_USE int restore_rename(struct restore *r, const char *name, struct why *why);

#endif
