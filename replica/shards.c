/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Presents several shards as one replica: see shards.h. Operator requests that concern all shards
 * are in admin/all_shards.c.
 */
#include "replica/shards.h"

#include <errno.h>

#include "replica/group/group.h"

/* ---- startup ---- */

static void on_begin(struct reactor_call *c)
{
    replica_begin(c->callee);
    reactor_return(c);
}

static void on_begun(struct reactor_call *c)
{
}

static void on_all_started(struct shards *sh)
{
    struct why why;
    int err = replica_listen(sh->replica[0], &why);
    sh->cb.on_ready(sh->cb.user, err, err ? why.text : NULL);
    for (unsigned i = 0; i < sh->n && !err; i++)
        shard_call(sh, &sh->start[i].call, i, on_begin, on_begun);
}

/* Runs in the first shard's loop when the recovery of a shard has ended. */
static void on_started(struct reactor_call *c)
{
    struct shards *sh = c->caller;
    struct shard_start *st = container_of(c, struct shard_start, call);
    sh->n_started++;

    /* Only the first failure is reported. */
    if (st->err && !sh->refused) {
        struct why why;
        why_set(&why, "shard %u: %s", (unsigned)(st - sh->start), st->why.text);
        sh->refused = true;
        sh->cb.on_ready(sh->cb.user, st->err, why.text);
    }

    if (sh->n_started == sh->n && !sh->refused && !sh->replica[0]->closing)
        on_all_started(sh);
}

void shards_recovered(struct replica *r, int err, const char *why)
{
    struct shard_start *st = &r->shards->start[r->shard];
    st->err = err;
    why_set(&st->why, "%s", why ? why : "");

    /* A group in the wrong shard is damage. No request would reach it, and a CREATE would make a
     * second one. */
    list_for_each(p, &r->groups->live) {
        const struct replica_group *g = container_of(p, struct replica_group, link);
        unsigned home = shard_of_group(g->id, r->shards->n);
        if (home == r->shard || st->err)
            continue;
        st->err = -EBADMSG;
        why_set(&st->why, "it has %s, which belongs to shard %u", g->label, home);
    }

    reactor_return(&st->call);
}

void shards_init(struct shards *sh, unsigned n, const struct replica_callbacks *cb)
{
    assert(n >= 1 && n <= SHARDS_MAX);
    memset(sh, 0, sizeof *sh);
    sh->n = n;
    sh->cb = *cb;
}

/* The shards divide the daemon's budgets for memory and scrub rate among themselves. */
int shards_open_one(struct shards *sh, struct reactor *r, const struct replica_options *o)
{
    unsigned shard = o->devices.shard;
    struct replica_options own = *o;

    own.scrub_bytes_per_s = (o->scrub_bytes_per_s + sh->n - 1) / sh->n;
    own.store.overlay_bytes /= sh->n;
    own.store.map_cache_bytes /= sh->n;

    /* The recovery counts as a call from the first shard, which shards_recovered() returns. */
    if (sh->n > 1) {
        own.shards = sh;
        sh->start[shard].call =
            (struct reactor_call){.from = shard > 0 ? sh->replica[0]->reactor : r,
                                  .to = r,
                                  .caller = sh,
                                  .n_calls = &sh->n_calls,
                                  .back = on_started};
        sh->n_calls++;
    }

    if (shard > 0)
        own.devices.superblock_writer = store_superblock_writer(sh->replica[0]->store);
    return replica_open(r, &own, &sh->cb, &sh->replica[shard]);
}

/* ---- shutdown ---- */

static void on_closed(void *user)
{
    reactor_return(user);
}

static void on_close(struct reactor_call *c)
{
    replica_close(c->callee, on_closed, c);
}

static void on_close_back(struct reactor_call *c)
{
    struct shards *sh = c->caller;
    if (++sh->n_stopped == sh->n)
        sh->stopped(sh->stopped_user);
}

void shards_close(struct shards *sh, void (*done)(void *user), void *user)
{
    if (sh->n == 1) {
        replica_close(sh->replica[0], done, user);
        return;
    }

    sh->stopped = done;
    sh->stopped_user = user;
    for (unsigned i = 0; i < sh->n; i++)
        shard_call(sh, &sh->stop[i], i, on_close, on_close_back);
}

bool shards_free(struct shards *sh)
{
    if (sh->n_calls > 0 || atomic_load(&sh->moving) > 0)
        return false;
    /* The first shard goes last, because the others use its writer of the superblock. */
    for (unsigned i = sh->n; i-- > 0;)
        replica_free(sh->replica[i]);
    return true;
}
