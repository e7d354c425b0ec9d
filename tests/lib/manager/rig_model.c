/* SPDX-License-Identifier: Apache-2.0 */
/* A model of the data that the rig's client has written. */
#include <inttypes.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tests/lib/manager/rig_internal.h"

#define PIECE_BYTES (128u << 10)
#define REPLY_WAIT_S 60u

/* An aligned range of a volume to which the client has written. */
struct piece {
    struct piece *next;
    char volume[128];
    uint64_t offset;
    uint8_t data[PIECE_BYTES];
    bool is_known[PIECE_BYTES];
};

static struct piece *pieces;
static char selected[128];

#define for_each_piece(p, name)                    \
    for (struct piece *p = pieces; p; p = p->next) \
        if (strcmp(p->volume, name) == 0)

void rig_model_reset(void)
{
    for (struct piece *p; (p = pieces); free(p))
        pieces = p->next;
}

void rig_model_select(const char *volume)
{
    TEXT_SET(selected, volume);
}

static struct piece *piece_at(const char *volume, uint64_t offset)
{
    offset -= offset % PIECE_BYTES;
    for_each_piece(p, volume) {
        if (p->offset == offset)
            return p;
    }
    struct piece *p = must_calloc(1, sizeof *p);
    TEXT_SET(p->volume, volume);
    p->offset = offset;
    p->next = pieces;
    return pieces = p;
}

void rig_model_note(const struct nbd_io *io, bool has_succeeded)
{
    uint64_t end = io->offset + io->length;
    bool has_data = io->type == NBD_CMD_WRITE;
    if (!has_data && io->type != NBD_CMD_WRITE_ZEROES && io->type != NBD_CMD_TRIM)
        return;
    for (uint64_t at = io->offset; has_data && at < end;)
        at = piece_at(selected, at)->offset + PIECE_BYTES;
    for_each_piece(p, selected) {
        uint64_t from = max_u64(p->offset, io->offset), to = min_u64(p->offset + PIECE_BYTES, end);
        if (from >= to)
            continue;
        memset(p->is_known + (from - p->offset), has_succeeded, to - from);
        if (has_data)
            memcpy(p->data + (from - p->offset), io->data + (from - io->offset), to - from);
        else
            memset(p->data + (from - p->offset), 0, to - from);
    }
}

void copy_model(const char *volume, const char *copy)
{
    for_each_piece(p, volume) {
        struct piece *to = piece_at(copy, p->offset);
        memcpy(to->data, p->data, sizeof p->data);
        memcpy(to->is_known, p->is_known, sizeof p->is_known);
    }
}

void write_data(uint64_t offset, uint64_t length)
{
    static uint64_t data[PIECE_BYTES / 8], serial;
    for (uint64_t done = 0; done < length; done += PIECE_BYTES) {
        uint32_t n = (uint32_t)min_u64(length - done, PIECE_BYTES);
        for (uint32_t i = 0; i * 8 < n; i++)
            data[i] = ++serial * UINT64_C(0x9e3779b97f4a7c15);
        assert_int_equal(transfer(NBD_CMD_WRITE, offset + done, data, n, REPLY_WAIT_S), 0);
    }
}

static void use_volume(const char *volume)
{
    if (!rig_has_client() || strcmp(selected, volume) != 0)
        (strchr(volume, '@') ? connect_reader : connect_client)("fe1", volume);
}

void write_until_logs_wrap(const char *volume)
{
    use_volume(volume);
    for (uint64_t n = 0; n < 2 * cluster->sizes.wal_bytes; n += 32 * SIM_KIB)
        write_data(SIM_MIB / 2, 32 * SIM_KIB);
}

void expect_data(const char *volume)
{
    static uint8_t data[PIECE_BYTES];
    unsigned n_pieces = 0;
    use_volume(volume);
    for_each_piece(p, volume) {
        uint32_t n = (uint32_t)min_u64(PIECE_BYTES, client_size_bytes() - p->offset);
        assert_int_equal(transfer(NBD_CMD_READ, p->offset, data, n, REPLY_WAIT_S), 0);
        for (uint32_t i = 0; i < n; i++)
            if (p->is_known[i] && data[i] != p->data[i])
                fail_msg("%s has wrong data at byte %" PRIu64, volume, p->offset + i);
        n_pieces++;
    }
    assert_true(n_pieces > 0);
}

static void on_read(struct store_read *r)
{
    r->fn = NULL;
}

static bool is_read(void *r)
{
    return !((struct store_read *)r)->fn;
}

int read_copy(const char *disk, const char *export, uint64_t offset, uint64_t length)
{
    static const uint8_t zeroes[BLOCK_SIZE];
    const struct machine *n = daemon_named(disk)->machine;
    struct store *store = n->replica->store;
    struct store_read r = {.group = peek_key(n, db), .nblocks = 1};
    r.view = strchr(export, '@') ? store_table(store, r.group)->row[0].ref.at.slot : 0;
    for (uint64_t at = offset; at < offset + length && r.err == 0; at += BLOCK_SIZE) {
        r.block = at / BLOCK_SIZE;
        r.fn = on_read;
        store_read(store, &r);
        assert_true(is_read(&r) ||
                    sim_run_until(cluster->world, is_read, &r, REPLY_WAIT_S * NS_PER_S));
        if (r.err == 0 && memcmp(r.zero[0] ? zeroes : r.buf->data,
                                 piece_at(export, at)->data + at % PIECE_BYTES, BLOCK_SIZE) != 0)
            fail_msg("%s has wrong data in block %" PRIu64 " of %s", disk, r.block, export);
        buf_unref(r.buf);
    }
    return r.err;
}

static unsigned flip_copies(struct sim_dir *dir, const uint8_t *block)
{
    unsigned n = 0;
    for (struct sim_disk *f = NULL; (f = sim_dir_next(dir, f));) {
        for (uint64_t off = 0; off < sim_disk_size(f); off += BLOCK_SIZE) {
            if (memcmp(sim_disk_page(f, off, false), block, BLOCK_SIZE) == 0) {
                sim_disk_flip(f, off + 100, 0);
                n++;
            }
        }
    }
    return n;
}

void corrupt(const char *disks, uint64_t offset)
{
    const struct piece *p = piece_at(selected, offset);
    assert_true(offset % BLOCK_SIZE == 0 && p->is_known[offset - p->offset]);
    pass_s(3); /* Until a checkpoint, a replica has the block in its memory. */
    for (struct machine *n = cluster->node; n < cluster->node + cluster->n_nodes; n++)
        if (!n->absent && rig_is_among(n->host, disks))
            assert_true(flip_copies(n->dir, p->data + (offset - p->offset)) > 0);
}
