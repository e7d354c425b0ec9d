/* SPDX-License-Identifier: Apache-2.0 */
/* How a manager watches the cluster: the overview from which it computes the health, and the events
 * that it records. Nothing here changes a volume. The caller owns all JSON that is returned. */
#ifndef QBD_MANAGER_WATCH_WATCH_H
#define QBD_MANAGER_WATCH_WATCH_H

#include "manager/api/operation.h"
#include "manager/watch/coverage.h"

/* ---- health_input.c ---- */

/* The input of manager/health/health.h. It borrows from the manager, so it is valid only
 * until the caller returns to the reactor's loop. */
struct overview {
    struct health_input in;
    struct health_disk *disks;
    struct plan_outlook *outlooks;
    struct health_unplaced *unplaced;
    struct health_missing *missing;
    struct health_former *kept;
    struct manager *manager;
    struct coverage coverage;
};
void overview_take(struct manager *m, struct overview *ret);
void overview_free(struct overview *v);
json_t *overview_volume(const struct overview *overview, const struct managed_volume *v);
/* Returns texts about a size or a client in the request that is probably a mistake. */
json_t *overview_warnings(const struct overview *overview, const struct managed_volume *v,
                          json_t *request);
json_t *overview_orphans(const struct manager *m); /* Returns an array of ORPHAN (openapi.json). */
json_t *overview_status(const struct manager *m,
                        const struct overview *v); /* Only during a term. */
/* Returns the input with the schedules, which are too costly for each overview. Call it only once,
 * and only during a term. */
struct health_input overview_with_schedules(const struct overview *v);
/* Returns the URL of a manager's web page, or NULL if it is unknown. */
json_t *overview_page(const struct manager *m, const struct uuid *manager);

/* Returns a HostLoss (openapi.json). */
json_t *overview_host_loss(struct manager *m, const char *host);

/* ---- leftovers.c ---- */

/* Updates m->leftovers. Call it about once a second while the manager leads. */
void leftovers_tick(struct manager *m);
void leftovers_clear(struct manager *m);
/* Restarts the deadline of a temporary snapshot. It ignores any other snapshot. */
void leftovers_renew(const struct managed_volume *v, const char *snapshot_id);

/* ---- outage.c ---- */

struct outage_watch *outage_watch_new(struct manager *m);
void outage_watch_free(struct outage_watch *w); /* Free the collector first. */
void outage_watch_tick(struct outage_watch *w);
/* Adds what this manager has seen of the last outage to its status. */
void outage_describe(const struct outage_watch *w, json_t *status);
/* Returns since when volumes are unavailable while no manager leads, or 0. */
uint64_t outage_since_s(const struct outage_watch *w);

/* ---- observer.c: the events and the charts of the cluster, during a term of leadership ---- */

void observer_begin(struct manager *m);
void observer_tick(struct manager *m);
void observer_end(struct manager *m); /* Does nothing unless observer_begin() was called. */
/* Returns a History (openapi.json). */
json_t *observer_describe_history(const struct manager *m);

#endif
