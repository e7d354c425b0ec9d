/* SPDX-License-Identifier: Apache-2.0 */
/* The allocator, compared with an array that has the state of each block. */
#include "tests/lib/store/module_rig.h"

#define UNIT_SLABS (UNIT_BLOCKS / SLAB_BLOCKS)
/* The extents do not divide a zone, and the last zone is incomplete. */
#define EXTENT_UNITS 50u
#define UNITS (3 * EXTENT_UNITS)
#define BLOCKS (UNITS * UNIT_BLOCKS)
#define SLABS (BLOCKS / SLAB_BLOCKS)
#define ZONES 2u

enum block_model { FREE, MAPPED, PENDING, LOOSE };

static struct {
    struct allocator a;
    uint64_t random;
    uint8_t block[BLOCKS];
    uint8_t unit[UNITS];
    bool young[UNITS], kept[SLABS];
    struct slab_pin pin; /* n is 0 while it is not pinned. */
    bool dirty[ZONES];
    struct bitmap_page stored[ZONES]; /* Updated only if the zone was reported as dirty. */
} t;

static void on_dirty(void *user, uint32_t zone)
{
    if (zone < ZONES)
        t.dirty[zone] = true;
}

static uint32_t draw(uint32_t n)
{
    return (uint32_t)random_below(&t.random, n);
}

static void set_units(struct unit_range r, enum unit_state state)
{
    allocator_set_units(&t.a, r, state);
    memset(t.unit + r.first, state, r.n);
    if (state == UNIT_ABSENT)
        memset(t.kept + r.first * UNIT_SLABS, 0, r.n * UNIT_SLABS);
}

static void begin(uint64_t seed, uint32_t provisioned_units)
{
    memset(&t, 0, sizeof t);
    t.random = seed;
    allocator_init(&t.a, EXTENT_UNITS, on_dirty, NULL);
    for (unsigned i = 0; i < UNITS / EXTENT_UNITS; i++)
        allocator_add_extent(&t.a, UNIT_ABSENT);
    set_units((struct unit_range){0, provisioned_units}, UNIT_PROVISIONED);
}

static void end(void)
{
    allocator_check(&t.a);
    allocator_free(&t.a);
}

/* ---- the model ---- */

static bool is_free(uint32_t first, uint32_t n)
{
    static const uint8_t all_free[UNIT_BLOCKS];
    return memcmp(t.block + first, all_free, n) == 0;
}

static bool is_pinned(uint32_t slab)
{
    return t.pin.n > 0 && t.pin.slab[0] == slab;
}

static bool is_takeable(uint32_t place)
{
    return t.block[place] == FREE && t.unit[place / UNIT_BLOCKS] == UNIT_PROVISIONED &&
           !is_pinned(place / SLAB_BLOCKS);
}

static bool is_idle(uint32_t unit, bool spare_kept)
{
    bool idle = t.unit[unit] == UNIT_PROVISIONED && !t.young[unit] &&
                is_free(unit * UNIT_BLOCKS, UNIT_BLOCKS);
    for (uint32_t slab = unit * UNIT_SLABS; idle && slab < (unit + 1) * UNIT_SLABS; slab++)
        idle = !is_pinned(slab) && !(spare_kept && t.kept[slab]);
    return idle;
}

/* Returns a block in this state, or any block if there is none nearby. */
static uint32_t pick(enum block_model state)
{
    uint32_t from = draw(BLOCKS);
    const uint8_t *found = memchr(t.block + from, state, BLOCKS - from);
    found = found ? found : memchr(t.block, state, from);
    return found && draw(16) ? (uint32_t)(found - t.block) : from;
}

static void take(void)
{
    uint64_t place;
    uint32_t most = 1 + draw(20), n = allocator_take(&t.a, draw(ALLOCATOR_STREAMS), most, &place);
    assert_true(n <= most);
    for (uint32_t i = 0; n == 0 && i < BLOCKS; i++)
        assert(!is_takeable(i));
    for (uint32_t i = 0; i < n; i++) {
        assert_true(is_takeable((uint32_t)place + i));
        t.block[place + i] = MAPPED;
        t.kept[(place + i) / SLAB_BLOCKS] = false;
    }
}

static void release(void)
{
    uint32_t first = pick(MAPPED), n = draw(8) ? 1 + draw(8) : 300;
    for (uint32_t place = first; place < first + n && place < BLOCKS; place++) {
        assert_int_equal(allocator_release(&t.a, place), t.block[place] == MAPPED);
        t.block[place] = t.block[place] == MAPPED ? PENDING : t.block[place];
    }
}

static void take_slabs(void)
{
    uint32_t slab[4], n = 1 + draw(4), n_free = 0;
    if (!(draw(2) ? allocator_take_slabs : allocator_take_halves)(&t.a, n, slab)) {
        for (uint32_t i = 0; i < SLABS; i++)
            n_free +=
                is_takeable(i * SLAB_BLOCKS) && is_free(i * SLAB_BLOCKS, SLAB_BLOCKS) && !t.kept[i];
        assert_true(n_free < n + t.pin.n);
        return;
    }
    for (uint32_t i = 0; i < n; i++) {
        uint32_t first = slab[i] * SLAB_BLOCKS;
        assert_true(is_takeable(first) && is_free(first, SLAB_BLOCKS) && !t.kept[slab[i]]);
        memset(t.block + first, LOOSE, SLAB_BLOCKS);
        t.kept[slab[i]] = draw(2);
        if (t.kept[slab[i]])
            allocator_keep(&t.a, slab[i], SLAB_BLOCKS, &t.kept[slab[i]]);
    }
}

/* Write-back adopts some blocks of a slab, and then the rest is released. */
static void end_slab(void)
{
    uint32_t slab = pick(LOOSE) / SLAB_BLOCKS, adopted = draw(2) ? draw(1u << SLAB_BLOCKS) : 0;
    bool retire = draw(8) == 0;
    for (uint32_t i = 0, place = slab * SLAB_BLOCKS; i < SLAB_BLOCKS; i++, place++) {
        if (adopted >> i & 1)
            assert_int_equal(allocator_adopt(&t.a, place), t.block[place] == LOOSE);
        if (t.block[place] == LOOSE)
            t.block[place] = retire || adopted >> i & 1 ? MAPPED : PENDING;
    }
    allocator_release_slab(&t.a, slab, retire);
}

static void move_pin(void)
{
    if (t.pin.n > 0)
        allocator_unpin(&t.a, &t.pin);
    t.pin.n = draw(2);
    t.pin.slab[0] = draw(2) ? t.a.cursor[draw(FREE_KINDS)] % SLABS : pick(PENDING) / SLAB_BLOCKS;
    if (t.pin.n > 0)
        allocator_pin(&t.a, &t.pin);
}

static void check_range(struct unit_range r, uint32_t most)
{
    assert_true(r.n <= most);
    assert_true(r.n == 0 || r.first / EXTENT_UNITS == (r.first + r.n - 1) / EXTENT_UNITS);
}

static void provision(void)
{
    enum unit_state state = draw(2) ? UNIT_ABSENT : UNIT_UNCERTAIN;
    uint32_t most = 1 + draw(8);
    struct unit_range r = allocator_find_units(&t.a, state, most);
    const uint8_t *lowest = memchr(t.unit, state, UNITS);
    check_range(r, most);
    assert_ptr_equal(r.n > 0 ? t.unit + r.first : NULL, lowest);
    for (uint32_t i = 0; i < r.n; i++)
        assert_int_equal(t.unit[r.first + i], state);
    set_units(r, draw(4) ? UNIT_PROVISIONED : UNIT_UNCERTAIN);
}

static void return_units(void)
{
    bool spare_kept = draw(2);
    uint32_t most = 1 + draw(4);
    struct unit_range r = allocator_find_idle_units(&t.a, most, spare_kept);
    check_range(r, most);
    for (uint32_t unit = r.first; unit < UNITS; unit++)
        assert_int_equal(is_idle(unit, spare_kept), unit < r.first + r.n);
    set_units(r, UNIT_ABSENT);
}

static void compare_with_model(void)
{
    uint64_t used = 0, takeable = 0;
    allocator_check(&t.a);
    for (uint32_t place = 0; place < BLOCKS; place++) {
        const struct bitmap_page *p = &t.stored[place / ZONE_BLOCKS];
        bool stored = p->slab[place % ZONE_BLOCKS / SLAB_BLOCKS] >> place % SLAB_BLOCKS & 1;
        assert(stored == (t.block[place] == MAPPED));
        assert(allocator_is_mapped(&t.a, place) == stored);
        assert(allocator_is_loose(&t.a, place) == (t.block[place] == LOOSE));
        used += t.block[place] != FREE;
        takeable += is_takeable(place);
    }
    for (uint32_t slab = 0; slab < SLABS; slab++)
        assert(allocator_owner(&t.a, slab) == (t.kept[slab] ? &t.kept[slab] : NULL));
    assert_int_equal(allocator_used(&t.a), used);
    assert_in_range(allocator_available(&t.a), minus_u64(takeable, t.pin.n * SLAB_BLOCKS),
                    takeable);
}

static void write_header(void)
{
    for (uint32_t zone = 0; zone < ZONES; zone++)
        if (t.dirty[zone])
            allocator_fill_page(&t.a, zone, memset(&t.stored[zone], 0, BLOCK_SIZE));
    memset(t.dirty, 0, sizeof t.dirty);
    compare_with_model();
    allocator_promote(&t.a);
    memset(t.young, 0, sizeof t.young);
    for (uint32_t place = 0; place < BLOCKS; place++) {
        t.young[place / UNIT_BLOCKS] |= t.block[place] == PENDING;
        t.block[place] = t.block[place] == PENDING ? FREE : t.block[place];
    }
}

static void check_reload(void)
{
    struct allocator b;
    allocator_init(&b, EXTENT_UNITS, NULL, NULL);
    for (unsigned i = 0; i < UNITS / EXTENT_UNITS; i++)
        allocator_add_extent(&b, UNIT_UNCERTAIN);
    for (uint32_t zone = 0; zone < ZONES; zone++)
        assert_true(allocator_load_page(&b, zone, &t.stored[zone]));
    for (uint32_t place = 0; place < BLOCKS; place++)
        assert(allocator_is_mapped(&b, place) == (t.block[place] == MAPPED));
    allocator_check(&b);
    allocator_free(&b);
}

/* The runs differ in their amount of space, and alternate between filling and emptying it. */
TEST(it_behaves_like_the_model)
{
    static void (*const filling[])(void) = {take, take, take, take, take_slabs, end_slab};
    static void (*const emptying[])(void) = {take, release, release, take_slabs, end_slab};
    for (uint64_t seed = 1; seed <= 6; seed++) {
        begin(seed, seed % 2 ? 2 : UNITS - 8);
        if (seed % 2 == 0)
            t.a.cursor[FREE_SLABS] = ZONE_BLOCKS / SLAB_BLOCKS - 100;
        for (unsigned step = 0; step < 6000; step++) {
            if (step / 1500 % 2 == 0)
                filling[draw(ARRAY_LEN(filling))]();
            else
                emptying[draw(ARRAY_LEN(emptying))]();
            if (draw(20) == 0)
                move_pin();
            if (draw(seed % 3 ? 400 : 40) == 0)
                provision();
            if (draw(100) == 0)
                return_units();
            if (draw(200) == 0)
                write_header();
        }
        write_header();
        check_reload();
        end();
    }
}

/* ---- named cases ---- */

static uint64_t take_one(enum allocator_stream stream)
{
    uint64_t place;
    assert_int_equal(allocator_take(&t.a, stream, 1, &place), 1);
    return place;
}

TEST(holes_are_filled_first_only_when_they_waste_much)
{
    for (unsigned holes = 10; holes <= 20; holes += 10) {
        begin(1, 2);
        for (unsigned i = 0; i < UNIT_BLOCKS; i++)
            take_one(STREAM_RUNS);
        for (unsigned i = 0; i < holes; i++)
            assert_true(allocator_release(&t.a, 3 * i));
        allocator_promote(&t.a);
        assert_int_equal(take_one(STREAM_BLOCKS) < UNIT_BLOCKS, holes > UNIT_BLOCKS / 16);
        assert_true(take_one(STREAM_RUNS) >= UNIT_BLOCKS);
        end();
    }
}

TEST(a_kept_slab_is_reused_last)
{
    uint32_t slab[UNIT_SLABS];
    begin(1, 1);
    allocator_keep(&t.a, 0, SLAB_BLOCKS, &t);
    assert_false(allocator_take_slabs(&t.a, UNIT_SLABS, slab));
    for (unsigned i = 0; i < UNIT_BLOCKS - SLAB_BLOCKS; i++)
        assert_true(take_one(i % ALLOCATOR_STREAMS) >= SLAB_BLOCKS);
    assert_ptr_equal(allocator_owner(&t.a, 0), &t);
    assert_int_equal(take_one(STREAM_BLOCKS), 0);
    assert_null(allocator_owner(&t.a, 0));
    end();
}

TEST(invalid_places_are_refused)
{
    struct bitmap_page page = {0};
    begin(1, 0);
    page.slab[SLABS % ARRAY_LEN(page.slab)] = 1;
    assert_false(allocator_load_page(&t.a, ZONES - 1, &page));
    assert_false(allocator_load_page(&t.a, ZONES, &page));
    assert_false(allocator_adopt_slab(&t.a, SLABS));
    assert_true(allocator_adopt_slab(&t.a, SLABS - 1));
    assert_false(allocator_adopt_slab(&t.a, SLABS - 1));
    assert_false(allocator_release(&t.a, BLOCKS - 1));
    /* The slab number of this place would be valid if it were cut to 32 bits. */
    uint64_t far = (UINT64_C(1) << 32) * SLAB_BLOCKS + BLOCKS - 1;
    assert_false(allocator_adopt(&t.a, far));
    assert_true(allocator_adopt(&t.a, BLOCKS - 1));
    assert_false(allocator_release(&t.a, far));
    end();
}

/* All zones but the last share the memory of the first zone, which has no provisioned unit. A real
 * allocator for 64 TiB needs more than 2 GiB. */
TEST(places_at_64_tib_do_not_overflow)
{
    const uint32_t zone_units = ZONE_BLOCKS / UNIT_BLOCKS, n_zones = 1u << 19;
    struct allocator *a = &t.a;
    allocator_init(a, zone_units, on_dirty, NULL);
    allocator_add_extent(a, UNIT_ABSENT);
    a->zone = store_reserve(a->zone, &a->cap_zones, n_zones, sizeof(struct zone *));
    for (; a->n_zones < n_zones - 1; a->n_zones++, a->n_units += zone_units)
        a->zone[a->n_zones] = a->zone[0];
    allocator_add_extent(a, UNIT_UNCERTAIN);

    struct unit_range r = allocator_find_units(a, UNIT_UNCERTAIN, zone_units);
    allocator_set_units(a, r, UNIT_PROVISIONED);
    uint64_t place = take_one(STREAM_BLOCKS);
    assert_int_equal(place * BLOCK_SIZE, (UINT64_C(64) << 40) - 128 * MIB);
    assert_true(allocator_release(a, place));
    allocator_promote(a);
    assert_int_equal(allocator_find_idle_units(a, zone_units, true).n, zone_units - 1);
    allocator_promote(a);
    assert_int_equal(allocator_find_idle_units(a, zone_units, true).first, r.first);

    a->zone[1] = a->zone[n_zones - 1];
    a->n_zones = 2;
    allocator_free(a);
}
