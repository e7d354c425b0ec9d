/* SPDX-License-Identifier: Apache-2.0 */
/* The event log: the changes of the cluster, and their authors (docs/reference/events.md).
 *
 * The log consists only of records in the catalog, so a new leader needs nothing else. Each record
 * is a page of events, and its key is the sequence number of the first. The orders of client hosts
 * and of the CSI driver, and the moves that follow attachments, have pages of their own kind, so
 * that they cannot displace other events. */
#ifndef QBD_MANAGER_HISTORY_EVENTS_H
#define QBD_MANAGER_HISTORY_EVENTS_H

#include "manager/catalog/catalog.h"

#define EVENTS_KIND "events"
#define CLIENT_EVENTS_KIND "client-events"
/* The events of these two kinds are listed only for their volume. */
#define HEALTH_EVENTS_KIND "health-events"
#define SCHEDULE_EVENTS_KIND "schedule-events"
/* A page holds about 40 events. A further page replaces the oldest one of its kind. */
#define EVENT_PAGES_MAX 256u
#define EVENT_MESSAGE_BYTES 512u

struct event {
    const char *severity; /* "info", "warning" or "error". */
    const char *code;
    const char *message; /* It is cut to EVENT_MESSAGE_BYTES. */
    /* The names of the user or of the host that has ordered it. At most one is not NULL. */
    const char *user, *host;
    uint64_t volume_id; /* 0 unless it concerns exactly one volume. */
    bool by_client;     /* It belongs to CLIENT_EVENTS_KIND. */
    bool is_health;     /* It belongs to HEALTH_EVENTS_KIND. */
    bool by_schedule;   /* It belongs to SCHEDULE_EVENTS_KIND. */
};

/* Appends an event with the reactor's wall clock, and logs it. The event becomes durable like any
 * change of the catalog. If the catalog is full, the log shrinks to the pages that it has. */
void events_add(struct reactor *r, struct catalog *c, const struct event *e);

struct event_filter {
    uint64_t before;    /* Selects lower sequence numbers, unless it is 0. */
    uint64_t volume_id; /* Selects the events of one volume, unless it is 0. */
    uint64_t after;     /* Selects higher sequence numbers. */
    uint64_t limit;
    /* NULL or "" selects all events. */
    const char *search;   /* A part of the message, the code or the actor, in any case. */
    const char *severity; /* The lowest severity: "info", "warning" or "error". */
    bool is_public;       /* Leaves out users, tokens and backup jobs. */
};

/* Returns an array of EVENT (openapi.json), with the newest first. */
json_t *events_list(const struct catalog *c, const struct event_filter *filter);

#endif
