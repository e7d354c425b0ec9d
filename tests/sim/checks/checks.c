/* SPDX-License-Identifier: Apache-2.0 */
/* Watching: frames cut out of what connections carry, writes by their disk, and what is checked
 * when a request is answered. The rules are in the other check_*.c. */
#include "tests/sim/checks/checks.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "replica/group/group.h"
#include "tests/sim/checks/internal.h"

#define SAMPLE_NS (20 * NS_PER_MS)

/* ---- frames ---- */

static uint32_t frame_need(const struct wire_header *h)
{
    return (uint32_t)sizeof *h + (h->body_len <= WIRE_BODY_MAX ? h->body_len : 0);
}

static void take_frame(struct checks *ck, struct ck_stream *s, const char *host,
                       const uint8_t *frame)
{
    const struct wire_header *h = (const void *)frame;
    s->skip = h->payload_len;
    s->have = 0;
    ck_message(ck, host, s->conn, h, frame + sizeof *h);
}

static void stream_reserve(struct ck_stream *s, uint32_t need)
{
    if (need <= s->cap)
        return;
    s->cap = need < 4096 ? 4096 : need;
    s->buf = realloc(s->buf, s->cap);
    assert(s->buf);
}

/* Takes the next `len` bytes of the payload of the frame in s->buf. */
static void take_payload(struct checks *ck, const struct ck_stream *s, const uint8_t *p,
                         uint32_t len)
{
    const struct wire_header *h = (const void *)s->buf;
    if (h->type != MSG_ACCEPT)
        return;
    assert(len % BLOCK_SIZE == 0);
    const uint32_t *crc = (const void *)(s->buf + sizeof *h + sizeof(struct wire_accept) +
                                         sizeof(struct entry_format));
    crc += (h->payload_len - s->skip) / BLOCK_SIZE;
    for (uint32_t i = 0; i < len / BLOCK_SIZE; i++)
        ck_note_block(ck, crc[i], p + (size_t)i * BLOCK_SIZE);
}

/* Bytes of a connection in order, however they are cut. What does not begin as a frame of ours
 * belongs to another protocol. */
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
        if (h->magic != WIRE_MAGIC)
            s->foreign = true;
        else if (s->have == frame_need(h))
            take_frame(ck, s, host, s->buf);
    }
}

/* Returns the index of the replica with this address, or SIM_NODES. */
static unsigned node_at(const struct checks *ck, const char *address)
{
    for (unsigned i = 0; i < ck->cluster->n_nodes; i++)
        if (strcmp(ck->cluster->node[i].address, address) == 0)
            return i;
    return SIM_NODES;
}

static void on_sent(void *user, const char *host, uint32_t conn, const char *address,
                    const struct segment *segs, unsigned n)
{
    struct checks *ck = user;
    struct ck_stream *s = &ck->stream[conn % CK_STREAMS];
    if (s->conn !=
        conn) { /* numbers are not used again; so many connections do not live at a time */
        s->conn = conn;
        s->have = s->skip = 0;
        s->node = node_at(ck, address);
        s->foreign = s->node == SIM_NODES;
    }
    for (unsigned i = 0; i < n && !s->foreign; i++)
        stream_feed(ck, s, host, segs[i].ptr, segs[i].len);
}

/* ---- writes ---- */

/* Returns the view of the replica that has this disk, or NULL if the disk is not watched. */
static struct ck_view *view_of_disk(struct checks *ck, const struct sim_disk *d)
{
    for (unsigned i = 0; i < ck->cluster->n_nodes && !ck->cluster->broken; i++) {
        const struct machine *n = &ck->cluster->node[i];
        if (n->dir != sim_disk_dir(d) || n->formatting)
            continue;
        struct ck_view *v = ck_view_of(ck, i);
        ck_view_alive(v);
        ck_further_follow(ck, n);
        return v->gone ? NULL : v;
    }
    return NULL;
}

static void on_written(void *user, struct sim_disk *d, uint64_t off, const uint8_t *data,
                       uint64_t len, unsigned flags)
{
    struct ck_view *v = view_of_disk(user, d);
    if (!v)
        return;
    ck_sample_tail(v);
    if (d == v->wal)
        ck_wal_written(v, data, len);
    else if (d == v->meta && off < 2 * BLOCK_SIZE)
        ck_look_at_root(v); /* Each root is checked before the next is written. */
    else if (image_is_extent(d))
        ck_extent_written(v, d, off, data, len, flags);
}

static void on_discarded(void *user, struct sim_disk *d, uint64_t off, uint64_t len)
{
    struct ck_view *v = view_of_disk(user, d);
    if (v)
        ck_extent_discarded(v, d, off, len);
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
        if (!whole && q->op == EXPORT_TRIM)
            continue;
        const uint8_t *data =
            whole && write ? whole_block(q, block * BLOCK_SIZE - q->offset) : NULL;
        bool known = data || (whole && !write);
        uint32_t crc = data ? crc32c(data, BLOCK_SIZE) : CRC32C_ZERO_BLOCK;
        const struct model_block *b = model_block(ck->model, block);
        bool found = false;
        for (uint32_t i = b->n; i-- > 0 && b->version[i].chosen_ns >= began_ns && !found;)
            found = !known || b->version[i].crc == crc;
        ck->stats.answered_blocks++;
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

/* Unless damage goes beyond a minority, no replica forgets an acknowledgement, so every report of a
 * contradiction is a false alarm. */
static void sample_divergence(struct checks *ck)
{
    for (unsigned i = 0; i < ck->cluster->n_nodes && !ck->cluster->beyond; i++) {
        const struct machine *n = &ck->cluster->node[i];
        const struct replica_group *g =
            n->ready && n->replica ? replica_find_group(n->replica, SIM_GROUP) : NULL;
        if (g && (g->divergence.frontend_slot != 0 ||
                  store_divergence(n->replica->store, SIM_GROUP)->n_peers > 0))
            CK_FAIL(ck, "divergence: %s reports a contradiction, and all committed logs agree",
                    n->host);
    }
}

static void sample(void *user)
{
    struct checks *ck = user;
    if (ck->cluster->broken || ck->over)
        return;
    ck_sample_memory(ck);
    ck_sample_leases(ck);
    sample_divergence(ck);
    sim_at(ck->cluster->world, sim_now(ck->cluster->world) + SAMPLE_NS, sample, ck);
}

struct checks *checks_new(struct cluster *c)
{
    struct checks *ck = calloc(1, sizeof *ck);
    assert(ck);
    ck->cluster = c;
    ck->models = (struct models){.cluster = c,
                                 .first_block = c->sizes.unused_bytes / BLOCK_SIZE,
                                 .end_block = c->sizes.volume_bytes / BLOCK_SIZE};
    ck->model = models_add(&ck->models, SIM_GROUP, &c->members, NULL);
    ck->members[0].m = c->members;
    ck->n_members = 1;
    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        ck_view_of(ck, i);
    struct sim_tap tap = {
        .sent = on_sent, .written = on_written, .discarded = on_discarded, .user = ck};
    sim_set_tap(c->world, &tap);
    sample(ck);
    return ck;
}

void checks_damage(struct checks *ck, unsigned node)
{
    if (!ck)
        return;
    struct ck_view *v = ck_view_of(ck, node);
    ck_look_at_root(v); /* The damage may hit a root that the checker has not seen yet. */
    v->damaged = true;
}

void checks_state_lost(struct checks *ck, unsigned node, const char *how)
{
    struct ck_view *v = ck_view_of(ck, node);
    v->lost = how;
    v->damaged = v->gone = true;
}

bool checks_is_damaged(struct checks *ck, unsigned node)
{
    const struct ck_view *v = ck->of_node[node];
    return v && v->disk == ck->cluster->node[node].disks && v->damaged;
}

uint64_t checks_durable_commit(struct checks *ck, unsigned node)
{
    struct ck_view *v = ck_view_of(ck, node);
    ck_view_advance(v);
    return v->commit;
}

bool checks_member_is_gone(struct checks *ck, unsigned node)
{
    struct ck_view *v = ck_view_of(ck, node);
    ck_look_at_root(v);
    const struct root *root = image_root(v->meta);
    for (uint32_t page = 0; root && page < ck->cluster->geometry.group_pages; page++) {
        const struct group_page *g = image_meta_page(v->node, root, page);
        if (g && g->group == SIM_GROUP)
            return false;
    }
    return v->dropped && root;
}

/* The new view continues to read the WAL where the old view has stopped. */
void checks_new_member(struct checks *ck, unsigned node)
{
    struct ck_view *old = ck_view_of(ck, node);
    old->gone = true;
    ck->of_node[node] = NULL;
    struct ck_view *v = ck_view_of(ck, node);
    v->lsn = old->lsn;
    v->seq = old->seq;
    v->prev_lsn = old->prev_lsn;
    v->prev_crc = old->prev_crc;
    v->incarnation = old->incarnation;
    v->start_lsn = old->start_lsn;
    v->want_start = old->want_start;
    v->has_side_group = old->has_side_group;
    v->damaged = old->damaged;
    ck_look_at_root(v);
}

void checks_voters_know(struct checks *ck, const struct membership *m)
{
    unsigned know = 0;
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct machine *n = cluster_node_of(ck->cluster, &m->voter[i]);
        struct ck_view *v = n ? ck_view_of(ck, n->index) : NULL;
        if (v)
            ck_look_at_root(v);
        know += !v || v->damaged || v->commit >= m->slot;
    }
    if (know < quorum_size(m->n_voters) && !ck->over)
        CK_FAIL(ck, "membership: an order is done, and %u of %u voters durably know slot %llu",
                know, m->n_voters, LLU(m->slot));
}

void checks_audit(struct checks *ck)
{
    if (!ck || ck->over)
        return;
    for (unsigned i = 0; i < ck->n_views && !ck->cluster->broken; i++) {
        ck_view_advance(ck->view[i]);
        if (!ck->cluster->broken && !ck->view[i]->gone &&
            (ck->view[i]->created || (ck->models.n > 1 && !ck->view[i]->node->formatting)))
            ck_audit_view(ck->view[i]);
    }
}

struct models *checks_models(struct checks *ck)
{
    return &ck->models;
}

const struct checks_stats *checks_stats(const struct checks *ck)
{
    return &ck->stats;
}

void checks_end(struct checks *ck)
{
    ck->over = true;
    sim_set_tap(ck->cluster->world, NULL);
}

void checks_free(struct checks *ck)
{
    if (!ck)
        return;
    sim_set_tap(ck->cluster->world, NULL);
    for (unsigned i = 0; i < CK_STREAMS; i++)
        free(ck->stream[i].buf);
    for (unsigned i = 0; i < ck->n_views; i++) {
        free(ck->view[i]->slot);
        free(ck->view[i]->owner);
        free(ck->view[i]->reference);
        free(ck->view[i]);
    }
    ck_slots_free(ck);
    ck_further_free(ck);
    models_free(&ck->models);
    free(ck);
}
