/* SPDX-License-Identifier: Apache-2.0 */
/* Clones, flattening and rollback (docs/internals/snapshots.md). */
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/lib/nbdserver/volume_harness.h"
#include "tests/lib/test.h"

#define KIB UINT64_C(1024)

/* What a volume must contain. */
struct image {
    uint8_t byte[VOLUME_BYTES];
};

static struct image *image_copy(const struct image *from)
{
    struct image *to = must_calloc(1, sizeof *to);
    return from ? memcpy(to, from, sizeof *to) : to;
}

static uint64_t draw(struct rig *rig, uint64_t below)
{
    return sim_draw(rig->world, (struct sim_range){0, below - 1});
}

/* Writes or zeroes a random range, which is rarely aligned. */
static void change_at_random(struct rig *rig, struct image *image)
{
    uint32_t length = 1 + (uint32_t)draw(rig, draw(rig, 4) ? 20 * KIB : 300 * KIB);
    uint64_t offset = draw(rig, VOLUME_BYTES - length);
    uint8_t value = draw(rig, 4) ? (uint8_t)(1 + draw(rig, 255)) : 0;
    struct request *q = submit(&rig->frontend[0], value ? EXPORT_WRITE : EXPORT_ZERO, offset,
                               length, NULL, value, draw(rig, 2) && !value ? EXPORT_NO_HOLE : 0);
    assert_int_equal(await(rig, q), 0);
    memset(image->byte + offset, value, length);
}

static void change_often(struct rig *rig, struct image *image, unsigned n)
{
    while (n-- > 0)
        change_at_random(rig, image);
}

/* The fakes report ZERO for exactly the blocks that were never written, or were zeroed whole. */
static void check_image(struct rig *rig, const struct image *image)
{
    struct request *q = submit(&rig->frontend[0], EXPORT_READ, 1, VOLUME_BYTES - 1, NULL, 0, 0);
    assert_int_equal(await(rig, q), 0);
    assert_true(memcmp(q->data, image->byte + 1, VOLUME_BYTES - 1) == 0);
    uint64_t zero_bytes = 0;
    for (uint64_t at = 0; at < VOLUME_BYTES;) {
        q = ask_block_status(&rig->frontend[0], at, VOLUME_BYTES - at, 1 + (uint32_t)draw(rig, 4));
        assert_int_equal(await(rig, q), 0);
        for (const struct export_extent *e = q->extent; e < q->extent + q->r.n_status_extents;
             e++) {
            assert_true(e->flags <= (STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO));
            assert_true(!e->flags || bytes_are_zero(image->byte + at, e->length));
            zero_bytes += e->flags ? e->length : 0;
            at += e->length;
        }
    }
    assert_true(zero_bytes > 0);
}

static const struct label *label_of(struct rig *rig)
{
    return &volume_membership(rig->frontend[0].volume)->label;
}

static bool has_no_rewrite(void *rig)
{
    return label_of(rig)->rewrite == LABEL_REWRITE_NONE &&
           volume_admits(((struct rig *)rig)->frontend[0].volume);
}

static void await_rewrite(struct rig *rig)
{
    assert_true(sim_run_until(rig->world, has_no_rewrite, rig, 60 * NS_PER_S));
    sim_run_for(rig->world, 20 * NS_PER_MS); /* The holder confirms its own command. */
}

static int set_rewrite(struct rig *rig, enum label_rewrite rewrite, uint64_t rollback_to)
{
    struct group_command o = command_draft(rig);
    o.membership.label.rewrite = rewrite;
    o.membership.label.rollback_to = rollback_to;
    o.membership.label.rollback_from = 0;
    o.membership.label.token += rewrite == LABEL_REWRITE_ROLLBACK;
    return command_run(rig, &o);
}

static struct command_reply progress(struct rig *rig)
{
    struct rig_command answer;
    command_begin(rig, &(struct group_command){.verb = COMMAND_OPEN, .membership = rig->members},
                  &answer);
    assert_int_equal(command_await(rig, &answer), 0);
    return answer.reply;
}

/* ---- clones ---- */

TEST(a_chain_of_clones_reads_through_all_bases)
{
    struct rig *rig[CLONE_DEPTH_MAX + 1] = {rig_attached(1)};
    struct image *image = image_copy(NULL);
    for (unsigned depth = 0; depth < CLONE_DEPTH_MAX; depth++) {
        change_often(rig[depth], image, 10);
        rig[depth + 1] = rig_clone(rig[depth]);
        write_value(rig[depth], 0, 2 * MIB, 0xee); /* The clone must not see this. */
        rig_stop_frontend(rig[depth], 0);
        check_image(rig[depth + 1], image);
    }
    struct rig *last = rig[CLONE_DEPTH_MAX];
    assert_int_equal(await(last, submit(last->frontend, EXPORT_CACHE, 0, MIB, NULL, 0, 0)), 0);
    const struct fake_replica *first = rig[0]->replica;
    assert_int_equal(first[0].n_cached + first[1].n_cached + first[2].n_cached, CHUNK_BLOCKS);
    for (unsigned depth = CLONE_DEPTH_MAX + 1; depth-- > 0;)
        rig_free(rig[depth]);
    free(image);
}

TEST(a_clone_that_grows_shows_no_old_data)
{
    struct rig *origin = rig_attached(2);
    write_value(origin, 0, VOLUME_BYTES, 1);
    assert_int_equal(resize(origin, 700), 0);
    struct rig *clone = rig_clone(origin);
    check_value(clone, 0, 700 * BLOCK_SIZE, 1);
    check_value(clone, UINT64_C(700) * BLOCK_SIZE, 324 * BLOCK_SIZE, 0);
    assert_int_equal(resize(clone, 256), 0);
    assert_int_equal(resize(clone, FAKE_BLOCKS), 0);
    check_value(clone, 0, MIB, 1);
    check_value(clone, MIB, 3 * MIB, 0);
    rig_free(clone);
    rig_free(origin);
}

TEST(the_base_is_read_around_faults)
{
    struct rig *origin = rig_attached(3);
    write_value(origin, 0, VOLUME_BYTES, 1);
    struct rig *clone = rig_clone(origin);
    struct fake_replica *r = origin->replica;
    write_value(clone, BLOCK_SIZE, BLOCK_SIZE, 1);
    /* Each replica lacks another block, and all lack the one that the clone has written. */
    for (unsigned i = 0; i < REPLICAS; i++) {
        r[i].bad[1] = r[i].bad[10 + i] = r[i].corrupt[300 + i] = true;
        clone->replica[i].bad[20 + i] = true;
    }
    check_value(clone, 0, VOLUME_BYTES, 1);

    uint64_t began_ns = sim_now(origin->world);
    r[2].mute_reads = r[0].absent = true;
    r[1].behind = 3;
    check_value(clone, 2 * MIB, 2 * MIB, 1);
    assert_true(sim_now(origin->world) - began_ns < 500 * NS_PER_MS);

    r[2].mute_reads = r[0].absent = false;
    r[0].bad[900] = r[1].bad[900] = r[2].corrupt[900] = true;
    assert_int_equal(await(clone, submit(clone->frontend, EXPORT_READ, 3 * MIB, MIB, NULL, 0, 0)),
                     EIO);
    rig_free(clone);
    rig_free(origin);
}

TEST(a_base_that_is_away_is_awaited_and_one_that_is_gone_fails)
{
    struct rig *origin = rig_attached(4);
    write_value(origin, 0, MIB, 1);
    struct rig *clone = rig_clone(origin);
    for (unsigned i = 0; i < REPLICAS; i++)
        sim_cut(origin->world, "frontend-4", origin->disk[i].name);
    struct request *q = submit(clone->frontend, EXPORT_WRITE, 5, 10, NULL, 1, 0);
    sim_run_for(origin->world, 20 * NS_PER_S);
    assert_false(q->done);
    sim_heal(origin->world, "frontend-4", "replica-3");
    assert_int_equal(await(clone, q), 0);
    check_value(clone, 0, MIB, 1);

    assert_int_equal(change_table(origin, TABLE_UNPIN, "", clone->group), 0);
    assert_int_equal(change_table(origin, TABLE_DELETE, "base", 0), 0);
    sim_run_for(origin->world, NS_PER_S);
    assert_int_equal(await(clone, submit(clone->frontend, EXPORT_READ, 0, MIB, NULL, 0, 0)), EIO);
    check_value(clone, 0, BLOCK_SIZE, 1);
    rig_free(clone);
    rig_free(origin);
}

static int trim(struct rig *rig, uint64_t offset, uint32_t length)
{
    return await(rig, submit(rig->frontend, EXPORT_TRIM, offset, length, NULL, 0, 0));
}

TEST(a_trim_of_holes_makes_no_entry)
{
    struct rig *rig = rig_attached(5);
    write_value(rig, MIB + 8 * KIB, 4 * KIB, 1);
    struct rig *clone = rig_clone(rig);
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].reports_holes = clone->replica[i].reports_holes = true;
    const uint64_t *n_entries = &clone->frontend->volume->env.n_entries;
    assert_int_equal(trim(clone, 0, MIB + 8 * KIB), 0);
    assert_int_equal(*n_entries, 0);
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(trim(clone, 0, VOLUME_BYTES), 0);
        assert_int_equal(*n_entries, 1);
    }
    check_value(clone, 0, VOLUME_BYTES, 0);
    rig_free(clone);
    rig_free(rig);
}

TEST(a_trim_of_a_hole_follows_a_write_under_way)
{
    struct rig *rig = rig_attached(5);
    struct rig *clone = rig_clone(rig);
    for (unsigned i = 0; i < REPLICAS; i++) {
        rig->replica[i].reports_holes = true;
        clone->replica[i].durable_ns = (struct sim_range){100 * NS_PER_MS, 100 * NS_PER_MS};
    }
    submit(clone->frontend, EXPORT_WRITE, 0, 4 * KIB, NULL, 1, 0);
    assert_int_equal(trim(clone, 0, MIB), 0);
    await_all(clone);
    check_value(clone, 0, MIB, 0);
    rig_free(clone);
    rig_free(rig);
}

TEST(a_trim_that_frees_enough_needs_no_credit)
{
    struct rig *rig = rig_attached(5);
    write_value(rig, 0, 2 * MIB, 1);
    struct rig *clone = rig_clone(rig), *both[] = {rig, clone};
    for (unsigned i = 0; i < ARRAY_LEN(both); i++) {
        write_value(both[i], MIB, 64 * KIB, 2);
        offer(both[i], 0, 0, false);
        assert_int_equal(trim(both[i], 0, MIB + 4 * KIB), ENOSPC);
        assert_int_equal(trim(both[i], MIB, 4 * KIB), 0);
        assert_int_equal(trim(both[i], 0, 2 * MIB), 0);
        check_value(both[i], 0, 2 * MIB, 0);
    }
    rig_free(clone);
    rig_free(rig);
}

TEST(a_trim_needs_space_only_where_it_may_free_nothing)
{
    struct rig *rig = rig_attached(5);
    write_value(rig, 0, MIB, 1);
    struct rig *clone = rig_clone(rig);
    offer(clone, 0, 0, false);
    assert_int_equal(await(clone, submit(clone->frontend, EXPORT_TRIM, 0, MIB, NULL, 0, 0)),
                     ENOSPC);
    for (unsigned i = 0; i < REPLICAS; i++)
        clone->replica[i].acceptor->credits.emergency_blocks = 100;
    offer(rig, 0, 0, false);
    assert_int_equal(await(clone, submit(clone->frontend, EXPORT_TRIM, 0, MIB, NULL, 0, 0)), 0);
    assert_int_equal(await(rig, submit(rig->frontend, EXPORT_TRIM, 0, MIB, NULL, 0, 0)), ENOSPC);
    assert_int_equal(change_table(rig, TABLE_UNPIN, "", clone->group), 0);
    assert_int_equal(change_table(rig, TABLE_BOOKMARK, "base", 0), 0);
    reopen(rig);
    assert_int_equal(await(rig, submit(rig->frontend, EXPORT_TRIM, 0, MIB, NULL, 0, 0)), 0);
    rig_free(clone);
    rig_free(rig);
}

/* ---- flattening ---- */

TEST(flattening_keeps_what_clients_write_meanwhile)
{
    for (uint64_t seed = 10; seed < 14; seed++) {
        struct rig *origin = rig_attached(seed);
        struct image *image = image_copy(NULL);
        write_value(origin, 0, 3 * MIB, 1);
        memset(image->byte, 1, 3 * MIB);
        change_often(origin, image, 10);
        struct rig *clone = rig_clone(origin);
        set_read_time(origin, 10 * NS_PER_MS);
        assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
        for (unsigned i = 0; !has_no_rewrite(clone); i++) {
            assert_true(i < 2000);
            if (i == 5 && seed % 2)
                reopen(clone);
            change_at_random(clone, image);
        }
        assert_true(label_of(clone)->base.group == 0 && label_of(clone)->flags == LABEL_CLONE);
        for (unsigned i = 0; i < REPLICAS; i++)
            origin->replica[i].mute_reads = true;
        check_image(clone, image);
        rig_free(clone);
        rig_free(origin);
        free(image);
    }
}

TEST(flattening_waits_for_a_write_in_flight)
{
    struct rig *origin = rig_attached(20);
    write_value(origin, 0, MIB, 1);
    struct rig *clone = rig_clone(origin);
    set_read_time(origin, 20 * NS_PER_MS);
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
    for (unsigned i = 0; i < REPLICAS; i++)
        clone->replica[i].durable_ns = (struct sim_range){300 * NS_PER_MS, 300 * NS_PER_MS};
    write_value(clone, 0, BLOCK_SIZE, 2);
    await_rewrite(clone);
    check_value(clone, 0, BLOCK_SIZE, 2);
    rig_free(clone);
    rig_free(origin);
}

TEST(a_read_outlasts_the_flattening)
{
    struct rig *origin = rig_attached(21);
    write_value(origin, 0, MIB, 1);
    struct rig *clone = rig_clone(origin);
    check_value(clone, 0, BLOCK_SIZE, 1);
    set_read_time(origin, 30 * NS_PER_S);
    struct request *q = submit(clone->frontend, EXPORT_READ, 0, BLOCK_SIZE, NULL, 0, 0);
    sim_run_for(origin->world, 200 * NS_PER_MS);
    set_read_time(origin, NS_PER_MS);
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
    await_rewrite(clone);
    assert_true(q->done && q->error == 0 && q->data[0] == 1);
    rig_free(clone);
    rig_free(origin);
}

TEST(flattening_excludes_snapshots_and_waits_for_space)
{
    struct rig *origin = rig_attached(22);
    write_value(origin, 2 * MIB, MIB, 1);
    assert_int_equal(set_rewrite(origin, LABEL_REWRITE_FLATTEN, 0), EINVAL);
    struct rig *clone = rig_clone(origin);
    struct group_command o = command_draft(clone);
    o.membership.label.base = (struct clone_base){0};
    assert_int_equal(command_run(clone, &o), EINVAL);
    offer(clone, 0, 0, false);
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
    sim_run_for(clone->world, 3 * NS_PER_S);
    struct command_reply reply = progress(clone);
    assert_int_equal(reply.job_error, ENOSPC);
    assert_true(reply.job_done_bytes == 2 * MIB && reply.job_total_bytes == VOLUME_BYTES);
    assert_int_equal(change_table(clone, TABLE_SNAPSHOT, "a", 0), EINPROGRESS);
    assert_int_equal(resize(clone, 10), EINPROGRESS);

    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_NONE, 0), 0);
    assert_false(volume_has_own_work(clone->frontend[0].volume));
    take_snapshot(clone, "a");
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), EMLINK);
    assert_int_equal(change_table(clone, TABLE_BOOKMARK, "a", 0), 0);
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
    offer(clone, 10000, 0, false);
    await_rewrite(clone);
    check_value(clone, 2 * MIB, MIB, 1);
    assert_int_equal(clone->replica[0].head.birth[0], 0); /* The base's zeroes take no space. */
    rig_free(clone);
    rig_free(origin);
}

TEST(flattening_waits_for_memory)
{
    struct rig *origin = rig_attached(24);
    write_value(origin, 0, VOLUME_BYTES, 1);
    struct rig *clone = rig_clone(origin);
    /* A chunk still fits, but its replies and entries would exceed the arena's limit. */
    struct arena *arena = clone->frontend[0].reactor->arena;
    struct buf **taken = must_calloc(arena_limit_bytes(arena) / MIB, sizeof(struct buf *));
    unsigned n_taken = 0;
    while (arena_used_bytes(arena) + 3 * MIB < arena_limit_bytes(arena))
        taken[n_taken++] = buf_alloc_must(arena, MIB);
    uint64_t used_bytes = arena_used_bytes(arena);
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
    sim_run_for(clone->world, NS_PER_S);
    assert_false(has_no_rewrite(clone));
    assert_true(arena_used_bytes(arena) < used_bytes + MIB);

    while (n_taken > 0)
        buf_unref(taken[--n_taken]);
    await_rewrite(clone);
    check_value(clone, 0, VOLUME_BYTES, 1);
    rig_free(clone);
    rig_free(origin);
    free(taken);
}

TEST(retained_entries_of_a_rewrite_keep_only_their_own_blocks)
{
    struct rig *origin = rig_attached(23);
    for (uint64_t at = 0; at < VOLUME_BYTES; at += MIB)
        write_value(origin, at, BLOCK_SIZE, 1);
    struct rig *clone = rig_clone(origin);
    struct rig_frontend *f = &clone->frontend[0];
    uint64_t used_bytes = arena_used_bytes(f->reactor->arena);
    cut(clone, 0, 2);
    assert_int_equal(set_rewrite(clone, LABEL_REWRITE_FLATTEN, 0), 0);
    await_rewrite(clone);
    assert_true(f->volume->lead->proposer->retained_bytes >= VOLUME_BYTES / MIB * BLOCK_SIZE);
    assert_true(arena_used_bytes(f->reactor->arena) < used_bytes + MIB);
    check_value(clone, MIB, BLOCK_SIZE, 1);
    rig_free(clone);
    rig_free(origin);
}

/* ---- rollback ---- */

TEST(a_rollback_is_continued_or_replaced_at_any_time)
{
    struct rig *origin = rig_attached(30);
    struct image *image = image_copy(NULL), *saved[2];
    uint64_t slot[2];
    change_often(origin, image, 20);
    struct rig *rig = rig_clone(origin);
    for (unsigned i = 0; i < 2; i++) {
        change_often(rig, image, 20);
        slot[i] = take_snapshot(rig, i ? "b" : "a").ref.at.slot;
        saved[i] = image_copy(image);
    }
    unsigned n_interrupted = 0;
    for (unsigned round = 0; round < 12; round++) {
        unsigned to = round % 2;
        change_often(rig, image, 20);
        assert_int_equal(set_rewrite(rig, LABEL_REWRITE_ROLLBACK, slot[to]), 0);
        sim_run_for(rig->world, round * NS_PER_MS / 4);
        n_interrupted += !has_no_rewrite(rig);
        if (round % 3 == 0)
            reopen(rig);
        else if (set_rewrite(rig, LABEL_REWRITE_ROLLBACK, slot[!to]) == 0)
            to = !to;
        await_rewrite(rig);
        check_image(rig, saved[to]);
    }
    assert_true(n_interrupted > 6);
    rig_free(rig);
    rig_free(origin);
    free(image);
    free(saved[0]);
    free(saved[1]);
}

TEST(a_rollback_serves_no_client_and_keeps_its_snapshot)
{
    struct rig *rig = rig_attached(31);
    write_value(rig, 0, VOLUME_BYTES, 1);
    uint64_t slot = take_snapshot(rig, "a").ref.at.slot;
    assert_int_equal(resize(rig, 256), 0);
    take_snapshot(rig, "b");
    assert_int_equal(set_rewrite(rig, LABEL_REWRITE_ROLLBACK, slot + 1), ENOENT);
    rig->frontend[0].has_writers = true;
    assert_int_equal(set_rewrite(rig, LABEL_REWRITE_ROLLBACK, slot), EUSERS);
    rig->frontend[0].has_writers = false;
    offer(rig, 0, 0, false);
    assert_int_equal(set_rewrite(rig, LABEL_REWRITE_ROLLBACK, slot), 0);
    reopen(rig);
    assert_int_equal(await(rig, submit(rig->frontend, EXPORT_READ, 0, 1, NULL, 0, 0)), ESHUTDOWN);
    sim_run_for(rig->world, NS_PER_S);
    assert_int_equal(resize(rig, 256), EINPROGRESS);
    assert_int_equal(change_table(rig, TABLE_SNAPSHOT, "c", 0), EINPROGRESS);
    assert_int_equal(change_table(rig, TABLE_HIDE, "a", 0), EINPROGRESS);
    assert_int_equal(change_table(rig, TABLE_DELETE, "b", 0), 0);
    offer(rig, 10000, 0, false);
    await_rewrite(rig);
    check_value(rig, 0, VOLUME_BYTES, 1);
    assert_true(rig->replica[0].head.birth[0] < slot); /* Only what has changed is written. */
    rig_free(rig);
}

static void roll_back_within(struct rig *rig, uint64_t slot, uint64_t room_bytes)
{
    struct group_command o = command_draft(rig);
    o.membership.label.rewrite = LABEL_REWRITE_ROLLBACK;
    o.membership.label.rollback_to = slot;
    o.membership.label.rollback_room_bytes = room_bytes;
    o.membership.label.token++;
    assert_int_equal(command_run(rig, &o), 0);
    sim_run_for(rig->world, 3 * NS_PER_S);
}

static void set_bad(struct rig *rig, uint64_t block, bool bad)
{
    for (unsigned i = 0; i < REPLICAS; i++)
        rig->replica[i].bad[block] = bad;
}

TEST(a_rollback_that_fails_its_check_changes_nothing)
{
    struct rig *rig = rig_attached(32);
    write_value(rig, 0, 3 * MIB, 1);
    uint64_t slot = take_snapshot(rig, "a").ref.at.slot;
    write_value(rig, 0, 2 * MIB, 2);
    assert_int_equal(resize(rig, 2 * CHUNK_BLOCKS), 0);
    set_bad(rig, CHUNK_BLOCKS + 7, true);
    roll_back_within(rig, slot, 0);
    assert_int_equal(label_of(rig)->rollback_state, ROLLBACK_UNREADABLE);
    assert_int_equal(label_of(rig)->rollback_bad_offset, MIB);
    set_bad(rig, CHUNK_BLOCKS + 7, false);

    /* Only the trimmed chunk needs space, because the other two are overwritten in place. */
    roll_back_within(rig, slot, MIB);
    assert_int_equal(label_of(rig)->rollback_state, ROLLBACK_NO_SPACE);
    assert_in_range(label_of(rig)->rollback_need_bytes, MIB + 1, MIB + 16 * KIB);
    assert_int_equal(command_draft(rig).membership.size_blocks, 2 * CHUNK_BLOCKS);
    check_value(rig, 0, 2 * MIB, 2);
    roll_back_within(rig, slot, label_of(rig)->rollback_need_bytes);
    assert_int_equal(label_of(rig)->rollback_state, ROLLBACK_DONE);
    check_value(rig, 0, 3 * MIB, 1);
    rig_free(rig);
}

TEST(only_a_cancellation_opens_a_partly_restored_volume)
{
    struct rig *rig = rig_attached(33);
    write_value(rig, 0, 2 * MIB, 1);
    uint64_t slot = take_snapshot(rig, "a").ref.at.slot;
    write_value(rig, MIB, MIB, 2);
    take_snapshot(rig, "b");
    write_value(rig, 2 * MIB, MIB, 2);
    offer(rig, 0, 0, false);
    roll_back_within(rig, slot, 0);
    assert_int_equal(progress(rig).job_error, ENOSPC);
    roll_back_within(rig, slot, 1);
    assert_int_equal(progress(rig).job_error, EDQUOT);
    set_bad(rig, CHUNK_BLOCKS, true);
    roll_back_within(rig, slot, 0);
    assert_int_equal(progress(rig).job_error, EIO);
    set_bad(rig, CHUNK_BLOCKS, false);
    assert_int_equal(set_rewrite(rig, LABEL_REWRITE_NONE, 0), 0);
    assert_int_equal(label_of(rig)->rollback_state, ROLLBACK_PARTIAL);
    offer(rig, 10000, 0, false);
    check_value(rig, MIB, MIB, 2);
    rig_free(rig);
}
