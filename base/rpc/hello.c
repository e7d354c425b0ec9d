/* SPDX-License-Identifier: Apache-2.0 */
/* See hello.h. */
#include "base/rpc/hello.h"

#include <stdio.h>

#include "base/rpc/principal.h"
#include "base/util/text.h"

struct msg hello_make(const struct book *book, enum node_role role, const struct uuid *identity,
                      const char *name)
{
    /* HELLO has no ballot, so that field carries the features. The cluster's level never falls, so
     * the levels below it are of no use any more. */
    struct msg m = {.type = MSG_HELLO,
                    .ballot.counter = HELLO_CHAINS,
                    .u.hello = {.version = WIRE_VERSION,
                                .role = role,
                                .level_min = book_settings(book).level,
                                .level_max = LEVEL_MAX,
                                .cluster = *book_cluster(book),
                                .identity = *identity}};
    TEXT_SET(m.u.hello.name, name);
    return m;
}

struct endpoint endpoint_of(struct reactor *r, const struct book *book, const struct node *self,
                            struct tls *tls)
{
    struct endpoint e = {r, book, tls, self->role, self->identity, "", 0};
    TEXT_SET(e.name, self->name);
    return e;
}

void hello_send(const struct endpoint *self, struct wire_peer *to, uint64_t cookie, uint64_t offer)
{
    struct msg m = hello_make(self->book, self->role, &self->identity, self->name);
    m.cookie = cookie;

    /* HELLO has no group, so that field carries the offer. */
    m.group = offer;
    m.u.hello.n_shards = self->n_shards;
    wire_peer_send(to, &m);
}

static bool has_common_level(const struct book *book, const struct msg *m)
{
    return max_u64(book_settings(book).level, m->u.hello.level_min) <=
           min_u64(LEVEL_MAX, m->u.hello.level_max);
}

static const char *describe_versions(const struct msg *m)
{
    static _Thread_local char why[160];
    snprintf(why, sizeof why,
             "the protocol versions differ: this side uses protocol version %u, not %u; install "
             "a release of qbd on both hosts",
             WIRE_VERSION, m->u.hello.version);
    return why;
}

const char *hello_check(const struct book *book, const struct tls_identity *who,
                        const struct msg *m)
{
    if (m->type != MSG_HELLO)
        return "the first message must be HELLO";
    if (m->u.hello.version != WIRE_VERSION)
        return describe_versions(m);

    const char *wrong = wire_check_identity(who, m);
    if (!wrong)
        wrong = principal_check(book, who);
    if (wrong)
        return wrong;

    if (m->u.hello.role != ROLE_TOOL && !uuid_equal(&m->u.hello.cluster, book_cluster(book)))
        return "it belongs to another cluster";

    /* HELLO names no version, but exactly the daemons before 0.4 lack this flag. The commands of
     * 0.4 lack it too. */
    if (m->u.hello.role != ROLE_TOOL && !(m->ballot.counter & HELLO_CHAINS))
        return "one side runs a qbd before 0.4; " LEVEL_UPGRADE_ADVICE;
    if (!has_common_level(book, m))
        return "one side does not support the cluster's format level; compare qbd --version on "
               "both hosts, and upgrade the older one";
    return NULL;
}
