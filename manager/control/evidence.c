/* SPDX-License-Identifier: Apache-2.0 */
/* See rules.h.
 *
 * Invariants:
 * - The copies began to read after each former member had left, and had last become reachable. A
 *   disk that returns after weeks is therefore not dropped on old evidence.
 * - A result counts only while its copy is a complete voter that answers. */
#include "manager/control/rules.h"

#include <stdlib.h>

#include "base/util/must.h"

#define REQUESTS_MAX 256u /* In flight, for all groups. */
#define STALLED_POLLS 60u

struct copy_evidence {
    struct managed_group *group;
    struct uuid identity;
    bool is_asking;
    uint64_t ask_at_ns;
    struct verify_reply reply;
};

struct evidence {
    struct verify_request order;
    struct uuid member[FORMER_MAX];         /* The reported identities, or zero. */
    uint32_t waived;                        /* A mask of those members. */
    uint32_t silent;                        /* A mask of those whose disks do not answer. */
    struct copy_evidence copy[MEMBERS_MAX]; /* In the order of the membership's voters. */
    uint64_t membership_slot;               /* Of the membership at the start. */
    uint64_t started_ns, progress_ns;
};

/* Returns the member's bit in the masks of the order, or 0. A disk and its image report the same
 * identities. */
static uint32_t mask_of(const struct evidence *e, const struct inventory_member *m)
{
    for (unsigned i = 0; e && i < e->order.n_former; i++)
        if (uuid_equal(&e->member[i], &m->row.identity) &&
            uuid_same_disk(&e->order.former[i], &m->disk->node.identity))
            return 1u << i;
    return 0;
}

/* Returns voter i if it is a copy that can verify now, and otherwise NULL. */
static const struct inventory_member *find_copy(const struct managed_group *g, unsigned i)
{
    if (i >= g->membership.n_voters)
        return NULL;

    const struct inventory_member *m =
        inventory_find_member(group_reports(g), &g->membership.voter[i]);
    if (!m || !rule_is_working_copy(g, m))
        return NULL;

    return m->row.membership.slot >= g->evidence->membership_slot ? m : NULL;
}

/* ---- the result ---- */

/* V1: two copies must have read all that the member has, or one if no other copy can verify. A
 * coded group needs one voter more in both cases, because one has only half of the data. */
enum evidence_state evidence_for(const struct managed_group *g, const struct inventory_member *m)
{
    const struct evidence *e = g->evidence;
    uint32_t mask = mask_of(e, m);
    unsigned n_asked = 0, n_needing = 0, n_independent = 0;
    if (!mask)
        return EVIDENCE_NONE;

    for (unsigned i = 0; i < MEMBERS_MAX; i++) {
        const struct inventory_member *copy = find_copy(g, i);
        const struct verify_reply *reply = &e->copy[i].reply;
        if (!copy)
            continue;

        n_asked++;

        /* A result says whether the copy needs blocks from the former member. */
        if (reply->has_result && uuid_equal(&e->copy[i].identity, &copy->row.identity))
            *(reply->needed & mask ? &n_needing : &n_independent) += 1;
    }

    uint64_t n_for_data = label_unit_blocks(&g->membership.label);
    uint64_t n_needed = n_for_data + (n_asked > n_for_data);
    if ((e->waived & mask) || n_independent >= n_needed)
        return EVIDENCE_SUFFICIENT;
    if (n_needing > 0)
        return EVIDENCE_MEMBER_NEEDED;

    bool is_stalled =
        manager_now(g->manager) - e->progress_ns > STALLED_POLLS * g->manager->timing.poll_ns;
    return is_stalled ? EVIDENCE_STALLED : EVIDENCE_PENDING;
}

bool evidence_is_missing(const struct managed_group *g, const struct inventory_member *m)
{
    enum evidence_state state = evidence_for(g, m);
    return state != EVIDENCE_NONE && state != EVIDENCE_SUFFICIENT;
}

const char *evidence_obstacle(const struct managed_group *g, const struct inventory_member *m)
{
    static const char *const text[] = {
        [EVIDENCE_STALLED] = "the other replicas make no progress in verifying their data",
        [EVIDENCE_MEMBER_NEEDED] = "it may have blocks that the other replicas cannot read",
    };
    return text[evidence_for(g, m)];
}

/* The member's identity alone would not do: late founders of several groups share one, and so do a
 * disk and its image. */
struct uuid evidence_orphan_id(const struct inventory_member *m)
{
    struct uuid id = m->row.identity;
    memcpy(&id, &m->disk->node.identity, MEMBER_DISK_BYTES);
    for (unsigned i = 0; i < sizeof m->row.group; i++)
        id.b[i] ^= (uint8_t)(m->row.group >> 8 * i);
    return id;
}

void evidence_waive(struct managed_group *g, const struct inventory_member *m)
{
    assert(evidence_obstacle(g, m));
    g->evidence->waived |= mask_of(g->evidence, m);
    group_wake(g, 0);
}

/* ---- asking the copies ---- */

static void forget_copy(struct copy_evidence *c)
{
    if (c->is_asking) {
        rpc_cancel(c->group->manager->rpc, c);
        c->group->manager->term.n_verify_requests--;
    }
    *c = (struct copy_evidence){0};
}

void evidence_forget(struct managed_group *g)
{
    for (unsigned i = 0; g->evidence && i < MEMBERS_MAX; i++)
        forget_copy(&g->evidence->copy[i]);
    free(g->evidence);
    g->evidence = NULL;
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct copy_evidence *c = user;
    struct managed_group *g = c->group;
    struct verify_reply old = c->reply;
    c->is_asking = false;
    g->manager->term.n_verify_requests--;
    if (result->error || result->reply->type != MSG_VERIFY_REPLY) {
        c->reply.has_result = 0;
        return;
    }

    c->reply = *result->reply->u.verify_reply;
    if (!old.has_result && c->reply.n_steps != old.n_steps)
        g->evidence->progress_ns = manager_now(g->manager);
    if (c->reply.has_result != old.has_result || c->reply.needed != old.needed)
        group_wake(g, 0);
}

static void ask_copies(struct managed_group *g)
{
    struct manager *m = g->manager;
    struct evidence *e = g->evidence;
    struct msg request = {.type = MSG_VERIFY, .group = g->id, .u.verify = &e->order};
    uint64_t pause_ns = manager_backoff_ns(m, e->started_ns);

    /* A disk takes no new copy while it has a former one. */
    e->order.is_urgent =
        g->membership.n_learners == 0 &&
        (g->unplaced || rule_count_copies(g) < managed_label(g->volume)->n_replicas);

    for (unsigned i = 0; i < MEMBERS_MAX; i++) {
        const struct inventory_member *copy = find_copy(g, i);
        struct copy_evidence *c = &e->copy[i];
        if (!copy || !uuid_equal(&c->identity, &copy->row.identity))
            forget_copy(c);

        if (!copy || c->is_asking)
            continue;
        if (manager_now(m) < c->ask_at_ns || m->term.n_verify_requests >= REQUESTS_MAX)
            continue;

        *c = (struct copy_evidence){g, copy->row.identity, true, manager_now(m) + pause_ns,
                                    c->reply};
        m->term.n_verify_requests++;
        rpc_call(m->rpc, &c->identity, &request, m->timing.command_ns, on_reply, c);
    }

    /* The groups of a returning disk must not all ask at the same moment. */
    group_wake(g, pause_ns + manager_random(m) % pause_ns);
}

/* Begins a new verification for these former members, and discards all earlier results. */
static void start(struct managed_group *g, const struct inventory_member **former, unsigned n)
{
    evidence_forget(g);
    struct evidence *e = g->evidence = must_calloc(1, sizeof *e);
    e->started_ns = e->progress_ns = manager_now(g->manager);
    e->membership_slot = g->membership.slot;
    e->order = (struct verify_request){.id = manager_draw_token(g->manager),
                                       .slot = g->membership.slot,
                                       .recoveries = g->membership.label.recoveries,
                                       .n_former = (uint8_t)n};

    for (unsigned i = 0; i < n; i++) {
        const struct member_row *row = &former[i]->row;
        e->member[i] = e->order.former[i] = row->identity;
        memcpy(&e->order.former[i], &former[i]->disk->node.identity, MEMBER_DISK_BYTES);

        /* Positions can be compared only in a log that has neither missed a recovery nor diverged.
         */
        if (row->membership.label.recoveries == e->order.recoveries &&
            !(row->flags & MEMBER_DIVERGED))
            e->order.same_log |= (uint16_t)(1u << i);
    }

    for (unsigned i = 0; i < g->membership.n_voters; i++)
        collector_poll(g->manager->collector, &g->membership.voter[i]);
}

/* V2: a former member may have caught up after it has left. A copy that is behind it proves nothing
 * about those writes. The copy answers again when it has them, and does not read its data twice. */
static void cover_later_writes(struct evidence *e, const struct inventory_member *m)
{
    if (!(e->order.same_log & mask_of(e, m)) || m->row.commit <= e->order.slot)
        return;

    MARK("manager: a former member has later writes");
    e->order.slot = m->row.commit;
    for (unsigned i = 0; i < MEMBERS_MAX; i++)
        forget_copy(&e->copy[i]);
}

/* V7: the evidence against a silent member lets an operator remove its disk. A member that was
 * replaced during its silence needs none, because its successor has read all blocks. */
static bool needs_evidence(const struct managed_group *g, const struct inventory_member *m)
{
    const struct membership *known = &m->row.membership;
    bool has_left_before_silence =
        mask_of(g->evidence, m) || !membership_lists(known, &m->row.identity);
    bool has_no_successor =
        !label_is_coded(&known->label) && !member_is_witness(&m->row.identity) &&
        membership_count_copies(&g->membership) < membership_count_copies(known);
    return (rule_member_obeys(m) || has_left_before_silence || has_no_successor) &&
           rule_is_former_member(g, m);
}

void evidence_collect(struct managed_group *g)
{
    const struct inventory_member *former[FORMER_MAX];
    struct evidence *e = g->evidence;
    uint32_t n = 0, covered = 0;

    for (const struct inventory_member *m = group_members(g); m && n < FORMER_MAX; m = m->next) {
        if (!needs_evidence(g, m))
            continue;

        /* V2: the verification begins again when a member returns. */
        bool has_returned = e && (e->silent & mask_of(e, m)) && rule_member_obeys(m);
        former[n++] = m;
        covered |= has_returned ? 0 : mask_of(e, m);
    }

    if (n == 0) {
        evidence_forget(g);
        return;
    }

    /* The running verification no longer counts for the members that are not covered. */
    for (unsigned i = 0; e && i < e->order.n_former; i++)
        if (!(covered >> i & 1))
            e->member[i] = (struct uuid){0};

    /* A member that is not covered, or a recovery of the group, needs a new verification. */
    if (!e || (uint32_t)__builtin_popcount(covered) < n ||
        e->order.recoveries != g->membership.label.recoveries)
        start(g, former, n);

    for (unsigned i = 0; i < n; i++) {
        if (!rule_member_obeys(former[i]))
            g->evidence->silent |= mask_of(g->evidence, former[i]);
        cover_later_writes(g->evidence, former[i]);

        struct term *term = &g->volume->manager->term;
        if (evidence_is_missing(g, former[i]) && former[i]->disk->index < term->n_disks)
            term->disks[former[i]->disk->index].unverified_ns = manager_now(g->volume->manager);
    }

    ask_copies(g);
}
