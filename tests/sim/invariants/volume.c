/* SPDX-License-Identifier: Apache-2.0 */
/* The invariants of a volume, its requests and locks, and its further groups. */
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/invariants/inspection.h"

/* ---- requests and locks ---- */

static void inspect_request(struct inspection *in, const struct volume *v, struct export_request *r)
{
    uint32_t n_ops = 0;
    inspect_each(in, l, &request_state(r)->ops) {
        const struct volume_op *op = container_of(l, struct volume_op, of_request);
        REQUIRE(in, op->request == r && op->volume == v);
        n_ops++;
    }

    /* The request is answered only after its last op. */
    REQUIRE(in, r->pending > 0 && r->pending >= n_ops);
}

/* Returns the number of locks in the list that have arrived before `lock`, and overlap it. */
static uint32_t count_earlier(struct inspection *in, const struct list *locks,
                              const struct block_lock *lock)
{
    uint32_t n = 0;
    inspect_each(in, l, locks) {
        const struct block_lock *other = container_of(l, struct block_lock, link);
        n += other->seq < lock->seq && other->block < lock->block + lock->nblocks &&
             lock->block < other->block + other->nblocks;
    }
    return n;
}

static void inspect_block_locks(struct inspection *in, const struct block_locks *t)
{
    inspect_each(in, l, &t->shared) {
        const struct block_lock *lock = container_of(l, struct block_lock, link);
        REQUIRE(in, !lock->exclusive && lock->blockers == count_earlier(in, &t->exclusive, lock));
    }

    inspect_each(in, l, &t->exclusive) {
        const struct block_lock *lock = container_of(l, struct block_lock, link);
        uint32_t n = count_earlier(in, &t->exclusive, lock) + count_earlier(in, &t->shared, lock);
        REQUIRE(in, lock->exclusive && lock->blockers == n);
    }
}

/* ---- groups ---- */

static void inspect_further_groups(struct inspection *in, const struct further_groups *all)
{
    uint32_t n_open = 0;
    inspect_each(in, l, &all->open) {
        const struct further_group *f = container_of(l, struct further_group, open_link);
        const struct group_session *g = f->session;
        REQUIRE(in, all->by_index[f->index] == f);
        REQUIRE(in, g && g->owner == f && g->id == f->group && !g->closing);

        /* W4: a session that is not confirmed has done nothing but start. */
        bool has_io = !list_empty(&g->writes.inflight) || !list_empty(&g->reads.active);
        REQUIRE(in, IMPLIES(has_io, f->is_confirmed));
        n_open++;
    }

    REQUIRE(in, all->n_open == n_open);
}

/* The totals of the volume are the sums over its sessions. */
static void inspect_sessions(struct inspection *in, const struct volume *v)
{
    struct write_totals writes = {0};
    uint64_t budget_bytes = 0;
    uint32_t n_full = 0;

    inspect_each(in, l, &v->env.sessions) {
        const struct group_session *g = session_at(l);
        REQUIRE(in, g->env == &v->env && (g == v->lead) == (g->index == 0));
        inspect_session(in, g);

        writes.inflight_bytes += g->writes.own.inflight_bytes;
        writes.unannounced_bytes += g->writes.own.unannounced_bytes;
        budget_bytes += g->budget_bytes;
        n_full += g->space.is_full;
    }

    REQUIRE(in, v->env.writes.inflight_bytes == writes.inflight_bytes);
    REQUIRE(in, v->env.writes.unannounced_bytes == writes.unannounced_bytes);
    REQUIRE(in, v->budget.used_bytes == budget_bytes);
    REQUIRE(in, v->env.space.n_full == n_full);
}

void inspect_volume(struct inspection *in, const struct volume *v)
{
    REQUIRE(in, !v->pumping && session_at(v->env.sessions.next) == v->lead);
    REQUIRE(in, IMPLIES(v->base_reader, v->base.group != 0));
    if (!in->is_thorough)
        return;

    uint64_t n_requests = 0;
    inspect_each(in, l, &v->requests) {
        inspect_request(in, v, container_of(l, struct export_request, link));
        n_requests++;
    }
    REQUIRE(in, v->n_requests == n_requests);

    inspect_block_locks(in, &v->locks);
    inspect_further_groups(in, &v->further_groups);
    inspect_sessions(in, v);
}
