/* SPDX-License-Identifier: Apache-2.0 */
/* Write-back and its batches. The tests change the overlay, write it back, and compare the tree on
 * the disk with a model. The data of a block consists of its birth and its address. */
#include "tests/lib/store/module_rig.h"

#include "base/util/crc32c.h"
#include "replica/store/write/write_back.h"

#define CHUNKS (3 * REGION_CHUNKS)
#define PLACES (32 * UNIT_BLOCKS)

static struct rig rig;
static struct map map;
static struct overlay overlay;
static struct write_back write_back;
static struct throttle_input input;

static struct {
    struct map_page *chunk[CHUNKS]; /* The states and births, or NULL. */
    uint64_t slot;
    uint32_t slab[256], n_slabs; /* Of the large writes in the overlay. */
    /* As of the last audit. */
    bool reachable[PLACES], is_page[PLACES];
    uint64_t pages, data_blocks;
    unsigned n_rotten;
    uint32_t most_in_flight;
} model;

static void on_dirty(void *user, uint32_t page)
{
}

static void on_rotten(void *user, uint32_t group_page, uint64_t chunk)
{
    model.n_rotten++;
}

/* No write may touch a page of the previous checkpoint's map. */
static void on_io(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    uint64_t first = d == rig_disk_of(&rig, 0) ? 0 : PLACES / 2;
    for (uint64_t at = io->off; io->kind == SIM_WRITE && at < io->off + io->len; at += BLOCK_SIZE)
        assert_false(model.is_page[first + at / BLOCK_SIZE]);
    model.most_in_flight = (uint32_t)max_u64(model.most_in_flight, write_back.in_flight);
}

static void on_stop(struct rig *r)
{
    write_back_free(&write_back);
    overlay_free(&overlay);
    map_free(&map);
}

static void begin_unprovisioned(uint64_t seed)
{
    rig_init(&rig, &(struct rig_config){.seed = seed, .extent_mib = 16, .capacity_mib = 32});
    rig.env.options.map_cache_bytes = seed % 2 ? 0 : MIB;
    rig.on_stop = on_stop;
    map_init(&map, &rig.env, &rig.extents, &rig.prober, &rig.sb.meta,
             &(struct map_callbacks){.on_dirty = on_dirty, .on_rotten = on_rotten});
    overlay_init(&overlay);
    write_back_init(&write_back, &rig.env, &overlay, &map, &rig.extents);
    sim_dir_set_hook(rig.dir, on_io, NULL);
    input = (struct throttle_input){0};
}

static int begin(void **state)
{
    begin_unprovisioned(1);
    rig_provision(&rig);
    return 0;
}

static int end(void **state)
{
    rig_free(&rig);
    for (unsigned i = 0; i < CHUNKS; i++)
        free(model.chunk[i]);
    memset(&model, 0, sizeof model);
    return 0;
}

/* ---- changes ---- */

static struct overlay_chunk *change(uint64_t chunk)
{
    assert_non_null(map_make_region(&map, 0, chunk / REGION_CHUNKS));
    if (!model.chunk[chunk])
        model.chunk[chunk] = calloc_must(1, sizeof(struct map_page));
    struct overlay_chunk *c = overlay_change(&overlay, 0, chunk);
    c->essential = true;
    return c;
}

/* Returns the pointer to a new version of the block, without a place. */
static struct pointer make_data(uint64_t chunk, unsigned i, void *to)
{
    const uint64_t words[] = {model.slot, chunk * CHUNK_BLOCKS + i};
    memcpy(memset(to, 0, BLOCK_SIZE), words, sizeof words);
    return model.chunk[chunk]->pointer[i] = (struct pointer){
               .state = POINTER_DATA, .birth = model.slot, .crc = crc32c(to, BLOCK_SIZE)};
}

static void write_blocks(uint64_t chunk, unsigned first, unsigned n)
{
    struct overlay_chunk *c = change(chunk);
    model.slot++;
    for (unsigned i = first; i < first + n; i++) {
        struct buf *buf = buf_alloc_must(rig.env.reactor->arena, BLOCK_SIZE);
        overlay_set(&overlay, c, i, &(struct overlay_block){make_data(chunk, i, buf->data), buf});
        buf_unref(buf);
    }
}

static void write_large(uint64_t chunk, unsigned first, unsigned n)
{
    uint8_t data[BLOCK_SIZE];
    struct overlay_chunk *c = change(chunk);
    uint32_t *slab = &model.slab[model.n_slabs++];
    assert_true(allocator_take_slabs(&rig.allocator, 1, slab));
    model.slot++;
    for (unsigned k = 0; k < n; k++) {
        struct overlay_block b = {.pointer = make_data(chunk, first + k, data)};
        uint64_t place = b.pointer.place = (uint64_t)*slab * SLAB_BLOCKS + k;
        sim_disk_poke(rig_disk_of(&rig, place), extents_offset(&rig.extents, place), data,
                      BLOCK_SIZE);
        overlay_set(&overlay, c, first + k, &b);
    }
}

static void set_range(uint64_t chunk, unsigned first, unsigned n, enum pointer_state state)
{
    struct pointer to = {.state = state, .birth = state == POINTER_NEVER ? 0 : ++model.slot};
    overlay_set_range(&overlay, change(chunk), first, n, &to);
    for (unsigned i = first; i < first + n; i++) {
        struct pointer *p = &model.chunk[chunk]->pointer[i];
        to.state = state == POINTER_ZERO && !pointer_has_place(p) ? POINTER_HOLE : state;
        *p = to;
    }
}

/* ---- the audit ---- */

static const void *reach(const struct pointer *p, bool is_page)
{
    const void *bytes = rig_block(&rig, p->place);
    assert(allocator_is_mapped(&rig.allocator, p->place) && !model.reachable[p->place]);
    assert(p->state == POINTER_ZERO || crc32c(bytes, BLOCK_SIZE) == p->crc);
    model.reachable[p->place] = true;
    model.is_page[p->place] = is_page;
    *(is_page ? &model.pages : &model.data_blocks) += 1;
    return bytes;
}

static void audit_chunk(uint64_t chunk, const struct pointer *head)
{
    const struct map_page *leaf = head->state == POINTER_DATA ? reach(head, true) : NULL;
    uint64_t newest = 0;
    bool needs_leaf = false;
    assert(model.chunk[chunk] || head->state == POINTER_NEVER);
    for (unsigned i = 0; i < CHUNK_BLOCKS && model.chunk[chunk]; i++) {
        const struct pointer *got = leaf ? &leaf->pointer[i] : head,
                             *want = &model.chunk[chunk]->pointer[i];
        assert(got->birth == want->birth && got->crc == want->crc);
        assert(got->state == want->state);
        if (pointer_has_place(got))
            reach(got, false);
        newest = max_u64(newest, got->birth);
        needs_leaf |= pointer_has_place(got) || (leaf && !pointer_equal(got, leaf->pointer));
    }
    assert(head->birth == newest && needs_leaf == (leaf != NULL));
}

static void audit(void)
{
    static const struct map_page nothing;
    memset(model.reachable, 0, sizeof model.reachable);
    memset(model.is_page, 0, sizeof model.is_page);
    model.pages = model.data_blocks = 0;
    for (uint32_t number = 0; number < CHUNKS / REGION_CHUNKS; number++) {
        const struct region_row *row = &map_make_region(&map, 0, number)->row;
        bool present = bits_any(row->present, REGION_CHUNKS);
        assert_int_equal(row->heads.state, present ? POINTER_DATA : POINTER_NEVER);
        const struct map_page *heads = present ? reach(&row->heads, true) : &nothing;
        for (unsigned i = 0; i < REGION_CHUNKS; i++) {
            assert(bit_get(row->present, i) == (heads->pointer[i].state != POINTER_NEVER));
            assert(heads->pointer[i].birth <= min_u64(row->heads.birth, row->changed_at));
            audit_chunk(number * REGION_CHUNKS + i, &heads->pointer[i]);
        }
    }
    assert_int_equal(map.group[0].used_blocks, model.data_blocks);
    assert_int_equal(allocator_used(&rig.allocator),
                     model.pages + model.data_blocks + write_back.batch.retired_blocks);
    assert_true(list_empty(&map.cache.pinned));
    allocator_check(&rig.allocator);
}

/* ---- running ---- */

static bool advance(void)
{
    return rig.env.dead || write_back_advance(&write_back, &input);
}

static void finish(void)
{
    RIG_KICKS_UNTIL(&rig, advance());
    if (rig.env.dead)
        return;
    while (model.n_slabs > 0)
        allocator_release_slab(&rig.allocator, model.slab[--model.n_slabs], false);
    overlay_end_frozen(&overlay);
}

/* Returns the number of blocks that write-back has taken. */
static uint64_t run(void)
{
    uint64_t need = overlay.active.need, available = allocator_available(&rig.allocator);
    uint64_t retired = write_back.batch.retired_blocks;
    write_back_begin(&write_back);
    finish();
    uint64_t taken = available - allocator_available(&rig.allocator);
    assert_true(taken <= need + write_back.batch.retired_blocks - retired); /* N6 */
    allocator_promote(&rig.allocator);
    memset(model.is_page, 0, sizeof model.is_page); /* The old pages are free now. */
    return taken;
}

static uint64_t run_and_audit(void)
{
    uint64_t taken = run();
    assert_int_equal(rig.fatal, 0);
    audit();
    return taken;
}

static struct pointer pointer_in(const struct pointer *page, unsigned i)
{
    assert_int_equal(page->state, POINTER_DATA);
    return ((const struct map_page *)rig_block(&rig, page->place))->pointer[i];
}

/* These functions look at region 0. */
static struct pointer head_of(unsigned chunk)
{
    return pointer_in(&map_find_region(&map, 0, 0)->row.heads, chunk);
}

static uint64_t place_of(unsigned chunk, unsigned i)
{
    struct pointer head = head_of(chunk);
    return pointer_in(&head, i).place;
}

/* ---- the tests ---- */

static void change_at_random(void)
{
    static const uint8_t states[] = {POINTER_HOLE, POINTER_HOLE, POINTER_ZERO, POINTER_UNKNOWN};
    uint64_t chunk = REGION_CHUNKS - 50 + rig_random(&rig, rig_random(&rig, 2) ? 4 : 150);
    unsigned first = (unsigned)rig_random(&rig, 40), n = 1 + (unsigned)rig_random(&rig, 16);
    uint64_t action = rig_random(&rig, 10);
    if (action < 4)
        write_blocks(chunk, first, action ? 1 + n / 4 : 2 * n);
    else if (action < 5)
        write_large(chunk, first, n);
    else if (action < 7)
        set_range(chunk, first, n, states[rig_random(&rig, 4)]);
    else if (action < 9)
        set_range(chunk, 0, CHUNK_BLOCKS, action == 7 ? states[n % 4] : POINTER_NEVER);
    else
        overlay_set_rewrite(&overlay, change(chunk));
}

/* Gentle write-back has small batches, so a region is spread over several. */
TEST(the_disk_follows_the_model, WITH(NULL, NULL))
{
    for (uint64_t seed = 1; seed <= 4; seed++) {
        begin_unprovisioned(seed);
        rig_provision(&rig);
        for (unsigned round = 0; round < 20; round++) {
            for (uint64_t n = rig_random(&rig, rig_random(&rig, 2) ? 500 : 20); n > 0; n--)
                change_at_random();
            input.gentle = rig_random(&rig, 2);
            sim_disk_fail(rig_disk_of(&rig, rig_random(&rig, PLACES)), SIM_WRITE,
                          (uint32_t)rig_random(&rig, 30), seed > 2, EIO);
            run_and_audit();
        }
        assert_int_equal(write_back.batch.retired_blocks > 0, seed > 2);
        end(state);
    }
}

TEST(scattered_blocks_are_packed_into_few_writes)
{
    for (unsigned chunk = 0; chunk < CHUNKS; chunk++)
        write_blocks(chunk, chunk % 200, 1);
    assert_int_equal(run_and_audit(), 2 * CHUNKS + 3);
    assert_true(rig_count(&rig, SIM_WRITE) < 2 * CHUNKS / 64);
    assert_int_equal(write_back.written_bytes, CHUNKS * BLOCK_SIZE);
    assert_int_equal(write_back.map_bytes, (CHUNKS + 3) * BLOCK_SIZE);
}

TEST(a_region_in_several_batches_takes_one_page_of_heads)
{
    for (unsigned chunk = 0; chunk < REGION_CHUNKS; chunk++)
        write_blocks(chunk, 0, 1);
    input.gentle = true;
    assert_int_equal(run_and_audit(), 2 * REGION_CHUNKS + 1);
    assert_true(write_back.map_bytes > (REGION_CHUNKS + 1) * BLOCK_SIZE);
}

TEST(overwritten_and_zeroed_blocks_keep_their_places)
{
    write_blocks(0, 0, CHUNK_BLOCKS);
    run_and_audit();
    uint64_t place = place_of(0, 7);
    assert_int_equal(place_of(0, 200), place + 193);
    allocator_keep(&rig.allocator, (uint32_t)(place / SLAB_BLOCKS), SLAB_BLOCKS, &model);
    set_range(0, 0, CHUNK_BLOCKS, POINTER_ZERO);
    assert_int_equal(run_and_audit(), 2);
    assert_int_equal(model.data_blocks, CHUNK_BLOCKS);
    write_blocks(0, 0, CHUNK_BLOCKS);
    assert_int_equal(run_and_audit(), 2);
    assert_int_equal(place_of(0, 7), place);
    assert_null(allocator_owner(&rig.allocator, (uint32_t)(place / SLAB_BLOCKS)));
}

TEST(a_trim_frees_everything_but_the_heads)
{
    write_blocks(0, 0, 100);
    write_large(1, 3, 10);
    run_and_audit();
    for (unsigned erase = 0; erase < 2; erase++) {
        for (unsigned chunk = 0; chunk < 2; chunk++)
            set_range(chunk, 0, CHUNK_BLOCKS, erase ? POINTER_NEVER : POINTER_HOLE);
        assert_int_equal(run_and_audit(), !erase);
        assert_int_equal(allocator_used(&rig.allocator), !erase);
    }
}

TEST(a_partial_trim_of_holes_takes_no_space)
{
    set_range(0, 0, CHUNK_BLOCKS, POINTER_HOLE);
    run_and_audit();
    for (unsigned chunk = 0; chunk < 2; chunk++)
        overlay_set_range(&overlay, overlay_change(&overlay, 0, chunk), 5, 5,
                          &(struct pointer){.state = POINTER_HOLE, .birth = 9});
    assert_int_equal(run_and_audit(), 0);
}

TEST(a_settled_chunk_is_no_longer_stale)
{
    struct region *r = map_make_region(&map, 0, 0);
    for (unsigned chunk = 0; chunk < 3; chunk++)
        map_set_stale(&map, r, chunk, true);
    write_blocks(0, 0, 1);
    write_blocks(1, 0, 1);
    change(1)->settled = change(2)->settled = true;
    map.group[0].settled_chunks = 2;
    run_and_audit();
    assert_int_equal(r->row.stale[0], 1);
    assert_true(map.group[0].stale_chunks == 1 && map.group[0].settled_chunks == 0);
}

TEST(a_rotten_page_is_replaced_and_counted)
{
    write_blocks(0, 0, 10);
    write_blocks(1, 0, 10);
    run_and_audit();
    for (unsigned level = 1; level <= 2; level++) {
        rig_flip(&rig,
                 level == 1 ? head_of(0).place : map_find_region(&map, 0, 0)->row.heads.place);
        write_blocks(0, 3, 1);
        run();
        struct pointer head = head_of(0);
        assert_int_equal(write_back.batch.replaced_pages, level);
        assert_int_equal(pointer_in(&head, 2).state, POINTER_UNKNOWN);
        assert_int_equal(pointer_in(&head, 3).birth, model.slot);
        assert_int_equal(head_of(1).state, level == 1 ? POINTER_DATA : POINTER_UNKNOWN);
        assert_int_equal(head_of(2).state, POINTER_NEVER);
    }
    assert_int_equal(model.n_rotten, 1 + 2);
}

/* The substitute of a rotten page has a higher birth than the fact, which thus changes nothing. */
TEST(a_rotten_page_does_not_outlast_an_older_fact)
{
    write_blocks(0, 0, 10);
    write_blocks(0, 20, 1);
    run_and_audit();
    for (unsigned level = 1; level <= 2; level++) {
        struct overlay_block outdated = {.pointer = {.state = POINTER_UNKNOWN, .birth = 1}};
        rig_flip(&rig,
                 level == 1 ? head_of(0).place : map_find_region(&map, 0, 0)->row.heads.place);
        overlay_add_fact(&overlay, change(0), 3, &outdated, 1);
        run();
        assert_int_equal(head_of(0).state, POINTER_UNKNOWN);
        assert_int_equal(write_back.batch.replaced_pages, level);
    }
}

TEST(a_block_leaves_a_place_that_cannot_be_written)
{
    write_blocks(0, 0, 1);
    run_and_audit();
    uint64_t place = place_of(0, 0);
    sim_disk_refuse(rig_disk_of(&rig, place), extents_offset(&rig.extents, place), BLOCK_SIZE);
    write_blocks(0, 0, 1);
    run_and_audit();
    assert_int_not_equal(place_of(0, 0), place);
    assert_true(write_back.batch.retired_blocks == 1 && allocator_is_mapped(&rig.allocator, place));
}

TEST(a_disk_that_writes_nothing_is_fatal)
{
    sim_disk_fail(rig_disk_of(&rig, 0), SIM_WRITE, 0, UINT32_MAX, EIO);
    write_blocks(0, 0, 1);
    run();
    assert_int_equal(rig.fatal, -EIO);
    assert_non_null(overlay_find_chunk(&overlay.frozen, 0, 0));
}

TEST(nothing_is_written_without_free_blocks)
{
    uint64_t place;
    while (allocator_available(&rig.allocator) > 2)
        assert_int_equal(allocator_take(&rig.allocator, STREAM_RUNS, 1, &place), 1);
    write_blocks(0, 0, 1);
    run();
    assert_int_equal(rig.fatal, -ENOSPC);
    assert_int_equal(rig_count(&rig, SIM_WRITE), 0);
}

TEST(nothing_is_written_if_the_bitmap_contradicts_the_overlay)
{
    write_large(0, 0, 4);
    allocator_release_slab(&rig.allocator, model.slab[0], false);
    run();
    assert_int_equal(rig.fatal, -EBADMSG);
    assert_int_equal(rig_count(&rig, SIM_WRITE), 0);
}

static void assert_waits(void)
{
    do
        assert_false(advance());
    while (rig_await_kick(&rig, NS_PER_S));
}

TEST(it_waits_until_blocks_are_provisioned, WITH(NULL, end))
{
    begin_unprovisioned(1);
    write_blocks(0, 0, 1);
    write_back_begin(&write_back);
    assert_waits();
    rig_provision(&rig);
    finish();
    audit();
}

TEST(a_pinned_slab_is_not_overwritten)
{
    write_blocks(0, 0, 2 * SLAB_BLOCKS);
    run_and_audit();
    uint64_t place = place_of(0, SLAB_BLOCKS);
    struct slab_pin pin = {.n = 1, .slab = {(uint32_t)(place / SLAB_BLOCKS)}};
    allocator_pin(&rig.allocator, &pin);
    write_blocks(0, 0, 2 * SLAB_BLOCKS);
    write_back_begin(&write_back);
    assert_waits();
    assert_int_equal(*(const uint64_t *)rig_block(&rig, place), 1);
    assert_non_null(overlay_find_chunk(&overlay.frozen, 0, 0));
    allocator_unpin(&rig.allocator, &pin);
    finish();
    allocator_promote(&rig.allocator);
    audit();
}

TEST(gentle_write_back_is_slow_and_has_no_queue)
{
    for (unsigned gentle = 0; gentle < 2; gentle++) {
        for (unsigned chunk = 0; chunk < 8; chunk++)
            write_blocks(chunk, 0, CHUNK_BLOCKS);
        uint64_t began = sim_now(rig.world);
        input.gentle = gentle;
        model.most_in_flight = 0;
        run_and_audit();
        uint64_t ms = (sim_now(rig.world) - began) / NS_PER_MS;
        assert_in_range(ms, gentle ? 900 : 0, gentle ? 1100 : 10);
        assert_int_equal(model.most_in_flight, gentle ? 1 : rig.options.write_back_depth);
    }
}

EACH_TEST(WITH(begin, end));
