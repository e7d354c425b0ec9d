/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that change a volume, and take it out of the trash. */
#include "base/api/claim.h"
#include "base/api/property.h"
#include "base/proto/client_list.h"
#include "base/proto/disk_class.h"
#include "base/proto/draft.h"
#include "base/rpc/principal.h"
#include "base/util/units.h"
#include "manager/api/old_data.h"
#include "manager/jobs/clone.h"
#include "manager/routes/volume/referrers.h"
#include "manager/routes/volume/shrink.h"
#include "manager/schedule/default_schedule.h"
#include "manager/space/admission.h"

#define ORIGIN_MAX_BYTES 100u
#define CODE_RULE                                                                  \
    "a volume cannot change between replicas and erasure coding; " DO_CLONE_LAYOUT \
    ", and flatten the clone"

struct alteration {
    struct operation op;
    const char *name, *restored_from;
    json_int_t size_bytes, replicas, sector_bytes;
    int shrink, restore, keep_old_data, zero_old_data;
    uint64_t trimmed_recoveries; /* From old_data_trim(), or 0. */
    /* The class that a volume without one gets, so that a healed copy can return to it. */
    struct class_name home;
    json_t *clients, *add_clients, *remove_clients;
    char former_name[NAME_MAX_BYTES];
    char client_list[LABEL_CLIENTS_BYTES];
    struct referrers referrers; /* Before a rename. */
    struct why accepted_fence;  /* The writers whose fence the caller was asked to accept. */
    struct writers_cut_off cut_off;
    struct shrink shrinking;
    bool has_effect; /* The label or the record was not yet as the request wants it. */
};

static bool asks_for(const struct alteration *a, const char *key)
{
    return json_object_get(a->op.rq->body, key);
}

/* Counts the properties of the request that are in the volume's record, and not in its label. */
static size_t count_recorded(const struct alteration *a)
{
    return (size_t)asks_for(a, "locality") + (size_t)asks_for(a, "heal_on_any_class") +
           (size_t)asks_for(a, "default_schedule") + (size_t)asks_for(a, "claim") +
           (size_t)asks_for(a, "claim_options");
}

static bool lifts_storage_limit(const struct alteration *a)
{
    json_t *element;
    size_t i;
    json_array_foreach(a->remove_clients, i, element)
        if (client_element_kind(json_string_value(element)) == ELEMENT_STORAGE_LIMIT)
            return true;
    return a->clients && json_array_size(a->clients) == 0;
}

/* Removing the last storage host from a list must fence that host, and not admit all of them. */
static int edit_list(const struct alteration *a, struct label *label,
                     char list[LABEL_CLIENTS_BYTES], struct why *why)
{
    const struct book *book = a->op.manager->book;
    bool keeps_limit = principal_list_limits_storage(book, list) && !lifts_storage_limit(a);

    if (a->clients)
        text_set(list, a->client_list, LABEL_CLIENTS_BYTES);
    client_list_remove(list, a->remove_clients);

    json_auto_t *added = writer_allow(book, label, a->add_clients);
    if (client_list_add(list, added, why) < 0)
        return -1;

    if (!keeps_limit || principal_list_limits_storage(book, list))
        return 0;
    json_auto_t *limit = client_list_split(CLIENT_STORAGE_LISTED);
    return client_list_add(list, limit, why);
}

static int check_resize(struct change *c, const struct membership *m, uint64_t size_blocks)
{
    const struct alteration *a = c->user;
    const struct managed_group *stalled = rule_find_stalled_further(c->group->volume);

    if (size_blocks < m->size_blocks && !a->shrink)
        return change_refuse(
            c, -EINVAL, "it has %s, and a smaller size discards data; to do that, " DO_SHRINK,
            units_size((uint64_t)m->size_blocks * BLOCK_SIZE).s, managed_name(c->group->volume));
    if (size_blocks < m->size_blocks && stalled)
        return change_refuse(c, -EINVAL,
                             "a shrink needs all its parts, and a majority of the replicas of part "
                             "%u does not answer; start their disks (" SEE_STATUS ")",
                             stalled->index);

    /* S6: the survivor of a recovery may still have data that a shrink has discarded. */
    bool uses_old_range = size_blocks > m->size_blocks &&
                          m->size_blocks < layout_of(c->group->volume->id, &m->label).n_blocks;
    int err = uses_old_range ? old_data_check_parts(c) : 0;
    if (err < 0)
        return err;

    /* S7: only the operator knows whether that data belongs to a forgotten growth. */
    if (uses_old_range && !a->keep_old_data && old_data_may_exist(c->group->volume, m))
        return change_refuse(c, -EINVAL,
                             "it was recovered, and may have old data beyond its end; if it was "
                             "larger before the recovery, " DO_KEEP_OLD_DATA
                             "; otherwise, " DO_ZERO_OLD_DATA);
    return 0;
}

static int alter_size(struct change *c, struct membership *m)
{
    const struct alteration *a = c->user;
    uint64_t size_blocks = a->size_bytes ? (uint64_t)a->size_bytes / BLOCK_SIZE : m->size_blocks;

    /* A coded volume consists of whole stripes, so its size is rounded up. */
    size_blocks += size_blocks % label_unit_blocks(&m->label);
    int err = check_resize(c, m, size_blocks);
    if (err == 0)
        m->size_blocks = size_blocks;
    return err;
}

static void alter_name(const struct alteration *a, struct label *label)
{
    if (!a->name)
        return;

    /* A restore must notice that other clients could write while its volume had another name. */
    bool gets_draft_name = draft_has_name(a->name) && !label_is(label, IS_RESTORING);
    if (gets_draft_name && !label->attached_to[0])
        label_reset_attachments(label, "", manager_draw_token(a->op.manager));
    TEXT_SET(label->name, a->name);
}

static int alter_replicas(struct change *c, struct label *label)
{
    const struct alteration *a = c->user;

    /* check_code() has missed this if no disk had reported the label yet. */
    if (a->replicas && label_is_coded(label))
        return change_refuse(c, -EINVAL, CODE_RULE);
    if (a->replicas)
        label->n_replicas = (uint8_t)a->replicas;
    return 0;
}

static int alter_clients(struct change *c, struct label *label)
{
    const struct alteration *a = c->user;
    struct why why;
    char list[LABEL_CLIENTS_BYTES];
    TEXT_SET(list, label_clients(label));

    if (edit_list(a, label, list, &why) < 0)
        return change_refuse(c, -EINVAL, "%s", why.text);
    if (rights_check_list(a->op.rq, label_clients(label), list, &why) < 0)
        return change_refuse(c, -EACCES, "%s", why.text);
    return attachment_set_clients(c, label, list, !a->clients && !a->remove_clients);
}

static void alter_properties(const struct alteration *a, struct label *label)
{
    /* The table of conditions refuses a new sector size for an attached volume, and the holder
     * refuses it for one with clients. */
    if (a->sector_bytes != 0 && a->sector_bytes != label_sector_bytes(label))
        label->flags ^= LABEL_SMALL_SECTORS;

    volumes_set_properties(a->op.rq, label);
    if (!label->disk_class[0])
        TEXT_SET(label->disk_class, a->home.s);
}

static bool asks_to_accept(const struct alteration *a)
{
    return json_object_get(a->op.rq->query, "accept");
}

/* A removed element such as `all` names no writer. A request that adds a name can exclude the
 * writers that have needed no element, but is refused if one of them is attached. */
static bool may_fence_in_passing(const struct alteration *a, const struct label *label)
{
    bool is_attached = label_next_attachment(label, &(struct host_token){0});
    return a->clients || a->remove_clients || (a->add_clients && !is_attached);
}

/* Checks the writers that an edit cuts off, and remembers them for the event. */
static int check_writers(struct change *c, const struct label *before, const struct label *after)
{
    struct alteration *a = c->user;
    struct write_access access = writers_access_of(a->op.manager, after);
    struct writers_cut_off cut = writers_compare(c->group->volume, before, access);

    access.removed = a->remove_clients;
    struct why unnamed = writers_compare(c->group->volume, before, access).fenced;
    bool needs_consent = *unnamed.text && asks_to_accept(a) && may_fence_in_passing(a, before);
    if (needs_consent && strcmp(unnamed.text, a->accepted_fence.text) != 0)
        return change_refuse(
            c, -EBADE, "its writers have just changed, and the list would now fence %s; try again",
            unnamed.text);

    /* An attempt that finds the work of an earlier one cuts off no writer. */
    if (*cut.fenced.text || *cut.stopped.text)
        a->cut_off = cut;
    return 0;
}

/* The event of an unknown outcome needs these effects too, so they are noted before the command. */
static void note_effects(const struct alteration *a)
{
    struct why note = {""};
    if (*a->cut_off.fenced.text)
        why_append(&note, "this fences %s", a->cut_off.fenced.text);
    if (*a->cut_off.stopped.text)
        why_append(&note, "this stops the writes of %s", a->cut_off.stopped.text);
    shrink_note(&a->shrinking, &note);
    TEXT_SET(a->op.rq->event_note, note.text);
}

static bool only_places(const struct alteration *a)
{
    size_t n_placing = (size_t)asks_for(a, "replicas") + (size_t)asks_for(a, "class") +
                       (size_t)asks_for(a, "heal_on_any_class");
    return n_placing > 0 && n_placing == json_object_size(a->op.rq->body);
}

/* The edit of a change. Its steps take effect together, or not at all. */
static int alter(struct change *c, struct membership *m)
{
    struct alteration *a = c->user;
    const struct membership before = *m;

    /* A volume that is only hidden gets the code `refused` here, for compatibility. */
    if (permission_ask(c, &m->label, only_places(a) ? ACTION_PLACE : ACTION_SET) < 0)
        return label_is(&m->label, IS_DELETED) ? -EIDRM : -EINVAL;

    int err = alter_size(c, m);
    if (err < 0)
        return err;

    alter_name(a, &m->label);
    err = alter_replicas(c, &m->label);
    if (err == 0)
        err = alter_clients(c, &m->label);
    if (err < 0)
        return err;
    alter_properties(a, &m->label);
    shrink_edit(&a->shrinking, c, &before, m);
    a->has_effect |= memcmp(m, &before, sizeof before) != 0;

    /* A growth that is refused must create no groups. */
    err = permission_check_edit(c, &before, m);
    if (err == 0)
        err = check_writers(c, &before.label, &m->label);
    if (err < 0)
        return err;

    note_effects(a);
    return allocation_cover(c->user, m);
}

static int undelete(struct change *c, struct membership *m)
{
    const struct alteration *a = c->user;
    if (label_is_visible(&m->label) && strcmp(m->label.name, a->name) == 0)
        return 0;
    if (!label_is_in_trash(&m->label))
        return change_refuse(c, -ENOENT, "it is not in the trash; " SEE_EVENTS);

    MARK("manager: a volume is undeleted");
    TEXT_SET(m->label.name, a->name);
    m->label.flags &= ~LABEL_HIDDEN;
    m->label.trash = (struct trash_entry){0};
    return 0;
}

/* The other site still uses the former name, so a volume that returns under a new name leaves. */
static void leave_mirror_if_renamed(const struct operation *op, json_t *warnings)
{
    struct mirror_record record = mirror_of(op->volume);
    const char *name;
    json_t *id;

    if (claim_is_deleted(managed_label(op->volume), op->volume->id))
        return;
    json_object_foreach(record.volumes, name, id) {
        if (group_key_parse(json_string_value(id)) != op->volume->id ||
            strcmp(name, managed_name(op->volume)) == 0)
            continue;
        json_array_append_new(warnings, json_sprintf("with its new name, the volume has left its "
                                                     "mirror with site %s; see `qbd mirror add`",
                                                     record.site));
        mirror_take_out(op->manager, &record, name);
        return;
    }
}

static void warn_of_sector_size(json_t *warnings)
{
    json_array_append_new(
        warnings,
        json_string(
            "the data is not converted, so a partition table or a file system that was made for "
            "another sector size may be unreadable until you set that size again"));
    json_array_append_new(warnings,
                          json_string("the sector size also applies to the volume's snapshots, but "
                                      "not to existing clones and backups"));
}

static void reply_altered(struct operation *op)
{
    const struct alteration *a = container_of(op, struct alteration, op);
    struct overview v;
    overview_take(op->manager, &v);
    json_t *volume = overview_volume(&v, op->volume);
    json_object_set_new(volume, "warnings", overview_warnings(&v, op->volume, op->rq->body));

    shrink_describe(&a->shrinking, op, volume);
    referrers_warn(&a->referrers, "stay with it", json_object_get(volume, "warnings"));
    if (a->sector_bytes)
        warn_of_sector_size(json_object_get(volume, "warnings"));
    if (a->name)
        leave_mirror_if_renamed(op, json_object_get(volume, "warnings"));

    op->rq->without_event |= !a->has_effect && op->rq->route->handle == route_change_volume;
    api_reply(op->rq, 200, volume);
    overview_free(&v);
}

static void refresh_and_reply(struct operation *op)
{
    operation_refresh(op, COLLECT_ROWS, reply_altered);
}

static int record_rename(struct managed_volume *v, const char *name)
{
    struct volume_record record = v->record;
    record.name = name;
    record.new_name = "";
    record.claim_age_s = 0;
    return managed_update_record(v, &record);
}

/* The record has these properties, because only the manager reads them. */
static int record_properties(struct alteration *a)
{
    const json_t *body = a->op.rq->body;
    struct volume_record record = a->op.volume->record;

    if (asks_for(a, "locality"))
        record.locality = json_flag(body, "locality");
    if (asks_for(a, "heal_on_any_class"))
        record.heals_on_any_class = json_flag(body, "heal_on_any_class");
    if (asks_for(a, "default_schedule"))
        record.default_schedule = json_flag(body, "default_schedule");
    record.claim = json_text_or(a->op.rq->body, "claim", record.claim);
    record.claim_options = json_text_or(a->op.rq->body, "claim_options", record.claim_options);
    if (asks_for(a, "class"))
        record.spans_classes = !*class_of_volume(json_text(body, "class"));

    json_auto_t *changes = fields_diff(volume_record_fields, &a->op.volume->record, &record);
    a->has_effect |= json_object_size(changes) > 0;

    moves_wake(a->op.manager);
    int err = managed_update_record(a->op.volume, &record);
    if (err == 0 && asks_for(a, "default_schedule"))
        default_schedule_update(a->op.volume);
    return err;
}

static void on_altered(struct operation *op)
{
    struct alteration *a = container_of(op, struct alteration, op);
    if (a->name && record_rename(op->volume, a->name))
        operation_fail(op, 507, "no_space", "its record is too long");
    else if (count_recorded(a) == 0 && !asks_for(a, "class"))
        refresh_and_reply(op);
    else if (request_check_stored(op->rq, record_properties(a)))
        operation_sync(op, refresh_and_reply);
}

/* The edit that precedes a growth with zero_old_data. */
static int trim_old_data(struct change *c, struct membership *m)
{
    struct alteration *a = c->user;
    bool grows = (uint64_t)a->size_bytes / BLOCK_SIZE > m->size_blocks;
    a->trimmed_recoveries = 0;
    if (!grows || !old_data_may_exist(c->group->volume, m))
        return 0;

    if (permission_ask(c, &m->label, ACTION_SET) < 0)
        return -EINVAL;
    return old_data_trim(c, m, &a->trimmed_recoveries);
}

static void grow_after_trim(struct operation *op)
{
    const struct alteration *a = container_of(op, struct alteration, op);
    op->changed = false; /* The size is still the old one. */

    int err = a->trimmed_recoveries ? old_data_note_trim(op->volume, a->trimmed_recoveries) : 0;
    if (request_check_stored(op->rq, err))
        operation_change(op, alter, on_altered);
}

static void send_alteration(struct operation *op)
{
    const struct alteration *a = container_of(op, struct alteration, op);
    if (op->rq->route->handle == route_undelete_volume)
        operation_change(op, undelete, on_altered);
    else if (a->zero_old_data)
        operation_change(op, trim_old_data, grow_after_trim);
    else
        operation_change(op, alter, on_altered);
}

/* The record owns both names until the label has changed, so a new leader gives away neither. */
static void reserve_name(struct alteration *a)
{
    struct managed_volume *v = a->op.volume, *user = managed_name_user(v->manager, a->name);
    const char *pending = v->record.new_name;
    struct volume_record record = v->record;
    record.new_name = a->name;
    if (a->restored_from) {
        record.restored_from = a->restored_from;
        record.restored_s = record_now_s(v->manager->reactor);
    }

    bool is_for_clone = !user && !a->op.rq->is_of_job && clone_reserves_name(v->manager, a->name);
    if ((user && user != v) || is_for_clone)
        operation_fail(&a->op, 409, "name_taken",
                       "a volume named %s already exists; choose another name", a->name);
    else if (*pending && strcmp(pending, a->name) != 0)
        operation_fail(&a->op, 409, "refused", "it is being renamed to %s; try again later",
                       pending);
    else if (request_check_stored(a->op.rq, managed_update_record(v, &record)))
        operation_sync(&a->op, send_alteration);
}

static bool check_clients(struct alteration *a)
{
    char removed[LABEL_CLIENTS_BYTES] = "";
    struct why why;
    if (a->remove_clients && client_list_add(removed, a->remove_clients, &why) < 0) {
        operation_fail(&a->op, 400, "invalid", "%s", why.text);
        return false;
    }

    /* A stored element can always be removed. Any other mistake would leave the client admitted. */
    const char *present = label_clients(managed_label(a->op.volume));
    for (size_t i = 0; i < json_array_size(a->remove_clients); i++) {
        const char *element = json_string_value(json_array_get(a->remove_clients, i));
        if (!client_list_has(present, element) && client_element_check(element, &why) < 0) {
            operation_fail(&a->op, 400, "invalid", "%s", why.text);
            return false;
        }
    }

    return volumes_take_clients(&a->op, a->clients, a->client_list) &&
           volumes_take_clients(&a->op, a->add_clients, a->client_list);
}

static bool check_code(struct alteration *a)
{
    if (!asks_for(a, "erasure") &&
        !(asks_for(a, "replicas") && label_is_coded(managed_label(a->op.volume))))
        return true;
    operation_fail(&a->op, 409, "refused", CODE_RULE);
    return false;
}

/* Refuses more replicas, or another class, if the cluster has too few hosts for them. It ends the
 * request if it returns false. */
static bool check_hosts(struct alteration *a)
{
    const struct managed_volume *v = a->op.volume;
    struct label wanted = *managed_label(v);
    TEXT_SET(wanted.disk_class, classes_of_volume(v));
    volumes_set_properties(a->op.rq, &wanted);

    struct plan_group g = {.id = v->id,
                           .n_wanted = a->replicas ? (uint8_t)a->replicas : wanted.n_replicas,
                           .class_id = plan_class_id(wanted.disk_class)};
    uint32_t disks[MEMBERS_MAX];
    struct moves_state s;

    /* Two copies need a witness, so a change to two replicas can add a member too. */
    bool adds_member =
        a->replicas > wanted.n_replicas || (a->replicas == 2 && wanted.n_replicas != 2);

    if (!adds_member && !(g.class_id && asks_for(a, "class")))
        return true;

    struct uuid from = v->record.move.from;
    if (a->replicas > wanted.n_replicas && progress_move_excludes(v, &from, g.n_wanted)) {
        operation_fail(&a->op, 409, "refused",
                       "it is moving off a disk that it needs for %u replicas; wait for the move, "
                       "or " DO_CANCEL_MOVE,
                       g.n_wanted, managed_name(v), v->id);
        return false;
    }

    moves_collect_state(v->manager, &s);
    /* A lack of space can pass, and must not hide a lack of hosts. */
    for (uint32_t i = 0; i < s.input.n_disks; i++)
        for (uint32_t k = 0; k < s.disks[i].n_shards; k++)
            s.disks[i].shard[k].used_bytes = 0;
    int err = plan_place(&s.input, &g, disks);
    moves_free_state(&s);

    if (err == -ENODEV && g.n_wanted == 2)
        allocation_refuse_two_copies(&a->op, wanted.disk_class);
    else if (err == -ENODEV)
        operation_fail(&a->op, 409, "too_few_hosts",
                       "it needs a usable disk%s%s on each of %u hosts; add or start hosts%s",
                       g.class_id ? " of the class " : "", wanted.disk_class, g.n_wanted,
                       g.class_id ? ", or choose another class" : "");
    return err != -ENODEV;
}

/* Refuses a class whose disks lack the room for the volume. It ends the request then. */
static bool check_room_in_class(struct alteration *a)
{
    struct managed_volume *v = a->op.volume;
    const char *name = class_of_volume(json_text(a->op.rq->body, "class"));
    if (!*name || strcmp(name, managed_label(v)->disk_class) == 0)
        return true;

    const struct inventory_node *disk = admission_check_class(v, name, (unsigned)a->replicas);
    if (disk)
        operation_fail(&a->op, 507, "no_space",
                       "its %s of data do not fit on the disks of the class %s: together with the "
                       "jobs that are running, disk %s would become at least %u %% full; add disks "
                       "of that class, or free space on them",
                       units_size(admission_stored_bytes(v)).s, name, disk->node.name,
                       space_limit_percent(SPACE_FOR_BALANCE));
    return !disk;
}

/* A derived class would end with the first copy that heals onto another one. */
static void find_home(struct alteration *a)
{
    if (json_flag(a->op.rq->body, "heal_on_any_class") && !asks_for(a, "class"))
        a->home = classes_home(a->op.volume);
}

/* Returns the access that the request would leave. Its list is in `list`. */
static struct write_access foresee_access(const struct alteration *a,
                                          char list[LABEL_CLIENTS_BYTES])
{
    struct label label = *managed_label(a->op.volume);
    volumes_set_properties(a->op.rq, &label);
    struct write_access access = writers_access_of(a->op.manager, &label);
    text_set(list, access.clients, LABEL_CLIENTS_BYTES);
    access.clients = list;
    access.removed = a->remove_clients;

    /* The caller need not decide about a list that the edit will refuse. */
    if (may_fence_in_passing(a, &label) && edit_list(a, &label, list, &(struct why){0}) < 0)
        text_set(list, label_clients(&label), LABEL_CLIENTS_BYTES);
    return access;
}

static bool check_proposal(struct alteration *a)
{
    const struct managed_volume *v = a->op.volume;
    struct label label = *managed_label(v);
    struct why refusal;
    if (a->replicas)
        label.n_replicas = (uint8_t)a->replicas;

    /* The caller need not decide about a rename that will be refused. */
    if (a->name && permission_check(v, 0, ACTION_RENAME, &refusal) == 0)
        TEXT_SET(label.name, a->name);

    char list[LABEL_CLIENTS_BYTES];
    struct write_access access = foresee_access(a, list);
    a->accepted_fence = writers_compare(v, managed_label(v), access).fenced;

    bool shrinks =
        a->size_bytes && (uint64_t)a->size_bytes / BLOCK_SIZE < v->first.membership.size_blocks;
    const char *why_final =
        shrinks && *a->shrinking.obstacle.text ? a->shrinking.obstacle.text : NULL;

    bool opts_out = json_is_false(json_object_get(a->op.rq->body, "default_schedule"));
    return proposal_check(a->op.rq, (struct proposal){.volume = v,
                                                      .label = &label,
                                                      .access = &access,
                                                      .why_final = why_final,
                                                      .opts_out = opts_out});
}

/* A later restore may fill the volume from this backup, so only an operator may name it. */
static bool check_origin(struct alteration *a)
{
    const struct api_request *rq = a->op.rq;
    if (rq->role != API_OPERATOR || rq->is_elevated)
        operation_fail(&a->op, 403, "forbidden", "only an operator may set restored_from");
    else if (!a->name || strlen(a->restored_from) > ORIGIN_MAX_BYTES)
        operation_fail(&a->op, 400, "invalid",
                       "restored_from needs a new name, and has at most %u bytes",
                       ORIGIN_MAX_BYTES);
    else
        return true;
    return false;
}

static bool check_old_data_choice(struct alteration *a)
{
    int n_choices = a->keep_old_data + a->zero_old_data;
    if (n_choices == 0 || (n_choices == 1 && asks_for(a, "size_bytes") && !a->shrink))
        return true;

    operation_fail(&a->op, 400, "invalid",
                   "the old data can be either kept or zeroed, and only in a growth");
    return false;
}

static bool read_alteration(struct alteration *a)
{
    struct api_request *rq = a->op.rq;
    if (!request_unpack_without_properties(
            rq, PROPERTY_CHANGES, "{s?s s?I s?b s?o s?o s?b s?s s?b s?b}", "name", &a->name,
            "size_bytes", &a->size_bytes, "shrink", &a->shrink, "add_clients", &a->add_clients,
            "remove_clients", &a->remove_clients, "restore", &a->restore, "restored_from",
            &a->restored_from, "keep_old_data", &a->keep_old_data, "zero_old_data",
            &a->zero_old_data))
        return false;
    if (!check_old_data_choice(a))
        return false;
    if (a->restored_from && !check_origin(a))
        return false;
    if (a->name && !volumes_check_name(rq, a->name, /* may_be_draft */ true))
        return false;
    if (asks_for(a, "size_bytes") && !volumes_check_size(rq, a->size_bytes))
        return false;

    /* These properties need more than volumes_set_properties() does. */
    a->replicas = json_number_or(rq->body, "replicas", 0);
    a->sector_bytes = json_number_or(rq->body, "sector_size_bytes", 0);
    a->clients = json_object_get(rq->body, "clients");
    return volumes_check_properties(rq);
}

static void begin_alteration(struct operation *op)
{
    struct alteration *a = container_of(op, struct alteration, op);
    struct managed_volume *v = op->volume;
    struct api_request *rq = op->rq;
    group_follow_reports(&v->first);
    if (a->shrink)
        shrink_plan(&a->shrinking, v);

    /* The reply to a growth names the snapshot of an earlier shrink. */
    bool grows = (uint64_t)a->size_bytes / BLOCK_SIZE > v->first.membership.size_blocks;
    op->change.needs_snapshots = grows || a->shrinking.snapshot.verb == TABLE_SNAPSHOT;

    if (!check_hosts(a) || !check_room_in_class(a) || !check_proposal(a))
        return;

    find_home(a);
    bool keeps_label =
        count_recorded(a) > 0 && count_recorded(a) == json_object_size(rq->body) && !*a->home.s;

    /* An import resizes its draft. */
    if (a->restore)
        a->op.change.owned = CONDITION(IS_RESTORING);

    if (a->name && strcmp(a->name, managed_name(v)) != 0)
        referrers_find(&a->op, &a->referrers);
    a->referrers.site[0] = '\0'; /* A mirror never follows a volume to another name. */

    if (a->name)
        reserve_name(a);
    else if (!keeps_label)
        send_alteration(&a->op);
    else if (permission_check(v, 0, ACTION_SET, &a->op.why) < 0)
        operation_fail(&a->op, 409, "refused", "%s", a->op.why.text);
    else if (expect_verify(rq, expect_describe_volume(v, &v->first.membership)))
        on_altered(&a->op); /* The label stays as it is, so the volume needs no majority. */
}

void route_change_volume(struct api_request *rq)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return;

    struct alteration *a = operation_start(rq, sizeof *a, "change volume %s", managed_name(v));
    operation_bind_volume(&a->op, v);
    if (!check_code(a) || !read_alteration(a) || !check_clients(a))
        return;

    /* Clients connect and take the writer's lock without the manager, so only a poll shows them.
     * The room for another class or for a snapshot depends on the present fill of the disks. */
    bool may_cut_off =
        may_fence_in_passing(a, managed_label(v)) || json_flag(rq->body, "read_only");
    if (may_cut_off && asks_to_accept(a))
        operation_refresh_group(&a->op, v->id, begin_alteration);
    else if (asks_for(a, "class"))
        operation_refresh(&a->op, COLLECT_ROWS, begin_alteration);
    else if (a->shrink)
        operation_refresh_members(&a->op, begin_alteration);
    else
        begin_alteration(&a->op);
}

void route_undelete_volume(struct api_request *rq)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return;

    const char *name =
        label_is_in_trash(managed_label(v)) ? managed_label(v)->trash.name : managed_name(v);
    struct alteration *a = operation_start(rq, sizeof *a, "undelete volume %s", name);
    operation_bind_volume(&a->op, v);

    TEXT_SET(a->former_name, name);
    a->name = a->former_name;
    if (request_unpack(rq, "{s?s}", "name", &a->name) && volumes_check_name(rq, a->name, false))
        reserve_name(a);
}
