/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A group session: the front end's proposer for one group, with its membership, links, reads,
 * writes and commands. It knows its owner, a volume, only through struct session_env.
 *
 * Invariant: event handlers only record what happened, and the owner's pump acts on it. So no
 * proposer step runs inside another step.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_SESSION_H
#define QBD_NBDSERVER_VOLUME_GROUP_SESSION_H

#include <errno.h>

#include "base/proto/layout.h"
#include "base/log/log.h"
#include "nbdserver/volume/group/observer.h"
#include "nbdserver/volume/group/chain.h"
#include "nbdserver/volume/group/command.h"
#include "nbdserver/volume/group/replica_link.h"
#include "nbdserver/volume/group/write.h"

enum session_act {
    SESSION_LEASE, /* To prepare, and to renew leases. */
    SESSION_CHANGE,
    SESSION_READ,
};

struct session_callbacks {
    /* Asks the owner to call session_pump() and to act on the recorded events. */
    void (*pump)(struct group_session *g);
    /* Asked before a further group acts. After false, the owner runs the pump when that may
     * change. */
    bool (*may)(const struct group_session *g, enum session_act act);
    void (*on_membership)(struct group_session *g); /* g->membership was set. */
    /* Lets the owner add to a command's reply while the session serves. */
    void (*complete_reply)(struct group_session *g, struct command_reply *reply);
    /* Called before a write gets a slot. If it returns false, the owner has released the write. */
    bool (*keeps_write)(struct session_write *w);
    /* The write is chosen, or has failed. The owner must call write_release(). */
    void (*on_written)(struct session_write *w, int error);
    void (*on_closed)(struct group_session *g); /* All links have stopped. */
};

/* The sessions of one owner share this struct. They change the fields from has_damaged_write on.
 */
struct session_env {
    const struct session_callbacks *cb;
    struct connection_pool *pool;
    uint64_t volume;           /* Its id, which names its flow in the fair queues. */
    char name[NAME_MAX_BYTES]; /* The volume's name, for messages. */
    char frontend_name[NAME_MAX_BYTES];
    uint64_t lease_ns, beat_ns, retain_bytes, inflight_bytes; /* See struct proposer_params. */
    uint64_t next_start_ns; /* No session starts before this time. */
    bool fencing;           /* The sessions are lost, and the next ones have not begun. */
    bool has_damaged_write; /* An entry does not match its checksums. The sessions must end. */
    bool pump_again;        /* The pump has more work. */
    uint64_t random_state;
    struct list sessions; /* All that are not freed yet. The lead group is the first. */
    struct write_totals writes;
    struct volume_space space;
    uint64_t n_entries, n_reads, n_hedges, n_retries; /* For the status. */
    uint64_t chained_bytes, n_chain_breaks;           /* Likewise. */
    struct spread spread;
};

struct snapshot_table_cache {
    struct group_table *copy; /* It is outdated unless it has the label's table_version. */
    uint64_t ask_at_ns, interval_ns;
};

struct member_set {
    uint32_t n;
    struct uuid member[SESSION_LINKS_MAX];
};

/* The progress of one replica. Times are 0 while the condition does not hold. */
struct link_progress {
    uint64_t down_since_ns;
    uint64_t lagging_since_ns; /* The replica has not acknowledged an entry in time. */
    uint64_t received;         /* See struct proposer_replica. */
    uint64_t advanced_ns;      /* When the replica was last seen to make progress. */
    /* The last report, by its time and by the connection's queued_bytes behind it. */
    uint64_t reported_ns, report_end;
};

struct session_health {
    struct report report; /* The newest report. Its role is 0 before the first report. */
    struct ballot ballot; /* The ballot that the marks belong to. */
    /* The end of the log at each interval, newest first. */
    struct slot_mark {
        uint64_t at_ns, slot, chosen;
    } mark[REPORT_STALL_NS / REPORT_INTERVAL_NS + 1];
    unsigned n_marks;
    struct link_progress link[SESSION_LINKS_MAX];
};

/* The results of session_update_state(). */
struct session_state {
    bool attached;   /* The proposer serves. */
    bool refused;    /* Another live front end holds the group. */
    char text[576];  /* A sentence for people. It has room for the problem of a link. */
    bool needs_hint; /* A majority of the voters is unreachable, or does not have the group. */
    /* The other front end that holds the group, while leased_since_ns != 0. */
    char holder_name[NAME_MAX_BYTES];
    uint64_t leased_since_ns, leased_until_ns;
    /* The last holder and its leased_since_ns. They outlast a late answer about its lease. */
    struct uuid rival;
    uint64_t rival_since_ns;
    char warned_of[NAME_MAX_BYTES]; /* The holder that was already logged. */
    bool absent;                    /* A majority of the replicas does not have the group. */
    bool has_majority;
    uint64_t majority_lost_ns; /* The time when the majority was lost, or 0 while it is not lost. */
    bool served;               /* The group has served since the session began. */
};

struct group_session {
    struct reactor *reactor;
    struct session_env *env;
    struct list of_env;
    uint64_t id;
    uint32_t index; /* In the volume's layout. */
    struct stripe_set set;
    struct part_name name; /* For messages. */
    void *owner;           /* This field and the next are for the owner's use. */
    uint64_t budget_bytes;
    struct uuid proposer_id;
    struct proposer *proposer;
    struct proposer_slot *ring;
    uint32_t ring_slots;
    struct proposer_sink sink;
    struct stamp_observer observer;
    /* The sink records these fields, and the pump acts on them. */
    uint64_t chosen;     /* The highest chosen slot that the sink reported. */
    uint64_t chosen_ns;  /* The time of that report. */
    uint32_t disconnect; /* A bit mask of the links to disconnect. */
    const char *disconnect_why[SESSION_LINKS_MAX];
    bool want_session, state_changed;
    struct timer due_timer; /* Runs while the proposer has entries that wait to be sent. */
    uint64_t sessions;      /* The number of calls of session_begin(). */
    bool closing, is_closed;
    bool is_starting; /* It counts in the pool's n_starting. */
    bool is_draining; /* It is closing, and waits for acknowledgements until due_timer fires. */
    /* The committed membership while the session serves, and otherwise the latest known one. */
    struct membership membership;
    /* The latest membership from any source. It is later than `membership` if the session has
     * been replaced without noticing it. */
    struct membership hint;
    uint32_t recoveries;    /* The count of recoveries that the session belongs to. */
    bool membership_is_new; /* The owner was not told yet. */
    uint32_t n_links;       /* Some of them may be unused. */
    struct replica_link link[SESSION_LINKS_MAX];
    uint32_t removing; /* A bit mask of links. */
    bool links_are_stale;
    struct member_set wanted; /* The voters for which the proposer has asked for a link. */
    uint32_t unknown_at;      /* A bit mask of the links whose replica does not have the group. */
    uint32_t links_open;      /* While closing: the number of links that have not stopped. */
    struct session_state state;
    struct read_engine reads;
    struct link_attempts attempts;
    struct session_writes writes;
    struct session_space space;
    struct write_trace trace;
    struct session_commands commands;
    struct member_change change;
    struct snapshot_table_cache snapshot_table;
    struct session_health health;
    struct session_chain chain;
};

static inline struct group_session *session_at(struct list *of_env)
{
    return container_of(of_env, struct group_session, of_env);
}

static inline struct group_session *session_of_read(const struct group_read *r)
{
    return container_of(r->engine, struct group_session, reads);
}

static inline bool session_has_begun(const struct group_session *g)
{
    return g->sessions > 0;
}

static inline bool session_may(const struct group_session *g, enum session_act act)
{
    return g->index == 0 || g->env->cb->may(g, act);
}

static inline bool members_has_link(const struct group_session *g, uint32_t i)
{
    return g->link[i].in_use && !(g->removing >> i & 1);
}

/* ---- session.c ---- */
/* Returns a session that knows no member yet. Reads, writes and commands may already wait in it. */
struct group_session *session_new(struct reactor *r, struct session_env *env,
                                  const struct layout *layout, uint32_t index);
/* Begins to acquire the group under a new proposer ID. g->hint must be a committed membership. */
void session_begin(struct group_session *g);
/* Gives up the present proposer and its entries, and begins again. */
void session_restart(struct group_session *g);
/* Returns true if no read, write or command needs the session. */
bool session_is_idle(const struct group_session *g);
/* Acts on the proposer's effects. After false, it is fenced and no write may count as chosen. */
bool session_pump(struct group_session *g);
/* Runs the pump from a timer, so that the caller sees no callback. */
void session_pump_soon(struct group_session *g);
/* Schedules the sending of delayed entries. Call it when the pump has no more work. */
void session_set_due_timer(struct group_session *g);
/* Returns true if the proposer serves. */
bool session_tick(struct group_session *g);
/* Asks the members for the lease again now. */
void session_retry(struct group_session *g);
/* Fails all commands. The owner then ends its reads and writes, and closes the session. */
void session_stop(struct group_session *g);
/* Waits briefly until the members have all chosen entries, then releases the leases and stops the
 * links. on_closed may be called before it returns. */
void session_close(struct group_session *g);
void session_free(struct group_session *g);
uint64_t session_random(struct group_session *g);
/* Steps the group's proposer and records its effects for the pump. */
void session_step(struct group_session *g, struct proposer_event ev);
extern const struct replica_link_handler session_link_handler;
/* Submits an entry for a slot and handles the effects. Returns the result of proposer_submit(). */
MUST_USE int session_propose(struct group_session *g, struct entry *e);

/* ---- state.c ---- */
/* Returns true if the proposer serves and has leases from a quorum. */
bool session_has_majority(const struct group_session *g);
/* Returns true if the session is also attached, and its owner lets it act. */
bool session_has_lease(const struct group_session *g);
/* Returns true if state.attached, state.refused or state.needs_hint has changed. */
bool session_update_state(struct group_session *g);
/* Returns true if another front end has taken over the group (P7). */
bool session_is_fenced(const struct group_session *g);
/* Ends the service, and fails the change under way. */
void session_fence(struct group_session *g);

/* ---- members.c ---- */
/* Sets g->membership, and tells the owner. */
void members_adopt(struct group_session *g, const struct membership *m);
/* Adopts the proposer's committed membership, if the proposer serves. */
void members_follow_log(struct group_session *g);
/* Returns true if the hint is later than all that is known. */
bool members_take_hint(struct group_session *g, const struct membership *m);
/* Takes the hint in a message. Returns false if the proposer must not see the message. */
bool members_screen(struct group_session *g, uint32_t link, const struct msg *m);
/* Returns a bit mask of the links to the voters of g->membership. */
uint32_t members_voter_links(const struct group_session *g);
/* Returns the index of the link to this replica, or SESSION_LINKS_MAX. */
uint32_t members_find_link(const struct group_session *g, const struct uuid *identity);
/* Frees the place of a removed link after the link has stopped. */
void members_link_removed(struct group_session *g, uint32_t i);
void members_wanted(struct group_session *g, const struct uuid *identity);
/* Adds and removes links, and tells the proposer. */
void members_update_links(struct group_session *g);
/* Prepares the membership and the first links for a new session. */
void members_begin(struct group_session *g);

/* ---- snapshot_table.c ---- */
/*
 * Returns true if g->snapshot_table.copy belongs to g->membership. Otherwise it asks the members,
 * and the pump runs again when it is worth another call. The session must be serving.
 */
bool snapshot_table_fetch(struct group_session *g);
/* Returns true if the message answers a request for the table. */
bool snapshot_table_on_msg(struct group_session *g, const struct msg *m);
/* Follows a change that this session has committed at `at`, which saves the next fetch. */
void snapshot_table_apply(struct group_session *g, const struct table_change *change,
                          const struct log_pos *at);
void snapshot_table_forget(struct group_session *g);

/* ---- report.c ---- */
void report_link_up(struct group_session *g, uint32_t link);
/* Sends the last report, if any was sent since the previous call. */
void report_stopped(struct group_session *g);
/* Adds the stalls of the replicas to the report, and sends it to them. */
void report_send(struct group_session *g, const struct report *report);
bool report_reaches_majority(const struct group_session *g);
/* Returns true if the connection to any member is saturated. */
bool report_network_is_saturated(const struct group_session *g);
/* If the voters make progress, writes a phrase about the network or the disk whose queue delays the
 * writes, and returns true. */
bool report_names_bottleneck(const struct group_session *g, char *text, size_t cap);

#endif
