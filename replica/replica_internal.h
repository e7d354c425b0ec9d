/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of the replica daemon's glue share. */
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
#define CATCHUP_LINE_NS                                                                           \
    (500 * NS_PER_MS) /* an answer that takes longer may stand in line behind images: copies make \
                         way, */
#define CATCHUP_WAY_NS \
    (6 * NS_PER_S) /* ... for so long: the next one that is asked finds the line free as well */
#define CATCHUP_DECIDE_NS                                                                         \
    (10 * NS_PER_S) /* so long a voter that can't be asked may have what the others' logs have no \
                       more */
#define PEER_CONNECT_TIMEOUT_NS (2 * NS_PER_S)
#define PEER_PROBLEM_BYTES 256u
#define REPAIRS_MAX 512u /* a group takes no more of them than it leaves free */
#define REPAIR_TRIES_MAX 64u
#define REPAIR_RETRY_NS (500 * NS_PER_MS)
#define REPAIR_DENIALS 3u /* a read error that passes makes nothing lost */
#define REPAIR_TIMEOUT_NS (5 * NS_PER_S)
#define READS_WAITING_MAX 4096u
#define SPARE_READS_MAX 64u
#define REPLICA_CONNECTIONS_MAX 1024u /* a front end has one for each volume */

/* ---- an incoming connection: a front end, a peer or a tool ---- */
struct connection {
    struct list link; /* in replica.sessions */
    struct wire_peer peer;
    struct replica *replica;
    uint32_t id; /* the acceptor's `link`; never reused while the process lives */
    bool greeted;
    uint64_t probed_ns;     /* when its last PROBE was answered */
    uint64_t not_before_ns; /* the messages that arrive from now on were sent after this time */
    int accept_error; /* listener.error when it was accepted: it holds the reserved descriptor,
                         which is for tools */
    bool foreign;     /* a tool of another cluster: it gets the status, nothing else */
    uint64_t group;   /* of the last frame, where there are several shards and this one has it; 0:
                         look where it is */
    struct pending_conn pending_conn; /* until it said HELLO, and again once it was refused */
    bool paused;                      /* it holds too much that there is no room for */
    bool slow;    /* it does not take its answers (replica/server/reply_budget.c), ... */
    bool leaving; /* ... or has to, before it goes to another shard */
    unsigned
        asking; /* requests of it that other shards have not answered (replica/shards_admin.c) */
    struct list reply_backlog; /* in replica.owing, or by itself */
    uint64_t reading_bytes;
    int64_t taken_bytes; /* when it was in replica.owing and last took something, at took_ns */
    uint64_t took_ns;
    uint64_t brought_ns; /* likewise, when it last let nobody wait for the rest of a message */
    struct list backlog; /* ACCEPTs that there was no room for (replica/server/accept_backlog.c) */
    uint64_t held_bytes;
    bool takes_log; /* a piece of it is on its way (replica/resync/catchup_source.c) */
    enum node_role role;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
    char address[ADDRESS_MAX_BYTES]; /* for messages, also after the connection is gone */
};

/* An answer that waits for a record to become durable (acceptor_effect.after). */
struct deferred {
    struct list link;
    uint64_t after;
    uint32_t connection;
    struct buf *frame;
    uint32_t frame_len;
};

/* A READ, CACHE or BLOCK_STATUS whose watermark is not applied yet, or that the store works on. */
struct pending_read {
    struct list link;
    struct replica_group *group;
    uint32_t connection;
    uint16_t type;
    uint32_t most; /* BLOCK_STATUS: so many */
    uint64_t cookie;
    uint64_t watermark;
    struct ballot ballot;
    struct store_read read;
};

/* ---- an outgoing connection to another replica, made when there is something to ask ---- */
struct peer {
    struct wire_peer wire;
    struct replica *replica;
    uint32_t index;              /* the other replica's, in replica.peers */
    struct replica_group *group; /* it is for this one alone; NULL: for all */
    bool apart; /* the other replica wants one for each group: this one is not used */
    uint64_t scrub_pass,
        scrub_connect_ns; /* replica/scrub/compare.c: when it was tried last, and may be again */
    uint64_t gave_log_ns; /* when it did so last, for whatever group */
    struct replica_config config; /* of the configuration, or as ADDRESS told */
    enum { PEER_DOWN, PEER_CONNECTING, PEER_UP } state;
    uint64_t retry_at_ns;
    struct timer timeout;
    bool established; /* the attempt under way has a connection, and waits for the HELLO */
    bool refused;     /* the peer sent REFUSED, and closes the connection next */
    char problem[PEER_PROBLEM_BYTES]; /* why the last attempt or request failed; "" once the peer
                                         answers */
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
        CATCHUP_HELD
    } state;
    struct peer *peer;
    unsigned next_peer;    /* index of the peer to be tried next */
    unsigned failed_peers; /* tried in a row without progress */
    /* The voters of the own committed membership did not help. It may be an old one, all of whose
     * other voters have been replaced since: every replica that the configuration knows is asked.
     */
    bool anybody;
    /* Since the last progress: who was asked, and of them, whose logs no longer reach back, and who
     * is no further than this replica. Bits: indices of replica.peers. */
    uint32_t asked, too_old, behind;
    uint64_t too_old_ns; /* since when some log is known not to reach back */
    unsigned best_peer;  /* of those that said so, the one that has most: index among the group's */
    uint64_t best_commit;
    uint64_t cookie;   /* of the request under way */
    uint64_t heard_ns; /* since then nothing came of it */
    struct log_pos from;
    struct log_pos target; /* where the group is known to be */
    uint64_t received_bytes, total_entries;
    uint32_t n_entries;
    struct entry *entries[CATCHUP_PIECE_ENTRIES];
    struct timer timer;
};

struct repair_denial {
    struct uuid who;
    uint64_t at; /* its image's slot */
    uint64_t said_ns;
    uint8_t times[ENTRY_MAX_BLOCKS]; /* that it said of the block in a row: bad or lost here */
};

struct repair {
    struct list link;
    struct replica_group *group;
    uint64_t block;
    uint32_t nblocks;
    uint64_t cookie; /* of the peer read under way; 0: none */
    uint64_t since_ns, asked_ns;
    struct peer *peer;
    unsigned tries;
    uint32_t open;     /* blocks handed to the store and not yet installed */
    struct log_pos at; /* of the image that they are from */
    bool unfinished;   /* some block's image could not be used */
    struct repair_denial denial[2 * MEMBERS_MAX];
    unsigned n_denials;
};

/* trace.c: an entry whose slot is sampled, from its arrival to its acknowledgement. */
struct accept_sample {
    uint64_t slot;
    uint64_t received_ns, appended_ns, submitted_ns, durable_ns,
        answered_ns; /* the last three 0 until it is durable */
};

struct accept_trace {
    struct accept_sample sample[TRACE_KEPT]; /* a ring */
    uint64_t n, durable;                     /* samples ever; those before this one are durable */
    uint64_t finished, receive_ns, wait_ns, disk_ns,
        answer_ns; /* those that went all the way, and their sums */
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

/* divergence.c. The findings themselves are durable: store_divergence(). */
struct divergence {
    uint32_t unasked; /* a bit for each index of replica.peers: HISTORY is sent when the connection
                         is up */
    uint64_t frontend_slot; /* the last Beat contradicted the own committed log at this slot; 0: it
                               did not */
    struct timer timer;
};

struct replica_group {
    struct list link;
    struct replica *replica;
    uint64_t id;
    bool recovered; /* found on disk, not created in this life */
    struct acceptor acceptor;
    struct ballot backlog_full; /* the last one whose entries were held because no slab was left */
    struct list deferred;       /* struct deferred, in order of `after` */
    struct list waiting_reads;  /* struct pending_read */
    uint32_t n_waiting_reads;
    struct peer
        *own_peers[CONFIG_REPLICAS_MAX]; /* by their index, where replica.peers[index].apart; NULL:
                                            not yet made */
    const char *peer_obstacle[CONFIG_REPLICAS_MAX]; /* by their index: why the last answer was of no
                                                       use, or NULL */
    uint64_t peer_helped_ns;                        /* when some peer last gave a useful answer */
    struct catchup catchup;
    struct resync resync;
    struct divergence divergence;
    uint32_t n_repairs;     /* of replica.repairs */
    enum group_state state; /* as last looked at, for status */
    uint64_t state_since_ns;
    struct accept_trace trace;
    struct reports reports;
    bool out_of_space; /* the largest write does not fit, and the store cannot grow */
};

/* latency.c: of the own WAL. */
struct latency {
    uint64_t ns, quiet_ns;
    uint64_t batches, risen_ns;
};

struct replica {
    struct reactor *reactor;
    struct shards *shards; /* NULL: it is the whole replica */
    unsigned shard;
    const struct cluster_config *config;
    struct superblock superblock;
    char listen_address[CONFIG_ADDRESS_MAX];
    struct tls *tls;
    struct replica_callbacks cb;
    struct store *store;
    struct listener *listener;
    struct list connections;
    uint32_t n_connections;
    struct pending_conns pending_conns;
    struct error_filter connection_log_filter; /* a daemon that is refused tries again and again */
    struct list reply_backlog;                 /* sessions that have much to take */
    struct timer answers_timer;
    struct list
        transfers; /* of the log, that wait for their turn (replica/resync/catchup_source.c) */
    struct timer transfers_timer;
    struct list groups;
    struct list spare_reads; /* struct pending_read */
    unsigned n_spare_reads;
    uint32_t next_session;
    uint32_t sessions_paused;
    bool no_room;                          /* for entries, when it was last looked */
    uint64_t held_bytes;                   /* by all sessions */
    uint64_t said_paused_ns, said_full_ns; /* in the log, the last time */
    uint64_t next_cookie;
    uint64_t started_ns;
    int pid;
    bool ready, closing;
    struct acceptor_effects effects;
    uint8_t *scratch; /* for encoding: a header and WIRE_BODY_MAX */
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
    /* counters for status */
    uint64_t n_accepts, n_reads, n_behind, n_catchup_entries, n_served_entries, n_repaired,
        n_refused, n_blocks_served, n_lost_blocks;
    uint64_t n_bytes_copied; /* data blocks that came in images of a copy */
    char last_error[128];    /* of a disk */
    uint64_t last_error_ns;
};

/* replica.c */
struct replica_group *replica_find_group(struct replica *r, uint64_t group);
struct connection *replica_find_connection(struct replica *r, uint32_t id);
/* Carries out replica->effects, in order. */
void replica_run_effects(struct replica_group *g);
/* Steps the group's acceptor and carries out what comes of it. */
void replica_step(struct replica_group *g, struct acceptor_event *ev);
struct replica_group *replica_add_group(struct replica *r, const struct acceptor_state *s);
/* The applied slot and its ballot; false: the log does not reach back to it. */
bool replica_applied_pos(const struct replica_group *g, struct log_pos *ret);
/* CREATE: idempotent for the same content. Answered when the group's record is durable. */
void replica_create_group(struct connection *s, const struct msg *m);
/* RECOVER: answered when it is durable. */
void replica_recover_group(struct connection *s, struct replica_group *g, const struct msg *m);
/* Holds back or lets in the streams, as the acceptor's and the store's room demand. */
void replica_update_pause(struct replica *r);

/* -errno, and a sentence. */
int replica_listen(struct replica *r, char why[256]);
/* Recovery is over, of all shards: from now on it works. */
void replica_begin(struct replica *r);

/* Is there room for entries of all groups? */
bool replica_has_room(const struct replica *r);

/* replica/server/accept_backlog.c: ACCEPTs that wait for room */
bool backlog_accept(struct connection *s, struct replica_group *g,
                    const struct msg *m);                               /* true: it is kept */
void backlog_drop(struct connection *s, const struct replica_group *g); /* NULL: of all groups */
void backlog_release(struct replica *r); /* as far as there is room, or it need not wait for any */
bool backlog_is_full(const struct connection *s); /* it is not to bring more now */

/* replica/server/conn.c */
struct json_t;
void connection_accept(struct listener *l, struct conn *c);
void connection_send_status(struct connection *s, uint64_t cookie, struct json_t *status);
void connection_send_address_done(struct connection *s, uint64_t cookie, int err);
void connection_close_frontends(struct replica *r);
void connection_hello(const struct replica *r, struct msg *m);
void connection_pause(
    struct connection *s); /* reads from it, or not, as `paused`, `slow` and `asking` say */

/* replica/server/reply_budget.c */
void answers_init(struct replica *r);
/* After each message: does it owe too much? */
void answers_look(struct connection *s);
/* Before it goes to another shard, where its time begins anew, and what was not sent yet arrives as
 * a copy when that is on another thread. True: not now, it owes too much; it is not read from until
 * it took that. */
bool answers_come_first(struct connection *s);
/* So many blocks are read for it from now on; no longer. */
void answers_begin(struct connection *s, uint32_t nblocks);
void answers_end(struct connection *s, uint32_t nblocks);

/* replica/server/read.c */
void serve_read(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_waiting_reads(struct replica_group *g);
void serve_drop_reads(struct replica_group *g);
void serve_free_spares(struct replica *r);
/* The blocks that `skip` does not name, as slices of the read's buffer (which may be another one
 * then): neighbours go as one. segs has room for ENTRY_MAX_BLOCKS / 2 + 1. */
unsigned serve_payload(const struct connection *s, struct store_read *r, const uint64_t *skip,
                       struct segment *segs, uint32_t *ret_bytes);

/* replica/resync/source.c: what peers ask of the own store */
void serve_regions(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_chunks(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_blocks(struct connection *s, struct replica_group *g, const struct msg *m);

/* latency.c: how long a batch takes the WAL now; r->latency.quiet_ns is then current, too, and what
 * this returns while no client is here. */
uint64_t latency_now(struct replica *r);
/* ... and 0 while no client is here. */
uint64_t latency_of_clients(struct replica *r);

/* trace.c. The entry of that slot was stepped: it is in the log, or was refused. */
void trace_accept(struct replica_group *g, uint64_t slot);
/* durable_ns: when that was heard; what it allows to be said is queued. */
void trace_durable(struct replica_group *g, uint64_t durable_ns);
static inline bool trace_waits(const struct replica_group *g)
{
    return g->trace.durable < g->trace.n;
}

/* peer.c */
void peers_init(struct replica *r);
void peers_close(struct replica *r);
/* This identity lives at that address: known until the daemon ends. 0, or an errno when there are
 * too many. */
int peers_learn(struct replica *r, const struct uuid *identity, const char *name,
                const char *address);
/* The i-th replica that may have what this one lacks, or NULL: of those that the configuration
 * knows, the other voters of the committed membership, or all (catchup.anybody). */
struct peer *peer_of_group(struct replica_group *g, unsigned i);
unsigned peers_of_group(const struct replica_group *g);
/* The connection that this group uses to replica.peers[index]. */
struct peer *peer_at(struct replica_group *g, uint32_t index);
/* Begins to connect when down (unless it failed just now). */
void peer_want(struct peer *p);
void peers_free_own(struct replica_group *g);

/* peer_problem.c */
/* Records why the peer cannot be used, and logs it unless the same cause was logged before. */
PRINTF_LIKE(2, 3) void peer_set_problem(struct peer *p, const char *fmt, ...);
/* A request got no answer in time. */
void peer_timed_out(struct peer *p);
/* Call it for each answer, before the answer is processed. g is NULL if this replica does not have
 * the message's group. */
void peer_note_answer(struct peer *p, struct replica_group *g, const struct msg *m);
/* Reports a catch-up, copy or repair that has made no progress for a while because no peer helps.
 * g->state must be current. */
void peer_add_problems(const struct replica_group *g, struct json_t *problems);

/* catchup.c */
void catchup_init(struct replica_group *g);
/* The group has chosen `target`, which this replica lacks; target.slot 0: ask whether there is
 * more. */
void catchup_wanted(struct replica_group *g, const struct log_pos *target);
void catchup_peer_changed(struct replica_group *g, struct peer *p);
/* What waits for a connection waits for another one from now on. */
void catchup_peer_replaced(struct replica_group *g, struct peer *old, struct peer *new);
void catchup_on_msg(struct replica_group *g, struct peer *p, const struct msg *m);
void catchup_continue(struct replica_group *g); /* there is room again */
void catchup_stop(struct replica_group *g);
/* A jump is being made: nothing is asked for until catchup_release. */
void catchup_hold(struct replica_group *g);
/* Begins anew, in a while: whether anything is missing, and whose log has it. */
void catchup_release(struct replica_group *g, uint64_t in_ns);

/* divergence.c: committed logs that contradict each other (protocol.md D1 to D3) */
void divergence_start(struct replica_group *g);
void divergence_stop(struct replica_group *g);
/* Too many voters contradict this replica: it takes no part in the group until an operator decides.
 */
bool divergence_is_outvoted(const struct replica_group *g);
/* This replica is outvoted, or it contradicts a voter that is not. */
bool divergence_is_unresolved(const struct replica_group *g);
/* No data may be taken from this replica, or given to it. */
bool divergence_excludes(const struct replica_group *g, const struct uuid *identity);
/* Both look at a message before it is handled. False: the request must be refused, or the answer
 * must not be used. */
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
void serve_log(struct connection *s, struct replica_group *g, const struct msg *m); /* a CATCHUP */

/* replica/resync/resync.c */
void resync_init(struct replica_group *g);
void resync_resume(struct replica_group *g);   /* after recovery */
void resync_has_room(struct replica_group *g); /* the store wrote back what it had */
/* Catch-up found that nobody's log reaches back, ... */
void resync_wanted(struct replica_group *g);
/* ... or that this one's log meets those of peers. */
void resync_log_suffices(struct replica_group *g);
/* True: a jump is being made durable, and the message waits for that. */
bool resync_holds(struct connection *s, struct replica_group *g, const struct msg *m);
void resync_peer_changed(struct replica_group *g, struct peer *p);
/* An answer of a peer: perhaps one to the copy. */
void resync_on_msg(struct replica_group *g, struct peer *p, const struct msg *m,
                   struct buf *payload);
void resync_stop(struct replica_group *g);
/* ... for the other files of the copy */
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
/* Asks for these blocks (bits, from the chunk's first) of some donor. False: not now. */
bool resync_blocks_want(struct replica_group *g, uint64_t chunk, const uint64_t *want);
void resync_blocks_ask(struct resync_request *rq);
void resync_blocks_failed(struct resync_request *rq, uint64_t avoid_ns);
void resync_blocks_on_msg(struct resync_request *rq, const struct msg *m, struct buf *payload);
void resync_blocks_abandon(struct resync_request *rq);

/* replica.c: the store is closed, or what kept the end waiting is over. */
void replica_close_poll(struct replica *r);

/* scrub.c. bytes_per_s 0: nothing in the background. False: no memory. */
bool scrub_init(struct replica *r, uint64_t bytes_per_s, uint64_t interval_ns);
void scrub_start(struct replica *r);
void scrub_stop(struct replica *r);
bool scrub_is_busy(const struct replica *r);
void scrub_on_request(struct connection *s, const struct msg *m);
/* A pass of this number, over this group (0: all) and the metadata. */
void scrub_order(struct replica *r, uint64_t id, uint64_t group, bool full_rate);
void scrub_answer_request(struct connection *s, const struct msg *m,
                          uint64_t id); /* 0: there is no such group */
/* replica/scrub/compare.c */
void scrub_peer_changed(struct peer *p);
void scrub_peer_replaced(struct replica_group *g, struct peer *old, struct peer *new);
void scrub_on_answer(struct peer *p, const struct msg *m);
void scrub_serve_digests(struct connection *s, struct replica_group *g, const struct msg *m);
void scrub_serve_crcs(struct connection *s, struct replica_group *g, const struct msg *m);

/* repair_lost.c */
void repair_denied(struct repair *rp, const struct peer *p, const struct msg *m);
/* Block i of the repair is lost for good as far as anybody knows, and now says so. */
bool repair_is_lost(struct repair *rp, uint32_t i);

/* repair.c */
void repair_wanted(struct replica_group *g, uint64_t block, uint32_t nblocks);
/* An BLOCKS_REPLY or a NACK: perhaps a repair's. */
void repair_on_answer(struct peer *p, const struct msg *m, struct buf *payload);
void repair_peer_changed(struct peer *p);
void repair_run(struct replica *r);
void repair_init(struct replica *r);
void repair_forget_all(struct replica *r); /* the end */

/* Notes since when the group is in its state. */
enum group_state status_note_state(struct replica_group *g);
/* status.c: the daemon's state. The caller's reference. */
struct json_t *replica_status(struct replica *r);

#endif
