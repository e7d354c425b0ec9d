/* SPDX-License-Identifier: Apache-2.0 */
/* The work after a round: the schedule that keeps a history, and the comparison of both sites. */
#include <inttypes.h>
#include <stdio.h>

#include "base/util/crc32c.h"
#include "tools/mirror/run_internal.h"

#define HISTORY_KEEP 48
#define VERIFY_ALL_S (30 * DAY_S)
#define VERIFY_MIN_S 60u /* A shorter slice is not worth its requests. */
#define VERIFY_MAX_S 3600u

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

int run_keep_history(struct run *r, struct why *why)
{
    char path[2 * NAME_MAX_BYTES];

    /* The schedule is examined only when the set of volumes has changed. */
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

    /* If the schedule was set before and no longer exists, an operator has deleted it, and it stays
     * deleted. */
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

uint64_t run_unverified_s(struct run *r)
{
    uint64_t now_s = json_count(r->listing[HERE], "now_ms") / 1000,
             last_s = json_count(r->memory, "verified_s");

    /* After a gap of more than one whole period, the comparison does not repeat whole periods. */
    if (last_s == 0 || last_s > now_s)
        last_s = now_s;
    last_s += (now_s - last_s) / VERIFY_ALL_S * VERIFY_ALL_S;
    json_put_count(r->memory, "verified_s", last_s);
    return now_s - last_s;
}

bool run_can_verify(struct run *r)
{
    bool has_data = true;
    for_each_volume(v, r)
        has_data &= json_flag(run_find_row(run_rows_of(v, THERE), r->newest), "has_data");
    return has_data;
}

int run_verify_slice(struct run *r, struct why *why)
{
    /* The position in the period of 30 days selects the same fraction of each volume. */
    uint64_t due_s = run_unverified_s(r), last_s = json_count(r->memory, "verified_s"),
             from_s = last_s % VERIFY_ALL_S;
    uint64_t most_s = max_u64(VERIFY_MAX_S, 2 * json_count(r->listing[HERE], "every_s"));
    uint64_t to_s = min_u64(from_s + min_u64(due_s, most_s), VERIFY_ALL_S);
    if (due_s < VERIFY_MIN_S || !run_can_verify(r))
        return 0;

    /* The position advances first, so that a slice that cannot be read does not keep the others
     * from being compared. */
    json_put_count(r->memory, "verified_s", last_s + to_s - from_s);

    for_each_volume(v, r) {
        uint64_t size = run_size_of(v, HERE, r->newest);
        struct transfer t = {r->newest,
                             "",
                             r->newest,
                             size * from_s / VERIFY_ALL_S,
                             size * to_s / VERIFY_ALL_S,
                             .only_compares = true,
                             .ignores_base = true};

        int err = transfer_range(r, v, &t, why);
        if (!v->recorded) /* Newly lost blocks need a repair, which records them. */
            t.n_different += ranges_bytes(&t.lost) / BLOCK_SIZE;
        ranges_clear(&t.lost);
        if (err)
            return -1;

        if (t.n_different == 0)
            continue;

        /* The next round then uses no base, and so compares all blocks. */
        json_put_flag(r->memory, "repairs", true);
        json_t *text = json_sprintf("volume %s differs from site %s, or is unreadable, in %" PRIu64
                                    " blocks; the next round compares and repairs all blocks, but "
                                    "older snapshots keep the difference",
                                    v->name, json_text(r->record, "site"), (uint64_t)t.n_different);
        return run_post(r, HERE, "report",
                        json_pack("{so sO}", "difference", text, "memory", r->memory), why)
                   ? 0
                   : -1;
    }
    return 0;
}
