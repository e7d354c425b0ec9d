/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the journal and the stamps of qbd bench --verify. They must accept each content that the
 * history of writes allows, and report every other content. */
#include "tools/qbd/bench/journal.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "tests/lib/test.h"

#define RUN UINT64_C(0x1234)
#define OFFSET (UINT64_C(1) << 20)

static char dir[64], path[96];
static struct journal j;
static uint8_t block[BLOCK_SIZE];

static int set_up(void **state)
{
    strcpy(dir, "/tmp/qbd-journal-XXXXXX");
    if (!mkdtemp(dir))
        return -1;
    snprintf(path, sizeof path, "%s/j", dir);
    struct why why;
    struct journal_header h = {.run = RUN,
                               .volume_bytes = UINT64_C(1) << 30,
                               .offset = OFFSET,
                               .size = 100 * BLOCK_SIZE,
                               .unaligned = *state != NULL,
                               .zeroed = *state != NULL,
                               .uri = "nbd://x"};
    return journal_create(&j, path, &h, &why);
}

static int set_up_unaligned(void **state)
{
    *state = &j;
    return set_up(state);
}

static int tear_down(void **state)
{
    journal_close(&j);
    unlink(path);
    return rmdir(dir);
}

static uint64_t address(uint64_t position)
{
    return OFFSET + position * BLOCK_SIZE;
}

static bool allows(uint64_t position)
{
    char text[256] = "";
    bool good = journal_check(&j, position, block, text, sizeof text);
    assert_true(good == (text[0] == '\0'));
    return good;
}

static bool allows_write(uint64_t position, uint64_t seq)
{
    uint64_t at = journal_address(&j, position);
    journal_fill(&j, seq, at, block, journal_address(&j, position + 1) - at);
    return allows(position);
}

TEST(test_stamps, WITH(NULL, NULL))
{
    journal_stamp_fill(block, RUN, 40960, 7);
    struct stamp_read s = journal_stamp_decode(block, RUN, 40960);
    assert_int_equal(s.kind, STAMP_OF_RUN);
    assert_int_equal(s.seq, 7);
    assert_int_equal(journal_stamp_decode(block, RUN, 45056).kind, STAMP_MISPLACED);
    assert_int_equal(journal_stamp_decode(block, RUN + 1, 40960).kind, STAMP_OTHER_RUN);
    for (unsigned bit = 0; bit < BLOCK_SIZE * 8; bit += 61) { /* no bit can flip unnoticed */
        block[bit / 8] ^= (uint8_t)(1u << bit % 8);
        assert_int_equal(journal_stamp_decode(block, RUN, 40960).kind, STAMP_NONE);
        block[bit / 8] ^= (uint8_t)(1u << bit % 8);
    }
    memset(block, 0, sizeof block);
    assert_int_equal(journal_stamp_decode(block, RUN, 0).kind, STAMP_ZEROES);
    block[4095] = 1;
    assert_int_equal(journal_stamp_decode(block, RUN, 0).kind, STAMP_NONE);
}

TEST(test_torn_block, WITH(NULL, NULL))
{
    uint8_t old[BLOCK_SIZE];
    journal_stamp_fill(old, RUN, address(3), 1);
    journal_stamp_fill(block, RUN, address(3), 2);
    memcpy(block + 512, old + 512, BLOCK_SIZE - 512);
    assert_int_equal(journal_stamp_decode(block, RUN, address(3)).kind, STAMP_NONE);
}

TEST(test_never_written)
{
    memset(block, 0, sizeof block);
    assert_true(allows(5));
    memset(block, 0x5a, sizeof block);
    assert_true(allows(5)); /* what was there before the run */
    journal_stamp_fill(block, RUN + 1, address(5), 9);
    assert_true(allows(5));
    assert_false(allows_write(5, 1)); /* a write of this run that nobody sent there */
    journal_stamp_fill(block, RUN, address(6), 1);
    assert_false(allows(5)); /* ... or that went astray */
}

TEST(test_unanswered_first_write)
{
    uint64_t seq = journal_issue(&j, 5, 1, false);
    assert_int_equal(journal_pending(&j, 5), 1);
    memset(block, 0, sizeof block);
    assert_true(allows(5));
    assert_true(allows_write(5, seq));
    assert_false(allows_write(5, seq + 1));
}

TEST(test_acknowledged)
{
    uint64_t first = journal_issue(&j, 5, 1, false);
    journal_ack(&j, 5, 1, j.h->last_seq);
    assert_int_equal(journal_pending(&j, 5), 0);
    assert_int_equal(j.h->acked, 1);
    assert_true(allows_write(5, first));
    memset(block, 0, sizeof block);
    assert_false(allows(5)); /* lost */
    memset(block, 0x5a, sizeof block);
    assert_false(allows(5));
    journal_stamp_fill(block, RUN + 1, address(5), first);
    assert_false(allows(5));
    journal_stamp_fill(block, RUN, address(6), first);
    assert_false(allows(5));
    uint64_t second = journal_issue(&j, 5, 1, false);
    assert_true(second > first);
    assert_true(allows_write(5, first)); /* the second one is under way: either */
    assert_true(allows_write(5, second));
    journal_ack(&j, 5, 1, j.h->last_seq);
    assert_false(allows_write(5, first)); /* an acknowledged write was undone */
    assert_true(allows_write(5, second));
}

TEST(test_only_the_last_two)
{
    uint64_t seq[3];
    for (unsigned i = 0; i < 3; i++) {
        seq[i] = journal_issue(&j, 9, 1, false);
        if (i < 2)
            journal_ack(&j, 9, 1, j.h->last_seq);
    }
    assert_false(allows_write(9, seq[0]));
    assert_true(allows_write(9, seq[1]));
    assert_true(allows_write(9, seq[2]));
}

TEST(test_a_machine_that_went_down)
{
    uint64_t seq = journal_issue(&j, 5, 1, false);
    journal_ack(&j, 5, 1, j.h->last_seq);
    assert_false(allows_write(5, seq + 3));
    j.same_boot = false; /* the journal may lack its newest entries; it never has too many */
    assert_true(allows_write(5, seq + 3));
    assert_true(allows_write(5, seq));
    assert_false(allows_write(5, seq - 1));
    memset(block, 0, sizeof block);
    assert_false(allows(5));
}

TEST(test_opening_again)
{
    struct why why;
    struct journal again;
    uint64_t seq = journal_issue(&j, 7, 1, false);
    journal_ack(&j, 7, 1, j.h->last_seq);
    assert_int_equal(journal_open(&again, path, &why), 0);
    assert_true(again.same_boot);
    assert_int_equal(again.entry[7].acked, seq);
    assert_int_equal(again.h->acked, 1);
    journal_close(&again);
    struct journal_header h = *j.h;
    assert_int_equal(journal_create(&again, path, &h, &why),
                     -1); /* an earlier run's proof is never overwritten */
    assert_non_null(strstr(why.text, "exists"));
}

TEST(test_what_is_no_journal)
{
    struct why why;
    struct journal bad;
    char other[96];
    struct {
        size_t at, len;
        uint64_t value;
    } damage[] = {{0, 1, 'x'},
                  {8, 4, 1},
                  {12, 1, 1},
                  {40, 8, 0},
                  {40, 8, 4095},
                  {40, 8, 101 * BLOCK_SIZE},
                  {40, 8, UINT64_MAX - 4095},
                  {32, 8, UINT64_MAX - 4095}};
    snprintf(other, sizeof other, "%s/other", dir);
    for (unsigned i = 0; i <= ARRAY_LEN(damage); i++) {
        FILE *f = fopen(other, "w");
        assert_non_null(f);
        assert_int_equal(fwrite(j.h, 1, j.map_bytes, f), j.map_bytes);
        if (i < ARRAY_LEN(damage)) {
            assert_int_equal(fseek(f, (long)damage[i].at, SEEK_SET), 0);
            assert_int_equal(fwrite(&damage[i].value, 1, damage[i].len, f), damage[i].len);
        }
        assert_int_equal(fclose(f), 0);
        if (i == ARRAY_LEN(damage)) /* cut short */
            assert_int_equal(truncate(other, (off_t)j.map_bytes - 1), 0);
        assert_int_equal(journal_open(&bad, other, &why), -1);
        assert_non_null(strstr(why.text, "not a journal"));
        unlink(other);
    }
    assert_int_equal(journal_open(&bad, other, &why), -1);
    assert_non_null(strstr(why.text, "cannot open"));
}

TEST(test_segments_cover_the_range, WITH(set_up_unaligned, tear_down))
{
    for (uint64_t i = 0; i < journal_segments(j.h, j.h->size); i++) {
        assert_true(journal_address(&j, i) < journal_address(&j, i + 1));
        assert_int_equal(journal_address(&j, i) % BLOCK_SIZE == 0,
                         i % JOURNAL_SEGMENTS_PER_BLOCK == 0);
    }
    assert_int_equal(journal_address(&j, journal_segments(j.h, j.h->size)), OFFSET + j.h->size);
}

/* The last segment of a block is used, because it is never so short that two writes have the same
 * data. */
TEST(test_unaligned_history, WITH(set_up_unaligned, tear_down))
{
    assert_true(allows_write(3, JOURNAL_ZEROES));
    block[1] = 1;
    assert_false(allows(3)); /* a segment that was never written must be zero */
    uint64_t first = journal_issue(&j, 2, 10, false), second = journal_issue(&j, 3, 1, false);
    assert_true(allows_write(3, first));
    assert_false(allows_write(3, second)); /* the read has resolved the pending writes */
    assert_false(allows_write(3, JOURNAL_ZEROES));
    journal_ack(&j, 7, 1, journal_issue(&j, 7, 1, true));
    assert_false(
        allows_write(7, first)); /* a lost write must not replace a later, acknowledged write */
    assert_true(allows_write(7, JOURNAL_ZEROES));
    assert_true(allows_write(11, JOURNAL_ZEROES));
    assert_false(allows_write(11, first)); /* nor appear after a read did not see it */
}

EACH_TEST(WITH(set_up, tear_down));
