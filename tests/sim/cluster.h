/* SPDX-License-Identifier: Apache-2.0 */
/* The simulated daemons of a cluster. They run the product's code, and this module takes the place
 * of their main() functions. Each formatted disk gets an identity that no other disk ever had.
 *
 * Without managers, the first SIM_REPLICAS machines found the group SIM_GROUP, the others start
 * without a disk, and all processes share one address book. A managed cluster starts empty, and
 * managed/daemons.c gives each daemon its own book and address. */
#ifndef QBD_TESTS_SIM_CLUSTER_H
#define QBD_TESTS_SIM_CLUSTER_H

#include "base/rpc/book.h"
#include "manager/config/copy_store.h"
#include "nbdserver/service/threads.h"
#include "tests/sim/daemon.h"

#define SIM_REPLICAS 3 /* The initial voters. */
#define SIM_NODES 5    /* with spares */
#define SIM_FRONTENDS 2
#define SIM_PROPOSERS 3     /* The last one is a tool that opens an unused volume. */
#define SIM_NODES_MAX 9     /* In a managed cluster. */
#define SIM_PROPOSERS_MAX 6 /* Front ends and managers. */
#define SIM_SHARDS 2
#define SIM_GROUP 1
#define SIM_GROUPS_MAX 9 /* Of a volume. Their ids are below its own plus 12. */
#define SIM_SPANS 3
#define STORAGE_NOTICED_NS \
    (3 * NS_PER_S) /* a replica may vote for this long after its storage has gone */
#define SIM_KIB (UINT64_C(1) << 10)
#define SIM_MIB (UINT64_C(1) << 20)

struct cluster;

/* The spans of a volume at its largest size. Without any, the volume has one group. */
struct span_plan {
    struct span span[SIM_SPANS];
};

/* Adds spans to the membership's label until they cover its size. */
void span_plan_apply(const struct span_plan *plan, struct membership *m);

/* The sizes of a cluster. With small sizes, little work wraps the WAL, causes checkpoints and makes
 * a resync necessary. */
struct cluster_sizes {
    uint64_t volume_bytes, wal_bytes, extent_bytes;
    uint64_t unused_bytes; /* No client writes data to so many bytes at the volume's start. */
    uint64_t capacity_bytes[SIM_NODES_MAX]; /* The limit for the extents of each shard, or 0. */
    uint64_t host_bytes[SIM_NODES_MAX]; /* The space for extents in the host's file system, or 0. */
    bool two_index_pages; /* meta is so large that its rows are in a second index page. */
    /* The initial size of the volume. 0 selects volume_bytes, which is the maximum. */
    uint64_t created_bytes;
    uint64_t overlay_bytes, map_cache_bytes, checkpoint_idle_ns; /* store_options */
    uint64_t retain_bytes, inflight_bytes;                       /* of front ends */
    uint64_t scrub_bytes_per_s, scrub_interval_ns;               /* 0: replicas do not scrub */
    uint64_t resync_ceiling_bytes_per_s;                         /* 0 selects the default. */
    uint64_t further_idle_ns;                                    /* 0 selects the default. */
    uint32_t lease_ms;                                           /* 0: drawn */
    struct span_plan plan;                                       /* Of the first volume. */
    bool threads;          /* Front ends and replicas have two reactors. */
    bool has_local_copies; /* The book puts each front end on the host of a replica. */
    bool managed;
    /* The size of the groups that managers create. With 0, a volume of 64 GiB has one group. */
    uint32_t managed_group_chunks;
    bool forwards; /* A standby finds the holder in the book, and forwards requests to it. */
    bool spares;   /* there are SIM_NODES machines, and voters may change */
    bool has_witness;
    unsigned witness;  /* The index of the founder that is then the witness. */
    bool is_coded;     /* The first volume. */
    bool codes_others; /* Most further volumes are coded. */
};

/* The first volume's size and trims are multiples of this. */
static inline uint64_t sizes_unit_bytes(const struct cluster_sizes *z)
{
    return z->is_coded ? STRIPE_BLOCKS * BLOCK_SIZE : BLOCK_SIZE;
}

static inline bool sizes_are_wide(const struct cluster_sizes *z)
{
    return z->plan.span[0].first_group != 0;
}

/* The files of one shard of a replica. Each shard has a directory of its own. */
struct sim_shard {
    struct cluster *cluster;
    struct machine *node;
    unsigned index;
    struct sim_dir *dir;
};

/* A replica's host, whose files outlast its processes. Its main shard has SIM_GROUP, if that
 * exists, and suffers the faults of the disk. */
struct machine {
    struct cluster *cluster;
    unsigned index;
    char host[16];
    struct sim_dir *dir;       /* of the main shard, and the superblock */
    struct sim_dir *other_dir; /* of the other one, where there are two */
    struct sim_reactor *first_reactor;
    struct sim_reactor *reactor; /* of the main shard; NULL: down */
    struct replica *replica;     /* that shard */
    unsigned shard;              /* its number */
    struct daemon_dirs dirs;
    struct superblock formatted; /* The superblock of its last format. */
    struct shards shards;
    struct sim_shard shard_at[SIM_SHARDS];
    struct book *book;
    bool ready, paused;
    bool formatting;      /* Its reactor is formatting a data directory. */
    bool replaced;        /* It has a new disk, which is not in use yet. */
    bool absent;          /* it has no disk */
    unsigned disks;       /* The number of disks that it has had. */
    struct uuid identity; /* Of its current disk. */
    struct uuid member;   /* The identity of that disk's member of the group, present or future. */
    unsigned members;     /* The number of member identities that were drawn. */
    char name[NAME_MAX_BYTES], address[32];
    bool refused;   /* The replica refuses to start with this disk. */
    bool went_back; /* It has failed the check of a stamp, and is `refused` as well. */
    bool io_failed; /* A disk operation has failed, so the store may have retired slabs. */
    uint64_t storage_gone_ns; /* When the files of the running process disappeared, or 0. */
    unsigned starts;
};

/* A process that can hold a volume: a front end, or a manager, which holds the catalog. */
struct frontend {
    struct cluster *cluster;
    unsigned index;
    char host[16];
    struct uuid identity;
    struct book *book;
    const struct node *manager_node; /* NULL for a front end. */
    struct manager *manager;
    struct copy_store copy_store; /* Of a manager. Its text outlasts a restart. */
    char nbd_address[32], local_address[32], status_address[32];
    char guests_address[32];           /* The unix socket for local guests. */
    struct sim_reactor *reactor;       /* NULL: down */
    struct sim_reactor *first_reactor; /* of the process */
    struct service *service;           /* It has the volume, and runs on `reactor`. */
    /* It accepts connections. With one thread, it equals `service`. */
    struct service *first_service;
    struct thread_pool pool; /* of both */
    struct volume *volume;   /* the service's */
    bool kept_down;          /* an operator does not want it to run */
    unsigned starts;
    unsigned fenced;  /* How often any of its processes was fenced. */
    uint32_t session; /* 0: not attached since its start or fencing */
    bool paused;
    uint64_t stopped_clock_ns; /* Its clock shows this time when the pause ends, unless it is 0. */
    bool draining;             /* it was told to stop */
};

struct cluster {
    struct sim_world *world;
    uint64_t seed;
    struct uuid id;
    struct book *book;
    uint32_t lease_ms;
    struct membership hint; /* Front ends start with it. It may be outdated. */
    struct machine node[SIM_NODES_MAX];
    unsigned n_nodes;
    struct frontend frontend[SIM_PROPOSERS_MAX];
    unsigned n_frontends;
    unsigned n_services; /* The first of them, which are restarted after a crash. */
    /* The group that storms and scenes aim at, and the machines of three of its voters. */
    struct {
        uint64_t group;
        unsigned replica[SIM_REPLICAS];
    } focus;
    struct membership members; /* The chosen membership. The checkers update it. */
    struct membership founders;
    uint64_t finished_move_slot; /* The slot of the membership after the last finished move. */
    const struct models *models; /* The checkers keep them. */
    uint32_t n_sessions;
    struct cluster_sizes sizes;
    struct meta_geometry geometry;
    struct launcher *launcher; /* For the backups of managers. It may be NULL. */
    bool beyond; /* damage may hit more than a minority: replicas may forget what they acknowledged,
                    and then differ */
    const char *broken; /* The first violation, or NULL. */
    char broken_text[512];
    /* of front ends */
    struct {
        uint64_t arena_bytes, payload_bytes, unsent_bytes, attach_wait_ns;
        uint32_t in_flight;
    } limits;
    uint64_t fail_after_ns;  /* without a majority requests fail after this; 0: they wait */
    struct frontend *forced; /* Only this front end may run until forced_until_ns. */
    uint64_t forced_until_ns;
    uint64_t false_leases_until_ns; /* A front end whose clock had stopped may rely on them. */
    /* These hooks are called when a session begins to serve, and when it ends. */
    void (*on_session)(void *user, uint32_t session, const struct ballot *ballot);
    void (*on_session_ended)(void *user, uint32_t session);
    /* called within the iteration in which a front end first sends new voters */
    void (*on_voters_proposed)(void *user, const char *host);
    void (*on_frontend_stopped)(void *user, struct frontend *f);
    /* A replica has exited, at its start if `refused` is set. Returns true if a fault explains
     * it. */
    bool (*on_node_failed)(void *user, struct machine *n, bool refused, int err, const char *what);
    /* Returns true if a fault may have removed durable state from the disk. */
    bool (*may_have_forgotten)(void *user, const struct machine *n);
    /* These hooks are set only in a managed cluster. */
    void (*on_listening)(void *user, const char *host, struct sim_reactor *first);
    void (*on_went_back)(void *user, struct machine *n);
    void (*on_sent)(void *user, const char *host, const struct segment *segs, unsigned n);
    bool (*may_damage)(void *user); /* Returns true if all groups would survive a lost disk. */
    /* Returns false if a user has given the group up. It is NULL without managers. */
    bool (*must_survive)(void *user, uint64_t group);
    void *user;
    /* The counts of events. */
    struct {
        uint64_t restarts, frontend_kills, frontend_stops, fenced, attached;
    } count;
};

static inline unsigned cluster_n_shards(const struct cluster *c)
{
    return c->sizes.threads ? SIM_SHARDS : 1;
}

static inline const struct sim_shard *main_shard(const struct machine *n)
{
    return &n->shard_at[n->shard];
}

static inline const struct sim_shard *machine_shard_of(const struct machine *n, uint64_t group)
{
    return group ? &n->shard_at[shard_of_group(group, cluster_n_shards(n->cluster))]
                 : main_shard(n);
}

/* Returns a cluster whose machines have no disks, and whose front ends do not run. */
struct cluster *cluster_new_empty(struct sim_world *w, uint64_t seed,
                                  const struct cluster_sizes *sizes, unsigned n_nodes,
                                  unsigned n_frontends);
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
/* Destroys the disk, and ends the replica's process. */
void cluster_lose_disk(struct machine *n);
/* Formats a disk with a new identity on a machine without one, and then starts the replica. */
void cluster_new_disk(struct machine *n);
/* Copies all files of a replica. Its process must be down when they are restored. */
struct disk_backup {
    struct sim_dir *shard[SIM_SHARDS];
};
void cluster_back_up(const struct machine *n, struct disk_backup *ret);
void cluster_restore(struct machine *n, const struct disk_backup *backup);
/* Draws the identity for the next member on the machine's disk. */
void cluster_draw_member(struct machine *n);
/* Returns true if the machine's member is a voter. */
bool cluster_votes(const struct membership *m, const struct machine *n);
/* Returns NULL if the member is gone. */
struct machine *cluster_node_of(struct cluster *c, const struct uuid *identity);
void cluster_start_frontend(struct frontend *f);
void cluster_crash_frontend(struct frontend *f, enum sim_crash how);
/* Acts like SIGTERM. The front end drains, releases the volume and exits. */
void cluster_stop_frontend(struct frontend *f);
void cluster_fail(struct cluster *c, const char *fmt, ...) PRINTF_LIKE(2, 3);
uint64_t cluster_created_bytes(const struct cluster *c);
/* Returns the CREATE of the first volume for one of its initial voters. */
struct msg cluster_create_message(const struct cluster *c, unsigned voter);
/* A front end that serves now, or NULL. Starts looking at a random one. */
struct frontend *cluster_serving(struct cluster *c, uint64_t random);
/* Returns true if all replicas that have a disk run, are complete and have applied the same
 * slot. */
bool cluster_is_in_sync(struct cluster *c);
/* Describes the position of each replica, for a message. */
void cluster_describe(struct cluster *c, char *to, size_t cap);
/* Reads blocks of a replica, which repairs them if they are damaged. Returns NULL, or what failed.
 * *ret has their checksums but no data, and is valid until the next call. */
const char *cluster_read(struct machine *n, const struct store_read *what,
                         const struct store_read **ret);
/* NULL, or how two replicas at equal slots differ (reads every block of each). */
const char *cluster_compare_replicas(struct cluster *c);

#endif
