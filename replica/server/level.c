/* SPDX-License-Identifier: Apache-2.0 */
/* See level.h. */
#include "replica/server/level.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "replica/store/disk/superblock_writer.h"

struct level_note {
    struct replica *replica;
    struct superblock_writer_request request;
    bool writing;
    struct list creates; /* struct delayed_create */
};

struct delayed_create {
    struct list link;
    uint32_t caller;
    void (*serve)(struct caller *c, const struct msg *m);
    struct msg msg;
    struct membership membership;
};

static void serve_delayed_creates(struct replica *r)
{
    for (struct list *l;
         !r->level->writing && !r->closing && (l = list_pop_front(&r->level->creates));) {
        struct delayed_create *d = container_of(l, struct delayed_create, link);
        struct caller *c = server_find(&r->server, d->caller);
        if (c)
            d->serve(c, &d->msg);
        free(d);
    }
}

static void on_written(struct superblock_writer_request *q)
{
    struct replica *r = container_of(q, struct level_note, request)->replica;
    assert(r->level->writing);
    r->level->writing = false;

    if (q->err) {
        r->cb.on_fatal(r->cb.user, q->err, "cannot write the format level to the superblock");
    } else {
        r->superblock.features_incompat = q->now.features_incompat;
        if (r->shard == 0)
            log_info("this disk is now at format level %u", q->level);
        serve_delayed_creates(r);
    }

    replica_end_operation(r);
}

bool level_note(struct replica *r, unsigned level)
{
    if (level > LEVEL_MAX)
        return false;

    if ((format_features(level) & ~r->superblock.features_incompat) == 0)
        return true;
    if (r->level->writing || r->closing)
        return false;

    replica_begin_operation(r);
    r->level->request = (struct superblock_writer_request){
        .op = SUPERBLOCK_WRITER_LEVEL, .level = level, .fn = on_written};
    r->level->writing = true;
    superblock_writer_submit(store_superblock_writer(r->store), r->reactor, &r->level->request);
    return false;
}

bool level_delays_create(struct replica *r, const struct caller *c, const struct msg *m,
                         void (*serve)(struct caller *c, const struct msg *m))
{
    if (!label_is_coded(&m->u.create.membership->label) || level_note(r, ERASURE_LEVEL))
        return false;

    struct delayed_create *d = must_calloc(1, sizeof *d);
    *d = (struct delayed_create){
        .caller = c->id, .serve = serve, .msg = *m, .membership = *m->u.create.membership};
    d->msg.u.create.membership = &d->membership;
    list_push_back(&r->level->creates, &d->link);
    return true;
}

bool level_admits(const struct replica_group *g, const struct msg *m)
{
    const struct entry *e = m->type == MSG_ACCEPT ? m->u.accept.entry : NULL;
    if (e && e->kind == ENTRY_MEMBER && e->u[0].membership.label.level > LEVEL_MAX)
        return false;
    return g->acceptor.committed.label.level <= LEVEL_MAX;
}

void level_init(struct replica *r)
{
    r->level = must_calloc(1, sizeof *r->level);
    r->level->replica = r;
    list_init(&r->level->creates);
}

void level_free(struct replica *r)
{
    for (struct list *l; (l = list_pop_front(&r->level->creates));)
        free(container_of(l, struct delayed_create, link));
    free(r->level);
}
