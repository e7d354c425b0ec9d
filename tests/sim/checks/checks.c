/* SPDX-License-Identifier: Apache-2.0 */
/* Observes the frames on connections and the writes to disks, and passes them to the rules in
 * the other files. It also checks that an acknowledged write is chosen. */
#include "tests/sim/checks/checks.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "tests/sim/checks/internal.h"

#define SAMPLE_NS (20 * NS_PER_MS)
#define MANAGED_SAMPLE_NS (250 * NS_PER_MS) /* These runs are longer and have longer leases. */

/* ---- frames ---- */

static uint32_t frame_need(const struct wire_header *h)
{
    return (uint32_t)sizeof *h + (h->body_len <= WIRE_BODY_MAX ? h->body_len : 0);
}

static void check_encryption(struct checks *ck, const struct ck_stream *s, const char *host,
                             const struct wire_header *h)
{
    const struct ck_group *grp = ck_find_volume(ck, group_of_key(h->group));
    bool is_catalog = grp && (ck_members(grp)->label.flags & LABEL_CATALOG);
    if ((is_catalog || h->type >= MSG_CREATE) && sim_flow_is_plain(ck->cluster->world, s->conn))
        CK_FAIL(ck, "%s sends %s%s without TLS", host, wire_type_name(h->type),
                is_catalog ? " for the catalog" : "");
}

static void take_frame(struct checks *ck, struct ck_stream *s, const char *host,
                       const uint8_t *frame)
{
    const struct wire_header *h = (const void *)frame;
    s->skip = h->payload_len;
    s->have = 0;
    check_encryption(ck, s, host, h);
    if (h->magic == WIRE_MAGIC) {
        ck_message(ck, host, s, h, frame + sizeof *h);
        return;
    }
    static _Alignas(8) uint8_t body[WIRE_BODY_MAX];
    struct wire_header unpacked = *h;
    const char *wrong = wire_unpack(&unpacked, frame + sizeof *h, body);
    assert(!wrong);
    ck_message(ck, host, s, &unpacked, body);
}

static void stream_reserve(struct ck_stream *s, uint32_t need)
{
    if (need <= s->cap)
        return;
    s->cap = need < 4096 ? 4096 : need;
    s->buf = must_realloc(s->buf, s->cap);
}

static void note_parity(struct checks *ck, const uint32_t *crc, const uint8_t *stripe)
{
    uint64_t parity[BLOCK_SIZE / 8], second[BLOCK_SIZE / 8];
    memcpy(parity, stripe, BLOCK_SIZE);
    memcpy(second, stripe + BLOCK_SIZE, BLOCK_SIZE);
    for (size_t i = 0; i < ARRAY_LEN(parity); i++)
        parity[i] ^= second[i];
    ck_note_block(ck, model_xor_crc(crc[0], crc[1]), (const uint8_t *)parity);
}

/* Takes the next `len` bytes of the payload of the frame in s->buf. */
static void take_payload(struct checks *ck, const struct ck_stream *s, const uint8_t *p,
                         uint32_t len)
{
    const struct wire_header *h = (const void *)s->buf;
    if (h->type != MSG_ACCEPT)
        return;
    assert(len % BLOCK_SIZE == 0);
    const struct entry_format *f = (const void *)(s->buf + sizeof *h + sizeof(struct wire_accept));
    const uint32_t *crc = (const void *)(f + 1);
    crc += (h->payload_len - s->skip) / BLOCK_SIZE;
    for (uint32_t i = 0; i < len / BLOCK_SIZE; i++)
        ck_note_block(ck, crc[i], p + (size_t)i * BLOCK_SIZE);
    for (size_t i = 0; (f->flags & ENTRY_CODED) && i + 1 < len / BLOCK_SIZE; i += 2)
        note_parity(ck, crc + i, p + i * BLOCK_SIZE);
}

/* Cuts a connection's bytes into frames. A connection without the magic number has another
 * protocol. */
static void stream_feed(struct checks *ck, struct ck_stream *s, const char *host, const uint8_t *p,
                        uint32_t len)
{
    while (len > 0 && !s->foreign) {
        if (s->skip) {
            uint32_t n = s->skip < len ? s->skip : len;
            take_payload(ck, s, p, n);
            s->skip -= n;
            p += n;
            len -= n;
            continue;
        }
        uint32_t want = s->have < sizeof(struct wire_header) ? (uint32_t)sizeof(struct wire_header)
                                                             : frame_need((const void *)s->buf);
        uint32_t n = want - s->have < len ? want - s->have : len;
        stream_reserve(s, want);
        memcpy(s->buf + s->have, p, n);
        s->have += n;
        p += n;
        len -= n;
        if (s->have < sizeof(struct wire_header))
            continue;
        const struct wire_header *h = (const void *)s->buf;
        if (h->magic != WIRE_MAGIC && h->magic != WIRE_MAGIC_PACKED)
            s->foreign = true;
        else if (s->have == frame_need(h))
            take_frame(ck, s, host, s->buf);
    }
}

static void on_sent(void *user, const char *host, uint32_t conn, const char *address,
                    const struct segment *segs, unsigned n)
{
    struct checks *ck = user;
    const struct cluster *c = ck->cluster;
    struct ck_stream *s = &ck->stream[conn % CK_STREAMS];
    /* Numbers are never reused, and the table is larger than the number of open connections. */
    if (s->conn != conn) {
        s->conn = conn;
        s->have = s->skip = 0;
        s->node = s->sender = NULL;
        for (const struct machine *x = c->node; x < c->node + c->n_nodes; x++) {
            if (strcmp(x->address, address) == 0)
                s->node = x;
            if (strcmp(x->host, host) == 0)
                s->sender = x;
        }
        s->foreign = !s->node;
    }
    for (unsigned i = 0; i < n && !s->foreign; i++)
        stream_feed(ck, s, host, segs[i].ptr, segs[i].len);
    if (c->on_sent)
        c->on_sent(c->user, host, segs, n);
}

/* ---- writes ---- */

/* Returns NULL if the file belongs to no disk that the checkers follow. */
static struct ck_disk *disk_of_file(struct checks *ck, const struct sim_disk *d)
{
    for (unsigned i = 0; i < ck->cluster->n_nodes && !ck->cluster->broken; i++) {
        const struct machine *n = &ck->cluster->node[i];
        const struct sim_shard *shard = &n->shard_at[n->shard_at[0].dir != sim_disk_dir(d)];
        if (shard->dir != sim_disk_dir(d) || n->formatting)
            continue;
        struct ck_disk *disk = ck_disk_of(ck, shard);
        ck_note_process(disk);
        return disk->gone ? NULL : disk;
    }
    return NULL;
}

static void on_written(void *user, struct sim_disk *d, uint64_t off, const uint8_t *data,
                       uint64_t len, unsigned flags)
{
    struct ck_disk *disk = disk_of_file(user, d);
    if (!disk)
        return;
    ck_sample_tail(disk);
    if (d == disk->wal)
        ck_wal_written(disk, data, len);
    else if (d == disk->meta && off < 2 * BLOCK_SIZE)
        /* Each checkpoint header is checked before the next is written. */
        ck_look_at_checkpoint(disk);
    else if (image_is_extent(d))
        ck_extent_written(disk, d, off, data, len, flags);
}

static void on_discarded(void *user, struct sim_disk *d, uint64_t off, uint64_t len)
{
    struct ck_disk *disk = disk_of_file(user, d);
    if (disk)
        ck_extent_discarded(disk, d, off, len);
}

/* ---- what a client was told ---- */

static const uint8_t *whole_block(const struct export_request *q, uint64_t at)
{
    for (uint32_t p = 0; p < q->n_pieces; p++) {
        if (at < q->data_len[p])
            return q->data[p] && q->data_len[p] - at >= BLOCK_SIZE
                       ? q->data[p]->data + q->data_off[p] + at
                       : NULL;
        at -= q->data_len[p];
    }
    return NULL;
}

void checks_answered(struct checks *ck, const struct export_request *q, uint64_t began_ns)
{
    bool write = q->op == EXPORT_WRITE;
    if (!ck || ck->over || ck->cluster->broken || ck->models.stale || q->error || q->length == 0 ||
        !(write || q->op == EXPORT_TRIM || q->op == EXPORT_ZERO))
        return;
    uint64_t end = q->offset + q->length;
    for (uint64_t block = max_u64(q->offset / BLOCK_SIZE, ck->models.first_block);
         block * BLOCK_SIZE < end && block < ck->models.end_block; block++) {
        bool whole = block * BLOCK_SIZE >= q->offset && (block + 1) * BLOCK_SIZE <= end;
        uint64_t unit = sizes_unit_bytes(&ck->cluster->sizes),
                 from = block * BLOCK_SIZE / unit * unit;
        if (q->op == EXPORT_TRIM && (from < q->offset || from + unit > end))
            continue;
        const uint8_t *data =
            whole && write ? whole_block(q, block * BLOCK_SIZE - q->offset) : NULL;
        bool known = data || (whole && !write);
        uint32_t crc = data ? crc32c(data, BLOCK_SIZE) : CRC32C_ZERO_BLOCK;
        uint64_t own = block;
        const struct model *m = model_locate(ck->first->model, &own);
        const struct model_block *b = model_block(m, own);
        bool found = false;
        uint32_t i = b->n;
        for (; i > 0 && b->version[i - 1].chosen_ns >= began_ns && !found; i--)
            found = !known || b->version[i - 1].crc == crc;
        /* Zeroing a block needs no entry if the chosen log had no data there at the request. */
        found |= whole && !write && (i == 0 || !b->version[i - 1].has_data);
        if (!found) {
            CK_FAIL(ck,
                    "durability: a client is told that its write of block %llu is done, and no "
                    "majority holds it",
                    LLU(block));
            return;
        }
    }
}

/* ---- life ---- */

static void sample(void *user)
{
    struct checks *ck = user;
    if (ck->cluster->broken || ck->over)
        return;
    ck_sample_memory(ck);
    for (struct ck_group *grp = ck->volumes; grp; grp = grp->next) {
        ck_sample_leases(grp);
        ck_sample_fragments(grp);
    }
    uint64_t ns = ck->cluster->sizes.managed ? MANAGED_SAMPLE_NS : SAMPLE_NS;
    sim_at(ck->cluster->world, sim_now(ck->cluster->world) + ns, sample, ck);
}

struct checks *checks_new(struct cluster *c)
{
    struct checks *ck = must_calloc(1, sizeof *ck);
    ck->cluster = c;
    ck->models = (struct models){.cluster = c,
                                 .first_block = c->sizes.unused_bytes / BLOCK_SIZE,
                                 .end_block = c->sizes.volume_bytes / BLOCK_SIZE};
    c->models = &ck->models;
    sim_bury(ck);
    if (!c->sizes.managed)
        ck->first = ck_note_volume(ck, SIM_GROUP, &c->members, c->members.size_blocks);
    struct sim_tap tap = {
        .sent = on_sent, .written = on_written, .discarded = on_discarded, .user = ck};
    sim_set_tap(c->world, &tap);
    sim_after_steps(c->world, ck_after_step, ck);
    sample(ck);
    return ck;
}

static struct ck_disk *main_disk(struct checks *ck, unsigned node)
{
    return ck_disk_of(ck, main_shard(&ck->cluster->node[node]));
}

/* Returns the machine's present member of the first volume, or NULL. */
static const struct ck_view *first_view(const struct ck_disk *disk)
{
    const struct ck_view *v = ck_view_on(disk, SIM_GROUP);
    return v && uuid_equal(&v->identity, &disk->node->member) ? v : NULL;
}

/* EXEMPT(damaged_disk) */
void checks_damage(struct checks *ck, unsigned node)
{
    for (unsigned i = 0; ck && i < cluster_n_shards(ck->cluster); i++) {
        struct ck_disk *disk = ck_disk_of(ck, &ck->cluster->node[node].shard_at[i]);
        /* The damage may hit a checkpoint header that the checker has not seen yet. */
        ck_look_at_checkpoint(disk);
        disk->damaged = true;
        ck->damaged_ns = sim_now(ck->cluster->world);
    }
}

/* EXEMPT(restored_disk) */
void checks_restored(struct checks *ck, unsigned node)
{
    for (unsigned i = 0; i < cluster_n_shards(ck->cluster); i++)
        ck_disk_of(ck, &ck->cluster->node[node].shard_at[i])->damaged = true;
}

void checks_state_lost(struct checks *ck, unsigned node, const char *how)
{
    struct ck_disk *disk = main_disk(ck, node);
    disk->lost = how;
    disk->damaged = disk->gone = true;
}

bool checks_is_damaged(struct checks *ck, unsigned node)
{
    const struct machine *n = &ck->cluster->node[node];
    const struct ck_disk *disk =
        ck->disk[node][machine_shard_of(n, ck->cluster->focus.group) - n->shard_at];
    return disk && disk->number == n->disks && disk->damaged;
}

uint64_t checks_durable_commit(struct checks *ck, unsigned node)
{
    struct ck_disk *disk = main_disk(ck, node);
    ck_advance(disk);
    return first_view(disk) ? first_view(disk)->commit : 0;
}

bool checks_lacks_group(struct checks *ck, const struct machine *n, uint64_t group)
{
    struct ck_disk *disk = ck_disk_of(ck, machine_shard_of(n, group));
    ck_advance(disk);
    return !disk->damaged && !ck_view_on(disk, group) &&
           !ck_view_on(disk, member_sibling_key(group));
}

bool checks_member_is_gone(struct checks *ck, unsigned node)
{
    struct ck_disk *disk = main_disk(ck, node);
    ck_look_at_checkpoint(disk);
    const struct root *header = image_header(disk->meta);
    for (uint32_t page = 0; header && page < ck->cluster->geometry.group_pages; page++) {
        const struct group_page *g = image_meta_page(disk->shard, header, page);
        if (g && g->group == SIM_GROUP)
            return false;
    }
    return first_view(disk) && first_view(disk)->dropped && header;
}

void checks_voters_know(struct checks *ck, uint64_t group, const struct membership *m)
{
    const struct ck_group *grp = ck_find_volume(ck, group);
    unsigned know = 0;
    if (ck->over || grp->forked)
        return;
    for (unsigned i = 0; i < grp->n_views; i++) {
        const struct ck_view *v = grp->view[i];
        if (!membership_has_voter(m, &v->identity))
            continue;
        ck_look_at_checkpoint(v->disk);
        know += ck_is_gone(v) || v->disk->damaged || v->commit >= m->slot;
    }
    if (know < membership_quorum_size(m->n_voters))
        GROUP_FAIL(grp, "membership: a command is done, and %u of %u voters durably know slot %llu",
                   know, m->n_voters, LLU(m->slot));
}

void checks_audit(struct checks *ck)
{
    for (unsigned i = 0; ck && !ck->over && i < ck->cluster->n_nodes; i++) {
        for (unsigned k = 0; k < SIM_SHARDS && !ck->cluster->broken; k++) {
            struct ck_disk *disk = ck->disk[i][k];
            if (disk)
                ck_advance(disk);
            if (disk && disk->views && !disk->gone && !ck->cluster->broken)
                ck_audit_disk(disk);
        }
    }
}

bool ck_has_snapshots(const struct checks *ck)
{
    for (unsigned i = 0; i < ck->models.n; i++)
        if (ck->models.volume[i]->n_snapshots > 0)
            return true;
    return false;
}

struct models *checks_models(struct checks *ck)
{
    return &ck->models;
}

void checks_end(struct checks *ck)
{
    ck->over = true;
    sim_set_tap(ck->cluster->world, NULL);
    sim_after_steps(ck->cluster->world, NULL, NULL);
}
