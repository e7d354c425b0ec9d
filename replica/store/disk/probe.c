/* SPDX-License-Identifier: Apache-2.0 */
/* See probe.h. */
#include "replica/store/disk/probe.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/store/disk/format.h"

struct probe {
    struct list link;
    struct prober *prober;
    struct iovec iov;
    struct io_op op;
    unsigned tries;
    void (*fn)(void *user);
    void *user;
};

void prober_init(struct prober *p, struct store_env *env, struct dev *meta)
{
    *p = (struct prober){.env = env, .meta = meta};
    list_init(&p->probes);
}

static void probe_free(struct probe *probe)
{
    list_remove(&probe->link);
    free(probe->iov.iov_base);
    free(probe);
}

void prober_free(struct prober *p)
{
    list_for_each_safe(n, &p->probes)
        probe_free(container_of(n, struct probe, link));
}

static void read_page(struct probe *probe)
{
    uint64_t page = META_PROBE_PAGE + probe->tries++;
    dev_read(probe->prober->meta, &probe->iov, 1, page * BLOCK_SIZE, &probe->op);
}

static void on_read(struct io_op *op)
{
    struct probe *probe = container_of(op, struct probe, op);
    struct store_env *env = probe->prober->env;

    /* One unreadable page may be a bad sector. The disk has failed only if all are unreadable. */
    if (op->result < 0 && probe->tries < META_PROBE_PAGES) {
        read_page(probe);
        return;
    }
    if (op->result < 0) {
        MARK("store: the disk delivers no page");
        env_fail(env, (int)op->result, "cannot read from the disk");
    }

    env_end_operation(env);
    probe->fn(probe->user);
    probe_free(probe);
}

void prober_start(struct prober *p, void (*fn)(void *user), void *user)
{
    struct probe *probe = must_calloc(1, sizeof *probe);
    *probe = (struct probe){.prober = p,
                            .iov = {store_alloc_pages(1), BLOCK_SIZE},
                            .op.fn = on_read,
                            .fn = fn,
                            .user = user};

    list_push_back(&p->probes, &probe->link);
    env_begin_operation(p->env);
    read_page(probe);
}

static void on_watched(void *user)
{
    struct prober *p = user;
    p->watching = false;
}

void prober_watch(struct prober *p)
{
    uint64_t now = io_now(p->env->reactor);
    if (p->watching || now - p->watched_ns < NS_PER_S)
        return;

    p->watching = true;
    p->watched_ns = now;
    prober_start(p, on_watched, p);
}
