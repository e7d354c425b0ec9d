/* SPDX-License-Identifier: Apache-2.0 */
/* The steps that many tests share. See store_harness.h. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

void t_set_up(struct store_test *t, uint64_t size_blocks)
{
    t_format(t);
    t_start_ok(t);
    t_create(t, size_blocks);
    t_settle(t);
}

void t_restart(struct store_test *t, enum sim_crash how)
{
    t_crash(t, how);
    t_start_ok(t);
}

void t_reopen(struct store_test *t)
{
    t_stop(t);
    assert_int_equal(t_start(t), 0);
}

void t_persist(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block, uint32_t n)
{
    t_append(t, g, kind, block, n);
    t_settle(t);
}

void t_apply(struct store_test *t, unsigned g, enum entry_kind kind, uint64_t block, uint32_t n)
{
    t_append(t, g, kind, block, n);
    t_commit_all(t);
}

void t_save(struct store_test *t)
{
    t_commit_all(t);
    t_checkpoint(t);
}

void t_crash_everywhere(void (*begin)(struct store_test *t, uint64_t seed),
                        void (*steps)(struct store_test *t), void (*end)(struct store_test *t))
{
    struct store_test t;
    for (unsigned kills = 0; kills < 2; kills++) {
        uint64_t at = 1;
        for (bool crashed = true; crashed; at += 1 + kills) { /* A kill skips every other event. */
            begin(&t, 1000 + 2000 * kills + at);
            t.crash_how = kills ? SIM_KILL : SIM_POWER;
            t.crash_at = t.events + at;
            steps(&t);
            crashed = t.crashed;
            t.crash_at = 0;
            t_crash(&t, t.crash_how);
            t_audit_clean(&t);
            t_start_ok(&t);
            t_restart(&t, SIM_POWER); /* The state that recovery found must be durable. */
            end(&t);
        }
        assert_true(at > 60);
    }
}

void t_rot(struct store_test *t, t_finder *find, uint64_t block)
{
    uint64_t off;
    struct sim_disk *d = find(t, 0, block, &off);
    sim_disk_flip(d, off + 77, 3);
}

void t_rot_place(struct store_test *t, uint64_t place)
{
    uint64_t off;
    struct sim_disk *d = t_find_place(t, place, &off);
    sim_disk_flip(d, off + 77, 3);
}

void t_spoil(struct store_test *t, t_finder *find, uint64_t block)
{
    uint64_t off;
    struct sim_disk *d = find(t, 0, block, &off);
    sim_disk_spoil(d, off, BLOCK_SIZE);
}

void t_crash_and_rot_newest(struct store_test *t, unsigned batches)
{
    uint64_t lsn = wal_cut_position(t->store->wal).prev_lsn, tail = t->store->meta.header->tail_lsn;
    t_crash(t, SIM_KILL);
    while (batches-- > 0 && lsn > tail) {
        struct wal_batch b;
        sim_disk_peek(t->wal, lsn % t->wal_bytes, &b, sizeof b);
        sim_disk_flip(t->wal, lsn % t->wal_bytes + 30, 1);
        lsn = b.prev_lsn;
    }
}

uint64_t t_bad_blocks(struct store_test *t, uint64_t block, uint32_t n)
{
    struct store_read r;
    t_read_now(t, 0, block, n, &r);
    buf_unref(r.buf);
    assert_int_equal(r.err, r.bad[0] ? -EBADMSG : r.lost[0] ? -EIO : 0);
    return r.bad[0] | r.lost[0];
}

struct region_row t_first_row(struct store_test *t)
{
    return map_find_region(&t->store->map, t_store_group(t, 0)->page, 0)->row;
}

struct pointer t_follow(struct store_test *t, struct pointer page, unsigned i)
{
    uint64_t off;
    struct sim_disk *d = t_find_place(t, page.place, &off);
    assert_true(pointer_has_page(&page));
    sim_disk_peek(d, off + i * sizeof page, &page, sizeof page);
    return page;
}

struct sim_disk *t_copy_disk(struct store_test *t, struct sim_disk *d)
{
    struct sim_disk *copy = sim_disk_new(t->world, NULL, "copy", sim_disk_size(d));
    sim_disk_copy(copy, d);
    return copy;
}

bool t_lose_writes(void *user, struct sim_disk *d, uint64_t nth, uint64_t off)
{
    return false;
}

void t_set_flag(void *user)
{
    *(bool *)user = true;
}

void t_note_error(void *user, int err)
{
    *(int *)user = err;
}
