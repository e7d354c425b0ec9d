/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the work that commands have begun and not ended, with its owner and its deadline
 * (docs/internals/cluster.md#leftovers).
 *
 * Invariant: a deadline only makes the status name the leftover. Nothing is deleted or released
 * here, because a silent command may still run. */
#include <endian.h>
#include <stdlib.h>

#include "base/api/snapshot_kind.h"
#include "base/proto/permit.h"
#include "base/rpc/principal.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/uuid.h"
#include "manager/history/conditions.h"
#include "manager/watch/watch.h"

#define JOIN_DEADLINE_S 30u
#define SNAPSHOT_DEADLINE_S 60u           /* A command reports six times in this period. */
#define UNREPORTED_DEADLINE_S (6 * 3600u) /* For a command that may be unable to report. */
#define DRAFT_DEADLINE_S 3600u            /* It outlasts the retries of a restore. */
#define RESTART_DEADLINE_S 3600u
#define MAINTENANCE_DEADLINE_S 86400u
#define FETCHES_PER_TICK 32u
/* A leftover that appears later in a term is a new one. */
#define FIRST_SCAN_NS (60 * NS_PER_S)

#define HOST_PREFIX "host:"
#define HOST_HASH_OFFSET 8u /* See union own_id in tools/backup/create.c. */

struct scan {
    struct manager *manager;
    struct leftovers found;
    unsigned n_fetches;
};

static struct why key_of(const char *prefix, const char *name)
{
    struct why key;
    why_set(&key, "%s_%s", prefix, name);
    return key;
}

static bool was_overdue_in_last_term(struct manager *m, enum leftover_kind kind,
                                     const char *subject)
{
    return kind != LEFTOVER_MAINTENANCE && kind != LEFTOVER_RESTART &&
           manager_now(m) < m->term.started_ns + FIRST_SCAN_NS &&
           conditions_have(m->term.catalog, "operation_unfinished", subject);
}

static struct leftover *find(const struct leftovers *all, const char *key)
{
    const json_t *place = json_object_get(all->index, key);
    return place ? &all->at[json_integer_value(place)] : NULL;
}

/* Returns the entry, which is valid until the next call. Its age counts from the tick in which this
 * leader has first seen it. `subject` is that of its problem. */
static struct leftover *note(struct scan *s, const char *key, enum leftover_kind kind,
                             const char *subject, unsigned deadline_s)
{
    uint64_t now_ns = manager_now(s->manager);
    struct leftovers *found = &s->found;
    json_put_count(found->index, key, found->n);
    found->at = must_realloc(found->at, (found->n + 1) * sizeof *found->at);

    const struct leftover *known = find(&s->manager->leftovers, key);
    struct leftover *entry = &found->at[found->n++];
    if (known)
        *entry = *known;
    else
        *entry =
            (struct leftover){.kind = kind,
                              .deadline_s = deadline_s,
                              .since_ns = now_ns,
                              .is_inherited = was_overdue_in_last_term(s->manager, kind, subject)};

    /* A leftover that was overdue under the last leader stays overdue. */
    entry->age_s = (entry->is_inherited ? deadline_s : 0) + (now_ns - entry->since_ns) / NS_PER_S;
    return entry;
}

/* Viewers read the status and its events, and must not learn the names of users. */
static void put_owner(struct leftover *entry, const char *party)
{
    bool is_host = strncmp(party, "host ", strlen("host ")) == 0;
    TEXT_SET(entry->owner, is_host ? party : "an operator");
}

static bool has_daemon(const struct inventory_nodes *all, const char *host)
{
    for (uint32_t i = 0; i < all->n; i++)
        if (!inventory_is_removed(all->at[i]) && strcmp(all->at[i]->node.host, host) == 0)
            return true;
    return false;
}

/* ---- temporary snapshots ---- */

/* The name of an export's snapshot and the id of a backup's snapshot have a hash of their host. */
static struct why find_owner(const struct book *book, const struct snapshot_row *row,
                             bool is_export)
{
    uint32_t hash =
        is_export ? htobe32((uint32_t)strtoul(row->name + strlen(SNAPSHOT_EXPORT_PREFIX), NULL, 16))
                  : 0;

    struct node n;
    struct why owner = {"an unknown host"};
    struct uuid id;
    if (!snapshot_id_parse(strrchr(row->name, '-') + 1, &id))
        id = row->ref.id;
    if (!is_export)
        memcpy(&hash, id.b + HOST_HASH_OFFSET, sizeof hash);

    for (uint32_t i = 0; book_get(book, i, &n); i++)
        if (n.host[0] &&
            memcmp(pki_digest(n.host, strlen(n.host)).bytes, &hash, sizeof hash) == 0) {
            why_set(&owner, HOST_PREFIX "%s", n.host);
            break;
        }
    return owner;
}

static void note_snapshot(struct scan *s, const struct managed_volume *v,
                          const struct snapshot_row *row)
{
    const struct book *book = s->manager->book;
    enum snapshot_kind kind = snapshot_kind_of(row);
    if (kind != KIND_BACKUP && kind != KIND_EXPORT && kind != KIND_CLONE && kind != KIND_CSI_CLONE)
        return;

    struct why title;
    why_set(&title, "%s@%s", managed_name(v), row->name);
    struct why key = key_of(group_key(v->id).text, snapshot_id_text(&row->ref.id).s);
    struct leftover *entry =
        note(s, key.text, LEFTOVER_SNAPSHOT, title.text, UNREPORTED_DEADLINE_S);
    TEXT_SET(entry->name, managed_name(v));
    TEXT_SET(entry->snapshot, row->name);
    entry->volume = v->id;

    if (!*entry->owner)
        TEXT_SET(entry->owner, kind == KIND_CSI_CLONE ? "the CSI driver"
                               : kind == KIND_CLONE
                                   ? "a job"
                                   : find_owner(book, row, kind == KIND_EXPORT).text);

    /* A host sends reports, so it gets the short deadline. */
    bool is_of_host = strncmp(entry->owner, HOST_PREFIX, strlen(HOST_PREFIX)) == 0;
    if (entry->is_inherited || is_of_host)
        entry->deadline_s = SNAPSHOT_DEADLINE_S;
}

/* While a newer table is fetched, the last one keeps the ages of its snapshots. */
static void scan_volume(struct scan *s, struct managed_volume *v)
{
    if (!managed_label(v)->table_version || !managed_is_wanted(v) || managed_is_hidden(v))
        return;

    if (!managed_knows_snapshots(v) && rule_has_majority(&v->first, 0) &&
        s->n_fetches++ < FETCHES_PER_TICK)
        managed_fetch_snapshots(v);

    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++)
        if (v->snapshots->row[i].state == SNAPSHOT_LIVE)
            note_snapshot(s, v, &v->snapshots->row[i]);
}

void leftovers_renew(const struct managed_volume *v, const char *snapshot_id)
{
    struct leftover *entry =
        find(&v->manager->leftovers, key_of(group_key(v->id).text, snapshot_id).text);
    if (!entry)
        return;

    entry->is_inherited = false;
    entry->since_ns = manager_now(v->manager);
    entry->deadline_s = SNAPSHOT_DEADLINE_S;
}

/* ---- drafts ---- */

/* A running restore or import keeps its draft open, however slow it is. */
static void scan_draft(struct scan *s, const struct managed_volume *v)
{
    bool is_draft =
        managed_is_wanted(v) && !managed_is_hidden(v) && label_is(managed_label(v), IS_RESTORING);
    if (!is_draft || !v->first.unleased_ns)
        return;

    struct leftover *entry =
        note(s, group_key(v->id).text, LEFTOVER_DRAFT, managed_name(v), DRAFT_DEADLINE_S);
    TEXT_SET(entry->name, managed_name(v));
    entry->volume = v->id;
}

/* ---- joins ---- */

/* Notes a storage host that has joined, but whose daemons have not registered. */
static void scan_join(struct scan *s, const struct node *host)
{
    const struct manager *m = s->manager;
    char id[37];
    if (host->principal.role < PRINCIPAL_STORAGE || !host->host[0] ||
        has_daemon(&m->inventory->managers, host->host))
        return;

    bool manages = principal_runs_manager(m->book, host);
    if (!manages && (has_daemon(&m->inventory->frontends, host->host) ||
                     has_daemon(&m->inventory->disks, host->host)))
        return;

    const char *owner = node_record(m, &host->identity).created_by.name;
    struct leftover *entry =
        note(s, uuid_format(&host->identity, id), LEFTOVER_JOIN, host->host, JOIN_DEADLINE_S);
    put_owner(entry, owner);
    TEXT_SET(entry->name, host->host);
    entry->manages = manages;
}

/* ---- maintenance and restarts ---- */

/* These deadlines may be longer than a term, so they use the date in the record. A stored mark may
 * have none. */
static void scan_mark(struct scan *s, const struct host_record *host, const struct host_mark *mark,
                      enum leftover_kind kind, unsigned deadline_s)
{
    if (!mark->is_set || host->is_removed)
        return;

    uint64_t now_s = record_now_s(s->manager->reactor);
    struct why key = key_of(kind == LEFTOVER_RESTART ? "restarting" : "maintenance", host->name);
    struct leftover *entry = note(s, key.text, kind, host->name, deadline_s);
    TEXT_SET(entry->name, host->name);
    put_owner(entry, mark->by);
    if (mark->since_s && mark->since_s <= now_s)
        entry->age_s = now_s - mark->since_s;
}

void leftovers_tick(struct manager *m)
{
    struct scan s = {.manager = m, .found.index = json_object()};
    struct managed_volume *v;
    struct node n;
    struct host_record host;

    for (struct catalog_cursor at = {0}; host_record_next(m->term.catalog, &at, &host);) {
        scan_mark(&s, &host, &host.maintenance, LEFTOVER_MAINTENANCE, MAINTENANCE_DEADLINE_S);
        scan_mark(&s, &host, &host.restarting, LEFTOVER_RESTART, RESTART_DEADLINE_S);
    }

    for (uint32_t cursor = 0; principal_next(m->book, &cursor, &n);)
        scan_join(&s, &n);

    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        scan_volume(&s, v);
        scan_draft(&s, v);
    }

    leftovers_clear(m);
    m->leftovers = s.found;
}

void leftovers_clear(struct manager *m)
{
    free(m->leftovers.at);
    json_decref(m->leftovers.index);
    m->leftovers = (struct leftovers){0};
}
