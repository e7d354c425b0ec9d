/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Removes a group from this replica at an operator's request (DROP).
 *
 * Invariants:
 * - The group is unknown from the moment of the request, and its id may be used again.
 * - No DROP of that id is answered before the drop is durable.
 * - The struct of a dropped group stays in replica.dropped until the drop is durable and the store
 *   has finished the group's reads. All other work refers to a group by its id, or is ended here.
 */
#include "replica/replica_internal.h"

#include <stdio.h>

#include "base/util/mark.h"

void drop_poll(struct replica_group *g)
{
    if (g->life != GROUP_DROPPED || g->n_store_reads > 0)
        return;
    list_remove(&g->link);
    replica_free_group(g);
}

static void on_durable(void *user, int err)
{
    struct replica_group *g = user;
    if (err)
        return; /* The store has failed, and the daemon exits soon. */
    g->life = GROUP_DROPPED;
    replica_send_deferred(g, UINT64_MAX);
    drop_poll(g);
}

static void drop(struct replica_group *g)
{
    struct replica *r = g->replica;
    MARK("replica: a group is dropped");
    backlog_drop_group(g);
    replica_stop_group(g);
    scrub_forget_group(g);
    serve_refuse_reads(g);
    replica_discard_deferred(g);
    hash_remove(&r->groups_by_id, g->id);
    list_remove(&g->link);
    list_remove(&g->peer_user_link);
    list_push_front(&r->dropped, &g->link);
    g->life = GROUP_DROPPING;
    store_drop_group(r->store, g->id, on_durable, g);
    repair_forget_group(g); /* The store has canceled the blocks that it was installing. */
    /* Without a checkpoint, the group would come back if the WAL were lost. */
    store_checkpoint(r->store);
}

/* Returns the newest group with this id whose drop is not durable yet, or NULL. */
static struct replica_group *find_dropping(struct replica *r, uint64_t id)
{
    list_for_each(l, &r->dropped) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        if (g->id == id && g->life == GROUP_DROPPING)
            return g;
    }
    return NULL;
}

static void refuse(struct connection *s, struct msg *done, int err, const char *why)
{
    done->u.done.error = err;
    snprintf(done->u.done.text, sizeof done->u.done.text, "%s", why);
    wire_peer_send(&s->peer, done);
}

void drop_on_request(struct connection *s, const struct msg *m)
{
    struct replica *r = s->replica;
    struct replica_group *g = replica_find_group(r, m->group);
    struct msg done = {.type = MSG_DONE, .cookie = m->cookie, .group = m->group};
    if (s->role != ROLE_TOOL) {
        refuse(s, &done, EPERM, "only the qbd tool may drop a volume");
        return;
    }
    if (g && !store_can_promise(r->store)) {
        refuse(s, &done, EAGAIN, "its log is full; try again");
        return;
    }
    if (g) {
        log_info("%s: dropped at the request of %s; its space is freed in the background", g->label,
                 s->name[0] ? s->name : "a tool");
        drop(g);
    }
    g = find_dropping(r, m->group);
    if (g)
        replica_defer(g, s->id, &done, UINT64_MAX);
    else
        wire_peer_send(&s->peer, &done);
}
