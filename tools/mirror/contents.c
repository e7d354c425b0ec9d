/* SPDX-License-Identifier: Apache-2.0 */
/* Changes the local volumes without new data: it resizes them, undoes an unfinished round, deletes
 * snapshots, and keeps the contents that the other site lacks. */
#include "base/process/shell.h"
#include "base/util/units.h"
#include "tools/mirror/run_internal.h"

#define DIVERGED_MAX 8u
#define ROLLBACK_POLL_MS 200u
/* The disks return the space of a deleted snapshot only after a while. */
#define ROLLBACK_ATTEMPTS 4u
#define ROLLBACK_PAUSE_MS 3000u

void run_count_undo(struct run *r, const char *member, uint64_t bytes)
{
    json_put_count(r->memory, member, min_u64(json_count(r->memory, member) + bytes, INT64_MAX));
}

void run_clear_undo(struct run *r)
{
    json_put_count(r->memory, "written", 0);
    json_put_count(r->memory, "trimmed", 0);
}

struct snapshot_id_text run_derive_id(const char *id, enum mirror_owner owner)
{
    struct uuid derived = {0};
    (void)!snapshot_id_parse(id, &derived);
    derived.b[sizeof derived.b - 1] ^= owner;
    return snapshot_id_text(&derived);
}

int run_resize(struct run *r, struct run_volume *v, uint64_t size_blocks, struct why *why)
{
    if (size_blocks == v->size_blocks)
        return 0;
    if (size_blocks > INT64_MAX / BLOCK_SIZE)
        return why_set(why, "the other site reports an impossible size for volume %s", v->name);
    v->size_blocks = size_blocks;
    return run_change(r, v, "resize", "", why);
}

/* Returns 0 when the rollback is done, 1 if it has changed nothing for lack of space, or -1. */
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

        /* The rollback has failed. Only a lack of space is worth another attempt. */
        if (!json_count(now, "need_bytes"))
            return why_set(why,
                           "volume %s cannot be rolled back to its last round; see `%s`, and clone "
                           "an older snapshot if that one is damaged",
                           v->name, shell_command("qbd volume show %s", v->name).s);
        why_set(why,
                "the disks lack room for %s that an unfinished round has trimmed in volume %s; "
                "add a disk, or delete snapshots or volumes, and try again",
                units_size(json_count(now, "need_bytes")).s, v->name);
        return 1;
    }
}

int run_restore_newest(struct run *r, struct run_volume *v, struct why *why)
{
    const char *newest = run_newest_of(r, v);
    if (strcmp(v->contents, newest) == 0)
        return 0;

    int result = 1;
    for (unsigned i = 0; result > 0 && i < ROLLBACK_ATTEMPTS; i++) {
        if (i > 0)
            r->io->sleep(r->io, ROLLBACK_PAUSE_MS);

        if (run_change(r, v, "fence", "", why) < 0 ||
            run_change(r, v, "roll-back", newest, why) < 0)
            return -1;
        result = await_rollback(r, v, why);
    }

    if (result != 0)
        return -1;
    v->contents = newest;
    return run_resize(r, v, run_size_of(v, HERE, newest), why);
}

int run_delete_rows(struct run *r, const struct run_volume *v, enum side side, const json_t *rows,
                    size_t first, struct why *why)
{
    for (size_t i = json_array_size(rows); i-- > first;) {
        const char *id = run_id_at(rows, i);
        if (strcmp(id, r->newest) != 0 && strcmp(id, v->base) != 0 &&
            !run_post(r, side, "delete", json_pack("{ss ss}", "volume", v->name, "snapshot", id),
                      why))
            return -1;
    }
    return 0;
}

int run_delete_partial_snapshots(struct run *r, struct why *why)
{
    for_each_volume(v, r)
        if (run_delete_rows(r, v, HERE, json_object_get(v->at[HERE], "partial"), 0, why) < 0)
            return -1;
    return 0;
}

int run_tidy(struct run *r, struct why *why)
{
    /* The other site lets this run delete snapshots only while it is the primary. */
    bool may_delete_there = run_count_role(r, THERE, MIRROR_PRIMARY) == r->n;
    for_each_volume(v, r)
        if (run_delete_rows(r, v, HERE, run_rows_of(v, HERE), *r->newest ? 0 : 1, why) < 0 ||
            (may_delete_there && run_delete_rows(r, v, THERE, run_rows_of(v, THERE), 0, why) < 0))
            return -1;
    return 0;
}

/* Returns 1 if the other site may lack the contents of the newest snapshot, and otherwise 0. A
 * recovered site may have lost writes although it still lists that snapshot. */
static int has_diverged(struct run *r, struct why *why)
{
    int result = run_was_recovered(r, THERE);
    for_each_volume(v, r) {
        const char *newest = run_newest_of(r, v);
        if (result != 0 || !run_is_established(v) || strcmp(v->base, newest) == 0)
            continue;

        /* The other site has only the base, so each later change of the size or of a block
         * counts. */
        result = run_size_of(v, HERE, v->base) != run_size_of(v, HERE, newest)
                     ? 1
                     : transfer_has_changes(r, v, v->base, newest, why);
    }
    return result;
}

/* If the other site may lack the local contents, each volume returns to its newest snapshot, and
 * keeps that state as a snapshot diverged-*. The next round would otherwise overwrite it. */
int run_keep_diverged(struct run *r, struct why *why)
{
    int result = has_diverged(r, why);
    if (result <= 0)
        return result;

    for_each_volume(v, r) {
        const json_t *kept = json_object_get(v->at[HERE], "diverged");
        struct snapshot_id_text id = run_derive_id(run_newest_of(r, v), MIRROR_OWNER_DIVERGED);

        /* A volume that is at its newest snapshot gets no rollback, for which a recovery may have
         * left too few blocks. */
        bool is_at_newest = !run_has_role(v, HERE, MIRROR_RECEIVING) &&
                            strcmp(run_last_id(v, HERE), run_newest_of(r, v)) == 0;

        /* Without a common snapshot, a volume that equals its base has nothing to lose. */
        bool is_unaffected = !*r->newest && strcmp(v->base, run_last_id(v, HERE)) == 0 &&
                             !run_was_recovered(r, THERE);
        if (!run_is_established(v) || is_unaffected || run_find_row(kept, id.s))
            continue;

        if (json_array_size(kept) >= DIVERGED_MAX)
            return why_set(why, "volume %s has %u snapshots diverged-*; examine and delete them",
                           v->name, DIVERGED_MAX);

        if ((!is_at_newest && run_restore_newest(r, v, why) < 0) ||
            run_change(r, v, "take-diverged", id.s, why) < 0)
            return -1;
    }
    return 0;
}
