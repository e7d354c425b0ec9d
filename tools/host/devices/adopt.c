/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See adopt.h.
 *
 * Invariants:
 * - A device is read or changed only if the process that has attached it has connected to a socket
 *   of this host.
 * - It is open from the check of its mark to the last change, so no other device can get its
 * number.
 */
#include "tools/host/devices/adopt.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/device_state.h"
#include "base/log/log.h"
#include "base/util/thread.h"
#include "tools/device/driver/scheduler.h"
#include "tools/device/stock.h"
#include "tools/host/devices/device.h"

#define POLL_MS 20u
#define PROOF_BLOCKS_MAX 16u
#define PROOF_ATTEMPTS 3u /* The kernel may merge the read with another one. */

enum outcome { ADOPTED, NOT_THIS_SOCKET, IMPOSSIBLE, UNDECIDED };

struct adoption {
    const struct cluster_handle *cluster;
    struct host_frontend frontend;
    struct nbd_driver driver;
    struct attachment device; /* With the volume and the socket that are being tried. */
    int fd;                   /* The open device, or -1. */
    struct why why;
};

static enum outcome fail(struct adoption *a, enum outcome outcome, const char *reason)
{
    why_set(&a->why, "%s", reason);
    return outcome;
}

/* The read has its own thread, because its reply waits while the volume is unavailable. There is
 * one read at a time, and it may outlive the adoption. */
static struct {
    int fd;
    uint64_t offset, length;
    _Atomic bool has_ended;
    _Alignas(BLOCK_SIZE) char data[PROOF_BLOCKS_MAX * BLOCK_SIZE];
} proof;

/* A read of a lost block fails, and is a proof all the same. */
static void *read_proof(void *unused)
{
    (void)!pread(proof.fd, proof.data, proof.length, (off_t)proof.offset);
    proof.has_ended = true;
    return NULL;
}

/* Reads random blocks of the device. Returns true as soon as the front end has seen that read. */
static bool prove_once(struct adoption *a)
{
    uint64_t n_blocks = nbd_device_size_bytes(a->device.index) / BLOCK_SIZE;
    uint64_t n_read = 1 + arc4random_uniform((uint32_t)min_u64(PROOF_BLOCKS_MAX, n_blocks));
    uint64_t first = arc4random_uniform((uint32_t)min_u64(n_blocks - n_read + 1, UINT32_MAX));
    proof.fd = a->fd;
    proof.offset = first * BLOCK_SIZE;
    proof.length = n_read * BLOCK_SIZE;
    proof.has_ended = false;

    struct socket_state state;
    if (attachment_expect_read(&a->frontend, &a->device, proof.offset, proof.length, &state,
                               &a->why) < 0 ||
        thread_start(read_proof, NULL) < 0)
        return false;

    for (bool is_last = false; !is_last; clock_sleep_ms(POLL_MS)) {
        is_last = proof.has_ended;
        if (attachment_sync(&a->frontend, &a->device, &state, &a->why) == 0 && state.has_place)
            return true;
    }
    return false;
}

static bool prove(struct adoption *a)
{
    for (unsigned i = 0; i < PROOF_ATTEMPTS; i++)
        if (prove_once(a))
            return true;
    return false;
}

/* Makes the requests of a proven device wait for a new connection, instead of failing. */
static enum outcome take_over(struct adoption *a)
{
    struct nbd_setup setup;
    device_describe(a->cluster, &a->device, &setup);
    int rc = nbd_driver_set_limits(&a->driver, &setup);
    if (rc < 0)
        return fail(a, IMPOSSIBLE, strerror(-rc));
    return stock_commit(&a->device, &a->why) < 0 ? UNDECIDED : ADOPTED;
}

/* The process that has attached the device has connected to the socket. */
static enum outcome adopt_candidate(struct adoption *a, const struct socket_state *socket)
{
    uint32_t index = a->device.index;
    (void)!scheduler_remove(index); /* The worker reports a failure. */

    if (socket->candidates > 1 || nbd_device_has_several_connections(index))
        return fail(a, IMPOSSIBLE, "it has several connections; connect it without -C");

    if (a->fd < 0)
        a->fd = open(attachment_device(&a->device).s, O_RDONLY | O_DIRECT | O_CLOEXEC);
    if (a->fd < 0)
        return fail(a, UNDECIDED, strerror(errno));
    if (!device_mark_is_current(a->device.mark))
        return NOT_THIS_SOCKET;
    if (nbd_driver_is_disabled(&a->driver, index))
        return fail(a, IMPOSSIBLE, "it is disconnected, or was connected with -nonetlink");

    /* The record comes first, because the front end reports a proven device as kept. */
    if (stock_prepare(a->cluster, &a->device, &a->why) < 0)
        return UNDECIDED;
    if (!socket->knows_marks && handover_reserve_place(&a->frontend, &a->device, &a->why) < 0)
        return UNDECIDED;
    if (socket->knows_marks && !socket->has_place && !prove(a))
        return fail(a, UNDECIDED, "the front end has not seen a read of the device");
    return take_over(a);
}

static enum outcome try_socket(struct adoption *a)
{
    struct socket_state socket;
    if (attachment_expect_read(&a->frontend, &a->device, 0, 0, &socket, &a->why) < 0)
        return UNDECIDED;

    /* A proven device may have lost its record, or its adoption was interrupted. */
    bool is_candidate = socket.knows_marks
                            ? socket.candidates > 0 || socket.has_place
                            : socket.clients > 0 && handover_is_proven(&a->frontend, &a->device);
    if (!is_candidate)
        return NOT_THIS_SOCKET;

    enum outcome outcome = adopt_candidate(a, &socket);
    if (outcome == ADOPTED)
        log_info("adopted %s, which another NBD client has connected to volume %s",
                 attachment_device(&a->device).s, a->device.volume);
    else if (outcome != NOT_THIS_SOCKET)
        log_warning("cannot keep %s connected to volume %s, so it fails when the front end "
                    "restarts: %s",
                    attachment_device(&a->device).s, a->device.volume, a->why.text);
    return outcome;
}

/* The handshake of a device precedes its attachment, so a socket that does not know the device's
 * process now never will. */
bool adopt_device(const struct cluster_handle *c, uint32_t index, uint64_t mark)
{
    struct adoption a = {.cluster = c, .fd = -1};
    struct attachment *all;
    size_t n;
    if (frontend_find(c, &a.frontend, &a.why) < 0 || nbd_driver_open(&a.driver, &a.why) < 0)
        return false;

    bool has_all_records = attachment_list(c, &all, &n, &a.why) == 0;
    enum outcome outcome = NOT_THIS_SOCKET;
    for (size_t i = 0; i < n && outcome == NOT_THIS_SOCKET; i++) {
        if (all[i].index != ATTACHMENT_NO_DEVICE || !all[i].socket[0])
            continue;
        a.device = all[i];
        a.device.index = index;
        a.device.mark = mark;
        outcome = try_socket(&a);
    }

    free(all);
    file_close(&a.fd);
    nbd_driver_close(&a.driver);
    return outcome == NOT_THIS_SOCKET ? has_all_records : outcome != UNDECIDED;
}
