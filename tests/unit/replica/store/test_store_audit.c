/* SPDX-License-Identifier: Apache-2.0 */
/* The store's other tests rely on the audit (tests/lib/store/store_audit.c). These tests plant one
 * fault at a time, with valid checksums, and check that the audit finds it. */
#include "tests/lib/store/store_harness.h"

/* A stopped store, and copies of its pages. Slot 1 has written blocks 10 to 13 and slot 2 block
 * 300. Slot 3 has overwritten block 11, and slot 4 has trimmed block 12. */
struct disk {
    struct store_test t;
    struct map_page leaf, heads;
    struct regions_page regions;
    struct bitmap_page bitmap;
};

static void peek(struct store_test *t,
                 struct sim_disk *(*find)(struct store_test *, unsigned, uint64_t, uint64_t *),
                 void *to)
{
    uint64_t off;
    struct sim_disk *d = find(t, 0, 10, &off);
    sim_disk_peek(d, off, to, BLOCK_SIZE);
}

static struct disk *begin(void)
{
    static struct disk d;
    struct store_test *t = &d.t;
    t_begin(t, 1);
    t_create(t, 1024);
    t_append(t, 0, ENTRY_WRITE, 10, 4);
    t_append(t, 0, ENTRY_WRITE, 300, 1);
    t_append(t, 0, ENTRY_WRITE, 11, 1);
    t_apply(t, 0, ENTRY_TRIM, 12, 1);
    t_stop(t);
    t_audit_clean(t);
    peek(t, t_find_leaf, &d.leaf);
    peek(t, t_find_heads, &d.heads);
    sim_disk_peek(t->meta, t_find_meta_page(t, meta_regions_page0(&t->geometry)), &d.regions,
                  BLOCK_SIZE);
    sim_disk_peek(t->meta, t_find_meta_page(t, meta_bitmap_page0(&t->geometry)), &d.bitmap,
                  BLOCK_SIZE);
    return &d;
}

static void expect(struct disk *d, const char *text)
{
    struct t_audit a;
    const char *problem = t_audit_problem(&d->t, &a);
    if (!problem || !strstr(problem, text))
        fail_msg("expected \"%s\", but the audit found: %s", text, problem ? problem : "nothing");
    t_free(&d->t);
}

TEST(it_finds_wrong_leaves)
{
    static const char *const text[] = {
        "N2: block 11 has the birth 1 instead of 3",
        "N2: block 10 has the birth 3 instead of 1",
        "N2: block 12 has the birth 1 instead of 4",
        "N2: block 14 has the birth 2 instead of 0",
        "is used twice",
        "block 13 differs from the model",
        "has a field that is not zero",
    };
    for (unsigned i = 0; i < ARRAY_LEN(text); i++) {
        struct disk *d = begin();
        struct pointer *p = d->leaf.pointer;
        if (i == 0)
            p[11].birth = 1;
        else if (i == 1)
            p[10].birth = 3;
        else if (i == 2) {
            p[12].birth = 1;
            p[255] =
                (struct pointer){.state = POINTER_HOLE, .birth = 4}; /* The highest birth stays. */
        } else if (i == 3)
            p[14] = (struct pointer){.state = POINTER_HOLE, .birth = 2};
        else if (i == 4)
            p[13].place = p[10].place;
        else if (i == 5)
            p[13] = (struct pointer){.state = POINTER_HOLE, .birth = 1};
        else
            p[12].place = 1;
        t_forge_leaf(&d->t, 10, &d->leaf);
        expect(d, text[i]);
    }
}

TEST(it_finds_wrong_heads)
{
    struct disk *d = begin();
    d->heads.pointer[1].birth = 1;
    t_forge_heads(&d->t, &d->heads);
    expect(d, "N2: a pointer to a page lacks the page's highest birth");
    d = begin();
    d->heads.pointer[1] = (struct pointer){0};
    t_forge_heads(&d->t, &d->heads);
    expect(d, "the present bit of chunk 1");
}

TEST(it_finds_wrong_rows)
{
    static const char *const text[] = {
        "N2: a row's changed_at is below a birth",
        "N5: a row counts 5 blocks instead of 4",
        "a region has two rows",
        "a row has no group",
        "N2: the map lacks chunk",
    };
    for (unsigned i = 0; i < ARRAY_LEN(text); i++) {
        struct disk *d = begin();
        struct region_row *row = d->regions.row;
        if (i == 0)
            row->changed_at--;
        else if (i == 1)
            row->used_blocks++;
        else if (i == 2)
            row[1] = row[0];
        else if (i == 3)
            row->group_page = 1;
        else
            *row = (struct region_row){0};
        t_forge_meta_page(&d->t, meta_regions_page0(&d->t.geometry), &d->regions);
        expect(d, text[i]);
    }
}

TEST(it_finds_a_wrong_bitmap)
{
    for (unsigned leak = 0; leak < 2; leak++) {
        struct disk *d = begin();
        uint64_t place = leak ? 1000 : d->leaf.pointer[10].place;
        d->bitmap.slab[place / SLAB_BLOCKS] ^= (uint16_t)(1u << place % SLAB_BLOCKS);
        t_forge_meta_page(&d->t, meta_bitmap_page0(&d->t.geometry), &d->bitmap);
        expect(d, leak ? "N5: the bitmap has 8 places instead of 7" : "N5: the bitmap lacks");
    }
}

TEST(it_finds_wrong_checksums)
{
    static const char *const text[] = {"the data of block 10", "the map page", "a page of meta"};
    for (unsigned i = 0; i < ARRAY_LEN(text); i++) {
        struct disk *d = begin();
        uint64_t off = t_find_meta_page(&d->t, 0);
        struct sim_disk *disk =
            i == 2 ? d->t.meta : (i ? t_find_leaf : t_find_data)(&d->t, 0, 10, &off);
        sim_disk_flip(disk, off + 4000, 0);
        expect(d, text[i]);
    }
}
