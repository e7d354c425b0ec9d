/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Runs scrub passes over all data of a replica, in the background and at an operator's request
 * (docs/internals/resync.md#9-scrub). The scrub only finds damage, waits and counts. The ordinary
 * repair code repairs the damage.
 *
 * Invariants:
 * - At most one store step is in flight. The timer starts the next step when the rate allows.
 * - A requested pass starts from the beginning and replaces a background pass.
 */
#include "replica/scrub/scrub.h"

#include <errno.h>
#include <jansson.h>

#include "base/util/json.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/scrub/failed_reads.h"
#include "replica/scrub/repair.h"
#include "replica/scrub/scrub_internal.h"
#include "replica/scrub/verify.h"

void scrub_schedule(struct scrub *sc, uint64_t at_ns)
{
    if (!sc->replica->closing)
        timer_set(sc->replica->reactor, &sc->timer, at_ns);
}

void scrub_step_begins(struct scrub *sc)
{
    assert(!sc->busy && !sc->waiting);
    sc->busy = true;
    replica_begin_operation(sc->replica);
}

bool scrub_step_ended(struct scrub *sc)
{
    assert(sc->busy);
    bool is_running = !sc->replica->closing;
    sc->busy = false;
    background_end(store_background(sc->replica->store), &sc->piece);
    replica_end_operation(sc->replica);
    return is_running;
}

void scrub_list_add(struct scrub_list *l, uint64_t group, uint64_t view, uint64_t block, bool lost)
{
    struct scrub_range *last = l->n > 0 ? &l->range[l->n - 1] : NULL;
    l->blocks++;

    /* A range ends at a chunk's boundary, because the next chunk of a group is not the next chunk
     * of a wide volume. */
    bool is_same_kind = last && last->group == group && last->view == view && last->lost == lost;
    if (is_same_kind && last->block + last->nblocks == block && block % CHUNK_BLOCKS != 0)
        last->nblocks++;
    else if (l->n < SCRUB_FINDINGS_MAX)
        l->range[l->n++] = (struct scrub_range){
            .group = group, .view = view, .block = block, .nblocks = 1, .lost = lost};
}

struct replica_group *scrub_group(struct scrub *sc)
{
    return replica_find_group(sc->replica, sc->group);
}

/* ---- pace ---- */

/* Returns the rate of the pass in bytes per second. Whatever the options say, it is high enough to
 * read all data within a week. */
static uint64_t current_rate(const struct scrub *sc)
{
    if (sc->now.full_rate)
        return SCRUB_RATE_NOW;

    struct store_stats st;
    store_get_stats(sc->replica->store, &st);
    uint64_t weekly = (st.provisioned_bytes - st.free_bytes) / SCRUB_WEEK_S,
             rate = sc->background_rate;

    if (rate == 0)
        rate = SCRUB_RATE_NOW / 128; /* The pass was requested, and background scrubs are off. */
    return max_u64(max_u64(rate, weekly), SCRUB_RATE_LEAST);
}

/*
 * Charges a step's bytes and schedules the next step. other_bytes stands for work that is not a
 * read, and does not count as progress.
 */
static void charge_step(struct scrub *sc, uint64_t bytes, uint64_t other_bytes)
{
    sc->rate = current_rate(sc);

    /* The step's own time counts toward the pause, so that waiting for a turn costs no rate. */
    sc->next_step_ns =
        max_u64(sc->next_step_ns + (bytes + other_bytes) * NS_PER_S / sc->rate, scrub_now_ns(sc));

    sc->now.done_bytes += bytes;
    sc->unsaved_bytes += bytes;
    scrub_schedule(sc, sc->next_step_ns);
}

/* ---- the position ---- */

/* Records the next region of the group, so that a background pass continues there after a
 * restart. */
static void save_place(struct scrub *sc, uint32_t next, bool is_finished)
{
    struct store_scrub_place p;
    store_scrub_place(sc->replica->store, sc->group, &p);
    p.next = next;
    if (is_finished) {
        p.passes++;
        p.done_at = io_wall_clock(sc->replica->reactor) / NS_PER_S;
    }

    bool soon = is_finished || sc->unsaved_bytes >= SCRUB_SAVE_BYTES;
    if (soon)
        sc->unsaved_bytes = 0;
    store_scrub_set_place(sc->replica->store, sc->group, &p, soon);
}

static void begin_region(struct scrub *sc, uint32_t region)
{
    sc->region = region;
    sc->next_region = UINT32_MAX;
    sc->view = 0;
    sc->step = (struct store_scrub){.group = sc->group, .block = (uint64_t)region * REGION_BLOCKS};
    sc->state = SCRUB_VERIFY;
}

/* Moves to the next group to scrub. Returns false at the end. */
static bool next_group(struct scrub *sc)
{
    while (sc->cursor->next != &sc->replica->groups->live) {
        sc->cursor = sc->cursor->next;
        struct replica_group *g = container_of(sc->cursor, struct replica_group, link);
        if (sc->now.only && group_volume(g) != sc->now.only)
            continue;
        if (g->acceptor.needs_resync)
            continue; /* The resync verifies the blocks that it fetches. */

        struct store_scrub_place p;
        store_scrub_place(sc->replica->store, g->id, &p);
        sc->group = g->id;

        /* A requested pass starts at the beginning, and a background pass at the saved position. */
        begin_region(sc, sc->now.asked ? 0 : p.next);
        return true;
    }
    return false;
}

static void begin_settling(struct scrub *sc)
{
    sc->state = SCRUB_SETTLE;
    sc->deadline_ns = scrub_now_ns(sc) + SCRUB_SETTLE_NS;
}

static void end_group(struct scrub *sc, bool is_whole)
{
    if (is_whole)
        save_place(sc, 0, true);
    if (!next_group(sc))
        begin_settling(sc);
    scrub_schedule(sc, scrub_now_ns(sc));
}

/* Continues with the next region that this replica or any peer has, or with the next group. */
static void end_region(struct scrub *sc)
{
    uint32_t own = sc->region == UINT32_MAX
                       ? UINT32_MAX
                       : store_next_region(sc->replica->store, sc->group, sc->region + 1);
    uint32_t next = own < sc->next_region ? own : sc->next_region;

    const struct replica_group *g = scrub_group(sc);
    if (!g || next == UINT32_MAX) {
        end_group(sc, g != NULL);
        return;
    }

    save_place(sc, next, false);
    begin_region(sc, next);
    scrub_schedule(sc, sc->next_step_ns);
}

void scrub_view_over(struct scrub *sc)
{
    sc->view = store_next_view(sc->replica->store, sc->group, sc->region, sc->view);
    if (sc->view) {
        scrub_compare_begin(sc);
        charge_step(sc, 0, SCRUB_COMPARE_BYTES);
    } else {
        end_region(sc);
    }
}

/* ---- passes ---- */

/* Pass numbers are shared by all shards, so a requested pass has the same number in each shard. */
static uint64_t next_id(struct scrub *sc)
{
    struct shards *sh = sc->replica->shards;
    return sh ? shards_next_pass(sh) : ++sc->last_id;
}

static void begin_pass(struct scrub *sc)
{
    bool asked = sc->asked.id != 0;
    sc->now = (struct scrub_report){.id = asked ? sc->asked.id : next_id(sc),
                                    .asked = asked,
                                    .full_rate = asked && sc->asked.full_rate,
                                    .only = asked ? sc->asked.group : 0};
    sc->asked.id = 0;

    list_for_each(l, &sc->replica->groups->live) {
        const struct replica_group *g = container_of(l, struct replica_group, link);
        if (!sc->now.only || sc->now.only == group_volume(g))
            sc->now.total_bytes += store_used_bytes(sc->replica->store, g->id) +
                                   store_snapshot_bytes(sc->replica->store, g->id);
    }

    sc->group = 0;
    sc->cursor = &sc->replica->groups->live;
    sc->rate = current_rate(sc);
    scrub_stop_waiting(sc);
    sc->resumes = false;
    sc->still.blocks = sc->still.n = 0;
    sc->stalled = false;
    sc->next_step_ns = scrub_now_ns(sc);
    sc->meta = (struct store_scrub_meta){0};
    sc->state = SCRUB_META;
    MARK("scrub: a pass begins");
}

static void log_findings(const struct scrub_report *rep)
{
    uint64_t found = rep->bad_blocks + rep->lost_blocks + rep->divergent_blocks;
    if (found + rep->rewritten_pages + rep->undecided.blocks == 0)
        return;

    log_warning("scrub: found %llu damaged, unrecoverable or divergent blocks, of which %llu are "
                "not repaired; rewrote %llu metadata pages; %llu blocks differ between replicas "
                "without a majority; see qbd status",
                (unsigned long long)found, (unsigned long long)rep->found.blocks,
                (unsigned long long)rep->rewritten_pages,
                (unsigned long long)rep->undecided.blocks);
}

static void end_pass(struct scrub *sc)
{
    sc->now.found = sc->still;
    sc->now.finished_at = io_wall_clock(sc->replica->reactor) / NS_PER_S;
    sc->last = sc->now;

    list_for_each(l, &sc->replica->groups->live) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        changes_watch(g);
        failed_reads_retry(g);
        verify_if_lacking(g);
    }

    log_findings(&sc->last);
    MARK("scrub: a pass is over");
    MARK_IF(sc->last.bad_blocks > 0 && sc->last.found.blocks == 0,
            "scrub: all that was found is repaired");

    sc->state = SCRUB_IDLE;
    sc->next_pass_ns = scrub_now_ns(sc) + sc->interval_ns;
}

static bool is_due(struct scrub *sc)
{
    return sc->asked.id != 0 || (sc->background_rate > 0 && scrub_now_ns(sc) >= sc->next_pass_ns);
}

static void wait_for_pass(struct scrub *sc)
{
    if (is_due(sc)) {
        begin_pass(sc);
        scrub_schedule(sc, scrub_now_ns(sc));
    } else if (sc->background_rate > 0) {
        scrub_schedule(sc, sc->next_pass_ns);
    }
}

/* ---- steps ---- */

static void on_meta(struct store_scrub_meta *m)
{
    struct scrub *sc = m->user;
    if (!scrub_step_ended(sc))
        return;

    if (m->err == -EAGAIN) {
        scrub_schedule(sc, scrub_now_ns(sc) + SCRUB_AGAIN_NS);
        return;
    }

    sc->now.rewritten_pages += m->n_bad;
    if (m->n_bad > 0)
        log_warning("scrub: %u superblock copies or checkpoint pages are damaged on this disk; "
                    "rewriting them from memory; replace the disk if this happens often",
                    m->n_bad);

    /* An error also marks the end of the metadata. The groups follow. */
    if (m->err && !next_group(sc))
        begin_settling(sc);
    charge_step(sc, m->read_bytes, 0);
}

static void note_found(struct scrub *sc, const struct store_scrub *c)
{
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        if (!bit_get(c->found, i))
            continue;
        bool lost = bit_get(c->lost, i);
        *(lost ? &sc->now.lost_blocks : &sc->now.bad_blocks) += 1;
        scrub_list_add(&sc->now.found, c->group, c->view, c->chunk_block + i, false);
        MARK_IF(lost, "scrub: a block that no replica has");
    }

    const struct replica_group *g = replica_find_member(sc->replica, c->group);
    if (c->page_rewritten && g)
        log_warning("%s: the map of blocks %llu to %llu is damaged on this disk; rewriting it from "
                    "memory; replace the disk if this happens often",
                    g->label, group_volume_block(g, c->chunk_block),
                    group_volume_block(g, c->chunk_block + CHUNK_BLOCKS - 1));
    sc->now.rewritten_pages += c->page_rewritten;
}

static void on_step(struct store_scrub *c)
{
    struct scrub *sc = c->user;
    if (!scrub_step_ended(sc))
        return;

    /* The group cannot be scrubbed now, so the pass leaves it unfinished. */
    if (c->err == -EAGAIN || c->err == -EIO) {
        end_group(sc, false);
        return;
    }

    sc->now.verified_bytes += (uint64_t)c->verified_blocks * BLOCK_SIZE;
    note_found(sc, c);

    /* -ENOENT means that the region has been read, so its comparison begins. */
    if (c->err == -ENOENT)
        scrub_compare_begin(sc);
    charge_step(sc, c->read_bytes, c->err == -ENOENT ? SCRUB_COMPARE_BYTES : 0);
}

static void on_turn(struct background_piece *p)
{
    struct scrub *sc = container_of(p, struct scrub, piece);
    sc->step.fn = on_step;
    sc->step.user = sc;
    if (!sc->replica->closing && scrub_group(sc))
        store_scrub_next(sc->replica->store, &sc->step);
    else if (scrub_step_ended(sc))
        end_group(sc, false);
}

/* ---- rechecking the findings ---- */

static void on_reread(struct store_read *rd)
{
    struct scrub *sc = rd->user;
    if (!scrub_step_ended(sc)) {
        buf_unref(rd->buf);
        return;
    }

    bool gone = rd->err == -ENOENT || rd->err == -ESTALE; /* The group, or the snapshot. */
    for (uint32_t i = 0; i < rd->nblocks && !gone; i++) {
        bool lost = bit_get(rd->lost, i), bad = bit_get(rd->bad, i);
        if (lost || bad || !rd->buf)
            scrub_list_add(&sc->still, rd->group, rd->view, rd->block + i, lost);
    }

    buf_unref(rd->buf);
    charge_step(sc, (uint64_t)rd->nblocks * BLOCK_SIZE, 0);
}

/* Ends the pass, unless the recheck has only interrupted it to empty the list of findings. */
static void end_recheck(struct scrub *sc)
{
    if (!sc->resumes) {
        end_pass(sc);
        wait_for_pass(sc);
        return;
    }

    sc->resumes = false;
    sc->now.found.blocks = sc->now.found.n = 0;
    sc->state = SCRUB_VERIFY;
    scrub_schedule(sc, scrub_now_ns(sc));
}

/* Reads the next part of the findings again, to learn whether the repairs have succeeded. */
static void recheck(struct scrub *sc)
{
    struct scrub_range *next = &sc->recheck;
    if (next->nblocks == 0 && sc->next_recheck == sc->now.found.n) {
        end_recheck(sc);
        return;
    }

    if (next->nblocks == 0)
        *next = sc->now.found.range[sc->next_recheck++];

    uint32_t n = next->nblocks < ENTRY_MAX_BLOCKS ? next->nblocks : ENTRY_MAX_BLOCKS;
    sc->read = (struct store_read){.group = next->group,
                                   .view = next->view,
                                   .block = next->block,
                                   .nblocks = n,
                                   .fn = on_reread,
                                   .user = sc};
    next->block += n;
    next->nblocks -= n;

    scrub_step_begins(sc);
    store_read(sc->replica->store, &sc->read);
}

/* Gives the open repairs a limited time to finish, and then begins the recheck. */
static void settle(struct scrub *sc)
{
    if (sc->now.found.blocks > 0 && sc->replica->repairs->n > 0 &&
        scrub_now_ns(sc) < sc->deadline_ns) {
        scrub_schedule(sc, scrub_now_ns(sc) + SCRUB_AGAIN_NS);
        return;
    }

    /* Blocks that are not rechecked count as unrepaired. */
    sc->still.blocks += sc->now.found.blocks;
    for (uint32_t i = 0; i < sc->now.found.n; i++)
        sc->still.blocks -= sc->now.found.range[i].nblocks;

    sc->recheck.nblocks = 0;
    sc->next_recheck = 0;
    sc->state = SCRUB_RECHECK;
    recheck(sc);
}

/*
 * Pauses the scrub while many repairs are open, because findings beyond the limit on repairs would
 * have to wait for the next pass. The pause is bounded, so that an absent peer cannot block this
 * pass forever.
 */
static bool pauses_for_repairs(struct scrub *sc)
{
    if (sc->replica->repairs->n < REPAIRS_MAX / 4) {
        sc->stalled = false;
        return false;
    }

    if (!sc->stalled)
        sc->stalled_ns = scrub_now_ns(sc) + SCRUB_SETTLE_NS;
    sc->stalled = true;
    if (scrub_now_ns(sc) >= sc->stalled_ns)
        return false;

    MARK("scrub: waits for repairs");
    scrub_schedule(sc, scrub_now_ns(sc) + SCRUB_AGAIN_NS);
    return true;
}

/* ---- the timer ---- */

static void run(struct scrub *sc)
{
    if (sc->busy || sc->replica->closing)
        return;

    if (sc->asked.id != 0 && !sc->now.asked)
        sc->state = SCRUB_IDLE; /* A background pass yields to the requested pass. */

    /* The list of findings might not hold those of another chunk, so recheck and empty it first. */
    if (sc->state == SCRUB_VERIFY && sc->now.found.n > SCRUB_FINDINGS_MAX - CHUNK_BLOCKS) {
        sc->resumes = true;
        begin_settling(sc);
    }

    switch (sc->state) {
    case SCRUB_IDLE:
        wait_for_pass(sc);
        return;
    case SCRUB_META:
        sc->meta.fn = on_meta;
        sc->meta.user = sc;
        scrub_step_begins(sc);
        store_scrub_meta_next(sc->replica->store, &sc->meta);
        return;
    case SCRUB_VERIFY:
        if (pauses_for_repairs(sc))
            return;
        scrub_step_begins(sc);
        sc->piece.deadline_ns = scrub_now_ns(sc) + SCRUB_TURN_NS;
        background_submit(store_background(sc->replica->store), &sc->piece);
        return;
    case SCRUB_DIGESTS:
    case SCRUB_CRCS:
        scrub_compare_run(sc);
        return;
    case SCRUB_SETTLE:
        settle(sc);
        return;
    case SCRUB_RECHECK:
        recheck(sc);
        return;
    }
}

static void on_timer(struct timer *t)
{
    run(container_of(t, struct scrub, timer));
}

void scrub_init(struct replica *r, uint64_t bytes_per_s, uint64_t interval_ns)
{
    struct scrub *sc = r->scrub = must_calloc(1, sizeof *sc);
    sc->replica = r;
    sc->timer.fn = on_timer;
    sc->piece =
        (struct background_piece){.start = on_turn, .flow = FLOW_SCRUB, .bytes = SCRUB_STEP_BYTES};
    sc->background_rate = bytes_per_s;
    sc->interval_ns = interval_ns;
}

void scrub_start(struct replica *r)
{
    struct scrub *sc = r->scrub;
    sc->next_pass_ns =
        scrub_now_ns(sc) + (sc->interval_ns < SCRUB_START_NS ? sc->interval_ns : SCRUB_START_NS);
    wait_for_pass(sc);
}

void scrub_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->scrub->timer);
}

void scrub_forget_group(struct replica_group *g)
{
    struct scrub *sc = g->replica->scrub;
    if (sc->cursor == &g->link)
        sc->cursor = g->link.prev;
    if (sc->group == g->id)
        sc->group = 0; /* The remaining steps must not meet a new group with the same id. */
}

uint64_t scrub_choose_id(struct replica *r)
{
    return r->scrub->asked.id ? r->scrub->asked.id : next_id(r->scrub);
}

void scrub_command(struct replica *r, uint64_t id, uint64_t volume, bool full_rate)
{
    struct scrub *sc = r->scrub;

    if (sc->asked.id == 0) {
        sc->asked.group = volume;
        sc->asked.full_rate = full_rate;
    } else { /* Another request is already waiting. One pass serves both. */
        sc->asked.group = sc->asked.group == volume ? volume : 0;
        sc->asked.full_rate |= full_rate;
    }

    sc->asked.id = id;

    /* A requested pass that is running is finished first. */
    if (!sc->busy && (sc->state == SCRUB_IDLE || !sc->now.asked))
        scrub_schedule(sc, scrub_now_ns(sc));
}

/* ---- the status ---- */

/* Returns the ranges in the block numbers of the volume. Each element stays within one chunk. */
static json_t *ranges_json(struct replica *replica, const struct scrub_list *l)
{
    json_t *a = json_array();
    for (uint32_t i = 0; i < l->n && i < SCRUB_NAMED_MAX; i++) {
        const struct scrub_range *r = &l->range[i];
        const struct replica_group *g = replica_find_member(replica, r->group);
        /* A fragment stands for its whole stripe, so the range may cover two chunks. */
        uint32_t unit = g ? label_unit_blocks(&g->acceptor.committed.label) : 1;
        for (uint64_t at = r->block, end = at + r->nblocks, n; at < end; at += n) {
            uint64_t block = g ? group_volume_block(g, at) / unit * unit : at;
            n = min_u64(end - at, (CHUNK_BLOCKS - block % CHUNK_BLOCKS) / unit);
            json_t *o = json_pack("{s:I, s:I, s:I, s:b}", "group",
                                  (json_int_t)group_of_key(r->group), "block", (json_int_t)block,
                                  "blocks", (json_int_t)n * unit, "lost", r->lost);
            if (r->view)
                json_put_count(o, "snapshot_slot", r->view);
            json_array_append_new(a, o);
        }
    }
    return a;
}

/* Returns the fields that running and finished passes have in common. */
static json_t *report_json(const struct scrub_report *rep)
{
    json_t *o = json_object();
    json_put_count(o, "pass", rep->id);
    json_put_flag(o, "asked", rep->asked);
    json_put_count(o, "total_bytes", rep->total_bytes);
    json_put_count(o, "done_bytes", rep->done_bytes);
    json_put_count(o, "verified_bytes", rep->verified_bytes);
    json_put_count(o, "bad_blocks", rep->bad_blocks + rep->divergent_blocks);
    json_put_count(o, "lost_blocks", rep->lost_blocks);
    json_put_count(o, "divergent_blocks", rep->divergent_blocks);
    json_put_count(o, "rewritten_pages", rep->rewritten_pages);
    json_put_count(o, "undecided_blocks", rep->undecided.blocks);
    json_put_count(o, "compared_chunks", rep->compared_chunks);
    json_put_count(o, "skipped_chunks", rep->skipped_chunks);
    return o;
}

static json_t *last_json(struct replica *replica, const struct scrub_report *rep)
{
    json_t *o = report_json(rep);
    uint64_t found = rep->bad_blocks + rep->lost_blocks + rep->divergent_blocks,
             left = rep->found.blocks;
    json_put_count(o, "repaired_blocks", found > left ? found - left : 0);
    json_put_count(o, "unrepaired_blocks", left);
    json_object_set_new(o, "unrepaired", ranges_json(replica, &rep->found));
    json_object_set_new(o, "undecided", ranges_json(replica, &rep->undecided));
    json_put_count(o, "finished_at", rep->finished_at);
    return o;
}

static bool names_group(const struct scrub_list *l, uint64_t group)
{
    for (uint32_t i = 0; i < l->n && i < SCRUB_NAMED_MAX; i++)
        if (l->range[i].group == group)
            return true;
    return false;
}

bool scrub_has_findings(const struct replica_group *g)
{
    const struct scrub_report *last = &g->replica->scrub->last;
    return names_group(&last->found, g->id) || names_group(&last->undecided, g->id);
}

json_t *scrub_json(const struct replica *r, struct replica_group *const *listed, unsigned n)
{
    const struct scrub *sc = r->scrub;
    json_t *o = json_object(), *groups = json_array();
    json_object_set_new(o, "state",
                        json_string(sc->state != SCRUB_IDLE   ? "running"
                                    : sc->background_rate > 0 ? "waiting"
                                                              : "off"));

    if (sc->state != SCRUB_IDLE) {
        json_t *now = report_json(&sc->now);
        json_put_count(now, "rate_bytes_per_s", sc->rate);
        json_put_count(now, "group", group_of_key(sc->group));
        json_object_set_new(o, "now", now);
    }
    if (sc->last.id != 0)
        json_object_set_new(o, "last", last_json(sc->replica, &sc->last));

    for (unsigned i = 0; i < n; i++) {
        const struct replica_group *g = listed[i];
        struct store_scrub_place p;
        store_scrub_place(r->store, g->id, &p);
        json_array_append_new(
            groups, json_pack("{s:I, s:I, s:I}", "group", (json_int_t)group_of_key(g->id), "passes",
                              (json_int_t)p.passes, "last_done_at", (json_int_t)p.done_at));
    }
    json_object_set_new(o, "groups", groups);
    return o;
}
