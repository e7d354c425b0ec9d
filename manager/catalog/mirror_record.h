/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a mirror (docs/internals/mirror.md). Each of the two sites has its own. A run gets
 * a copy of it as JSON (tools/mirror/run.c). */
#ifndef QBD_MANAGER_CATALOG_MIRROR_RECORD_H
#define QBD_MANAGER_CATALOG_MIRROR_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define MIRROR_KIND "mirror"

enum mirror_order {
    ORDER_NONE,
    ORDER_PROMOTE,
    ORDER_DEMOTE,
    ORDER_UNKNOWN, /* A later version has given it. */
};

struct mirror_record {
    bool exists;
    const char *key; /* It is random. */
    /* An object that maps each name, which both sites share, to the local id. The id is "" until
     * the secondary exists. */
    json_t *volumes;

    /* The operator's choices. */
    const char *site; /* It is "" if the record exists only for an order. */
    uint64_t every_s;
    uint64_t wanted_every_s; /* A new interval that the secondary has not taken over yet, or 0. */
    uint64_t replicas;       /* For new secondaries, or 0. */
    const char *erasure, *disk_class; /* For new secondaries, or NULL. */

    /* An unfinished promotion or demotion. */
    enum mirror_order order;
    const char *order_name; /* The stored name, even of an unknown order. It is only for reading. */
    const char *order_id;   /* The id for the snapshots that the order takes. */
    const char *order_error; /* Why the last order has failed. */
    bool force;
    bool calls_off;    /* The promotion takes this site's own demotion back. */
    bool may_call_off; /* Y7: the other site has had no hand-over, and is not known as a primary. */

    /* The results of the runs. */
    uint64_t synced_ms; /* When the newest complete round was ordered, by this site's wall clock. */
    bool has_new_volumes; /* That round lacks some of the volumes. */
    uint64_t round_bytes, received_bytes;
    const char *error;
    uint64_t failures; /* The failed rounds since the last command, up to a limit. */
    bool is_one_way;   /* The runs of this primary fail although the other site reaches it. */
    json_t *memory;    /* An object that one run leaves for the next one. */

    /* The last report of the other site. */
    uint64_t peer_every_s;
    const char *peer_error;
};

extern const struct field mirror_record_fields[];

/* catalog.h describes these functions. */
struct mirror_record mirror_record_decode(const json_t *json);
struct mirror_record mirror_record_get(const struct catalog *c, const char *key);
bool mirror_record_next(const struct catalog *c, struct catalog_cursor *at,
                        struct mirror_record *ret);
json_t *mirror_record_changes(const struct catalog *c, const char *key,
                              const struct mirror_record *record);
MUST_USE int mirror_record_save(struct catalog *c, const char *key,
                                const struct mirror_record *record);

/* Returns the mirror that has the volume with this id. `exists` is false if there is none. */
struct mirror_record mirror_record_of_volume(const struct catalog *c, uint64_t id);

#endif
