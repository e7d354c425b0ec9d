/* SPDX-License-Identifier: Apache-2.0 */
/* A whole replica with its server, acceptors and store on simulated disks. A probe is a connection
 * on which a test plays a tool, a front end or another replica. */
#ifndef QBD_TESTS_LIB_REPLICA_REPLICA_HARNESS_H
#define QBD_TESTS_LIB_REPLICA_REPLICA_HARNESS_H

#include <stdio.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "replica/group/group.h"
#include "replica/shards.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define RR_REPLICAS 3
#define RR_GROUP 5
#define RR_GROUPS 64u /* the default limit of a shard */
#define RR_BLOCKS 4096u
#define RR_GOT_MAX 2048u
#define RR_THREADS 2u /* of a replica of several shards */

struct rr;

/* A message as it came, with its own copies of what it points to. */
struct rr_got {
    struct msg m;
    struct entry *entry; /* VALUE, CATCHUP_ENTRY */
    char *json;          /* STATUS_REPLY, with a NUL */
    uint8_t *data;       /* DATA, BLOCKS_REPLY: the payload */
    void *body;          /* INVENTORY_REPLY, FOUND, TABLE_REPLY: the message points to it */
    uint32_t data_len, crc[ENTRY_MAX_BLOCKS];
    struct status_extent extent[8]; /* BLOCK_STATUS_REPLY: the first ones */
    uint64_t zero[ENTRY_MAX_BLOCKS / 64], bad[ENTRY_MAX_BLOCKS / 64], lost[ENTRY_MAX_BLOCKS / 64];
    uint64_t never[ENTRY_MAX_BLOCKS / 64];
};

struct rr_probe {
    struct rr *rr;
    struct wire_peer peer;
    bool open, closed;
    enum node_role role;
    int err;
    uint16_t link;    /* rr_say() sends on this link. */
    uint64_t group;   /* what it talks about; 0: RR_GROUP */
    char reason[256]; /* of the end, when the replica broke the protocol */
    struct rr_got *got;
    unsigned n_got, next; /* next: not yet taken by rr_take */
    /* as a source: called for each message after the greeting */
    void (*serve)(struct rr_probe *p, const struct msg *m);
    unsigned index;
    struct rr_probe *next_probe;
};

struct rr {
    struct sim_world *world;
    struct uuid cluster;
    struct book *book;
    struct node disk[RR_REPLICAS];   /* The first is that of the replica. */
    struct uuid member[RR_REPLICAS]; /* The identity of each member on those disks. */
    struct sim_dir *dir;
    struct sim_disk *superblock, *wal, *meta;
    struct superblock sb;
    struct sim_reactor *sim, *others; /* the replica's process, and everybody else's */
    struct reactor *r;
    struct replica *replica; /* the first shard */
    unsigned n_shards;       /* set it before the first rr_start(); 0: one */
    struct sim_reactor *thread[RR_THREADS];
    struct shards shards;
    struct store_options options;
    uint64_t wal_bytes, capacity_bytes;
    uint32_t group_pages;
    uint64_t scrub_bytes_per_s, scrub_interval_ns; /* 0: no scrub in the background */
    const char *listen;                            /* the replica's, when not the book's */
    bool formatted, ready, closed;
    int ready_err, fatal;
    char why[256], fatal_what[128];
    struct rr_probe *probes;
    struct listener *source[RR_REPLICAS];
    void (*serve[RR_REPLICAS])(struct rr_probe *p,
                               const struct msg *m); /* of fake replicas; NULL: the greeting only */
    struct uuid source_identity[RR_REPLICAS];
    uint32_t source_shards[RR_REPLICAS];
    struct rr_probe *last_source;
    unsigned n_source_connects;
};

struct rr *rr_new(uint64_t seed);
struct rr *rr_begin(uint64_t seed); /* Also starts the replica. */
void rr_free(struct rr *rr);
/* Starts the process; returns on_ready's error. */
int rr_start(struct rr *rr);
void rr_start_ok(struct rr *rr);
void rr_stop(struct rr *rr); /* in order */
void rr_crash(struct rr *rr, enum sim_crash how);
void rr_run(struct rr *rr, uint64_t ns);
struct replica_group *rr_group(struct rr *rr); /* whichever shard has it */
/* Returns the replica's status as JSON text. The caller frees it. */
char *rr_status(struct rr *rr);
bool rr_status_has(struct rr *rr, const char *text);

/* Connects; rr_greet says HELLO as this role and waits for the answer. */
struct rr_probe *rr_connect(struct rr *rr);
struct rr_probe *rr_greet(struct rr *rr, enum node_role role);
/* target and group are filled in. */
void rr_say(struct rr_probe *p, struct msg m);
/* Sends a BLOCKS that asks for the data of all blocks in the range. */
void rr_ask_blocks(struct rr_probe *p, uint64_t cookie, uint64_t block, uint32_t nblocks,
                   struct log_pos at);
/* Runs until a message of this type comes (others are skipped), at most 30 s of simulated time. */
struct rr_got *rr_take(struct rr_probe *p, enum msg_type type);
/* Runs until the connection is gone; a REFUSED with this text came before. */
void rr_refused(struct rr_probe *p, const char *text);

/* As a proposer does it: the group of the three replicas, a promise, a stream from slot `at`,
 * entries. */
void rr_create(struct rr *rr, struct rr_probe *p);
/* Unless `p` is a manager, both functions send CREATE on a connection of their own. */
void rr_create_with(struct rr_probe *p, const struct membership *members);
struct membership rr_founders(const struct rr *rr);
void rr_prepare(struct rr_probe *p, uint64_t counter, uint64_t lease_ns);
void rr_open(struct rr_probe *p, uint64_t counter, struct log_pos at);
/* Creates the group, gets a promise, and opens a stream at slot 0. */
void rr_create_stream(struct rr_probe *p, uint64_t counter, uint64_t lease_ns);
struct ballot rr_ballot(uint64_t counter);
/* Returns a write whose bytes are all `fill`. */
struct entry *rr_entry(struct rr *rr, uint64_t slot, uint64_t counter, uint64_t block,
                       uint32_t nblocks, uint8_t fill);
/* Returns an entry without a payload, at block 0. */
struct entry *rr_bare_entry(struct rr *rr, uint64_t slot, uint64_t counter, enum entry_kind kind,
                            uint32_t nblocks);
/* Runs until the slot is acknowledged, and returns the credits of that answer. */
struct credits rr_accepted(struct rr_probe *p, uint64_t slot);
void rr_accept(struct rr_probe *p, uint64_t counter, struct entry *e,
               uint64_t commit); /* takes the reference */
void rr_beat(struct rr_probe *p, uint64_t counter, uint64_t commit);
/* Runs until the replica has applied it. */
void rr_applied(struct rr *rr, uint64_t slot);
/* Sends a command for the member of RR_GROUP. */
void rr_command(struct rr_probe *p, enum member_verb verb);
/* Drops RR_GROUP as a manager, and waits for the reply. */
void rr_drop(struct rr *rr);
/* Lets the background work finish, and checks that the replica has no group and uses no space. */
void rr_expect_nothing_left(struct rr *rr);
/* A fake replica listens under that index of rr.disk (1, 2). */
void rr_source(struct rr *rr, unsigned i, void (*serve)(struct rr_probe *p, const struct msg *m));

/* On disk, the two blocks that are all `fill` rot. */
void rr_rot(struct rr *rr, uint8_t fill);
/* ... or where they stand in the log. */
void rr_rot_log(struct rr *rr, uint8_t fill);

#endif
