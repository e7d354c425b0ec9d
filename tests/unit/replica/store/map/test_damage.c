/* SPDX-License-Identifier: Apache-2.0 */
/* The marks of damaged blocks, compared with an array. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/disk/format.h"
#include "replica/store/map/damage.h"

#define BLOCKS 6u /* The test uses the last blocks of each chunk. */
#define FIRST (CHUNK_BLOCKS - BLOCKS)

/* The last chunk of a group and the first chunk of the next group must not be confused. */
static const uint32_t pages[] = {0, 1, GROUPS_MAX - 1};
static const uint64_t chunks[] = {0, 1, GROUP_BLOCKS_MAX / CHUNK_BLOCKS - 1};

static struct chunk_model {
    bool bad[BLOCKS], divergent[BLOCKS];
    uint32_t right_crc[BLOCKS]; /* 0 if it is not known. */
    uint64_t since;
} model[ARRAY_LEN(pages)][ARRAY_LEN(chunks)];

static void compare_group(const struct damage *d, unsigned g)
{
    bool any_divergent = false;
    for (unsigned k = 0; k < ARRAY_LEN(chunks); k++) {
        const struct chunk_model *m = &model[g][k];
        const struct chunk_damage *c = damage_find(d, pages[g], chunks[k]);
        assert_int_equal(c != NULL, memchr(m->bad, true, BLOCKS) != NULL);
        assert_true(!c || c->since == m->since);
        for (unsigned i = 0; i < BLOCKS; i++) {
            assert_int_equal(damage_is_bad(c, FIRST + i), m->bad[i]);
            assert_int_equal(damage_is_divergent(c, FIRST + i), m->divergent[i]);
            if (m->divergent[i])
                assert_int_equal(c->right_crc ? c->right_crc[FIRST + i] : 0, m->right_crc[i]);
            any_divergent |= m->divergent[i];
        }
    }
    assert_int_equal(damage_has_divergent(d, pages[g]), any_divergent);
}

TEST(it_behaves_like_the_model)
{
    struct damage d = {0};
    uint64_t seed = 1, found = 0;
    for (uint32_t slot = 1; slot < 5000; slot++) {
        unsigned g = random_below(&seed, ARRAY_LEN(pages)), i = random_below(&seed, BLOCKS);
        unsigned k = random_below(&seed, ARRAY_LEN(chunks)), action = random_below(&seed, 40);
        uint64_t block = chunks[k] * CHUNK_BLOCKS + FIRST + i;
        struct chunk_model *m = &model[g][k];
        if (action < 20) {
            found += !m->bad[i];
            m->since = m->bad[i] ? m->since : slot;
            m->bad[i] = true;
        }
        if (action < 16) {
            damage_mark(&d, pages[g], block, slot);
        } else if (action < 20) {
            damage_mark_divergent(&d, pages[g], block, slot, slot);
            m->divergent[i] = true;
            m->right_crc[i] = slot;
        } else if (action < 38) {
            unsigned n = 1 + random_below(&seed, BLOCKS - i);
            damage_clear(&d, pages[g], block, n);
            memset(m->bad + i, 0, n);
            memset(m->divergent + i, 0, n);
        } else if (action == 38) {
            damage_move_to(&d, pages[g], slot);
            for (m = model[g]; m < model[g] + ARRAY_LEN(chunks); m++) {
                m->since = slot;
                memset(m->right_crc, 0, sizeof m->right_crc);
            }
        } else {
            damage_forget_group(&d, pages[g]);
            memset(model[g], 0, sizeof model[g]);
        }
        for (g = 0; g < ARRAY_LEN(pages); g++)
            compare_group(&d, g);
    }
    assert_int_equal(d.found_blocks, found);
    damage_free(&d);
}
