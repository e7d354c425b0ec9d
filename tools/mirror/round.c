/* SPDX-License-Identifier: Apache-2.0 */
/* One round, which makes the local volumes equal to a snapshot of the other site. */
#include "base/util/text.h"
#include "tools/mirror/run_internal.h"

int run_create_secondaries(struct run *r, struct why *why)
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
        if (!run_post(r, HERE, "create", body, why))
            return -1;
        has_created = true;
    }

    return has_created ? run_list_both(r, why) : 0;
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
    return run_post(r, HERE, "lost", body, why) ? 0 : -1;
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

/* Transfers the changed blocks, and records the lost ones. A repair ignores the base, so it cannot
 * tell whether a block that the other site has lost has changed. If it meets such a block, a second
 * pass with the base follows. */
static int fetch_changes(struct run *r, struct run_volume *v, struct transfer *t, struct why *why)
{
    t->ignores_base = !*t->base && *v->base;
    int err = transfer_range(r, v, t, why);
    if (!err && t->n_undecided > 0) {
        t->ignores_base = false;
        t->base = v->base;
        err = transfer_range(r, v, t, why);
    }

    if (!err)
        err = add_lost(r, v, &t->lost, why);
    ranges_clear(&t->lost);

    if (run_is_established(v)) { /* A promotion leaves the others out. */
        run_count_undo(r, "written", t->n_written * BLOCK_SIZE);
        run_count_undo(r, "trimmed", t->n_trimmed * BLOCK_SIZE);
    }
    return err;
}

/* Writes the new data of a volume, and adds the ranges that must become holes to `trims`. */
static int receive(struct run *r, struct run_volume *v, const char *source, struct ranges *trims,
                   struct why *why)
{
    struct snapshot_id_text partial = run_derive_id(source, MIRROR_OWNER_PARTIAL);
    struct transfer t = {.source = source,
                         .base = json_flag(r->memory, "repairs") ? "" : v->base,
                         .local = "",
                         .end_block = run_size_of(v, THERE, source),
                         .retried = v->recorded,
                         .trims = trims};

    /* The volume grows now, but shrinks only after all data has arrived. */
    if (run_resize(r, v, max_u64(t.end_block, v->size_blocks), why) < 0)
        return -1;

    /* Y3: local blocks that may differ from the base are fetched too. A snapshot finds them. */
    if (!*t.base || strcmp(v->contents, t.base) != 0) {
        t.local = partial.s;
        if (run_change(r, v, "take-partial", partial.s, why) < 0)
            return -1;
    }

    return fetch_changes(r, v, &t, why);
}

/* Ends the round of a volume whose data has arrived. It needs nothing from the other site. */
static int finish_volume(struct run *r, struct run_volume *v, const char *source,
                         struct ranges *trims, struct why *why)
{
    uint64_t size_blocks = run_size_of(v, THERE, source);
    uint64_t trimmed_bytes = ranges_bytes(trims) + (v->size_blocks - size_blocks) * BLOCK_SIZE;

    /* Only a crash interrupts the trims, and that would leave no report. */
    if (trimmed_bytes > 0 && run_is_established(v)) {
        run_count_undo(r, "trimmed", trimmed_bytes);
        if (!run_post(r, HERE, "report", json_pack("{sO}", "memory", r->memory), why))
            return -1;
    }

    if (transfer_trim(r, v, trims, why) < 0 || run_resize(r, v, size_blocks, why) < 0)
        return -1;
    return run_change(r, v, "commit", source, why);
}

/* Runs the round for the established volumes, or for the new ones.
 *
 * Y10: a promotion undoes a write in place, but needs new space to undo a trim. No volume is
 * therefore trimmed or shrunk while the loss of the other site can still interrupt the round. */
static int receive_all(struct run *r, bool established, const char *source, struct why *why)
{
    struct ranges trims[MIRROR_VOLUMES_MAX] = {0};
    int err = 0;
    for_each_volume(v, r)
        if (!err && run_is_established(v) == established)
            err = receive(r, v, source, &trims[v - r->volume], why);

    for_each_volume(v, r) {
        if (!err && run_is_established(v) == established)
            err = finish_volume(r, v, source, &trims[v - r->volume], why);
        ranges_clear(&trims[v - r->volume]);
    }

    if (!err)
        run_clear_undo(r);
    return err;
}

bool run_is_complete(struct run *r)
{
    bool is_at_newest = *r->newest;
    for_each_volume(v, r)
        is_at_newest &=
            run_has_role(v, HERE, MIRROR_COMPLETE) && strcmp(v->contents, r->newest) == 0;
    return is_at_newest;
}

static int change_all(struct run *r, const char *name, struct why *why)
{
    for_each_volume(v, r)
        if (run_change(r, v, name, "", why) < 0)
            return -1;
    return 0;
}

/* Has the leader admit the space that the round needs (Y17). The count needs a snapshot of the
 * local blocks. Volumes that have not begun the round still have their newest one. */
static int admit_round(struct run *r, const char *source, bool has_begun, struct why *why)
{
    struct snapshot_id_text partial = run_derive_id(source, MIRROR_OWNER_PARTIAL);
    for_each_volume(v, r) {
        bool has_snapshot = !has_begun || (*v->base && strcmp(v->contents, v->base) == 0);
        v->space.end_block = run_size_of(v, THERE, source);
        TEXT_SET(v->space.local, has_snapshot ? v->contents : partial.s);

        if (v->space.end_block == 0)
            return why_set(why, "the snapshot of volume %s was deleted at the other site", v->name);
        if (has_snapshot)
            continue;
        if (run_resize(r, v, max_u64(v->space.end_block, v->size_blocks), why) < 0 ||
            run_change(r, v, "take-partial", partial.s, why) < 0)
            return -1;
    }
    return space_admit_round(r, source, why);
}

/* Records only the ranges that this round has found lost. A full list may have left out some
 * ranges. If it becomes shorter, the next round is a repair, which finds them. */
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

int run_round(struct run *r, struct why *why)
{
    const char *source = run_last_id(r->volume, THERE);
    bool is_primary = run_has_role(r->volume, THERE, MIRROR_PRIMARY);
    uint64_t recoveries = run_count_recoveries(r, THERE);

    if (run_delete_partial_snapshots(r, why) < 0 ||
        !run_post(r, HERE, "progress", json_pack("{sb}", "peer_is_primary", is_primary), why) ||
        run_keep_diverged(r, why) < 0)
        return -1;

    /* Complete volumes become receiving only after both sites have accepted the round, so that
     * their backups continue after a refusal. */
    bool begins_late = run_is_complete(r);
    if (change_all(r, begins_late ? "fence" : "begin", why) < 0 || run_tidy(r, why) < 0)
        return -1;

    /* A primary takes a new snapshot. A demoted site no longer changes, so its last one is used. */
    if (is_primary) {
        const json_t *taken = run_post(r, THERE, "snapshot", json_object(), why);
        if (!taken || run_list_there(r, why) < 0)
            return -1;

        /* The decision about diverged contents above did not know of such a recovery. */
        if (run_count_recoveries(r, THERE) != recoveries)
            return why_set(why, "a volume of the other site was recovered during the round");
        source = run_id_at(taken, 0);
    }

    if (admit_round(r, source, !begins_late, why) < 0 ||
        (begins_late && change_all(r, "begin", why) < 0))
        return -1;

    /* The established volumes come first, so that they always have a common snapshot. */
    if (receive_all(r, true, source, why) < 0 || receive_all(r, false, source, why) < 0)
        return -1;

    json_put_count(r->memory, "here", run_count_recoveries(r, HERE));
    json_put_count(r->memory, "there", recoveries);
    return end_round(r, why);
}

int run_report_round(struct run *r, const uint64_t synced_ms[2], struct why *why)
{
    struct why ignored;
    json_auto_t *body = json_pack("{sI sI}", "bytes", (json_int_t)r->bytes, "every_s",
                                  (json_int_t)json_count(r->listing[HERE], "every_s"));
    json_put_count(body, "synced_ms", synced_ms[HERE]);
    json_t *local = json_copy(body);
    json_object_set_new(local, "current", json_copy(r->names));

    if (!run_post(r, HERE, "report", local, why))
        return -1;

    /* The report to the other site only updates its lag, so a failure does not fail the round. */
    json_put_count(body, "synced_ms", synced_ms[THERE]);
    r->peer_answer = run_post(r, THERE, "report", json_copy(body), &ignored);
    return 0;
}
