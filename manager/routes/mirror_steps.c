/* SPDX-License-Identifier: Apache-2.0 */
/* The two routes through which a mirror's run acts, at its own site and at the other one
 * (docs/internals/mirror.md#steps). Steps write no events, because they repeat every few seconds.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "base/api/site_steps.h"
#include "base/proto/client_list.h"
#include "manager/api/old_data.h"
#include "manager/space/admission.h"
#include "manager/history/events.h"
#include "manager/routes/routes.h"

#define SITE_SNAPSHOTS_MAX 2u   /* The base, and the snapshot in transfer. */
#define USED_NS (60 * NS_PER_S) /* A command has this long to clone all volumes of a mirror. */
#define USED_SNAPSHOTS_MAX 16u
#define MEMORY_MAX_BYTES 200u

static bool step_is(const struct api_request *rq, const char *name)
{
    return json_text_is(rq->body, "step", name);
}

static unsigned count_snapshots(const struct group_table *t)
{
    unsigned n = 0;
    for (unsigned i = 0; i < table_n_rows(t); i++)
        n += mirror_owns(&t->row[i]) && snapshot_has_data(&t->row[i]);
    return n;
}

/* ---- changes of one volume ---- */

struct step {
    struct operation op;
    int (*edit)(struct change *c, struct membership *m);
    struct uuid id;              /* Of the snapshot that the request names. */
    uint64_t token;              /* The volume's token after the step. */
    uint64_t trimmed_recoveries; /* From old_data_trim(). */
};

static const struct snapshot_row *row_of(const struct change *c)
{
    const struct step *s = c->user;
    return table_find_id(c->group->volume->snapshots, &s->id);
}

/* The other site chooses the id, so it must not be that of an ordinary snapshot. */
static int add_snapshot(struct change *c, enum mirror_owner owner, const char *prefix)
{
    const struct step *s = c->user;
    const struct snapshot_row *row = row_of(c);

    /* An earlier attempt may have taken the snapshot already. */
    if (row && row->owner == owner && row->state == SNAPSHOT_LIVE)
        return 0;
    if (row || uuid_is_zero(&s->id))
        return change_refuse(c, -EEXIST, "another snapshot has the id %s; delete it and its clones",
                             snapshot_id_text(&s->id).s);

    c->table_change = (struct table_change){.verb = TABLE_SNAPSHOT,
                                            .owner = owner,
                                            .id = s->id,
                                            .created_at = record_now_s(s->op.manager->reactor)};
    snprintf(c->table_change.name, sizeof c->table_change.name, "%s-%.12s", prefix,
             snapshot_id_text(&s->id).s);
    return 0;
}

/* Y6: one entry changes the role and the token, and takes the snapshot. */
static int demote_volume(struct change *c, struct membership *m)
{
    int err = permission_ask(c, &m->label, ACTION_DEMOTE);
    if (err < 0)
        return err;
    m->label.mirror_role = MIRROR_DEMOTED;
    m->label.level = (uint8_t)max_u64(m->label.level, MIRROR_LEVEL);
    return add_snapshot(c, MIRROR_OWNER_ROUND, "mirror");
}

static int begin(struct change *c, struct membership *m)
{
    m->label.mirror_role = MIRROR_RECEIVING;
    m->label.rewrite = LABEL_REWRITE_NONE;
    return 0;
}

/* Like begin(), it also cancels the rollback of an earlier run. */
static int fence(struct change *c, struct membership *m)
{
    m->label.rewrite = LABEL_REWRITE_NONE;
    return 0;
}

static int roll_back(struct change *c, struct membership *m)
{
    if (!mirror_owns(row_of(c)))
        return change_refuse(c, -ENOENT, "the snapshot was deleted");

    m->label.mirror_role = MIRROR_RECEIVING;
    m->label.rewrite = LABEL_REWRITE_ROLLBACK;
    m->label.rollback_to = row_of(c)->ref.at.slot;

    struct mirror_record record = mirror_of(c->group->volume);
    bool is_forced = record.order == ORDER_PROMOTE && record.force;
    m->label.rollback_room_bytes = admission_room_for_rollback(c->group->volume, is_forced);
    return 0;
}

static int resize(struct change *c, struct membership *m)
{
    struct step *s = c->user;
    m->label.mirror_role = MIRROR_RECEIVING;
    m->size_blocks = json_count(s->op.rq->body, "size_bytes") / BLOCK_SIZE;
    if (m->size_blocks % label_unit_blocks(&m->label) != 0)
        return change_refuse(c, -EINVAL, SECONDARY_SIZE_RULE);
    return allocation_cover(&s->op, m);
}

static int take_partial(struct change *c, struct membership *m)
{
    return add_snapshot(c, MIRROR_OWNER_PARTIAL, "mirror-partial");
}

static int take_diverged(struct change *c, struct membership *m)
{
    return add_snapshot(c, MIRROR_OWNER_DIVERGED, "diverged");
}

static int commit(struct change *c, struct membership *m)
{
    m->label.mirror_role = MIRROR_COMPLETE;
    label_accept_half_rollback(&m->label); /* The round has made the volume equal its primary. */
    return add_snapshot(c, MIRROR_OWNER_ROUND, "mirror");
}

static int promote_volume(struct change *c, struct membership *m)
{
    m->label.mirror_role = MIRROR_PRIMARY;
    return 0;
}

static struct mirror_record find_run(const struct api_request *rq)
{
    return mirrors_find_run(rq->manager->mirrors, json_text(rq->body, "run"));
}

/* Y4: each step needs the token that the run knows, and replaces it. No step and no write of an
 * earlier run can therefore follow it. */
static int edit_with_token(struct change *c, struct membership *m)
{
    const struct step *s = c->user;
    if (m->label.token == s->token) /* An earlier attempt has taken effect. */
        return 0;

    if (!find_run(s->op.rq).exists)
        return change_refuse(c, -EINVAL, "another run has replaced this one");
    if (m->label.token != strtoull(json_text(s->op.rq->body, "token"), NULL, 16))
        return change_refuse(c, -EINVAL, "it has changed meanwhile; try again");
    if (m->label.mirror_role == MIRROR_PRIMARY && s->edit != demote_volume)
        return change_refuse(c, -EINVAL, "it is a primary");

    int err = s->edit(c, m);
    label_reset_attachments(&m->label, "", s->token);
    return err;
}

/* Y2: a site takes and deletes snapshots only at a primary. */
static int check_primary(struct change *c, const struct membership *m)
{
    return m->label.mirror_role == MIRROR_PRIMARY
               ? 0
               : change_refuse(c, -EACCES, "it is not a primary");
}

/* Returns true if a command may still be cloning the snapshot, which postpones its deletion. The
 * number of snapshots that are kept in this way has a limit. */
static bool is_being_cloned(const struct change *c, const struct mirror_record *record)
{
    struct manager *m = c->group->manager;
    const struct group_table *t = c->group->volume->snapshots;
    uint64_t used_ns = mirror_state(m->mirrors, record)->used_ns;
    bool was_used_recently = used_ns && manager_now(m) - used_ns < USED_NS;
    if (!was_used_recently || !mirror_owns(row_of(c)))
        return false;

    return row_of(c) != mirror_newest_row(t) && count_snapshots(t) < USED_SNAPSHOTS_MAX;
}

static int delete_snapshot(struct change *c, struct membership *m)
{
    const struct step *s = c->user;
    const struct api_request *rq = s->op.rq;
    const struct snapshot_row *row = row_of(c);

    if (rq->site[0] && check_primary(c, m) < 0)
        return -EACCES;
    struct mirror_record record = find_run(rq);
    if (!rq->site[0] && !record.exists)
        return change_refuse(c, -EINVAL, "another run has replaced this one");

    if (row && row->owner != MIRROR_OWNER_ROUND && row->owner != MIRROR_OWNER_PARTIAL)
        return change_refuse(c, -EACCES, "the snapshot does not belong to the mirror");

    if (!row || row->state == SNAPSHOT_HIDDEN)
        return 0;
    if (!rq->site[0] && is_being_cloned(c, &record))
        return 0;

    c->table_change = (struct table_change){
        .verb = snapshot_has_data(row) ? TABLE_HIDE : TABLE_DELETE, .id = s->id};
    return 0;
}

static void reply_changed(struct operation *op)
{
    const struct step *s = container_of(op, struct step, op);
    if (s->edit == commit)
        admission_end_round(op->volume);
    api_reply(op->rq, 200,
              json_pack("{so*}", "token",
                        s->edit == delete_snapshot ? NULL : json_sprintf("%" PRIx64, s->token)));
}

/* S7: the new range of the primary has zeroes, so a secondary never keeps old data there. */
static bool must_trim_first(const struct step *s)
{
    const struct managed_volume *v = s->op.volume;
    if (s->edit != resize || s->op.change.only_checks || !managed_has_label(v))
        return false;

    const struct membership *m = &v->first.membership;
    bool grows = json_count(s->op.rq->body, "size_bytes") / BLOCK_SIZE > m->size_blocks;
    bool can_trim = book_settings(v->manager->book).level >= OLD_DATA_LEVEL;
    return grows && can_trim && old_data_may_exist(v, m);
}

static int trim_old_data(struct change *c, struct membership *m)
{
    struct step *s = c->user;
    if (m->label.mirror_role == MIRROR_PRIMARY)
        return change_refuse(c, -EINVAL, "it is a primary");
    return old_data_trim(c, m, &s->trimmed_recoveries);
}

static void grow_after_trim(struct operation *op)
{
    const struct step *s = container_of(op, struct step, op);
    op->changed = false; /* The size is still the old one. */
    if (request_check_stored(op->rq, old_data_note_trim(op->volume, s->trimmed_recoveries)))
        operation_change(op, edit_with_token, reply_changed);
}

/* Runs a step that changes one volume. The only such step that the other site may send is "delete".
 */
static void change_volume(struct api_request *rq, const struct mirror_record *record,
                          struct managed_volume *v)
{
    static const struct {
        const char *name, *action;
        int (*edit)(struct change *c, struct membership *m);
    } steps[] = {{"delete", "delete a snapshot of", delete_snapshot},
                 {"demote", "demote", demote_volume},
                 {"fence", "fence", fence},
                 {"begin", "begin a round of", begin},
                 {"roll-back", "roll back", roll_back},
                 {"resize", "resize", resize},
                 {"take-partial", "take a snapshot of", take_partial},
                 {"take-diverged", "take a snapshot of", take_diverged},
                 {"commit", "end the round of", commit},
                 {"promote", "promote", promote_volume}};

    size_t i = 0;
    while (i < ARRAY_LEN(steps) && !step_is(rq, steps[i].name))
        i++;
    if (i == ARRAY_LEN(steps)) {
        api_fail(rq, 400, "invalid", "a run has no such step in version " QBD_VERSION);
        return;
    }

    assert(!rq->site[0] || steps[i].edit == delete_snapshot);
    if (steps[i].edit == resize &&
        !volumes_check_size(rq, json_number_or(rq->body, "size_bytes", 0)))
        return;

    struct step *s =
        operation_start(rq, sizeof *s, "%s volume %s", steps[i].action, managed_name(v));
    (void)!snapshot_id_parse(json_text(rq->body, "snapshot"), &s->id);
    s->edit = steps[i].edit;
    mirror_state(rq->manager->mirrors, record)->has_promoted |= s->edit == promote_volume;
    s->token = manager_draw_token(rq->manager);

    s->op.change.flags = s->edit != demote_volume || record->force ? COMMAND_FORCE : 0;
    s->op.change.only_checks = json_flag(rq->body, "dry_run");
    s->op.change.owned = mirror_owned_conditions(s->op.change.flags & COMMAND_FORCE);
    s->op.change.needs_snapshots = true;

    operation_bind_volume(&s->op, v);
    if (must_trim_first(s))
        operation_change(&s->op, trim_old_data, grow_after_trim);
    else
        operation_change(&s->op, s->edit == delete_snapshot ? delete_snapshot : edit_with_token,
                         reply_changed);
}

/* Returns NULL after it has ended the request. */
static struct managed_volume *find_volume(struct api_request *rq,
                                          const struct mirror_record *record, const char *name)
{
    struct managed_volume *v = mirror_volume(rq->manager, record, name);
    if (!v)
        api_fail(rq, 404, "not_found", "volume %.63s is deleted, or no disk reports it", name);
    return v;
}

static void use_volume(struct api_request *rq, const struct mirror_record *record)
{
    struct managed_volume *v = find_volume(rq, record, json_text(rq->body, "volume"));
    if (!v)
        return;

    if (step_is(rq, "changes") || step_is(rq, "hashes") || step_is(rq, "blocks"))
        mirror_step_read(rq, v);
    else
        change_volume(rq, record, v);
}

static void note_peer(struct mirror_state *s, const struct api_request *rq, const char *key)
{
    if (!json_object_get(rq->body, key))
        return;
    s->peer_ns = manager_now(rq->manager);
    s->peer_is_primary = json_flag(rq->body, key);
}

static void note_round(struct mirror_state *s, const struct api_request *rq,
                       struct mirror_record *record)
{
    uint64_t now_ms = io_wall_clock(rq->manager->reactor) / NS_PER_MS;
    if (!json_count(rq->body, "synced_ms"))
        return;

    s->active_ns = manager_now(rq->manager);
    record->synced_ms = min_u64(json_count(rq->body, "synced_ms"), now_ms);
    record->has_new_volumes = false;
    record->round_bytes = json_count(rq->body, "bytes");
}

/* ---- the steps of a local run ---- */

/* Adds the ids of the secondaries that a run has created to the mirror's record. A primary with the
 * same name is not adopted. */
static void adopt_secondaries(struct manager *m, const struct mirror_record *record)
{
    json_auto_t *volumes = json_deep_copy(record->volumes);
    const char *name;
    json_t *id;

    json_object_foreach(volumes, name, id) {
        const struct managed_volume *v =
            json_string_length(id) ? NULL : managed_name_owner(m, name);
        if (!v || v->record.state != RECORD_LIVE)
            continue;
        if (managed_label(v)->mirror_role == MIRROR_RECEIVING && !mirror_of(v).exists)
            json_string_set(id, group_key(v->id).text);
    }

    struct mirror_record changed = *record;
    changed.volumes = volumes;
    mirror_update(m, &changed);
}

/* The other site's managers change over the years, so each listing has their present keys. */
static void update_site(struct api_request *rq, const char *name)
{
    struct site_record site = site_record_get(rq->catalog, name);
    struct join_token old, present;
    char text[JOIN_TOKEN_TEXT_MAX];

    if (join_token_parse(site.token, &old) ||
        join_token_parse(json_text(rq->body, "managers"), &present))
        return;
    if (!uuid_equal(&old.cluster, &present.cluster) || present.n_keys == 0)
        return;

    /* The token in a listing has no secret, so the stored secret stays, sealed or not. */
    memcpy(present.secret, old.secret, sizeof old.secret);
    join_token_format(&present, text);
    site.token = text;
    (void)!site_record_save(rq->catalog, name, &site);
}

static void save_names(struct api_request *rq, const char *name)
{
    struct site_record site = site_record_get(rq->catalog, name);
    site.saved_names = json_object_get(rq->body, "saved_names");
    if (site.exists && json_object_size(site.saved_names) > 0)
        (void)!site_record_save(rq->catalog, name, &site);
}

/* Stores a run's report in the mirror's record. The volumes in `current` are up to date, so their
 * pause ends. The step "end" also ends the run. */
static void take_report(struct api_request *rq, const struct mirror_record *record,
                        struct mirror_state *s)
{
    struct manager *m = rq->manager;
    struct mirror_record changed = *record;
    json_t *memory = json_object_get(rq->body, "memory");

    update_site(rq, record->site);
    save_names(rq, record->site);
    note_round(s, rq, &changed);

    for (size_t i = 0; i < json_array_size(json_object_get(rq->body, "current")); i++) {
        const char *name =
            json_string_value(json_array_get(json_object_get(rq->body, "current"), i));
        struct managed_volume *v = name ? mirror_volume(m, record, name) : NULL;
        if (v) {
            mirror_set_pause(v, PAUSE_NONE);
            mirror_set_awaits_offer(v, false);
        }
    }

    if (json_is_object(memory) && json_dumpb(memory, NULL, 0, JSON_COMPACT) <= MEMORY_MAX_BYTES)
        changed.memory = memory;

    /* The operator has changed the interval at the primary. */
    uint64_t every_s = json_count(rq->body, "wanted_every_s");
    if (every_s >= MIRROR_EVERY_MIN_S && every_s <= MIRROR_EVERY_MAX_S) {
        changed.every_s = every_s;
        s->due_ns = min_u64(s->due_ns, s->began_ns + mirror_every_s(m, &changed) * NS_PER_S);
    }

    if (*json_text(rq->body, "difference"))
        events_add(m->reactor, rq->catalog,
                   &(struct event){.severity = "warning",
                                   .code = "mirror_differs",
                                   .message = json_text(rq->body, "difference")});

    mirror_update(m, &changed);

    /* mirror_update() has made `record` invalid, so it is read again. */
    struct mirror_record saved = find_run(rq);
    if (step_is(rq, "end"))
        mirror_end_run(m->mirrors, &saved, json_text(rq->body, "error"));
    api_reply(rq, 200, json_object());
}

/* Y13: the next round leaves out all volumes but those in `remaining`. The other site has those in
 * `deleted` in its trash, and no longer lists the rest. */
static void take_pause(struct api_request *rq, const struct mirror_record *record)
{
    struct manager *m = rq->manager;
    const json_t *remaining = json_object_get(rq->body, "remaining");
    json_auto_t *volumes = json_deep_copy(record->volumes);
    const char *name;
    json_t *id;
    json_object_foreach(volumes, name, id) {
        struct mirror_record present = find_run(rq); /* mirror_take_out() changes it. */
        struct managed_volume *v = mirror_volume(m, &present, name);
        struct managed_volume *deleted = mirror_deleted_volume(m, &present, name);
        if (json_has_text(remaining, name) || (!v && !deleted))
            continue;

        /* A volume that was added here first waits for the same command at the other site. */
        bool may_return = deleted || mirror_awaits_offer(v) ||
                          json_has_text(json_object_get(rq->body, "deleted"), name);
        if (json_array_size(remaining) == 0) {
            /* The next round would have no volume at all. */
            if (v && !mirror_pause_of(v))
                mirror_set_pause(v, PAUSE_WITH_OTHERS);
        } else if (may_return) {
            mirror_set_pause(v ? v : deleted, PAUSE_ALONE);
        } else {
            mirror_take_out(m, &present, name);
        }
    }
    api_reply_when_durable(rq, 200, json_object());
}

static void take_lost_ranges(struct api_request *rq, const struct mirror_record *record)
{
    struct managed_volume *v = find_volume(rq, record, json_text(rq->body, "volume"));
    json_t *ranges = json_object_get(rq->body, "ranges");
    if (!v)
        return;
    if (v->record.state != RECORD_LIVE || mirror_set_lost_ranges(v, ranges) < 0)
        api_fail(rq, 503, "unavailable", "cannot record the unreadable ranges of volume %s",
                 managed_name(v));
    else
        api_reply_when_durable(rq, 200, json_object());
}

static uint64_t site_rate_bytes(const struct api_request *rq, const struct mirror_state *s)
{
    return site_record_get(rq->catalog, s->turn.site).rate_bytes;
}

static void reply_turn(struct api_request *rq, const struct mirror_state *s, bool has_turn,
                       unsigned wait_ms)
{
    api_reply(rq, 200,
              json_pack("{sb si sI}", "has_turn", has_turn, "wait_ms", (int)wait_ms, "rate_bytes",
                        (json_int_t)site_rate_bytes(rq, s)));
}

static void ask_for_turn(struct api_request *rq, struct mirror_state *s)
{
    unsigned wait_ms = turn_ask(&rq->manager->mirrors->turns, &s->turn, s->heard_ns);
    s->active_ns = s->heard_ns; /* The wait is no fault of the other site. */
    reply_turn(rq, s, wait_ms == 0, wait_ms);
}

static const struct inventory_node *find_stopping_disk(const struct manager *m,
                                                       const struct mirror_record *record)
{
    struct mirror_volumes volumes = mirror_volumes(m, record);
    const struct inventory_node *disk = NULL;
    for (unsigned i = 0; i < volumes.n && !disk; i++)
        disk = admission_stopping_disk(volumes.at[i]);
    return disk;
}

/* Clients or healing may have taken the space of an admitted round. */
static void take_progress(struct api_request *rq, const struct mirror_record *record,
                          struct mirror_state *s, uint64_t new_bytes)
{
    struct list *turns = &rq->manager->mirrors->turns;
    unsigned wait_ms = turn_pay(turns, &s->turn, s->heard_ns, new_bytes, site_rate_bytes(rq, s));
    bool has_written = json_object_get(rq->body, "bytes") && !json_flag(rq->body, "only_compares");
    const struct inventory_node *full =
        has_written ? find_stopping_disk(rq->manager, record) : NULL;
    if (full)
        api_fail(rq, 507, "no_space",
                 "the round has stopped, because the secondary's %s; free space there or add a "
                 "disk, and the mirror continues by itself",
                 admission_explain_stop(full).text);
    else
        reply_turn(rq, s, turn_continues(turns, &s->turn, s->heard_ns), wait_ms);
}

void route_run_step(struct api_request *rq)
{
    struct mirror_record record = find_run(rq);
    rq->without_event = true;

    if (!record.exists) {
        api_fail(rq, 409, "refused", "an order, a new leader or a removal has ended this run");
        return;
    }

    struct mirror_state *s = mirror_state(rq->manager->mirrors, &record);
    uint64_t old_bytes = s->run_bytes;
    s->heard_ns = manager_now(rq->manager);
    if (json_count(rq->body, "bytes") > s->run_bytes) {
        s->run_bytes = json_count(rq->body, "bytes");
        s->active_ns = s->heard_ns;
    }

    note_peer(s, rq, "peer_is_primary");
    if (step_is(rq, "list")) {
        adopt_secondaries(rq->manager, &record);
        record = find_run(rq);
        mirror_step_list(rq, &record);
    } else if (step_is(rq, "create")) {
        /* Without these two members, the body is an ordinary request to create a volume. */
        json_object_del(rq->body, "step");
        json_object_del(rq->body, "run");
        route_create_volume(rq);
    } else if (step_is(rq, "pause")) {
        take_pause(rq, &record);
    } else if (step_is(rq, "lost")) {
        take_lost_ranges(rq, &record);
    } else if (step_is(rq, "progress") && json_object_get(rq->body, "needs")) {
        mirror_step_admit(rq);
    } else if (step_is(rq, "progress")) {
        take_progress(rq, &record, s, s->run_bytes - old_bytes);
    } else if (step_is(rq, "turn")) {
        ask_for_turn(rq, s);
    } else if (step_is(rq, "report") || step_is(rq, "end")) {
        take_report(rq, &record, s);
    } else {
        use_volume(rq, &record);
    }
}

/* ---- the steps of the other site ---- */

static int check_site_snapshot(struct change *c, const struct membership *m)
{
    if (count_snapshots(c->group->volume->snapshots) >= SITE_SNAPSHOTS_MAX)
        return change_refuse(c, -EDQUOT, "the mirror already has two snapshots of it");
    return check_primary(c, m);
}

static void take_snapshots(struct api_request *rq, const struct mirror_record *record)
{
    struct managed_volume *volumes[MIRROR_VOLUMES_MAX];
    unsigned n = 0;
    char title[NAME_MAX_BYTES];
    const char *name;
    json_t *id;

    json_object_foreach(record->volumes, name, id) {
        if (n == MIRROR_VOLUMES_MAX || !json_has_text(json_object_get(rq->body, "volumes"), name))
            continue;
        volumes[n] = find_volume(rq, record, name);
        if (!volumes[n++])
            return;
    }

    snprintf(title, sizeof title, "mirror-%012" PRIx64, manager_random(rq->manager) >> 16);
    snapshots_take_together(rq, volumes, n, title, MIRROR_OWNER_ROUND, check_site_snapshot);
}

/* A round counts only if it covers all volumes that this site has offered. Returns the
 * interval that the other site should take over, or 0. */
static uint64_t take_site_report(struct api_request *rq, const struct mirror_record *record,
                                 struct mirror_state *s)
{
    struct why error;
    const char *name;
    json_t *id;
    struct mirror_volumes volumes = mirror_volumes(rq->manager, record);

    /* A secondary records its own rounds, so it ignores the reports of the other site. */
    if (volumes.n == 0 || (volumes.roles & (ROLE_BIT(RECEIVING) | ROLE_BIT(COMPLETE))))
        return 0;

    why_set(&error, "%s", json_text(rq->body, "error"));
    json_object_foreach(record->volumes, name, id)
        if (!json_has_text(json_object_get(rq->body, "volumes"), name) &&
            !mirror_deleted_volume(rq->manager, record, name))
            why_set(&error,
                    "its mirror lacks volume %s; give both sites the same list with `qbd mirror "
                    "add`, or undelete the volume there",
                    name);

    struct mirror_error kept = mirror_error(error.text);
    struct mirror_record changed = *record;
    changed.peer_error = kept.text;
    changed.peer_every_s = min_u64(json_count(rq->body, "every_s"), MIRROR_EVERY_MAX_S);

    /* The secondary has taken the interval over, or its own operator has chosen another one. */
    bool has_changed = record->peer_every_s && changed.peer_every_s != record->peer_every_s;
    if (has_changed || changed.peer_every_s == record->wanted_every_s)
        changed.wanted_every_s = 0;

    if (!error.text[0])
        note_round(s, rq, &changed);
    else
        mirror_count_failure(&changed);
    mirror_update(rq->manager, &changed);
    return changed.wanted_every_s;
}

/* Y7: from now on, this site cannot take its demotion back without the other one. */
static void hand_over(struct api_request *rq, const struct mirror_record *record)
{
    if (record->order != ORDER_NONE) {
        api_fail(rq, 409, "refused", "it is calling the switch off, or its demotion is unfinished");
        return;
    }

    struct mirror_record changed = *record;
    changed.may_call_off = false;
    mirror_update(rq->manager, &changed);
    api_reply_when_durable(rq, 200, json_object());
}

/* Finds the mirror that offers all volumes of the request to the caller, if there is one. For a
 * listing, some of them suffice, so that the caller can learn of a shorter list. */
static bool find_offer(const struct api_request *rq, struct mirror_record *ret)
{
    const json_t *names = json_object_get(rq->body, "volumes");
    struct mirror_record record;
    const char *name;
    json_t *id;
    size_t n_found = 0;

    for (struct catalog_cursor at = {0}; mirror_record_next(rq->catalog, &at, &record);) {
        size_t n = 0;
        json_object_foreach(strcmp(record.site, rq->site) == 0 ? record.volumes : NULL, name, id)
            n += json_has_text(names, name);
        if (n > n_found) {
            *ret = record;
            n_found = n;
        }
    }

    return n_found > 0 && (n_found == json_array_size(names) || step_is(rq, "list"));
}

/* Applies the rate limit to a step of the other site. The many reads of a round have no limit.
 * Returns false after it has ended the request. */
static bool admit_step(struct api_request *rq, enum site_step step,
                       const struct mirror_record *record, struct mirror_state *s)
{
    if (step == SITE_CHANGES || step == SITE_BLOCKS) {
        s->active_ns = manager_now(rq->manager);
        return true;
    }

    const json_t *ids = record->volumes;
    return rights_check_rate(rq, step == SITE_DELETE ? json_text(ids, json_text(rq->body, "volume"))
                                                     : s->key);
}

static void take_mirror_step(struct api_request *rq, enum site_step step,
                             const struct mirror_record *record)
{
    struct mirror_state *s = mirror_state(rq->manager->mirrors, record);

    note_peer(s, rq, "is_primary");
    if (!s->called_ns)
        s->called_ns = manager_now(rq->manager);

    if (!admit_step(rq, step, record, s))
        return;

    switch (step) {
    case SITE_LIST:
        mirror_step_list(rq, record);
        break;
    case SITE_REPORT:
        api_reply(rq, 200,
                  json_pack("{sI}", "wanted_every_s", (json_int_t)take_site_report(rq, record, s)));
        break;
    case SITE_HAND_OVER:
        hand_over(rq, record);
        break;
    case SITE_SNAPSHOT:
        /* Y5: the snapshots of an idle mirror are freed, which must not happen to the new ones. */
        s->active_ns = manager_now(rq->manager);
        take_snapshots(rq, record);
        break;
    default:
        assert(step == SITE_CHANGES || step == SITE_BLOCKS || step == SITE_DELETE);
        use_volume(rq, record);
    }
}

void route_site_step(struct api_request *rq)
{
    enum site_step step;
    struct why why;
    rq->without_event = true;

    if (!rq->site[0]) {
        api_fail(rq, 403, "forbidden",
                 "this request needs the token of a site; " DO_CREATE_SITE_TOKEN);
        return;
    }

    if (site_steps_accept_request(rq->body, &step, &why) < 0) {
        api_fail(rq, 400, "invalid", "%s", why.text);
        return;
    }

    if (step == SITE_HELLO) {
        api_reply(rq, 200, json_pack("{ss}", "name", rq->site));
        return;
    }

    bool is_short = json_array_size(json_object_get(rq->body, "volumes")) <= MIRROR_VOLUMES_MAX;
    struct mirror_record record;
    if (is_short && find_offer(rq, &record))
        take_mirror_step(rq, step, &record);
    else if (step == SITE_LIST)
        api_reply(rq, 200, json_pack("{s{} ss}", "volumes", "name", rq->site));
    else
        api_fail(rq, 404, "not_found", "it does not offer these volumes");
}
