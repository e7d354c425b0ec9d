/* SPDX-License-Identifier: Apache-2.0 */
/* Opening a store whose pages are damaged: superblock, roots, groups, bitmap, regions, leaves,
 * data. The input says which bytes of which page changed, and whether the page's checksums were
 * made right afterwards.
 *
 * It is refused with a sentence, or it opens; then a block is what was written, or is called bad.
 * Where checksums were made right what is read is anybody's guess, but reading and closing go well.
 */
#include "tests/fuzz/fuzz.h"
#include "tests/lib/store/store_harness.h"

#define GROUP_BLOCKS 1100u /* three leaves */
#define EXTENTS 2u
#define EDITS_MAX 16u

struct page {
    struct sim_disk *disk;
    uint64_t off;
};

/* The store as it was left, made once. */
static struct {
    struct store_test t;
    struct root root;
    struct page leaf[8];
    unsigned n_leaves;
    uint64_t applied;
    uint8_t (*block)[BLOCK_SIZE];
} good;

static void find_leaves(void)
{
    for (uint64_t block = 0; block < GROUP_BLOCKS; block += LEAF_BLOCKS) {
        struct page *p = &good.leaf[good.n_leaves];
        p->disk = t_find_leaf(&good.t, 0, block, &p->off);
        good.n_leaves += p->disk != NULL;
    }
}

static void make_good(void)
{
    struct store_test *t = &good.t;
    struct t_audit a;
    t_init(t, 1);
    t->wal_bytes = 1u << 20;
    t_format(t);
    t_start_ok(t);
    t_create(t, GROUP_BLOCKS);
    for (uint64_t i = 0; i < 12; i++)
        t_append(t, 0, i % 5 == 4 ? ENTRY_TRIM : ENTRY_WRITE, i * 95, 3);
    t_promise(t, 0, 2);
    t_commit_all(t);
    t_checkpoint(t);
    t_append(t, 0, ENTRY_WRITE, 7, 2); /* in the log alone */
    t_commit_all(t);
    t_append(t, 0, ENTRY_WRITE, 9, 1);
    t_settle(t);
    t_audit(t, &a);
    good.root = a.root;
    find_leaves();
    good.applied = store_applied(t->store, t->group[0].id);
    good.block = calloc(GROUP_BLOCKS, sizeof *good.block);
    MUST(good.block && good.n_leaves == 3);
    for (uint64_t i = 0; i < GROUP_BLOCKS; i++)
        t_content(t, 0, i, good.applied, good.block[i]);
    t_crash(t, SIM_KILL);
}

/* ---- a copy of it, damaged ---- */

struct copy {
    struct sim_world *world;
    struct sim_dir *dir;
    struct sim_reactor *sim;
    struct superblock sb;
    struct store *store;
    bool forged; /* some checksum was made right */
    bool ready, closed, dead;
    int err;
    struct log_pos last; /* of the group's log, as it is found */
    bool needs_resync;
};

static struct sim_disk *disk_of(struct copy *c, const char *name)
{
    return sim_dir_find(c->dir, name);
}

static void copy_disks(struct copy *c)
{
    c->world = sim_world_new(1);
    c->dir = sim_dir_new(c->world, "data", UINT64_C(1) << 40);
    for (struct sim_disk *d = NULL; (d = sim_dir_next(good.t.dir, d));)
        sim_disk_copy(sim_disk_new(c->world, c->dir, sim_disk_name(d), sim_disk_size(d)), d);
}

static uint64_t place_of(uint32_t page)
{
    return meta_place(page, good.root.place[page / 8] >> (page % 8) & 1);
}

/* A logical page changed: the root that is in force speaks for it again. */
static void forge_root(struct copy *c)
{
    static uint32_t crc[META_PAGES_MAX];
    struct root r = good.root;
    uint32_t n = r.regions_page0 + r.n_region_pages;
    for (uint32_t i = 0; i < n; i++) {
        struct meta_header h;
        sim_disk_peek(disk_of(c, "meta"), place_of(i), &h, sizeof h);
        crc[i] = i >= GROUPS_MAX && i < r.bitmap_page0 ? 0 : h.crc;
    }
    r.meta_crc = crc32c(crc, n * sizeof crc[0]);
    root_seal(&r);
    sim_disk_poke(disk_of(c, "meta"), (r.checkpoint & 1) * BLOCK_SIZE, &r, sizeof r);
}

static void forge_meta_page(struct copy *c, uint64_t off, uint32_t page, uint8_t *p)
{
    struct meta_header *h = (void *)p;
    enum meta_kind kind = page < GROUPS_MAX                ? META_GROUP
                          : page < good.root.regions_page0 ? META_BITMAP
                                                           : META_REGIONS;
    page_seal(h, kind,
              h->checkpoint && h->checkpoint <= good.root.checkpoint ? h->checkpoint
                                                                     : good.root.checkpoint,
              0, page);
    sim_disk_poke(disk_of(c, "meta"), off, p, BLOCK_SIZE);
    forge_root(c);
}

/* The region speaks for its leaf. */
static void forge_leaf(struct copy *c, struct sim_disk *d, unsigned leaf, uint8_t *p)
{
    static struct regions_page regions;
    page_seal((void *)p, META_LEAF, good.root.checkpoint, good.t.group[0].id, leaf);
    sim_disk_poke(d, good.leaf[leaf].off, p, BLOCK_SIZE);
    uint32_t page = good.root.regions_page0;
    sim_disk_peek(disk_of(c, "meta"), place_of(page), &regions, sizeof regions);
    regions.entry[0].leaf_crc[leaf] = ((struct meta_header *)(void *)p)->crc;
    forge_meta_page(c, place_of(page), page, (void *)&regions);
}

enum { SUPERBLOCK, ROOT, GROUP, BITMAP, REGIONS, LEAF, DATA, KINDS };

static void change(struct input *in, uint8_t *p)
{
    uint16_t at;
    uint8_t n = input_byte(in) % 33;
    input_take(in, &at, sizeof at);
    at %= BLOCK_SIZE - 32;
    input_take(in, p + at, n);
}

static void edit(struct copy *c, struct input *in)
{
    static _Alignas(8) uint8_t p[BLOCK_SIZE];
    uint8_t what = input_byte(in), which = input_byte(in);
    bool forge = what & 0x80;
    uint32_t page = what % KINDS == GROUP    ? 0
                    : what % KINDS == BITMAP ? good.root.bitmap_page0
                                             : good.root.regions_page0;
    struct sim_disk *d = disk_of(c, "meta");
    uint64_t off = place_of(page);
    if (what % KINDS == SUPERBLOCK) {
        d = disk_of(c, "superblock");
        off = which % SUPERBLOCK_COPIES * SUPERBLOCK_STRIDE;
    } else if (what % KINDS == ROOT) {
        off = which % 2 * BLOCK_SIZE;
    } else if (what % KINDS >= LEAF) {
        d = disk_of(c, sim_disk_name(good.leaf[which % good.n_leaves].disk));
        off = what % KINDS == LEAF ? good.leaf[which % good.n_leaves].off
                                   : which * (uint64_t)BLOCK_SIZE;
    }
    sim_disk_peek(d, off, p, sizeof p);
    change(in, p);
    sim_disk_poke(d, off, p, sizeof p);
    if (!forge || what % KINDS == DATA)
        return;
    c->forged = true;
    if (what % KINDS == SUPERBLOCK) {
        superblock_seal((void *)p);
        sim_disk_poke(d, off, p, sizeof p);
    } else if (what % KINDS == ROOT) {
        root_seal((void *)p);
        sim_disk_poke(d, off, p, sizeof p);
    } else if (what % KINDS == LEAF) {
        forge_leaf(c, d, which % good.n_leaves, p);
    } else {
        forge_meta_page(c, off, page, p);
    }
}

/* ---- it is opened ---- */

static void on_group(void *user, const struct store_group_state *s)
{
    struct copy *c = user;
    if (s->group != good.t.group[0].id)
        return;
    c->last = paxos_log_last(s->log);
    c->needs_resync = s->needs_resync;
}

static void on_ready(void *user, int err, const char *why)
{
    struct copy *c = user;
    MUST(!err == !why && (!why || why[0]));
    c->ready = true;
    c->err = err;
}

static void on_number(void *user, uint64_t group, uint64_t n)
{
}

static void on_credits(void *user, uint64_t group, const struct credits *cr)
{
}

static void on_bad(void *user, uint64_t group, uint64_t block, uint32_t nblocks)
{
}

static void on_fatal(void *user, int err, const char *what)
{
    ((struct copy *)user)->dead = true;
}

static void on_closed(void *user)
{
    ((struct copy *)user)->closed = true;
}

static bool is_ready(void *user)
{
    return ((struct copy *)user)->ready;
}

static bool is_closed(void *user)
{
    struct copy *c = user;
    return c->closed || c->dead;
}

/* As the daemon does it: no device of another size than the superblock says, all extents that it
 * counts. */
static bool open_devices(struct copy *c, struct store_devices *d)
{
    static struct dev *extents[EXTENTS];
    struct dev **dev[] = {&d->superblock, &d->wal, &d->meta};
    static const char *const names[] = {"superblock", "wal", "meta"};
    if (c->sb.n_extents != EXTENTS || c->sb.extent_bytes != good.t.extent_bytes ||
        c->sb.wal_bytes != good.t.wal_bytes || c->sb.meta_pages != good.t.meta_pages)
        return false;
    *d = (struct store_devices){
        .dir = sim_dir_open(c->sim, c->dir), .extents = extents, .n_extents = EXTENTS};
    for (unsigned i = 0; i < ARRAY_LEN(dev); i++)
        MUST(sim_dev_open(c->sim, disk_of(c, names[i]), dev[i]) == 0);
    for (unsigned i = 0; i < EXTENTS; i++) {
        char name[32];
        snprintf(name, sizeof name, "extents/%05u", i);
        MUST(sim_dev_open(c->sim, disk_of(c, name), &extents[i]) == 0);
    }
    return true;
}

struct reading {
    struct store_read r;
    bool done;
};

static void on_read(struct store_read *r)
{
    container_of(r, struct reading, r)->done = true;
}

static bool has_read(void *user)
{
    return ((struct reading *)user)->done;
}

static void check_block(const struct store_read *r, uint32_t i)
{
    uint64_t bit = UINT64_C(1) << (i % 64);
    if ((r->bad[i / 64] | r->lost[i / 64]) & bit)
        return;
    static const uint8_t zero[BLOCK_SIZE];
    const uint8_t *got = r->zero[i / 64] & bit ? zero : r->buf->data + (size_t)i * BLOCK_SIZE;
    MUST(memcmp(got, good.block[r->block + i], BLOCK_SIZE) == 0);
}

static void read_all(struct copy *c)
{
    for (uint64_t block = 0; block < GROUP_BLOCKS; block += ENTRY_MAX_BLOCKS) {
        uint32_t n = GROUP_BLOCKS - block < ENTRY_MAX_BLOCKS ? (uint32_t)(GROUP_BLOCKS - block)
                                                             : ENTRY_MAX_BLOCKS;
        struct reading x = {
            .r = {.group = good.t.group[0].id, .block = block, .nblocks = n, .fn = on_read}};
        store_read(c->store, &x.r);
        MUST(sim_run_until(c->world, has_read, &x, 60 * NS_PER_S));
        for (uint32_t i = 0; i < n && !c->forged && x.r.buf && x.r.applied == good.applied; i++)
            check_block(&x.r, i);
        buf_unref(x.r.buf);
    }
}

static void on_crash(void *user)
{
    struct copy *c = user;
    if (c->store)
        store_free(c->store);
}

static void use(struct copy *c)
{
    struct store_devices d;
    static uint8_t image[SUPERBLOCK_BYTES];
    sim_disk_peek(disk_of(c, "superblock"), 0, image, sizeof image);
    const char *why = superblock_pick(image, &c->sb);
    MUST(!why || why[0]);
    c->sim = sim_reactor_new(c->world, "r1", UINT64_C(256) << 20);
    sim_on_crash(c->sim, on_crash, c);
    if (why || !open_devices(c, &d))
        return;
    struct store_callbacks cb = {on_group,   on_ready, on_number, on_number, on_number,
                                 on_credits, NULL,     on_bad,    on_fatal,  c};
    struct store_options o = {.overlay_bytes = 8u << 20, .leaf_cache_bytes = 16u << 10};
    if (store_open(sim_reactor_io(c->sim), &d, &c->sb, &o, &cb, &c->store))
        return;
    MUST(sim_run_until(c->world, is_ready, c, 600 * NS_PER_S));
    if (c->err)
        return;
    MUST(c->forged || c->last.slot >= good.applied); /* the log itself is whole */
    if (c->last.slot > 0 && !c->needs_resync)
        store_commit(c->store, good.t.group[0].id,
                     c->last.slot < good.applied ? c->last.slot : good.applied);
    sim_run_for(c->world, NS_PER_MS);
    read_all(c);
    store_close(c->store, on_closed, c);
    MUST(sim_run_until(c->world, is_closed, c, 600 * NS_PER_S));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct input in = {data, size};
    struct copy c = {0};
    if (!good.block)
        make_good();
    copy_disks(&c);
    for (unsigned n = 0; in.left && n < EDITS_MAX; n++)
        edit(&c, &in);
    use(&c);
    sim_reactor_crash(c.sim, SIM_KILL);
    sim_world_free(c.world);
    return 0;
}
