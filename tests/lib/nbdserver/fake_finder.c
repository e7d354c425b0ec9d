/* SPDX-License-Identifier: Apache-2.0 */
/* Answers FIND for tests: see fake_finder.h. */
#include "tests/lib/nbdserver/fake_finder.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"

void fake_answer_find(struct wire_peer *p, const struct msg *m, const struct found_group *known,
                      uint32_t n)
{
    const struct find_request *q = m->u.find;
    struct find_reply *r = must_calloc(1, sizeof *r + n * sizeof *known);
    for (const struct found_group *k = known; k < known + n; k++)
        if (q->group ? q->group == k->group
                     : !q->name[0] || strcmp(q->name, k->membership.label.name) == 0)
            r->found[r->n++] = *k;
    wire_peer_send(p, &(struct msg){.type = MSG_FOUND, .cookie = m->cookie, .u.found = r});
    free(r);
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct fake_finder *f = p->user;
    f->n_asked += m->type == MSG_FIND;
    if (f->is_mute)
        return;
    if (m->type == MSG_HELLO) {
        struct msg hello = *m;
        hello.u.hello.role = f->node.role;
        hello.u.hello.identity = f->node.identity;
        TEXT_SET(hello.u.hello.name, f->node.name);
        wire_peer_send(p, &hello);
    } else if (m->type == MSG_FIND) {
        fake_answer_find(p, m, f->knows, f->n_known);
    }
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
    assert(!reason);
}

static void on_accept(struct listener *l, struct conn *c)
{
    static const struct wire_handler handler = {.on_msg = on_msg, .on_closed = on_closed};
    struct fake_finder *f = l->user;
    unsigned i = 0;
    while (i < ARRAY_LEN(f->peer) && f->peer[i].conn)
        i++;
    assert(i < ARRAY_LEN(f->peer));
    f->peer[i] = (struct wire_peer){0};
    wire_peer_accept(&f->peer[i], c, &handler, f);
}

void fake_finder_open(struct fake_finder *f, struct sim_world *w, struct book *book,
                      enum node_role role, const char *name)
{
    *f = (struct fake_finder){.sim = sim_reactor_new(w, name, 1u << 26),
                              .node.role = (uint16_t)role};
    struct reactor *r = sim_reactor_io(f->sim);
    io_random(r, &f->node.identity, sizeof f->node.identity);
    TEXT_SET(f->node.name, name);
    TEXT_SET(f->node.host, name);
    snprintf(f->node.address, sizeof f->node.address, "%s:7", name);
    book_publish(book, &f->node);
    if (io_listen(r, f->node.address, on_accept, f, &f->listener) < 0)
        abort();
}

struct membership *fake_finder_add(struct fake_finder *f, uint64_t group, const char *name,
                                   const struct membership *m)
{
    assert(f->n_known < ARRAY_LEN(f->knows));
    struct found_group *k = &f->knows[f->n_known++];
    *k = (struct found_group){group, *m};
    TEXT_SET(k->membership.label.name, name);
    return &k->membership;
}
