/* SPDX-License-Identifier: Apache-2.0 */
/* See relay.h. Each direction has a thread, so that a full socket never blocks the other one. */
#include "tools/device/driver/relay.h"

#include <endian.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "base/util/thread.h"
#include "tools/lib/common/command.h"

#define REQUESTS_MAX 256u /* Twice the depth of the driver's queue. */
#define COPY_BYTES (32u << 10)

struct resize_relay {
    int kernel, frontend;
    _Atomic unsigned n_threads, n_waiting;
    _Atomic uint64_t moved_ms, wanted_offset;
    _Atomic bool is_broken, wants_reply, is_holding;
    pthread_mutex_t replying; /* Its holder may write to the kernel. */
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

static bool take(int fd, void *data, size_t len)
{
    return transfer(fd, data, len, false);
}

static bool give(int fd, void *data, size_t len)
{
    return transfer(fd, data, len, true);
}

static bool copy(int from, int to, size_t len)
{
    char buffer[COPY_BYTES];
    for (size_t n; len > 0; len -= n) {
        n = min_u64(len, sizeof buffer);
        if (!take(from, buffer, n) || !give(to, buffer, n))
            return false;
    }
    return true;
}

static uint32_t length_if(const struct nbd_request_header *r, uint16_t type)
{
    return be16toh(r->type) == type ? be32toh(r->length) : 0;
}

static bool pass_request(struct resize_relay *relay)
{
    struct nbd_request_header r;
    if (!take(relay->kernel, &r, sizeof r))
        return false;
    for (struct slot *s = relay->slots; s < relay->slots + REQUESTS_MAX; s++) {
        if (s->is_used)
            continue;
        relay->n_waiting++;
        s->request = r;
        s->is_used = true;
        return give(relay->frontend, &r, sizeof r) &&
               copy(relay->kernel, relay->frontend, length_if(&r, NBD_CMD_WRITE));
    }
    return false;
}

static bool deliver(struct resize_relay *relay, const struct nbd_request_header *r,
                    struct nbd_simple_reply *reply)
{
    uint32_t len = reply->error ? 0 : length_if(r, NBD_CMD_READ);
    if (relay->wants_reply && len > 0 && be64toh(r->offset) == relay->wanted_offset) {
        relay->wants_reply = false;
        relay->held = *reply;
        relay->held_bytes = len;
        relay->held_data = must_realloc(relay->held_data, len);
        bool is_complete = take(relay->frontend, relay->held_data, len);
        relay->is_holding = is_complete;
        return is_complete;
    }
    pthread_mutex_lock(&relay->replying);
    bool is_sent =
        give(relay->kernel, reply, sizeof *reply) && copy(relay->frontend, relay->kernel, len);
    /* The kernel would take the reply that is held for the missing data of this one. */
    if (!is_sent)
        shutdown(relay->kernel, SHUT_RDWR);
    pthread_mutex_unlock(&relay->replying);
    return is_sent;
}

static bool pass_reply(struct resize_relay *relay)
{
    struct nbd_simple_reply reply;
    if (!take(relay->frontend, &reply, sizeof reply))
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

struct resize_relay *resize_relay_open(int kernel, int frontend)
{
    struct resize_relay *relay = must_calloc(1, sizeof *relay);
    relay->kernel = kernel;
    relay->frontend = frontend;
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

void resize_relay_begin_release(struct resize_relay *relay)
{
    assert(relay->is_holding);
    pthread_mutex_lock(&relay->replying);
    give(relay->kernel, &relay->held, sizeof relay->held);
}

void resize_relay_finish_release(struct resize_relay *relay)
{
    give(relay->kernel, relay->held_data, relay->held_bytes);
    relay->is_holding = false;
    relay->moved_ms = clock_now_ms();
    pthread_mutex_unlock(&relay->replying);
}

void resize_relay_close(struct resize_relay *relay)
{
    /* The kernel keeps a request that it cannot send, and sends it on its next connection. */
    shutdown(relay->kernel, SHUT_RD);
    shutdown(relay->frontend, SHUT_RDWR);
    if (relay->is_holding) {
        resize_relay_begin_release(relay);
        resize_relay_finish_release(relay);
    }
    shutdown(relay->kernel, SHUT_RDWR);
    while (relay->n_threads > 0)
        clock_sleep_ms(1);
    close(relay->kernel);
    close(relay->frontend);
    pthread_mutex_destroy(&relay->replying);
    free(relay->held_data);
    free(relay);
}
