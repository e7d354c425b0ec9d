/* SPDX-License-Identifier: Apache-2.0 */
/* The overlay, compared with arrays of pointers to which each change is applied at once. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/map/overlay.h"

#define LAST_CHUNK (GROUP_BLOCKS_MAX / CHUNK_BLOCKS - 1)

/* In ascending order. */
static const struct {
    uint32_t group_page;
    uint64_t number;
} chunks[] = {{0, 0}, {0, 255}, {0, 256}, {0, LAST_CHUNK}, {1, 0}, {GROUPS_MAX - 1, LAST_CHUNK}};
#define CHUNKS ARRAY_LEN(chunks)

static struct overlay overlay;
static struct arena *arena;
static uint64_t seed, slot;
static struct map_page written[CHUNKS]; /* The state without the overlay. */
static struct map_page expected[CHUNKS];

static unsigned draw(unsigned n)
{
    return (unsigned)random_below(&seed, n);
}

static int begin(void **state)
{
    overlay_init(&overlay);
    arena = arena_new(UINT64_MAX);
    return 0;
}

/* arena_free() asserts that the overlay has dropped all its references. */
static int end(void **state)
{
    overlay_free(&overlay);
    arena_free(arena);
    return 0;
}

static struct overlay_chunk *find(const struct overlay_generation *g, unsigned k)
{
    return overlay_find_chunk(g, chunks[k].group_page, chunks[k].number);
}

static void set_buffered(struct overlay_chunk *c, unsigned i, uint64_t birth)
{
    struct overlay_block b = {{.state = POINTER_DATA, .birth = birth, .place = birth % 2},
                              buf_alloc_must(arena, 2 * BLOCK_SIZE)};
    memcpy(b.buf->data + birth % 2 * BLOCK_SIZE, &birth, sizeof birth);
    overlay_set(&overlay, c, i, &b);
    buf_unref(b.buf);
}

static struct pointer resolve(const struct pointer *old, const struct overlay_chunk *c, unsigned i)
{
    struct overlay_state s = {.pointer = *old};
    overlay_resolve(c, i, VIEW_HEAD, NULL, &s);
    return s.pointer;
}

static void change_at_random(void)
{
    static const uint8_t states[] = {POINTER_DATA, POINTER_DATA,    POINTER_HOLE, POINTER_ZERO,
                                     POINTER_ZERO, POINTER_UNKNOWN, POINTER_LOST};
    unsigned k = draw(CHUNKS), first = draw(40), n = 1 + draw(20);
    struct overlay_chunk *c = overlay_change(&overlay, chunks[k].group_page, chunks[k].number);
    struct pointer to = {.state = states[draw(ARRAY_LEN(states))], .birth = ++slot};
    if (draw(6) == 0)
        first = 0, n = CHUNK_BLOCKS;
    bool singly = to.state == POINTER_DATA, buffered = draw(2);
    if (!singly)
        overlay_set_range(&overlay, c, first, n, &to);
    for (unsigned i = first; i < first + n; i++) {
        struct pointer *p = &expected[k].pointer[i];
        if (to.state == POINTER_DATA && buffered)
            set_buffered(c, i, slot);
        else if (to.state == POINTER_DATA)
            overlay_set(&overlay, c, i, &(struct overlay_block){.pointer = to});
        p->state = to.state == POINTER_ZERO && !pointer_has_place(p) ? POINTER_HOLE : to.state;
        p->birth = slot;
    }
}

static void merge_into(struct map_page *page, const struct overlay_chunk *c)
{
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        const struct overlay_block *change = overlay_get(c, i);
        if (!change)
            continue;
        page->pointer[i] = resolve(&page->pointer[i], c, i);
        uint64_t birth = change->pointer.birth;
        assert(birth <= c->changed_at);
        assert(!change->buf || page->pointer[i].state == POINTER_ZERO ||
               memcmp(overlay_data(change), &birth, sizeof birth) == 0);
    }
}

static void compare(void)
{
    for (unsigned k = 0; k < CHUNKS; k++) {
        struct map_page page = written[k];
        merge_into(&page, find(&overlay.frozen, k));
        merge_into(&page, find(&overlay.active, k));
        for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
            const struct pointer *got = &page.pointer[i], *want = &expected[k].pointer[i];
            assert(got->birth == want->birth);
            assert(got->state == want->state);
        }
    }
    assert_true(overlay_bytes(&overlay) >= arena_used_bytes(arena) / 2);
    assert_true(overlay.peak_bytes >= overlay_bytes(&overlay));
}

/* Returns the blocks that write-back takes in the worst case. */
static uint64_t write_back(struct overlay_region *r, unsigned k)
{
    const struct overlay_chunk *c = find(&overlay.frozen, k);
    const struct pointer *p = written[k].pointer;
    uint64_t taken = 0;
    bool leaf = false;
    merge_into(&written[k], c);
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        taken += overlay_get(c, i) && overlay_get(c, i)->buf;
        leaf |= pointer_has_place(&p[i]) || !pointer_equal(&p[i], p);
    }
    overlay_remove_frozen(&overlay, r, chunks[k].number % REGION_CHUNKS);
    return taken + leaf;
}

static void checkpoint_with_changes(void)
{
    uint32_t n, next = 0;
    struct overlay_region **region = overlay_freeze(&overlay, &n);
    uint64_t need = overlay.frozen.need, taken = n;
    assert_int_equal(overlay.active.bytes + overlay.active.need, 0);
    for (unsigned k = 0; k < CHUNKS; k++) {
        if (!find(&overlay.frozen, k))
            continue;
        struct overlay_region *r = region[next];
        assert_int_equal(r->group_page, chunks[k].group_page);
        assert_int_equal(r->number, chunks[k].number / REGION_CHUNKS);
        next += bits_count(r->changed, REGION_CHUNKS) == 1;
        change_at_random();
        taken += write_back(r, k);
        compare();
    }
    assert_int_equal(next, n);
    assert_in_range(need, taken, taken + CHUNKS);
    overlay_end_frozen(&overlay);
    free(region);
}

TEST(it_behaves_like_the_model)
{
    for (unsigned step = 0; step < 2000; step++) {
        change_at_random();
        compare();
        if (draw(20) == 0)
            checkpoint_with_changes();
    }
}

EACH_TEST(WITH(begin, end));
