/* SPDX-License-Identifier: Apache-2.0 */
/* The scenes in which the volumes and sessions that share a connection must not affect each other.
 */
#include "tests/sim/load/load.h"

#include "tests/sim/exemptions.h"
#include "tests/sim/stats.h"

#define BYSTANDER_WAIT_NS (3 * NS_PER_S)
#define BLOCKED_NS (15 * NS_PER_S) /* Longer than each timeout of a connection. */
#define WAITING_STARTS 70u         /* More than a thread starts at a time. */

/* ---- blocked groups ---- */

/* The first volume will be blocked. All others have light patterns. */
static struct load_volume *start_bystanders(struct load *l, uint32_t blocked_disks,
                                            uint32_t other_disks, uint32_t watched_disks)
{
    load_start(l);
    load_add_volume(l, 0, blocked_disks)->is_blocked = true;
    for (unsigned n = load_draw(l, 2, 12); n > 0; n--)
        load_add_volume(l, 0, other_disks);
    load_connect_from(l->volume);
    load_watch(l, watched_disks);
    for (unsigned i = 1; i < l->n_volumes; i++)
        load_run_pattern(&l->volume[i], PATTERN_LIGHT(200 * NS_PER_MS));
    return l->volume;
}

static void check_bystanders(struct load *l)
{
    uint64_t longest_ns = 0;
    load_wait(l, BLOCKED_NS);
    load_drain(l);
    for_each_volume(v, l)
        if (!v->is_blocked)
            longest_ns = max_u64(longest_ns, v->tally.latency_max_ns);
    (longest_ns <= BYSTANDER_WAIT_NS ? load_print : load_fail)(
        l, "the other volumes have waited for up to %.1f ms", (double)longest_ns / 1e6);
}

void load_play_no_majority(struct load *l)
{
    l->n_disks = 5;
    struct load_volume *blocked =
        start_bystanders(l, DISKS(0, 3, 4), DISKS(0, 1, 2), DISKS(0, 1, 1));
    for (unsigned i = 0; i < WAITING_STARTS; i++)
        load_add_volume(l, 0, DISKS(0, 3, 4))->is_blocked = true;
    struct load_volume *late = load_add_volume(l, 0, DISKS(0, 1, 2));
    load_await_pending(l);
    /* The other volumes now need the disk that has the entries that cannot be chosen. */
    load_kill_disk(&l->disk[2]);
    load_run_pattern(blocked, PATTERN_STREAM);
    load_wait(l, load_draw(l, 0, 50) * NS_PER_MS);
    sim_pause(l->disk[3].process);
    load_kill_disk(&l->disk[4]);
    for (struct load_volume *v = late - WAITING_STARTS; v < late; v++)
        load_connect(v);
    load_wait(l, load_draw(l, 500, 5000) * NS_PER_MS);
    load_connect(late);
    if (!LOAD_AWAIT(l, late->was_ready, 2 * BYSTANDER_WAIT_NS))
        load_fail(l, "%s does not open while other volumes wait for a majority", late->name);
    check_bystanders(l);
    sim_resume(l->disk[3].process);
    load_connect_from(l->volume);
    if (!LOAD_AWAIT(l, blocked->n_active_lanes == 0, WAIT_MAX_NS))
        load_fail(l, "%s does not continue when its majority returns", blocked->name);
    load_wait(l, NS_PER_S);
    blocked->is_blocked = false;
}

void load_play_no_space(struct load *l)
{
    l->n_disks = 4;
    l->disk[2].capacity_bytes = load_draw(l, 4, 6) * (4 * MIB);
    l->disk[3].capacity_bytes = load_draw(l, 4, 6) * (4 * MIB);
    struct load_volume *blocked = start_bystanders(l, DISKS(0, 2, 3), DISKS(0, 1, 2), UINT32_MAX);
    /* This volume needs the full disks for its lease. */
    struct load_volume *reader = load_add_volume(l, 0, DISKS(0, 2, 3));
    struct load_pattern pattern = PATTERN_LIGHT(200 * NS_PER_MS);
    pattern.read_percent = 100;
    load_connect_from(reader);
    load_run_pattern(reader, pattern);
    load_run_pattern(blocked, PATTERN_STREAM);
    blocked->pattern.think_ns = 10 * NS_PER_S; /* The first writes fill the disks. */
    if (!LOAD_AWAIT(l, blocked->n_errors > 0, WAIT_MAX_NS))
        load_fail(l, "%s does not report that its disks are full", blocked->name);
    check_bystanders(l);
}

void load_play_lagging(struct load *l)
{
    l->retain_bytes = 8 * MIB;
    struct load_volume *stream = start_bystanders(l, DISKS(0, 1, 2), DISKS(0, 1, 2), UINT32_MAX);
    struct sim_drive *slow = sim_dir_drive(l->disk[load_draw(l, 0, 2)].dirs.top);
    slow->bytes_per_s = load_draw(l, 4, 16) * MIB;
    stream->is_blocked = false;
    load_run_pattern(stream, (struct load_pattern){.bytes = MIB, .depth = 8});
    bool is_done = LOAD_AWAIT(l, stream->tally.requests >= 96, 5 * NS_PER_S);
    bool has_yielded = mark_total("proposer: writes yield to a member that is behind") > 0;
    if (!is_done && EXEMPT(paced_writes, has_yielded))
        is_done = LOAD_AWAIT(l, stream->tally.requests >= 96, 35 * NS_PER_S);
    if (!is_done)
        load_fail(l, "%s waits for its slowest disk", stream->name);
    stream->is_stopping = true;
    check_bystanders(l);
}

/* Changes one block in the front end's memory, so that each attempt to send its entry fails. */
static void damage_entry(void *user, const char *host, uint32_t conn, const char *address,
                         const struct segment *segs, unsigned n)
{
    struct load_volume *v = user;
    for (const struct segment *s = segs; s < segs + n; s++) {
        if (v->n_errors == 0 && strcmp(host, v->frontend->node.host) == 0 && s->buf &&
            s->len >= BLOCK_SIZE && memcmp(s->ptr, &v->group, sizeof v->group) == 0) {
            s->buf->data[(const uint8_t *)s->ptr - s->buf->data + BLOCK_SIZE / 2] = 0;
            v->n_errors++;
        }
    }
}

void load_play_damaged(struct load *l)
{
    struct load_volume *blocked = start_bystanders(l, DISKS(0, 1, 2), DISKS(0, 1, 2), UINT32_MAX);
    sim_set_tap(l->world, &(struct sim_tap){.sent = damage_entry, .user = blocked});
    load_run_pattern(blocked,
                     (struct load_pattern){.bytes = BLOCK_SIZE << load_draw(l, 0, 4), .depth = 1});
    check_bystanders(l);
    if (blocked->tally.requests > 0)
        load_fail(l, "a damaged write to %s was acknowledged", blocked->name);
    if (blocked->n_active_lanes > 0 || !blocked->was_ready)
        load_fail(l, "%s does not serve again after a damaged write", blocked->name);
    blocked->is_blocked = false;
}

/* ---- late replies to a closed volume ---- */

enum cycle_step { CYCLE_OPENING, CYCLE_WRITING, CYCLE_READING, CYCLE_CLOSING };

/* Each session writes and reads the same blocks, so that an old reply matches a new request. */
static enum cycle_step continue_cycle(struct load_volume *v, enum cycle_step step)
{
    struct load_pattern pattern = {.bytes = 64 * KIB, .depth = 1, .once = true};
    if (v->n_active_lanes > 0 || (step == CYCLE_OPENING && !v->was_ready) ||
        (step == CYCLE_CLOSING && load_find_open(v)))
        return step;
    pattern.read_percent = step == CYCLE_WRITING ? 100 : 0;
    if (step == CYCLE_CLOSING)
        load_connect(v);
    else if (step == CYCLE_READING)
        load_disconnect(v);
    else
        load_run_pattern(v, pattern);
    return step == CYCLE_CLOSING ? CYCLE_OPENING : step + 1;
}

static void set_read_latency(struct load *l, struct sim_range ns)
{
    for (unsigned i = 0; i < l->n_disks; i++)
        sim_disk_timing(sim_dir_find(l->disk[i].dirs.top, "extents/00000"))->read_ns = ns;
}

/* A slow read is repeated at another disk. Its first reply then waits in the drive or in the
 * network while the volume closes and opens. */
void load_play_reopen(struct load *l)
{
    enum cycle_step step[24] = {CYCLE_OPENING};
    load_start(l);
    for (unsigned i = 0; i <= ARRAY_LEN(step);
         i++) /* The last volume keeps the connections open. */
        load_add_volume(l, 0, DISKS(0, 1, 2));
    load_connect_from(l->volume);
    set_read_latency(l, (struct sim_range){NS_PER_MS, load_draw(l, 5, 9) * NS_PER_S});
    uint64_t end_ns = sim_now(l->world) + 60 * NS_PER_S, hold_at_ns = 0;
    while (load_step(l, end_ns)) {
        for (unsigned i = 0; i < ARRAY_LEN(step); i++)
            step[i] = continue_cycle(&l->volume[i], step[i]);
        if (sim_now(l->world) < hold_at_ns)
            continue;
        uint64_t ns = load_draw(l, 2000, 8000) * NS_PER_MS;
        sim_hold(l->world, l->disk[load_draw(l, 0, 2)].node.host, l->frontend[0].node.host, ns);
        hold_at_ns = sim_now(l->world) + ns + load_draw(l, 0, 8000) * NS_PER_MS;
    }
    set_read_latency(l, sim_config(l->world)->read_ns);
    load_print(l, "the volumes were opened %u times", (unsigned)l->result->attached);
    load_connect_from(l->volume);
}

/* ---- a restored disk ---- */

/* Disk 0 forgets writes that only it and disk 1 have. The other volumes have no stamp that shows
 * this, so their checks on the same connection pass. The newer stamp is either at the holder or at
 * disk 1. */
void load_play_restored(struct load *l)
{
    bool stays_open = l->variant % 2 == 0;
    struct load_pattern write = {.bytes = BLOCK_SIZE, .depth = 4, .once = true};
    struct load_disk *restored = &l->disk[0], *away = &l->disk[stays_open ? 1 : 2];
    l->n_disks = 5;
    l->wal_bytes = 16 * MIB;
    load_start(l);
    struct load_volume *v = load_add_volume(l, 0, DISKS(0, 1, 2));
    load_connect_from(v);
    for (unsigned n = load_draw(l, 1, 16); n > 0; n--)
        load_add_volume(l, 0, DISKS(0, 3, 4));
    load_await_pending(l);
    struct sim_dir *image = sim_dir_new(l->world, "copy", UINT64_MAX);
    daemon_copy_dir(l->world, image, restored->dirs.top);
    load_kill_disk(&l->disk[2]);
    load_run_pattern(v, write);
    load_drain(l);
    if (!stays_open)
        load_disconnect(v);
    load_settle(l);

    load_kill_disk(restored);
    restored->dirs = (struct daemon_dirs){.top = image, .shard = {image}};
    restored->is_restored = true;
    if (stays_open) {
        load_kill_disk(away);
        load_start_disk(&l->disk[2]);
    }
    load_connect_from(v + 1);
    load_start_disk(restored);
    load_reset_tallies(l);
    if (stays_open) {
        load_run_pattern(v, write);
    } else {
        load_settle(l);
        load_connect(v);
    }
    load_wait(l, BLOCKED_NS);
    if (stays_open ? v->tally.requests > 0 : v->was_ready)
        load_fail(l, "%s has counted the vote of a restored disk", v->name);
    if (!restored->went_back)
        load_fail(l, "the restored disk has passed all checks");

    /* The disk must not vote for the volumes whose checks it has passed either. */
    sim_pause(l->disk[3].process);
    for (unsigned i = 1; i < l->n_volumes; i++)
        load_run_pattern(&l->volume[i], write);
    if (LOAD_AWAIT(l, l->cost_bytes > 0, BYSTANDER_WAIT_NS))
        load_fail(l, "the restored disk votes after it has failed a check");
    sim_resume(l->disk[3].process);
    load_start_disk(away);
    load_connect_from(v);
}
