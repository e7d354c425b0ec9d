/* SPDX-License-Identifier: Apache-2.0 */
/* The record with which a leader notices gaps in the event log (manager/watch/outage.c). There is
 * only one, and its key is "cluster". */
#ifndef QBD_MANAGER_CATALOG_WATCH_RECORD_H
#define QBD_MANAGER_CATALOG_WATCH_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"

#define WATCH_KIND "watch"

/* The times are in seconds since 1970. */
struct watch_record {
    bool exists;
    uint64_t led_s;    /* A recent time at which a manager led. */
    uint64_t outage_s; /* The end of the last outage that has an event. */
};

extern const struct field watch_record_fields[];

/* catalog.h describes these functions. */
struct watch_record watch_record_get(const struct catalog *c);
MUST_USE int watch_record_save(struct catalog *c, const struct watch_record *record);

#endif
