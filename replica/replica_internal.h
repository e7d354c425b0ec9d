/* SPDX-License-Identifier: Apache-2.0 */
/* The types and functions that the replica's source files share. */
#ifndef QBD_REPLICA_REPLICA_INTERNAL_H
#define QBD_REPLICA_REPLICA_INTERNAL_H

#include "base/util/crc32c.h"
#include "base/io/error.h"
#include "base/util/hash.h"
#include "base/util/log.h"
#include "base/rpc/dialer.h"
#include "base/rpc/server.h"
#include "base/proto/wire.h"
#include "consensus/acceptor.h"
#include "replica/scrub/failed_reads.h"
#include "replica/resync/resync.h"
#include "replica/replica.h"
#include "replica/storage_watch.h"
#include "replica/store/common/util.h"
#include "replica/group/reports.h"
#include "replica/server/inventory.h"
#include "replica/server/level.h"
#include "replica/server/stamps.h"

#define CATCHUP_PIECE_BYTES (4u << 20)
#define CATCHUP_PIECE_ENTRIES 1024u
#define EFFECTS_MAX (CATCHUP_PIECE_ENTRIES + 16u)
#define CATCHUP_RETRY_NS (200 * NS_PER_MS)
/* For this long, only the group's own voters are asked. */
#define CATCHUP_VOTERS_NS (2 * NS_PER_S)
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
/* How long a chosen entry waits for space on a full disk before a resync skips it. */
#define FULL_WAIT_NS (3 * NS_PER_S)
/* The same during a resync, which needs time to free the blocks that were trimmed. */
#define FULL_RESYNC_WAIT_NS (10 * NS_PER_S)
#define PEER_PROBLEM_BYTES 256u
/* A timeout closes a connection on which no message has arrived for this long. */
#define PEER_SILENT_NS (4 * NS_PER_S)
/* The limit on open repairs. A group may use at most as many as it leaves free. */
#define REPAIRS_MAX 512u
#define REPAIR_TRIES_MAX 64u
#define REPAIR_RETRY_NS (500 * NS_PER_MS)
/* A peer must report damage this often, so that a transient read error loses no block. */
#define REPAIR_DENIALS 3u
#define REPAIR_TIMEOUT_NS (5 * NS_PER_S)
#define READS_WAITING_MAX 4096u
#define SPARE_READS_MAX 64u
#define SPACE_QUERIES_MAX 64u         /* The running queries for the space of snapshots. */
#define REPLICA_CONNECTIONS_MAX 8192u /* A front end has one connection for each volume. */
/* The number of groups that the status lists. The shards share it. */
#define STATUS_GROUPS_MAX 64u

/* ---- An incoming connection from a front end, a peer or a tool ---- */
struct connection {
    struct caller caller; /* Its id is the acceptor's `link`. */
    struct replica *replica;
    uint64_t probed_ns;     /* When its last PROBE was answered. */
    uint64_t not_before_ns; /* Messages that arrive from now on were sent after this time. */
    /* The ids of the groups that must be told when it ends. The values mean nothing. */
    struct hash groups;
    bool paused;         /* Reading is paused because the accept backlog is full. */
    struct list backlog; /* ACCEPTs that wait for space (accept_backlog.c). */
    uint64_t backlog_bytes;
    struct list backlogged_link; /* In replica.backlogged while `backlog` is not empty. */
    /* catchup_source.c: the transfers that wait to start, in order and by group. */
    struct list transfers;
    struct hash transfers_by_group;
    struct list transfers_link; /* In replica.transferring while `transfers` is not empty. */
    bool takes_log;             /* A piece of the log is being sent. */
    bool inventory_continues;   /* Its last INVENTORY_REPLY did not have all rows. */
    bool checked;               /* It has sent a CHECK. */
    bool awaits_manager;        /* Reading is paused until a manager has checked the shard. */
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
    struct snapshot_ref snapshot; /* All zero for the volume itself. */
    uint64_t born_after, born_through;
    struct store_read read;
};

/* ---- An outgoing connection to one shard of another replica, opened on demand ---- */
struct peer {
    struct dialer dialer;
    struct replica *replica;
    struct peer *first; /* The connection to the first shard, which is in replica.peers. */
    struct list link;
    /*
     * Only in the elements of replica.peers, which serve the first shard: the number of shards,
     * which is 1 until a HELLO has arrived, and the connections to the other shards, or NULL.
     */
    unsigned n_shards;
    struct peer *to_shard[SHARDS_MAX];
    /* The scrub pass that last tried to connect, and the earliest time of its next attempt. */
    uint64_t scrub_pass, scrub_connect_ns;
    uint64_t gave_log_ns; /* When the peer last sent a catch-up entry, for any group. */
    struct node
        node; /* From the address book. The address is "" if the disk is unknown or removed. */
    enum { PEER_DOWN, PEER_CONNECTING, PEER_UP } state;
    uint64_t retry_at_ns;
    bool unresponsive; /* A request has timed out, and none was answered since. */
    /* Why the last attempt or request failed. It is empty once the peer answers. */
    char problem[PEER_PROBLEM_BYTES];
    struct error_filter log_filter;
    bool problem_logged;
};

/* What a group knows about its member on another disk (contacts.c). */
struct contact {
    struct peer *first;
    struct uuid member;
    /* The latest membership that is known to list the member. */
    uint64_t slot;
    uint32_t recoveries;
    /* Since the last progress of catch-up: the member has answered, its log no longer reaches back,
     * or it is not ahead of this replica. */
    bool asked, too_old, behind;
    bool absent;          /* Its disk has answered that it does not have the member. */
    bool owes_history;    /* Its HISTORY is still to come. */
    const char *obstacle; /* Why its last reply did not help, or NULL. */
    /* The member as a source of the running resync. */
    struct resync_source {
        uint64_t asked_bytes;
        uint64_t avoid_until_ns;
        /* The member hangs or needs a resync itself. Until this time, no request waits for blocks
         * that it may have later. */
        uint64_t hopeless_until_ns;
    } source;
};

struct contacts {
    struct contact *contact;
    uint32_t n;
    /* The search for a later membership. */
    uint32_t search_cursor; /* For book_next(). */
    bool search_repeats;    /* The next step asks the same disks again. */
    uint64_t search_at_ns;
};

#define contacts_for_each(c, g)                     \
    for (struct contact *c = (g)->contacts.contact; \
         c && c < (g)->contacts.contact + (g)->contacts.n; c++)

struct catchup {
    enum {
        CATCHUP_IDLE,
        CATCHUP_CONNECTING,
        CATCHUP_RECEIVING,
        CATCHUP_BLOCKED,
        CATCHUP_THROTTLED,
        CATCHUP_PAUSING,
        CATCHUP_SUSPENDED
    } state;
    struct list blocked_link; /* In replica.blocked_catchups while the state is BLOCKED. */
    /* Since when the next entry, which is chosen, has not fitted on the full disk, or 0. */
    uint64_t full_since_ns;
    struct peer *peer;
    unsigned next_peer;    /* The index of the peer to try next. */
    unsigned failed_peers; /* The number of consecutive peers that brought no progress. */
    /*
     * Ask every member that can be found, because the voters of the committed membership did
     * not help. That membership may be old, and all its other voters may have been replaced.
     */
    bool asks_all_contacts;
    uint64_t stalled_ns; /* Since when no voter has helped, or 0. */
    uint64_t too_old_ns; /* When a peer first reported that its log does not reach back. */
    /* Of the too_old peers, the peer with the highest commit, as an index for peer_of_group(). */
    unsigned best_peer;
    uint64_t best_commit;
    uint64_t cookie;   /* Identifies the outstanding request. */
    uint64_t heard_ns; /* When that request was sent or last made progress. */
    struct log_pos from;
    struct log_pos target; /* The highest position that the group is known to have reached. */
    uint64_t received_bytes, total_entries;
    uint64_t learned_bytes; /* The data that a new learner has taken from logs. */
    uint32_t n_entries;
    struct entry **entries; /* The piece that is arriving, or NULL while n_entries is 0. */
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
    uint64_t view;     /* The slot of a snapshot, or 0 for the volume itself. */
    uint64_t found_at; /* The applied slot when the damage was found. */
    uint64_t block;
    uint32_t nblocks;
    uint64_t done[ENTRY_MAX_BLOCKS / 64]; /* The blocks that need no further attempt. */
    uint64_t overwritten[ENTRY_MAX_BLOCKS / 64];
    /* A snapshot's single block differs from the majority, whose checksum is right_crc. */
    bool divergent;
    uint32_t right_crc;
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
    struct accept_sample *sample; /* A ring of TRACE_KEPT elements, or NULL while n is 0. */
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
    GROUP_IN_QUARANTINE,
    GROUP_STORAGE_LOST
};
#define GROUP_STATES (GROUP_STORAGE_LOST + 1)

/* The volatile state of divergence.c. The findings are durable: see store_divergence(). */
struct divergence {
    uint64_t compared; /* The commit slot at the time when all voters were last asked. */
    /* The slot at which the last BEAT contradicted the local committed log, or 0. */
    uint64_t frontend_slot;
    struct timer timer;
};

#define GROUP_LABEL_BYTES (sizeof "volume " + NAME_MAX_BYTES)

struct replica_group {
    struct list link; /* In replica.groups, replica.quarantined or replica.dropped. */
    enum { GROUP_LIVE, GROUP_QUARANTINED, GROUP_DROPPING, GROUP_DROPPED } life; /* See drop.c. */
    struct replica *replica;
    uint64_t id;
    char label[GROUP_LABEL_BYTES]; /* "volume NAME", for messages. */
    struct acceptor acceptor;
    bool streaming;            /* The group counts in replica.n_streams. */
    struct list starved_link;  /* In replica.starved, or linked to itself. */
    uint64_t chosen;           /* The highest slot that a front end has announced as chosen. */
    struct list deferred;      /* struct deferred, in order of `after` */
    struct list waiting_reads; /* struct pending_read */
    uint32_t n_waiting_reads;
    uint32_t n_store_reads;     /* The front ends' requests that the store is working on. */
    struct list peer_user_link; /* In replica.peer_users, or linked to itself. */
    struct contacts contacts;
    uint64_t peer_helped_ns; /* When a peer last sent a useful reply. */
    struct catchup catchup;
    struct resync resync;
    struct divergence divergence;
    struct failed_reads *failed_reads; /* NULL if there are none. */
    uint32_t n_repairs;                /* This group's share of replica.repairs. */
    enum group_state state;            /* The state at the last status_note_state(). */
    uint64_t state_since_ns;
    struct accept_trace trace;
    struct reports reports;
    struct roster_member roster;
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
    struct book *book;
    uint64_t book_digest;             /* When the peers were last updated from the book. */
    struct cluster_settings settings; /* Those that `pace` follows. */
    struct superblock superblock;
    char listen_address[ADDRESS_MAX_BYTES];
    struct replica_callbacks cb;
    struct store *store;
    struct server server;
    struct list transferring; /* The connections that have log transfers waiting to start. */
    struct timer transfers_timer;
    struct list groups;
    struct hash groups_by_id;
    struct list quarantined;
    struct hash quarantined_by_id;
    struct roster roster;
    struct list dropped;     /* Newest first. */
    uint32_t n_streams;      /* The number of groups that have an open stream. */
    uint32_t warned_streams; /* n_streams at the last warning that the WAL is too small. */
    struct list starved;     /* The groups whose front ends wait for credits (credits.c). */
    struct timer starved_timer;
    struct list blocked_catchups;
    struct list spare_reads; /* struct pending_read */
    unsigned n_spare_reads, n_space_queries;
    struct list backlogged; /* The connections that have an accept backlog. */
    struct timer backlog_timer;
    uint64_t backlog_bytes;                /* The size of the accept backlogs of all connections. */
    uint64_t said_paused_ns, said_full_ns; /* When each of these two conditions was last logged. */
    uint64_t next_cookie;
    uint64_t started_ns;
    int pid;
    bool ready, closing;
    struct acceptor_effects effects;
    uint8_t *scratch;       /* An encoding buffer for a header and WIRE_BODY_MAX bytes. */
    struct list peers;      /* One element for each disk that was ever needed. */
    struct list peer_users; /* It has at least the groups that are catching up or resyncing. */
    struct list repairs;
    uint32_t n_repairs;
    struct timer repair_timer;
    struct latency latency;
    struct pace pace;
    struct scrub *scrub;
    struct storage_watch storage;
    struct stamp_checks stamps;
    struct level_note level;
    bool store_closed;
    void (*closed)(void *user);
    void *closed_user;
    /* Counters for the status. */
    uint64_t n_accepts, n_reads, n_behind, n_catchup_entries, n_served_entries, n_repaired,
        n_blocks_served, n_lost_blocks;
    uint64_t n_bytes_resynced; /* The bytes of data blocks that resyncs have received. */
    char last_error[160];      /* The last disk error. */
    uint64_t last_error_ns;
};

/* replica.c */
struct replica_group *replica_find_group(struct replica *r, uint64_t group);
/* Like replica_find_group(), but also finds a quarantined member. */
struct replica_group *replica_find_member(struct replica *r, uint64_t group);
/* Takes over changed addresses and settings. It is cheap if the book has not changed. */
void replica_follow_book(struct replica *r);
struct connection *replica_find_connection(struct replica *r, uint32_t id);
/* Executes the effects in replica->effects, in order. */
void replica_run_effects(struct replica_group *g);
/* Steps the group's acceptor and executes the resulting effects. */
void replica_step(struct replica_group *g, struct acceptor_event *ev);
struct replica_group *replica_add_group(struct replica *r, const struct acceptor_state *s);
/* Ends the group's timers and its requests to peers. */
void replica_stop_group(struct replica_group *g);
void replica_free_group(struct replica_group *g);
/* Encodes a reply now, and keeps it until replica_send_deferred() is called with at least `after`.
 */
void replica_defer(struct replica_group *g, uint32_t connection, const struct msg *m,
                   uint64_t after);
/* Sends a reply once all records of the group so far are durable. */
void replica_reply_when_durable(struct replica_group *g, struct connection *s, const struct msg *m);
void replica_send_deferred(struct replica_group *g, uint64_t through);
void replica_discard_deferred(struct replica_group *g);
/*
 * Stores the applied slot and its ballot in *ret. Returns false if the log does not reach back to
 * that slot.
 */
bool replica_applied_pos(const struct replica_group *g, struct log_pos *ret);

/* group/create.c */
/*
 * Handles CREATE, which is idempotent for the same content. Replies once the group's record is
 * durable.
 */
void replica_create_group(struct connection *s, const struct msg *m);
/* Handles RECOVER. Replies once the recovery is durable. */
void replica_recover_group(struct connection *s, const struct msg *m);

/* replica.c. Opens the listener. Returns 0, or -errno with a sentence in `why`. */
int replica_listen(struct replica *r, char why[256]);
/* Starts normal operation. Call it when all shards have recovered. */
void replica_begin(struct replica *r);

/* group/drop.c */
/* Handles MEMBER_ORDER. */
void drop_on_request(struct connection *s, const struct msg *m);
/* Returns true if the member has its initial membership and no data. */
bool drop_is_unused(const struct replica_group *g);
/* Makes a live member unknown at once, moves it to replica.quarantined, and records that. */
void quarantine_member(struct replica_group *g);
/* Moves a member between replica.groups and replica.quarantined, and does nothing else. */
void quarantine_set(struct replica_group *g, bool on);
/* Frees the group if it was dropped and nothing refers to it any more. */
void drop_poll(struct replica_group *g);

/* group/credits.c */
void credits_init(struct replica *r);
/* Call these two around each step of the group's acceptor. */
void credits_before_step(struct replica_group *g, const struct acceptor_event *ev);
void credits_after_step(struct replica_group *g);
void credits_stop(struct replica_group *g);

/* server/accept_backlog.c: ACCEPTs that wait for space */
void backlog_init(struct replica *r);
/* Returns true if the ACCEPT was added to the backlog. */
bool backlog_accept(struct connection *s, struct replica_group *g, const struct msg *m);
/* Drops the backlog entries of group g, or of all groups if g is NULL. */
void backlog_drop(struct connection *s, const struct replica_group *g);
/* Drops the group's entries from the backlogs of all connections. */
void backlog_drop_group(const struct replica_group *g);
/* Processes the backlog entries for which there is space, or which need none. */
void backlog_release(struct replica *r);

/* replica/server/conn.c */
struct json_t;
void connections_init(struct replica *r, struct tls *tls);
void connection_send_status(struct connection *s, uint64_t cookie, struct json_t *status);
/* Answers the request with DONE. `err` is a positive errno, or 0. */
void connection_send_done(struct connection *s, const struct msg *request, int err,
                          const char *why);
void connection_close_frontends(struct replica *r);
/* Answers that this disk does not have the member that the request is for. */
void connection_send_unknown(struct connection *s, const struct msg *request);

/* replica/server/read.c */
void serve_read(struct connection *s, struct replica_group *g, const struct msg *m);
void serve_waiting_reads(struct replica_group *g);
/* Answers the reads that wait for their watermark with DATA_BEHIND. */
void serve_refuse_reads(struct replica_group *g);
void serve_drop_reads(struct replica_group *g);
void serve_free_spares(struct replica *r);
/*
 * Fills `segs` with slices of r->buf for the blocks that are not in the bitmap `skip`. Adjacent
 * blocks share a segment. It may replace r->buf with a smaller buffer. `segs` needs space for
 * ENTRY_MAX_BLOCKS / 2 + 1 segments. Returns their number, and their total size in *ret_bytes.
 */
unsigned serve_payload(const struct connection *s, struct store_read *r, const uint64_t *skip,
                       struct segment *segs, uint32_t *ret_bytes);

/* replica/server/snapshots.c */
bool snapshots_are_served(const struct replica_group *g);
/*
 * Call it when a read of a snapshot arrives. It may raise the commit or start a catch-up. After
 * DATA_OK, call snapshot_find() when the snapshot's slot is applied.
 */
enum data_status snapshot_admit(struct replica_group *g, const struct snapshot_ref *ref);
enum data_status snapshot_find(const struct replica_group *g, const struct snapshot_ref *ref);
/* Returns true if the store's table belongs to the committed membership. */
bool table_is_current(const struct replica_group *g);
/* Sends a TABLE_REPLY. SOURCE_OK needs a current table. `space` may be NULL. */
void table_send(struct connection *s, const struct replica_group *g, uint64_t cookie,
                enum source_status status, const uint64_t *space);
void serve_table(struct connection *s, struct replica_group *g, const struct msg *m);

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
/* Returns the connection to the first shard of a disk, or of a member's disk. */
struct peer *peer_of_disk(struct replica *r, const struct uuid *identity);
/* Updates the addresses, and closes the connections whose address has changed. */
void peers_follow_book(struct replica *r);
/* Returns the connection that this group uses for the contact. */
struct peer *peer_at(struct replica_group *g, const struct contact *c);
/* Starts to connect if the peer is down, unless an attempt has just failed. */
void peer_want(struct peer *p);
void peers_free(struct replica *r);
/* Like peer_at(), but it changes nothing. Returns NULL if that connection was never needed. */
const struct peer *peer_find(const struct replica_group *g, const struct contact *c);

/* contacts.c. A pointer to a contact is valid until the group's contacts are updated. */
/* Adds the members of the group's memberships, and follows the address book. */
void contacts_update(struct replica_group *g);
/* Returns the group's contact on the peer's disk. It is NULL only if the group never used it. */
struct contact *contact_of(const struct replica_group *g, const struct peer *p);
/* Returns true if the member is a committed voter, and the address book has its disk. */
bool contact_votes(const struct replica_group *g, const struct contact *c);
/* Asks the next few disks of the cluster for a later membership. It limits its own rate. */
void contacts_search(struct replica_group *g);
void contacts_on_found(struct replica *r, const struct find_reply *reply);
/* Updates the contacts, and returns the number of peers that may have data that this replica lacks.
 * They are the committed voters, or all contacts if catchup.asks_all_contacts is set. */
unsigned peers_of_group(struct replica_group *g);
/* Returns the i-th of those peers, or NULL. */
struct peer *peer_of_group(struct replica_group *g, unsigned i);

/* peer_problem.c */
#define PEER_UNRESPONSIVE_TEXT                                                                \
    "it is connected but does not answer requests (its disk or daemon hangs, or the network " \
    "drops large packets)"
/* Records why the peer cannot be used, and logs it unless the same cause was logged before. */
PRINTF_LIKE(2, 3) void peer_set_problem(struct peer *p, const char *fmt, ...);
/* Records that a request got no reply in time, and closes the connection if it is silent. */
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
/* Resumes the blocked catch-ups if there is room again. */
void catchup_continue(struct replica *r);
/*
 * Takes over from a stream that was ended because the chosen entry at `target` has not fitted on
 * the full disk since since_ns.
 */
void catchup_disk_is_full(struct replica_group *g, const struct log_pos *target, uint64_t since_ns);
/* Returns true if the group cannot go on because its next chosen entry does not fit on the disk. */
bool catchup_waits_for_space(const struct replica_group *g);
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
/* Schedules a comparison with the other voters if the committed log has grown since the last. */
void divergence_note_commit(struct replica_group *g);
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
void divergence_peer_is_up(struct replica_group *g, struct peer *p);
/* Appends `log_diverged` to the JSON array if there is a contradiction. */
void divergence_report(const struct replica_group *g, struct json_t *problems);

/* replica/resync/catchup_source.c */
void serve_log_init(struct replica *r);
/* Forgets the transfers that wait on a connection. */
void serve_log_leave(struct connection *s);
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
/* Frees the memory of a resync that was not stopped. It calls neither the store nor the reactor. */
void resync_free(struct replica_group *g);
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
void resync_fill_free(struct replica_group *g);
void resync_fill_tick(struct replica_group *g);
void resync_fill_soon(struct replica_group *g);
void resync_fill_peer_changed(struct replica_group *g, struct peer *p);
void resync_fill_on_msg(struct replica_group *g, struct peer *p, const struct msg *m,
                        struct buf *payload);
/*
 * Returns true while the resync goes through a full disk to free blocks. That needs no log entries,
 * so the resync must not begin again until the pass has ended.
 */
bool resync_fill_is_freeing(const struct replica_group *g);

/*
 * Call it when an operation that delays the close has ended. Calls the close callback once the
 * store is closed and no such operation remains.
 */
void replica_close_poll(struct replica *r);

/* scrub.c. With bytes_per_s 0 there is no background scrub. Returns false if out of memory. */
bool scrub_init(struct replica *r, uint64_t bytes_per_s, uint64_t interval_ns);
void scrub_start(struct replica *r);
void scrub_stop(struct replica *r);
/* Call it before the group is removed from replica.groups. */
void scrub_forget_group(struct replica_group *g);
bool scrub_is_busy(const struct replica *r);
/* Returns true if the last pass has left damaged or undecided blocks in the group. */
bool scrub_has_findings(const struct replica_group *g);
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
/* Returns true if no voter has block i of the repair intact. A block of the volume itself is then
 * marked as lost. */
bool repair_is_lost(struct repair *rp, uint32_t i);

/* repair.c */
/* `view` is the slot of a snapshot, or 0 for the volume itself. */
void repair_wanted(struct replica_group *g, uint64_t view, uint64_t block, uint32_t nblocks);
/* Replaces a snapshot's block by one with this checksum. Returns false if too many repairs are
 * open. */
bool repair_divergent_snapshot(struct replica_group *g, uint64_t view, uint64_t block,
                               uint32_t crc);
/* Handles a BLOCKS_REPLY or a NACK if it belongs to a repair. */
void repair_on_answer(struct peer *p, const struct msg *m, struct buf *payload);
void repair_peer_changed(struct peer *p);
void repair_run(struct replica *r);
void repair_init(struct replica *r);
/* Frees the group's repairs. The store must not be installing any of their blocks. */
void repair_forget_group(struct replica_group *g);
/* Frees all repairs at shutdown. */
void repair_forget_all(struct replica *r);

/* Returns the group's current state, and records the time if the state has changed. */
enum group_state status_note_state(struct replica_group *g);
/* These return true if the status has a fault of this one group, or of the shard. */
bool status_group_has_problem(const struct replica_group *g);
bool status_shard_has_problem(const struct replica *r);
/*
 * status.c. Returns the shard's status, in which `groups` has only the group `only`, or a selection
 * if that is 0. The caller owns the reference.
 */
struct json_t *replica_status_of(struct replica *r, uint64_t only);
static inline struct json_t *replica_status(struct replica *r)
{
    return replica_status_of(r, 0);
}

#endif
