/* SPDX-License-Identifier: Apache-2.0 */
/* Recovery from a damaged log. The input describes how the bytes of a valid log are overwritten,
 * zeroed or replaced.
 *
 * Recovery must refuse with a message or succeed. If it succeeds, it must replay only entries that
 * were appended, and the next recovery must find the same log. */
#include "tests/fuzz/fuzz.h"
#include "tests/lib/store/wal_recovery.h"

#define LOGS 4u
#define EDITS_MAX 64u

/* Made when it is first asked for, the same in each process. */
static const struct rotten *log_of(unsigned i)
{
    static struct rotten logs[LOGS];
    if (!logs[i].image)
        make_rotten(&logs[i], i + 1);
    return &logs[i];
}

enum { OVERWRITE, ZERO_PAGE, OTHER_PAGE, FLIP, EDITS };

/* One change: what, in which batch, where in it. */
static void edit(const struct rotten *x, uint8_t *image, struct input *in)
{
    unsigned what = input_byte(in) % EDITS;
    const struct t_batch *b = &x->b[input_byte(in) % x->n];
    uint16_t at;
    input_take(in, &at, sizeof at);
    uint8_t *page = image + (b->lsn + at / BLOCK_SIZE * BLOCK_SIZE % b->bytes) % RING;
    if (what == OVERWRITE) {
        uint8_t bytes[16], n = input_byte(in) % sizeof bytes;
        input_take(in, bytes, n);
        at %= BLOCK_SIZE - sizeof bytes;
        memcpy(page + at, bytes, n);
    } else if (what == ZERO_PAGE) {
        memset(page, 0, BLOCK_SIZE);
    } else if (what == OTHER_PAGE) {
        memmove(page, x->image + x->b[input_byte(in) % x->n].lsn % RING, BLOCK_SIZE);
    } else {
        page[at % BLOCK_SIZE] ^= (uint8_t)(1u << (at & 7));
    }
}

static bool same_entry(const struct rec *a, const struct rec *b)
{
    return a->type == WAL_ENTRY && a->group == b->group && a->slot == b->slot && a->e == b->e &&
           (b->type == REC_LOST ||
            (a->id == b->id && a->blocks == b->blocks && a->kind == b->kind));
}

static void check_was_appended(const struct wal_test *t, const struct rec *r)
{
    bool found = r->type != WAL_ENTRY && r->type != REC_LOST;
    for (uint32_t i = 0; !found && i < t->n; i++)
        found = same_entry(&t->rec[i], r);
    MUST(found);
}

static struct model *recover(struct wal_test *f)
{
    if (t_start(f)) {
        MUST(f->why[0]);
        return NULL;
    }
    for (uint32_t i = 0; i < f->n_got; i++)
        check_was_appended(f, &f->got[i]);
    struct model *m = model_of(f->got, f->n_got);
    t_crash(f, SIM_POWER);
    return m;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct input in = {data, size};
    const struct rotten *x = log_of(input_byte(&in) % LOGS);
    static uint8_t image[RING];
    struct wal_test f;
    memcpy(image, x->image, RING);
    for (unsigned n = 0; in.left && n < EDITS_MAX; n++)
        edit(x, image, &in);
    t_fork(&f, &x->t, image);
    struct model *first = recover(&f);
    if (first) {
        struct model *second = recover(&f);
        MUST(second);
        model_check(first, second);
        free(second);
    }
    free(first);
    t_free(&f);
    return 0;
}
