/* SPDX-License-Identifier: Apache-2.0 */
/* See quota.h. */
#include "manager/http/quota.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <time.h>

#include "base/api/mirror_batch.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "manager/mirror/turns.h"

static_assert((size_t)TURNS_PER_SITE * BATCHES_PER_TURN * BATCH_BUFFER_BYTES <=
                  QUOTA_REPLY_MAX_BYTES / 2,
              "the replies for a site leave room for the other callers");

/* Addresses are compared in steps of this size. Otherwise many addresses with one connection each
 * would displace the second connection of a browser or of a standby at once. */
#define SOURCE_STEP 64u
#define KEY_BYTES 192

static const size_t limits[QUOTA_RESOURCES] = {[QUOTA_CONNECTIONS] = QUOTA_CONNECTIONS_MAX,
                                               [QUOTA_REPLY_BYTES] = QUOTA_REPLY_MAX_BYTES,
                                               [QUOTA_HANDSHAKES] = 5,
                                               [QUOTA_REQUESTS] = QUOTA_REQUESTS_MAX};

struct quota_account {
    struct list link;
    char key[KEY_BYTES];
    unsigned references;
    size_t held[QUOTA_RESOURCES];
};

static struct quota_account *account_get(struct quota *q, const char *identity, const char *address)
{
    char key[KEY_BYTES];
    snprintf(key, sizeof key, "%s@%s", identity, address);
    list_for_each(link, &q->accounts) {
        struct quota_account *a = container_of(link, struct quota_account, link);
        if (strcmp(a->key, key) == 0) {
            a->references++;
            return a;
        }
    }

    struct quota_account *a = must_calloc(1, sizeof *a);
    TEXT_SET(a->key, key);
    a->references = 1;
    list_push_back(&q->accounts, &a->link);
    return a;
}

static void account_put(struct quota_account *a)
{
    if (--a->references > 0)
        return;
    list_remove(&a->link);
    free(a);
}

/* Sets the amount that a connection holds, and updates its three accounts. */
static void hold(struct quota *q, struct quota_connection *c, enum quota_resource r, size_t amount)
{
    size_t *sums[] = {&q->held[r], &c->identity->held[r], &c->source->held[r]};
    for (size_t i = 0; i < ARRAY_LEN(sums); i++)
        *sums[i] = *sums[i] - c->held[r] + amount;
    c->held[r] = amount;
}

static void enter(struct quota *q, struct quota_connection *c, const char *identity,
                  const char *address)
{
    c->identity = account_get(q, identity, "*");
    c->source = account_get(q, identity, address);
    list_push_back(&q->connections, &c->link);
    hold(q, c, QUOTA_CONNECTIONS, !c->dropped);
}

static void leave(struct quota *q, struct quota_connection *c)
{
    for (enum quota_resource r = 0; r < QUOTA_RESOURCES; r++)
        hold(q, c, r, 0);
    list_remove(&c->link);
    account_put(c->identity);
    account_put(c->source);
}

static void drop(struct quota *q, struct quota_connection *c)
{
    c->dropped = true;
    hold(q, c, QUOTA_CONNECTIONS, 0);
    hold(q, c, QUOTA_REPLY_BYTES, 0);
    shutdown(c->fd, SHUT_RDWR);
    pthread_cond_signal(&c->changed);
}

static bool holds_more(const struct quota_connection *a, const struct quota_connection *b,
                       enum quota_resource r)
{
    if (a->identity->held[r] != b->identity->held[r])
        return a->identity->held[r] > b->identity->held[r];
    return a->source->held[r] / SOURCE_STEP > b->source->held[r] / SOURCE_STEP;
}

/* Drops connections of the callers that hold the most, until the resource is within its limit. A
 * connection whose request is running is spared. */
static void make_room(struct quota *q, enum quota_resource r)
{
    while (q->held[r] > limits[r]) {
        struct quota_connection *victim = NULL;
        list_for_each(link, &q->connections) {
            struct quota_connection *c = container_of(link, struct quota_connection, link);
            if (c->held[r] && !c->held[QUOTA_REQUESTS] && (!victim || holds_more(c, victim, r)))
                victim = c;
        }

        if (!victim)
            return;
        drop(q, victim);
    }
}

/* Grants the resource to the waiting connections that may have it. A caller must leave as much free
 * as its two accounts hold. One address thus gets a third of the limit and one identity a half, and
 * a caller that holds nothing overtakes the callers that wait. */
static void grant(struct quota *q, enum quota_resource r)
{
    list_for_each(link, &q->connections) {
        struct quota_connection *c = container_of(link, struct quota_connection, link);
        if (c->wants[r] && !c->dropped &&
            q->held[r] + c->identity->held[r] + c->source->held[r] < limits[r]) {
            c->wants[r] = false;
            hold(q, c, r, 1);
            pthread_cond_signal(&c->changed);
        }
    }
}

void quota_init(struct quota *q)
{
    *q = (struct quota){.lock = PTHREAD_MUTEX_INITIALIZER};
    list_init(&q->connections);
    list_init(&q->accounts);
}

void quota_add(struct quota *q, struct quota_connection *c, const char *address)
{
    pthread_cond_init(&c->changed, NULL);
    pthread_mutex_lock(&q->lock);
    enter(q, c, "", address);
    make_room(q, QUOTA_CONNECTIONS);
    pthread_mutex_unlock(&q->lock);
}

void quota_remove(struct quota *q, struct quota_connection *c)
{
    pthread_mutex_lock(&q->lock);
    leave(q, c);
    pthread_mutex_unlock(&q->lock);
    pthread_cond_destroy(&c->changed);
}

void quota_identify(struct quota *q, struct quota_connection *c, const char *identity,
                    const char *address)
{
    pthread_mutex_lock(&q->lock);
    leave(q, c);
    enter(q, c, identity, address);
    pthread_mutex_unlock(&q->lock);
}

bool quota_acquire(struct quota *q, struct quota_connection *c, enum quota_resource r,
                   unsigned wait_s)
{
    struct timespec until;
    clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += wait_s;

    pthread_mutex_lock(&q->lock);
    c->wants[r] = true;
    grant(q, r);
    for (int err = 0; c->wants[r] && !c->dropped && !err;)
        err = pthread_cond_clockwait(&c->changed, &q->lock, CLOCK_MONOTONIC, &until);

    /* grant() clears `wants` when it gives the resource to this connection. */
    bool granted = !c->wants[r];
    c->wants[r] = false;
    pthread_mutex_unlock(&q->lock);
    return granted;
}

void quota_release(struct quota *q, struct quota_connection *c, enum quota_resource r)
{
    pthread_mutex_lock(&q->lock);
    hold(q, c, r, 0);
    grant(q, r);
    pthread_mutex_unlock(&q->lock);
}

void quota_hold_reply(struct quota *q, struct quota_connection *c, size_t size_bytes)
{
    pthread_mutex_lock(&q->lock);
    hold(q, c, QUOTA_REPLY_BYTES, size_bytes);
    make_room(q, QUOTA_REPLY_BYTES);
    pthread_mutex_unlock(&q->lock);
}

void quota_expire(struct quota *q, int64_t now_s)
{
    pthread_mutex_lock(&q->lock);
    list_for_each(link, &q->connections) {
        struct quota_connection *c = container_of(link, struct quota_connection, link);
        if (c->deadline_s < now_s)
            drop(q, c);
    }
    pthread_mutex_unlock(&q->lock);
}
