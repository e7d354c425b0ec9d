/* SPDX-License-Identifier: Apache-2.0 */
/* A group's table: every change, every refusal, and the limits. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/table.h"
#include "tests/lib/test.h"

static struct group_table *table;
static uint64_t slot;

static int forget_table(void **state)
{
    free(table);
    table = NULL;
    slot = 0;
    return 0;
}

static struct uuid id_of(unsigned n)
{
    return (struct uuid){{1, (uint8_t)n, (uint8_t)(n >> 8)}};
}

static const struct snapshot_row *row_of(unsigned n)
{
    struct uuid id = id_of(n);
    return table_find_id(table, &id);
}

/* Applies the change as a member does, and returns what the holder's check says about it. */
static int apply(const struct table_change *c)
{
    const char *why = NULL;
    struct membership m = {.size_blocks = 100, .label.table_version = table_version(table) + 1};
    assert_true(table_change_is_valid(c));
    int err = table_check(table, c, &why);
    assert_true(!err == !why);
    struct group_table *next = table_apply(table, c, &m, &(struct log_pos){.slot = ++slot});
    assert_true(table_is_valid(next, table_bytes(next)));
    assert_int_equal(next->version, m.label.table_version);
    if (err && table) {
        assert_int_equal(table_bytes(next), table_bytes(table));
        assert_memory_equal(next->row, table->row, table_bytes(table) - sizeof *table);
    }
    free(table);
    table = next;
    return err;
}

static int take_named(unsigned n, unsigned name)
{
    struct table_change c = {.verb = TABLE_SNAPSHOT, .id = id_of(n), .created_at = 1000 + n};
    snprintf(c.name, sizeof c.name, "s%u", name);
    return apply(&c);
}

static int take(unsigned n)
{
    return take_named(n, n);
}

static int change(enum table_verb verb, unsigned n)
{
    return apply(&(struct table_change){.verb = verb, .id = id_of(n)});
}

static int pin(unsigned n, uint64_t clone)
{
    return apply(&(struct table_change){.verb = TABLE_PIN, .id = id_of(n), .clone = clone});
}

static int unpin(uint64_t clone)
{
    return apply(&(struct table_change){.verb = TABLE_UNPIN, .clone = clone});
}

TEST(null_is_the_empty_table)
{
    assert_int_equal(table_bytes(NULL), 0);
    assert_null(table_copy(NULL));
    assert_null(table_find_name(NULL, "s1"));
    assert_null(table_find_slot(NULL, 1));
    assert_null(table_find_pin(NULL, 1));
    assert_int_equal(table_count_snapshots(NULL), 0);
    assert_int_equal(change(TABLE_DELETE, 1), -ENOENT);
    assert_int_equal(table->n_rows, 0);
}

TEST(a_snapshot_is_found_by_name_id_and_slot)
{
    for (unsigned n = 1; n <= 5; n++)
        assert_int_equal(take(n), 0);
    assert_int_equal(change(TABLE_DELETE, 2), 0);
    for (unsigned n = 0; n <= 6; n++) {
        assert_int_equal(row_of(n) != NULL, n != 0 && n != 2 && n != 6);
        assert_ptr_equal(table_find_slot(table, n), row_of(n));
    }
    assert_ptr_equal(table_find_name(table, "s3"), row_of(3));
    assert_int_equal(row_of(3)->created_at, 1003);
    assert_int_equal(row_of(3)->size_blocks, 100);
}

TEST(a_name_is_free_again_when_its_snapshot_is_not_live)
{
    assert_int_equal(take(1), 0);
    assert_int_equal(take_named(2, 1), -EEXIST);
    assert_int_equal(take_named(1, 2), -EEXIST);
    assert_int_equal(change(TABLE_BOOKMARK, 1), 0);
    assert_null(table_find_name(table, ""));
    assert_int_equal(take_named(1, 2), -EEXIST);
    assert_int_equal(take_named(2, 1), 0);
    assert_ptr_equal(table_find_name(table, "s1"), row_of(2));
}

TEST(a_pin_keeps_its_snapshot)
{
    assert_int_equal(take(1), 0);
    assert_int_equal(take(2), 0);
    assert_int_equal(pin(1, 9), 0);
    assert_int_equal(pin(1, 9), 0);
    assert_int_equal(pin(2, 9), -EEXIST);
    assert_int_equal(pin(3, 8), -ENOENT);
    assert_int_equal(change(TABLE_DELETE, 1), -EMLINK);
    assert_int_equal(change(TABLE_BOOKMARK, 1), -EMLINK);
    assert_int_equal(unpin(7), 0);
    assert_int_equal(table->n_pins, 1);
    assert_int_equal(unpin(9), 0);
    assert_int_equal(row_of(1)->state, SNAPSHOT_LIVE);
    assert_int_equal(change(TABLE_DELETE, 1), 0);
    assert_null(row_of(1));
}

TEST(a_hidden_snapshot_goes_with_its_last_pin)
{
    for (unsigned n = 1; n <= 3; n++)
        assert_int_equal(take(n), 0);
    assert_int_equal(pin(1, 9) | pin(1, 4) | pin(2, 6), 0);
    assert_int_equal(change(TABLE_HIDE, 1) | change(TABLE_HIDE, 2) | change(TABLE_HIDE, 3), 0);
    assert_null(row_of(3));
    assert_null(table_find_name(table, "s1"));
    assert_int_equal(table_count_snapshots(table), 2);
    assert_int_equal(pin(1, 5), -ENOENT);
    assert_int_equal(unpin(9), 0);
    assert_int_equal(row_of(1)->state, SNAPSHOT_HIDDEN);
    assert_int_equal(unpin(4), 0);
    assert_null(row_of(1));
    assert_int_equal(table_find_pin(table, 6)->slot, row_of(2)->ref.at.slot);
}

TEST(an_owner_with_many_bookmarks_replaces_its_own)
{
    for (unsigned n = 1; n <= 2 * BOOKMARKS_MAX; n++) {
        struct table_change c = {
            .verb = TABLE_SNAPSHOT, .owner = n > 1, .id = id_of(n), .name = "s"};
        assert_int_equal(apply(&c), 0);
        assert_int_equal(change(TABLE_BOOKMARK, n), 0);
    }
    assert_non_null(row_of(1));
    assert_null(row_of(2));
}

TEST(a_full_table_refuses_snapshots_and_pins_but_replaces_bookmarks)
{
    for (unsigned n = 1; n <= BOOKMARKS_MAX; n++)
        assert_int_equal(take(n) | change(TABLE_BOOKMARK, n), 0);
    for (unsigned n = 100; n < 100 + SNAPSHOTS_MAX; n++)
        assert_int_equal(take(n), 0);
    for (uint64_t clone = PINS_MAX; clone > 0; clone--)
        assert_int_equal(pin(100, clone), 0);
    assert_int_equal(table_bytes(table), TABLE_MAX_BYTES);
    assert_int_equal(take(999), -EDQUOT);
    assert_int_equal(pin(101, PINS_MAX + 1), -EDQUOT);
    assert_int_equal(pin(100, 1), 0);
    assert_int_equal(change(TABLE_BOOKMARK, 101), 0);
    assert_null(row_of(1));
    assert_non_null(row_of(2));
    assert_int_equal(row_of(101)->state, SNAPSHOT_BOOKMARK);
    assert_int_equal(take(999), 0);
}

TEST(a_table_of_another_length_is_invalid)
{
    assert_int_equal(take(1) | pin(1, 2), 0);
    for (size_t len = 0; len < table_bytes(table); len++)
        assert_false(table_is_valid(table, len));
}

EACH_TEST(WITH(NULL, forget_table));
