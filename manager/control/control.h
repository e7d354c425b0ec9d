/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a manager, and the parts of its control loop (docs/internals/cluster.md).
 *
 * The inventory lives as long as the manager. All other knowledge belongs to one term of
 * leadership, and is forgotten when that term ends. Except for those of leader.c, the functions
 * are only for use during a term. The caller owns returned JSON.
 *
 * Each line of files calls only itself and the lines below it. The one exception is that shortage.c
 * asks moves_shard_space() how much room a disk has for healing.
 *
 *   leader                                      begins and ends a term, and runs the timers
 *   reconcile, moves, disk                      decide the next step
 *   clones, trash, shortage, founders, user     take the steps of one feature
 *   undo                                        keeps the snapshots that can undo a shrink
 *   change, permission, snapshots               check and send commands, and fetch tables
 *   rules, evidence, given_up, mirror           say what is safe
 *   managed, group, members, nodes, disk, ...   hold what the leader knows */
#ifndef QBD_MANAGER_CONTROL_CONTROL_H
#define QBD_MANAGER_CONTROL_CONTROL_H

#include "base/rpc/server.h"
#include "base/io/error.h"
#include "base/tls/pki.h"
#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/text.h"
#include "manager/catalog/catalog.h"
#include "manager/catalog/host_record.h"
#include "manager/catalog/node_record.h"
#include "manager/catalog/record.h"
#include "manager/catalog/settings_record.h"
#include "manager/catalog/volume_record.h"
#include "manager/health/health.h"
#include "manager/inventory/collector.h"
#include "manager/control/leader.h"
#include "base/util/why.h"

#define RETRY_MIN_NS (10 * NS_PER_MS)
/* The pause between two plans grows with the cluster, which bounds their share of the CPU. */
#define PLAN_PAUSE_PER_GROUP_NS 20000u
/* These limits keep a returning disk from causing thousands of commands at once. */
#define BACKGROUND_OPENS_PER_POLL 32u
#define MEMBER_COMMANDS_MAX 64u

/* A request for the snapshot table of a volume. The owner sets the first two fields. */
struct snapshots_query {
    bool wants_space;
    /* Called once, never from inside snapshots_query_start(). If err is 0,
     * managed_knows_snapshots() is true. `space` is NULL, or says for each row what deleting it
     * would free. It is valid during the call. */
    void (*done)(struct snapshots_query *q, int err, const uint64_t *space);
    uint64_t volume;

    /* Private: */
    struct manager *manager; /* NULL unless the query is under way. */
    struct timer timer;
    uint64_t started_ns;
    unsigned n_tried, n_pending;
    bool was_behind;
    struct space_sum *sum; /* Set while the further groups are asked for their space. */
};

/* The disk of a group's newest former member, until it has freed that space. */
struct freeing {
    uint32_t disk;             /* Its index. */
    uint64_t used_after_bytes; /* What its shard should use without the member. */
    uint64_t until_ns;         /* The planner no longer expects the space after this time. */
};

/* The leader's knowledge of a group. Members and moves belong to groups. */
struct managed_group {
    struct manager *manager;
    struct managed_volume *volume;
    struct managed_group *next; /* The volume's next further group, in no order. */
    uint64_t id;
    uint32_t index; /* 0 for the lead group, and LAYOUT_NO_INDEX if the lead group is not known to
                       list it. */
    struct timer timer;   /* Calls manager.reconcile. */
    uint64_t opened_ns;   /* When a holder last answered a command for it, or 0. */
    uint64_t unleased_ns; /* Since when a majority answers and grants no lease, or 0. */
    /* The latest committed membership, from reports or from a holder. n_voters is 0 if unknown. */
    struct membership membership;
    bool confirmed; /* A holder has said that a majority durably knows this membership. */
    bool unplaced;  /* It needs a member that no disk can take. */
    struct plan_obstacle obstacle; /* Why it is unplaced. */
    struct plan_memory memory;
    struct freeing freeing;
    /* The learners that this leader has proposed last, and has sent no CREATE for. Others are
     * zero. */
    struct uuid uncreated[MEMBERS_MAX];
    uint64_t cut_off_ns; /* Since when the holder has not reached all voters that answer, or 0. */
    uint64_t unheld_ns;  /* Since when no holder has had the leases of a majority, or 0. */
    /* The progress of its learners, and when that last changed. */
    uint64_t copied_bytes, copied_ns;
    /* When this leader last saw or caused a change that can add members. Only a listing after this
     * time shows that a member is missing. */
    uint64_t settled_ns;
    uint64_t ordered_ns; /* A command to remove a member needs a listing after this time. */
    uint64_t retry_ns;   /* After a failure, background work waits until this time. */
    /* M21: the last revision that a command of this leader or of an earlier one may name. */
    struct {
        uint64_t slot;
        bool is_known;
        bool is_abandoned; /* Its request has ended with an unknown outcome. */
    } commanded;
    struct list changes;                   /* Only the first one is active. */
    unsigned n_creates, n_member_commands; /* In flight. */
    struct evidence *evidence; /* NULL unless former members wait for their drop (rules.h). */
    struct given_up *given_up; /* NULL unless it has members from before a recovery (given_up.c). */
    /* The group as it was last described to the planner. For a closed and healthy group, that
     * description is reused until this time, or until anything changes. */
    uint64_t described_until_ns;
    struct plan_group described;
};

/* The host that uses a volume. */
struct volume_user {
    struct host_name host; /* It stays until another host uses the volume. */
    bool is_present;       /* It is the only user, and its front end answers. */
    uint64_t lasted_ns;    /* For how long this leader has seen that. */
    enum plan_locality locality;
    const char *announced; /* The code of the last event during that time, or NULL. */
};

/* The job that writes to a volume, and its reservation. Only manager/space/ uses the fields. */
struct volume_job {
    enum job_kind kind;
    bool is_loaded; /* The volume's record was read in this term. */
    bool is_forced, has_announced_stop;
    uint64_t peak_bytes;   /* The most that the job adds. */
    uint64_t stored_bytes; /* The size of the volume and its snapshots at the job's peak. */
    uint64_t seen_ns;      /* The job's last sign of life. */
    const struct inventory_node *stopping_disk;
};

/* The leader's knowledge of a volume. The record or tombstone, the name, the holder and the
 * clones belong to the volume. Its first group is the lead group, which has its label and its
 * snapshot table. It has a further group for each group that the lead group lists, and for each
 * that a disk reports. */
struct managed_volume {
    struct manager *manager;
    uint64_t id;
    struct managed_group first;
    /* Its present record, because a search of the catalog is slow. Only managed.c sets it. */
    struct volume_record record;
    bool orphan;
    bool lacks_default_schedule; /* The last attempt to give it that schedule has failed. */
    enum health_level health;    /* At the last check by manager/watch/observer.c. */
    unsigned n_operations;       /* The API requests that work on the volume. */
    uint64_t open_until_ns;      /* Until then, the CSI driver's report of an open share counts. */
    struct {
        char name[NAME_MAX_BYTES];
        uint64_t opened_ns;  /* When it last answered a command, or 0. */
        unsigned n_failures; /* Selects another front end after each failed attempt to open. */
    } holder;
    char derived_class[DISK_CLASS_BYTES]; /* Only for classes.c. */
    struct volume_user user;
    struct volume_job job;

    /* The last snapshot table that was fetched. It may be older than the label. */
    struct group_table *snapshots;
    /* NULL, or for each row of that table the data that only this snapshot had at the time of the
     * query. Such an amount never falls. */
    uint64_t *snapshot_space, snapshot_space_ns;
    uint32_t snapshots_recoveries;
    struct snapshots_query fetch;
    bool is_origin;               /* It has had a pin or a clone during this term. */
    bool has_upkeep;              /* A command of clones.c is under way. */
    uint64_t fetch_ns, upkeep_ns; /* After a failure, the next attempt waits until this time. */
    struct {
        uint64_t done_bytes, total_bytes;
        int error;
        uint64_t moved_ns; /* When the rewrite was first seen or last advanced. */
    } progress;            /* Of the label's rewrite, from the holder's last answer. */
    struct {
        uint64_t token;           /* Of the label. It identifies one stay in the trash. */
        uint64_t seen_ns, age_ns; /* When this leader first saw that stay, and its age then. */
        uint64_t announced;       /* The token of the stay whose end has an event. */
        uint64_t base_freed_ns;   /* The last purge that has freed one of its snapshots. */
    } trash;
    struct { /* For undo.c: the snapshots that can undo a shrink, oldest first. */
        struct undo_age *ages;
        unsigned n;
    } undo;
    struct {                 /* For manager/schedule/claims.c, if its claim was deleted. */
        uint64_t counted_ns; /* The record's claim_age_s counts up to this time. */
        uint64_t check_ns;   /* Nothing is due before this time, unless the table changes. */
        uint32_t table_version;
        bool is_changing;
    } claim;
};

/* The size at which a shard was full although it reported free space, as it does under a quota. */
struct hidden_limit {
    uint64_t bytes, until_ns, period_ns;
    bool is_brief; /* Open groups explain the shortage, so it only delays moves to the shard. */
};

/* The leader's knowledge of a disk. */
struct managed_disk {
    struct judgment judgment;                /* At the last check. */
    uint64_t impaired_since_ns, impaired_ns; /* When it was first and last seen impaired, or 0. */
    uint64_t incarnation;                    /* Of its process, when it last answered. */
    bool was_cut_off; /* Since then, no manager or holder has heard it for some seconds. */
    struct hidden_limit limit[INVENTORY_SHARDS_MAX];
    struct {
        uint64_t seen_ns; /* When the disk last had data that the leader can free, or 0. */
        /* When each shard last had room, or the disk got a new entry. */
        uint64_t room_ns[INVENTORY_SHARDS_MAX];
    } trash;
    uint64_t stamps_saved_ns;
    uint64_t unverified_ns;  /* When it last had a former member without evidence, or 0. */
    uint64_t former_seen_ns; /* When it first reported a former identity that is not checked yet. */
};

/* The time during which a manager has the catalog open, or competes for it. */
struct term {
    struct volume *volume; /* The catalog's. It is also open while another manager holds it. */
    uint64_t group, generation;
    uint32_t recoveries;
    struct catalog *catalog; /* Set from the start of the session on. */
    bool leading;            /* The catalog is loaded, and the disks were polled after that. */
    bool fenced, ending, closed;
    uint64_t started_ns, leased_ns;

    struct hash volumes;        /* id -> struct managed_volume */
    struct hash further_groups; /* id -> struct managed_group */
    json_t *names;              /* A volume's name -> the id of the record that owns it */
    /* An identity whose record this term has taken (founders.c) -> the groups that have got its
     * CREATE. May be NULL. */
    json_t *founders;
    struct managed_disk *disks;
    uint32_t n_disks;
    uint32_t usual_incidents; /* The median of all disks. */
    uint64_t book_digest;
    bool has_loaded_nodes;  /* The book has taken the catalog's records. */
    uint64_t late_since_ns; /* Since when a daemon that answers has been late (late.c), or 0. */
    bool nodes_changed;
    unsigned n_opens, n_member_commands, n_verify_requests, n_given_up_requests;
    uint64_t n_learners_created; /* For volumes, and not for the catalog. */

    uint64_t planned_ns;
    enum plan_pause heal_pause;
    struct plan_purge purge;
    bool rebalancing, localizing; /* As in the last plan_output. */
    uint64_t users_ns;            /* When user_tick() last ran, or 0. */
    bool may_have_trash;
    uint64_t trash_saved_ns, trash_purged_ns;
    uint64_t trash_needed_ns;   /* When a purge could last have let writes continue. */
    uint64_t shortage_since_ns; /* Since when the next early purge has been due, or 0. */
};

struct api_request;

struct manager {
    struct reactor *reactor;
    struct book *book;
    struct tls *tls;
    struct node self;
    struct manager_timing timing;
    struct span_bounds span_bounds;
    struct rpc *rpc;
    struct connection_pool *connections; /* For the catalog. */
    struct inventory *inventory;
    struct collector *collector;
    struct term term;
    /* The catalog that was opened last. If it was ever rebuilt or recovered, it may lack the
     * records of volumes that were reported before complete_since_ns. */
    struct {
        uint64_t group, complete_since_ns;
        uint32_t recoveries;
    } last_catalog;
    /* M1: while another manager reaches more daemons, this one leaves the catalog closed. */
    struct {
        const struct inventory_node *to; /* That manager, or NULL. */
        uint64_t equal_ns;               /* When there was last no better manager. */
    } giving_way;
    /* reconcile_group(). It is a pointer, because the groups that wake it are a lower layer. */
    void (*reconcile)(struct managed_group *g);
    struct timer timer, plan_timer;
    uint64_t ticked_ns;
    struct error_filter errors;

    /* The layers above the control loop own the remaining fields. */
    void (*on_term_begin)(struct manager *m); /* Called when term.leading has become true. */
    void (*on_tick)(struct manager *m);       /* Called once in each poll_ns. */
    void (*on_term_end)(struct manager *m);
    /* Returns true while another record needs the tombstone as proof of the volume's end. */
    bool (*needs_tombstone)(const struct managed_volume *v);
    struct scheduler *scheduler;
    struct target_copies *target_copies;
    struct target_tests *target_tests;
    struct mirrors *mirrors;
    struct cluster_observer *observer; /* NULL unless term.leading is true. */
    struct outage_watch *outages;
    struct logins *logins;
    struct keeper *keeper;
    const char *loopback_page;
    bool in_pod;
    struct list operations, list_jobs;
    void (*submit)(struct manager *m, struct api_request *rq); /* router_submit() */
    bool founding;
    const struct api_route *routes; /* The last one has no path. */
    struct pki_authority authority; /* As in struct manager_options. */
    const struct keyring *keyring;  /* Likewise. */
    json_t *client_changes; /* A client host -> when it has regained its whole burst of changes */
    struct leftovers leftovers;
    struct host_reports host_reports;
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

/* A request waits this long for a missing majority, because a disk may only be restarting. */
static inline uint64_t manager_outage_wait_ns(const struct manager *m)
{
    return m->timing.request_ns / 4;
}

/* ---- leader.c ---- */

void leader_start(struct manager *m);
/* Ends the term. term.volume becomes NULL when the catalog is released. */
void leader_resign(struct manager *m);
void leader_free(struct manager *m);
/* Returns the name of the manager that holds the catalog, or NULL. */
const char *leader_name(const struct manager *m);
/* Returns true if this manager competes for the catalog, and reaches its majority. */
bool leader_is_eligible(const struct manager *m);

/* ---- settings.c ---- */

uint64_t settings_heal_after_ns(const struct manager *m);
uint32_t settings_keep_trash_s(const struct manager *m);
bool settings_rebalance(const struct manager *m);
const char *settings_default_clients(const struct manager *m);
#define DEFAULT_SCHEDULE "default-schedule"
/* Returns the name of a template, or "". It is valid until the settings change. */
const char *settings_default_schedule(const struct manager *m);
/* Like client_list_add(), but it also applies require-tls. */
MUST_USE int settings_check_clients(json_t *clients, bool require_tls,
                                    char list[LABEL_CLIENTS_BYTES], struct why *why);
json_t *settings_describe(const struct manager *m);
/* Checks an operator's changes. Returns 0, or -EINVAL with a sentence in `why`. */
MUST_USE int settings_check(const struct manager *m, json_t *changes, struct why *why);
/* Returns true if the address book has this setting, and has it with another value. */
bool settings_contradict_book(const struct manager *m, const char *name, const char *text);
/* These functions store checked changes, and the format level. They fail like catalog_update(). */
MUST_USE int settings_update(struct manager *m, json_t *changes);
MUST_USE int settings_set_level(struct manager *m, unsigned level);
/* Copies the durable settings into the address book. */
void settings_publish(struct manager *m);

/* ---- nodes.c ---- */

/* Gives the catalog's nodes to the address book, and its stamps to the collector. */
void nodes_load(struct manager *m);
void nodes_register(struct manager *m); /* Copies the book to the catalog. */
/* Returns the host that has the turn to restart, or NULL. The name belongs to the catalog. */
const char *nodes_restarting_host(const struct catalog *c);
/* Like node_record_get() and node_record_save(). node_save() only logs an error. */
struct node_record node_record(const struct manager *m, const struct uuid *identity);
MUST_USE int node_update(struct manager *m, const struct uuid *identity,
                         const struct node_record *record);
void node_save(struct manager *m, const struct node *n, const struct node_record *record);
void node_remove(struct manager *m, const struct uuid *identity);
/* Removes a host's key, and adds the consequences to `removal` (revocation.h). */
void node_revoke(struct manager *m, const struct node *key, json_t *removal);

/* ---- disk.c ---- */

/* Registers new nodes, saves stamps, and notices disks that are gone, restored or copied. */
void disk_watch_tick(struct manager *m);
/* Returns the disk that this one was before it went back in time. Returns NULL if there is none, or
 * once the leader has decided whether this disk replaces it or is a copy of it (M18). */
struct inventory_node *disk_unchecked_former(const struct manager *m,
                                             const struct inventory_node *disk);
struct incidents disk_incidents(const struct node_record *record);
struct judgment disk_judgment(const struct manager *m, const struct inventory_node *disk);
struct health_disk disk_facts(const struct manager *m, const struct inventory_node *disk);
/* Returns the number of groups that still need a member on the disk. */
uint32_t disk_count_groups(struct manager *m, const struct uuid *disk);

/* ---- group.c ---- */

/* Visits the lead group, and then the listed and the unlisted further groups. */
#define for_each_group(g, v) for (__typeof__(&(v)->first) g = &(v)->first; g; g = g->next)

void group_init(struct managed_group *g, struct managed_volume *v, uint64_t id);
/* Finds or adds a group of the volume. */
struct managed_group *group_get(struct managed_volume *v, uint64_t id);
/* Returns a lead group or a further group as it was last seen, or NULL. */
struct managed_group *group_peek(const struct manager *m, uint64_t id);
/* Call it when the reports of a group have changed. */
void group_notice(struct manager *m, uint64_t id);
/* Has the group reconciled. For a lead group, that includes the whole volume. */
void group_wake(struct managed_group *g, uint64_t delay_ns);
/* Returns true for a listed group of a wanted volume, if its members are known. */
bool group_is_wanted(const struct managed_group *g);
struct part_name group_name(const struct managed_group *g);
uint32_t groups_count(const struct manager *m);
/* Like managed_next(), for the groups of all volumes. */
struct managed_group *groups_next(const struct manager *m, uint32_t *cursor);
/* Takes a committed membership, if it is later than the known one. */
void group_learn(struct managed_group *g, const struct membership *committed);
void group_follow_reports(struct managed_group *g);
/* Returns the group's entry in the inventory, or NULL. */
struct inventory_group *group_reports(const struct managed_group *g);
/* Returns the first of its reported members, or NULL. */
const struct inventory_member *group_members(const struct managed_group *g);
bool group_is_busy(const struct managed_group *g);
bool group_votes_on(const struct managed_group *g, const struct uuid *disk);
bool group_lists_disk(const struct managed_group *g, const struct uuid *disk);

/* ---- managed.c: volumes ---- */

static inline bool label_is_visible(const struct label *label)
{
    return label->state == LABEL_LIVE && !(label->flags & LABEL_HIDDEN);
}

/* The label is all zeroes until a disk or a holder has reported it. */
static inline const struct label *managed_label(const struct managed_volume *v)
{
    return &v->first.membership.label;
}

static inline bool managed_has_label(const struct managed_volume *v)
{
    return v->first.membership.n_voters > 0;
}

/* Returns a volume as it was last seen, or NULL. */
static inline struct managed_volume *managed_peek(const struct manager *m, uint64_t id)
{
    return hash_get(&m->term.volumes, id);
}

void managed_load_all(struct manager *m);
void managed_wake_all(struct manager *m);
/* Iterates over the volumes. Start with *cursor = 0, and add no volume meanwhile. */
struct managed_volume *managed_next(const struct manager *m, uint32_t *cursor);
/* Finds or adds a volume, and brings its membership up to date. */
struct managed_volume *managed_get(struct manager *m, uint64_t id);
/* Like managed_get(), but returns NULL instead of adding a volume. */
struct managed_volume *managed_find(struct manager *m, uint64_t id);
void managed_wake(struct managed_volume *v, uint64_t delay_ns);
/* Returns true for the current catalog, and for a volume that is not deleted or an orphan. */
bool managed_is_wanted(const struct managed_volume *v);
/* Returns true if a disk reports any of its groups. */
bool managed_is_reported(const struct managed_volume *v);
/* Returns true for a live volume of the catalog whose lead group no disk reports. */
bool managed_is_missing(const struct managed_volume *v);
/* Returns true for a volume that is in the trash, or whose deletion was deferred. */
bool managed_is_hidden(const struct managed_volume *v);
/* Returns true for a live clone that is not flattened. */
bool managed_needs_base(const struct managed_volume *v);
/* Returns true for such a clone of `origin` if the origin's last known table has no pin for it. */
bool managed_lacks_pin(const struct managed_volume *clone, const struct managed_volume *origin);
const char *managed_name(const struct managed_volume *v);

/* Returns the volume that may have a pin for this one according to the record, or 0. */
uint64_t managed_recorded_origin(const struct managed_volume *v);
/* Like volume_record_save() for a changed copy of v->record. It maintains the owners of names. */
MUST_USE int managed_update_record(struct managed_volume *v, const struct volume_record *record);
MUST_USE int managed_write_tombstone(struct managed_volume *v);
void managed_delete_record(struct managed_volume *v);
/* Returns the volume whose record owns the name, or NULL. */
struct managed_volume *managed_name_owner(struct manager *m, const char *name);
/* Like managed_name_owner(), but also finds a volume that has the name only in its label. */
struct managed_volume *managed_name_user(struct manager *m, const char *name);

/* ---- snapshots.c ---- */

/* Returns true if v->snapshots is the table of v->first.membership. */
bool managed_knows_snapshots(const struct managed_volume *v);
/* Has the table fetched in the background, and the volume checked again after that. */
void managed_fetch_snapshots(struct managed_volume *v);
void managed_fetch_snapshot_space(struct managed_volume *v); /* It also sets snapshot_space. */
void snapshots_query_start(struct snapshots_query *q, const struct managed_volume *v);
/* Ends a query without calling `done`. Does nothing unless the query is under way. */
void snapshots_query_cancel(struct snapshots_query *q);

/* ---- change.c: commands to holders ---- */

/* A compare-and-swap of a group's membership. The owner sets the fields up to `user`. */
struct change {
    /* Turns the committed membership into the wanted one. It is called for each attempt. Returns 0,
     * or -errno with a sentence in c->why. If it is NULL, the volume is only opened. */
    int (*edit)(struct change *c, struct membership *m);
    /* Called once, never from inside change_start(). */
    void (*done)(struct change *c, int err);
    /* Optional. It is called in place of sending the edited command, and after each COMMAND_CHECK
     * or COMMAND_PAUSE that succeeds. The change then waits for change_send(). It has only one
     * attempt. */
    void (*on_ready)(struct change *c);
    bool requested; /* An operator or a client asks. The change is tried until it is canceled. */
    bool needs_snapshots; /* `edit` is called only while managed_knows_snapshots() is true. */
    bool only_checks;     /* The holder only says whether it would accept the command. */
    uint32_t owned;       /* The conditions as whose owner it acts (base/proto/permit.h). */
    uint32_t flags;       /* enum command_flag */
    void *user;

    /* `edit` may set these fields, which are zero before each call. After the command of a prelude
     * has succeeded, `edit` is called again. */
    struct table_change table_change;
    bool is_prelude;

    bool in_doubt; /* A command was sent, and may still take effect. */
    struct why why;
    struct managed_group *group; /* NULL unless the change is under way. */
    /* Private: */
    struct list link;
    struct timer timer, outage_timer;
    struct snapshots_query query;
    struct node frontend;
    enum command_verb verb;
    struct managed_group *target; /* Of the last command: the group, or first its lead group. */
    unsigned n_failures;          /* Those of the volume's holder when the attempt began. */
    uint64_t started_ns;
    bool was_in_doubt;
    uint64_t ticket; /* Of the pause that this change must end, or 0. */
};

/* Queues the change behind the others of the group. `c` must stay valid until it has ended. */
void change_start(struct change *c, struct managed_group *g);
/* Ends a change without calling `done`. Does nothing unless the change is under way. */
void change_cancel(struct change *c);
/* Continues after on_ready. `wanted` is the result of `edit`. */
void change_send(struct change *c, enum command_verb verb, const struct membership *wanted);
bool change_is_refusal(int err); /* Returns true if another attempt would fail too. */
/* Sets c->why and returns err. */
int change_refuse(struct change *c, int err, const char *format, ...) PRINTF_LIKE(3, 4);
/* Makes one attempt to replace g->membership with `wanted`, and then creates the new learners. If
 * `wanted` is NULL, it only has the group opened. */
void change_in_background(struct managed_group *g, const struct membership *wanted);
/* Likewise, but it only raises the version of the lead group's table. */
void change_raise_version(struct managed_volume *v);
/* Likewise, but it changes the table of snapshots. */
void change_table(struct managed_volume *v, const struct table_change *change);
/* Likewise, but it gives a draft a new token, which ends the connection of its command. */
void change_fence_draft(struct managed_volume *v);
/* Ends the command of a request with an unknown outcome, if that may still take effect. */
void change_end_doubt(struct managed_group *g);

/* ---- members.c: commands to disks ---- */

/* These functions return random values that are never 0. */
uint64_t manager_draw_group_id(struct manager *m);
uint64_t manager_draw_token(struct manager *m);
struct uuid member_draw_identity(struct manager *m, const struct uuid *disk,
                                 enum member_position position);
void member_send_create(struct manager *m, uint64_t group, const struct membership *membership,
                        const struct uuid *member, rpc_done_fn *done, void *user);
/* Returns the result of a CREATE or a MEMBER_COMMAND, as 0 or -errno. */
int member_result(const struct rpc_result *result);
/* Sends the only CREATE of a member that `committed` lists. The group is busy until the reply. */
void member_create(struct managed_group *g, const struct membership *committed,
                   const struct uuid *member);
/* Creates those of g->uncreated that the membership lists. */
void member_create_listed(struct managed_group *g);
/* Drops or quarantines a member, as rule_member_verdict() permits. It is a single attempt. */
void member_command(struct managed_group *g, const struct inventory_member *member,
                    enum member_verb verb);

/* ---- founders.c: voters that are created after their group ---- */

/* Changes *voter to an identity with the same disk and position, which is created when that disk
 * works again. The caller sends no CREATE, and syncs the catalog. Fails like catalog_update(). */
MUST_USE int founder_reserve(struct manager *m, struct uuid *voter);
/* Returns true if this leader is about to create the voter, which then needs no successor. */
bool founder_is_due(const struct managed_group *g, const struct uuid *voter);
/* Creates the voters that are due. A disk must have reported the group. */
void founders_create(struct managed_group *g);
/* Deletes the records that no leader can use any more. */
void founders_prune(struct manager *m);

/* ---- reconcile.c ---- */

/* Takes the next step for the members of a group. For a lead group, it also brings the volume and
 * its record into agreement. It may free the group and the volume. */
void reconcile_group(struct managed_group *g);
/* Frees all volumes at the end of a term. Their changes end with -ECANCELED. */
void reconcile_forget_all(struct manager *m);

/* ---- clones.c ---- */

/* Takes the next step for the volume as a clone and as an origin. */
void clones_reconcile(struct managed_volume *v);
/* Returns true if no disk reports the pin's clone, and the catalog does not expect it. */
bool clones_pin_is_orphan(const struct manager *m, const struct pin_row *pin);
/* These functions concern the clones of one snapshot, or of all snapshots if `only` is NULL. */
/* Returns an array of their names. An unknown clone appears with its id. */
json_t *clones_list(const struct managed_volume *origin, const struct snapshot_row *only);
/* For an `edit`. Returns 0 if there is no clone, or else -EMLINK with their names in c->why. */
MUST_USE int clones_refuse(struct change *c, const struct snapshot_row *only);
/* For an `edit`. Returns true if it has set a prelude that removes the pin of a former clone. */
bool clones_release_first(struct change *c, const struct snapshot_row *only);
/* Returns true if all of them are in the trash. They then prevent no deletion, but defer it. */
bool clones_are_in_trash(const struct managed_volume *origin, const struct snapshot_row *only);

/* ---- trash.c ---- */

/* These functions edit a label. The first one begins a deferred deletion. The second one moves a
 * visible volume to the trash, or does the same as the first if the trash is turned off. */
void trash_hide(const struct managed_volume *v, struct label *label);
void trash_put(const struct managed_volume *v, struct label *label);
void trash_notice(struct managed_volume *v); /* Call it when the label may have changed. */
void trash_tick(struct manager *m);
uint64_t trash_left_ns(const struct managed_volume *v);
uint64_t trash_age_ns(const struct managed_volume *v);
/* Returns true if the volume is in the trash, and the leader can change its label. */
bool trash_may_purge(const struct managed_volume *v);
bool trash_has_pins(const struct managed_volume *v);
/* Returns true if the volume and all its clones are deleted. It accepts NULL. */
bool trash_can_free(const struct managed_volume *v);

/* The snapshots that give up their space in a shortage. */
enum trash_snapshots {
    TRASH_BASES = 1,   /* They end when the trash is emptied, because only its clones keep them. */
    TRASH_SHRINKS = 2, /* They can undo a shrink. */
    TRASH_ALL = TRASH_BASES | TRASH_SHRINKS,
};
/* Returns the fraction of the volume's snapshot bytes that those snapshots are known to free. It
 * accepts NULL, and returns 0 for a volume that trash_can_free() as a whole. */
double trash_share_of_snapshots(const struct managed_volume *origin, enum trash_snapshots which);
/* Returns the origin if the clone's base would end with the trash, and else NULL. */
const struct managed_volume *trash_origin_of_kept_base(const struct managed_volume *clone);

/* ---- undo.c: a returned row is valid until the volume's table is fetched again ---- */

/* Follows the volume's table. Returns true if the table has a snapshot that is new to this
 * leader. */
bool undo_notice(struct managed_volume *v);
/* Stores the ages in the volume's record, for the next leader. */
void undo_save_ages(struct managed_volume *v);
uint64_t undo_age_ns(const struct managed_volume *v, const struct snapshot_row *row);

/* Returns true if the row can undo a shrink, and its deletion would free its data. */
bool undo_can_free(const struct managed_volume *v, const struct snapshot_row *row);
/* Returns the oldest such row, or NULL. */
const struct snapshot_row *undo_find_oldest(const struct managed_volume *v);
/* Returns a row whose time is over and which the leader can delete now, or NULL. */
const struct snapshot_row *undo_find_expired(const struct managed_volume *v);

/* Makes one attempt to delete the snapshot. Its clones keep their data. */
void undo_purge(struct managed_volume *v, const struct snapshot_row *row, const char *severity,
                const char *reason);

/* ---- shortage.c ---- */

struct shortage {
    /* The next volume to purge, or NULL if no purge would help. A volume that is not deleted gives
     * up only the snapshot of its oldest shrink. */
    struct managed_volume *entry;
    const struct inventory_node *disk;
    bool stops_writes, stops_healing;
};
struct shortage shortage_find(struct manager *m);
/* Returns a nearly full disk that has a member of the volume, or NULL. */
const struct inventory_node *shortage_find_disk(const struct managed_volume *v);
/* Returns a disk that the volume's writes need and that is too full for a snapshot, or NULL. */
const struct inventory_node *shortage_refuses_snapshot(const struct managed_volume *v);
/* Returns what the shard's members that are new or behind have yet to receive. */
uint64_t shortage_lacking_bytes(const struct inventory_shard *shard);
/* Sets the trash's share in each shard. `disks` has the indexes of the inventory. */
void shortage_count_trash(const struct manager *m, struct plan_disk *disks);

/* ---- user.c ---- */

void user_tick(struct manager *m); /* Updates managed_volume.user of all volumes. */
bool user_wants_locality(const struct managed_volume *v); /* The volume's setting. */
/* Returns the `locality_state` (openapi.json) of a volume that lacks a local copy. */
const char *user_locality_state(const struct managed_volume *v);
/* Call it for each step that the manager carries out for a group of the volume. */
void user_note_step(struct managed_volume *v, const struct plan_input *in,
                    const struct plan_step *step);

/* ---- classes.c: only the leader may call these functions ---- */

#define DEFAULT_CLASS_AUTO "auto" /* The value of the setting with which the manager chooses. */

struct class_name {
    char s[DISK_CLASS_BYTES];
};

/* Returns true if the disks that take copies have several classes. */
bool classes_are_mixed(const struct manager *m);
/* Returns true if a disk that takes copies has this class. */
bool classes_have(const struct manager *m, const char *name);

/* Returns the class of a new volume whose request names none, or "" if it may use all disks. */
struct class_name classes_default(const struct manager *m);
/* Makes the manager's own choice last. The caller syncs the catalog. */
void classes_remember_default(struct manager *m);
/* Call it after a disk has changed its class. If that was the last disk of the default class, its
 * new class becomes the default. The caller syncs the catalog. */
void classes_follow_rename(struct manager *m, const char *old_name, const char *new_name);
/* Returns true if the cluster has several classes, and the manager finds no default among them. */
bool classes_lack_default(const struct manager *m);

/* Updates the results of classes_of_volume(). moves_collect_state() calls it. */
void classes_review(struct manager *m);
/* Returns the class that the volume's copies keep, or "" if they may use all disks. */
const char *classes_of_volume(const struct managed_volume *v);
/* Returns the class that a volume without one keeps now, or would keep beside a second class. */
struct class_name classes_home(const struct managed_volume *v);

/* ---- moves.c ---- */

/* The cluster as it is described to the planner. The disks have the indexes of the inventory. */
struct moves_state {
    struct plan_input input;
    struct plan_disk *disks;
    struct plan_group *groups;
    struct managed_group **managed; /* One for each of `groups`. */
    json_t *hosts;                  /* The name of a host with disks -> its plan_disk.host */
    bool incomplete; /* A disk that is up has yet to say whether it has a listed member. */
};

/* The state is valid until the caller returns to the loop. Free it with moves_free_state(). */
void moves_collect_state(struct manager *m, struct moves_state *ret);
void moves_free_state(struct moves_state *s);
/* Returns the group's entry in the state, or NULL. */
struct plan_group *moves_find_group(const struct moves_state *s, uint64_t id);
/* Like health_shard_space(), but with a lasting limit at which the shard was recently full. */
struct plan_shard moves_shard_space(const struct manager *m, const struct inventory_node *disk,
                                    uint32_t shard);
uint8_t moves_default_copies(struct manager *m, const char *disk_class);
void moves_on_timer(struct timer *timer);

/* Has the planner run soon. */
static inline void moves_wake(struct manager *m)
{
    uint64_t pause_ns = RETRY_MIN_NS + (uint64_t)groups_count(m) * PLAN_PAUSE_PER_GROUP_NS;
    if (m->term.leading)
        manager_wake(m, &m->plan_timer, max_u64(manager_now(m), m->term.planned_ns + pause_ns));
}

/* ---- late.c ---- */

/* Notes that the daemon has saved all removals of the book. It does nothing unless `m` leads. */
void late_note_saved_removals(struct manager *m, const struct uuid *daemon);

/* The remaining functions are only for the leader. */

void late_tick(struct manager *m);
/* Returns true if a late daemon answers, and will therefore probably report soon. */
bool late_awaits_report(struct manager *m);
/* Returns a new array with the names of the late hosts. With `is_patient`, a daemon that answers
 * gets a few seconds for its report. */
json_t *late_hosts(struct manager *m, bool is_patient);

#endif
