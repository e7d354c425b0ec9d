/* SPDX-License-Identifier: Apache-2.0 */
/* Opens a store with damaged pages. The input says which bytes of which pages change, and whether
 * the checksums above a page are corrected ("forged").
 *
 * The store must either refuse to open and say why, or work. Each block must then be right or be
 * reported as bad. After a forgery the contents are undefined, but no request may crash or hang. */
#include "tests/fuzz/fuzz.h"
#include "tests/lib/store/store_harness.h"

#include "replica/store/disk/superblock.h"

#define GROUP_BLOCKS 1100u
#define LEAVES 5u
#define EXTENTS 2u
#define EDITS_MAX 16u

/* The kinds of pages. The first seven and the leaves are indexes into good.page. */
enum { SUPERBLOCK, HEADER, INDEX, GROUP, BITMAP, REGIONS, HEADS, LEAF, DATA, KINDS };

struct page {
    const char *disk;
    uint64_t off;
    unsigned parent; /* The page that has this page's checksum, at the byte offset crc_at. */
    size_t crc_at;
};

/* The intact store. It is made once. */
static struct {
    struct store_test t;
    struct page page[LEAF + LEAVES];
    uint64_t applied;
    uint8_t (*block)[BLOCK_SIZE];
} good;

static struct page meta_page(uint32_t page)
{
    return (struct page){"meta", t_find_meta_page(&good.t, page), INDEX, page * sizeof(uint32_t)};
}

static void find_pages(void)
{
    const size_t crc_at = sizeof(struct pointer) - sizeof(uint32_t);
    struct store_test *t = &good.t;
    struct t_audit a;
    uint64_t off;
    t_audit(t, &a);
    MUST(a.leaves == LEAVES);
    good.page[SUPERBLOCK] = (struct page){.disk = "superblock"};
    good.page[HEADER] =
        (struct page){.disk = "meta", .off = meta_header_offset(a.header.checkpoint)};
    good.page[INDEX] = (struct page){"meta", meta_index_offset(0, bit_get(a.header.index.place, 0)),
                                     HEADER, offsetof(struct root, index)};
    good.page[GROUP] = meta_page(0);
    good.page[BITMAP] = meta_page(meta_bitmap_page0(&t->geometry));
    good.page[REGIONS] = meta_page(meta_regions_page0(&t->geometry));
    const char *disk = sim_disk_name(t_find_heads(t, 0, 0, &off));
    good.page[HEADS] =
        (struct page){disk, off, REGIONS, offsetof(struct region_row, heads) + crc_at};
    for (unsigned i = 0; i < LEAVES; i++) {
        disk = sim_disk_name(t_find_leaf(t, 0, i * CHUNK_BLOCKS, &off));
        good.page[LEAF + i] = (struct page){disk, off, HEADS, i * sizeof(struct pointer) + crc_at};
    }
}

static void make_good(void)
{
    struct store_test *t = &good.t;
    t_init(t, 1);
    t->wal_bytes = MIB;
    t_set_extents(t, EXTENTS, 8 * MIB);
    t_format(t);
    t_start_ok(t);
    t_create(t, GROUP_BLOCKS);
    for (uint64_t i = 0; i < 12; i++)
        t_append(t, 0, ENTRY_WRITE, i * 95, i == 3 ? 20 : 3);
    t_append(t, 0, ENTRY_TRIM, 95, 2);
    t_promise(t, 0, 2);
    t_commit_all(t);
    t_checkpoint(t);
    /* These entries are only in the WAL. Their write-back overwrites, replaces and frees blocks. */
    t_append(t, 0, ENTRY_WRITE, 2, 2);
    t_append(t, 0, ENTRY_WRITE, 280, 17);
    t_append(t, 0, ENTRY_TRIM, 512, CHUNK_BLOCKS);
    t_commit_all(t);
    t_append(t, 0, ENTRY_WRITE, 9, 1);
    t_settle(t);
    find_pages();
    good.applied = store_applied(t->store, t->group[0].id);
    good.block = calloc(GROUP_BLOCKS, sizeof *good.block);
    MUST(good.block);
    for (uint64_t i = 0; i < GROUP_BLOCKS; i++)
        t_content(t, 0, i, good.applied, good.block[i]);
    t_crash(t, SIM_KILL);
}

/* ---- a damaged copy ---- */

struct copy {
    struct sim_world *world;
    struct sim_dir *dir;
    struct sim_reactor *sim;
    struct superblock sb;
    struct store *store;
    bool forged;
    bool ready, closed, dead;
    int err;
    /* The group as recovery found it. */
    bool found, needs_resync;
    uint64_t last, first_lost;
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

/* Writes a page of this kind, and corrects all checksums from it up to the checkpoint header. */
static void forge(struct copy *c, unsigned kind, struct page p, uint8_t *bytes)
{
    while (kind > HEADER) {
        uint32_t crc = crc32c(bytes, BLOCK_SIZE);
        size_t crc_at = p.crc_at;
        sim_disk_poke(disk_of(c, p.disk), p.off, bytes, BLOCK_SIZE);
        p = good.page[kind = p.parent];
        sim_disk_peek(disk_of(c, p.disk), p.off, bytes, BLOCK_SIZE);
        memcpy(bytes + crc_at, &crc, sizeof crc);
    }
    if (kind == HEADER)
        meta_seal_header((void *)bytes);
    else
        superblock_seal((void *)bytes);
    sim_disk_poke(disk_of(c, p.disk), p.off, bytes, BLOCK_SIZE);
    c->forged = true;
}

/* An edit has these bytes: the kind of page, plus 0x80 to forge it; which page of that kind; the
 * number of new bytes; their offset (2 bytes); and the new bytes. */
static void edit(struct copy *c, struct input *in)
{
    static _Alignas(8) uint8_t bytes[BLOCK_SIZE];
    uint8_t what = input_byte(in), which = input_byte(in), n = input_byte(in) % 33;
    unsigned kind = (what & 0x7f) % KINDS;
    uint16_t at;
    struct page p = good.page[kind >= LEAF ? LEAF + which % LEAVES : kind];
    if (kind == SUPERBLOCK)
        p.off = which % SUPERBLOCK_COPIES * SUPERBLOCK_STRIDE;
    else if (kind == HEADER)
        p.off ^= which % 2 * BLOCK_SIZE;
    else if (kind == DATA)
        p.off = which * (uint64_t)BLOCK_SIZE;
    sim_disk_peek(disk_of(c, p.disk), p.off, bytes, sizeof bytes);
    input_take(in, &at, sizeof at);
    input_take(in, bytes + at % (BLOCK_SIZE - 32), n);
    if (what & 0x80 && kind != DATA)
        forge(c, kind, p, bytes);
    else
        sim_disk_poke(disk_of(c, p.disk), p.off, bytes, sizeof bytes);
}

/* ---- using the copy ---- */

static void on_group(void *user, const struct store_group_state *s)
{
    struct copy *c = user;
    if (s->group != good.t.group[0].id)
        return;
    c->found = true;
    c->last = paxos_log_last(s->log).slot;
    c->first_lost = s->n_lost ? s->lost[0] : UINT64_MAX;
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

/* Like the daemon, this refuses devices whose sizes differ from those in the superblock. */
static bool open_devices(struct copy *c, struct store_devices *d)
{
    static struct dev *extents[EXTENTS];
    struct dev **dev[] = {&d->superblock, &d->wal, &d->meta};
    static const char *const names[] = {"superblock", "wal", "meta"};
    if (c->sb.n_extents != EXTENTS || c->sb.extent_bytes != good.t.extent_bytes ||
        c->sb.wal_bytes != good.t.wal_bytes ||
        meta_file_bytes(&c->sb.meta) != meta_file_bytes(&good.t.geometry))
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

static void use(struct copy *c, bool drop)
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
    struct store_callbacks cb = {.on_group = on_group,
                                 .on_ready = on_ready,
                                 .on_durable = on_number,
                                 .on_fatal = on_fatal,
                                 .user = c};
    struct store_options o = {.overlay_bytes = 8u << 20, .map_cache_bytes = 16u << 10};
    if (store_open(sim_reactor_io(c->sim), &d, &c->sb, &o, &cb, &c->store))
        return;
    MUST(sim_run_until(c->world, is_ready, c, 600 * NS_PER_S));
    if (c->err)
        return;
    MUST(c->forged || c->last >= good.applied); /* The WAL is intact. */
    uint64_t group = good.t.group[0].id;
    if (c->found && !c->needs_resync)
        store_commit(c->store, group, min_u64(min_u64(c->last, c->first_lost - 1), good.applied));
    read_all(c);
    store_checkpoint(c->store);
    sim_run_for(c->world, NS_PER_S);
    read_all(c);
    if (c->found && drop && store_can_promise(c->store))
        store_drop_group(c->store, group, NULL, NULL);
    sim_run_for(c->world, NS_PER_S);
    MUST(c->forged || !c->dead);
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
    use(&c, size % 2);
    sim_reactor_crash(c.sim, SIM_KILL);
    sim_world_free(c.world);
    return 0;
}
