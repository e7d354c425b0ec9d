/* SPDX-License-Identifier: Apache-2.0 */
/* See model.h. */
#include "tests/plan/model.h"

#include <math.h>
#include <stdlib.h>
#include <time.h>

#include "base/proto/layout.h"
#include "base/proto/msg.h"
#include "base/util/must.h"

#define STEPS_TO_REST_MAX 100000u

void model_init(struct model *m, uint32_t disks_max, uint32_t groups_max)
{
    *m = (struct model){
        .in = {.rebalance = true, .seed = 1}, .groups_max = groups_max, .interval_s = 60};
    m->in.disks = m->disks = must_calloc(disks_max, sizeof *m->disks);
    m->in.groups = m->groups = must_calloc(groups_max, sizeof *m->groups);
    m->resync_ends_s = must_calloc(groups_max, sizeof *m->resync_ends_s);
}

void model_free(struct model *m)
{
    free(m->disks);
    free(m->groups);
    free(m->resync_ends_s);
}

uint64_t model_random(struct model *m, uint64_t below)
{
    m->in.seed ^= m->in.seed << 13;
    m->in.seed ^= m->in.seed >> 7;
    m->in.seed ^= m->in.seed << 17;
    return m->in.seed % below;
}

uint32_t model_add_disk(struct model *m, uint32_t host, uint32_t rack)
{
    m->disks[m->in.n_disks] =
        (struct plan_disk){.host = host,
                           .rack = rack,
                           .n_shards = 1,
                           .shard[0] = {.capacity_bytes = MODEL_DISK_BYTES, .groups_max = 4096}};
    return m->in.n_disks++;
}

static struct plan_shard *shard_of(struct model *m, const struct plan_group *g, uint32_t disk)
{
    return &m->disks[disk].shard[shard_of_group(g->id, m->disks[disk].n_shards)];
}

static uint64_t bytes_of(const struct plan_group *g, struct plan_member member)
{
    return member.is_witness ? g->witness_bytes : g->used_bytes;
}

static void store_member(struct model *m, const struct plan_group *g, struct plan_member member)
{
    struct plan_shard *s = shard_of(m, g, member.disk);
    assert(member.is_witness || g->is_catalog || !m->disks[member.disk].only_witnesses);
    s->groups++;
    s->used_bytes += bytes_of(g, member);
    assert(s->used_bytes <= s->capacity_bytes && s->groups <= s->groups_max);
}

static void drop_member(struct model *m, const struct plan_group *g, struct plan_member member)
{
    shard_of(m, g, member.disk)->groups--;
    shard_of(m, g, member.disk)->used_bytes -= bytes_of(g, member);
}

static void found_group(struct model *m, struct plan_group *g, const uint32_t *disks)
{
    g->n_voters = g->n_wanted + (g->n_wanted == 2);
    for (unsigned i = 0; i < g->n_voters; i++) {
        g->voter[i] = (struct plan_member){disks[i], .is_witness = i == g->n_wanted};
        g->voter[i].position = g->is_coded ? (uint8_t)(i + 1) : 0;
        store_member(m, g, g->voter[i]);
    }
}

int model_add_group(struct model *m, unsigned n_copies, uint64_t used_bytes)
{
    struct plan_group g = {.id = model_random(m, UINT64_C(1) << 53) * 1024,
                           .size_bytes = 2 * used_bytes,
                           .n_wanted = (uint8_t)n_copies};
    /* No volume is thin enough to count as more than it holds, so the disks alone give the load. */
    struct plan_input in = m->in;
    uint32_t disk[MEMBERS_MAX];
    in.n_groups = 0;
    int err = plan_place(&in, &g, disk);
    if (err)
        return err;
    g.used_bytes = used_bytes;
    found_group(m, &g, disk);
    m->groups[m->in.n_groups++] = g;
    return 0;
}

int model_grow_volume(struct model *m, struct membership *lead, uint64_t size_bytes,
                      unsigned used_percent)
{
    static uint32_t disks[LAYOUT_GROUPS_MAX][MEMBERS_MAX];
    struct span *span = lead->label.span;
    while (span < lead->label.span + SPANS_MAX && span->first_group)
        span++;
    int err = plan_span(&m->in, SPAN_BOUNDS_DEFAULT, &lead->label, size_bytes / BLOCK_SIZE, span);
    if (err)
        return err;
    span->first_group = (1 + model_random(m, UINT64_C(1) << 52)) * 1024;
    lead->size_blocks = size_bytes / BLOCK_SIZE;
    assert(layout_is_valid(lead));
    err = plan_place_span(&m->in, lead, disks);
    uint32_t first = layout_count_groups(&lead->label) - span_n_groups(span);
    for (uint32_t i = 0; err == 0 && i < span_n_groups(span); i++) {
        struct membership own = first + i ? layout_found_further(&lead->label, first + i) : *lead;
        assert(m->in.n_groups < m->groups_max);
        struct plan_group *g = &m->groups[m->in.n_groups++];
        plan_describe(g, span->first_group + i, &own);
        g->used_bytes = g->size_bytes * used_percent / 100;
        g->n_wanted = lead->label.n_replicas;
        found_group(m, g, disks[i]);
    }
    return err;
}

int model_add_volume(struct model *m, unsigned n_copies, uint64_t size_bytes, unsigned used_percent)
{
    struct membership lead = {.label.n_replicas = (uint8_t)n_copies};
    return model_grow_volume(m, &lead, size_bytes, used_percent);
}

static int compare_keys(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(uint64_t));
}

/* Returns a number that identifies the disks of these voters, in any order. */
static uint64_t key_of(const struct plan_group *g, unsigned voters)
{
    uint64_t sum = 0, lowest = UINT16_MAX, highest = 0;
    for (; voters; voters &= voters - 1) {
        uint32_t disk = g->voter[__builtin_ctz(voters)].disk;
        sum += disk;
        lowest = min_u64(lowest, disk);
        highest = max_u64(highest, disk);
    }
    return sum << 32 | highest << 16 | lowest;
}

uint32_t model_count_sets(const struct plan_group *first, uint32_t n, unsigned set_size)
{
    uint64_t *keys = must_calloc(n, 3 * sizeof *keys);
    uint32_t n_keys = 0, n_sets = 0;
    for (const struct plan_group *g = first; g < first + n; g++)
        for (unsigned voters = 0; g->n_voters == 3 && voters < 8; voters++)
            if ((unsigned)__builtin_popcount(voters) == set_size && g->n_wanted != 2)
                keys[n_keys++] = key_of(g, voters);
    qsort(keys, n_keys, sizeof *keys, compare_keys);
    for (uint32_t i = 0; i < n_keys; i++)
        n_sets += i == 0 || keys[i] != keys[i - 1];
    free(keys);
    return n_sets;
}

unsigned model_stripe_set_overlap(const struct model *m)
{
    uint8_t *on_disk = must_calloc(m->in.n_disks, 1);
    uint64_t most = 0;
    for (const struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++) {
        if (g > m->groups &&
            (!g->volume || g->volume != g[-1].volume || g->stripe_set != g[-1].stripe_set))
            memset(on_disk, 0, m->in.n_disks);
        for (unsigned i = 0; i < g->n_voters; i++)
            if (!g->voter[i].is_witness)
                most = max_u64(most, ++on_disk[g->voter[i].disk]);
    }
    free(on_disk);
    return (unsigned)most;
}

void model_write(struct model *m, struct plan_group *g, uint64_t more_bytes)
{
    assert(g->n_learners == 0);
    g->used_bytes += more_bytes;
    for (unsigned i = 0; i < g->n_voters; i++)
        shard_of(m, g, g->voter[i].disk)->used_bytes += g->voter[i].is_witness ? 0 : more_bytes;
}

void model_set_state(struct model *m, uint32_t disk, enum plan_disk_state state)
{
    m->disks[disk].state = state;
    for (struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++)
        for (unsigned i = 0; i < g->n_voters; i++)
            if (g->voter[i].disk == disk)
                g->voter[i].state =
                    state == PLAN_DISK_UP ? PLAN_MEMBER_COMPLETE : PLAN_MEMBER_INCOMPLETE;
}

static unsigned count_complete(const struct plan_group *g)
{
    unsigned n = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        n += g->voter[i].state == PLAN_MEMBER_COMPLETE;
    return n;
}

unsigned model_count_copies(const struct plan_group *g, bool only_complete)
{
    unsigned n = 0;
    for (unsigned i = 0; i < g->n_voters; i++)
        n += !g->voter[i].is_witness &&
             (!only_complete || g->voter[i].state == PLAN_MEMBER_COMPLETE);
    return n;
}

/* A witness that makes way for a new copy may go to the host of the lost one. */
static bool may_share_host(const struct model *m, struct plan_member a, struct plan_member b)
{
    const struct plan_disk *d = &m->disks[a.is_witness ? b.disk : a.disk];
    return a.is_witness != b.is_witness && d->state == PLAN_DISK_LOST &&
           (d->declared_lost || d->draining);
}

static bool is_spread(const struct model *m, const struct plan_group *g, bool racks)
{
    for (unsigned i = 0; i < g->n_voters; i++) {
        unsigned on_host = 0, in_rack = 0;
        for (unsigned k = 0; k < g->n_voters; k++) {
            if (may_share_host(m, g->voter[i], g->voter[k]))
                continue;
            on_host += m->disks[g->voter[i].disk].host == m->disks[g->voter[k].disk].host;
            in_rack += m->disks[g->voter[i].disk].rack == m->disks[g->voter[k].disk].rack;
        }
        if (on_host > 1 || (racks && in_rack > 1 && 2 * in_rack > g->n_voters))
            return false;
    }
    return true;
}

void model_attach(struct model *m, struct plan_group *g, uint32_t host)
{
    for (struct plan_group *o = m->groups; o < m->groups + m->in.n_groups; o++) {
        if (o == g || (g->volume && o->volume == g->volume)) {
            o->locality = host == PLAN_NONE ? PLAN_LOCALITY_NONE : PLAN_LOCALITY_FOLLOW;
            o->user_host = host;
        }
    }
}

bool model_is_local(const struct model *m, const struct plan_group *g)
{
    for (unsigned i = 0; g->locality && i < g->n_voters; i++)
        if (!g->voter[i].is_witness && m->disks[g->voter[i].disk].host == g->user_host)
            return true;
    return false;
}

unsigned model_local_percent(const struct model *m)
{
    unsigned n_used = 0, n_local = 0;
    for (const struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++) {
        n_used += g->locality != PLAN_LOCALITY_NONE;
        n_local += model_is_local(m, g);
    }
    return n_used ? 100 * n_local / n_used : 0;
}

/* The catalog gives up its redundancy only on an operator's order, and only after the volumes. */
static unsigned catalog_voters_min(const struct model *m)
{
    bool is_ordered = false;
    for (uint32_t i = 0; i < m->in.n_disks; i++)
        is_ordered |= m->disks[i].draining || m->disks[i].declared_lost;
    for (const struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++)
        is_ordered &= g->is_catalog || g->n_voters == 1;
    return is_ordered ? 1 : 3;
}

static void change_voters(struct model *m, struct plan_group *g, const struct plan_step *s)
{
    struct plan_group old = *g;
    g->n_voters = g->n_learners = 0;
    for (unsigned i = 0; i < old.n_voters; i++) {
        if (s->retire >> i & 1)
            drop_member(m, g, old.voter[i]);
        else
            g->voter[g->n_voters++] = old.voter[i];
    }
    for (unsigned i = 0; i < old.n_learners; i++) {
        bool complete = old.learner[i].state == PLAN_MEMBER_COMPLETE;
        assert((s->promote ^ s->unlist) >> i & 1);
        assert(complete || !(s->promote >> i & 1));
        if (s->promote >> i & 1)
            g->voter[g->n_voters++] = old.learner[i];
        else if (complete)
            drop_member(m, g, old.learner[i]);
    }
    unsigned n = model_count_copies(g, false), n_old = model_count_copies(&old, false);
    assert(n == 2 ? g->n_voters <= 3 && !g->is_catalog : n == g->n_voters && n % 2 == 1);
    assert(2 * count_complete(g) > g->n_voters);
    assert(n >= min_u64(n_old, g->is_catalog ? catalog_voters_min(m) : g->n_wanted));
    assert(n != 2 || model_count_copies(g, true) >= min_u64(model_count_copies(&old, true), 2));
    for (unsigned i = 0; g->is_coded && i < g->n_voters; i++)
        assert(g->voter[i].position && g->voter[i].position != g->voter[(i + 1) % n].position &&
               !g->voter[i].is_witness);
    m->n_local_copies_lost += model_is_local(m, &old) && !model_is_local(m, g);
    m->n_steps_to_two_voters += g->n_voters == 2 && old.n_voters != 2;
    assert(is_spread(m, g, g->n_voters == old.n_voters && is_spread(m, &old, true)));
}

static void apply(struct model *m, const struct plan_step *s)
{
    struct plan_group *g = &m->groups[s->group];
    assert(!g->busy && 2 * count_complete(g) > g->n_voters);
    g->memory = plan_remember(g, s);
    if (s->n_add == 0) {
        change_voters(m, g, s);
        return;
    }
    assert(g->n_learners == 0 && !s->retire);
    assert(s->reason != PLAN_LOCALITY ||
           (g->locality == PLAN_LOCALITY_FOLLOW && !model_is_local(m, g) &&
            count_complete(g) == g->n_voters && m->disks[s->add[0]].host == g->user_host));
    for (unsigned i = 0; i < s->n_add; i++) {
        const struct plan_disk *d = &m->disks[s->add[i]];
        assert(d->state == PLAN_DISK_UP && !d->draining && !d->maintenance && !d->condition);
        g->learner[g->n_learners++] = (struct plan_member){s->add[i], PLAN_MEMBER_INCOMPLETE,
                                                           plan_adds_witness(s, i), s->position};
        m->moved_bytes[s->reason] += bytes_of(g, g->learner[i]);
    }
    m->resync_ends_s[s->group] = m->now_s + bytes_of(g, g->learner[0]) / MODEL_RESYNC_BYTES_PER_S;
}

/* Returns true if any resync was running. */
static bool run_resyncs(struct model *m)
{
    uint8_t *into = must_calloc(m->in.n_disks, 1);
    bool running = false;
    for (struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++) {
        for (struct plan_member *l = g->learner; l < g->learner + g->n_learners; l++) {
            if (l->state == PLAN_MEMBER_COMPLETE || m->disks[l->disk].state != PLAN_DISK_UP)
                continue;
            running = true;
            into[l->disk]++;
            assert(into[l->disk] <= PLAN_MOVES_INTO_DISK);
            if (m->resync_ends_s[g - m->groups] <= m->now_s) {
                l->state = PLAN_MEMBER_COMPLETE;
                store_member(m, g, *l);
            }
        }
    }
    free(into);
    return running;
}

static uint64_t cpu_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    return (uint64_t)t.tv_sec * NS_PER_S + (uint64_t)t.tv_nsec;
}

bool model_step(struct model *m)
{
    struct plan_output out;
    model_random(m, 1);
    uint64_t began = cpu_ns();
    plan(&m->in, &out);
    uint64_t took = cpu_ns() - began;
    m->n_plans++;
    m->plan_cpu_ns += took;
    m->plan_cpu_max_ns = max_u64(m->plan_cpu_max_ns, took);
    for (uint32_t i = 0; i < out.n_steps; i++)
        apply(m, &out.steps[i]);
    m->in.rebalancing = out.rebalancing;
    m->n_unplaced = out.n_unplaced;
    if (out.n_unplaced > 0)
        m->obstacle = out.unplaced[0].obstacle;
    m->heal_pause = out.heal_pause;
    m->now_s += m->interval_s;
    bool active = run_resyncs(m) || out.n_steps > 0;
    plan_output_free(&out);
    return active;
}

uint64_t model_settle(struct model *m)
{
    uint64_t n = 0;
    for (; model_step(m); n++)
        assert(n < STEPS_TO_REST_MAX);
    return n * m->interval_s;
}

bool model_is_whole(const struct model *m, bool racks)
{
    for (const struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++)
        if (g->n_learners > 0 || count_complete(g) < g->n_voters || g->n_voters == 2 ||
            (!g->is_catalog && model_count_copies(g, false) != g->n_wanted) ||
            !is_spread(m, g, racks))
            return false;
    return true;
}

double model_imbalance(const struct model *m, double *ret_mean)
{
    double sum = 0, lowest = 100, highest = 0, n = 0;
    for (const struct plan_disk *d = m->disks; d < m->disks + m->in.n_disks; d++) {
        if (d->state != PLAN_DISK_UP || d->draining || d->only_witnesses)
            continue;
        double fill = 100.0 * (double)d->shard->used_bytes / (double)d->shard->capacity_bytes;
        lowest = fmin(lowest, fill);
        highest = fmax(highest, fill);
        sum += fill;
        n++;
    }
    *ret_mean = sum / n;
    return fmax(highest - *ret_mean, *ret_mean - lowest);
}
