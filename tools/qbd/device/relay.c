/* SPDX-License-Identifier: Apache-2.0 */
/* See relay.h. Each direction has a thread, so that a full socket never blocks the other one. */
#include "tools/qbd/device/relay.h"

#include <endian.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/proto/nbd.h"
#include "base/io/error.h"
#include "base/util/thread.h"
#include "tools/qbd/common/cli.h"

#define REQUESTS_MAX 256u /* Twice the depth of the driver's queue. */
#define COPY_BYTES (32u << 10)

struct gate {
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

static bool pass_request(struct gate *g)
{
    struct nbd_request_header r;
    if (!take(g->kernel, &r, sizeof r))
        return false;
    for (struct slot *s = g->slots; s < g->slots + REQUESTS_MAX; s++) {
        if (s->is_used)
            continue;
        g->n_waiting++;
        s->request = r;
        s->is_used = true;
        return give(g->frontend, &r, sizeof r) &&
               copy(g->kernel, g->frontend, length_if(&r, NBD_CMD_WRITE));
    }
    return false;
}

static bool deliver(struct gate *g, const struct nbd_request_header *r,
                    struct nbd_simple_reply *reply)
{
    uint32_t len = reply->error ? 0 : length_if(r, NBD_CMD_READ);
    if (g->wants_reply && len > 0 && be64toh(r->offset) == g->wanted_offset) {
        g->wants_reply = false;
        g->held = *reply;
        g->held_bytes = len;
        g->held_data = realloc_must(g->held_data, len);
        bool is_complete = take(g->frontend, g->held_data, len);
        g->is_holding = is_complete;
        return is_complete;
    }
    pthread_mutex_lock(&g->replying);
    bool is_sent = give(g->kernel, reply, sizeof *reply) && copy(g->frontend, g->kernel, len);
    /* The kernel would take the reply that is held for the missing data of this one. */
    if (!is_sent)
        shutdown(g->kernel, SHUT_RDWR);
    pthread_mutex_unlock(&g->replying);
    return is_sent;
}

static bool pass_reply(struct gate *g)
{
    struct nbd_simple_reply reply;
    if (!take(g->frontend, &reply, sizeof reply))
        return false;
    for (struct slot *s = g->slots; s < g->slots + REQUESTS_MAX; s++) {
        if (!s->is_used || s->request.cookie != reply.cookie)
            continue;
        if (!deliver(g, &s->request, &reply))
            return false;
        s->is_used = false;
        g->moved_ms = now_ms();
        g->n_waiting--;
        return true;
    }
    return false;
}

static void *end_thread(struct gate *g)
{
    g->is_broken = true;
    g->n_threads--;
    return NULL;
}

static void *pass_requests(void *user)
{
    struct gate *g = user;
    while (pass_request(g))
        g->moved_ms = now_ms();
    return end_thread(g);
}

static void *pass_replies(void *user)
{
    while (pass_reply(user))
        ;
    return end_thread(user);
}

struct gate *gate_open(int kernel, int frontend)
{
    struct gate *g = calloc_must(1, sizeof *g);
    g->kernel = kernel;
    g->frontend = frontend;
    g->moved_ms = now_ms();
    g->n_threads = 2;
    pthread_mutex_init(&g->replying, NULL);
    if (thread_start(pass_requests, g) < 0)
        end_thread(g);
    if (thread_start(pass_replies, g) < 0)
        end_thread(g);
    return g;
}

struct gate_state gate_state(struct gate *g)
{
    return (struct gate_state){g->is_broken, g->is_holding, g->n_waiting, g->moved_ms};
}

void gate_hold(struct gate *g, uint64_t offset_bytes)
{
    g->wanted_offset = offset_bytes;
    g->wants_reply = true;
}

void gate_begin_release(struct gate *g)
{
    assert(g->is_holding);
    pthread_mutex_lock(&g->replying);
    give(g->kernel, &g->held, sizeof g->held);
}

void gate_finish_release(struct gate *g)
{
    give(g->kernel, g->held_data, g->held_bytes);
    g->is_holding = false;
    g->moved_ms = now_ms();
    pthread_mutex_unlock(&g->replying);
}

void gate_close(struct gate *g)
{
    /* The kernel keeps a request that it cannot send, and sends it on its next connection. */
    shutdown(g->kernel, SHUT_RD);
    shutdown(g->frontend, SHUT_RDWR);
    if (g->is_holding) {
        gate_begin_release(g);
        gate_finish_release(g);
    }
    shutdown(g->kernel, SHUT_RDWR);
    while (g->n_threads > 0)
        sleep_ms(1);
    close(g->kernel);
    close(g->frontend);
    pthread_mutex_destroy(&g->replying);
    free(g->held_data);
    free(g);
}
