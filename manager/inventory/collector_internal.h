/* SPDX-License-Identifier: Apache-2.0 */
/* The state that the regular polls (collector.c) and the refreshes (refresh.c) share. */
#ifndef QBD_MANAGER_INVENTORY_COLLECTOR_INTERNAL_H
#define QBD_MANAGER_INVENTORY_COLLECTOR_INTERNAL_H

#include "base/io/error.h"
#include "manager/inventory/collector.h"
#include "manager/inventory/update.h"

/* Polls one shard of a disk, one front end or one manager. */
struct poller {
    struct collector *collector;
    struct inventory_node *node;
    uint32_t shard;
    struct timer timer;
    bool busy;  /* A request is in flight. */
    bool again; /* Another request must follow at once. */
    bool hangs; /* The last request timed out. */
    uint32_t n_failures;
    uint64_t node_version; /* Of the book's entry when the last request was sent. */
    uint64_t sent_ns;
    /* The numbers of the last request, and of the last one that failed or completed a listing. */
    uint64_t sent, ended;
    struct stamp sent_stamp;
    struct stamp next_stamp; /* A second stamp that the shard must pass, or zero. */
    struct shard_notice notice;
};

struct collector {
    struct reactor *reactor;
    struct rpc *rpc;
    struct inventory *inventory;
    struct poller **pollers; /* They are only appended. */
    uint32_t n_pollers;
    struct hash pollers_by_node;
    uint64_t n_requests;
    struct timer book_timer;
    uint64_t holders_ns;   /* When the holders' reports about silent disks were last read. */
    struct list refreshes; /* The oldest is first. */
};

void poller_poll(struct poller *p);
/* Returns false for a removed node, and for a shard that the disk does not have. */
bool poller_is_needed(const struct poller *p);

/* Makes the refreshes check whether they can continue. */
void refresh_wake_all(struct collector *c);
/* Returns the group for the STATUS of a front end. With 0, it describes many volumes. */
uint64_t refresh_status_group(const struct collector *c);
/* Returns true if a refresh waits for the present figures of the shard's busy members (W18). */
bool refresh_wants_figures(const struct poller *p);
void refresh_free_all(struct collector *c);

#endif
