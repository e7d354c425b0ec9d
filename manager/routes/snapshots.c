/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that take, list and delete snapshots. None of them polls the disks or writes the
 * catalog, because a file system may be frozen while a snapshot is taken. */
#include <stdlib.h>
#include <time.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/api/snapshot_kind.h"
#include "base/util/crc32c.h"
#include "base/util/parse.h"
#include "base/util/units.h"
#include "manager/routes/routes.h"

/* These limits leave room in a volume's table for operators, schedules and backups. */
#define SNAPSHOTS_PER_CLIENT_MAX 32u
#define OWNED_SNAPSHOTS_MAX (SNAPSHOTS_MAX - 64u)

static const struct snapshot_row *find_row(const struct group_table *table, const char *text)
{
    struct uuid id;
    return snapshot_id_parse(text, &id) ? table_find_id(table, &id) : table_find_name(table, text);
}

const struct snapshot_row *snapshots_find(struct operation *op, const struct managed_volume *v,
                                          const char *text, bool or_bookmark)
{
    const struct snapshot_row *row = find_row(v->snapshots, text);
    if (row && (or_bookmark || snapshot_has_data(row)))
        return row;
    operation_fail(op, 404, "not_found", "volume %s has no snapshot %.64s; " SEE_SNAPSHOTS,
                   managed_name(v), text, managed_name(v));
    return NULL;
}

int snapshots_find_for_edit(struct change *c, const char *text, struct uuid *id,
                            const struct snapshot_row **ret)
{
    const struct group_table *table = c->group->volume->snapshots;
    *ret = uuid_is_zero(id) ? find_row(table, text) : table_find_id(table, id);
    if (!*ret)
        return change_refuse(c, -ENOENT, "there is no such snapshot; " SEE_SNAPSHOTS,
                             managed_name(c->group->volume));
    *id = (*ret)->ref.id;
    return 0;
}

json_t *snapshots_describe(const struct managed_volume *v, const struct snapshot_row *row,
                           const uint64_t *frees_bytes)
{
    bool hidden = row->state == SNAPSHOT_HIDDEN || managed_is_hidden(v);
    bool pending = label_snapshot_is_pending(managed_label(v), row->ref.at.slot);
    const char *state = !snapshot_has_data(row) ? "bookmark"
                        : hidden                ? "hidden"
                        : pending               ? "pending"
                                                : "live";

    json_int_t n_recoveries = 0;
    for (const struct managed_group *g = &v->first; g; g = g->next)
        n_recoveries += g->membership.label.recoveries;

    /* The row of a snapshot that was just taken lacks its position. */
    json_t *slot = row->ref.at.slot ? json_integer((json_int_t)row->ref.at.slot) : NULL;
    return json_pack(
        "{ss ss ss ss so sI si so ss so so* ss sb sI}", "id", snapshot_id_text(&row->ref.id).s,
        "name", row->name, "volume", managed_name(v), "volume_id", group_key(v->id).text,
        "created_at", json_string(units_time(row->created_at).s), "size_bytes",
        (json_int_t)row->size_blocks * BLOCK_SIZE, "sector_size_bytes",
        (int)label_sector_bytes(managed_label(v)), "frees_bytes",
        frees_bytes ? json_integer((json_int_t)*frees_bytes * label_unit_blocks(managed_label(v)))
                    : json_null(),
        "state", state, "clones", clones_list(v, row), "position", slot, "kind",
        snapshot_kind_name(snapshot_kind_of(row)), "csi_luks",
        claim_has_luks_header(managed_name(v)), "recoveries", n_recoveries);
}

/* ---- taking ---- */

struct taking {
    struct operation op;
    struct table_change wanted;
    struct snapshot_row row; /* The result, without its position if it is new. */
    int force;               /* Nearly full disks do not prevent it. */
    bool repeated;           /* An earlier request has taken it. */
    bool was_ordered;        /* A command of this request may have taken it. */
    bool is_pending;
    bool waits; /* The last attempt found that the volume is not ready. */
};

static int check_fill(struct change *c)
{
    const struct inventory_node *full = shortage_refuses_snapshot(c->group->volume);
    if (!full)
        return 0;
    return change_refuse(
        c, -ENOSPC,
        "its disk %s is %.0f %% full, and takes no new snapshots from %u %%; " SEE_STATUS
        " for what takes the space; delete that, or add a disk",
        full->node.name, health_disk_fill_percent(full), space_limit_percent(SPACE_FOR_SNAPSHOT));
}

static bool may_snapshot(const struct api_request *rq, const struct label *label)
{
    return rq->role >= API_CSI ||
           (label->attached_to[0] && label_find_attachment(label, rq->host, NULL) &&
            label_admits_name(label, rq->host));
}

/* Returns the owner of the snapshots that the caller takes. It is 0 for an operator, and otherwise
 * a hash of the caller that is never 0. */
uint32_t snapshots_owner(const struct api_request *rq)
{
    struct party p = request_party(rq);
    return rq->role == API_OPERATOR ? 0 : crc32c(p.text, strlen(p.text)) | 1;
}

int snapshots_check_room(struct change *c, enum api_role role, bool force)
{
    /* An operator has no share of the table, and may use force on nearly full disks. */
    if (role == API_OPERATOR)
        return force ? 0 : check_fill(c);

    const struct group_table *t = c->group->volume->snapshots;
    unsigned n_own = 0, n_owned = 0;
    for (unsigned i = 0; i < table_n_rows(t); i++) {
        n_own += snapshot_has_data(&t->row[i]) && t->row[i].owner == c->table_change.owner;
        n_owned += snapshot_has_data(&t->row[i]) && t->row[i].owner != 0;
    }

    if (role == API_CLIENT && n_own >= SNAPSHOTS_PER_CLIENT_MAX)
        return change_refuse(
            c, -EDQUOT,
            "a client host may keep %u snapshots of a volume; " DO_DELETE_A_SNAPSHOT
            " on a host with disks",
            SNAPSHOTS_PER_CLIENT_MAX);
    if (n_owned >= OWNED_SNAPSHOTS_MAX)
        return change_refuse(
            c, -EDQUOT,
            "the CSI driver and client hosts may keep %u snapshots of a volume; delete one first",
            OWNED_SNAPSHOTS_MAX);
    return check_fill(c);
}

int snapshots_check_caller(struct change *c, const struct api_request *rq,
                           const struct label *label, const char *name)
{
    if (!may_snapshot(rq, label))
        return change_refuse(
            c, -EACCES,
            "a client host may take a snapshot only of a volume that is attached "
            "exclusively to it and admits it; run the command on a host with disks");

    /* Retention would count these snapshots, and delete the real ones in their place. */
    if (rq->role < API_OPERATOR && snapshot_kind_of_name(name, "") == KIND_SCHEDULE)
        return change_refuse(
            c, -EACCES,
            "only schedules and operators may use a name of this form; choose another name");
    return 0;
}

bool snapshots_check_name(struct api_request *rq, const char *name)
{
    struct uuid ambiguous;
    if (!snapshot_id_parse(name, &ambiguous))
        return request_check_name(rq, "snapshot", name);
    api_fail(rq, 400, "invalid", "a name of 32 hex digits would be mistaken for an id");
    return false;
}

struct snapshot_row snapshots_new_row(const struct table_change *wanted, const struct membership *m)
{
    struct snapshot_row row = {.ref.id = wanted->id,
                               .size_blocks = m->size_blocks,
                               .created_at = wanted->created_at,
                               .state = SNAPSHOT_LIVE};
    TEXT_SET(row.name, wanted->name);
    return row;
}

/* The edit that takes a snapshot. It changes nothing if the volume is not ready, or if the snapshot
 * exists. on_taken() then retries or replies. */
static int take(struct change *c, struct membership *m)
{
    struct taking *s = c->user;
    const struct api_request *rq = s->op.rq;
    const struct snapshot_row *row = table_find_id(c->group->volume->snapshots, &s->wanted.id);

    /* A repeated request changes nothing, and must not offer a snapshot that cannot be read. */
    int err = permission_ask(c, &m->label, ACTION_READ_SNAPSHOT);
    if (err < 0)
        return err;
    if (snapshots_check_caller(c, rq, &m->label, s->wanted.name) < 0)
        return -EACCES;

    s->was_ordered |= c->in_doubt;
    s->is_pending = row && label_snapshot_is_pending(&m->label, row->ref.at.slot);

    /* W11: until the volume has settled, a further group may have a deleted snapshot with this
     * id. */
    if (row)
        s->waits = s->is_pending;
    else
        s->waits = m->label.unsettled_from || rule_find_stalled_further(c->group->volume) ||
                   mirror_is_in_round(c->group->volume);
    if (s->waits)
        return 0;

    /* The snapshot exists. Either this request has taken it, or an earlier request with the same
     * id. */
    if (row && strcmp(row->name, s->wanted.name) == 0) {
        s->row = *row;
        s->repeated = !s->was_ordered;
        return 0;
    }

    if (row || table_find_name(c->group->volume->snapshots, s->wanted.name))
        return change_refuse(c, -EEXIST, "the volume already has a snapshot with this %s",
                             row ? "id" : "name; choose another name, or delete that snapshot");

    s->wanted.created_at = io_wall_clock(s->op.manager->reactor) / NS_PER_S;
    s->row = snapshots_new_row(&s->wanted, m);
    c->table_change = s->wanted;
    return snapshots_check_room(c, rq->role, s->force);
}

static operation_step_fn order_snapshot;

/* The request waits here, so that it does not delay the other changes of the volume. */
static void on_taken(struct operation *op)
{
    const struct taking *s = container_of(op, struct taking, op);
    if (s->waits) {
        MARK("manager: a snapshot waits for the parts of its volume");
        op->changed = s->was_ordered || s->is_pending;
        const char *why =
            mirror_is_in_round(op->volume)
                ? "a round of its mirror is unfinished"
                : "a snapshot needs a majority of the replicas in every part of the volume";

        /* A part that stays without a majority fails the request early, unless the snapshot may
         * already exist. */
        if (!op->changed && rule_find_stalled_further(op->volume) &&
            manager_now(op->manager) - op->started_ns > manager_outage_wait_ns(op->manager))
            operation_fail(op, 503, "unavailable", "%s; " SEE_STATUS, why);
        else
            operation_retry(op, order_snapshot, "%s", why);
        return;
    }

    if (!s->repeated)
        log_info("snapshot %s@%s was taken", managed_name(op->volume), s->row.name);
    op->rq->without_event |= s->repeated;
    api_reply(op->rq, s->repeated ? 200 : 201, snapshots_describe(op->volume, &s->row, NULL));
}

static void order_snapshot(struct operation *op)
{
    operation_change(op, take, on_taken);
}

void route_create_snapshot(struct api_request *rq)
{
    const char *name, *id = NULL;
    int force = 0;
    struct managed_volume *v = request_volume(rq);
    if (!v || !request_unpack(rq, "{ss s?s s?b}", "name", &name, "id", &id, "force", &force) ||
        !snapshots_check_name(rq, name))
        return;

    struct taking *s = operation_start(rq, sizeof *s, "take snapshot %s@%s", managed_name(v), name);
    s->force = force;
    s->wanted.verb = TABLE_SNAPSHOT;
    s->wanted.owner = snapshots_owner(rq);
    TEXT_SET(s->wanted.name, name);
    io_random(rq->manager->reactor, &s->wanted.id, sizeof s->wanted.id);

    if (id && !snapshot_id_parse(id, &s->wanted.id)) {
        operation_fail(&s->op, 400, "invalid", "the id must be 32 random lower-case hex digits");
    } else {
        operation_bind_volume(&s->op, v);
        s->op.change.needs_snapshots = true;
        order_snapshot(&s->op);
    }
}

void route_renew_snapshot(struct api_request *rq)
{
    rq->without_event = true;
    const struct managed_volume *v = request_volume(rq);
    if (!v || !request_unpack(rq, "{}"))
        return;

    leftovers_renew(v, rq->second_argument);
    struct mirror_record mirror = mirror_of(v);

    /* The mirror then keeps its older snapshots for a while, because the caller may be cloning one.
     */
    if (mirror.exists)
        mirror_state(rq->manager->mirrors, &mirror)->used_ns = manager_now(rq->manager);
    api_reply(rq, 200, json_object());
}

/* ---- deleting ---- */

struct deletion {
    struct operation op;
    struct uuid id; /* A later attempt must not delete a new snapshot with the same name. */
    char name[NAME_MAX_BYTES];
    bool deferred; /* Clones still need it. */
};

/* The request may have only the id, which means nothing to the user. */
static void name_deletion(struct deletion *d, const struct snapshot_row *row)
{
    if (!row || !row->name[0])
        return;
    TEXT_SET(d->name, row->name);
    snprintf(d->op.action, sizeof d->op.action, "delete snapshot %.63s@%s",
             managed_name(d->op.volume), d->name);
}

static int delete_row(struct change *c, struct membership *m)
{
    struct deletion *d = c->user;
    const struct api_request *rq = d->op.rq;
    bool was_found = !uuid_is_zero(&d->id), bookmark = request_has_flag(rq, "bookmark");
    const struct snapshot_row *row;

    int err = snapshots_find_for_edit(c, rq->second_argument, &d->id, &row);
    d->deferred = row && row->state == SNAPSHOT_HIDDEN;
    if (err < 0)
        /* If an earlier attempt has found the row, its absence means success. */
        return was_found ? 0 : err;

    name_deletion(d, row);
    enum snapshot_kind kind = snapshot_kind_of(row);
    bool is_of_backup =
        row->state == SNAPSHOT_BOOKMARK || kind == KIND_BACKUP || kind == KIND_EXPORT;
    if (rq->role < API_CSI &&
        !(is_of_backup && row->owner == snapshots_owner(rq) && may_snapshot(rq, &m->label)))
        return change_refuse(
            c, -EACCES,
            "a client host may delete only the snapshots that its qbd backup takes of "
            "its attached volumes; run the command on a host with disks");

    if ((row->state == SNAPSHOT_BOOKMARK && bookmark) || clones_release_first(c, row))
        return 0;

    /* If clones need the snapshot, it can only be hidden until they are gone. */
    err = clones_refuse(c, row);
    bool may_defer = request_has_flag(rq, "deferred") || clones_are_in_trash(c->group->volume, row);
    /* A snapshot that is hidden before all its pins are back would be removed too early. */
    if (err < 0 &&
        (!may_defer || table_count_pins(c->group->volume->snapshots, row->ref.at.slot) == 0))
        return err;

    d->deferred = err < 0;
    if (row->state != SNAPSHOT_HIDDEN)
        c->table_change = (struct table_change){.verb = d->deferred ? TABLE_HIDE
                                                        : bookmark  ? TABLE_BOOKMARK
                                                                    : TABLE_DELETE,
                                                .id = d->id};
    return 0;
}

static void on_row_deleted(struct operation *op)
{
    const struct deletion *d = container_of(op, struct deletion, op);
    if (uuid_is_zero(&d->id)) {
        api_fail(op->rq, 404, "not_found", "volume %s was deleted", managed_name(op->volume));
        return;
    }

    log_info("snapshot %s@%s was %s", managed_name(op->volume),
             d->name[0] ? d->name : op->rq->second_argument, d->deferred ? "hidden" : "deleted");
    api_reply(op->rq, 200,
              json_pack("{ss ss sb}", "id", snapshot_id_text(&d->id).s, "name", d->name, "deferred",
                        d->deferred));
}

void route_delete_snapshot(struct api_request *rq)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return;

    struct deletion *d = operation_start(rq, sizeof *d, "delete snapshot %s@%s", managed_name(v),
                                         rq->second_argument);
    operation_bind_volume(&d->op, v);
    name_deletion(d, find_row(v->snapshots, rq->second_argument));
    d->op.change.needs_snapshots = true;
    operation_change(&d->op, delete_row, on_row_deleted);
}

/* ---- reading ---- */

static const uint64_t *frees_of(const struct operation *op, const struct managed_volume *v,
                                const struct snapshot_row *row)
{
    return op->space ? &op->space[row - v->snapshots->row] : NULL;
}

static json_t *append_rows(json_t *list, const struct operation *op, const struct managed_volume *v)
{
    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (snapshot_has_data(row) || request_has_flag(op->rq, "bookmark"))
            json_array_append_new(list, snapshots_describe(v, row, frees_of(op, v, row)));
    }
    return list;
}

static void reply_rows(struct operation *op)
{
    const struct managed_volume *v = managed_find(op->manager, op->query.volume);
    const char *wanted = op->rq->second_argument;
    const struct snapshot_row *row;
    if (!*wanted)
        api_reply(op->rq, 200, append_rows(json_array(), op, v));
    else if ((row = snapshots_find(op, v, wanted, request_has_flag(op->rq, "bookmark"))))
        api_reply(op->rq, 200, snapshots_describe(v, row, frees_of(op, v, row)));
}

void route_get_snapshot(struct api_request *rq)
{
    const struct managed_volume *v = request_volume(rq);
    if (!v)
        return;
    struct operation *op =
        operation_start(rq, sizeof *op, "read the snapshots of %s", managed_name(v));
    operation_fetch_snapshots(op, v, request_has_flag(rq, "space"), reply_rows);
}

void route_list_volume_snapshots(struct api_request *rq)
{
    route_get_snapshot(rq); /* The path names no snapshot, so the reply has all. */
}

/* The snapshots of all volumes. A volume is left out if no replica returns its table. */
struct listing {
    struct operation op;
    json_t *volumes; /* Their names and ids, sorted by name. */
    json_t *rows;
    size_t next;
};

static void list_next(struct listing *l);

static void on_listed(struct snapshots_query *q, int err, const uint64_t *space)
{
    struct listing *l = container_of(q, struct listing, op.query);
    const struct managed_volume *v = managed_find(l->op.manager, q->volume);
    l->op.space = space;
    if (v && managed_knows_snapshots(v))
        append_rows(l->rows, &l->op, v);
    list_next(l);
}

static void list_next(struct listing *l)
{
    struct operation *op = &l->op;
    const struct managed_volume *v = NULL;
    while (!v && l->next < json_array_size(l->volumes))
        v = managed_find(op->manager, json_count(json_array_get(l->volumes, l->next++), "id"));
    if (!v) {
        api_reply(op->rq, 200, json_incref(l->rows));
        return;
    }

    /* A list with some unknown figures is better than a request that runs out of time. */
    bool has_time = manager_now(op->manager) - op->started_ns < op->manager->timing.request_ns / 4;
    op->query.wants_space = has_time && request_has_flag(op->rq, "space");
    op->query.done = on_listed;
    snapshots_query_start(&op->query, v);
}

static void end_listing(struct operation *op)
{
    struct listing *l = container_of(op, struct listing, op);
    json_decref(l->volumes);
    json_decref(l->rows);
}

void route_list_snapshots(struct api_request *rq)
{
    struct listing *l = operation_start(rq, sizeof *l, "list the snapshots");
    const struct managed_volume *v;
    l->op.on_end = end_listing;
    why_set(&l->op.why, "the replicas have not answered in time");
    l->volumes = json_array();
    l->rows = json_array();

    for (uint32_t i = 0; (v = managed_next(rq->manager, &i));)
        if (managed_label(v)->table_version && v->record.state == RECORD_LIVE &&
            !label_is_in_trash(managed_label(v)))
            json_array_append_new(l->volumes,
                                  json_pack("{ss sI}", "name", managed_name(v), "id", v->id));

    health_sort(l->volumes);
    list_next(l);
}
