/* SPDX-License-Identifier: Apache-2.0 */
/* Loads the checkpoint: the group pages, the bitmap, the region table and the tables of snapshots
 * (docs/internals/store.md#recovery). replay.c then replays the WAL.
 *
 * All values that are read here are checked before use. If one is invalid, the store refuses to
 * open. In contrast, damaged pages of the map and damaged data are repaired from peers. */
#include "replica/store/store_internal.h"

static const char *load_group(struct store *s, uint32_t page, const struct group_page *p)
{
    struct group *g = groups_load(&s->groups, page, p);
    if (!g)
        return "has invalid values";
    if (!g->dropped)
        replay_seed(s, g, p);
    return NULL;
}

/* Checks the rows against the groups, which are loaded before them, and passes them to the map. */
static const char *load_regions(struct store *s, uint32_t index, const struct regions_page *p)
{
    for (const struct region_row *row = p->row; row < p->row + ROWS_PER_PAGE; row++) {
        bool stale = bits_any(row->stale, REGION_CHUNKS);
        if (!stale && !bits_any(row->present, REGION_CHUNKS))
            continue;

        const struct group *g =
            row->group_page < s->groups.n_pages ? s->groups.by_page[row->group_page] : NULL;
        if (!g)
            return "refers to a group that does not exist";
        if (stale && !g->dropped && (!g->resync.needed || g->resync.since == GROUP_SINCE_NONE))
            return "has stale chunks of a group that is complete";
    }

    return map_load_page(&s->map, index, p);
}

/* The rows of a group whose page is damaged must not take the other rows of the page with them. */
static const char *salvage_regions(struct store *s, uint32_t index, struct regions_page p)
{
    for (struct region_row *row = p.row; row < p.row + ROWS_PER_PAGE; row++)
        if (row->group_page >= s->groups.n_pages || !s->groups.by_page[row->group_page])
            *row = (struct region_row){0};
    return load_regions(s, index, &p);
}

void opening_skip_pages(void *user, uint32_t first, uint32_t n)
{
    struct store *s = user;
    const struct meta_geometry *g = &s->meta.geometry;
    s->opening.n_skipped++;
    s->opening.lacks_rows |= first < meta_clients_page0(g) && first + n > meta_regions_page0(g);
}

const char *opening_load_page(void *user, uint32_t page, const void *bytes)
{
    struct store *s = user;
    const struct meta_geometry *g = &s->meta.geometry;
    if (page < meta_bitmap_page0(g))
        return load_group(s, page, bytes);

    /* A store that salvages needs neither the bitmap nor the lists of clients. */
    if (s->env.options.salvages) {
        if (page < meta_regions_page0(g) || page >= meta_clients_page0(g))
            return NULL;
        return salvage_regions(s, page - meta_regions_page0(g),
                               *(const struct regions_page *)bytes);
    }

    /* An extent is used only after the superblock counts it. With an older superblock the store
     * would create that extent again, over its data. */
    if (page < meta_regions_page0(g))
        return allocator_load_page(&s->allocator, page - meta_bitmap_page0(g), bytes)
                   ? NULL
                   : "uses extent files that the superblock does not count, so the superblock is "
                     "older than meta";

    if (page < meta_clients_page0(g))
        return load_regions(s, page - meta_regions_page0(g), bytes);

    if (page >= meta_clients_page0(g) + g->group_pages)
        return "is not used by this version";
    struct group *owner = s->groups.by_page[page - meta_clients_page0(g)];
    return owner && replay_seed_clients(owner, bytes) ? NULL : "has invalid values";
}

static void load_tables(struct store *s);

static void on_table(struct table_reader *r, int err)
{
    struct store *s = container_of(r, struct store, opening.tables);
    struct group *g = s->groups.by_page[s->opening.table_page++];
    env_end_operation(&s->env);

    if (err && s->env.options.salvages) {
        g->salvage.lacks_table = true;
        s->opening.n_skipped++;
        load_tables(s);
        return;
    }

    if (err) {
        replay_refuse(s, err, "extents: the table of snapshots of group %llu %s",
                      (unsigned long long)g->id,
                      err == -EBADMSG ? "is damaged in both copies" : "cannot be read");
        return;
    }

    snapshots_load(&g->snapshots, r->table);

    /* The next checkpoint writes the table again if one copy is damaged, and frees it if the group
     * was dropped. */
    if (r->damaged || g->dropped) {
        groups_set_table(&s->groups, g, g->dropped ? NULL : table_copy(r->table));
        env_note_change(&s->env);
    }

    r->table = NULL;
    load_tables(s);
}

/* Reads the next group's table of snapshots, and begins the replay after the last one. Replay needs
 * the tables, because it applies their changes. */
static void load_tables(struct store *s)
{
    struct opening *o = &s->opening;
    for (; o->table_page < s->groups.n_pages; o->table_page++) {
        struct group *g = s->groups.by_page[o->table_page];
        if (!g || g->snapshots.stored.first[0].state == POINTER_NEVER)
            continue;

        o->tables.extents = &s->extents;
        o->tables.fn = on_table;
        env_begin_operation(&s->env);
        table_reader_start(&o->tables, &g->snapshots.stored);
        return;
    }

    replay_begin(s);
}

void opening_on_loaded(void *user, int err, const char *why)
{
    struct store *s = user;
    if (err)
        replay_refuse(s, err, "%s", why);
    else if ((why = map_loaded(&s->map)))
        replay_refuse(s, -EBADMSG, "meta: checkpoint %llu %s",
                      (unsigned long long)s->meta.header->checkpoint, why);
    else
        load_tables(s);
}

static void on_start_noted(struct starts *starts, int err)
{
    struct store *s = container_of(starts, struct store, starts);
    env_end_operation(&s->env);
    if (err) {
        replay_refuse(s, err, "meta: cannot update the list of starts: %s", strerror(-err));
        return;
    }

    s->opening.provisioning = true;
    env_kick(&s->env);
}

void opening_note_start(struct store *s)
{
    struct wal_stats wal;
    wal_get_stats(s->wal, &wal);
    env_begin_operation(&s->env);
    starts_add(&s->starts, s->meta.dev, meta_starts_offset(&s->meta.geometry), wal.incarnation,
               wal.recovered_seq, on_start_noted);
}

static void on_superblock_flushed(struct superblock_writer_request *q)
{
    struct store *s = container_of(q, struct store, opening.flush);
    if (q->err)
        replay_refuse(s, q->err, "superblock: cannot write or flush the file: %s",
                      strerror(-q->err));
    else
        meta_load(&s->meta);
}

/* A killed daemon may have left a superblock that is not durable yet. A power cut would undo it,
 * and later state would then refer to an extent that is not counted.
 *
 * The same request gives LEVEL_MIN to a superblock that lacks it (base/util/version.h). The disk
 * may therefore store all formats of that level as soon as it serves. */
void opening_begin(struct store *s)
{
    if (s->env.options.salvages) {
        s->allocator.has_no_bitmap = true;
        meta_load(&s->meta);
        return;
    }

    s->opening.flush.op = SUPERBLOCK_WRITER_LEVEL;
    s->opening.flush.level = LEVEL_MIN;
    s->opening.flush.fn = on_superblock_flushed;
    superblock_writer_submit(s->superblock_writer, s->env.reactor, &s->opening.flush);
}
