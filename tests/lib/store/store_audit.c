/* SPDX-License-Identifier: Apache-2.0 */
/* The audit of a store's disks. It shares only format.h with the store, so that a bug in the store
 * cannot hide itself. See t_audit_problem() in store_harness.h. */
#include "base/util/must.h"
#include "tests/lib/store/store_harness.h"

#include <inttypes.h>

struct audit {
    struct store_test *t;
    struct t_audit *result;
    jmp_buf failed;
    struct superblock sb;
    uint64_t n_places;
    uint64_t *reached;         /* One bit for each place. */
    struct group_page **group; /* Indexed by the page. NULL if it is absent. */
    struct hash regions;       /* The regions that have a row. */
    /* The current row. The model is NULL if the group has none. */
    const struct region_row *row;
    const struct group_page *page;
    struct t_group *model;
    uint32_t used_blocks, all_blocks;
    /* The model's snapshots as of the page, and as of its last commit. */
    uint64_t snapshot[SNAPSHOTS_MAX], lasting[SNAPSHOTS_MAX];
    uint32_t n_snapshots, n_lasting;
    /* The current chunk. The last version is the head. */
    uint64_t chunk;
    uint32_t n_versions;
    uint64_t until[PAGE_POINTERS + 1];
    struct map_page *version;
};

static PRINTF_LIKE(2, 3) _Noreturn void refuse(struct audit *a, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    vsnprintf(a->result->problem, sizeof a->result->problem, fmt, args);
    va_end(args);
    longjmp(a->failed, 1);
}

#define REQUIRE(a, condition, ...)  \
    do {                            \
        if (!(condition))           \
            refuse(a, __VA_ARGS__); \
    } while (0)

static bool is_zero(const void *bytes, size_t n)
{
    const uint8_t *p = bytes;
    return p[0] == 0 && memcmp(p, p + 1, n - 1) == 0;
}

/* ---- finding pages ---- */

/* The superblock and the checkpoint header have their CRC at the same offset. */
static bool is_sealed(const void *page, uint64_t magic)
{
    struct root copy;
    memcpy(&copy, page, sizeof copy);
    uint32_t crc = copy.crc;
    copy.crc = 0;
    return copy.magic == magic && copy.version == DISK_VERSION && crc32c(&copy, sizeof copy) == crc;
}

static void read_superblock(struct store_test *t, struct superblock *ret)
{
    ret->generation = 0;
    for (unsigned i = 0; i < SUPERBLOCK_COPIES; i++) {
        struct superblock copy;
        sim_disk_peek(t->superblock, i * SUPERBLOCK_STRIDE, &copy, sizeof copy);
        if (is_sealed(&copy, SUPERBLOCK_MAGIC) && copy.generation > ret->generation)
            *ret = copy;
    }
    assert_true(ret->generation > 0);
}

static void read_header(struct store_test *t, struct root *ret)
{
    ret->checkpoint = 0;
    for (unsigned i = 0; i < 2; i++) {
        struct root r;
        sim_disk_peek(t->meta, i * BLOCK_SIZE, &r, sizeof r);
        if (is_sealed(&r, CHECKPOINT_HEADER_MAGIC) && r.checkpoint % 2 == i &&
            r.checkpoint > ret->checkpoint)
            *ret = r;
    }
    assert_true(ret->checkpoint > 0);
}

uint64_t t_find_meta_page(struct store_test *t, uint32_t page)
{
    struct root header;
    struct index_page p;
    uint32_t i = page / INDEX_ENTRIES, k = page % INDEX_ENTRIES;
    read_header(t, &header);
    if (!bit_get(header.index.present, i))
        return 0;
    sim_disk_peek(t->meta, meta_index_offset(i, bit_get(header.index.place, i)), &p, sizeof p);
    return bit_get(p.index.present, k)
               ? meta_page_offset(&t->geometry, page, bit_get(p.index.place, k))
               : 0;
}

struct sim_disk *t_extent(struct store_test *t, uint32_t number)
{
    char name[32];
    snprintf(name, sizeof name, "extents/%05u", number);
    return sim_dir_find(t->dir, name);
}

struct sim_disk *t_find_place(struct store_test *t, uint64_t place, uint64_t *ret_off)
{
    *ret_off = place * BLOCK_SIZE % t->extent_bytes;
    return t_extent(t, (uint32_t)(place * BLOCK_SIZE / t->extent_bytes));
}

static bool belongs_to(struct store_test *t, const struct region_row *row, const struct t_group *g)
{
    struct group_page p;
    sim_disk_peek(t->meta, t_find_meta_page(t, row->group_page), &p, sizeof p);
    return p.group == g->id && p.size_blocks == g->size_blocks;
}

struct sim_disk *t_find_heads(struct store_test *t, unsigned g, uint64_t block, uint64_t *ret_off)
{
    for (uint32_t i = 0; i < t->geometry.region_pages; i++) {
        struct regions_page p;
        uint64_t off = t_find_meta_page(t, meta_regions_page0(&t->geometry) + i);
        if (off == 0)
            continue;
        sim_disk_peek(t->meta, off, &p, sizeof p);
        for (const struct region_row *row = p.row; row < p.row + ROWS_PER_PAGE; row++)
            if (row->heads.state == POINTER_DATA && row->region == block / REGION_BLOCKS &&
                belongs_to(t, row, &t->group[g]))
                return t_find_place(t, row->heads.place, ret_off);
    }
    return NULL;
}

/* Follows pointer i of the map page at *off. */
static struct sim_disk *follow(struct store_test *t, struct sim_disk *d, unsigned i, uint64_t *off)
{
    struct pointer p = {0};
    if (d)
        sim_disk_peek(d, *off + i * sizeof p, &p, sizeof p);
    return pointer_has_place(&p) ? t_find_place(t, p.place, off) : NULL;
}

struct sim_disk *t_find_leaf(struct store_test *t, unsigned g, uint64_t block, uint64_t *ret_off)
{
    unsigned chunk = block / CHUNK_BLOCKS % REGION_CHUNKS;
    return follow(t, t_find_heads(t, g, block, ret_off), chunk, ret_off);
}

struct sim_disk *t_find_data(struct store_test *t, unsigned g, uint64_t block, uint64_t *ret_off)
{
    return follow(t, t_find_leaf(t, g, block, ret_off), block % CHUNK_BLOCKS, ret_off);
}

/* ---- the map ---- */

static const uint8_t *read_place(struct audit *a, uint64_t place)
{
    uint64_t off;
    struct sim_disk *d = t_find_place(a->t, place, &off);
    return sim_disk_page(d, off, false);
}

/* Checks the pointer's fields, and records that its place is in use. */
static void claim(struct audit *a, const struct pointer *p)
{
    uint64_t place = p->place;
    REQUIRE(a, p->state <= POINTER_UNKNOWN, "a pointer has an unknown state");
    REQUIRE(a,
            (place == 0 || pointer_has_place(p)) && (p->crc == 0 || p->state == POINTER_DATA) &&
                (p->birth == 0 || p->state != POINTER_NEVER),
            "a pointer of state %d has a field that is not zero", (int)p->state);
    if (!pointer_has_place(p))
        return;
    REQUIRE(a, place < a->n_places, "place %" PRIu64 " is beyond the last extent", place);
    REQUIRE(a, !bit_get(a->reached, place), "N5: place %" PRIu64 " is used twice", place);
    bit_set(a->reached, place);
    a->result->reachable++;
}

/* Returns the page's highest birth. */
static uint64_t read_page(struct audit *a, const struct pointer *p, struct map_page *ret)
{
    uint64_t birth = 0;
    memcpy(ret, read_place(a, p->place), sizeof *ret);
    REQUIRE(a, crc32c(ret, sizeof *ret) == p->crc,
            "the map page at place %" PRIu64 " has a wrong checksum", (uint64_t)p->place);
    for (unsigned i = 0; i < PAGE_POINTERS; i++)
        birth = max_u64(birth, ret->pointer[i].birth);
    return birth;
}

static void read_map_page(struct audit *a, const struct pointer *p, struct map_page *ret)
{
    REQUIRE(a, p->birth == read_page(a, p, ret),
            "N2: a pointer to a page lacks the page's highest birth");
}

static bool covers(const struct t_group *g, uint64_t slot, uint64_t block)
{
    const struct t_spec *s = &g->spec[g->log[slot]];
    return block >= s->block && block - s->block < s->nblocks;
}

/* An unfinished checkpoint may have overwritten a block in place. */
static bool may_be_overwritten(const struct audit *a, uint64_t block)
{
    if (!a->model || a->model->dropped)
        return true;
    for (uint64_t slot = a->page->applied.slot + 1; slot <= a->model->committed; slot++)
        if (covers(a->model, slot, block))
            return true;
    return false;
}

static void compare_with_model(struct audit *a, uint64_t block, const struct pointer *p,
                               struct t_block b, uint64_t slot)
{
    static uint8_t want[BLOCK_SIZE];
    uint64_t birth = p->birth;
    /* An entry after b.birth that covers the block is a TRIM or ZERO that the store may ignore. */
    REQUIRE(a,
            birth == b.birth || (birth > b.birth && birth <= slot && !a->model->clone &&
                                 covers(a->model, birth, block)),
            "N2: block %" PRIu64 " has the birth %" PRIu64 " instead of %" PRIu64, block, birth,
            b.birth);
    if (b.content)
        t_pattern(b.content, want);
    REQUIRE(a,
            b.content ? p->state == POINTER_DATA && p->crc == crc32c(want, BLOCK_SIZE)
                      : pointer_reads_zero(p),
            "block %" PRIu64 " differs from the model", block);
}

static bool is_lasting(const struct audit *a, uint64_t view)
{
    for (uint32_t i = 0; i < a->n_lasting; i++)
        if (a->lasting[i] == view)
            return true;
    return false;
}

/* `want` is NULL if there is no model. N4: the blocks of a snapshot are never overwritten. */
static void audit_view(struct audit *a, uint64_t view, const struct t_chunk *want, bool stale)
{
    uint32_t k = 0;
    while (a->until[k] < view)
        k++;
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        const struct pointer *p = &a->version[k].pointer[i];
        uint64_t block = a->chunk * CHUNK_BLOCKS + i;
        if (p->state == POINTER_UNKNOWN || p->state == POINTER_LOST) {
            a->result->bad_blocks += !stale;
            continue;
        }
        if (stale && p->birth <= a->page->resync_start)
            continue;
        if (want)
            compare_with_model(a, block, p, want->block[i], min_u64(view, a->page->applied.slot));
        REQUIRE(a,
                p->state != POINTER_DATA || crc32c(read_place(a, p->place), BLOCK_SIZE) == p->crc ||
                    (!is_lasting(a, view) && may_be_overwritten(a, block)),
                "the data of block %" PRIu64 " has a wrong checksum", block);
    }
}

static void audit_views(struct audit *a, bool stale)
{
    static const struct t_chunk never;
    struct t_chunk want;
    for (uint32_t i = 0; i < a->n_snapshots; i++) {
        t_model_chunk(a->model, a->chunk, a->snapshot[i], &want);
        audit_view(a, a->snapshot[i], &want, stale);
    }
    const struct t_chunk *head = a->model ? hash_get(&a->model->chunks, a->chunk) : NULL;
    audit_view(a, VIEW_HEAD, a->model && !head ? &never : head, stale);
}

static void add_version(struct audit *a, const struct version *v)
{
    struct map_page *leaf = &a->version[a->n_versions];
    uint64_t after = a->n_versions > 0 ? a->until[a->n_versions - 1] : 0;
    bool seen = v->until == VIEW_HEAD || !a->model;
    for (uint32_t i = 0; i < a->n_snapshots; i++)
        seen |= a->snapshot[i] > after && a->snapshot[i] <= v->until;
    REQUIRE(a, v->until > after, "the versions of chunk %" PRIu64 " are out of order", a->chunk);
    REQUIRE(a, seen || a->page->reclaim.slot || a->page->reclaim.next_slot,
            "no snapshot sees a version of chunk %" PRIu64 ", and no pass will drop it", a->chunk);
    REQUIRE(a, v->pointer.state != POINTER_ZERO, "a head has the state ZERO");
    claim(a, &v->pointer);
    a->until[a->n_versions++] = v->until;
    a->result->versions += v->until != VIEW_HEAD;
    a->result->leaves += v->pointer.state == POINTER_DATA;
    if (v->pointer.state != POINTER_DATA)
        for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
            leaf->pointer[i] = v->pointer;
    else if (v->until == VIEW_HEAD)
        read_map_page(a, &v->pointer, leaf);
    else
        read_page(a, &v->pointer, leaf);
}

static void add_history(struct audit *a, struct pointer history)
{
    struct map_page page = {.pointer[0] = history};
    if (history.state == POINTER_HISTORY) {
        history.state = POINTER_DATA;
        claim(a, &history);
        read_map_page(a, &history, &page);
        REQUIRE(a, page.pointer[1].birth > 0, "a history page has fewer than two versions");
    }
    for (unsigned i = 0; i < PAGE_POINTERS; i++) {
        struct version v = version_unpack(&page.pointer[i]);
        if (!is_zero(&page.pointer[i], sizeof history))
            add_version(a, &v);
    }
}

/* N3: only consecutive versions share a place. claim() refuses each other use. */
static void claim_blocks(struct audit *a, unsigned i)
{
    const struct pointer *last = NULL;
    for (uint32_t k = 0; k < a->n_versions; k++) {
        const struct pointer *p = &a->version[k].pointer[i];
        if (!last || !pointer_equal(p, last)) {
            claim(a, p);
            a->all_blocks += pointer_has_place(p);
        }
        last = p->state == POINTER_UNKNOWN ? last : p;
    }
    a->used_blocks += pointer_has_place(&a->version[a->n_versions - 1].pointer[i]);
}

static void audit_chunk(struct audit *a, unsigned index, const struct pointer *head,
                        const struct pointer *history)
{
    bool present = head->state != POINTER_NEVER || !is_zero(history, sizeof *history);
    a->chunk = (uint64_t)a->row->region * REGION_CHUNKS + index;
    REQUIRE(a, bit_get(a->row->present, index) == present,
            "the present bit of chunk %" PRIu64 " contradicts its head", a->chunk);
    if (!present) { /* audit_model() checks these chunks. */
        claim(a, head);
        return;
    }
    a->n_versions = 0;
    add_history(a, *history);
    add_version(a, &(struct version){*head, VIEW_HEAD});
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
        claim_blocks(a, i);
    audit_views(a, bit_get(a->row->stale, index));
}

/* ---- meta ---- */

/* Returns the model of a group that is not dropped on disk, at the page's applied slot. */
static struct t_group *model_of(struct audit *a, const struct group_page *p)
{
    if ((p->flags & GROUP_FLAG_DROPPED) || p->group >= T_UNMODELLED_ID)
        return NULL;
    for (struct t_group *g = a->t->group; g < a->t->group + a->t->n_groups; g++) {
        if (g->id != p->group || g->size_blocks != p->size_blocks)
            continue;
        REQUIRE(a, p->applied.slot <= g->committed, "the page has applied an uncommitted slot");
        t_model_move(g, p->applied.slot);
        return g;
    }
    refuse(a, "group %" PRIu64 " was never created", p->group);
}

static uint64_t region_key(uint32_t group_page, uint64_t region)
{
    return (uint64_t)group_page << 32 | region;
}

static void audit_row(struct audit *a, const struct region_row *row)
{
    struct map_page heads = {0}, histories = {0};
    uint64_t key = region_key(row->group_page, row->region);
    bool present = bits_any(row->present, REGION_CHUNKS);
    REQUIRE(a, present || bits_any(row->stale, REGION_CHUNKS), "an empty row is not zero");
    REQUIRE(a, row->group_page < a->sb.meta.group_pages && a->group[row->group_page],
            "a row has no group");
    REQUIRE(a, !hash_get(&a->regions, key), "a region has two rows");
    REQUIRE(a, row->heads.state == (present ? POINTER_DATA : POINTER_NEVER),
            "a row's pointer contradicts its present bits");
    REQUIRE(a, !row->reserved_flags, "a reserved field of a row is not zero");
    hash_put(&a->regions, key, memcpy(must_calloc(1, sizeof *row), row, sizeof *row));
    a->row = row;
    a->page = a->group[row->group_page];
    a->model = model_of(a, a->page);
    a->n_snapshots = a->model ? t_model_snapshots(a->model, a->page->applied.slot, a->snapshot) : 0;
    a->n_lasting = a->model ? t_model_snapshots(a->model, a->model->committed, a->lasting) : 0;
    a->used_blocks = a->all_blocks = 0;
    claim(a, &row->histories);
    if (row->histories.state != POINTER_NEVER)
        read_map_page(a, &row->histories, &histories);
    claim(a, &row->heads);
    if (present)
        read_map_page(a, &row->heads, &heads);
    REQUIRE(a, row->changed_at >= row->heads.birth, "N2: a row's changed_at is below a birth");
    REQUIRE(a, row->changed_at <= a->page->applied.slot || !a->model,
            "N2: a row's changed_at is above the applied slot");
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        audit_chunk(a, i, &heads.pointer[i], &histories.pointer[i]);
    REQUIRE(a,
            row->used_blocks == a->used_blocks ||
                (row->used_blocks > a->used_blocks && a->result->header.replaced_pages > 0),
            "N5: a row counts %u blocks instead of %u", row->used_blocks, a->used_blocks);
    REQUIRE(a,
            row->used_blocks + row->snapshot_blocks == a->all_blocks ||
                a->result->header.replaced_pages > 0,
            "N5: a row counts %u blocks of snapshots instead of %u", row->snapshot_blocks,
            a->all_blocks - a->used_blocks);
    a->result->regions++;
    a->result->mapped += a->all_blocks;
    a->result->stale_chunks += bits_count(row->stale, REGION_CHUNKS);
}

static void audit_regions(struct audit *a, uint32_t index, const void *bytes)
{
    const struct regions_page *p = bytes;
    for (const struct region_row *row = p->row; row < p->row + ROWS_PER_PAGE; row++)
        if (!is_zero(row, sizeof *row))
            audit_row(a, row);
}

static void audit_table(struct audit *a, const struct group_page *p)
{
    static uint64_t bytes[TABLE_PAGES_MAX * TABLE_PAGE_BYTES / 8];
    const struct group_table *table = memset(bytes, 0, sizeof *table);
    const struct pointer *next = p->table;
    for (size_t at = 0; next->state != POINTER_NEVER; at += TABLE_PAGE_BYTES) {
        struct map_page ignored;
        REQUIRE(a, at < sizeof bytes && next[0].crc == next[1].crc, "a table's chain is invalid");
        for (unsigned k = 0; k < TABLE_COPIES; k++) {
            claim(a, &next[k]);
            read_page(a, &next[k], &ignored);
        }
        const struct table_page *page = (const void *)read_place(a, next->place);
        memcpy((uint8_t *)bytes + at, page->bytes, TABLE_PAGE_BYTES);
        next = page->next;
    }
    const struct t_group *g = model_of(a, p);
    uint32_t n = g ? t_model_snapshots(g, p->applied.slot, a->snapshot) : 0;
    REQUIRE(a, !g || table_count_snapshots(table) == n, "N1: the table has other snapshots");
    for (uint32_t i = 0; i < n; i++)
        REQUIRE(a, table_find_slot(table, a->snapshot[i]), "N1: the table lacks a snapshot");
}

static void load_group(struct audit *a, uint32_t index, const void *bytes)
{
    const struct group_page *p = bytes;
    REQUIRE(a, p->group != 0 && p->floor.slot <= p->applied.slot, "a group page is invalid");
    audit_table(a, p);
    a->group[index] = memcpy(must_calloc(1, sizeof *p), p, sizeof *p);
    *(p->flags & GROUP_FLAG_DROPPED ? &a->result->dropped_groups : &a->result->groups) += 1;
}

/* Clears the bitmap's places in a->reached, so that only places that it lacks remain. */
static void audit_bitmap(struct audit *a, uint32_t index, const void *bytes)
{
    bits_for_each(i, bytes, ZONE_BLOCKS) {
        uint64_t place = (uint64_t)index * ZONE_BLOCKS + i;
        REQUIRE(a, place < a->n_places, "the bitmap has a place beyond the last extent");
        bit_clear(a->reached, place);
        a->result->used++;
    }
}

/* Reads page k of a page_index. Returns false if it is absent. */
static bool read_indexed(struct audit *a, const struct page_index *index, uint32_t k, uint64_t off,
                         void *to)
{
    if (!bit_get(index->present, k)) {
        REQUIRE(a, index->crc[k] == 0, "an absent page of meta has a checksum");
        return false;
    }
    sim_disk_peek(a->t->meta, off + bit_get(index->place, k) * BLOCK_SIZE, to, BLOCK_SIZE);
    REQUIRE(a, crc32c(to, BLOCK_SIZE) == index->crc[k], "a page of meta has a wrong checksum");
    return true;
}

/* Calls fn for each stored page among n logical pages. */
static void for_each_page(struct audit *a, uint32_t first, uint32_t n,
                          void (*fn)(struct audit *a, uint32_t index, const void *bytes))
{
    struct index_page index = {0};
    uint64_t bytes[BLOCK_SIZE / 8];
    for (uint32_t page = first; page < first + n; page++) {
        uint32_t i = page / INDEX_ENTRIES, k = page % INDEX_ENTRIES;
        if ((page == first || k == 0) &&
            !read_indexed(a, &a->result->header.index, i, meta_index_offset(i, false), &index))
            memset(&index, 0, sizeof index);
        if (read_indexed(a, &index.index, k, meta_page_offset(&a->sb.meta, page, false), bytes))
            fn(a, page - first, bytes);
    }
}

/* The map must have every chunk that was ever written, because it records the births. */
static void audit_model(struct audit *a, uint32_t page)
{
    const struct group_page *p = a->group[page];
    const struct t_group *g = p ? model_of(a, p) : NULL;
    for (uint32_t i = 0; g && i < g->chunks.cap; i++) {
        uint64_t chunk = g->chunks.slot[i].key;
        if (!g->chunks.slot[i].value)
            continue;
        const struct region_row *row =
            hash_get(&a->regions, region_key(page, chunk / REGION_CHUNKS));
        unsigned index = chunk % REGION_CHUNKS;
        REQUIRE(a, row && (bit_get(row->present, index) || bit_get(row->stale, index)),
                "N2: the map lacks chunk %" PRIu64 ", which was written", chunk);
    }
}

static void audit_all(struct audit *a)
{
    const struct meta_geometry *g = &a->sb.meta;
    const struct t_audit *r = a->result;
    for_each_page(a, 0, g->group_pages, load_group);
    for_each_page(a, meta_regions_page0(g), g->region_pages, audit_regions);
    for_each_page(a, meta_bitmap_page0(g), g->bitmap_pages, audit_bitmap);
    for (uint32_t page = 0; page < g->group_pages; page++)
        audit_model(a, page);
    REQUIRE(a, is_zero(a->reached, a->n_places / 8), "N5: the bitmap lacks a place that is used");
    uint64_t known = r->reachable + r->header.retired_blocks;
    REQUIRE(a, r->used == known || (r->used > known && r->header.replaced_pages > 0),
            "N5: the bitmap has %" PRIu64 " places instead of %" PRIu64, r->used, known);
}

const char *t_audit_problem(struct store_test *t, struct t_audit *ret)
{
    struct audit *a = must_calloc(1, sizeof *a);
    *ret = (struct t_audit){0};
    a->t = t;
    a->result = ret;
    read_superblock(t, &a->sb);
    read_header(t, &ret->header);
    a->n_places = a->sb.n_extents * (a->sb.extent_bytes / BLOCK_SIZE);
    a->reached = must_calloc(a->n_places / 64, sizeof(uint64_t));
    a->group = must_calloc(a->sb.meta.group_pages, sizeof(struct group_page *));
    a->version = must_calloc(PAGE_POINTERS + 1, sizeof *a->version);
    if (setjmp(a->failed) == 0)
        audit_all(a);
    for (uint32_t i = 0; i < a->sb.meta.group_pages; i++)
        free(a->group[i]);
    for (uint32_t i = 0; i < a->regions.cap; i++)
        free(a->regions.slot[i].value);
    hash_free(&a->regions);
    free(a->group);
    free(a->version);
    free(a->reached);
    free(a);
    return ret->problem[0] ? ret->problem : NULL;
}

void t_audit(struct store_test *t, struct t_audit *ret)
{
    if (t_audit_problem(t, ret))
        fail_msg("audit: %s (seed %d)", ret->problem, (int)t->seed);
}

void t_audit_clean(struct store_test *t)
{
    struct t_audit a;
    t_audit(t, &a);
    assert_int_equal(a.used, a.reachable);
    assert_int_equal(a.bad_blocks, 0);
}
