/* SPDX-License-Identifier: Apache-2.0 */
/* Loads and commits the pages of meta (see meta.h, and docs/internals/store.md#recovery).
 *
 * If a page is damaged, the store refuses to open. A replica that does not know its promises or the
 * owners of its blocks must not guess, and has to be rebuilt from its peers. Only a store that
 * salvages continues without the page. */
#include "replica/store/disk/meta.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"

/* The number of pages that one read covers. Both places of each page are read. */
#define WINDOW_PAGES 128u

/* Returns the CRC of the checkpoint header as if its field `crc` were zero. */
static uint32_t header_crc(const struct root *r)
{
    static const uint8_t zero[sizeof r->crc];
    size_t at = offsetof(struct root, crc), after = at + sizeof zero;
    uint32_t crc = crc32c_extend(crc32c(r, at), zero, sizeof zero);
    return crc32c_extend(crc, (const uint8_t *)r + after, sizeof *r - after);
}

void meta_seal_header(struct root *r)
{
    r->magic = CHECKPOINT_HEADER_MAGIC;
    r->version = DISK_VERSION;
    r->crc = header_crc(r);
}

static uint32_t dirty_bits(const struct meta *m)
{
    return meta_index_pages(&m->geometry) * INDEX_ENTRIES;
}

void meta_init(struct meta *m, struct store_env *env, struct dev *dev, const struct superblock *sb,
               unsigned shard, const struct meta_callbacks *cb)
{
    assert(dev->size_bytes >= meta_file_bytes(&sb->meta));
    *m = (struct meta){.env = env,
                       .dev = dev,
                       .geometry = sb->meta,
                       .identity = uuid_is_zero(&sb->formatted_identity) ? sb->identity
                                                                         : sb->formatted_identity,
                       .shard = shard,
                       .cb = *cb};

    m->header = store_alloc_pages(1);
    m->next = store_alloc_pages(1);
    m->index = store_alloc_pages(meta_index_pages(&m->geometry));
    m->dirty = must_calloc(dirty_bits(m) / 64, sizeof *m->dirty);
    m->write_pages = store_alloc_pages(META_IN_FLIGHT);
}

void meta_free(struct meta *m)
{
    free(m->header);
    free(m->next);
    free(m->index);
    free(m->dirty);
    free(m->write_pages);
    free(m->window);
}

/* ---- stored pages ---- */

static uint32_t first_page_position(const struct meta *m)
{
    return 1 + meta_index_pages(&m->geometry);
}

/* Describes the page at this position (see struct meta_stored). Returns false if it is absent. */
static bool stored_at(const struct meta *m, uint32_t position, struct meta_stored *ret)
{
    *ret = (struct meta_stored){.position = position, .page = UINT32_MAX};
    if (position == 0) {
        ret->offset = meta_header_offset(m->header->checkpoint);
        ret->crc = crc32c(m->header, BLOCK_SIZE);
        return true;
    }

    const struct page_index *index = &m->header->index;
    /* The checkpoint header describes the index pages, and they describe the logical pages. */
    uint32_t i = position - 1;
    if (position >= first_page_position(m)) {
        ret->page = position - first_page_position(m);
        index = &m->index[ret->page / INDEX_ENTRIES].index;
        i = ret->page % INDEX_ENTRIES;
    }

    /* The places of the logical pages directly follow those of the index pages. */
    ret->offset = meta_index_offset(position - 1, bit_get(index->place, i));
    ret->crc = index->crc[i];
    return bit_get(index->present, i);
}

static uint32_t end_position(const struct meta *m)
{
    return first_page_position(m) + meta_pages(&m->geometry);
}

bool meta_next_stored(const struct meta *m, uint32_t from, struct meta_stored *ret)
{
    assert(m->state == META_IDLE);
    for (uint32_t position = from; position < end_position(m); position++)
        if (stored_at(m, position, ret))
            return true;
    return false;
}

void meta_rewrite(struct meta *m, const struct meta_stored *p)
{
    if (p->page != UINT32_MAX)
        meta_mark_dirty(m, p->page);
    else if (p->position > 0)
        bit_set(m->dirty_index, p->position - 1);
}

/* ---- loading ---- */

PRINTF_LIKE(3, 4) static void refuse(struct meta *m, int err, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(m->why.text, sizeof m->why.text, fmt, ap);
    va_end(ap);
    m->cb.on_loaded(m->cb.user, err, m->why.text);
}

/* Returns the position after the last page of the window that begins at m->cursor. */
static uint32_t window_end(const struct meta *m)
{
    return (uint32_t)min_u64(m->cursor + WINDOW_PAGES, end_position(m));
}

/* Verifies a page that was read. A logical page goes to its owner, and an index page stays here.
 * Returns NULL, or the reason why the page is not usable. */
static const char *take_page(struct meta *m, const struct meta_stored *p, const uint8_t *bytes)
{
    if (crc32c(bytes, BLOCK_SIZE) != p->crc)
        return "is damaged or out of date";
    if (p->page != UINT32_MAX)
        return m->cb.load_page(m->cb.user, p->page, bytes);
    memcpy(&m->index[p->position - 1], bytes, BLOCK_SIZE);
    return NULL;
}

static void read_window(struct meta *m);

static void on_window(struct tolerant_read *read)
{
    struct meta *m = container_of(read, struct meta, tolerant_read);
    bool salvages = m->env->options.salvages; /* The checksums then decide about each page. */
    if (read->err && !salvages) {
        refuse(m, read->err,
               "meta: cannot read the checkpoint: %s; if the error persists, replace the disk "
               "(qbd rebuild)",
               strerror(-read->err));
        return;
    }

    uint64_t start = meta_index_offset(m->cursor - 1, false);
    for (uint32_t position = m->cursor; position < window_end(m); position++) {
        struct meta_stored p;
        const char *why =
            stored_at(m, position, &p) ? take_page(m, &p, m->window + (p.offset - start)) : NULL;

        if (why && salvages) {
            /* A damaged index page loses all logical pages that it describes. */
            bool is_index = p.page == UINT32_MAX;
            m->cb.skip_pages(m->cb.user, is_index ? (position - 1) * INDEX_ENTRIES : p.page,
                             is_index ? INDEX_ENTRIES : 1);
        } else if (why) {
            refuse(m, -EBADMSG, "meta: %s %u of checkpoint %llu %s",
                   p.page == UINT32_MAX ? "index page" : "page",
                   p.page == UINT32_MAX ? position - 1 : p.page,
                   (unsigned long long)m->header->checkpoint, why);
            return;
        }
    }

    m->cursor = window_end(m);
    read_window(m);
}

/* Reads the next window that has a stored page, or ends the loading. An unreadable page does no
 * harm in a place that is not current. */
static void read_window(struct meta *m)
{
    struct meta_stored first;
    if (!meta_next_stored(m, m->cursor, &first)) {
        free(m->window);
        m->window = NULL;
        m->cb.on_loaded(m->cb.user, 0, NULL);
        return;
    }

    m->cursor = first.position;
    tolerant_read_start(&m->tolerant_read, m->dev, meta_index_offset(m->cursor - 1, false),
                        m->window, 2 * (uint64_t)(window_end(m) - m->cursor) * BLOCK_SIZE,
                        on_window);
}

static bool header_is_intact(const struct root *r, unsigned place)
{
    bool is_sealed = r->magic == CHECKPOINT_HEADER_MAGIC && r->crc == header_crc(r);
    return is_sealed && r->checkpoint > 0 && (r->checkpoint & 1) == place;
}

const struct root *meta_pick_header(const struct root *headers)
{
    const struct root *best = NULL;
    for (unsigned place = 0; place < 2; place++) {
        const struct root *r = &headers[place];
        if (header_is_intact(r, place) && (!best || r->checkpoint > best->checkpoint))
            best = r;
    }
    return best;
}

static const char *header_problem(const struct meta *m, const struct root *r)
{
    if (r->version != DISK_VERSION)
        return "its format version is unknown";

    bool is_aligned = r->tail_lsn % BLOCK_SIZE == 0 && r->redo_lsn % BLOCK_SIZE == 0;
    if (r->tail_lsn > r->redo_lsn || !is_aligned || r->tail_seq == 0)
        return "its WAL positions are invalid";

    if (!uuid_equal(&r->identity, &m->identity))
        return "the file belongs to another replica";
    return r->shard != m->shard ? "the file belongs to another shard" : NULL;
}

/* If the newer checkpoint header has rotted, the older checkpoint header works as long as the WAL
 * has all later records. Otherwise the WAL's recovery refuses to start, or a page fails its
 * checksum. */
static void on_headers(struct tolerant_read *read)
{
    struct meta *m = container_of(read, struct meta, tolerant_read);
    if (read->err) {
        refuse(m, read->err, "meta: cannot read the checkpoint roots: %s", strerror(-read->err));
        return;
    }

    const struct root *best = meta_pick_header((const void *)m->window);
    const char *why = best ? header_problem(m, best) : "both checkpoint roots are damaged";
    if (why) {
        refuse(m, -EBADMSG, "meta: no usable checkpoint (%s)", why);
        return;
    }

    *m->header = *best;
    m->cursor = 1;
    read_window(m);
}

static void on_load_flushed(struct io_op *op)
{
    struct meta *m = container_of(op, struct meta, op);
    if (op->result < 0)
        refuse(m, (int)op->result, "meta: cannot flush the file: %s", strerror((int)-op->result));
    else
        tolerant_read_start(&m->tolerant_read, m->dev, 0, m->window, 2 * BLOCK_SIZE, on_headers);
}

/* A killed daemon may have left a checkpoint header that is not durable yet. A power cut would undo
 * it, and later state would then refer to a checkpoint that never existed. So the flush comes
 * first. */
void meta_load(struct meta *m)
{
    m->window = store_alloc_pages(2 * WINDOW_PAGES);
    m->op.fn = on_load_flushed;
    if (m->env->options.salvages)
        on_load_flushed(&m->op);
    else
        dev_flush(m->dev, &m->op);
}

/* ---- committing ---- */

static void on_written(struct io_op *op)
{
    struct meta_write *w = container_of(op, struct meta_write, op);
    struct meta *m = w->meta;
    w->busy = false;
    m->in_flight--;
    if (op->result < 0)
        env_fail(m->env, (int)op->result, "cannot write the checkpoint");
    env_kick(m->env);
}

/* Returns an unused operation whose iov is its own page. The caller has checked in_flight. */
static struct meta_write *idle_write(struct meta *m)
{
    unsigned i = 0;
    while (m->write[i].busy)
        i++;
    assert(i < META_IN_FLIGHT);
    m->write[i] = (struct meta_write){
        .op.fn = on_written, .iov = {m->write_pages + i * BLOCK_SIZE, BLOCK_SIZE}, .meta = m};
    return &m->write[i];
}

static struct io_op *begin_write(struct meta_write *w)
{
    w->busy = true;
    w->meta->in_flight++;
    return &w->op;
}

/* Makes w's page entry i of the index, and writes it unless it is all zero. `offset` is the first
 * of its two places. Returns false if the page was absent and stays so. */
static bool store_page(struct meta_write *w, struct page_index *index, uint32_t i, uint64_t offset)
{
    const uint8_t *bytes = w->iov.iov_base;
    bool present =
        bytes[0] != 0 || memcmp(bytes, bytes + 1, BLOCK_SIZE - 1) != 0; /* Not all zero. */
    if (!present && !bit_get(index->present, i))
        return false;

    bit_assign(index->present, i, present);
    index->crc[i] = present ? crc32c(bytes, BLOCK_SIZE) : 0;
    if (present) {
        /* The current checkpoint header still refers to the page's present place. */
        bool place = !bit_get(index->place, i);
        bit_assign(index->place, i, place);
        dev_write(w->meta->dev, &w->iov, 1, offset + place * BLOCK_SIZE, 0, begin_write(w));
    }
    return true;
}

/* This function and write_indexes() return true when they have submitted all their writes. */
static bool write_pages(struct meta *m)
{
    while ((m->cursor = bits_next(m->dirty, m->cursor, dirty_bits(m))) < dirty_bits(m)) {
        if (m->in_flight == META_IN_FLIGHT)
            return false;

        uint32_t page = m->cursor++;
        struct meta_write *w = idle_write(m);
        bit_clear(m->dirty, page);
        m->cb.fill_page(m->cb.user, page, memset(w->iov.iov_base, 0, BLOCK_SIZE));
        if (store_page(w, &m->index[page / INDEX_ENTRIES].index, page % INDEX_ENTRIES,
                       meta_page_offset(&m->geometry, page, false)))
            bit_set(m->dirty_index, page / INDEX_ENTRIES);
    }
    return true;
}

static bool write_indexes(struct meta *m)
{
    bits_for_each(i, m->dirty_index, INDEX_ENTRIES) {
        if (m->in_flight == META_IN_FLIGHT)
            return false;

        struct meta_write *w = idle_write(m);
        bit_clear(m->dirty_index, i);
        memcpy(w->iov.iov_base, &m->index[i], BLOCK_SIZE);
        store_page(w, &m->next->index, i, meta_index_offset(i, false));
    }
    return true;
}

static void write_header(struct meta *m)
{
    struct meta_write *w = idle_write(m);
    assert(meta_header_offset(m->next->checkpoint) != meta_header_offset(m->header->checkpoint));
    meta_seal_header(m->next);
    w->iov.iov_base = m->next;
    dev_write(m->dev, &w->iov, 1, meta_header_offset(m->next->checkpoint), IO_DURABLE,
              begin_write(w));
}

struct root *meta_commit_begin(struct meta *m)
{
    assert(m->state == META_IDLE && m->in_flight == 0);
    *m->next = *m->header;
    m->next->checkpoint++;
    m->state = META_PAGES;
    m->cursor = 0;
    return m->next;
}

bool meta_commit_advance(struct meta *m)
{
    assert(m->state != META_IDLE && !m->env->dead);

    if (m->state == META_PAGES && write_pages(m))
        m->state = META_INDEXES;

    /* The flush covers only the writes that have completed. */
    if (m->state == META_INDEXES && write_indexes(m) && m->in_flight == 0) {
        m->state = META_FLUSH;
        dev_flush(m->dev, begin_write(idle_write(m)));
    }

    /* The flush of a write probe may be the one that reports the loss of these pages. */
    if (m->state == META_FLUSH && m->in_flight == 0 && m->n_probes == 0) {
        m->state = META_HEADER;
        write_header(m);
    }

    if (m->state != META_HEADER || m->in_flight > 0)
        return false;
    *m->header = *m->next;
    m->state = META_IDLE;
    return true;
}
