/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See closer.h. A write is interrupted only while the socket is full, and a kernel thread then
 * sends the rest. On a crowded processor, that thread can be silent for a long time. The closer
 * therefore follows the requests that it discards, and ends the connection between two of them.
 *
 * The server may have ended in the middle of a write, so the closer first has to search for a
 * header. Data that looks like a header can mislead it. That changes only how long it waits.
 */
#include "tools/device/driver/closer.h"

#include <endian.h>
#include <errno.h>
#include <poll.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/child.h"
#include "tools/device/driver/netlink.h"

#define FULL_BYTES (32u << 10) /* A full socket holds more, even in the smallest pieces. */
#define SECTOR_BYTES 512u
/* The wait has many steps, so that it does not expire while the whole host stands still. */
#define STEP_MS 10u

/* Large writes fill the socket, and could be interrupted just before the end. They cease when the
 * device's queue is full, because no request gets a reply. */
#define WAIT_BETWEEN_REQUESTS_MS 250u
/* The lost requests wait for their timer of 3 s anyway. */
#define WAIT_WITHOUT_HEADER_MS 2000u
/* The rest of a real request always arrives. This limit is for data that looks like a header. */
#define WAIT_INSIDE_REQUEST_MS 30000u

/* ---- the position in the stream ---- */

static bool is_request(const struct nbd_request_header *header)
{
    return be32toh(header->magic) == NBD_REQUEST_MAGIC &&
           be16toh(header->type) <= NBD_CMD_WRITE_ZEROES &&
           be64toh(header->offset) % SECTOR_BYTES == 0 &&
           be32toh(header->length) % SECTOR_BYTES == 0;
}

static void take_header_byte(struct closer_position *position, uint8_t byte)
{
    uint8_t *header = (uint8_t *)&position->header;
    header[position->header_bytes++] = byte;
    if (position->header_bytes < sizeof position->header)
        return;

    position->is_known = is_request(&position->header);
    if (!position->is_known) {
        /* The search continues one byte later. */
        memmove(header, header + 1, --position->header_bytes);
        return;
    }

    position->header_bytes = 0;
    if (be16toh(position->header.type) == NBD_CMD_WRITE)
        position->missing_data_bytes = be32toh(position->header.length);
}

void closer_advance(struct closer_position *position, const uint8_t *bytes, size_t n_bytes)
{
    for (size_t at = 0; at < n_bytes;) {
        uint32_t data_bytes = (uint32_t)min_u64(position->missing_data_bytes, n_bytes - at);
        position->missing_data_bytes -= data_bytes;
        at += data_bytes;

        if (at < n_bytes)
            take_header_byte(position, bytes[at++]);
    }
}

unsigned closer_wait_ms(const struct closer_position *position)
{
    if (!position->is_known)
        return WAIT_WITHOUT_HEADER_MS;

    bool is_inside_request = position->header_bytes > 0 || position->missing_data_bytes > 0;
    return is_inside_request ? WAIT_INSIDE_REQUEST_MS : WAIT_BETWEEN_REQUESTS_MS;
}

/* ---- ending the connection ---- */

static bool has_input(int fd, unsigned timeout_ms)
{
    return poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, (int)timeout_ms) != 0;
}

/* Reads and drops requests until the connection ends, or until it is safe to end it. */
static void discard_requests(int fd)
{
    struct closer_position position = {0};
    uint8_t discarded[FULL_BYTES];
    uint64_t step_end_ms = 0;
    unsigned waited_ms = 0; /* The time since the socket was last nearly full. */

    for (;;) {
        ssize_t n = recv(fd, discarded, sizeof discarded, MSG_DONTWAIT);
        bool is_empty = n < 0 && errno == EAGAIN;
        if (n <= 0 && !is_empty)
            return;
        if (is_empty && waited_ms > closer_wait_ms(&position))
            return;

        if (n > 0)
            closer_advance(&position, discarded, (size_t)n);

        if (n == sizeof discarded) {
            waited_ms = 0;
        } else if (!has_input(fd, STEP_MS) || clock_now_ms() >= step_end_ms) {
            waited_ms += STEP_MS;
            step_end_ms = clock_now_ms() + STEP_MS;
        }
    }
}

void closer_end_connection(int fd, uint32_t index)
{
    /* An idle device does not wait, because a request that arrives meanwhile waits for its timer.
     */
    if (nbd_device_work(index).under_way > 0 || has_input(fd, 0))
        discard_requests(fd);
    shutdown(fd, SHUT_RDWR);
}

static _Noreturn void run_closer(int fd, int notice, uint32_t index)
{
    prctl(PR_SET_NAME, "qbd-closer");
    while (poll(&(struct pollfd){.fd = notice}, 1, -1) <= 0)
        ;
    closer_end_connection(fd, index);
    _exit(0);
}

/* The closer is a grandchild, so that the caller need not wait for it. */
int closer_start(int fd, int notice, uint32_t index)
{
    int status;
    pid_t child = child_fork((struct child_setup){.fd = {fd, notice, CHILD_DEV_NULL}, .n_fds = 3});
    if (child == 0) {
        signal(SIGTERM, SIG_DFL);
        pid_t closer = fork();
        if (closer == 0)
            run_closer(0, 1, index);
        _exit(closer < 0 ? errno : 0);
    }

    if (child < 0)
        return -errno;
    child_wait(child, CHILD_NO_TIMEOUT, &status);
    return WIFEXITED(status) ? -WEXITSTATUS(status) : -EINTR;
}
