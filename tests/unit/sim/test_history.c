/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the linearizability checker with short histories that it must accept or reject. */

#include "tests/lib/test.h"
#include "tests/sim/checks/history.h"

#define UNANSWERED 0

/* An event of one cell. Writes and zeroings are numbered from 1. Session 1 serves from time 0. */
struct step {
    enum { END, WRITE, ZERO, REFUSED_WRITE, READ, SESSION } kind;
    uint32_t session;
    uint64_t began, answered;
    uint32_t value; /* The write that a READ sees, or the counter of a SESSION's ballot. */
};

struct example {
    const char *name;
    struct step steps[7];
};

static const struct example valid[] = {
    {"a read sees the last write", {{READ, 1, 1, 2, 0}, {WRITE, 1, 3, 4, 0}, {READ, 1, 5, 6, 1}}},
    {"a concurrent read sees either value",
     {{WRITE, 1, 10, 20, 0}, {READ, 1, 11, 12, 0}, {READ, 1, 13, 14, 1}}},
    {"zeroes follow a zeroing", {{WRITE, 1, 3, 4, 0}, {ZERO, 1, 5, 6, 0}, {READ, 1, 7, 8, 0}}},
    {"an unanswered write takes effect late in its session",
     {{WRITE, 1, 1, 2, 0}, {WRITE, 1, 3, UNANSWERED, 0}, {READ, 1, 5, 6, 1}, {READ, 1, 7, 8, 2}}},
    {"a refused write has no effect",
     {{WRITE, 1, 1, 2, 0}, {REFUSED_WRITE, 1, 3, UNANSWERED, 0}, {READ, 1, 5, 6, 1}}},
    {"the next session sees an unanswered write from its start",
     {{WRITE, 1, 3, UNANSWERED, 0},
      {SESSION, 2, 9, 0, 2},
      {READ, 2, 10, 11, 1},
      {READ, 2, 20, 21, 1}}},
    {"replies arrive after the end of their session",
     {{WRITE, 1, 1, 20, 0}, {READ, 1, 2, 30, 0}, {SESSION, 2, 9, 0, 2}, {READ, 2, 10, 11, 1}}},
    {"a slow read returns a value of its own session",
     {{WRITE, 1, 1, 2, 0},
      {SESSION, 2, 9, 0, 2},
      {WRITE, 2, 10, 11, 0},
      {READ, 1, 5, 30, 1},
      {READ, 2, 12, 13, 2}}},
    {"a late session with a lower ballot ends no other",
     {{SESSION, 2, 9, 0, 5},
      {WRITE, 2, 10, UNANSWERED, 0},
      {SESSION, 3, 12, 0, 4},
      {WRITE, 3, 13, UNANSWERED, 0},
      {WRITE, 2, 20, UNANSWERED, 0},
      {READ, 2, 30, 31, 1}}},
};

static const struct example invalid[] = {
    {"a write is lost", {{WRITE, 1, 1, 2, 0}, {WRITE, 1, 3, 4, 0}, {READ, 1, 5, 6, 1}}},
    {"a lost write reads as zeroes", {{WRITE, 1, 3, 4, 0}, {READ, 1, 5, 6, 0}}},
    {"a zeroing is lost", {{WRITE, 1, 3, 4, 0}, {ZERO, 1, 5, 6, 0}, {READ, 1, 7, 8, 1}}},
    {"during a write, the old value follows the new one",
     {{WRITE, 1, 1, 2, 0}, {WRITE, 1, 10, 40, 0}, {READ, 1, 11, 12, 2}, {READ, 1, 13, 14, 1}}},
    {"a value was never written", {{READ, 1, 1, 2, 7}}},
    {"a value is read before its write", {{READ, 1, 1, 2, 1}, {WRITE, 1, 5, 6, 0}}},
    {"a refused write takes effect", {{REFUSED_WRITE, 1, 3, UNANSWERED, 0}, {READ, 1, 5, 6, 1}}},
    {"a write of an ended session replaces a value that was read",
     {{WRITE, 1, 3, UNANSWERED, 0},
      {SESSION, 2, 9, 0, 2},
      {WRITE, 2, 10, 11, 0},
      {READ, 2, 12, 13, 2},
      {READ, 2, 20, 21, 1}}},
    {"a write of an ended session replaces a later write",
     {{WRITE, 1, 3, UNANSWERED, 0},
      {SESSION, 2, 9, 0, 2},
      {WRITE, 2, 10, 11, 0},
      {READ, 2, 20, 21, 1}}},
    {"a write of an ended session appears after a read without it",
     {{WRITE, 1, 3, UNANSWERED, 0},
      {SESSION, 2, 9, 0, 2},
      {READ, 2, 10, 11, 0},
      {READ, 2, 20, 21, 1}}},
    {"a write begins after the end of its session", {{SESSION, 2, 9, 0, 2}, {WRITE, 1, 10, 11, 0}}},
    {"a read begins after the end of its session", {{SESSION, 2, 9, 0, 2}, {READ, 1, 10, 11, 0}}},
    {"a slow read returns a value of the next session",
     {{WRITE, 1, 1, 2, 0}, {SESSION, 2, 9, 0, 2}, {WRITE, 2, 10, 11, 0}, {READ, 1, 5, 30, 2}}},
    {"a late session with a lower ballot writes",
     {{SESSION, 2, 9, 0, 5},
      {SESSION, 3, 12, 0, 4},
      {WRITE, 3, 13, UNANSWERED, 0},
      {READ, 2, 30, 31, 1}}},
};

static bool is_linearizable(const struct step *s)
{
    struct history *h = history_new(1);
    history_session(h, 0, 1, &(struct ballot){.counter = 1});
    for (; s->kind != END; s++) {
        if (s->kind == SESSION) {
            history_session(h, s->began, s->session, &(struct ballot){.counter = s->value});
        } else if (s->kind == READ) {
            history_read(h, s->began, s->answered, s->session, 0, 1, &s->value);
        } else {
            uint32_t w = history_write(h, s->began, s->session, 0, 1, s->kind == ZERO);
            if (s->kind == REFUSED_WRITE)
                history_refused(h, w);
            else if (s->answered != UNANSWERED)
                history_written(h, s->answered, w);
        }
    }
    bool passes = !history_check(h);
    history_free(h);
    return passes;
}

TEST(valid_histories_pass)
{
    for (unsigned i = 0; i < ARRAY_LEN(valid); i++)
        if (!is_linearizable(valid[i].steps))
            fail_msg("rejected: %s", valid[i].name);
}

TEST(invalid_histories_fail)
{
    for (unsigned i = 0; i < ARRAY_LEN(invalid); i++)
        if (is_linearizable(invalid[i].steps))
            fail_msg("accepted: %s", invalid[i].name);
}

/* Concurrent writes may have another order in each cell, but cell 1 cannot go back from b to a. */
TEST(cells_are_checked_separately)
{
    for (uint32_t cell = 1; cell <= 2; cell++) {
        struct history *h = history_new(4);
        history_session(h, 0, 1, &(struct ballot){.counter = 1});
        uint32_t a = history_write(h, 1, 1, 0, 4, false), b = history_write(h, 2, 1, 1, 2, false);
        history_written(h, 10, a);
        history_written(h, 11, b);
        history_read(h, 12, 13, 1, 0, 4, (uint32_t[]){a, b, a, a});
        history_read(h, 14, 15, 1, cell, 2, (uint32_t[]){a, a});
        assert_int_equal(history_check(h) != NULL, cell == 1);
        history_free(h);
    }
}
