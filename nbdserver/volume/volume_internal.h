/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The internals of a volume session, for the files in nbdserver/volume only.
 *
 * The volume cuts requests into *ops*, and the layout gives each op its group. The *lead group*
 * decides about the volume: its label has the name, the size, the token, the base and the rewrite,
 * and its holder holds the volume. The other groups are *further groups* (docs/internals/wide.md).
 * All block numbers are the volume's.
 *
 * Each file calls only the files to its right and below it. The I/O does not know about changes.
 *
 *     control  volume.c > pump.c > state.c                                    control_internal.h
 *     changes  rewrite.c, settle.c, write_gate.c > snapshot_recovery.c,       control_internal.h
 *              change.c > shrink.c, pause.c
 *     I/O      write.c > request.c > read.c                                   this header
 *     groups   further.c > budget.c                                           this header
 *
 * An op that writes first locks its blocks. A sub-block op then reads its block and merges the new
 * bytes. The op is then queued in its group. The request is answered when its last op is done.
 *
 * Invariants:
 * - An op is queued only while it holds its lock.
 * - An op whose request was answered early (request == NULL) has had a slot. An entry that has a
 *   slot is never withdrawn (P10), and the op keeps its lock until the entry is chosen.
 * - Event handlers only record what happened, and volume_pump() acts on it. So no request callback
 *   runs inside a loop over requests.
 */
#ifndef QBD_NBDSERVER_VOLUME_VOLUME_INTERNAL_H
#define QBD_NBDSERVER_VOLUME_VOLUME_INTERNAL_H

#include "base/rpc/lookup.h"
#include "nbdserver/volume/block_lock.h"
#include "nbdserver/volume/group/session.h"
#include "nbdserver/volume/snapshot/reader.h"
#include "nbdserver/volume/volume.h"

/* A read from the groups, and then from a clone's base. Its owner embeds it. */
struct volume_read {
    struct volume *volume; /* NULL unless the read is under way. */
    struct list link;      /* In the volume's reads during that time. */
    struct read_query query;
    struct group_read part;  /* It has the result, including that of the base. */
    struct stripe_read *set; /* Set while a BLOCK_STATUS asks its groups. */
    void (*done)(struct volume_read *read, int error);
    bool own_only; /* A clone's base is not asked, so the extents may have STATUS_EXTENT_NEVER. */
    struct snapshot_read *base; /* Set while the clone's base is being asked. */
    bool base_was_gone;
};

/* One entry on its way into a log, or one piece of a READ. */
struct volume_op {
    struct list link;               /* In ops_granted, ops_free or write_gate.waiting. */
    struct list of_request;         /* In its request's ops. */
    struct export_request *request; /* NULL if the request was already answered. */
    struct volume *volume;
    uint32_t piece;
    uint64_t block;        /* Unless it is a part of a TRIM or ZERO. */
    struct group_range to; /* The blocks that it writes. */
    bool only_if_never;    /* It fails with EAGAIN if one of its blocks was ever written. */
    bool sub_block;
    uint32_t sub_off, sub_len; /* For a sub-block op: the bytes of the unit that change. */
    const uint8_t *sub_data; /* Their new value, within the request's payload. NULL means zeroes. */
    struct writer_claim claim; /* Only for an op that waits for the writer's lock. */
    struct block_lock lock;
    struct volume_read read;
    struct session_write write; /* Its kind is 0 if the op only reads. */
};

struct op_chunk {
    struct op_chunk *next;
    struct volume_op op[];
};

/* The volume's state for a request, stored in export_request.scratch. */
struct request_state {
    struct list ops;
    uint64_t submitted_ns;
    /* The blocks that have no op yet. A long range has only a limited number of ops at a time. */
    struct block_cursor rest;
    enum entry_kind kind;
    /* If it is not NULL, it is called after each op, and creates the next ops for `rest`. */
    void (*add_ops)(struct volume *v, struct export_request *r);
    bool is_rewrite; /* It belongs to a flatten or a rollback, and has no client. */
};
static_assert(sizeof(struct request_state) <= sizeof(((struct export_request *)0)->scratch),
              "request_state fits the request's scratch");

static inline struct request_state *request_state(struct export_request *r)
{
    return (struct request_state *)r->scratch;
}

/* The volume's part of the lead group's change. It is valid while that change is under way. */
struct volume_change {
    enum command_verb verb; /* As it has arrived. The lead group sees only COMMAND_CHANGE. */
    bool is_own;            /* It is the holder's own command. */
    bool from_rewrite;      /* It is also the next phase of a rewrite. */
    bool relabels;          /* It changes the label. */
    bool evicted;           /* The clients were disconnected for it. */
};

/* The pause of writes before a snapshot of several volumes (pause.c). */
struct volume_pause {
    uint64_t ticket; /* 0 unless the volume waits for COMMAND_RESUME. */
    struct timer timer;
    uint64_t refuses_until_ns;
};

/* The trim of the range beyond the end, in the present session. */
struct volume_shrink {
    /* In SHRINK_OUTDATED, the running trim has begun before a recovery, and does not count. */
    enum { SHRINK_IDLE, SHRINK_TRIMMING, SHRINK_OUTDATED, SHRINK_TRIMMED } state;
    bool must_repeat; /* From shrink_repeat() until the label has the range. */
    struct export_request trim;
    uint64_t retry_ns;
};

/* The revision for which the holder last gave itself a command, and when it may do so again. */
struct own_commands {
    uint64_t slot, retry_ns;
};

/* The volume's part of the writer's lock (write_gate.c). */
struct write_gate {
    bool cluster_has_level; /* The address book has WRITER_LOCK_LEVEL. */
    bool is_due;            /* See volume_review_lock(). */
    struct list waiting;    /* One op for each write that waits for the lock. */
    struct own_commands tried;
    struct writer_claim refused; /* The last one that the log has named. */
};

/* The holder's state for a further group. It is the `owner` of its open session. */
struct further_group {
    struct volume *volume;
    uint32_t index;
    uint64_t group;
    struct membership *hint; /* This field and the next are from its last session. */
    struct peer_stamps stamps;

    /* These fields belong to the present session of the lead group. */
    bool was_confirmed;
    uint64_t durable_change_number; /* A majority durably knows a label with it. */
    bool has_given_table;           /* Its snapshots are in recovered_snapshots. */
    uint32_t noticed_recoveries;
    uint64_t token_at_recovery; /* The lead group's token when that recovery was noticed. */

    struct group_session *session; /* NULL while it is closed. The rest belongs to this session. */
    struct list open_link, work_link, unconfirmed_link;
    uint64_t opened_ns, started_ns, used_ns;
    uint64_t reached_ns;       /* When a majority last answered, or else opened_ns. */
    uint64_t watched_until_ns; /* It stays open for volume_reaches_part(). */
    bool is_confirmed;
    bool drains; /* Its entries in flight may be those of clients that were fenced. */
    struct own_commands own_commands;
    struct lookup lookup;
    uint64_t next_lookup_ns;
    bool asks_disks;
};

struct further_groups {
    struct further_group **by_index; /* The array and its elements are made on demand. */
    struct list open, work, unconfirmed;
    uint32_t n_open, n_lost; /* The members of a lost further group are being looked up. */
    struct timer confirm_timer;
    uint64_t lead_condition;
    uint64_t open_all_ns; /* From this time on, each group is opened once. 0 means never. */
    bool settle_is_due;
    struct own_commands own_commands;        /* Those for the lead group. */
    struct group_table *recovered_snapshots; /* NULL except during a snapshot recovery. */
};

struct volume {
    struct reactor *reactor;
    struct volume_options options;
    struct volume_callbacks cb;
    char description[4 + 37 + NAME_MAX_BYTES]; /* "qbd CLUSTER NAME" */
    struct export export;
    struct layout layout;
    struct session_env env;
    struct group_session *lead;
    struct further_groups further_groups;
    struct volume_change change;
    struct volume_shrink shrink;
    struct volume_pause pause;
    struct write_gate write_gate;
    /* A new list of clients is proposed, and the owner has not checked its clients by it yet. */
    bool client_list_is_new;
    bool has_successor; /* See volume_end_session(). */
    bool admitted;      /* As the owner was last told. */
    uint64_t book_digest;
    struct volume_budget budget; /* The groups share it as volumes share options.budget. */

    struct clone_base base;              /* The base that the reads under way were started with. */
    struct snapshot_reader *base_reader; /* NULL if there is no base. */
    struct list reads;
    struct volume_rewrite *rewrite; /* NULL unless this session works on the label's rewrite. */
    uint64_t rollback_blocks;       /* The size of the snapshot of that rewrite. */
    uint64_t client_request_ns;     /* The time of the last request of a client. */
    struct list requests;           /* The unanswered requests, in the order of arrival. */
    uint64_t n_requests, requests_failed;
    struct block_locks locks;
    struct list ops_granted, ops_free;
    struct op_chunk *op_chunks; /* The memory of all ops. */
    struct timer tick;
    /* The time of the last tick, and of the last tick that came late. */
    uint64_t ticked_ns, awake_ns;
    bool pumping, closing;
    void (*close_done)(void *user);
    void *close_user;
};

/* Returns the number of blocks of which each entry is a multiple. */
static inline uint32_t volume_unit_blocks(const struct volume *v)
{
    return label_unit_blocks(&v->lead->membership.label);
}

/* Has the pump act on a recorded event, in the way in which a group session does. */
static inline void volume_wake(struct volume *v)
{
    v->env.cb->pump(v->lead);
}

/* ---- budget.c ---- */
/* Accounts for the entries that the group retains, and applies its share of the memory. */
void volume_share_budget(struct volume *v, struct group_session *g);

/* ---- further.c ---- */
/* Returns the session of a group, and opens it if necessary. It stays open for a while if it is for
 * data, and otherwise perhaps only while it has work. */
struct group_session *volume_session(struct volume *v, uint32_t index, bool uses_data);
struct further_group *further_at(struct volume *v, uint32_t index);
struct further_group *further_open(struct volume *v, uint32_t index);
void further_hint(struct further_group *f, const struct membership *hint); /* It must be open. */
/* Starts to look the members up, unless that was done a moment ago. */
void further_look_up(struct further_group *f, uint64_t now);
/* Makes the pump visit the session. It always visits the lead group. */
void further_wake(struct group_session *g);
bool further_may(const struct group_session *g, enum session_act act);
/* A new session serves only after the lead group has answered a later beat. That shows that no
 * successor had taken the volume when the session started (W4). */
void further_ask_for_confirmation(struct further_group *f);
void further_groups_confirm(struct volume *v);
/* Returns true if the group was recovered, and the holder has not finished acting on that. */
bool further_awaits_fence(const struct further_group *f);
/* Returns true if a snapshot recovery still needs the table of this group. */
bool further_owes_table(const struct further_group *f);
/* Returns true if the holder's own work needs the group to be open. */
bool further_is_needed(const struct further_group *f, uint64_t now);
/* Has every further group opened once in this session, from this time on. */
void further_groups_open_all(struct volume *v, uint64_t at_ns);
/* Returns a further group that was not usable in this session yet, or NULL. */
struct further_group *further_groups_find_unopened(struct volume *v);
/* Makes each group serve nothing until its entries in flight are chosen or withdrawn. A new client
 * could otherwise see a block change under a write of a fenced client (W7). */
void further_groups_drain(struct volume *v);
/* Returns true if a further group that was just opened does not serve yet. */
bool further_groups_tick(struct volume *v);
/* Closes them all at the end of the lead group's session. They must have no reads or writes. */
void further_groups_close(struct volume *v);
void further_groups_init(struct volume *v);
void further_groups_free(struct volume *v);

/* ---- read.c ---- */
/* See group_read_begin(). Only a BLOCK_STATUS may cross a boundary of 1 MiB. */
void volume_read_begin(struct volume *v, struct volume_read *r, struct read_query query,
                       void (*done)(struct volume_read *, int));
/* Starts a BLOCK_STATUS that ignores a clone's base. */
void volume_read_own_status(struct volume *v, struct volume_read *r, struct read_query query,
                            void (*done)(struct volume_read *, int));
void volume_read_cancel(struct volume_read *r);
/* Returns a read of a group that has not answered yet, or NULL. */
const struct group_read *volume_read_awaited(const struct volume_read *r);
/* Returns a reader with the volume's settings, which the caller closes. */
struct snapshot_reader *volume_open_snapshot(struct volume *v, const struct clone_base *snapshot);
/* Call it before any read is sent under a label with another base. */
void volume_change_base(struct volume *v, const struct clone_base *base);
void volume_close_base(struct volume *v); /* No read may be using the base. */

/* ---- request.c ---- */
/* Lists a request. It stays pending until its ops are done and request_put() was called once. */
void request_begin(struct volume *v, struct export_request *r);
void request_put(struct volume *v, struct export_request *r);
/* These functions start the ops of a listed request. A BLOCK_STATUS may cover only a part. */
void request_read(struct volume *v, struct export_request *r);
void request_block_status(struct volume *v, struct export_request *r);
void request_cache(struct volume *v, struct export_request *r);
/* True if the request reads a block that none of the connected replicas could deliver. */
bool request_read_is_stalled(struct export_request *r);
/* Returns a group for which the request waits, and prefers one without a lease. */
const struct group_session *request_awaited_group(const struct volume *v, struct export_request *r);
/*
 * Drops the request's ops that have no slot yet. The request is answered with this error when its
 * other ops are done, or at once if there are none.
 */
void request_refuse(struct volume *v, struct export_request *r, int error);
/* Answers the request now. Ops that have a slot continue without it. */
void request_fail(struct volume *v, struct export_request *r, int error);
void requests_fail_all(struct volume *v, int error);
/* Fails the requests that are abandoned, or have exceeded their time limit. */
void requests_expire(struct volume *v);
struct volume_op *volume_op_new(struct volume *v, struct export_request *r);
/* Ends an op, and releases its lock and references. A request ends with its last op. */
void volume_op_finish(struct volume_op *op, int error);

/* ---- write.c ---- */
/* Starts the ops of a listed WRITE, TRIM or ZERO. */
void volume_write_submit(struct volume *v, struct export_request *r);
/* Adds an op to the request of a rewrite. It takes its own reference to the blocks at
 * buf->data + off and writes them, or trims if buf is NULL. */
void volume_write_copy(struct volume *v, struct export_request *r, struct block_range range,
                       struct buf *buf, uint32_t off, bool only_if_never);
/* Continues the ops whose lock was granted. */
void volume_write_granted(struct volume *v);
/* See keeps_write and on_written in struct session_callbacks. */
bool volume_write_is_wanted(struct session_write *w);
void volume_write_done(struct session_write *w, int error);

#endif
