/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The snapshots that a service exports. They open no volume, so every front end serves them alike.
 *
 * Invariants:
 * - Each client's name is resolved anew in its handshake. The connection then keeps that snapshot.
 * - The volume's label checks the client then, and again whenever a lookup finds a later label.
 * - A snapshot is freed when no connection and no request points to it, and its limiter has no
 * debt.
 * - The snapshots of a volume share one limiter, which has the volume's limit.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "nbdserver/service/access.h"
#include "nbdserver/service/served.h"
#include "nbdserver/volume/snapshot/export.h"

/* The limits of an answer to LIST, which must fit into NBD_HANDSHAKE_UNSENT_MAX. */
#define LISTED_VOLUMES_MAX 64u
#define LISTED_SNAPSHOTS_MAX 2048u

struct shared_limiter {
    struct limiter limiter;
    uint32_t n_users;
    /* The label that gave the limit. The snapshots learn of a new label at different times. */
    struct membership membership;
};

struct served_snapshot {
    struct list link;
    uint64_t group;
    struct snapshot_export export;
    struct list admissions;
    struct shared_limiter *shared;
};

static struct served_snapshot *snapshot_of(struct list *link)
{
    return container_of(link, struct served_snapshot, link);
}

/* ---- resolving ---- */

static bool is_readable(const struct resolver *r, const struct snapshot_row *row)
{
    return row->state == SNAPSHOT_LIVE &&
           !label_snapshot_is_pending(&r->membership.label, row->ref.at.slot);
}

static void on_resolved(struct resolver *r)
{
    nbd_client_wake(r->user);
}

static void start_resolver(struct service *s, struct admission *a, const struct found_group *found)
{
    struct resolver *r = &a->resolver[a->n_resolvers++];
    *r = (struct resolver){.reactor = s->reactor,
                           .rpc = s->rpc,
                           .group = found->group,
                           .hint = found->membership,
                           .done = on_resolved,
                           .user = a->client};
    resolver_start(r);
}

void snapshots_forget_tables(struct admission *a)
{
    while (a->n_resolvers > 0)
        resolver_end(&a->resolver[--a->n_resolvers]);
    free(a->resolver);
    a->resolver = NULL;
}

bool snapshots_resolve(struct service *s, struct admission *a)
{
    if (!a->resolver) {
        a->resolver = must_calloc(1, sizeof *a->resolver);
        start_resolver(s, a, &a->found);
    }
    return a->resolver->is_done;
}

bool snapshots_resolve_listed(struct service *s, struct admission *a)
{
    if (!a->resolver) {
        a->resolver = must_calloc(LISTED_VOLUMES_MAX, sizeof *a->resolver);
        for (uint32_t i = 0; i < a->lookup.n_candidates && a->n_resolvers < LISTED_VOLUMES_MAX;
             i++) {
            const struct found_group *found = &a->lookup.candidate[i].found;
            const struct label *label = &found->membership.label;
            if (label->table_version != 0 && access_is_listed(label, &a->client->who, &s->policy))
                start_resolver(s, a, found);
        }
    }

    for (uint32_t i = 0; i < a->n_resolvers; i++)
        if (!a->resolver[i].is_done)
            return false;
    return true;
}

void snapshots_list(const struct service *s, struct admission *a)
{
    unsigned n = 0;

    for (const struct resolver *r = a->resolver; r < a->resolver + a->n_resolvers; r++) {
        const struct label *label = &r->membership.label;
        if (!label_is_exported(label) || !access_is_listed(label, &a->client->who, &s->policy))
            continue;

        for (unsigned i = 0; i < table_n_rows(r->table) && n < LISTED_SNAPSHOTS_MAX; i++) {
            char name[2 * NAME_MAX_BYTES];
            if (!is_readable(r, &r->table->row[i]))
                continue;

            snprintf(name, sizeof name, "%s@%s", label->name, r->table->row[i].name);
            nbd_client_list(a->client, name, NULL);
            n++;
        }
    }
}

/* ---- admitting ---- */

/* Returns the limiter of the volume's open snapshots, or a new one, with a reference for the
 * caller. */
static struct shared_limiter *share_limiter(struct service *s, uint64_t group)
{
    list_for_each(n, &s->snapshots) {
        struct served_snapshot *snapshot = snapshot_of(n);
        if (snapshot->group == group) {
            snapshot->shared->n_users++;
            return snapshot->shared;
        }
    }

    struct shared_limiter *shared = must_calloc(1, sizeof *shared);
    limiter_init(&shared->limiter, s->reactor);
    shared->n_users = 1;
    return shared;
}

static void follow_limit(struct served_snapshot *snapshot)
{
    struct shared_limiter *shared = snapshot->shared;
    const struct membership *m = snapshot_reader_membership(snapshot->export.reader);
    if (membership_is_later(&shared->membership, m))
        return;

    shared->membership = *m;
    limiter_set(&shared->limiter, m->label.limit, LIMITER_BURST_NS);
}

/* Returns the open snapshot of this row, and opens it if necessary. */
static struct served_snapshot *open_snapshot(struct service *s, const struct resolver *r,
                                             const struct snapshot_row *row)
{
    list_for_each(n, &s->snapshots) {
        struct served_snapshot *snapshot = snapshot_of(n);
        if (snapshot->group == r->group &&
            uuid_equal(&snapshot->export.export.snapshot, &row->ref.id)) {
            snapshot_reader_hint(snapshot->export.reader, &r->membership);
            return snapshot;
        }
    }

    struct served_snapshot *snapshot = must_calloc(1, sizeof *snapshot);
    struct snapshot_reader_options o = {.reactor = s->reactor,
                                        .rpc = s->rpc,
                                        .book = s->options.book,
                                        .fail_after_ns = s->options.fail_after_ns};
    snapshot_export_open(&snapshot->export, &o, r->group, &r->membership, row);

    snapshot->group = r->group;
    snapshot->shared = share_limiter(s, r->group);
    snapshot->export.export.limiter = &snapshot->shared->limiter;
    list_init(&snapshot->admissions);
    list_push_back(&s->snapshots, &snapshot->link);
    return snapshot;
}

void snapshots_admit(struct service *s, struct admission *a, struct export_answer *ret)
{
    const struct resolver *r = a->resolver;
    const struct export_name *asked = &a->client->asked;
    bool by_id = !uuid_is_zero(&asked->snapshot_id);
    const struct snapshot_row *row = by_id ? table_find_id(r->table, &asked->snapshot_id)
                                           : table_find_name(r->table, asked->snapshot);

    if (!row || !is_readable(r, row)) {
        export_answer_code(ret, EXPORT_UNKNOWN, NBD_REFUSAL_NO_SNAPSHOT,
                           "no such export: volume %s has no snapshot %s%s; see qbd snapshot list",
                           r->membership.label.name, by_id ? "with the id " : "",
                           by_id ? snapshot_id_text(&asked->snapshot_id).s : asked->snapshot);
        return;
    }

    struct served_snapshot *snapshot = open_snapshot(s, r, row);
    follow_limit(snapshot);
    /* The volume's sector size may have changed since an earlier client opened the snapshot. */
    snapshot->export.export.sector_bytes = label_sector_bytes(&r->membership.label);

    list_remove(&a->link);
    list_push_back(&snapshot->admissions, &a->link);

    a->client->asked.is_bound = true;
    *ret = (struct export_answer){
        .verdict = EXPORT_ADMIT, .export = &snapshot->export.export, .table = r->table};
}

/* ---- following and closing open snapshots ---- */

void snapshots_review(struct service *s)
{
    list_for_each(n, &s->snapshots) {
        struct served_snapshot *snapshot = snapshot_of(n);
        const struct label *label = &snapshot_reader_membership(snapshot->export.reader)->label;
        list_for_each(node, &snapshot->admissions) {
            struct admission *a = container_of(node, struct admission, link);
            snapshots_forget_tables(a); /* Only the handshake needs them. */
            admission_check_again(s, a->client, label);
        }

        follow_limit(snapshot);
        snapshot_export_drop_abandoned(&snapshot->export);
        snapshot_reader_look_again(snapshot->export.reader);
    }
}

void snapshots_close_unused(struct service *s)
{
    list_for_each_safe(n, &s->snapshots) {
        struct served_snapshot *snapshot = snapshot_of(n);
        bool is_used = !list_empty(&snapshot->admissions) || snapshot->export.export.n_requests > 0;

        /* Closing the snapshot would forget the debt, so a client could escape the limit. */
        if (is_used || (!s->stopping && limiter_has_debt(&snapshot->shared->limiter)))
            continue;

        if (--snapshot->shared->n_users == 0)
            free(snapshot->shared);
        snapshot_export_close(&snapshot->export);
        list_remove(&snapshot->link);
        free(snapshot);
    }
}

void snapshots_close(struct service *s)
{
    list_for_each(n, &s->snapshots)
        snapshot_export_close(&snapshot_of(n)->export);
}
