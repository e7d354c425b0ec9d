/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the problems of a group with two copies and a witness (docs/reference/layouts.md), and
 * those of a coded group, whose voters are the witnesses of each other. */
#include "manager/health/health_internal.h"

#include "base/proto/disk_class.h"

#define FORECAST_MAX_S (365.0 * 86400)
#define ACCEPT_ONE_COPY " If you accept a single copy, " DO_KEEP_ONE_COPY "."

bool health_is_witness_disk(const struct health_input *in, const struct inventory_node *disk)
{
    const char *name = disk_marks(in, disk).disk_class;
    return class_is_witness(name ? name : disk->drive.disk_class);
}

/* A witness holds only recent writes, so the advice for other disks does not apply. */
struct advice health_advice_for_witness_disk(const struct inventory_node *disk)
{
    return advice_format("The witnesses on %s free their space when both copies are up to date. To "
                         "gain time, make room on its file system, and " DO_FORCE_GROWTH
                         " on %s, which pauses its volumes.",
                         disk->node.name, disk->node.name, disk->node.host);
}

/* ---- the forecast ---- */

static uint64_t room_bytes(const struct inventory_shard *s)
{
    return s->summary.capacity_bytes - min_u64(s->summary.capacity_bytes, s->summary.used_bytes);
}

/* Returns the time until the witnesses fill the shard, or -1 if that is unknown. */
static double shard_full_in_s(const struct inventory_shard *s)
{
    double room = (double)room_bytes(s);
    double per_s = s->witness_growth.per_s;
    if (!s->up || !s->witness_growth.known)
        return -1;
    if (s->summary.flags & SHARD_FULL)
        return 0;
    return room < FORECAST_MAX_S * per_s ? room / per_s : FORECAST_MAX_S;
}

/* A negative time is unknown, and counts as the latest. */
static bool is_sooner(double a_s, double b_s)
{
    return a_s >= 0 && (b_s < 0 || a_s < b_s);
}

double health_witness_full_in_s(const struct inventory_node *disk)
{
    double least_s = -1;
    for (uint32_t i = 0; i < disk->n_shards; i++)
        if (is_sooner(shard_full_in_s(&disk->shard[i]), least_s))
            least_s = shard_full_in_s(&disk->shard[i]);
    return least_s;
}

static struct advice describe_forecast(const struct health_input *in,
                                       const struct inventory_member *witness)
{
    const struct inventory_shard *s = witness->shard;
    const char *name = witness->disk->node.name;
    double left_s = shard_full_in_s(s);
    struct unit_text room = units_size(room_bytes(s));

    if (left_s < 0)
        return advice_format("%s has %s free, and its growth is not measured yet", name, room.s);
    return advice_format("at the rate of the last %s, %s is full in %s%s",
                         units_duration(in->now_ns - s->witness_growth.at_ns).s, name,
                         left_s < FORECAST_MAX_S ? "about " : "more than a year",
                         left_s < FORECAST_MAX_S ? units_duration((uint64_t)left_s * NS_PER_S).s
                                                 : "");
}

/* The blocks that witnesses keep for the copies on one disk. */
struct holdings {
    bool is_coded; /* It counts the temporary fragments of coded groups instead. */
    uint64_t bytes;
    const struct inventory_member *first_full;
    bool on_several_disks;
};

/* Adds the data that the group's other voters keep for its copy on this disk. */
static void add_holdings(struct holdings *h, const struct inventory_group *g,
                         const struct uuid *disk)
{
    const struct membership *all = &g->membership;
    bool is_coded = label_is_coded(&all->label), has_copy = false;
    for (const struct uuid *id = all->voter; id < all->voter + all->n_voters; id++)
        has_copy |= !member_is_witness(id) && uuid_same_disk(id, disk);
    if (!has_copy || is_coded != h->is_coded)
        return;

    for (const struct uuid *id = all->voter; id < all->voter + all->n_voters; id++) {
        const struct inventory_member *witness = inventory_find_member(g, id);
        bool stands_in = is_coded ? !uuid_same_disk(id, disk) : member_is_witness(id);
        if (!stands_in || !inventory_member_works(witness))
            continue;

        h->bytes += inventory_temporary_bytes(witness);
        h->on_several_disks |= h->first_full && witness->disk != h->first_full->disk;
        if (!h->first_full ||
            is_sooner(shard_full_in_s(witness->shard), shard_full_in_s(h->first_full->shard)))
            h->first_full = witness;
    }
}

/* Says how much data is kept for the absent copy, and when the space for that runs out. */
static struct advice describe_holdings(const struct health_input *in, const struct verdict *v,
                                       const struct copy *absent, bool of_cluster)
{
    const struct inventory *inv = in->inventory;
    const struct inventory_group *g;
    struct holdings h = {.is_coded = verdict_is_coded(v)};

    for (uint32_t i = 0; of_cluster && i < inv->n_groups; i++)
        add_holdings(&h, inv->groups[i], absent->identity);
    for (uint32_t i = 0; !of_cluster && (g = inventory_next_part(inv, v->lead, &i));)
        add_holdings(&h, g, absent->identity);

    assert(h.first_full); /* The groups include that of the verdict. */
    struct advice forecast = describe_forecast(in, h.first_full);

    /* A row counts only the blocks that were written back. */
    struct advice amount =
        h.bytes ? advice_format("%s %s", h.is_coded ? "about" : "at least", units_size(h.bytes).s)
                : advice_format("any new writes");

    return advice_format("the %s %s for it; %s",
                         h.is_coded           ? "other disks hold"
                         : h.on_several_disks ? "witnesses hold"
                                              : "witness holds",
                         amount.s, forecast.s);
}

/* ---- problems ---- */

/* Returns the data voter for which the witness takes the writes, or NULL. */
static const struct copy *find_absent(const struct verdict *v)
{
    const struct copy *witness = verdict_witness(v);
    bool has_current_witness = witness && witness->state == COPY_UP_TO_DATE;
    bool lacks_one_voter = verdict_is_coded(v) ? v->n_up_to_date == STRIPE_BLOCKS
                                               : has_current_witness && v->n_current_copies == 1;
    if (!lacks_one_voter)
        return NULL;

    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++)
        if (c->state != COPY_UP_TO_DATE)
            return c;
    return NULL;
}

static struct advice advice_for_lost(const struct copy *c)
{
    return advice_format(
        "The manager replaces %s if another disk can take its place. Otherwise " DO_ADD_DISK_ON
        ", or add a host.",
        c->name, c->disk->node.host);
}

static struct advice advice_for_absent(const struct copy *c)
{
    if (c->state == COPY_LOST)
        return advice_for_lost(c);
    if (copy_catches_up(c))
        return advice_format("%s %s to catch up.", copy_is_full(c) ? "Make room for" : "Wait for",
                             c->name);
    return advice_format("Bring %s back. If it is lost, " DO_ADD_DISK
                         " or a server, and " DO_REBUILD_DISK ".",
                         c->name, c->name);
}

bool health_check_witness_full(const struct verdict *v, struct problems *p)
{
    const struct copy *absent = find_absent(v), *witness = verdict_witness(v);
    if (!absent || !witness || !copy_is_full(witness))
        return false;

    problems_add(p, HEALTH_ERROR, "witness_full", witness->name,
                 advice_format("%s" ACCEPT_ONE_COPY, advice_for_absent(absent).s).s,
                 "writes %s, because this witness has no more space for the writes that %s lacks",
                 copy_catches_up(absent) && !copy_is_full(absent) ? "wait" : "fail with ENOSPC",
                 absent->name);
    return true;
}

bool health_check_witness_alone(const struct verdict *v, struct problems *p)
{
    const struct copy *witness = verdict_witness(v);
    if (!witness || witness->state != COPY_UP_TO_DATE || v->n_current_copies > 0)
        return false;

    for (const struct copy *c = v->copy; c < v->copy + v->n_voters; c++) {
        if (!copy_catches_up(c))
            continue;
        problems_add(
            p, HEALTH_ERROR, "no_majority", c->name,
            c->detail->n_problems > 0 || copy_is_full(c)
                ? "Solve the other problem of this disk, or bring back the other copy."
                : "Keep both disks running, and wait. No recovery is needed.",
            "requests wait until this copy has fetched the newer writes from the witness on %s",
            witness->name);
        return true;
    }

    problems_add(
        p, HEALTH_ERROR, "no_majority", witness->name,
        "Bring back one of the disks with a copy. The witness has the writes that it has missed.",
        "requests wait, because only this witness works, and it has no copy of the data");
    return true;
}

/* The absence of a disk is one problem for the operator, whatever it does to each layout. The
 * command and the page show this problem as a part of its cause, and only with that advice. */
static void name_cause(struct problems *p, const char *code, const struct copy *absent)
{
    static const char *const of_disk[] = {"disk_lost", "disk_gone", "disk_down", "replica_failed"};
    for (size_t i = 0; i < ARRAY_LEN(of_disk); i++)
        if (problems_set_cause(p, code, absent->name, of_disk[i], absent->name))
            return;

    if (absent->disk)
        problems_set_cause(p, code, absent->name, "host_down", absent->disk->node.host);
}

/* Warns if the witness takes the writes of a copy that is not up to date. */
static void check_absent(const struct health_input *in, const struct verdict *v, struct problems *p)
{
    const struct copy *absent = find_absent(v);
    /* A copy is behind for a moment whenever a holder reaches it last. */
    if (!absent || copy_is_full(verdict_witness(v)) ||
        (absent->state == COPY_BEHIND && !verdict_witness(v)->member->row.used_bytes))
        return;

    bool is_urgent =
        !space_admits_fill(health_disk_fill_percent(verdict_witness(v)->disk), SPACE_FOR_HEALING);

    /* The set keeps the first description, so the costly sum is computed only once. */
    bool is_described = problems_have(p, "one_copy_reachable", absent->name);

    problems_add(p, HEALTH_WARNING, "one_copy_reachable", absent->name,
                 advice_format("%s Writes fail when the witness is full.%s",
                               advice_for_absent(absent).s, is_urgent ? ACCEPT_ONE_COPY : "")
                     .s,
                 "without this disk, only one copy is up to date; %s",
                 is_described ? "" : describe_holdings(in, v, absent, p->covers_cluster).s);

    if (!is_urgent) /* The urgent advice has a way out that the disk's advice lacks. */
        name_cause(p, "one_copy_reachable", absent);
}

/* Like check_absent(), for a coded group. */
static void check_fragments(const struct health_input *in, const struct verdict *v,
                            struct problems *p)
{
    const struct copy *absent = find_absent(v);
    if (!absent || (absent->state == COPY_BEHIND && inventory_witness_bytes(v->group) == 0))
        return;

    bool is_described = problems_have(p, "fragments_missing", absent->name);
    problems_add(p, HEALTH_WARNING, "fragments_missing", absent->name,
                 advice_format("%s Until then, even overwrites take space on the other disks, and "
                               "fail when one of those is full.",
                               advice_for_absent(absent).s)
                     .s,
                 "without this disk, older data with erasure coding has no redundancy; %s",
                 is_described ? "" : describe_holdings(in, v, absent, p->covers_cluster).s);
    name_cause(p, "fragments_missing", absent);
}

static void add_witness_down(const struct copy *witness, struct problems *p)
{
    struct advice advice =
        witness->state == COPY_LOST
            ? advice_for_lost(witness)
            : advice_format(
                  "Bring %s back. If it is lost, add a disk on a third host, and " DO_REBUILD_DISK
                  ".",
                  witness->name, witness->name);

    problems_add(p, HEALTH_WARNING, "witness_down", witness->name, advice.s,
                 "this witness does not work; there are two copies, but one more failure stops "
                 "the volume");
    name_cause(p, "witness_down", witness);
}

void health_check_witness(const struct health_input *in, const struct verdict *v,
                          struct problems *p)
{
    const struct copy *witness = verdict_witness(v);
    if (verdict_is_coded(v))
        check_fragments(in, v, p);
    else if (v->n_current_copies != 2)
        check_absent(in, v, p);
    else if (witness && witness->state != COPY_UP_TO_DATE && !copy_catches_up(witness))
        add_witness_down(witness, p);
    else if (v->n_voters == 2 && v->lead->membership.label.n_replicas == 2)
        problems_add(p, HEALTH_WARNING, "witness_down", "",
                     "The manager adds a witness if a third host has a disk with room.",
                     "there are two copies but no witness, so one failure stops the volume");
}
