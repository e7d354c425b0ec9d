/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A guest is an NBD client that behaves like a virtual machine or the kernel's driver. It abandons
 * a slow connection, repeats the unanswered requests on a new one, and then writes again. Both
 * modes of the simulator use it to check the guarantee of docs/internals/failover.md.
 *
 * A guest is the only writer of its blocks, and has at most one operation on each. A write and its
 * repetitions are one operation, which ends with the reply. The run fails if:
 * - A read does not return the last answered write.
 * - A write takes effect after its reply, or after the reply to a later write of its block.
 * - A front end disconnects the guest, or answers with an error, without a reason.
 */
#ifndef QBD_TESTS_SIM_WORKLOAD_GUEST_H
#define QBD_TESTS_SIM_WORKLOAD_GUEST_H

#include "tests/sim/faults/rng.h"
#include "tests/sim/workload/nbd_client.h"
#include "tests/sim/world/simio.h"

#define GUEST_BLOCKS 4u

struct guest;

/* The owner numbers the front ends that a guest may use. */
struct guest_handler {
    const char *(*address)(const struct guest *g, unsigned frontend);
    /* The front end must keep a connection for as long as this number is unchanged and not 0. */
    uint64_t (*generation)(const struct guest *g, unsigned frontend);
    void (*tell)(const struct guest *g, const char *text);
    void (*fail)(const struct guest *g, const char *text);
};

struct guest_connection {
    struct nbd_client nbd;
    unsigned frontend;
    uint64_t generation;
    bool was_ready;
};

struct guest_block {
    struct nbd_io io;
    bool is_busy, is_sent;
    bool is_verified; /* It was read after its last write. */
    /* The checksums of the last write, and of an unanswered write that it has replaced. */
    uint32_t crc, replaced_crc;
    uint8_t data[BLOCK_SIZE];
};

struct guest {
    /* The owner sets these fields before guest_start(). */
    const struct guest_handler *handler;
    void *user;
    char host[16];
    char export_name[96];
    bool is_local; /* It uses unix sockets. Otherwise it asks for +single. */
    unsigned n_frontends;
    uint64_t first_block;
    uint32_t trim_bytes; /* The length of the trims that end with its first block. */
    bool may_be_coded;   /* It then writes zeroes instead, because a trim needs whole stripes. */
    uint64_t think_ns;   /* The longest pause between two steps. */
    uint64_t lease_ns;
    struct fault_rng rng;
    /* The owner may read these fields. */
    struct guest_connection *active;
    uint64_t n_writes, n_reads; /* Those that were answered. */
    /* The remaining fields are private. */
    struct guest_connection connection[2];
    struct guest_block block[GUEST_BLOCKS];
    struct timer timer;
    uint64_t deadline_ns; /* It abandons the connection then. 0 if it does not wait. */
    uint64_t last_write;  /* After the faults, it writes until n_writes reaches this number. */
    bool is_calm, is_stopped, is_pinned;
    unsigned pinned_to;
};

void guest_start(struct guest *g, struct sim_world *w);
/* Tells the guest that a write or a trim of any block has taken effect. */
void guest_note_effect(struct guest *g, uint64_t block, uint32_t crc);
/* Returns the flow to its front end, or 0. */
uint32_t guest_flow(const struct guest *g);
/* The guest abandons its connection, and then waits at this front end until guest_unpin(). */
void guest_pin(struct guest *g, unsigned frontend);
void guest_unpin(struct guest *g);
/* After the faults, the guest makes n_writes more writes, verifies its blocks and stays connected.
 * From now on, a local guest never abandons a connection that was admitted. */
void guest_finish(struct guest *g, unsigned n_writes);
bool guest_has_finished(const struct guest *g);
/* Migrates a local guest that has finished. */
void guest_migrate(struct guest *g, unsigned frontend);
void guest_stop(struct guest *g);

#endif
