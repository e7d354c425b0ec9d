/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a manager, and the parts of its control loop (docs/internals/cluster.md).
 *
 * The inventory lives as long as the manager. All other knowledge belongs to one term of
 * leadership, and is forgotten when that term ends. */
#ifndef QBD_MANAGER_CONTROL_CONTROL_H
#define QBD_MANAGER_CONTROL_CONTROL_H

#include "base/rpc/server.h"
#include "base/io/error.h"
#include "base/util/log.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"
#include "manager/view/health/health.h"
#include "manager/view/inventory/collector.h"
#include "manager/manager.h"

#define RETRY_MIN_NS (10 * NS_PER_MS)
#define REASON_BYTES 512
/* These limits keep a returning disk from causing thousands of orders at once. */
#define BACKGROUND_OPENS_PER_POLL 32u
#define MEMBER_ORDERS_MAX 64u

/* A request to a group's members for its table. The owner sets the first two fields. */
struct table_query {
    bool wants_space;
    /* Called once, never from inside table_query_start(). If err is 0, group_has_table() is true.
     * `space` is NULL, or says for each row what deleting it would free. It is valid during the
     * call. */
    void (*done)(struct table_query *q, int err, const uint64_t *space);
    uint64_t group;

    /* Private: */
    struct manager *manager; /* NULL unless the query is under way. */
    struct timer timer;
    uint64_t started_ns;
    unsigned n_tried, n_pending;
    bool was_behind;
};

enum record_state { RECORD_NONE, RECORD_CREATING, RECORD_LIVE, RECORD_DELETED, RECORD_UNKNOWN };

/* What the leader knows about a group, in addition to the inventory and the catalog. */
struct tracked {
    struct manager *manager;
    uint64_t id;
    struct timer timer; /* Calls reconcile(). */
    /* The latest committed membership, from reports or from a holder. n_voters is 0 if unknown. */
    struct membership membership;
    bool confirmed; /* A holder has said that a majority durably knows this membership. */
    /* When this leader last saw or caused a change that can add members. Only a listing after this
     * time shows that a member is missing. */
    uint64_t settled_ns;
    uint64_t unleased_ns; /* Since when a majority answers and grants no lease, or 0. */
    uint64_t opened_ns;   /* When `holder` last answered an order, or 0. */
    uint64_t ordered_ns;  /* When a disk last answered an order to remove a member. */
    uint64_t retry_ns;    /* After a failure, background work waits until this time. */
    char holder[NAME_MAX_BYTES];
    unsigned n_failures; /* Selects another front end after each failed attempt to open. */
    struct list changes; /* Only the first one is active. */
    unsigned n_jobs;     /* The API requests that work on the group. */
    unsigned n_creates, n_member_orders; /* In flight. */
    bool orphan, unplaced;
    enum record_state record_state; /* A copy, because a search of the catalog is slow. */

    /* The last table that was fetched. It may be older than the membership. */
    struct group_table *table;
    uint32_t table_recoveries;
    struct table_query fetch;
    bool is_origin;               /* It has had a pin or a clone during this term. */
    bool has_upkeep;              /* An order of clones.c is under way. */
    uint64_t fetch_ns, upkeep_ns; /* After a failure, the next attempt waits until this time. */
    struct {
        uint64_t done_bytes, total_bytes;
        int error;
        uint64_t moved_ns; /* When the job was first seen or last advanced. */
    } progress;            /* Of the label's job, from the holder's last answer. */
    /* The planner's view of a closed, healthy volume is reused until this time or any change. */
    uint64_t surveyed_until_ns;
    struct plan_group surveyed;
};

/* What the leader knows about a disk. */
struct tracked_disk {
    enum plan_disk_state state;
    uint64_t stamps_saved_ns;
    uint64_t former_seen_ns; /* When it first reported a former identity that is not judged yet. */
};

struct term {
    struct volume *volume; /* The catalog's. It is also open while another manager holds it. */
    uint64_t group, generation;
    uint32_t recoveries;
    struct catalog *catalog; /* Set from the start of the session on. */
    bool leading;            /* The catalog is loaded, and the disks were polled after that. */
    bool fenced, ending, closed;
    uint64_t started_ns, leased_ns;

    struct hash groups; /* id -> struct tracked */
    json_t *names;      /* A volume's name -> the id of the record that owns it */
    struct tracked_disk *disks;
    uint32_t n_disks;
    uint64_t book_digest;
    bool nodes_changed;
    unsigned n_opens, n_member_orders;
    uint64_t n_learners_created; /* For volumes, and not for the catalog. */

    uint64_t planned_ns;
    enum plan_guard guard;
    bool rebalancing;
};

struct manager {
    struct reactor *reactor;
    struct book *book;
    struct tls *tls;
    struct node self;
    struct manager_timing timing;
    struct rpc *rpc;
    struct inventory *inventory;
    struct collector *collector;
    struct term term;
    /* The catalog that was opened last. If it was ever rebuilt or recovered, it may lack the
     * records of volumes that were reported before complete_since_ns. */
    struct {
        uint64_t group, complete_since_ns;
        uint32_t recoveries;
    } last_catalog;
    struct timer timer, plan_timer;
    uint64_t ticked_ns;
    struct error_filter errors;

    /* The layers above the control loop own the remaining fields. */
    void (*on_term_begin)(struct manager *m); /* Called when term.leading has become true. */
    void (*on_tick)(struct manager *m); /* Called once in each poll_ns while the manager leads. */
    void (*on_term_end)(struct manager *m);
    struct scheduler *scheduler;
    struct observer *observer; /* NULL unless term.leading is true. */
    struct logins *logins;
    const char *loopback_page;
    struct list jobs;
    bool founding;
    struct route_table *routes;
    struct server server;
    struct timer close_timer;
    void (*on_closed)(void *user); /* Set while the manager closes. */
    void *user;
};

static inline uint64_t manager_now(const struct manager *m)
{
    return io_now(m->reactor);
}

static inline uint64_t manager_random(struct manager *m)
{
    uint64_t value;
    io_random(m->reactor, &value, sizeof value);
    return value;
}

/* Sets a timer, unless it is already set to an earlier time. */
static inline void manager_wake(struct manager *m, struct timer *t, uint64_t at_ns)
{
    if (!t->heap_index || at_ns < t->at_ns)
        timer_set(m->reactor, t, at_ns);
}

/* Returns the delay before the next check of something that began at since_ns. */
static inline uint64_t manager_backoff_ns(const struct manager *m, uint64_t since_ns)
{
    return min_u64(max_u64((manager_now(m) - since_ns) / 4, RETRY_MIN_NS), m->timing.poll_ns);
}

/* ---- leader.c ---- */

void leader_start(struct manager *m);
/* Ends the term. term.volume becomes NULL when the catalog is released. */
void leader_resign(struct manager *m);
void leader_free(struct manager *m);
/* Returns the name of the manager that holds the catalog, or NULL. */
const char *leader_name(const struct manager *m);

/* ---- settings.c ---- */

uint64_t settings_heal_after_ns(const struct manager *m);
bool settings_rebalance(const struct manager *m);
json_t *settings_to_json(const struct manager *m);
/* Checks an operator's changes. Returns 0, or -EINVAL with a sentence in `why`. */
MUST_USE int settings_check(const struct manager *m, json_t *changes, char why[REASON_BYTES]);
/* Like catalog_update() for the record of the settings. */
MUST_USE int settings_update(struct manager *m, json_t *changes);
/* Copies the durable settings into the address book. */
void settings_publish(struct manager *m);

/* ---- nodes.c ---- */

/* Gives the catalog's nodes to the address book, and its stamps to the collector. */
void nodes_load(struct manager *m);
/* Registers new nodes, saves stamps, and notices disks that are gone, restored or copied. */
void nodes_check(struct manager *m);
json_t *node_record(const struct manager *m, const struct uuid *identity);
/* Like catalog_update() for a node's record. */
MUST_USE int node_update(struct manager *m, const struct uuid *identity, json_t *changes);
void node_remove(struct manager *m, const struct uuid *identity);
enum plan_disk_state disk_state(const struct manager *m, const struct inventory_node *disk);
struct health_disk disk_facts(const struct manager *m, const struct inventory_node *disk);
/* Returns the number of groups that still need a member on the disk. */
uint32_t disk_count_groups(struct manager *m, const struct uuid *disk);
/* Returns a group whose last copy may be on the disk, or NULL. */
const struct tracked *disk_find_last_copy(const struct manager *m,
                                          const struct inventory_node *disk);

/* ---- groups.c ---- */

void tracked_groups_load(struct manager *m);
void tracked_groups_free(struct manager *m);
void groups_wake_all(struct manager *m);
/* Iterates over the groups. Start with *cursor = 0, and add no group meanwhile. */
struct tracked *groups_next(const struct manager *m, uint32_t *cursor);
/* Finds or adds a group, and brings its membership up to date. */
struct tracked *group_track(struct manager *m, uint64_t id);
/* Like group_track(), but returns NULL instead of adding a group. */
struct tracked *group_find(struct manager *m, uint64_t id);
void group_forget(struct tracked *t);
void group_wake(struct tracked *t, uint64_t delay_ns);
/* Takes a committed membership, if it is later than the known one. */
void group_learn(struct tracked *t, const struct membership *committed);
/* Returns the group's entry in the inventory, or NULL. */
struct inventory_group *group_reports(const struct tracked *t);
bool group_is_busy(const struct tracked *t);
/* Returns true for the current catalog, and for a volume that is not deleted or an orphan. */
bool group_is_wanted(const struct tracked *t);
/* Returns true for a live volume of the catalog that no disk reports. */
bool group_is_missing(const struct tracked *t);
/* Returns true for a volume whose deletion was deferred. */
bool group_is_hidden(const struct tracked *t);
bool group_votes_on(const struct tracked *t, const struct uuid *disk);
bool group_lists_disk(const struct tracked *t, const struct uuid *disk);
const char *group_name(const struct tracked *t);
/* Returns why the label's job makes no progress, or NULL if no reason is known. */
const char *group_job_obstacle(const struct tracked *t);

json_t *group_record(const struct tracked *t);
enum record_state group_record_state(const struct tracked *t);
/* Returns the volume that may have a pin for this one according to the record, or 0. */
uint64_t group_recorded_origin(const struct tracked *t);
/* Like catalog_update(), and maintains the owners of names. */
MUST_USE int group_update_record(struct tracked *t, json_t *changes);
MUST_USE int group_write_tombstone(struct tracked *t);
void group_delete_record(struct tracked *t);
/* Returns the group whose record owns the name, or NULL. */
struct tracked *name_owner(struct manager *m, const char *name);
/* Like name_owner(), but also finds a volume that has the name only in its label. */
struct tracked *name_user(struct manager *m, const char *name);

/* ---- tables.c ---- */

/* Returns true if t->table is the table of t->membership. */
bool group_has_table(const struct tracked *t);
/* Has the table fetched in the background, and the group checked again after that. */
void group_fetch_table(struct tracked *t);
void table_query_start(struct table_query *q, const struct tracked *t);
/* Ends a query without calling `done`. Does nothing unless the query is under way. */
void table_query_cancel(struct table_query *q);

/* ---- order.c: orders to holders ---- */

/* A compare-and-swap of a group's membership. The owner sets the fields up to `user`. */
struct change {
    /* Turns the committed membership into the wanted one. It is called for each attempt. Returns 0,
     * or -errno with a sentence in c->why. If it is NULL, the volume is only opened. */
    int (*edit)(struct change *c, struct membership *m);
    /* Called once, never from inside change_start(). */
    void (*done)(struct change *c, int err);
    bool requested;   /* An operator or a client asks. The change is tried until it is canceled. */
    bool needs_table; /* `edit` is called only while group_has_table() is true. */
    uint32_t flags;   /* enum order_flag */
    void *user;

    /* `edit` may set these fields, which are zero before each call. After the order of a prelude
     * has succeeded, `edit` is called again. */
    struct table_change table_change;
    bool is_prelude;

    bool in_doubt; /* An order was sent, and may still take effect. */
    char why[REASON_BYTES];
    struct tracked *group; /* NULL unless the change is under way. */
    /* Private: */
    struct list link;
    struct timer timer;
    struct table_query query;
    struct node frontend;
    enum order_verb verb;
    uint64_t started_ns;
    bool was_in_doubt;
};

void change_start(struct change *c, struct tracked *t);
/* Ends a change without calling `done`. Does nothing unless the change is under way. */
void change_cancel(struct change *c);
/* Sets c->why and returns err. */
int change_refuse(struct change *c, int err, const char *format, ...) PRINTF_LIKE(3, 4);
/* Makes one attempt to replace t->membership with `wanted`, and then creates the new learners. If
 * `wanted` is NULL, it only has the volume opened. */
void change_in_background(struct tracked *t, const struct membership *wanted);

/* ---- members.c: orders to disks ---- */

uint64_t draw_group_id(struct manager *m);
uint64_t draw_token(struct manager *m);
struct uuid draw_member_identity(struct manager *m, const struct uuid *disk);
void member_send_create(struct manager *m, uint64_t group, const struct membership *membership,
                        const struct uuid *member, rpc_done_fn *done, void *user);
/* Returns the result of a CREATE or a MEMBER_ORDER, as 0 or -errno. */
int member_result(const struct rpc_result *result);
void member_create_learner(struct tracked *t, const struct membership *committed,
                           const struct uuid *learner);
void member_order(struct tracked *t, const struct inventory_member *member, enum member_verb verb);

/* ---- reconcile.c ---- */

/* Takes the next step that brings a group and its record into agreement. It may free t. */
void reconcile(struct tracked *t);

/* ---- clones.c ---- */

/* Takes the next step for the group as a clone and as an origin. */
void clones_reconcile(struct tracked *t);
void clones_wake_unpinned(const struct tracked *origin);
bool group_needs_base(const struct tracked *t);
/* Returns true if no disk reports the pin's clone, and the catalog does not expect it. */
bool pin_is_orphan(const struct manager *m, const struct pin_row *pin);
/* These functions concern the clones of one snapshot, or of all snapshots if `only` is NULL. */
/* Returns an array of their names. An unknown clone appears with its id. */
json_t *clones_list(const struct tracked *origin, const struct snapshot_row *only);
/* For an `edit`. Returns 0 if there is no clone, or else -EMLINK with their names in c->why. */
MUST_USE int clones_refuse(struct change *c, const struct snapshot_row *only);
/* For an `edit`. Returns true if it has set a prelude that removes the pin of a former clone. */
bool clones_release_first(struct change *c, const struct snapshot_row *only);

/* ---- moves.c ---- */

/* The planner's view of the cluster. The disks have the indexes of the inventory. */
struct survey {
    struct plan_input input;
    struct plan_disk *disks;
    struct plan_group *groups;
    bool incomplete; /* A disk that is up has yet to say whether it has a listed member. */
};

void survey_take(struct manager *m, struct survey *ret);
void survey_free(struct survey *s);
/* Returns the group's entry in the survey, or NULL. */
struct plan_group *survey_find(const struct survey *s, uint64_t id);
/* Has the planner run soon. */
void moves_wake(struct manager *m);
void moves_on_timer(struct timer *timer);

#endif
