/* SPDX-License-Identifier: Apache-2.0 */
/* A group's log in memory, compared with an array that has the ballot of each slot. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/log/slot_index.h"

#define STEPS 4000u

/* Positions are relative to `origin`. */
struct log_model {
    uint64_t origin, base, last;
    uint64_t counter[4 * STEPS];
};

static void compare(const struct slot_index *x, const struct log_model *m)
{
    struct ballot e;
    uint32_t runs = 0;
    assert_int_equal(x->base.slot, m->origin + m->base);
    assert_int_equal(slot_index_length(x), m->last - m->base);
    assert_false(slot_index_ballot(x, x->base.slot - 1, &e));
    assert_false(slot_index_ballot(x, x->last + 1, &e));
    for (uint64_t i = m->base; i <= m->last; i++) {
        assert(slot_index_pos(x, m->origin + i).e.counter == m->counter[i]);
        assert(i == m->base || slot_at(x, m->origin + i)->place.desc_lsn == i);
        runs += i > m->base && (i == m->base + 1 || m->counter[i] != m->counter[i - 1]);
    }
    assert_int_equal(x->n_runs, runs);
    assert_true(m->last > m->base || (!x->slot && !x->run));
}

static void append(struct slot_index *x, struct log_model *m, uint64_t counter)
{
    uint64_t slot = m->origin + ++m->last;
    slot_index_extend(x, slot);
    assert_int_equal(slot_at(x, slot)->state, SLOT_NONE);
    *slot_at(x, slot) = (struct slot_info){.state = SLOT_VALUE, .place.desc_lsn = m->last};
    slot_index_add_ballot(x, slot, &(struct ballot){.counter = m->counter[m->last] = counter});
}

TEST(it_behaves_like_the_model)
{
    static const uint64_t origins[] = {1, UINT32_MAX - 1000, BIRTH_MAX - 4 * STEPS};
    static struct log_model m;
    for (uint64_t k = 0, seed = 1; k < ARRAY_LEN(origins); k++) {
        struct slot_index x = {.base.slot = origins[k], .last = origins[k]};
        m = (struct log_model){.origin = origins[k]};
        for (uint64_t step = 0, counter = 1; step < STEPS; step++) {
            uint64_t action = random_below(&seed, step % 1000 < 500 ? 6 : 100);
            uint64_t at = m.base + random_below(&seed, m.last - m.base + 3);
            if (action == 0) {
                slot_index_cut(&x, m.origin + at + 1);
                m.last = min_u64(m.last, at);
            } else if (action == 1) {
                slot_index_set_base(
                    &x, &(struct log_pos){.slot = m.origin + at, .e.counter = m.counter[at]});
                m.base = at;
                m.last = max_u64(m.last, at);
            } else {
                append(&x, &m, counter += random_below(&seed, 4) == 0);
            }
            compare(&x, &m);
        }
        slot_index_free(&x);
    }
}
