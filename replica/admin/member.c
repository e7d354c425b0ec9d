/* SPDX-License-Identifier: Apache-2.0 */
/* See member.h. */
#include "replica/admin/member.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "replica/group/obstacles.h"
#include "replica/resync/behind.h"
#include "replica/scrub/failed_reads.h"
#include "replica/scrub/verify.h"
#include "replica/server/proof.h"
#include "replica/server/read.h"

struct replica_group *replica_add_group(struct replica *r, const struct acceptor_state *s)
{
    struct replica_group *g = group_new(r, s);
    g->waiting_reads = read_list_new();
    behind_init(g);
    return g;
}

void replica_stop_group(struct replica_group *g)
{
    credits_stop(g);
    behind_tell(g, BEHIND_STOP);
    divergence_stop(g);
    failed_reads_stop(g);
    verify_stop(g);
}

static void free_member(struct replica_group *g)
{
    read_list_free(g->waiting_reads);
    behind_free(g);
    free(g->waiting_pulls);
    free(g->failed_reads);
    free(g->verification);
    group_free(g);
}

/* No operation that is in progress may change the log from now on. */
static void stop_voting(struct replica_group *g)
{
    MARK("divergence: outvoted");
    backlog_drop_group(g);
    if (g->acceptor.stream != ACCEPTOR_NO_LINK)
        replica_step(
            g, &(struct acceptor_event){.type = ACCEPTOR_LINK_DOWN, .link = g->acceptor.stream});
    behind_tell(g, BEHIND_OUTVOTED);
}

static void on_peer_up(struct peer *p)
{
    struct replica *r = container_of(p->peers, struct replica, peers);
    list_for_each(l, &r->groups->live)
        divergence_peer_is_up(container_of(l, struct replica_group, link), p);
    proof_peer_is_up(r);
}

/* Is asked before a peer's reply is used. It refuses the replies of a peer whose log contradicts
 * the member's (D2), and records why a peer could not help. */
static bool admits_reply(struct peer *p, const struct msg *m)
{
    struct replica *r = container_of(p->peers, struct replica, peers);
    if (m->type == MSG_FOUND) {
        contacts_on_found(r, m->u.found);
        return true;
    }

    if (m->type == MSG_PROOF_REPLY) {
        proof_on_reply(r, p, m);
        return true;
    }

    /* A former member is no contact, and each of its blocks needs its own proof. */
    if (m->type == MSG_BLOCKS_REPLY && (m->u.blocks_reply.flags & BLOCKS_OF_FORMER))
        return true;

    struct replica_group *g = m->type == MSG_HISTORY ? replica_find_foremost(r, m->group)
                                                     : replica_find_group(r, m->group);
    if (!g || g->life != GROUP_LIVE || !contact_of(g, p))
        return false; /* The request came from a member that was dropped since. */

    bool admitted = divergence_admits_answer(p, g, m);
    obstacles_note_reply(g, p,
                         admitted ? m : &(struct msg){.type = MSG_NACK, .u.holder.unknown = 0});
    if (admitted && m->type == MSG_CATCHUP_ENTRY)
        p->gave_log_ns = io_now(r->reactor);
    return admitted;
}

void members_init(struct replica *r)
{
    static const struct peers_handler of_peers = {.on_up = on_peer_up, .admits = admits_reply};
    static const struct groups_handler of_groups = {.on_behind = behind_lacks,
                                                    .on_divergence_changed = behind_note_state,
                                                    .on_complete = verify_if_lacking,
                                                    .on_outvoted = stop_voting,
                                                    .on_released = free_member};

    peers_init(&r->peers, &r->server.self, &of_peers);
    group_lists_init(r, &of_groups);
}
