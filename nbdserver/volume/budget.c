/* SPDX-License-Identifier: Apache-2.0 */
/* Divides the memory for retained entries among volumes, and among the groups of each volume. */
#include "nbdserver/volume/volume_internal.h"

/* Records a user's new amount, and returns the most that the user may have. */
static uint64_t take_share(struct volume_budget *b, uint64_t old_bytes, uint64_t bytes)
{
    b->used_bytes = b->used_bytes - old_bytes + bytes;
    b->n_users = b->n_users - (old_bytes > 0) + (bytes > 0);
    return b->used_bytes > b->limit_bytes ? b->limit_bytes / b->n_users : UINT64_MAX;
}

void volume_share_budget(struct volume *v, struct group_session *g)
{
    struct volume_budget *own = &v->budget;
    uint64_t bytes = g->closing ? 0 : g->proposer->retained_bytes;

    /* The volume's limit is its own setting, or its share of the common budget if that is less. */
    own->limit_bytes = v->env.retain_bytes;
    if (v->options.budget)
        own->limit_bytes =
            min_u64(own->limit_bytes, take_share(v->options.budget, own->used_bytes,
                                                 own->used_bytes - g->budget_bytes + bytes));

    /* The groups divide the volume's limit in the same way. */
    uint64_t share = min_u64(own->limit_bytes, take_share(own, g->budget_bytes, bytes));
    g->budget_bytes = bytes;
    if (share == g->proposer->params.retain_bytes)
        return;

    proposer_set_retention(g->proposer, io_now(v->reactor), share, &g->sink);
    v->env.pump_again = true;
}
