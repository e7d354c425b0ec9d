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
};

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
    }

    replica_end_operation(r);
}

bool level_note(struct replica *r, unsigned level)
{
    if (level > LEVEL_MAX)
        return false;

    /* The store has noted LEVEL_MIN while it opened. */
    if (level <= LEVEL_MIN || (format_features(level) & ~r->superblock.features_incompat) == 0)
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
}

void level_free(struct replica *r)
{
    free(r->level);
}
