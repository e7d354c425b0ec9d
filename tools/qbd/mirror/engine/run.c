/* SPDX-License-Identifier: Apache-2.0 */
/* Decides what a run does, and in which order: see run.h.
 *
 * A run leaves these members in the record's `memory`. Their loss only causes further work:
 *
 *   here, there   the counts of recoveries of both sites at the last round
 *   verified_s    the time whose slice of the volumes was compared last
 *   repairs       the sites may differ outside the changes, so the next round uses no base
 *   history       a checksum of the volumes for which the schedule was set
 *   written, trimmed     the bytes that unfinished rounds have changed, which a promotion undoes */
#include <inttypes.h>
#include <stdio.h>

#include "base/util/crc32c.h"
#include "base/util/text.h"
#include "base/util/units.h"
#include "tools/qbd/mirror/engine/run_internal.h"

#define DIVERGED_MAX 8u
#define HISTORY_KEEP 48
#define ROLLBACK_POLL_MS 200u
/* The disks return the space of a deleted snapshot only after a while. */
#define ROLLBACK_ATTEMPTS 4u
#define ROLLBACK_PAUSE_MS 3000u
#define DAY_S UINT64_C(86400)
#define VERIFY_ALL_S (30 * DAY_S)
#define VERIFY_MIN_S 60u /* A shorter slice is not worth its requests. */
#define VERIFY_MAX_S 3600u

/* ---- steps and listings ---- */

/* The run owns the reply. */
static json_t *step(struct run *r, enum side side, const char *name, json_t *body, struct why *why)
{
    json_t *reply = run_send(r, side, 0, name, body, why);
    json_array_append_new(r->replies, reply);
    return reply;
}

static int change(struct run *r, struct run_volume *v, const char *name, const char *snapshot,
                  struct why *why)
{
    json_t *reply =
        step(r, HERE, name,
             json_pack("{ss ss ss sI}", "volume", v->name, "token", v->token, "snapshot", snapshot,
                       "size_bytes", (json_int_t)v->size_blocks * BLOCK_SIZE),
             why);
    TEXT_SET(v->token, json_text(reply, "token"));
    return reply ? 0 : -1;
}

static bool has_role(const struct run_volume *v, enum side side, enum mirror_role role)
{
    return json_text_is(v->at[side], "role", mirror_role_name(role));
}

static unsigned count_role(struct run *r, enum side side, enum mirror_role role)
{
    unsigned n = 0;
    for_each_volume(v, r)
        n += has_role(v, side, role);
    return n;
}

/* The mirror's snapshots and bookmarks, oldest first. */
static json_t *rows_of(const struct run_volume *v, enum side side)
{
    return json_object_get(v->at[side], "snapshots");
}

static const char *id_at(const json_t *rows, size_t i)
{
    return json_text(json_array_get(rows, i), "id");
}

static const char *last_id(const struct run_volume *v, enum side side)
{
    return id_at(rows_of(v, side), json_array_size(rows_of(v, side)) - 1);
}

static json_t *find_row(const json_t *rows, const char *id)
{
    for (size_t i = 0; *id && i < json_array_size(rows); i++)
        if (strcmp(id_at(rows, i), id) == 0)
            return json_array_get(rows, i);
    return NULL;
}

static uint64_t size_of(const struct run_volume *v, enum side side, const char *id)
{
    return json_count(find_row(rows_of(v, side), id), "size_blocks");
}

/* A volume that was added to the list does not count until it has ended a round. */
static bool is_established(const struct run_volume *v)
{
    return *last_id(v, HERE) && !has_role(v, HERE, MIRROR_PRIMARY);
}

static const char *find_newest_common(struct run *r)
{
    const json_t *rows = NULL;
    for_each_volume(v, r)
        rows = is_established(v) ? rows_of(v, HERE) : rows;
    for (size_t i = json_array_size(rows); i-- > 0;) {
        bool is_common = true;
        for_each_volume(v, r)
            is_common &= !is_established(v) || find_row(rows_of(v, HERE), id_at(rows, i));
        if (is_common)
            return id_at(rows, i);
    }
    return "";
}

/* A volume that was recovered, or that has returned to the list, may have no snapshot in common
 * with the others. Each volume then has its own newest one, until a round has ended. */
static const char *newest_of(const struct run *r, const struct run_volume *v)
{
    return *r->newest ? r->newest : last_id(v, HERE);
}

static uint64_t count_recoveries(struct run *r, enum side side)
{
    uint64_t n = 0;
    for_each_volume(v, r)
        n += (uint32_t)json_count(v->at[side], "recoveries");
    return n;
}

/* After qbd recover, a part may lack blocks that the label and the table promise. */
static bool was_recovered(struct run *r, enum side side)
{
    return count_recoveries(r, side) != json_count(r->memory, side == HERE ? "here" : "there");
}

/* Keeps the volumes for which `takes_part` holds, and derives what depends on all of them. */
static void select_volumes(struct run *r, bool (*takes_part)(const struct run_volume *v))
{
    unsigned n = 0;
    json_array_clear(r->names);
    for_each_volume(v, r) {
        if (takes_part && !takes_part(v))
            continue;
        json_array_append_new(r->names, json_string(v->name));
        r->volume[n++] = *v;
    }
    r->n = n;
    for_each_volume(v, r)
        v->contents =
            has_role(v, HERE, MIRROR_RECEIVING) || was_recovered(r, HERE) ? "" : last_id(v, HERE);
    r->newest = find_newest_common(r);
}

static int list_here(struct run *r, struct why *why)
{
    json_t *listing = step(r, HERE, "list", json_object(), why), *id;
    const char *name;
    if (!listing)
        return -1;
    r->listing[HERE] = listing;
    r->record = json_object_get(listing, "mirror");
    json_object_update_missing(r->memory, json_object_get(r->record, "memory"));
    r->n = 0;
    json_object_foreach(json_object_get(r->record, "volumes"), name, id) {
        if (json_has_text(json_object_get(listing, "deleted"), name))
            continue;
        assert(r->n < MIRROR_VOLUMES_MAX);
        struct run_volume *v = &r->volume[r->n++];
        *v = (struct run_volume){.name = name, .contents = "", .base = ""};
        v->at[HERE] = json_object_get(json_object_get(listing, "volumes"), name);
        v->size_blocks = json_count(v->at[HERE], "size_blocks");
        v->recorded = json_object_get(v->at[HERE], "lost");
        TEXT_SET(v->token, json_text(v->at[HERE], "token"));
    }
    select_volumes(r, NULL);
    return r->n > 0 ? 0 : why_set(why, "the mirror was removed, or its volumes were deleted");
}

/* The base is not newer than r->newest, so the other site keeps only one snapshot. */
static const char *find_base(const struct run *r, const struct run_volume *v)
{
    const json_t *rows = rows_of(v, HERE);
    const char *base = "";
    for (size_t i = 0; i < json_array_size(rows); i++) {
        if (find_row(rows_of(v, THERE), id_at(rows, i)))
            base = id_at(rows, i);
        if (strcmp(id_at(rows, i), r->newest) == 0)
            break;
    }
    return base;
}

static int ask_for_listing(struct run *r, struct why *why)
{
    r->listing[THERE] =
        step(r, THERE, "list",
             json_pack("{sb}", "is_primary", count_role(r, HERE, MIRROR_PRIMARY) > 0), why);
    for_each_volume(v, r)
        v->at[THERE] = json_object_get(json_object_get(r->listing[THERE], "volumes"), v->name);
    return r->listing[THERE] ? 0 : -1;
}

static int check_listing(struct run *r, struct why *why)
{
    const char *site = json_text(r->record, "site");
    for_each_volume(v, r) {
        if (!v->at[THERE] && json_has_text(json_object_get(r->listing[THERE], "deleted"), v->name))
            return why_set(why,
                           "site %s has deleted volume %s; undelete it there, or remove the mirror",
                           site, v->name);
        if (*json_text(r->listing[THERE], "name"))
            return why_set(why,
                           "site %s does not offer these volumes; run `qbd mirror add` there, with "
                           "the same list and --to %.63s",
                           site, json_text(r->listing[THERE], "name"));
        if (!json_is_array(rows_of(v, THERE)) ||
            json_array_size(rows_of(v, THERE)) > TABLE_ROWS_MAX)
            return why_set(why,
                           "site %s does not offer volume %s; run `qbd mirror add` there first",
                           site, v->name);
        if (v->at[HERE] &&
            json_count(v->at[HERE], "sector_bytes") != json_count(v->at[THERE], "sector_bytes"))
            return why_set(why,
                           "volume %s has another sector size at site %s; remove the mirror, and "
                           "delete or rename one of the two volumes, or correct the size with "
                           "`qbd volume set`",
                           v->name, site);
        v->base = find_base(r, v);
    }
    return 0;
}

static int list_there(struct run *r, struct why *why)
{
    return ask_for_listing(r, why) < 0 ? -1 : check_listing(r, why);
}

/* A name that neither site has is a mistake, which check_listing() reports. */
static bool is_offered(const struct run_volume *v)
{
    return v->at[THERE] || !v->at[HERE];
}

static bool is_followed(struct run *r)
{
    return count_role(r, THERE, MIRROR_RECEIVING) + count_role(r, THERE, MIRROR_COMPLETE) > 0;
}

/* Y13: like list_there(), but the run goes on without the volumes that its source no longer offers.
 * The manager learns of them before a round leaves them behind. */
static int list_offered(struct run *r, struct why *why)
{
    json_auto_t *remaining = json_array();
    if (ask_for_listing(r, why) < 0)
        return -1;
    if (count_role(r, HERE, MIRROR_PRIMARY) > 0 || is_followed(r))
        return check_listing(r, why);
    for_each_volume(v, r)
        if (v->at[THERE])
            json_array_append_new(remaining, json_string(v->name));
    if (json_array_size(remaining) < json_object_size(json_object_get(r->record, "volumes")) &&
        !step(r, HERE, "pause",
              json_pack("{sO sO*}", "remaining", remaining, "deleted",
                        json_object_get(r->listing[THERE], "deleted")),
              why))
        return -1;
    if (json_array_size(remaining) > 0)
        select_volumes(r, is_offered);
    return check_listing(r, why);
}

static int list_both(struct run *r, struct why *why)
{
    return list_here(r, why) < 0 ? -1 : list_offered(r, why);
}

static int check_one_instant(struct run *r, struct why *why)
{
    for_each_volume(v, r)
        if (is_established(v) && (!*r->newest || (has_role(v, HERE, MIRROR_DEMOTED) &&
                                                  strcmp(last_id(v, HERE), r->newest) != 0)))
            return why_set(why,
                           "volume %s has no snapshot of the same instant as the others; shorten "
                           "the list with `qbd mirror add`, or remove the mirror",
                           v->name);
    return 0;
}

/* ---- local contents ---- */

static void count_undo(struct run *r, const char *member, uint64_t bytes)
{
    json_put_count(r->memory, member, min_u64(json_count(r->memory, member) + bytes, INT64_MAX));
}

static void clear_undo(struct run *r)
{
    json_put_count(r->memory, "written", 0);
    json_put_count(r->memory, "trimmed", 0);
}

/* Returns an id that belongs to another one, so that all volumes and all runs choose the same. */
static struct snapshot_id_text derive_id(const char *id, enum mirror_owner owner)
{
    struct uuid derived = {0};
    (void)!snapshot_id_parse(id, &derived);
    derived.b[sizeof derived.b - 1] ^= owner;
    return snapshot_id_text(&derived);
}

static int resize(struct run *r, struct run_volume *v, uint64_t size_blocks, struct why *why)
{
    if (size_blocks == v->size_blocks)
        return 0;
    if (size_blocks > INT64_MAX / BLOCK_SIZE)
        return why_set(why, "the other site reports an impossible size for volume %s", v->name);
    v->size_blocks = size_blocks;
    return change(r, v, "resize", "", why);
}

/* Returns 1 if the rollback has changed nothing for lack of space. */
static int await_rollback(struct run *r, struct run_volume *v, struct why *why)
{
    for (;; r->io->sleep(r->io, ROLLBACK_POLL_MS)) {
        json_auto_t *listing = run_send(r, HERE, 0, "list", json_object(), why);
        const json_t *now = json_object_get(json_object_get(listing, "volumes"), v->name);
        if (!listing)
            return -1;
        v->size_blocks = json_count(now, "size_blocks");
        if (json_text_is(now, "rollback", "done"))
            return 0;
        if (json_text_is(now, "rollback", "running"))
            continue;
        if (!json_count(now, "need_bytes"))
            return why_set(why,
                           "volume %s cannot be rolled back to its last round; see `qbd volume "
                           "show %s`, and clone an older snapshot if that one is damaged",
                           v->name, v->name);
        why_set(why,
                "the disks lack room for %s that an unfinished round has trimmed in volume %s; "
                "add a disk, or delete snapshots or volumes, and try again",
                units_size(json_count(now, "need_bytes")).s, v->name);
        return 1;
    }
}

/* Undoes an unfinished round. */
static int restore_newest(struct run *r, struct run_volume *v, struct why *why)
{
    const char *newest = newest_of(r, v);
    if (strcmp(v->contents, newest) == 0)
        return 0;
    int result = 1;
    for (unsigned i = 0; result > 0 && i < ROLLBACK_ATTEMPTS; i++) {
        if (i > 0)
            r->io->sleep(r->io, ROLLBACK_PAUSE_MS);
        if (change(r, v, "fence", "", why) < 0 || change(r, v, "roll-back", newest, why) < 0)
            return -1;
        result = await_rollback(r, v, why);
    }
    if (result != 0)
        return -1;
    v->contents = newest;
    return resize(r, v, size_of(v, HERE, newest), why);
}

static int delete_rows(struct run *r, const struct run_volume *v, enum side side,
                       const json_t *rows, size_t first, struct why *why)
{
    for (size_t i = json_array_size(rows); i-- > first;) {
        const char *id = id_at(rows, i);
        if (strcmp(id, r->newest) != 0 && strcmp(id, v->base) != 0 &&
            !step(r, side, "delete", json_pack("{ss ss}", "volume", v->name, "snapshot", id), why))
            return -1;
    }
    return 0;
}

/* A partial snapshot serves only the run that has taken it, and keeps blocks that are obsolete. */
static int delete_partial_snapshots(struct run *r, struct why *why)
{
    for_each_volume(v, r)
        if (delete_rows(r, v, HERE, json_object_get(v->at[HERE], "partial"), 0, why) < 0)
            return -1;
    return 0;
}

/* Y5: only the base and the newest snapshot that all local volumes have are kept. If they have
 * none in common, the oldest one stays, because some of them may share it. */
static int tidy(struct run *r, struct why *why)
{
    bool may_delete_there = count_role(r, THERE, MIRROR_PRIMARY) == r->n;
    for_each_volume(v, r)
        if (delete_rows(r, v, HERE, rows_of(v, HERE), *r->newest ? 0 : 1, why) < 0 ||
            (may_delete_there && delete_rows(r, v, THERE, rows_of(v, THERE), 0, why) < 0))
            return -1;
    return 0;
}

/* Returns 1 if the other site may lack the contents of the newest snapshot, and otherwise 0. A
 * recovered site may have lost writes although it still lists that snapshot. */
static int has_diverged(struct run *r, struct why *why)
{
    int result = was_recovered(r, THERE);
    for_each_volume(v, r) {
        const char *newest = newest_of(r, v);
        if (result != 0 || !is_established(v) || strcmp(v->base, newest) == 0)
            continue;
        result = size_of(v, HERE, v->base) != size_of(v, HERE, newest)
                     ? 1
                     : transfer_has_changes(r, v, v->base, newest, why);
    }
    return result;
}

/* Y9: contents that the other site lacks are kept until an operator deletes them. */
static int keep_diverged(struct run *r, struct why *why)
{
    int result = has_diverged(r, why);
    if (result <= 0)
        return result;
    for_each_volume(v, r) {
        const json_t *kept = json_object_get(v->at[HERE], "diverged");
        struct snapshot_id_text id = derive_id(newest_of(r, v), MIRROR_OWNER_DIVERGED);
        /* Such a volume gets no rollback, for which a recovery may have left too few blocks. */
        bool is_at_newest =
            !has_role(v, HERE, MIRROR_RECEIVING) && strcmp(last_id(v, HERE), newest_of(r, v)) == 0;
        bool is_unaffected =
            !*r->newest && strcmp(v->base, last_id(v, HERE)) == 0 && !was_recovered(r, THERE);
        if (!is_established(v) || is_unaffected || find_row(kept, id.s))
            continue;
        if (json_array_size(kept) >= DIVERGED_MAX)
            return why_set(why, "volume %s has %u snapshots diverged-*; examine and delete them",
                           v->name, DIVERGED_MAX);
        if ((!is_at_newest && restore_newest(r, v, why) < 0) ||
            change(r, v, "take-diverged", id.s, why) < 0)
            return -1;
    }
    return 0;
}

/* ---- a round ---- */

static int create_secondaries(struct run *r, struct why *why)
{
    bool has_created = false;
    for_each_volume(v, r) {
        if (v->at[HERE])
            continue;
        json_t *body = json_pack("{ss sO* sO*}", "name", v->name, "replicas",
                                 json_object_get(r->record, "replicas"), "class",
                                 json_object_get(r->record, "class"));
        json_object_set(body, "erasure", json_object_get(r->record, "erasure"));
        json_put_count(body, "size_bytes", json_count(v->at[THERE], "size_blocks") * BLOCK_SIZE);
        json_put_count(body, "sector_size_bytes", json_count(v->at[THERE], "sector_bytes"));
        if (!step(r, HERE, "create", body, why))
            return -1;
        has_created = true;
    }
    return has_created ? list_both(r, why) : 0;
}

/* Returns the first ranges as an array, which the run owns. */
static json_t *list_ranges(struct run *r, struct ranges *all)
{
    ranges_merge(all);
    json_t *list =
        ranges_to_json(&(struct ranges){all->range, min_u64(all->n, MIRROR_LOST_RANGES_MAX)});
    json_array_append_new(r->replies, list);
    return list;
}

static int record_lost(struct run *r, struct run_volume *v, json_t *ranges, struct why *why)
{
    if (json_array_size(ranges) + json_array_size(v->recorded) == 0 ||
        json_equal(ranges, v->recorded))
        return 0;
    v->recorded = ranges;
    json_t *body = json_pack("{ss sO}", "volume", v->name, "ranges", ranges);
    return step(r, HERE, "lost", body, why) ? 0 : -1;
}

/* Y16: until all volumes have ended the round, the ranges of both snapshots are recorded. */
static int add_lost(struct run *r, struct run_volume *v, struct ranges *found, struct why *why)
{
    json_t *range;
    size_t i;
    v->lost = list_ranges(r, found);
    json_array_foreach(v->recorded, i, range)
        ranges_add(found, json_count(range, "offset"), json_count(range, "length"));
    return record_lost(r, v, list_ranges(r, found), why);
}

/* A repair ignores the base, so it cannot tell whether a lost block has changed. If it meets one, a
 * pass with the base follows. */
static int fetch_changes(struct run *r, struct run_volume *v, struct transfer *t, struct why *why)
{
    t->spares_readable = !*t->base && *v->base;
    int err = transfer_range(r, v, t, why);
    if (!err && t->n_spared > 0) {
        t->spares_readable = false;
        t->base = v->base;
        err = transfer_range(r, v, t, why);
    }
    if (!err)
        err = add_lost(r, v, &t->lost, why);
    ranges_clear(&t->lost);

    if (is_established(v)) { /* A promotion leaves the others out. */
        count_undo(r, "written", t->n_written * BLOCK_SIZE);
        count_undo(r, "trimmed", t->n_trimmed * BLOCK_SIZE);
    }
    return err;
}

/* Writes the new data of a volume, and adds the ranges that must become holes to `trims`. */
static int receive(struct run *r, struct run_volume *v, const char *source, struct ranges *trims,
                   struct why *why)
{
    struct snapshot_id_text partial = derive_id(source, MIRROR_OWNER_PARTIAL);
    struct transfer t = {.source = source,
                         .base = json_flag(r->memory, "repairs") ? "" : v->base,
                         .local = "",
                         .end_block = size_of(v, THERE, source),
                         .retried = v->recorded,
                         .trims = trims};
    if (resize(r, v, max_u64(t.end_block, v->size_blocks), why) < 0)
        return -1;
    if (!*t.base || strcmp(v->contents, t.base) != 0) {
        t.local = partial.s;
        if (change(r, v, "take-partial", partial.s, why) < 0)
            return -1;
    }
    return fetch_changes(r, v, &t, why);
}

/* Ends the round of a volume whose data has arrived. It needs nothing from the other site. */
static int finish_volume(struct run *r, struct run_volume *v, const char *source,
                         struct ranges *trims, struct why *why)
{
    uint64_t size_blocks = size_of(v, THERE, source);
    uint64_t trimmed_bytes = ranges_bytes(trims) + (v->size_blocks - size_blocks) * BLOCK_SIZE;

    /* Only a crash interrupts the trims, and that would leave no report. */
    if (trimmed_bytes > 0 && is_established(v)) {
        count_undo(r, "trimmed", trimmed_bytes);
        if (!step(r, HERE, "report", json_pack("{sO}", "memory", r->memory), why))
            return -1;
    }

    if (transfer_trim(r, v, trims, why) < 0 || resize(r, v, size_blocks, why) < 0)
        return -1;
    return change(r, v, "commit", source, why);
}

/* Y10: a promotion undoes a write in place, but needs new space to undo a trim. No volume is
 * therefore trimmed or shrunk while the loss of the other site can still interrupt the round. */
static int receive_all(struct run *r, bool established, const char *source, struct why *why)
{
    struct ranges trims[MIRROR_VOLUMES_MAX] = {0};
    int err = 0;
    for_each_volume(v, r)
        if (!err && is_established(v) == established)
            err = receive(r, v, source, &trims[v - r->volume], why);

    for_each_volume(v, r) {
        if (!err && is_established(v) == established)
            err = finish_volume(r, v, source, &trims[v - r->volume], why);
        ranges_clear(&trims[v - r->volume]);
    }

    if (!err)
        clear_undo(r);
    return err;
}

static bool is_complete(struct run *r)
{
    bool is_at_newest = *r->newest;
    for_each_volume(v, r)
        is_at_newest &= has_role(v, HERE, MIRROR_COMPLETE) && strcmp(v->contents, r->newest) == 0;
    return is_at_newest;
}

static int change_all(struct run *r, const char *name, struct why *why)
{
    for_each_volume(v, r)
        if (change(r, v, name, "", why) < 0)
            return -1;
    return 0;
}

/* Y17: the count needs a snapshot of the local blocks. Volumes that have not begun the round still
 * have their newest one. */
static int admit_round(struct run *r, const char *source, bool has_begun, struct why *why)
{
    struct snapshot_id_text partial = derive_id(source, MIRROR_OWNER_PARTIAL);
    for_each_volume(v, r) {
        bool has_snapshot = !has_begun || (*v->base && strcmp(v->contents, v->base) == 0);
        v->space.end_block = size_of(v, THERE, source);
        TEXT_SET(v->space.local, has_snapshot ? v->contents : partial.s);
        if (v->space.end_block == 0)
            return why_set(why, "the snapshot of volume %s was deleted at the other site", v->name);
        if (has_snapshot)
            continue;
        if (resize(r, v, max_u64(v->space.end_block, v->size_blocks), why) < 0 ||
            change(r, v, "take-partial", partial.s, why) < 0)
            return -1;
    }
    return space_admit_round(r, source, why);
}

/* If a full list becomes shorter, a repair finds the ranges that it has left out. */
static int end_round(struct run *r, struct why *why)
{
    bool repairs = false;
    for_each_volume(v, r) {
        repairs |= json_array_size(v->recorded) == MIRROR_LOST_RANGES_MAX &&
                   json_array_size(v->lost) < MIRROR_LOST_RANGES_MAX;
        if (record_lost(r, v, v->lost, why) < 0)
            return -1;
    }
    json_put_flag(r->memory, "repairs", repairs);
    return 0;
}

/* Y4: all volumes become receiving before one changes. New volumes end last, so that the others
 * always have a common snapshot. */
static int run_round(struct run *r, struct why *why)
{
    const char *source = last_id(r->volume, THERE);
    bool is_primary = has_role(r->volume, THERE, MIRROR_PRIMARY);
    uint64_t recoveries = count_recoveries(r, THERE);
    if (delete_partial_snapshots(r, why) < 0 ||
        !step(r, HERE, "progress", json_pack("{sb}", "peer_is_primary", is_primary), why) ||
        keep_diverged(r, why) < 0)
        return -1;
    /* Complete volumes stay so if either site refuses the round, so their backups continue. */
    bool begins_late = is_complete(r);
    if (change_all(r, begins_late ? "fence" : "begin", why) < 0 || tidy(r, why) < 0)
        return -1;
    if (is_primary) {
        const json_t *taken = step(r, THERE, "snapshot", json_object(), why);
        if (!taken || list_there(r, why) < 0)
            return -1;
        if (count_recoveries(r, THERE) != recoveries)
            return why_set(why, "a volume of the other site was recovered during the round");
        source = id_at(taken, 0);
    }
    if (admit_round(r, source, !begins_late, why) < 0 ||
        (begins_late && change_all(r, "begin", why) < 0))
        return -1;
    if (receive_all(r, true, source, why) < 0 || receive_all(r, false, source, why) < 0)
        return -1;
    json_put_count(r->memory, "here", count_recoveries(r, HERE));
    json_put_count(r->memory, "there", recoveries);
    return end_round(r, why);
}

/* Tells both sites the time of their listings, before which every write is now at both. */
static int report_round(struct run *r, const uint64_t synced_ms[2], struct why *why)
{
    struct why ignored;
    json_auto_t *body = json_pack("{sI sI}", "bytes", (json_int_t)r->bytes, "every_s",
                                  (json_int_t)json_count(r->listing[HERE], "every_s"));
    json_put_count(body, "synced_ms", synced_ms[HERE]);
    json_t *local = json_copy(body);
    json_object_set_new(local, "current", json_copy(r->names));
    if (!step(r, HERE, "report", local, why))
        return -1;
    json_put_count(body, "synced_ms", synced_ms[THERE]);
    step(r, THERE, "report", json_copy(body), &ignored);
    return 0;
}

/* ---- after a round ---- */

/* New volumes join the schedule of the others, so that its snapshots show one instant. */
static void extend_schedule(json_t *body, const json_t *schedule)
{
    static const char *const choices[] = {"every",    "at",         "keep",        "target",
                                          "key_file", "rate_bytes", "keep_backups"};
    json_t *ids = json_copy(json_object_get(schedule, "volume_ids"));
    for (size_t i = 0; i < ARRAY_LEN(choices); i++)
        if (!json_is_null(json_object_get(schedule, choices[i])))
            json_object_set(body, choices[i], json_object_get(schedule, choices[i]));
    if (!ids)
        ids = json_pack("[s]", json_text(schedule, "volume_id"));
    json_array_extend(ids, json_object_get(body, "volume_ids"));
    json_object_set_new(body, "volume_ids", ids);
}

static const json_t *find_history(const json_t *schedules, const char *id)
{
    json_t *schedule;
    size_t i;
    json_array_foreach(schedules, i, schedule)
        if (json_text_is(schedule, "name", "history") &&
            (json_text_is(schedule, "volume_id", id) ||
             json_has_text(json_object_get(schedule, "volume_ids"), id)))
            return schedule;
    return NULL;
}

/* The other site cannot delete these snapshots. An operator's choices for the schedule stay,
 * and so does its deletion. The manager takes out the volumes that leave the list. */
static int keep_history(struct run *r, struct why *why)
{
    char path[2 * NAME_MAX_BYTES];
    uint64_t checksum = 0;
    for_each_volume(v, r)
        checksum += crc32c(json_text(v->at[HERE], "id"), strlen(json_text(v->at[HERE], "id")));
    if (json_count(r->memory, "history") == checksum)
        return 0;
    json_auto_t *all = r->io->call(r->io, 0, "GET", "/v1/schedules", NULL, why);
    json_auto_t *body = json_pack("{ss si s[]}", "every", "1h", "keep", HISTORY_KEEP, "volume_ids");
    json_t *ids = json_object_get(body, "volume_ids");
    const json_t *existing = NULL;
    if (!all)
        return -1;

    for_each_volume(v, r)
        if (!existing)
            existing = find_history(all, json_text(v->at[HERE], "id"));

    /* A volume lacks room if its own schedules keep many snapshots. Those are its history then. */
    uint64_t keep = existing ? json_count(existing, "keep") : HISTORY_KEEP;
    for_each_volume(v, r) {
        bool has_room = (uint64_t)json_number_or(v->at[HERE], "history_room", INT64_MAX) >= keep;
        if (has_room && !find_history(all, json_text(v->at[HERE], "id")))
            json_array_append(ids, json_object_get(v->at[HERE], "id"));
    }

    if (json_array_size(ids) > 0 && (existing || !json_count(r->memory, "history"))) {
        if (existing)
            extend_schedule(body, existing);
        snprintf(path, sizeof path, "/v1/volumes/%s/schedule?name=history",
                 json_string_value(json_array_get(json_object_get(body, "volume_ids"), 0)));
        json_auto_t *reply = r->io->call(r->io, 0, "PUT", path, body, why);
        if (!reply)
            return -1;
    }
    json_put_count(r->memory, "history", checksum);
    return 0;
}

/* Returns the time whose slice of the volumes waits for its comparison. */
static uint64_t unverified_s(struct run *r)
{
    uint64_t now_s = json_count(r->listing[HERE], "now_ms") / 1000,
             last_s = json_count(r->memory, "verified_s");
    if (last_s == 0 || last_s > now_s)
        last_s = now_s;
    last_s += (now_s - last_s) / VERIFY_ALL_S * VERIFY_ALL_S;
    json_put_count(r->memory, "verified_s", last_s);
    return now_s - last_s;
}

static bool can_verify(struct run *r)
{
    bool has_data = true;
    for_each_volume(v, r)
        has_data &= json_flag(find_row(rows_of(v, THERE), r->newest), "has_data");
    return has_data;
}

/* Y11: each round also compares a slice, so that all data is checked within 30 days. */
static int verify_slice(struct run *r, struct why *why)
{
    uint64_t due_s = unverified_s(r), last_s = json_count(r->memory, "verified_s"),
             from_s = last_s % VERIFY_ALL_S;
    uint64_t most_s = max_u64(VERIFY_MAX_S, 2 * json_count(r->listing[HERE], "every_s"));
    uint64_t to_s = min_u64(from_s + min_u64(due_s, most_s), VERIFY_ALL_S);
    if (due_s < VERIFY_MIN_S || !can_verify(r))
        return 0;
    /* A slice that cannot be read must not keep the others from being compared. */
    json_put_count(r->memory, "verified_s", last_s + to_s - from_s);
    for_each_volume(v, r) {
        uint64_t size = size_of(v, HERE, r->newest);
        struct transfer t = {r->newest,
                             "",
                             r->newest,
                             size * from_s / VERIFY_ALL_S,
                             size * to_s / VERIFY_ALL_S,
                             .only_compares = true,
                             .spares_readable = true};
        int err = transfer_range(r, v, &t, why);
        if (!v->recorded) /* The repair records them. */
            t.n_different += ranges_bytes(&t.lost) / BLOCK_SIZE;
        ranges_clear(&t.lost);
        if (err)
            return -1;
        if (t.n_different == 0)
            continue;
        json_put_flag(r->memory, "repairs", true);
        json_t *text = json_sprintf("volume %s differs from site %s, or is unreadable, in %" PRIu64
                                    " blocks; the next round compares and repairs all blocks, but "
                                    "older snapshots keep the difference",
                                    v->name, json_text(r->record, "site"), (uint64_t)t.n_different);
        return step(r, HERE, "report",
                    json_pack("{so sO}", "difference", text, "memory", r->memory), why)
                   ? 0
                   : -1;
    }
    return 0;
}

/* ---- following the other site ---- */

static bool is_up_to_date(struct run *r)
{
    bool is_equal = is_complete(r) && !json_flag(r->memory, "repairs") && !was_recovered(r, THERE);
    for_each_volume(v, r)
        is_equal &= !v->recorded && strcmp(last_id(v, THERE), r->newest) == 0 &&
                    (has_role(v, THERE, MIRROR_DEMOTED) || json_flag(v->at[THERE], "is_idle"));
    return is_equal && (can_verify(r) || unverified_s(r) < DAY_S);
}

/* Y8: a site follows a primary or a demoted site. Two demoted sites must not exchange their
 * contents, so only the one whose last snapshot the other has follows. */
static int check_source(struct run *r, struct why *why)
{
    const char *site = json_text(r->record, "site");
    if (count_role(r, THERE, MIRROR_PRIMARY) == r->n)
        return 0;
    if (count_role(r, THERE, MIRROR_DEMOTED) < r->n)
        return why_set(why,
                       "site %s is neither a primary nor demoted; promote the site with the newer "
                       "data, with --force if it was demoted",
                       site);
    for_each_volume(v, r) {
        if (strcmp(last_id(v, THERE), last_id(r->volume, THERE)) != 0)
            return why_set(why, "site %s has not demoted the volumes together; demote them again",
                           site);
        if (has_role(v, HERE, MIRROR_DEMOTED) && strcmp(v->base, r->newest) != 0)
            return why_set(why,
                           "both sites are demoted, and site %s lacks the last writes of this one; "
                           "promote the site that you want to keep with --force",
                           site);
    }
    return 0;
}

/* Returns 1 after a round, and 0 if none was needed. */
static int catch_up(struct run *r, struct why *why)
{
    const uint64_t synced_ms[] = {json_count(r->listing[HERE], "now_ms"),
                                  json_count(r->listing[THERE], "now_ms")};
    if (check_source(r, why) < 0 ||
        (count_role(r, HERE, MIRROR_DEMOTED) > 0 && check_one_instant(r, why) < 0))
        return -1;
    if (is_up_to_date(r))
        return report_round(r, synced_ms, why);
    return run_round(r, why) < 0 || report_round(r, synced_ms, why) < 0 ? -1 : 1;
}

static int follow(struct run *r, struct why *why)
{
    unsigned n_primaries = count_role(r, HERE, MIRROR_PRIMARY);
    if (n_primaries > 0 && n_primaries < r->n)
        return why_set(why, "only some volumes are primaries; repeat the promotion or demotion");
    if (list_offered(r, why) < 0)
        return -1;
    if (n_primaries > 0 || (is_followed(r) && count_role(r, HERE, MIRROR_DEMOTED) == r->n))
        return 0;
    int n_rounds = create_secondaries(r, why) < 0 ? -1 : catch_up(r, why);
    if (n_rounds < 0 || (n_rounds > 0 && list_both(r, why) < 0))
        return -1;
    if (delete_partial_snapshots(r, why) < 0)
        return -1;
    return tidy(r, why) < 0 || verify_slice(r, why) < 0 ? -1 : keep_history(r, why);
}

/* ---- orders ---- */

static bool is_current(const struct run_volume *v)
{
    return !json_flag(v->at[HERE], "is_left_behind");
}

static int demote(struct run *r, struct why *why)
{
    const char *id = json_text(r->record, "order_id");
    if (count_role(r, HERE, MIRROR_DEMOTED) == r->n && check_one_instant(r, why) == 0)
        return 0;
    /* Only the holders know the connected clients. A refusal must come before the first change. */
    for_each_volume(v, r)
        if (!step(r, HERE, "demote",
                  json_pack("{ss ss ss sb}", "volume", v->name, "token", v->token, "snapshot", id,
                            "dry_run", true),
                  why))
            return -1;
    for_each_volume(v, r)
        if (strcmp(last_id(v, HERE), id) != 0 && change(r, v, "demote", id, why) < 0)
            return -1;
    json_put_count(r->memory, "here", count_recoveries(r, HERE));
    return 0;
}

/* Y7: the last round may take hours, during which an operator may call the switch off. The
 * hand-over prevents that from now on, and the listing shows whether it has happened before. */
static int check_still_demoted(struct run *r, struct why *why)
{
    if (!step(r, THERE, "hand-over", json_object(), why) || list_there(r, why) < 0)
        return why_append(why, "if that site is lost, use --force");
    for_each_volume(v, r)
        if (!has_role(v, THERE, MIRROR_DEMOTED) || strcmp(last_id(v, THERE), r->newest) != 0)
            return why_set(why,
                           "the switch was called off at site %s, so this site stays a secondary; "
                           "to switch, demote that site again",
                           json_text(r->record, "site"));
    return 0;
}

/* Y7: a planned promotion first fetches the last writes from a demoted site. */
static int prepare_switch(struct run *r, struct why *why)
{
    if (list_offered(r, why) < 0)
        return why_append(why, "if that site is lost, use --force");
    if (count_role(r, THERE, MIRROR_DEMOTED) < r->n)
        return why_set(why,
                       "site %s is not demoted; run `qbd mirror demote` there, or use --force to "
                       "continue from the data of this site",
                       json_text(r->record, "site"));
    if (json_object_size(json_object_get(r->listing[THERE], "volumes")) > r->n)
        return why_set(why,
                       "the mirror has more volumes at site %s; undelete them here, or run `qbd "
                       "mirror add` here with the list that `qbd mirror list` shows there",
                       json_text(r->record, "site"));
    if (create_secondaries(r, why) < 0 || catch_up(r, why) < 0 || list_here(r, why) < 0)
        return -1;
    select_volumes(r, is_current);
    return check_still_demoted(r, why);
}

/* Y7: while this order exists, the other site gets no hand-over. If it has had one, it must confirm
 * that its promotion has ended without an effect. */
static int check_call_off(struct run *r, struct why *why)
{
    const char *site = json_text(r->record, "site");
    bool has_answered = ask_for_listing(r, why) == 0;
    unsigned n_secondaries =
        count_role(r, THERE, MIRROR_RECEIVING) + count_role(r, THERE, MIRROR_COMPLETE);
    if (count_role(r, THERE, MIRROR_PRIMARY) > 0)
        return why_set(
            why, "site %s is the primary now; to switch back, demote it, and promote this site",
            site);
    if (json_flag(r->record, "may_call_off") ||
        (n_secondaries == r->n && !json_flag(r->listing[THERE], "has_order")))
        return 0;
    return why_set(why, "site %s may have been promoted; %s", site,
                   has_answered
                       ? "cancel its promotion first, or switch back with `qbd mirror promote`"
                       : "it does not answer, so try again, or use --force if it is lost");
}

/* Y10: all volumes return to the newest snapshot that all have. Newer snapshots are deleted, so
 * that a later run chooses the same one for the volumes that this run leaves, and so that the
 * rollback can overwrite their blocks. */
static int delete_newer_snapshots(struct run *r, struct run_volume *v, struct why *why)
{
    const json_t *rows = rows_of(v, HERE);
    size_t newer = json_array_size(rows);
    while (newer > 0 && strcmp(id_at(rows, newer - 1), r->newest) != 0)
        newer--;
    /* A later run would take a complete volume for equal to its newest remaining snapshot. */
    if (newer < json_array_size(rows) && change(r, v, "begin", "", why) < 0)
        return -1;
    return delete_rows(r, v, HERE, rows, newer, why);
}

static int promote(struct run *r, struct why *why)
{
    bool has_begun = count_role(r, HERE, MIRROR_PRIMARY) > 0;
    if (!has_begun && !json_flag(r->record, "force") &&
        (json_flag(r->record, "calls_off") ? check_call_off : prepare_switch)(r, why) < 0)
        return -1;
    /* A mirror leaves its new volumes out. Without one, the operator has named each volume. */
    select_volumes(r, is_current);
    for_each_volume(v, r)
        if (!is_established(v) && !has_role(v, HERE, MIRROR_PRIMARY) &&
            (!*json_text(r->record, "site") || (!*r->newest && !has_begun)))
            return why_set(why,
                           "volume %s has not ended its first round, so it has no usable data; "
                           "run `qbd mirror remove`, and promote only the other volumes",
                           v->name);
    if (r->n == 0)
        return why_set(why, "all volumes of the mirror are paused; see `qbd mirror list`");
    if (check_one_instant(r, why) < 0)
        return -1;
    /* The new tokens prove that the listing is still true, and end the commands of earlier runs. */
    for_each_volume(v, r)
        if (is_established(v) && change(r, v, "fence", "", why) < 0)
            return -1;
    if (delete_partial_snapshots(r, why) < 0)
        return -1;
    for_each_volume(v, r)
        if (is_established(v) && delete_newer_snapshots(r, v, why) < 0)
            return -1;
    for_each_volume(v, r)
        if (is_established(v) && restore_newest(r, v, why) < 0)
            return -1;
    for_each_volume(v, r)
        if (is_established(v) && change(r, v, "promote", "", why) < 0)
            return -1;
    clear_undo(r);
    return 0;
}

static int report_end(struct run *r, int err, struct why *why)
{
    struct why second;
    json_t *body = json_pack("{so sI}", "error", json_lossy_string(err ? why->text : ""), "bytes",
                             (json_int_t)r->bytes);
    if (err && r->listing[THERE] && count_role(r, HERE, MIRROR_PRIMARY) == 0 &&
        !*json_text(r->record, "order")) {
        json_put_count(body, "every_s", json_count(r->listing[HERE], "every_s"));
        step(r, THERE, "report", json_copy(body), &second);
    }
    if (r->record)
        json_object_set(body, "memory", r->memory);
    if (r->volume->at[THERE]) {
        json_put_flag(body, "peer_is_primary", count_role(r, THERE, MIRROR_PRIMARY) > 0);
        json_object_set_new(body, "managers",
                            json_sprintf("%.1024s", json_text(r->listing[THERE], "managers")));
    }
    return step(r, HERE, "end", body, err ? &second : why) ? err : -1;
}

int mirror_run(struct mirror_io *io, const char *id, struct why *why)
{
    struct run r = {.io = io,
                    .id = id,
                    .replies = json_array(),
                    .names = json_array(),
                    .memory = json_object()};
    int err = list_here(&r, why);
    if (!err)
        err = json_text_is(r.record, "order", "demote")    ? demote(&r, why)
              : json_text_is(r.record, "order", "promote") ? promote(&r, why)
                                                           : follow(&r, why);
    err = report_end(&r, err, why);
    json_decref(r.replies);
    json_decref(r.names);
    json_decref(r.memory);
    return err;
}
