/* SPDX-License-Identifier: Apache-2.0 */
/* The thread pool, which makes several services one front end: see nbdserver/threads.h. */
#include "nbdserver/threads.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/log.h"

static struct service *first(const struct thread_pool *t)
{
    return t->service[0];
}

/* ---- calls ---- */

static void on_there(struct reactor_msg *m)
{
    struct pool_call *c = container_of(m, struct pool_call, msg);
    c->there(c);
}

static void on_back(struct reactor_msg *m)
{
    struct pool_call *c = container_of(m, struct pool_call, msg);
    c->pool->n_calls--;
    c->back(c);
}

static void call(struct thread_pool *t, struct pool_call *c, unsigned worker,
                 void (*there)(struct pool_call *), void (*back)(struct pool_call *))
{
    assert(worker > 0 && worker < t->n);
    *c = (struct pool_call){
        .msg.fn = on_there, .pool = t, .to = t->service[worker], .there = there, .back = back};
    t->n_calls++;
    reactor_post(first(t)->reactor, c->to->reactor, &c->msg);
}

void pool_return(struct pool_call *c)
{
    c->msg.fn = on_back;
    reactor_post(c->to->reactor, first(c->pool)->reactor, &c->msg);
}

static void *must(void *p)
{
    if (!p) {
        log_error("out of memory for an operator's request; exiting");
        abort();
    }
    return p;
}

/* ---- status ---- */

/* One service's part of the status. */
struct part {
    struct pool_call call;
    struct gathering *gathering;
    bool here;
    struct service_sums sums;
    char *text;                        /* The status texts of its volumes, concatenated. */
    size_t at[CONFIG_VOLUMES_MAX + 1]; /* The offset of each text, and the end of the last text. */
    size_t share;                      /* The bytes that each volume may use. */
};

struct gathering {
    struct thread_pool *pool;
    struct operator_caller who;
    struct timer timeout;
    unsigned left; /* The number of parts that have not arrived. */
    bool answered;
    struct part part[];
};

static void say(struct part *p, struct service *s)
{
    char *text = must(malloc(WIRE_BODY_MAX));
    service_add_sums(s, &p->sums);
    for (uint32_t i = 0; i < s->n_volumes; i++)
        p->at[i + 1] = p->at[i] + volume_status(s->volume[i].volume, text + p->at[i], p->share);
    p->text = text;
}

/* Lists the volumes in the configuration's order. They are assigned round-robin to the services. */
static size_t compose(const struct gathering *g, char *buf)
{
    const struct thread_pool *t = g->pool;
    struct service_sums sums = {0};
    char missing[8 * REACTORS_MAX] = "";
    size_t used = 0;
    for (unsigned i = 0; i < t->n; i++) {
        const struct part *p = &g->part[i];
        if (!p->here) {
            used +=
                (size_t)snprintf(missing + used, sizeof missing - used, "%s%u", used ? "," : "", i);
            continue;
        }
        sums.clients += p->sums.clients;
        sums.requests += p->sums.requests;
        sums.errors += p->sums.errors;
        sums.payload_bytes += p->sums.payload_bytes;
        sums.memory_bytes += p->sums.memory_bytes;
        sums.memory_reserved_bytes += p->sums.memory_reserved_bytes;
    }
    size_t n = service_status_head(first(t), &sums, t->n, missing, buf), begin = n;
    for (uint32_t v = 0; v < t->directory.n; v++) {
        const struct part *p = &g->part[pool_index(v, t->n)];
        uint32_t k = v / t->n;
        if (!p->here)
            continue;
        if (n > begin)
            buf[n++] = ',';
        memcpy(buf + n, p->text + p->at[k], p->at[k + 1] - p->at[k]);
        n += p->at[k + 1] - p->at[k];
    }
    memcpy(buf + n, "]}", 2);
    return n + 2;
}

static void answer(struct gathering *g)
{
    struct service *s = first(g->pool);
    char *text = must(malloc(WIRE_BODY_MAX));
    g->answered = true;
    timer_cancel(s->reactor, &g->timeout);
    operator_server_status(&s->operators, g->who, text, compose(g, text));
    free(text);
}

static void on_part(struct pool_call *c)
{
    struct part *p = container_of(c, struct part, call);
    struct gathering *g = p->gathering;
    p->here = true;
    if (--g->left > 0)
        return;
    if (!g->answered)
        answer(g);
    for (unsigned i = 0; i < g->pool->n; i++)
        free(g->part[i].text);
    free(g);
}

static void on_say(struct pool_call *c)
{
    say(container_of(c, struct part, call), c->to);
    pool_return(c);
}

static void on_status_timeout(struct timer *t)
{
    answer(container_of(t, struct gathering, timeout));
}

bool pool_status(struct thread_pool *t, struct operator_caller who)
{
    struct service *s = first(t);
    struct gathering *g = must(calloc(1, sizeof *g + t->n * sizeof g->part[0]));
    g->pool = t;
    g->who = who;
    g->left = t->n - 1;
    g->timeout.fn = on_status_timeout;
    timer_set(s->reactor, &g->timeout, io_now(s->reactor) + POOL_STATUS_WAIT_NS);
    for (unsigned i = 0; i < t->n; i++)
        g->part[i].share = service_status_share(t->directory.n);
    say(&g->part[0], s);
    g->part[0].here = true;
    for (unsigned i = 1; i < t->n; i++) {
        g->part[i].gathering = g;
        call(t, &g->part[i].call, i, on_say, on_part);
    }
    return true;
}

/* ---- replica addresses ---- */

struct address_call {
    struct pool_call call;
    struct address_command *command;
    int err;
};

struct address_command {
    struct operator_caller who;
    struct uuid identity;
    char name[NAME_MAX_BYTES], address[ADDRESS_MAX_BYTES];
    unsigned left;
    int err;
    struct address_call to[REACTORS_MAX];
};

static void on_learn(struct pool_call *c)
{
    struct address_call *a = container_of(c, struct address_call, call);
    a->err =
        service_learn_address(c->to, &a->command->identity, a->command->name, a->command->address);
    pool_return(c);
}

static void on_learned(struct pool_call *c)
{
    struct address_call *a = container_of(c, struct address_call, call);
    struct address_command *o = a->command;
    if (a->err)
        o->err = a->err;
    if (--o->left > 0)
        return;
    operator_server_address(&first(c->pool)->operators, o->who, o->err);
    free(o);
}

int pool_learn_address(struct thread_pool *t, struct operator_caller who,
                       const struct uuid *identity, const char *name, const char *address)
{
    struct address_command *o = must(calloc(1, sizeof *o));
    o->who = who;
    o->identity = *identity;
    snprintf(o->name, sizeof o->name, "%s", name);
    snprintf(o->address, sizeof o->address, "%s", address);
    o->left = t->n - 1;
    o->err = service_learn_address(first(t), identity, name, address);
    for (unsigned i = 1; i < t->n; i++) {
        o->to[i].command = o;
        call(t, &o->to[i].call, i, on_learn, on_learned);
    }
    return -EINPROGRESS;
}

/* ---- membership ---- */

struct members_call {
    struct pool_call call;
    uint64_t request, group;
    enum members_verb verb;
    struct membership membership;
    int err;
    char text[256];
};

static void members_done(void *user, int err, const char *text)
{
    struct members_call *m = user;
    m->err = err;
    snprintf(m->text, sizeof m->text, "%s", text);
    pool_return(&m->call);
}

static void on_members(struct pool_call *c)
{
    struct members_call *m = container_of(c, struct members_call, call);
    const char *text = "";
    int rc = volume_members(service_find_group(c->to, m->group), m->verb, &m->membership,
                            members_done, m, &text);
    if (rc != -EINPROGRESS)
        members_done(m, rc, text);
}

static void on_members_back(struct pool_call *c)
{
    struct members_call *m = container_of(c, struct members_call, call);
    operator_server_done(&first(c->pool)->operators, m->request, -m->err, m->text);
    free(m);
}

bool pool_members(struct thread_pool *t, uint64_t request, uint64_t group, enum members_verb verb,
                  const struct membership *membership)
{
    for (uint32_t v = 0; v < t->directory.n; v++) {
        const struct volume_config *vc =
            config_find_volume(first(t)->options.config, t->place[v].name);
        if (!vc || vc->group != group)
            continue;
        struct members_call *m = must(calloc(1, sizeof *m));
        m->request = request;
        m->group = group;
        m->verb = verb;
        m->membership = *membership;
        call(t, &m->call, pool_index(v, t->n), on_members, on_members_back);
        return true;
    }
    return false;
}

/* ---- stopping ---- */

static void one_stopped(struct thread_pool *t)
{
    struct service *s = first(t);
    if (++t->n_stopped == t->n && s->cb.on_stopped)
        s->cb.on_stopped(s->cb.user);
}

static void on_stop(struct pool_call *c)
{
    c->to->stop_call = c;
    service_stop(c->to);
}

static void on_stop_back(struct pool_call *c)
{
    one_stopped(c->pool);
}

void pool_service_stopped(struct service *s)
{
    if (s == first(s->pool))
        one_stopped(s->pool);
    else
        pool_return(s->stop_call);
}

void pool_stop(struct thread_pool *t)
{
    for (unsigned i = 1; i < t->n; i++)
        call(t, &t->stop[i], i, on_stop, on_stop_back);
    service_stop(first(t));
}

bool pool_free(struct thread_pool *t)
{
    bool idle = t->n_calls == 0 && atomic_load(&t->directory.moving) == 0;
    for (unsigned i = 0; i < t->n; i++)
        idle = idle && service_is_idle(t->service[i]);
    for (unsigned i = 0; idle && i < t->n; i++)
        (void)service_free(t->service[i]);
    return idle;
}

/* ---- starting ---- */

void pool_init(struct thread_pool *t, struct service *const *services, unsigned n)
{
    assert(n >= 1 && n <= REACTORS_MAX);
    memset(t, 0, sizeof *t);
    t->n = n;
    t->directory.place = t->place;
    for (unsigned i = 0; i < n; i++) {
        t->service[i] = services[i];
        assert(services[i]->n_volumes > 0);
        t->directory.n += services[i]->n_volumes;
    }
    if (n == 1)
        return;
    for (uint32_t v = 0; v < t->directory.n; v++) {
        struct service *s = services[pool_index(v, n)];
        const struct export *x = s->export[v / n];
        t->place[v] =
            (struct nbd_place){.name = x->name, .description = x->description, .server = &s->nbd};
    }
    for (unsigned i = 0; i < n; i++) {
        services[i]->pool = t;
        services[i]->nbd.directory = &t->directory;
        services[i]->nbd.exports.default_export = NULL; /* there is more than one volume */
    }
}
