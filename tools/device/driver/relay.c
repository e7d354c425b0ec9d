/* SPDX-License-Identifier: Apache-2.0 */
/* See relay.h. Each direction has a thread, so that a full socket never blocks the other one. */
#include "tools/device/driver/relay.h"

#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "base/util/thread.h"
#include "tools/device/driver/closer.h"
#include "tools/lib/common/command.h"

#define REQUESTS_MAX 256u /* Twice the depth of the driver's queue. */
#define COPY_BYTES (32u << 10)

struct resize_relay {
    int kernel, frontend;
    int notice; /* The pipe to the closer, which acts if the worker is killed. Or -1. */
    uint32_t index;
    _Atomic unsigned n_threads, n_waiting;
    _Atomic uint64_t moved_ms, wanted_offset;
    _Atomic bool is_broken, wants_reply, is_holding;
    pthread_mutex_t replying; /* Its holder may write to the kernel. */
    bool is_torn; /* The kernel has received only a part of a reply. `replying` protects it. */
    struct slot {
        _Atomic bool is_used; /* While it is set, the thread of the replies owns the slot. */
        struct nbd_request_header request;
    } slots[REQUESTS_MAX];
    /* While is_holding is set, the caller's thread owns these fields. */
    struct nbd_simple_reply held;
    void *held_data;
    uint32_t held_bytes;
};

static bool transfer(int fd, void *data, size_t len, bool sends)
{
    for (char *at = data; len > 0;) {
        ssize_t n = sends ? send(fd, at, len, MSG_NOSIGNAL) : recv(fd, at, len, 0);
        if (n < 0 && errno == EINTR)
            continue;
        if (n <= 0)
            return false;
        at += n;
        len -= (size_t)n;
    }
    return true;
}

static bool receive_all(int fd, void *data, size_t len)
{
    return transfer(fd, data, len, false);
}

static bool send_all(int fd, void *data, size_t len)
{
    return transfer(fd, data, len, true);
}

static bool copy(int from, int to, size_t len)
{
    char buffer[COPY_BYTES];
    for (size_t n; len > 0; len -= n) {
        n = min_u64(len, sizeof buffer);
        if (!receive_all(from, buffer, n) || !send_all(to, buffer, n))
            return false;
    }
    return true;
}

static uint32_t length_if(const struct nbd_request_header *r, uint16_t type)
{
    return be16toh(r->type) == type ? be32toh(r->length) : 0;
}

/* Forwards one request, and remembers its header, because a reply does not state its own length.
 * Returns false if the relay is broken. */
static bool pass_request(struct resize_relay *relay)
{
    struct nbd_request_header r;
    if (!receive_all(relay->kernel, &r, sizeof r))
        return false;

    for (struct slot *s = relay->slots; s < relay->slots + REQUESTS_MAX; s++) {
        if (s->is_used)
            continue;

        relay->n_waiting++;
        s->request = r;
        s->is_used = true;
        return send_all(relay->frontend, &r, sizeof r) &&
               copy(relay->kernel, relay->frontend, length_if(&r, NBD_CMD_WRITE));
    }
    return false;
}

/* Passes a reply and its data to the kernel, or keeps them if this is the read to be held. */
static bool deliver(struct resize_relay *relay, const struct nbd_request_header *r,
                    struct nbd_simple_reply *reply)
{
    uint32_t len = reply->error ? 0 : length_if(r, NBD_CMD_READ);
    if (relay->wants_reply && len > 0 && be64toh(r->offset) == relay->wanted_offset) {
        relay->wants_reply = false;
        relay->held = *reply;
        relay->held_bytes = len;
        relay->held_data = must_realloc(relay->held_data, len);
        bool is_complete = receive_all(relay->frontend, relay->held_data, len);
        relay->is_holding = is_complete;
        return is_complete;
    }

    pthread_mutex_lock(&relay->replying);
    bool is_sent =
        send_all(relay->kernel, reply, sizeof *reply) && copy(relay->frontend, relay->kernel, len);
    relay->is_torn = !is_sent;
    pthread_mutex_unlock(&relay->replying);
    return is_sent;
}

static bool pass_reply(struct resize_relay *relay)
{
    struct nbd_simple_reply reply;
    if (!receive_all(relay->frontend, &reply, sizeof reply))
        return false;

    for (struct slot *s = relay->slots; s < relay->slots + REQUESTS_MAX; s++) {
        if (!s->is_used || s->request.cookie != reply.cookie)
            continue;
        if (!deliver(relay, &s->request, &reply))
            return false;

        s->is_used = false;
        relay->moved_ms = clock_now_ms();
        relay->n_waiting--;
        return true;
    }
    return false;
}

static void *end_thread(struct resize_relay *relay)
{
    relay->is_broken = true;
    relay->n_threads--;
    return NULL;
}

static void *pass_requests(void *user)
{
    struct resize_relay *relay = user;
    while (pass_request(relay))
        relay->moved_ms = clock_now_ms();
    return end_thread(relay);
}

static void *pass_replies(void *user)
{
    while (pass_reply(user))
        ;
    return end_thread(user);
}

static bool start_relay_closer(struct resize_relay *relay)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) < 0)
        return false;
    int rc = closer_start(relay->kernel, ends[0], relay->index);
    close(ends[0]);
    relay->notice = ends[1];
    return rc == 0;
}

struct resize_relay *resize_relay_open(int kernel, int frontend, uint32_t index)
{
    struct resize_relay *relay = must_calloc(1, sizeof *relay);
    relay->kernel = kernel;
    relay->frontend = frontend;
    relay->notice = -1;
    relay->index = index;
    relay->is_broken = !start_relay_closer(relay);
    relay->moved_ms = clock_now_ms();
    relay->n_threads = 2;
    pthread_mutex_init(&relay->replying, NULL);

    if (thread_start(pass_requests, relay) < 0)
        end_thread(relay);
    if (thread_start(pass_replies, relay) < 0)
        end_thread(relay);
    return relay;
}

struct resize_relay_state resize_relay_state(struct resize_relay *relay)
{
    return (struct resize_relay_state){relay->is_broken, relay->is_holding, relay->n_waiting,
                                       relay->moved_ms};
}

void resize_relay_hold(struct resize_relay *relay, uint64_t offset_bytes)
{
    relay->wanted_offset = offset_bytes;
    relay->wants_reply = true;
}

/* After a torn reply, the kernel would take these bytes for its missing data. */
static void send_held(struct resize_relay *relay, void *data, size_t len)
{
    if (!relay->is_torn)
        send_all(relay->kernel, data, len);
}

void resize_relay_begin_release(struct resize_relay *relay)
{
    assert(relay->is_holding);
    pthread_mutex_lock(&relay->replying);
    send_held(relay, &relay->held, sizeof relay->held);
}

void resize_relay_finish_release(struct resize_relay *relay)
{
    send_held(relay, relay->held_data, relay->held_bytes);
    relay->is_holding = false;
    relay->moved_ms = clock_now_ms();
    pthread_mutex_unlock(&relay->replying);
}

void resize_relay_close(struct resize_relay *relay, bool is_drained)
{
    /* The kernel keeps a request that it cannot send, and sends it on its next connection. */
    if (is_drained)
        shutdown(relay->kernel, SHUT_RD);
    shutdown(relay->frontend, SHUT_RDWR);

    if (relay->is_holding) {
        resize_relay_begin_release(relay);
        resize_relay_finish_release(relay);
    }

    closer_end_connection(relay->kernel, relay->index);
    while (relay->n_threads > 0)
        clock_sleep_ms(1);

    if (relay->notice >= 0)
        close(relay->notice);
    close(relay->kernel);
    close(relay->frontend);
    pthread_mutex_destroy(&relay->replying);
    free(relay->held_data);
    free(relay);
}
