/* SPDX-License-Identifier: Apache-2.0 */
/* The catalog: JSON records in a volume, one in each block (docs/internals/cluster.md).
 *
 * A record is an object that is identified by its strings "kind" and "key". All records are kept in
 * memory. A change is visible at once, and changes become durable in the order of the calls. Call
 * catalog_sync() before acting on a change.
 *
 *   kind      key       other members
 *   settings  cluster   version, level, and each setting that was changed
 *   node      identity  node (base/rpc/book_json.h), draining, lost, replaced, former, stamps,
 *                       drive, class
 *   host      name      rack, role, removed, maintenance, restarting, and for the last two
 *                       MARK_by and MARK_s (manager/watch/leftovers.c)
 *   volume    id        name, new_name, state ("creating", "live" or "deleted"), members, move,
 *                       base, trash_age_s, health, reservation (manager/space/admission.c)
 *   uncreated identity  recoveries, claimed (manager/control/founders.c)
 *   schedule  id/name   see manager/schedule/schedule.h
 *   template  name      see manager/schedule/template.h
 *   restore   job id    see manager/schedule/restore_job.h
 *   mirror, site        see manager/control/mirror.h
 *   token     any       defined by the routes that join hosts
 *   watch     cluster   led_s, outage_s (manager/watch/outage.c)
 *   user      name      see manager/login/sessions.h
 *
 * manager/history/ defines the kinds of events, condition and capacity. */
#ifndef QBD_MANAGER_CATALOG_CATALOG_H
#define QBD_MANAGER_CATALOG_CATALOG_H

#include <jansson.h>

#include "base/io/io.h"

#define CATALOG_NAME ".catalog"
#define CATALOG_BLOCKS 16384u

struct catalog;
struct export;

/* Returns a record or NULL. It is valid until its next change, and the caller must not alter it. */
json_t *catalog_get(const struct catalog *c, const char *kind, const char *key);
/* Returns an object that maps the keys of one kind to their records, or NULL. Use
 * json_object_foreach_safe() if the loop deletes the current record. */
json_t *catalog_all(const struct catalog *c, const char *kind);

/* Creates a record or changes some of its members, and keeps all others. A member that is null in
 * `changes` is removed. The call takes the reference to `changes`. Returns 0, -ENOSPC if the
 * catalog is full, or -EMSGSIZE if the record would exceed a block. */
MUST_USE int catalog_update(struct catalog *c, const char *kind, const char *key, json_t *changes);
void catalog_delete(struct catalog *c, const char *kind, const char *key);

/* Calls `done` once, never from inside this call. err is 0 when all earlier changes are durable. It
 * is -ESHUTDOWN if the catalog was closed first. Their outcome is then unknown. */
void catalog_sync(struct catalog *c, void (*done)(void *user, int err), void *user);
/* Cancels the syncs with this `user` without calling their callbacks. */
void catalog_cancel(struct catalog *c, void *user);
/* Returns true if the last change of this record is durable. */
bool catalog_is_durable(const struct catalog *c, const char *kind, const char *key);

/* ---- for the catalog's owner ---- */

struct catalog_callbacks {
    /* `n_invalid` blocks hold no valid record. They are left alone. */
    void (*on_loaded)(void *user, uint32_t n_invalid);
    /* A read or write has failed. The owner must close the catalog. */
    void (*on_failed)(void *user, int err);
    void *user;
};

/* Starts to load the records from an attached export. */
struct catalog *catalog_open(struct reactor *r, struct export *x,
                             const struct catalog_callbacks *cb);
/* Stops writing, and fails the waiting syncs. */
void catalog_close(struct catalog *c);
/* Frees the catalog without callbacks. The export must have no request of it. Accepts NULL. */
void catalog_free(struct catalog *c);

#endif
