/* SPDX-License-Identifier: Apache-2.0 */
/* See shard.h. */
#include "replica/shard/shard.h"

void shard_call(struct shards *sh, struct reactor_call *c, unsigned shard, reactor_call_fn *there,
                reactor_call_fn *back)
{
    assert(shard < sh->n);
    *c = (struct reactor_call){.from = sh->replica[0]->reactor,
                               .to = sh->replica[shard]->reactor,
                               .caller = sh,
                               .callee = sh->replica[shard],
                               .n_calls = &sh->n_calls,
                               .there = there,
                               .back = back};
    reactor_call(c);
}

void replica_take_settings(struct replica *r, struct cluster_settings s)
{
    r->settings = s;
    pace_init(&r->pace, s.resync_floor_bytes_per_s, s.resync_ceiling_bytes_per_s,
              r->superblock.shard_count, io_now(r->reactor));
}

void replica_follow_book(struct replica *r)
{
    uint64_t digest = book_digest(r->book);
    if (digest == r->book_digest)
        return;

    r->book_digest = digest;
    peers_follow_book(&r->peers);

    struct cluster_settings s = book_settings(r->book);
    if (s.resync_floor_bytes_per_s != r->settings.resync_floor_bytes_per_s ||
        s.resync_ceiling_bytes_per_s != r->settings.resync_ceiling_bytes_per_s)
        replica_take_settings(r, s);
}

void replica_begin_operation(struct replica *r)
{
    r->n_operations++;
}

void replica_end_operation(struct replica *r)
{
    assert(r->n_operations > 0);
    if (--r->n_operations == 0 && r->store_closed)
        r->closed(r->closed_user);
}
