/* SPDX-License-Identifier: Apache-2.0 */
/* Counts what a round needs and frees, and has the leader admit it
 * (docs/internals/mirror.md#space).
 *
 * The counts come from the lists of changes, so the other site states no size. Its lists may be
 * false, so the run writes no block that the leader has not admitted. */
#include <stdio.h>

#include "base/util/text.h"
#include "tools/mirror/run_internal.h"

/* A chunk with a change may need a leaf of the map and a page of its history. */
#define CHUNK_MAP_BYTES (UINT64_C(2) * BLOCK_SIZE)
#define FREEING_TIMEOUT_S 600u

/* ---- counting ---- */

/* The lists of blocks that the count of a round combines. */
enum {
    CHANGED_THERE, /* Between the base and the source. */
    CHANGED_HERE,  /* Between the base and the local contents. */
    DATA_THERE,
    DATA_HERE,
    CHANGED_SINCE_KEPT, /* Between the newest lasting snapshot and the local contents. */
};

struct round_count {
    bool is_exact;
    uint64_t new_blocks;      /* The round certainly writes them. */
    uint64_t replaced_blocks; /* It writes them only if the local data differs. */
    uint64_t trimmed_blocks;
    uint64_t own_blocks; /* The data after the round that no lasting snapshot shares. */
    uint64_t n_chunks, next_chunk;
};

/* Counts the chunks that the range touches. The ranges ascend, so no chunk counts twice. */
static void count_chunks(struct round_count *c, uint64_t block, uint64_t end)
{
    uint64_t first = max_u64(block / CHUNK_BLOCKS, c->next_chunk);
    c->next_chunk = (end - 1) / CHUNK_BLOCKS + 1;
    c->n_chunks += c->next_chunk - first;
}

/* Counts a range of blocks, for which `lists` has a bit for each list that contains it. Without the
 * lists of data, each changed block counts as new data. */
static void count_round_blocks(void *user, unsigned lists, uint64_t block, uint64_t end)
{
    struct round_count *c = user;
    uint64_t n = end - block;
    bool is_fetched = lists & (1u << CHANGED_THERE | 1u << CHANGED_HERE);
    bool has_data_there = !c->is_exact || (lists & 1u << DATA_THERE);
    bool has_data_here = lists & 1u << DATA_HERE;
    bool may_be_equal = has_data_here && (lists & 1u << CHANGED_HERE);
    bool is_new = is_fetched && has_data_there && !may_be_equal;

    c->new_blocks += is_new ? n : 0;
    c->replaced_blocks += has_data_there && may_be_equal ? n : 0;
    bool is_trimmed = is_fetched && has_data_here && !has_data_there;
    c->trimmed_blocks += is_trimmed ? n : 0;

    /* Both a write and a trim change the map. */
    if (is_new || is_trimmed)
        count_chunks(c, block, end);

    bool has_data_finally = is_fetched ? has_data_there : has_data_here;
    if (has_data_finally && (is_new || (lists & 1u << CHANGED_SINCE_KEPT)))
        c->own_blocks += n;
}

struct intersection {
    unsigned all; /* A bit for each list. */
    uint64_t bytes;
};

static void count_intersection(void *user, unsigned lists, uint64_t block, uint64_t end)
{
    struct intersection *i = user;
    i->bytes += lists == i->all ? (end - block) * BLOCK_SIZE : 0;
}

/* Adds the data of `snapshot` that it shares with neither `previous` nor `next`. Both may be "". */
static int add_unshared_data(struct run *r, const struct run_volume *v, const char *previous,
                             const char *snapshot, const char *next, uint64_t *sum, struct why *why)
{
    struct block_list lists[3] = {{HERE, snapshot, ""}};
    unsigned n = 1;
    if (*previous)
        lists[n++] = (struct block_list){HERE, snapshot, previous};
    if (*next)
        lists[n++] = (struct block_list){HERE, next, snapshot};

    struct intersection common = {.all = (1u << n) - 1};
    int err = transfer_visit_lists(r, v, lists, n, UINT64_MAX, count_intersection, &common, why);
    *sum += common.bytes;
    return err;
}

/* All local snapshots with data, oldest first. */
static json_t *snapshots_of(const struct run_volume *v)
{
    return v->space.snapshots;
}

/* Returns true if the volume may have changed between a snapshot and its local contents. A snapshot
 * that follows the one with those contents has the same blocks. */
static bool precedes_contents(const struct run_volume *v, const char *id)
{
    json_t *row;
    size_t i;

    json_array_foreach(snapshots_of(v), i, row) {
        if (json_text_is(row, "id", v->space.local))
            return false;
        if (json_text_is(row, "id", id))
            break;
    }
    return true;
}

/* Adds the data of the snapshots that do not expire, and sets the id of the newest one or "". */
static int add_lasting_snapshots(struct run *r, const struct run_volume *v, uint64_t *sum,
                                 const char **ret_newest, struct why *why)
{
    const char *previous = "";
    json_t *row;
    size_t i;

    json_array_foreach(snapshots_of(v), i, row) {
        if (json_flag(row, "expires"))
            continue;
        if (add_unshared_data(r, v, previous, json_text(row, "id"), "", sum, why) < 0)
            return -1;
        previous = json_text(row, "id");
    }

    *ret_newest = previous;
    return 0;
}

/* Sets v->space. An exact count reads the maps of the whole volume, and not only its changes. */
static int count_volume(struct run *r, struct run_volume *v, const char *source, bool is_exact,
                        struct why *why)
{
    struct round_space *s = &v->space;
    const char *base = json_flag(r->memory, "repairs") ? "" : v->base, *kept = "";
    uint64_t final_bytes = 0;
    if (is_exact && add_lasting_snapshots(r, v, &final_bytes, &kept, why) < 0)
        return -1;

    bool has_changed_since_kept = !*kept || precedes_contents(v, kept);
    const struct block_list lists[] = {
        [CHANGED_THERE] = {THERE, source, base},
        [CHANGED_HERE] = {HERE, strcmp(s->local, base) == 0 ? "" : s->local, base},
        [DATA_THERE] = {THERE, source, ""},
        [DATA_HERE] = {HERE, s->local, ""},
        [CHANGED_SINCE_KEPT] = {HERE, has_changed_since_kept ? s->local : "", kept}};
    struct round_count c = {.is_exact = is_exact};
    if (transfer_visit_lists(r, v, lists, is_exact ? ARRAY_LEN(lists) : DATA_THERE, s->end_block,
                             count_round_blocks, &c, why) < 0)
        return -1;

    /* A round that only trims, and frees more than its maps take, states no need. */
    uint64_t map_bytes = c.n_chunks * CHUNK_MAP_BYTES;
    bool only_frees = c.new_blocks == 0 && c.trimmed_blocks * BLOCK_SIZE >= map_bytes;
    s->is_exact = is_exact;
    s->admitted_bytes = c.new_blocks * BLOCK_SIZE;
    s->replaced_bytes = c.replaced_blocks * BLOCK_SIZE;
    s->peak_bytes = only_frees ? 0 : s->admitted_bytes + map_bytes;
    s->final_bytes = final_bytes + c.own_blocks * BLOCK_SIZE;
    return 0;
}

/* ---- the leader's decision ---- */

static json_t *describe_need(const struct round_space *s, uint64_t peak_bytes)
{
    json_t *need = json_object();
    json_put_count(need, "peak_bytes", peak_bytes);
    json_put_count(need, "given_up_bytes", s->given_up_bytes);
    if (s->is_exact)
        json_put_count(need, "final_bytes", s->final_bytes);
    return need;
}

/* The answer has the member `shortage` if the round does not fit. The caller owns it. */
static json_t *state_needs(struct run *r, const char *flag, struct why *why)
{
    json_t *needs = json_object(), *body = json_pack("{so}", "needs", needs);
    for_each_volume(v, r)
        json_object_set_new(needs, v->name, describe_need(&v->space, v->space.peak_bytes));
    if (flag)
        json_put_flag(body, flag, true);
    return run_send(r, HERE, 0, "progress", body, why);
}

static int refuse(const json_t *answer, const char *advice, struct why *why)
{
    return why_set(why, "the secondary has no room for the round: %s; %s",
                   json_text(answer, "shortage"), advice);
}

/* ---- history that expires early ---- */

/* Returns the name of the oldest snapshot of the history that is not in `chosen`, or NULL. */
static const char *next_history(struct run *r, const json_t *chosen)
{
    const json_t *oldest = NULL;
    for_each_volume(v, r) {
        json_t *row;
        size_t i;

        json_array_foreach(snapshots_of(v), i, row) {
            if (!*json_text(row, "history") || json_has_text(chosen, json_text(row, "history")))
                continue;
            if (!oldest || json_count(row, "created_s") < json_count(oldest, "created_s"))
                oldest = row;
            break;
        }
    }
    return oldest ? json_text(oldest, "history") : NULL;
}

/* Adds the space that the volume regains if the snapshot `name` is deleted after those in
 * `chosen`. */
static int add_freed_data(struct run *r, struct run_volume *v, const json_t *chosen,
                          const char *name, struct why *why)
{
    const char *previous = "";
    json_t *row;
    size_t i;
    json_array_foreach(snapshots_of(v), i, row) {
        const char *id = json_text(row, "id");
        if (json_text_is(row, "history", name)) {
            const char *next = json_text(json_array_get(snapshots_of(v), i + 1), "id");
            if (!*next && precedes_contents(v, id))
                next = v->space.local;
            /* Without a later snapshot, the volume itself has all data of this one. */
            return *next
                       ? add_unshared_data(r, v, previous, id, next, &v->space.given_up_bytes, why)
                       : 0;
        }

        if (!json_has_text(chosen, json_text(row, "history")))
            previous = id;
    }
    return 0;
}

static int delete_history(struct run *r, const json_t *chosen, struct why *why)
{
    char path[4 * NAME_MAX_BYTES];
    for_each_volume(v, r) {
        json_t *row;
        size_t i;
        json_array_foreach(snapshots_of(v), i, row) {
            if (!json_has_text(chosen, json_text(row, "history")))
                continue;

            snprintf(path, sizeof path, "/v1/volumes/%.20s/snapshots/%.40s",
                     json_text(v->at[HERE], "id"), json_text(row, "id"));
            json_auto_t *reply = r->io->call(r->io, 0, "DELETE", path, NULL, why);
            if (!reply)
                return -1;
        }
    }
    return 0;
}

/* Y17: deletes the fewest of the oldest snapshots that make the round fit, or else none. Returns
 * their number. */
static int give_up_history(struct run *r, struct why *why)
{
    json_auto_t *chosen = json_array();
    for (const char *name; (name = next_history(r, chosen));) {
        for_each_volume(v, r)
            if (add_freed_data(r, v, chosen, name, why) < 0)
                return -1;
        json_array_append_new(chosen, json_string(name));

        json_auto_t *answer = state_needs(r, "dry_run", why);
        if (!answer)
            return -1;
        if (!json_object_get(answer, "shortage"))
            return delete_history(r, chosen, why) < 0 ? -1 : (int)json_array_size(chosen);
    }
    return 0;
}

/* ---- the round ---- */

static json_t *count_and_state(struct run *r, const char *source, bool is_exact, struct why *why)
{
    for_each_volume(v, r)
        if (count_volume(r, v, source, is_exact, why) < 0)
            return NULL;
    return state_needs(r, is_exact ? "is_exact" : NULL, why);
}

/* The run has taken and deleted snapshots since its first listing. */
static int list_snapshots(struct run *r, struct why *why)
{
    json_t *listing = run_send(r, HERE, 0, "list", json_pack("{sb}", "all_snapshots", true), why);

    if (!listing)
        return -1;
    json_array_append_new(r->replies, listing);

    for_each_volume(v, r) {
        const json_t *entry = json_object_get(json_object_get(listing, "volumes"), v->name);
        v->space.snapshots = json_object_get(entry, "all_snapshots");
    }
    return 0;
}

/* Waits while the disks free the space of the deleted history. The run does not leave that to a
 * later one, because that would bring a larger round, which may not fit. */
static int await_freed_space(struct run *r, struct why *why)
{
    for_each_volume(v, r)
        v->space.given_up_bytes = 0;

    for (unsigned waited_s = 0;; waited_s++) {
        r->io->sleep(r->io, 1000);
        json_auto_t *answer = state_needs(r, NULL, why);
        if (!answer || !json_object_get(answer, "shortage"))
            return answer ? 0 : -1;
        if (waited_s == FREEING_TIMEOUT_S)
            return refuse(answer, "the oldest snapshots of the history were deleted to make room",
                          why);
    }
}

int space_admit_round(struct run *r, const char *source, struct why *why)
{
    /* The first count reads only the changes, and gives an upper bound. Usually that fits. */
    json_auto_t *estimate = count_and_state(r, source, false, why);
    if (!estimate || !json_object_get(estimate, "shortage"))
        return estimate ? 0 : -1;

    /* The exact count reads the maps of the whole volumes. */
    if (list_snapshots(r, why) < 0)
        return -1;
    json_auto_t *answer = count_and_state(r, source, true, why);
    if (!answer || !json_object_get(answer, "shortage"))
        return answer ? 0 : -1;

    /* As a last resort, the oldest snapshots of the history make room. */
    int n_deleted = json_flag(answer, "may_give_up_history") ? give_up_history(r, why) : 0;
    if (n_deleted != 0)
        return n_deleted < 0 ? -1 : await_freed_space(r, why);
    return refuse(answer,
                  "free space there, add a disk or lower --keep of its schedules, and the mirror "
                  "continues by itself",
                  why);
}

int space_admit_blocks(struct run *r, struct run_volume *v, uint64_t bytes, unsigned thread,
                       struct why *why)
{
    struct round_space *s = &v->space;
    uint64_t total_bytes = s->taken_bytes + bytes;
    if (total_bytes > s->admitted_bytes) {
        /* Beyond the blocks that the round may replace, the volume grows. */
        uint64_t more_bytes = total_bytes - s->admitted_bytes;
        s->final_bytes += minus_u64(more_bytes, s->replaced_bytes);
        s->replaced_bytes = minus_u64(s->replaced_bytes, more_bytes);

        /* The disks do not count the batches that other threads have yet to write. */
        json_t *need = describe_need(s, s->pending_bytes + bytes);
        json_auto_t *answer = run_send(r, HERE, thread, "progress",
                                       json_pack("{s{so}}", "needs", v->name, need), why);
        if (!answer)
            return -1;
        if (json_object_get(answer, "shortage"))
            return refuse(answer, "the next round continues with the data that has arrived", why);
        s->admitted_bytes = total_bytes;
    }

    s->taken_bytes = total_bytes;
    s->pending_bytes += bytes;
    return 0;
}
