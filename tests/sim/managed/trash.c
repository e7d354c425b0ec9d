/* SPDX-License-Identifier: Apache-2.0 */
/* Checks that a volume leaves the trash early only if that ends a shortage (M20). It reads the
 * simulated stores, and uses neither their reports nor any code of the manager. */
#include "tests/sim/managed/managed.h"

#define NEARLY_FULL_PERCENT 85u

static struct store *store_with(const struct daemon *d, const struct group *g)
{
    bool has = d && d->machine && d->machine->ready && peek_member(d->machine, g->id);
    return has ? peek_store(machine_shard_of(d->machine, g->id)) : NULL;
}

static uint64_t bytes_on(const struct daemon *d, const struct group *g)
{
    const struct store *store = store_with(d, g);
    return store ? store_temporary_bytes(store, g->id) +
                       store_used_bytes(store, peek_key(d->machine, g->id)) +
                       store_snapshot_bytes(store, peek_key(d->machine, g->id))
                 : 0;
}

static bool is_deleted(const struct group *g)
{
    return g->lead->membership.label.flags & LABEL_HIDDEN;
}

uint64_t trash_bytes_on(const struct daemon *d)
{
    uint64_t sum = 0;
    for (const struct group *g = d->sim->groups; g; g = g->next)
        sum += is_deleted(g) ? bytes_on(d, g) : 0;
    return sum;
}

/* Returns true if the volume, or a deleted base that it keeps, has data on the disk. */
static bool takes_space(const struct daemon *d, const struct group *lead)
{
    for (const struct group *g = d->sim->groups; g; g = g->next)
        if (g->lead == lead
                ? bytes_on(d, g) > 0
                : g->id == lead->membership.label.base.group && is_deleted(g) && takes_space(d, g))
            return true;
    return false;
}

static bool lowers_fill(const struct daemon *d, const struct store *store)
{
    struct store_stats st;
    store_get_stats(store, &st);
    uint64_t most = st.capacity_bytes - st.held_back_bytes;
    uint64_t used = min_u64(st.provisioned_bytes - st.free_bytes + st.reserved_bytes, most);
    return trash_bytes_on(d) >= used - used * NEARLY_FULL_PERCENT / 100;
}

static bool lets_writes_continue(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    unsigned n_before = 0, n_after = 0;
    bool relieves_copy =
        false; /* One full coded voter, or copy beside a witness, stops the writes. */
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct daemon *d = daemon_of_member(s, &m->voter[i]);
        if (!store_with(d, g))
            continue;
        bool has_room = !store_is_full(store_with(d, g));
        relieves_copy |= !has_room && trash_bytes_on(d) >= SIM_MIB &&
                         (membership_count_witnesses(m) > 0 || label_is_coded(&m->label)) &&
                         !member_is_witness(&m->voter[i]);
        n_before += has_room;
        n_after += has_room || trash_bytes_on(d) >= SIM_MIB;
    }
    return (relieves_copy || n_before <= m->n_voters / 2u) && n_after > m->n_voters / 2u;
}

static bool trash_ends_shortage(const struct daemon *d)
{
    for (const struct group *g = d->sim->groups; g; g = g->next) {
        const struct store *store = store_with(d, g);
        if (store && store_is_full(store) &&
            (lowers_fill(d, store) ||
             (!is_deleted(g) && g != checker_catalog(d->sim) && lets_writes_continue(d->sim, g))))
            return true;
    }
    return lasting_needs_purge(d);
}

void trash_watch(const struct daemon *d)
{
    for (struct group *g = d->sim->groups; g; g = g->next)
        if (label_is_in_trash(&g->membership.label) && takes_space(d, g) && trash_ends_shortage(d))
            g->purge_helps_ns = sim_now(d->sim->world);
}
