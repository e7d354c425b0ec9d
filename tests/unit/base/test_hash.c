/* SPDX-License-Identifier: Apache-2.0 */
/* The hash table, compared with an array. */
#include <stdlib.h>

#include "base/util/hash.h"
#include "tests/lib/test.h"

#define KEYS 3000u

static char values[KEYS];

TEST(a_zeroed_table_is_empty)
{
    struct hash h = {0};
    assert_null(hash_get(&h, 0));
    assert_null(hash_remove(&h, 0));
    hash_put(&h, 0, values);
    hash_put(&h, UINT64_MAX, values + 1);
    assert_ptr_equal(hash_get(&h, 0), values);
    assert_ptr_equal(hash_get(&h, UINT64_MAX), values + 1);
    hash_free(&h);
    assert_null(hash_get(&h, 0));
    hash_free(&h);
}

static void compare(const struct hash *h, void *const *model, unsigned n_keys, uint64_t stride)
{
    uint32_t n = 0, visited = 0;
    for (unsigned i = 0; i < n_keys; i++) {
        assert_ptr_equal(hash_get(h, i * stride), model[i]);
        n += model[i] != NULL;
    }
    for (uint32_t i = 0; i < h->cap; i++)
        visited += h->slot[i].value != NULL;
    assert_int_equal(h->n, n);
    assert_int_equal(visited, n);
    assert_true(n <= h->cap / 2);
}

/* Few keys keep the table small, so that runs of slots often wrap around its end. */
TEST(it_behaves_like_an_array)
{
    for (unsigned seed = 1; seed <= 60; seed++) {
        unsigned random = seed, n_keys = seed % 10 ? 4 + seed : KEYS;
        uint64_t stride = (uint64_t)rand_r(&random) << 20 | 1;
        void *model[KEYS] = {0};
        struct hash h = {0};
        for (unsigned step = 0; step < 40 * n_keys; step++) {
            unsigned i = (unsigned)rand_r(&random) % n_keys;
            bool growing = step / (5 * n_keys) % 2 == 0;
            if (rand_r(&random) % 32 < (growing ? 24 : 1)) {
                model[i] = values + step % KEYS;
                hash_put(&h, i * stride, model[i]);
            } else {
                assert_ptr_equal(hash_remove(&h, i * stride), model[i]);
                model[i] = NULL;
            }
            if (n_keys < KEYS || step % KEYS == 0)
                compare(&h, model, n_keys, stride);
        }
        hash_free(&h);
    }
}

TEST(it_shrinks_with_its_contents)
{
    struct hash h = {0};
    for (uint64_t key = 0; key < KEYS; key++)
        hash_put(&h, key, values);
    for (uint64_t key = 0; key < KEYS; key++) {
        assert_non_null(hash_remove(&h, key));
        assert_true(h.cap <= 16 * (h.n + 1));
    }
    hash_free(&h);
}

static uint32_t longest_run(const struct hash *h)
{
    uint32_t longest = 0, run = 0;
    for (uint32_t i = 0; i < h->cap; i++) {
        run = h->slot[i].value ? run + 1 : 0;
        longest = run > longest ? run : longest;
    }
    return longest;
}

/* The store's keys are counters, or pairs of counters in the high and the low bits. */
TEST(regular_keys_do_not_form_long_runs)
{
    for (unsigned shift = 6; shift <= 56; shift++) {
        struct hash h = {0};
        for (uint64_t high = 0; high < 128; high++)
            for (uint64_t low = 0; low < 64; low++)
                hash_put(&h, high << shift | low, values);
        assert_in_range(longest_run(&h), 1, 128);
        hash_free(&h);
    }
}
