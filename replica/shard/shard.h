/* SPDX-License-Identifier: Apache-2.0 */
/* The facts that all modules of one shard share.
 *
 * A module never calls a module in a folder above it, and cannot see that module's state. Events
 * travel upward only through struct peer_request, struct peers_handler and struct groups_handler.
 */
#ifndef QBD_REPLICA_SHARD_SHARD_H
#define QBD_REPLICA_SHARD_SHARD_H

#include "base/io/call.h"
#include "base/rpc/server.h"
#include "base/log/log.h"
#include "base/util/why.h"
#include "replica/peer/peer.h"
#include "replica/shard/sharing.h"
#include "replica/shard/pace.h"
#include "replica/store/store.h"

struct replica_callbacks {
    /*
     * Called with err 0 when recovery has ended and the listener is open. Otherwise the daemon
     * cannot serve: err is -errno, and `why` is a sentence that is valid during the call. -EBADMSG
     * means that the replica has lost durable state and must never vote with this disk again.
     */
    void (*on_ready)(void *user, int err, const char *why);
    /*
     * Reports a WAL or flush error. The process must exit. Replaying the WAL repairs the store at
     * the next start (docs/internals/store.md#errors).
     */
    void (*on_fatal)(void *user, int err, const char *what);
    /*
     * The disk went back in time and has durably taken a new identity. The replica refuses all
     * requests until it is opened again. Called in the first shard's loop. It may be NULL.
     */
    void (*on_went_back)(void *user);
    /* Returns true if a peer's address certainly belongs to another machine. It may be NULL. */
    bool (*is_other_machine)(const char *address);
    void *user;
};

/* Says whether the disk's file system can lose data that it has reported as durable. */
struct volatility {
    const char *reason; /* A static text that follows the directory's name, or NULL if it cannot. */
    bool is_allowed;    /* An operator has accepted that. */
};

/* The result of a shard's recovery. */
struct shard_start {
    struct reactor_call call;
    int err;
    struct why why;
};

/* The shards of one replica (replica/shards.h). */
struct shards {
    unsigned n;
    struct replica *replica[SHARDS_MAX];
    struct replica_callbacks cb;
    /* This field and those below belong to the first shard, unless their comments say otherwise. */
    atomic_uint moving;      /* Counts connections and messages in transit. All shards update it. */
    atomic_ullong last_pass; /* The last scrub pass number. All shards update it. */
    /* Each shard writes its own element, and all shards read them. */
    _Atomic enum dir_fault storage_fault[SHARDS_MAX];
    atomic_uint activity[SHARDS_MAX]; /* enum background_activity */
    struct shard_start start[SHARDS_MAX];
    unsigned n_started;
    bool refused;
    struct reactor_call stop[SHARDS_MAX];
    unsigned n_stopped;
    void (*stopped)(void *user);
    void *stopped_user;
    uint32_t n_calls; /* The number of calls that have not returned. */
};

struct replica_stats {
    uint64_t accepts, reads, catchup_entries, served_entries, repaired, blocks_served, lost_blocks;
    /* The large reads of data for this host's front end, and those that needed no copy. */
    uint64_t large_local_reads, shared_reads;
    uint64_t bytes_resynced; /* The bytes of data blocks that resyncs have received. */
    struct traffic traffic;
    uint64_t timed_writes;  /* The writes that TRAFFIC_WRITE_US includes. */
    unsigned space_queries; /* The running queries for the space of snapshots. */
    struct why last_error;  /* The last disk error. */
    uint64_t last_error_ns;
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
    uint64_t started_ns;
    int pid;
    struct drive drive;
    struct volatility volatility;
    void (*save_class)(const char *name);
    struct replica_callbacks cb;
    struct store *store;
    struct server server;
    struct peers peers;
    struct sharing sharing;
    struct pace pace;
    uint64_t urgent_resync_ns; /* When a resync that restores redundancy last got blocks. */
    struct replica_stats stats;
    bool storage_lost; /* The files of this shard or of another shard are gone. */

    bool closing, store_closed;
    uint32_t n_operations; /* Closing waits for them. */
    void (*closed)(void *user);
    void *closed_user;

    /* Each module above defines and allocates its own state. */
    struct shard_groups *groups;
    struct streams *streams;
    struct shard_inventory *inventory;
    struct catchups *catchups;
    struct shard_repairs *repairs;
    struct scrub *scrub;
    struct verifier *verifier;
    struct backlogs *backlogs;
    struct shard_reads *reads;
    struct transfers *transfers;
    struct storage_watch *storage;
    struct stamp_checks *stamps;
    struct proof_rounds *proof;
    struct level_note *level;
};

static inline uint64_t shards_next_pass(struct shards *sh)
{
    return atomic_fetch_add(&sh->last_pass, 1) + 1;
}

/*
 * Runs there() in the loop of `shard`, and later back() in the first shard's loop. Call it in the
 * first shard's loop. If both shards share a reactor, the callbacks are called directly.
 */
void shard_call(struct shards *sh, struct reactor_call *c, unsigned shard, reactor_call_fn *there,
                reactor_call_fn *back);

/* These enclose an operation that delays the close. The second may call r->closed. */
void replica_begin_operation(struct replica *r);
void replica_end_operation(struct replica *r);
/* Applies the cluster's bounds of the resync rate to r->pace. */
void replica_take_settings(struct replica *r, struct cluster_settings s);
/* Applies changed addresses and settings. It is cheap if the address book has not changed. */
void replica_follow_book(struct replica *r);

#endif
