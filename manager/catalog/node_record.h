/* SPDX-License-Identifier: Apache-2.0 */
/* The record of an entry of the address book: a daemon, or the key of a host or a client. The key
 * of the record is the text of the entry's identity. */
#ifndef QBD_MANAGER_CATALOG_NODE_RECORD_H
#define QBD_MANAGER_CATALOG_NODE_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define NODE_KIND "node"

/* A disk's drive as it was last reported. */
struct node_drive {
    bool exists;
    const char *directory, *device, *serial;
    const char *disk_class; /* NULL if it is unknown. */
};

struct node_record {
    bool exists;
    json_t *node;                    /* The entry, as an object of base/rpc/book_json.h. */
    uint64_t removals;               /* For a daemon: the book_removals() that it has saved
                                        (manager/control/late.c). */
    struct record_author created_by; /* For a key: the party that has admitted it. */

    /* For a disk: the operator's choices. */
    bool is_draining, is_lost;
    const char *disk_class; /* It overrides the drive's class, unless it is NULL. */

    /* For a disk: the leader's observations (manager/control/disk.c). */
    bool is_replaced;        /* M18: a disk that has gone back in time has taken its place. */
    bool has_checked_former; /* M18: the leader has judged the identity that the disk had before. */
    bool has_unverified;     /* V7: it has a former member whose verification has not ended. */
    json_t *stamps;          /* M17: an array with a catalog_stamp_encode() for each shard. */
    struct node_drive drive;
    uint64_t n_incidents;
    uint64_t incident_s;  /* When the last incident happened, since 1970. */
    const char *incident; /* A phrase that describes it. */
};

extern const struct field node_record_fields[];

/* catalog.h describes these functions. */
struct node_record node_record_decode(const json_t *json);
struct node_record node_record_get(const struct catalog *c, const char *key);
bool node_record_next(const struct catalog *c, struct catalog_cursor *at, struct node_record *ret);
json_t *node_record_changes(const struct catalog *c, const char *key,
                            const struct node_record *record);
MUST_USE int node_record_save(struct catalog *c, const char *key, const struct node_record *record);

#endif
