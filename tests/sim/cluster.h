/* SPDX-License-Identifier: Apache-2.0 */
/* A whole cluster in one world: replicas with their disks, front ends, faults. The object code is
 * the daemons'; only main() and the kernel are missing.
 *
 * What always holds: the first SIM_REPLICAS nodes found the group. The others are spares: machines
 * without a disk until somebody puts one in. A disk that is formatted has an identity that no other
 * disk ever had. All processes share one address book. */
#ifndef QBD_TESTS_SIM_CLUSTER_H
#define QBD_TESTS_SIM_CLUSTER_H

#include "base/rpc/book.h"
#include "nbdserver/service/threads.h"
#include "replica/shards.h"
#include "tests/sim/world/simio.h"

#define SIM_REPLICAS 3 /* found the group */
#define SIM_NODES 5    /* with spares */
#define SIM_FRONTENDS 2
#define SIM_PROPOSERS \
    3 /* with the one that an operator's tool starts for a volume that nobody has */
#define SIM_GROUP 1
#define STORAGE_NOTICED_NS \
    (3 * NS_PER_S) /* a replica may vote for this long after its storage has gone */
#define SIM_KIB (UINT64_C(1) << 10)
#define SIM_MIB (UINT64_C(1) << 20)

struct cluster;

/* How large a cluster is: small ones reach in little work what large ones need much for (a lap of
 * the WAL, a checkpoint, a log that no longer reaches back). */
struct cluster_sizes {
    uint64_t volume_bytes, wal_bytes, extent_bytes;
    uint64_t unused_bytes; /* No client writes data to so many bytes at the volume's start. */
    uint64_t capacity_bytes[SIM_NODES]; /* The limit for the extents of each shard, or 0. */
    uint64_t host_bytes[SIM_NODES];     /* The space for extents in the host's file system, or 0. */
    bool two_index_pages;   /* meta is so large that its rows are in a second index page. */
    uint64_t created_bytes; /* the volume's size at first; 0: volume_bytes, which it may grow to */
    uint64_t overlay_bytes, map_cache_bytes, checkpoint_idle_ns; /* store_options */
    uint64_t retain_bytes, inflight_bytes;                       /* of front ends */
    uint64_t scrub_bytes_per_s, scrub_interval_ns;               /* 0: replicas do not scrub */
    uint64_t resync_ceiling_bytes_per_s;                         /* 0: the daemon's own */
    uint32_t lease_ms;                                           /* 0: drawn */
    /* front ends and replicas have two reactors, and the volume is the second's; but on a disk that
     * came later */
    bool threads;
    bool forwards; /* A standby finds the holder in the book, and forwards requests to it. */
    bool spares;   /* there are SIM_NODES machines, and voters may change */
};

/* One replica's host: its directory and disks live on, processes come and go. */
struct machine {
    struct cluster *cluster;
    unsigned index;
    char host[16];
    struct sim_dir *dir;         /* of the shard that has the group, and the superblock */
    struct sim_dir *idle_dir;    /* of the other one, where there are two */
    struct sim_reactor *reactor; /* of the shard that has the group; NULL: down */
    struct replica *replica;     /* that shard */
    unsigned shard;              /* its number */
    struct shards shards;
    bool ready, paused;
    bool formatting; /* its reactor makes a data directory anew */
    bool replaced;  /* its disk is a new one since the group was founded, and nobody has asked it to
                       take part */
    bool absent;    /* it has no disk */
    unsigned disks; /* it has had so many */
    struct uuid identity; /* of the one that it has */
    struct uuid member;   /* The identity of that disk's member of the group, present or future. */
    unsigned members;     /* The number of member identities that were drawn. */
    char name[16], address[32];
    bool refused;   /* it does not serve with this disk any more */
    bool went_back; /* It has failed the check of a stamp, and is `refused` as well. */
    bool io_failed; /* some operation on its disks failed: it may have set slabs aside for good */
    uint64_t storage_gone_ns; /* since when its process has been running without its storage; 0: the
                                 storage is there */
    bool restart_planned;
    unsigned starts;
};

struct frontend {
    struct cluster *cluster;
    unsigned index;
    char host[16];
    struct uuid identity;
    char nbd_address[32], local_address[32], status_address[32];
    struct sim_reactor *reactor;       /* NULL: down */
    struct sim_reactor *first_reactor; /* of the process */
    struct service *service;           /* that has the volume, on `reactor` */
    struct service *first_service; /* that accepts clients and operators: the same, or on another
                                      reactor of the process */
    struct thread_pool pool;       /* of both */
    struct volume *volume;         /* the service's */
    bool kept_down;                /* an operator does not want it to run */
    unsigned starts;
    unsigned fenced;  /* times, of all its processes */
    uint32_t session; /* 0: not attached since its start or fencing */
    bool paused;
    bool draining; /* it was told to stop */
    bool restart_planned;
};

struct cluster {
    struct sim_world *world;
    uint64_t seed;
    struct uuid id;
    struct book *book;
    uint32_t lease_ms;
    struct membership hint; /* Front ends start with it. It may be outdated. */
    struct machine node[SIM_NODES];
    unsigned n_nodes;
    struct frontend frontend[SIM_PROPOSERS];
    struct membership members; /* as the chosen log has it: the checkers keep it */
    struct membership founders;
    uint64_t said_done; /* The slot of the membership after the last finished move. */
    uint32_t n_sessions;
    struct cluster_sizes sizes;
    struct meta_geometry geometry;
    bool beyond; /* damage may hit more than a minority: replicas may forget what they acknowledged,
                    and then differ */
    const char *broken; /* what must not happen, happened */
    char broken_text[512];
    /* of front ends */
    struct {
        uint64_t arena_bytes, payload_bytes, unsent_bytes, attach_wait_ns;
        uint32_t in_flight;
    } limits;
    uint64_t fail_after_ns;  /* without a majority requests fail after this; 0: they wait */
    struct frontend *forced; /* an operator swears that no other front end runs, until then */
    uint64_t forced_until_ns;
    /* called when a session of this number begins to serve, ended (fenced, stopped or dead), when a
     * front end that was told to stop has */
    void (*on_session)(void *user, uint32_t session, const struct ballot *ballot);
    void (*on_session_ended)(void *user, uint32_t session);
    /* called within the iteration in which a front end first sends new voters */
    void (*on_voters_proposed)(void *user, const char *host);
    void (*on_frontend_stopped)(void *user, struct frontend *f);
    /* A replica ended by itself, at its start (refused) or later. True: that was to be expected,
     * and is taken care of. */
    bool (*on_node_failed)(void *user, struct machine *n, bool refused, int err, const char *what);
    /* Returns true if a fault may have removed durable state from the disk. */
    bool (*may_have_forgotten)(void *user, const struct machine *n);
    void *user;
    /* how often what was done */
    struct {
        uint64_t kills, power_cuts, restarts, frontend_kills, frontend_stops, fenced, attached,
            pauses, cuts, resets, rot, fatal;
    } count;
};

/* Formats the disks, starts the replicas, creates the group, starts the front ends. */
struct cluster *cluster_new(struct sim_world *w, uint64_t seed, const struct cluster_sizes *sizes);
void cluster_free(struct cluster *c);

/* Gives the file system of the replica's host its normal size. */
void cluster_reset_room(struct machine *n);
void cluster_start_node(struct machine *n);
void cluster_crash_node(struct machine *n, enum sim_crash how);
/* Ends the fault of tests/sim/faults/storage.c. A crash does so too: the operator brings the files
 * back before the next start. */
void cluster_restore_storage(struct machine *n);
/* The disk is lost: the replica's process ends. */
void cluster_lose_disk(struct machine *n);
/* A machine without a disk gets one: formatted under a new identity, then its replica starts. */
void cluster_new_disk(struct machine *n);
/* Draws the identity for the next member on the machine's disk. */
void cluster_draw_member(struct machine *n);
/* In these voters a replica with this disk has a vote. */
bool cluster_votes(const struct membership *m, const struct machine *n);
struct machine *cluster_node_of(struct cluster *c,
                                const struct uuid *identity); /* NULL: that member is gone */
/* A majority has usable disks, and one of them is complete. */
bool cluster_can_recover(struct cluster *c);
void cluster_start_frontend(struct frontend *f);
void cluster_crash_frontend(struct frontend *f, enum sim_crash how);
/* As SIGTERM: it drains, releases the volume and ends by itself. */
void cluster_stop_frontend(struct frontend *f);
void cluster_fail(struct cluster *c, const char *fmt, ...) PRINTF_LIKE(2, 3);
uint64_t cluster_created_bytes(const struct cluster *c);
/* A front end that serves now, or NULL. Starts looking at a random one. */
struct frontend *cluster_serving(struct cluster *c, uint64_t random);
/* All replicas up, complete, and applied to the same slot; but for those whose disks are lost. */
bool cluster_is_level(struct cluster *c);
/* Where each replica stands, for a message. */
void cluster_describe(struct cluster *c, char *to, size_t cap);
/* Reads blocks of a replica, which repairs them if they are damaged. Returns NULL, or what failed.
 * *ret has their checksums but no data, and is valid until the next call. */
const char *cluster_read(struct machine *n, const struct store_read *what,
                         const struct store_read **ret);
/* NULL, or how two replicas at equal slots differ (reads every block of each). */
const char *cluster_compare_replicas(struct cluster *c);

#endif
