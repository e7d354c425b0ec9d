/* SPDX-License-Identifier: Apache-2.0 */
/* Creates a volume in three steps: its record, its groups, and the label "live". A clone also
 * pins its base before the last step. The schedule from a template is part of the first step, so
 * the volume never exists without it.
 *
 * The label is the commit point, and only this operation ever sets it. manager/control/reconcile.c
 * removes what an interrupted operation leaves behind. */
#include <inttypes.h>

#include "base/api/property.h"
#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/proto/draft.h"
#include "base/util/units.h"
#include "manager/config/document.h"
#include "manager/jobs/clone.h"
#include "manager/routes/routes.h"
#include "manager/schedule/template.h"

struct creation {
    struct operation op;
    struct membership first;
    bool has_polled;      /* All disks have reported since the request began. */
    const char *template; /* The name of its schedule's template, or NULL. */
    bool spans_classes;   /* The request or the origin has the class "any". */
    bool has_default_class;

    /* Only for a clone: */
    uint64_t origin;
    const char *snapshot;
    uint32_t asked_sector_bytes; /* It is 0 if the request names no sector size. */
    struct change pin; /* Its outcome does not matter to the caller if the creation fails. */
};

static void use_code(struct label *label)
{
    label->n_data_fragments = STRIPE_BLOCKS;
    label->n_replicas = ERASURE_MEMBERS;
    label->level = (uint8_t)max_u64(label->level, ERASURE_LEVEL);
}

static void reply(struct operation *op, const struct managed_volume *v, unsigned status)
{
    struct overview overview;
    overview_take(op->manager, &overview);
    json_t *volume = overview_volume(&overview, v),
           *texts = overview_warnings(&overview, v, op->rq->body);
    json_t *warnings = health_space_warnings(&overview.in), *warning;
    size_t i;

    json_array_foreach(warnings, i, warning)
        json_array_append_new(texts, json_sprintf("%s; %s", json_text(warning, "message"),
                                                  json_text(warning, "advice")));

    bool has_default_class = container_of(op, struct creation, op)->has_default_class;
    if (status == 201 && has_default_class && classes_lack_default(op->manager))
        json_array_append_new(
            texts, json_string("no class of disks is on enough hosts, so the volume may use "
                               "several; check the classes with `qbd disk list`"));

    uint64_t n_voters = v->first.membership.n_voters;

    /* The creation also succeeds if some of the planned disks have not created their members. */
    unsigned n_created = status == 201 ? op->allocation->fewest_created : 0;
    bool is_degraded = n_created > 0 && n_created < n_voters;
    if (is_degraded && managed_label(v)->n_replicas == 2)
        json_array_append_new(
            texts, json_string("the volume starts degraded, without one of its two replicas or its "
                               "witness; each write still reaches two disks, and the volume heals "
                               "when the third disk works; see `qbd status`"));
    else if (is_degraded && label_is_coded(managed_label(v)))
        json_array_append_new(
            texts,
            json_string("the volume starts degraded, on two of its three disks; each of them "
                        "stores all writes until the third disk works; see `qbd status`"));
    else if (is_degraded)
        json_array_append_new(
            texts, json_sprintf(
                       "the volume starts degraded, with %u of %" PRIu64
                       " replicas; it gets the others when a disk can take them; see `qbd status`",
                       n_created, n_voters));

    json_object_set_new(volume, "warnings", texts);
    json_decref(warnings);
    overview_free(&overview);

    op->rq->without_event |= status == 200; /* The volume existed. */
    api_reply(op->rq, status, volume);
}

static void on_reported(struct operation *op)
{
    reply(op, op->volume, 201);
}

static void on_live(struct operation *op)
{
    struct managed_volume *v = op->volume;
    log_info("volume %s was created with id %" PRIu64, managed_name(v), v->id);

    struct volume_record record = v->record;
    record.state = RECORD_LIVE;
    record.members = NULL;
    int err = managed_update_record(v, &record);
    assert(err == 0); /* The record exists, and becomes shorter. */

    operation_refresh_members(op, on_reported);
}

static int make_live(struct change *c, struct membership *m)
{
    if (m->label.state == LABEL_DELETED)
        return change_refuse(c, -EINVAL, "another manager has canceled its creation; try again");
    m->label.state = LABEL_LIVE;
    return 0;
}

static void go_live(struct creation *c)
{
    operation_change(&c->op, make_live, on_live);
}

static int add_pin(struct change *pin, struct membership *m)
{
    const struct creation *c = pin->user;
    const struct uuid *id = &c->first.label.base.snapshot.id;

    /* An earlier attempt may have added the pin already. */
    if (!table_find_pin(pin->group->volume->snapshots, c->op.volume->id))
        pin->table_change =
            (struct table_change){.verb = TABLE_PIN, .id = *id, .clone = c->op.volume->id};
    return 0;
}

static void on_pinned(struct change *pin, int err)
{
    struct creation *c = pin->user;
    MARK_IF(err == -ENOENT, "manager: a snapshot is deleted while it is being cloned");
    if (err == 0)
        go_live(c);
    else if (err == -ENOENT || err == -EIDRM)
        operation_fail(&c->op, 404, "not_found", "the snapshot %s was deleted", c->snapshot);
    else
        operation_fail_change(&c->op, pin, err);
}

/* N7: the origin's log decides between this clone and a deletion of the snapshot. */
static void pin_base(struct creation *c)
{
    struct managed_volume *origin = managed_find(c->op.manager, c->origin);
    c->pin = (struct change){
        .edit = add_pin, .done = on_pinned, .requested = true, .needs_snapshots = true, .user = c};
    why_set(&c->op.why, "its origin has not confirmed the clone in time");
    if (origin && managed_has_label(origin))
        change_start(&c->pin, &origin->first);
    else
        on_pinned(&c->pin, -EIDRM);
}

static void on_groups_created(struct operation *op)
{
    struct creation *c = container_of(op, struct creation, op);
    if (c->origin)
        pin_base(c);
    else
        go_live(c);
}

static void create_groups(struct operation *op)
{
    allocation_create(op, on_groups_created);
}

/* If no command to become live can take effect, the tombstone frees the name at once. */
static void end_creation(struct operation *op)
{
    struct managed_volume *v = op->volume;
    change_cancel(&container_of(op, struct creation, op)->pin);
    v->first.settled_ns = manager_now(op->manager);
    if (!op->changed && !op->change.in_doubt && managed_write_tombstone(v) == 0)
        MARK("manager: a failed creation leaves a tombstone");
}

/* The first step. The record lists the planned members, and becomes durable before any disk creates
 * one. The next leader can therefore clean up after an interrupted creation. */
static void write_record(struct creation *c)
{
    struct manager *m = c->op.manager;
    struct why why;
    json_auto_t *schedule = c->template
                                ? template_apply(m->term.catalog, c->template, NULL,
                                                 record_now_s(m->reactor), manager_random(m), &why)
                                : NULL;
    if (c->template && !schedule) {
        operation_fail(&c->op, 400, "invalid", "%s", why.text);
        return;
    }

    struct managed_volume *v = managed_get(c->op.manager, c->op.allocation->first_group);
    json_auto_t *members = json_array();
    c->first = allocation_membership(c->op.allocation, 0);
    for (unsigned i = 0; i < c->first.n_voters; i++)
        json_array_append_new(members, record_encode_id(&c->first.voter[i]));

    struct group_key origin_key = group_key(c->origin);
    struct volume_record record = v->record;
    record.name = c->first.label.name;
    record.state = RECORD_CREATING;
    record.members = members;
    record.spans_classes = c->spans_classes;
    if (c->origin)
        record.base = origin_key.text;
    if (!request_check_stored(c->op.rq, managed_update_record(v, &record)))
        return;

    if (c->has_default_class)
        classes_remember_default(m);

    group_learn(&v->first, &c->first);
    operation_bind_volume(&c->op, v);
    c->op.on_end = end_creation;

    if (!schedule ||
        request_check_stored(c->op.rq,
                             catalog_update(m->term.catalog, SCHEDULE_KIND,
                                            schedule_key(group_key(v->id).text, c->template).text,
                                            json_incref(schedule))))
        operation_sync(&c->op, create_groups);
}

static operation_step_fn begin;

static void poll_and_begin(struct creation *c)
{
    c->has_polled = true;
    operation_refresh(&c->op, COLLECT_ROWS, begin);
}

/* Returns true if the existing volume has the base, the class, the mirror role and the flags
 * that the request asks for. */
static bool is_same_kind(const struct creation *c, const struct label *existing)
{
    /* The default class may have changed since the first request. */
    const struct label *wanted = &c->first.label;
    bool has_class = !*json_text(c->op.rq->body, "class") ||
                     strcmp(existing->disk_class, wanted->disk_class) == 0;

    return memcmp(&existing->base, &wanted->base, sizeof existing->base) == 0 && has_class &&
           existing->mirror_role == wanted->mirror_role &&
           !((existing->flags ^ wanted->flags) & LABEL_SETTABLE_FLAGS);
}

/* Returns the name of a property that the request gives, and that the existing volume has with
 * another value. Otherwise it returns NULL. */
static const char *find_other_property(const struct creation *c, const struct managed_volume *v)
{
    /* A draft admits no client, and gets its properties when it is finished. */
    if (draft_has_name(managed_name(v)))
        return NULL;

    json_auto_t *present = config_describe_volume(v);
    for_each_property(p) {
        json_t *value = json_object_get(c->op.rq->body, p->member);
        if (!value || (p->type != PROPERTY_CLIENTS && !(p->traits & PROPERTY_RATE_LIMIT)))
            continue;

        json_auto_t *asked = json_is_array(value) ? config_sort_texts(value) : json_incref(value);
        if (!json_equal(asked, json_object_get(present, p->member)))
            return p->noun;
    }
    return NULL;
}

/* Answers a request whose name is in use. A repeated request finds the volume that the first one
 * created, so it succeeds if that volume matches it. */
static void answer_for_existing(struct creation *c, const struct managed_volume *v)
{
    const struct membership *ms = &v->first.membership;
    if (v->orphan && v->record.state == RECORD_CREATING)
        /* The name becomes free as soon as most disks have reported (M12). */
        operation_retry(&c->op, begin,
                        "an earlier request for this name was interrupted, and too few disks have "
                        "reported what it left; start them, or delete the orphan %" PRIu64,
                        v->id);
    else if (v->orphan)
        operation_fail(&c->op, 409, "name_taken",
                       "an orphan with the id %" PRIu64 " has this name; " SEE_STATUS, v->id);
    else if (v->record.state != RECORD_LIVE || v->n_operations || ms->label.state != LABEL_LIVE ||
             strcmp(managed_name(v), c->first.label.name) != 0)
        operation_retry(&c->op, begin, "an earlier request for this name is not finished");
    else if (ms->n_voters == 0)
        operation_fail(&c->op, 409, "name_taken",
                       "a volume with this name exists, but no disk reports it; " SEE_STATUS);
    else if (!is_same_kind(c, &ms->label))
        operation_fail(&c->op, 409, "name_taken",
                       "a volume with this name already exists; choose another name");
    else if (find_other_property(c, v))
        operation_fail(&c->op, 409, "name_taken",
                       "a volume with this name already exists, with another %s; choose another "
                       "name",
                       find_other_property(c, v));
    else if (c->template && !catalog_get(v->manager->term.catalog, SCHEDULE_KIND,
                                         schedule_key(group_key(v->id).text, c->template).text))
        operation_fail(
            &c->op, 409, "name_taken",
            "a volume with this name already exists, without the schedule %s; choose another name",
            c->template);
    else if (ms->label.n_data_fragments != c->first.label.n_data_fragments)
        operation_fail(
            &c->op, 409, "name_taken",
            "a volume with this name already exists, %s erasure coding; choose another name",
            label_is_coded(&ms->label) ? "with" : "without");
    else if (ms->size_blocks == c->first.size_blocks &&
             ms->label.n_replicas == c->first.label.n_replicas &&
             label_sector_bytes(&ms->label) == label_sector_bytes(&c->first.label))
        reply(&c->op, v, 200);
    else
        operation_fail(
            &c->op, 409, "name_taken",
            "a volume with this name already exists (size %s, replicas %u, sector size %u); "
            "choose another name",
            units_exact_size((uint64_t)ms->size_blocks * BLOCK_SIZE).s, ms->label.n_replicas,
            label_sector_bytes(&ms->label));
}

static void begin(struct operation *op)
{
    struct creation *c = container_of(op, struct creation, op);
    struct manager *m = op->manager;
    const struct managed_volume *existing = managed_name_user(m, c->first.label.name);

    c->has_default_class |= !c->first.label.disk_class[0] && !c->spans_classes;
    if (c->has_default_class)
        TEXT_SET(c->first.label.disk_class, classes_default(m).s);
    if (c->first.label.n_replicas == 0)
        c->first.label.n_replicas = moves_default_copies(m, c->first.label.disk_class);

    /* A coded volume consists of whole stripes, so its size is rounded up. A secondary cannot do
     * that, because it must have the size of its primary. */
    unsigned n_lacking = c->first.size_blocks % label_unit_blocks(&c->first.label);
    if (n_lacking > 0 && c->first.label.mirror_role != MIRROR_PRIMARY) {
        operation_fail(op, 400, "invalid", SECONDARY_SIZE_RULE);
        return;
    }
    c->first.size_blocks += n_lacking;

    if (existing) {
        answer_for_existing(c, existing);
        return;
    }
    if (clone_reserves_name(m, c->first.label.name)) {
        operation_fail(op, 409, "name_taken",
                       "a job is creating a clone with this name; choose another name");
        return;
    }

    /* The disks' reports may be old, so a failed or degraded plan is tried again after a poll. */
    int err = allocation_plan(op, &c->first);
    if ((err < 0 || op->allocation->is_degraded) && !c->has_polled)
        poll_and_begin(c);
    else if (err < 0)
        allocation_refuse(op, err);
    else if (c->first.label.n_replicas > 1 &&
             managed_get(m, m->term.group)->first.membership.n_voters < 3)
        operation_retry(op, begin, "the catalog does not have three replicas yet");
    else
        write_record(c);
}

/* `inherited` is the list that the volume would get if the request had none. */
static void check_clients_and_begin(struct creation *c, const char *inherited)
{
    struct why why;
    if (rights_check_list(c->op.rq, inherited, label_clients(&c->first.label), &why) < 0)
        operation_fail(&c->op, 403, "forbidden", "%s", why.text);
    else if (c->origin)
        begin(&c->op);
    else
        poll_and_begin(c);
}

/* ---- the base of a clone ---- */

/* Returns the length of the chain of bases that a clone of this volume would have. */
static unsigned clone_depth(const struct managed_volume *origin)
{
    unsigned depth = 1;
    for (; origin && managed_label(origin)->base.group && depth <= CLONE_DEPTH_MAX; depth++)
        origin = managed_find(origin->manager, managed_label(origin)->base.group);
    /* A volume that no disk reports may have further bases. */
    return origin && managed_has_label(origin) ? depth : 0;
}

/* Gives a clone the properties of its origin, except those that the request sets. */
static void inherit(struct creation *c, const struct managed_volume *origin,
                    const struct snapshot_row *row)
{
    const struct label *from = managed_label(origin);
    struct label *label = &c->first.label;

    label->flags = LABEL_CLONE | (label->flags & LABEL_CSI) | (from->flags & LABEL_SMALL_SECTORS);
    label->base = (struct clone_base){origin->id, row->ref, row->size_blocks};
    if (!json_object_get(c->op.rq->body, "clients"))
        TEXT_SET(label->clients, label_clients(from));

    property_inherit_all(from, label);
    TEXT_SET(label->disk_class, classes_of_volume(origin));
    if (!json_object_get(c->op.rq->body, "class"))
        c->spans_classes = origin->record.spans_classes && !from->disk_class[0];
    volumes_set_properties(c->op.rq, label);

    if (c->first.size_blocks == 0)
        c->first.size_blocks = row->size_blocks;
    if (label->n_replicas == 0 && label_is_coded(from))
        use_code(label);
    else if (label->n_replicas == 0)
        label->n_replicas = from->n_replicas;
}

/* A clone does not wait for a poll of all disks, unless the last reports leave no place for it. */
static void choose_base(struct operation *op)
{
    struct creation *c = container_of(op, struct creation, op);
    const struct managed_volume *origin = managed_find(op->manager, c->origin);
    struct why why;
    int err = permission_check(origin, 0, ACTION_CLONE, &why);
    if (err < 0) {
        why_set(&c->pin.why, "volume %s cannot be cloned: %s", managed_name(origin), why.text);
        operation_fail_change(op, &c->pin, err);
        return;
    }

    const struct snapshot_row *row = snapshots_find(op, origin, c->snapshot, false);
    if (!row)
        return;

    unsigned depth = clone_depth(origin);
    inherit(c, origin, row);
    if (row->state != SNAPSHOT_LIVE)
        operation_fail(op, 404, "not_found", "the snapshot %s was deleted", c->snapshot);
    else if (managed_label(origin)->level > LEVEL_MAX)
        operation_fail(op, 409, "refused", "its origin is too new for this manager; upgrade qbd");
    else if (depth == 0)
        operation_fail(op, 503, "unavailable", "no disk reports a base of %s; " SEE_STATUS,
                       managed_name(origin));
    else if (depth > CLONE_DEPTH_MAX)
        operation_fail(
            op, 409, "refused",
            "a chain of clones is limited to a depth of %d; clone a snapshot that is closer "
            "to the first volume, or flatten %s",
            CLONE_DEPTH_MAX, managed_name(origin));
    else if (c->first.size_blocks < row->size_blocks)
        operation_fail(op, 400, "invalid", "a clone must be at least as large as its snapshot (%s)",
                       units_exact_size(row->size_blocks * BLOCK_SIZE).s);
    else if (c->asked_sector_bytes && c->asked_sector_bytes != label_sector_bytes(&c->first.label))
        operation_fail(op, 400, "invalid",
                       "a clone must have the sector size of its snapshot (%u bytes)",
                       label_sector_bytes(&c->first.label));
    else
        check_clients_and_begin(c, label_clients(managed_label(origin)));
}

static void start_clone(struct creation *c, json_t *from)
{
    const char *id;
    if (json_unpack(from, "{ss ss !}", "volume_id", &id, "snapshot", &c->snapshot) < 0) {
        operation_fail(&c->op, 400, "invalid",
                       "`from` must have the strings volume_id and snapshot");
        return;
    }

    c->origin = group_key_parse(id);
    const struct managed_volume *origin = managed_find(c->op.manager, c->origin);
    if (origin && origin->record.state == RECORD_LIVE)
        operation_fetch_snapshots(&c->op, origin, false, choose_base);
    else
        operation_fail(&c->op, 404, "not_found",
                       "there is no volume with the id %.64s; " SEE_VOLUMES, id);
}

void route_create_volume(struct api_request *rq)
{
    const char *name;
    json_t *from = json_object_get(rq->body, "from");
    bool has_size = !from || json_object_get(rq->body, "size_bytes");
    json_int_t size_bytes = 0;

    if (!request_unpack_without_properties(
            rq, PROPERTY_AT_CREATION, from ? "{ss s?I so s?b}" : "{ss sI s?o s?b}", "name", &name,
            "size_bytes", &size_bytes, "from", &from, "force", &(int){0}))
        return;
    if (!volumes_check_name(rq, name, !from || rq->is_of_job))
        return;
    if (has_size && !volumes_check_size(rq, size_bytes))
        return;
    if (!volumes_check_properties(rq))
        return;

    /* These properties need more than volumes_set_properties() does. */
    json_int_t replicas = json_number_or(rq->body, "replicas", 0);
    json_int_t sector_bytes = json_number_or(rq->body, "sector_size_bytes", 0);
    json_t *clients = json_object_get(rq->body, "clients");
    const char *template = json_text_or(rq->body, "schedule", NULL);

    struct creation *c = operation_start(rq, sizeof *c, "create volume %s", name);
    c->first = (struct membership){.size_blocks = (uint64_t)size_bytes / BLOCK_SIZE,
                                   .label = {.token = manager_draw_token(rq->manager),
                                             .state = LABEL_CREATING,
                                             .n_replicas = (uint8_t)replicas,
                                             .level = LABEL_BASE_LEVEL}};
    TEXT_SET(c->first.label.name, name);

    c->first.label.flags = sector_bytes == SMALL_SECTOR_BYTES ? LABEL_SMALL_SECTORS : 0;
    c->first.label.flags |= rq->role == API_CSI ? LABEL_CSI : 0;

    /* A mirror's run creates its secondaries through this handler. */
    if (rq->route->handle == route_run_step) {
        c->first.label.mirror_role = MIRROR_RECEIVING;
        c->first.label.level = MIRROR_LEVEL;
    }

    if (json_object_get(rq->body, "erasure"))
        use_code(&c->first.label);
    c->template = template;
    c->spans_classes = json_text_is(rq->body, "class", CLASS_ANY);
    c->op.ignores_fill = json_flag(rq->body, "force") && draft_has_name(name);
    c->asked_sector_bytes = (uint32_t)sector_bytes;

    if (!clients)
        TEXT_SET(c->first.label.clients, settings_default_clients(rq->manager));
    if (!volumes_take_clients(&c->op, clients, c->first.label.clients))
        return;

    volumes_set_properties(rq, &c->first.label);
    if (from)
        start_clone(c, from);
    else
        check_clients_and_begin(c, settings_default_clients(rq->manager));
}
