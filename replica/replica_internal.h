/* SPDX-License-Identifier: Apache-2.0 */
/* The types and functions that the replica's source files share. */
#ifndef QBD_REPLICA_REPLICA_INTERNAL_H
#define QBD_REPLICA_REPLICA_INTERNAL_H

#include "base/util/crc32c.h"
#include "base/io/error.h"
#include "base/util/log.h"
#include "base/proto/pending_conn.h"
#include "base/proto/wire.h"
#include "consensus/acceptor.h"
#include "replica/resync/resync.h"
#include "replica/replica.h"
#include "replica/storage_watch.h"
#include "replica/group/reports.h"

#define CATCHUP_PIECE_BYTES (4u << 20)
#define CATCHUP_PIECE_ENTRIES 1024u
#define EFFECTS_MAX (CATCHUP_PIECE_ENTRIES + 16u)
#define CATCHUP_RETRY_NS (200 * NS_PER_MS)
#define CATCHUP_TIMEOUT_NS (5 * NS_PER_S)
/* A slower reply may be queued behind resync data, so resyncs then slow down. */
#define CATCHUP_LINE_NS (500 * NS_PER_MS)
/* Resyncs stay slow for this long, so that the next peer that is asked is also free to reply. */
#define CATCHUP_WAY_NS (6 * NS_PER_S)
/*
 * How long to wait for an unreachable voter, whose log may still have the entries that the other
 * logs no longer have.
 */
#define CATCHUP_DECIDE_NS (10 * NS_PER_S)
#define PEER_CONNECT_TIMEOUT_NS (2 * NS_PER_S)
#define PEER_PROBLEM_BYTES 256u
/* The limit on open repairs. A group may use at most as many as it leaves free. */
#define REPAIRS_MAX 512u
#define REPAIR_TRIES_MAX 64u
#define REPAIR_RETRY_NS (500 * NS_PER_MS)
/* A peer must report damage this often, so that a transient read error loses no block. */
#define REPAIR_DENIALS 3u
#define REPAIR_TIMEOUT_NS (5 * NS_PER_S)
#define READS_WAITING_MAX 4096u
#define SPARE_READS_MAX 64u
#define REPLICA_CONNECTIONS_MAX 1024u /* A front end has one connection for each volume. */

/* ---- An incoming connection from a front end, a peer or a tool ---- */
struct connection {
    struct list link; /* In replica.connections. */
    struct wire_peer peer;
    struct replica *replica;
    uint32_t id; /* The acceptor's `link`. It is never reused while the process runs. */
    bool greeted;
    uint64_t probed_ns;     /* When its last PROBE was answered. */
    uint64_t not_before_ns; /* Messages that arrive from now on were sent after this time. */
    /*
     * listener.error at the time of the accept. If it is set, this connection uses the descriptor
     * that is reserved for tools.
     */
    int accept_error;
    bool foreign; /* A tool of another cluster. It may only request the status. */
    /*
     * With several shards: the group of the last frame, if this shard has that group. 0 means that
     * the next frame's shard must be looked up.
     */
    uint64_t group;
    struct pending_conn pending_conn; /* Pending until HELLO arrives, and again after a refusal. */
    bool paused;                      /* Reading is paused because the accept backlog is full. */
    /* Reading is paused because the client does not read its replies (reply_budget.c). */
    bool slow;
    /* The client must read its replies before the connection moves to another shard. */
    bool leaving;
    /* The number of its requests that other shards have not answered yet (shards_admin.c). */
    unsigned asking;
    struct list reply_backlog; /* In replica.reply_backlog, or linked to itself. */
    uint64_t reading_bytes;
    /* While monitored: the bytes sent as of took_ns, the time of the last progress. */
    int64_t taken_bytes;
    uint64_t took_ns;
    /* While in replica.reply_backlog: the last time that no partial message was outstanding. */
    uint64_t brought_ns;
    struct list backlog; /* ACCEPTs that wait for space (accept_backlog.c). */
    uint64_t backlog_bytes;
    bool takes_log; /* A piece of the log is being sent (catchup_source.c). */
    enum node_role role;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
    char address[ADDRESS_MAX_BYTES]; /* For log messages, even after the socket is closed. */
};

/* A reply that waits for a record to become durable (acceptor_effect.after). */
struct deferred {
    struct list link;
    uint64_t after;
    uint32_t connection;
    struct buf *frame;
    uint32_t frame_len;
};

/* A READ, CACHE or BLOCK_STATUS that waits for its watermark to be applied, or for the store. */
struct pending_read {
    struct list link;
    struct replica_group *group;
    uint32_t connection;
    uint16_t type;
    uint32_t most; /* For BLOCK_STATUS: the maximum number of extents in the reply. */
    uint64_t cookie;
    uint64_t watermark;
    struct ballot ballot;
    struct store_read read;
};

/* ---- An outgoing connection to another replica, opened on demand ---- */
struct peer {
    struct wire_peer wire;
    struct replica *replica;
    uint32_t index; /* The other replica's index in replica.peers. */
    /* The only group that uses this connection, or NULL if all groups share it. */
    struct replica_group *group;
    /* The other replica needs a connection for each group, so this shared connection is unused. */
    bool apart;
    /* The scrub pass that last tried to connect, and the earliest time of its next attempt. */
    uint64_t scrub_pass, scrub_connect_ns;
    uint64_t gave_log_ns;         /* When the peer last sent a catch-up entry, for any group. */
    struct replica_config config; /* From the configuration, or from an ADDRESS message. */
    enum { PEER_DOWN, PEER_CONNECTING, PEER_UP } state;
    uint64_t retry_at_ns;
    struct timer timeout;
    bool established; /* The current attempt has connected and waits for the HELLO. */
    bool refused;     /* The peer has sent REFUSED and will close the connection. */
    /* Why the last attempt or request failed. It is empty once the peer answers. */
    char problem[PEER_PROBLEM_BYTES];
    struct error_filter log_filter;
    bool problem_logged;
};

struct catchup {
    enum {
        CATCHUP_IDLE,
        CATCHUP_CONNECTING,
        CATCHUP_RECEIVING,
        CATCHUP_BLOCKED,
        CATCHUP_PAUSING,
        CATCHUP_SUSPENDED
    } state;
    struct peer *peer;
    unsigned next_peer;    /* The index of the peer to try next. */
    unsigned failed_peers; /* The number of consecutive peers that brought no progress. */
    /*
     * Ask every replica in the configuration, because the voters of the committed membership did
     * not help. That membership may be old, and all its other voters may have been replaced.
     */
    bool anybody;
    /*
     * Bit sets over the indices of replica.peers, since the last progress: the peers that were
     * asked, those of them whose logs no longer reach back, and those that are not ahead of this
     * replica.
     */
    uint32_t asked, too_old, behind;
    uint64_t too_old_ns; /* When a peer first reported that its log does not reach back. */
    /* Of the too_old peers, the peer with the highest commit, as an index for peer_of_group(). */
    unsigned best_peer;
    uint64_t best_commit;
    uint64_t cookie;   /* Identifies the outstanding request. */
    uint64_t heard_ns; /* When that request was sent or last made progress. */
    struct log_pos from;
    struct log_pos target; /* The highest position that the group is known to have reached. */
    uint64_t received_bytes, total_entries;
    uint32_t n_entries;
    struct entry *entries[CATCHUP_PIECE_ENTRIES];
    struct timer timer;
};

struct repair_denial {
    struct uuid who;
    uint64_t at; /* The slot as of which the peer read the blocks. */
    uint64_t said_ns;
    /* For each block, the number of consecutive replies that reported it as bad or lost. */
    uint8_t times[ENTRY_MAX_BLOCKS];
};

struct repair {
    struct list link;
    struct replica_group *group;
    uint64_t block;
    uint32_t nblocks;
    uint64_t cookie; /* Identifies the outstanding request to a peer; 0 if there is none. */
    uint64_t since_ns, asked_ns;
    struct peer *peer;
    unsigned tries;
    uint32_t open;     /* The number of blocks passed to the store and not yet installed. */
    struct log_pos at; /* The position as of which the peer read those blocks. */
    bool unfinished;   /* The data for at least one block could not be used. */
    struct repair_denial denial[2 * MEMBERS_MAX];
    unsigned n_denials;
};

/* The timestamps of a sampled entry, from its arrival to its acknowledgement (trace.c). */
struct accept_sample {
    uint64_t slot;
    uint64_t received_ns, appended_ns, submitted_ns, durable_ns,
        answered_ns; /* The last three timestamps are 0 until the entry is durable. */
};

struct accept_trace {
    struct accept_sample sample[TRACE_KEPT]; /* A ring buffer. */
    /* The number of samples ever taken, and the index of the first that is not durable yet. */
    uint64_t n, durable;
    /* The number of completed samples, and the total time of each of their stages. */
    uint64_t finished, receive_ns, wait_ns, disk_ns, answer_ns;
};

enum group_state {
    GROUP_UP_TO_DATE,
    GROUP_LEARNER_COMPLETE,
    GROUP_BEHIND,
    GROUP_NEEDS_RESYNC,
    GROUP_RESYNCING,
    GROUP_DIVERGED,
    GROUP_RETIRED,
    GROUP_STORAGE_LOST
};

/* The volatile state of divergence.c. The findings are durable: see store_divergence(). */
struct divergence {
    /* A bit for each index of replica.peers: send HISTORY once the connection is up. */
    uint32_t unasked;
    /* The slot at which the last BEAT contradicted the local committed log, or 0. */
    uint64_t frontend_slot;
    struct timer timer;
};

#define GROUP_LABEL_BYTES (sizeof "volume " + NAME_MAX_BYTES)

struct replica_group {
    struct list link;
    struct replica *replica;
    uint64_t id;
    char label[GROUP_LABEL_BYTES]; /* The result of replica_group_label(), for messages. */
    bool recovered;                /* The group was found on disk, not created by this process. */
    struct acceptor acceptor;
    /* The last ballot whose entries went into the backlog because no slab was left. */
    struct ballot backlog_full;
    struct list deferred;      /* struct deferred, in order of `after` */
    struct list waiting_reads; /* struct pending_read */
    uint32_t n_waiting_reads;
    /* Indexed like replica.peers, and used where that peer is `apart`. NULL until first use. */
    struct peer *own_peers[CONFIG_REPLICAS_MAX];
    /* Indexed like replica.peers: why the peer's last reply did not help, or NULL. */
    const char *peer_obstacle[CONFIG_REPLICAS_MAX];
    uint64_t peer_helped_ns; /* When a peer last sent a useful reply. */
    struct catchup catchup;
    struct resync resync;
    struct divergence divergence;
    uint32_t n_repairs;     /* This group's share of replica.repairs. */
    enum group_state state; /* The state at the last status_note_state(). */
    uint64_t state_since_ns;
    struct accept_trace trace;
    struct reports reports;
    bool out_of_space; /* The largest write does not fit, and the store cannot grow. */
};

/* The latency of the local WAL (latency.c). */
struct latency {
    uint64_t ns, quiet_ns;
    uint64_t batches, risen_ns;
};

struct replica {
    struct reactor *reactor;
    struct shards *shards; /* NULL if the replica has only one shard. */
    unsigned shard;
    const struct cluster_config *config;
    const char *config_path;
    struct superblock superblock;
    char listen_address[CONFIG_ADDRESS_MAX];
    struct tls *tls;
    struct replica_callbacks cb;
    struct store *store;
    struct listener *listener;
    struct list connections;
    uint32_t n_connections;
    struct pending_conns pending_conns;
    /* Limits log lines, because a refused daemon keeps retrying. */
    struct error_filter connection_log_filter;
    /* The connections whose unsent replies are being monitored. */
    struct list reply_backlog;
    struct timer reply_budget_timer;
    struct list transfers; /* Log transfers that wait to start (catchup_source.c). */
    struct timer transfers_timer;
    struct list groups;
    struct list spare_reads; /* struct pending_read */
    unsigned n_spare_reads;
    uint32_t next_connection_id;
    uint32_t n_paused_connections;
    bool no_room;                          /* The last check found no space for entries. */
    uint64_t backlog_bytes;                /* The size of the accept backlogs of all connections. */
    uint64_t said_paused_ns, said_full_ns; /* When each of these two conditions was last logged. */
    uint64_t next_cookie;
    uint64_t started_ns;
    int pid;
    bool ready, closing;
    struct acceptor_effects effects;
    uint8_t *scratch; /* An encoding buffer for a header and WIRE_BODY_MAX bytes. */
    struct peer peers[CONFIG_REPLICAS_MAX];
    uint32_t n_peers;
    struct list repairs;
    uint32_t n_repairs;
    struct timer repair_timer;
    struct latency latency;
    struct pace pace;
    struct scrub *scrub;
    struct storage_watch storage;
    bool store_closed;
    void (*closed)(void *user);
    void *closed_user;
    /* Counters for the status. */
    uint64_t n_accepts, n_reads, n_behind, n_catchup_entries, n_served_entries, n_repaired,
        n_refused, n_blocks_served, n_lost_blocks;
    uint64_t n_bytes_resynced; /* The bytes of data blocks that resyncs have received. */
    char last_error[160];      /* The last disk error. */
    uint64_t last_error_ns;
};

/* replica.c */
struct replica_group *replica_find_group(struct replica *r, uint64_t group);
struct connection *replica_find_connection(struct replica *r, uint32_t id);
/* Executes the effects in replica->effects, in order. */
void replica_run_effects(struct replica_group *g);
/* Steps the group's acceptor and executes the resulting effects. */
void replica_step(struct replica_group *g, struct acceptor_event *ev);
struct replica_group *replica_add_group(struct replica *r, const struct acceptor_state *s);
/*
 * Names a group for the operator: "volume NAME", or "group NUMBER" if the configuration that the
 * daemon read at its start lacks the volume. Returns `label`.
 */
const char *replica_group_label(const struct replica *r, uint64_t group,
                                char label[GROUP_LABEL_BYTES]);
/*
 * Stores the applied slot and its ballot in *ret. Returns false if the log does not reach back to
 * that slot.
 */
bool replica_applied_pos(const struct replica_group *g, struct log_pos *ret);
/*
 * Handles CREATE, which is idempotent for the same content. Replies once the group's record is
 * durable.
 */
void replica_create_group(struct connection *s, const struct msg *m);
/* Handles RECOVER. Replies once the recovery is durable. */
void replica_recover_group(struct connection *s, struct replica_group *g, const struct msg *m);
/* Pauses or resumes the streams according to the free space in the acceptors and the store. */
void replica_update_pause(struct replica *r);

/* Opens the listener. Returns 0, or -errno with a sentence in `why`. */
int replica_listen(struct replica *r, char why[256]);
/* Starts normal operation. Call it when all shards have recovered. */
void replica_begin(struct replica *r);

/* Returns true if the store and the acceptors of all groups have space for entries. */
bool replica_has_room(const struct replica *r);

/* server/accept_backlog.c: ACCEPTs that wait for space */
/* Returns true if the ACCEPT was added to the backlog. */
bool backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m);
/* Drops the backlog entries of group g, or of all groups if g is NULL. */
void backlog_drop(struct connection *s, const struct replica_group *g);
/* Processes the backlog entries for which there is space, or which need none. */
void backlog_release(struct replica *r);
/* Returns true if reading from the connection must pause. */
bool backlog_is_full(const struct connection *s);

/* replica/server/conn.c */
struct json_t;
void connection_accept(struct listener *l, struct conn *c);
void connection_send_status(struct connection *s, uint64_t cookie, struct json_t *status);
void connection_send_address_done(struct connection *s, uint64_t cookie, int err);
void connection_close_frontends(struct replica *r);
void connection_hello(const struct replica *r, struct msg *m);
/* Pauses or resumes reading according to `paused`, `slow` and `asking`. */
void connection_pause(struct connection *s);

/* replica/server/reply_budget.c */
void reply_budget_init(struct replica *r);
/* Call it after each message. Pauses reading if the reply backlog is too large. */
void reply_budget_check(struct connection *s);
/*
 * Call it before a connection moves to another shard. The move restarts the connection's timeout,
 * and copies its unsent data if the shard is on another thread. Returns true if the move must wait
 * because the reply backlog is too large. Reading then pauses until the backlog is sent.
 */
bool reply_budget_delays_move(struct connection *s);
/* These add and remove the blocks of a disk read to and from the connection's reply backlog. */
void reply_budget_add(struct connection *s, uint32_t nblocks);
void reply_budget_remove(struct connection *s, uint32_t nblocks);

/* replica/server/read.c */
void serve_read(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_waiting_reads(struct replica_group *g);
void serve_drop_reads(struct replica_group *g);
void serve_free_spares(struct replica *r);
/*
 * Fills `segs` with slices of r->buf for the blocks that are not in the bitmap `skip`. Adjacent
 * blocks share a segment. It may replace r->buf with a smaller buffer. `segs` needs space for
 * ENTRY_MAX_BLOCKS / 2 + 1 segments. Returns their number, and their total size in *ret_bytes.
 */
unsigned serve_payload(const struct connection *s, struct store_read *r, const uint64_t *skip,
                       struct segment *segs, uint32_t *ret_bytes);

/* replica/resync/source.c: requests from peers for the contents of the local store */
void serve_regions(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_chunks(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_blocks(struct connection *s, struct replica_group *g, const struct msg *m);

/*
 * latency.c. Returns the current write time of a WAL batch in nanoseconds, and updates
 * r->latency.quiet_ns. While there are no clients, it returns quiet_ns.
 */
uint64_t latency_now(struct replica *r);
/* Like latency_now(), but returns 0 while there are no clients. */
uint64_t latency_of_clients(struct replica *r);

/* trace.c. Call it after the acceptor has appended or refused the entry for this slot. */
void trace_accept(struct replica_group *g, uint64_t slot);
/*
 * Call it after the acknowledgements are queued. durable_ns is the time at which the store reported
 * durability.
 */
void trace_durable(struct replica_group *g, uint64_t durable_ns);
static inline bool trace_waits(const struct replica_group *g)
{
    return g->trace.durable < g->trace.n;
}

/* peer.c */
void peers_init(struct replica *r);
void peers_close(struct replica *r);
/*
 * Records the address of a replica until the daemon exits. Returns 0, or ENOSPC (positive) if there
 * are too many peers.
 */
int peers_learn(struct replica *r, const struct uuid *identity, const char *name,
                const char *address);
/*
 * Returns the i-th peer that may have data that this replica lacks, or NULL. The candidates are the
 * configured replicas that vote in the committed membership, or all of them if catchup.anybody is
 * set.
 */
struct peer *peer_of_group(struct replica_group *g, unsigned i);
unsigned peers_of_group(const struct replica_group *g);
/* Returns the connection that this group uses for replica.peers[index]. */
struct peer *peer_at(struct replica_group *g, uint32_t index);
/* Starts to connect if the peer is down, unless an attempt has just failed. */
void peer_want(struct peer *p);
void peers_free_own(struct replica_group *g);

/* peer_problem.c */
/* Records why the peer cannot be used, and logs it unless the same cause was logged before. */
PRINTF_LIKE(2, 3) void peer_set_problem(struct peer *p, const char *fmt, ...);
/* Records that a request got no reply in time. */
void peer_timed_out(struct peer *p);
/* Call it for each answer, before the answer is processed. g is NULL if this replica does not have
 * the message's group. */
void peer_note_answer(struct peer *p, struct replica_group *g, const struct msg *m);
/*
 * Reports a catch-up, resync or repair that has made no progress for a while because no peer helps.
 * g->state must be current.
 */
void peer_add_problems(const struct replica_group *g, struct json_t *problems);

/* catchup.c */
void catchup_init(struct replica_group *g);
/*
 * Starts a catch-up because the group has chosen `target`, which this replica lacks. If
 * target->slot is 0, it asks the peers whether they have more entries.
 */
void catchup_wanted(struct replica_group *g, const struct log_pos *target);
void catchup_peer_changed(struct replica_group *g, struct peer *p);
/* If the catch-up waits for the connection `old`, it waits for `new` instead. */
void catchup_peer_replaced(struct replica_group *g, struct peer *old, struct peer *new);
void catchup_on_msg(struct replica_group *g, struct peer *p, const struct msg *m);
/* Resumes a blocked catch-up when there is space again. */
void catchup_continue(struct replica_group *g);
void catchup_stop(struct replica_group *g);
/* Suspends catch-up while a resync begins. No request is sent until catchup_release(). */
void catchup_suspend(struct replica_group *g);
/*
 * Restarts a suspended catch-up after in_ns, to find out whether entries are missing and which peer
 * has them.
 */
void catchup_release(struct replica_group *g, uint64_t in_ns);

/* divergence.c: committed logs that contradict each other (protocol.md D1 to D3) */
void divergence_start(struct replica_group *g);
void divergence_stop(struct replica_group *g);
/*
 * Returns true if too many voters contradict this replica. It then takes no part in the group until
 * an operator decides.
 */
bool divergence_is_outvoted(const struct replica_group *g);
/* Returns true if this replica is outvoted, or contradicts a voter that is not outvoted. */
bool divergence_is_unresolved(const struct replica_group *g);
/* Returns true if no data may be exchanged with the replica `identity`. */
bool divergence_excludes(const struct replica_group *g, const struct uuid *identity);
/*
 * Both functions check a message before it is handled. They return false if the request must be
 * refused, or if the reply must not be used.
 */
bool divergence_admits_request(struct connection *s, struct replica_group *g, const struct msg *m);
bool divergence_admits_answer(struct peer *p, struct replica_group *g, const struct msg *m);
/* Sends HISTORY to a peer that is up. Its answer arrives before the answer to any later request. */
void divergence_ask(struct replica_group *g, struct peer *p);
void divergence_on_history(struct connection *s, struct replica_group *g, const struct msg *m);
void divergence_peer_changed(struct replica_group *g, struct peer *p);
/* Appends `log_diverged` to the JSON array if there is a contradiction. */
void divergence_report(const struct replica_group *g, struct json_t *problems);

/* replica/resync/catchup_source.c */
void serve_log_init(struct replica *r);
void serve_log_stop(struct replica *r);
/* Handles a CATCHUP request. */
void serve_log(struct connection *s, struct replica_group *g, const struct msg *m);

/* replica/resync/resync.c */
void resync_init(struct replica_group *g);
/* Continues an interrupted resync after recovery. */
void resync_resume(struct replica_group *g);
/* Call it when a write-back has freed space in the store. */
void resync_has_room(struct replica_group *g);
/* Catch-up calls this when no peer's log reaches back far enough. */
void resync_wanted(struct replica_group *g);
/* Catch-up calls this when the local log connects to the peers' logs. */
void resync_log_suffices(struct replica_group *g);
/* Returns true if the message was queued until the start of a resync is durable. */
bool resync_defers_open(struct connection *s, struct replica_group *g, const struct msg *m);
void resync_peer_changed(struct replica_group *g, struct peer *p);
/* Handles a peer's reply if it belongs to the resync. */
void resync_on_msg(struct replica_group *g, struct peer *p, const struct msg *m,
                   struct buf *payload);
void resync_stop(struct replica_group *g);
/* These functions are for the other files of the resync. */
void resync_set_timer(struct replica_group *g, uint64_t in_ns);
void resync_give_way(struct replica_group *g, uint64_t in_ns);
void resync_listed(struct replica_group *g);
void resync_filled(struct replica_group *g);

/* replica/resync/list.c */
void resync_list_begin(struct replica_group *g);
void resync_list_drop(struct replica_group *g);
void resync_list_timeout(struct replica_group *g);
void resync_list_peer_changed(struct replica_group *g, struct peer *p);
void resync_list_peer_replaced(struct replica_group *g, struct peer *old, struct peer *new);
void resync_list_on_msg(struct replica_group *g, struct peer *p, const struct msg *m);

/* replica/resync/fill.c */
void resync_fill_begin(struct replica_group *g);
void resync_fill_stop(struct replica_group *g);
void resync_fill_tick(struct replica_group *g);
void resync_fill_soon(struct replica_group *g);
void resync_fill_peer_changed(struct replica_group *g, struct peer *p);
void resync_fill_on_msg(struct replica_group *g, struct peer *p, const struct msg *m,
                        struct buf *payload);
void resync_avoid(struct replica_group *g, const struct peer *p, uint64_t ns);
void resync_confirm(const struct replica_group *g, struct log_pos *ret);
void resync_is_ahead(struct replica_group *g, const struct log_pos *at);

/* replica/resync/fetch.c */
/*
 * Requests blocks from a source. `want` is a bitmap that starts at block number `chunk`. Returns
 * false if there is no space for the request now.
 */
bool resync_blocks_want(struct replica_group *g, uint64_t chunk, const uint64_t *want);
void resync_blocks_ask(struct resync_request *rq);
void resync_blocks_failed(struct resync_request *rq, uint64_t avoid_ns);
void resync_blocks_on_msg(struct resync_request *rq, const struct msg *m, struct buf *payload);
void resync_blocks_abandon(struct resync_request *rq);

/*
 * Call it when an operation that delays the close has ended. Calls the close callback once the
 * store is closed and no such operation remains.
 */
void replica_close_poll(struct replica *r);

/* scrub.c. With bytes_per_s 0 there is no background scrub. Returns false if out of memory. */
bool scrub_init(struct replica *r, uint64_t bytes_per_s, uint64_t interval_ns);
void scrub_start(struct replica *r);
void scrub_stop(struct replica *r);
bool scrub_is_busy(const struct replica *r);
void scrub_on_request(struct connection *s, const struct msg *m);
/* Requests the pass number `id` over the metadata and one group, or all groups if `group` is 0. */
void scrub_command(struct replica *r, uint64_t id, uint64_t group, bool full_rate);
/* Replies with the pass number `id`. An id of 0 means that the group does not exist. */
void scrub_answer_request(struct connection *s, const struct msg *m, uint64_t id);
/* replica/scrub/compare.c */
void scrub_peer_changed(struct peer *p);
void scrub_peer_replaced(struct replica_group *g, struct peer *old, struct peer *new);
void scrub_on_answer(struct peer *p, const struct msg *m);
void scrub_serve_digests(struct connection *s, struct replica_group *g, const struct msg *m);
void scrub_serve_crcs(struct connection *s, struct replica_group *g, const struct msg *m);

/* repair_lost.c */
void repair_denied(struct repair *rp, const struct peer *p, const struct msg *m);
/* Marks block i of the repair as lost and returns true if no voter has it intact. */
bool repair_is_lost(struct repair *rp, uint32_t i);

/* repair.c */
void repair_wanted(struct replica_group *g, uint64_t block, uint32_t nblocks);
/* Handles a BLOCKS_REPLY or a NACK if it belongs to a repair. */
void repair_on_answer(struct peer *p, const struct msg *m, struct buf *payload);
void repair_peer_changed(struct peer *p);
void repair_run(struct replica *r);
void repair_init(struct replica *r);
/* Frees all repairs at shutdown. */
void repair_forget_all(struct replica *r);

/* Returns the group's current state, and records the time if the state has changed. */
enum group_state status_note_state(struct replica_group *g);
/* status.c. Returns the daemon's status. The caller owns the reference. */
struct json_t *replica_status(struct replica *r);

#endif
