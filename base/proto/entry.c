/* SPDX-License-Identifier: Apache-2.0 */
/* Creates, verifies, encodes and decodes entries. The wire and the WAL use the same encoding.
 *
 * Invariants:
 * - An entry's struct is at the start of its meta buffer, followed by exactly the CRCs of its
 *   blocks or by its membership.
 * - Encoding and decoding are inverses. The decoder accepts nothing that the encoder would not
 *   write. */
#include "base/proto/entry.h"

#include <errno.h>

#include "base/proto/layout.h"
#include "base/proto/mirror.h"
#include "base/proto/shrink_undo.h"
#include "base/proto/writer_lock.h"
#include "base/util/crc32c.h"
#include "base/util/text.h"
#include "base/util/version.h"

/* Returns the number of bytes after the fixed part, both in memory and in the encoding. */
static size_t tail_bytes(enum entry_kind kind, uint32_t nblocks)
{
    switch (kind) {
    case ENTRY_WRITE:
        return (size_t)nblocks * sizeof(uint32_t);
    case ENTRY_MEMBER:
        return MEMBER_ENTRY_TAIL_BYTES;
    case ENTRY_TRIM:
    case ENTRY_ZERO:
    case ENTRY_EMPTY:
    case ENTRY_SESSION:
        return 0;
    }
    return 0;
}

/* Returns true if an entry of this kind may have this block range. */
static bool range_is_valid(unsigned kind, uint64_t block, uint32_t nblocks)
{
    uint32_t max;
    switch (kind) {
    case ENTRY_WRITE:
        max = ENTRY_MAX_BLOCKS;
        break;
    case ENTRY_TRIM:
    case ENTRY_ZERO:
        max = ENTRY_MAX_RANGE_BLOCKS;
        break;
    case ENTRY_EMPTY:
    case ENTRY_SESSION:
    case ENTRY_MEMBER:
        return block == 0 && nblocks == 0;
    default:
        return false;
    }

    return nblocks >= 1 && nblocks <= max && block <= GROUP_BLOCKS_MAX - nblocks;
}

static bool base_is_valid(const struct label *l)
{
    const struct clone_base *b = &l->base;
    if (b->group == 0)
        return bytes_are_zero(b, sizeof *b) && l->rewrite != LABEL_REWRITE_FLATTEN;

    bool has_snapshot = !uuid_is_zero(&b->snapshot.id) && b->snapshot.at.slot > 0;
    bool size_is_valid = b->size_blocks > 0 && b->size_blocks <= GROUP_BLOCKS_MAX;
    return (l->flags & LABEL_CLONE) && has_snapshot && size_is_valid;
}

static bool rewrite_is_valid(const struct label *l)
{
    if ((l->closed_by_job || l->left_incomplete) && l->level < ROLLBACK_JOB_LEVEL)
        return false;

    return l->rollback_state <= ROLLBACK_NO_SPACE &&
           (l->rewrite == LABEL_REWRITE_ROLLBACK ? l->rollback_to > 0
                                                 : l->rewrite <= LABEL_REWRITE_FLATTEN);
}

static bool label_is_valid(const struct label *l)
{
    if (!TEXT_IS_ASCII(l->name) || !TEXT_IS_ASCII(l->attached_to) || !label_clients_are_valid(l) ||
        !TEXT_IS_ASCII(l->disk_class))
        return false;

    bool has_machines = l->level >= MACHINES_LEVEL && l->trash.keep_s == 0;
    if (!has_machines && !TEXT_IS_ASCII(l->trash.name))
        return false;
    if (l->state > LABEL_DELETED || l->n_replicas > MEMBERS_MAX)
        return false;

    /* Only a hidden volume can be in the trash. */
    if (l->trash.keep_s && !(l->flags & LABEL_HIDDEN))
        return false;

    /* A label of a higher level may use further flags and fields. It is valid, so that it can be
     * reported, and the daemons refuse to use its group. */
    if (l->level > LEVEL_MAX)
        return true;

    unsigned known_flags = LABEL_READ_ONLY | LABEL_CATALOG | LABEL_CLONE | LABEL_HIDDEN |
                           LABEL_SMALL_SECTORS | LABEL_SETTABLE_FLAGS | LABEL_ADMITS_ATTACHED;
    if (l->level < WRITER_LOCK_LEVEL)
        known_flags &= ~(unsigned)LABEL_MULTI_WRITER;
    if (l->flags & ~known_flags)
        return false;

    unsigned highest_role = l->level >= MIRROR_LEVEL ? MIRROR_COMPLETE : MIRROR_PRIMARY;
    return base_is_valid(l) && rewrite_is_valid(l) && l->mirror_role <= highest_role;
}

static bool has_fragment_position(const struct uuid *member)
{
    return member_position(member) >= POSITION_FIRST_BLOCK &&
           member_position(member) <= POSITION_PARITY;
}

/* E1: the voters of a coded group have different positions, and are enough to decode it. */
static bool code_is_valid(const struct membership *m)
{
    const struct label *l = &m->label;
    if (!label_is_coded(l) || l->level > LEVEL_MAX)
        return true;

    for (const struct uuid *v = m->voter; v < m->voter + m->n_voters; v++)
        if (!has_fragment_position(v) || membership_voter_at(m, member_position(v)) != v)
            return false;
    for (unsigned i = 0; i < m->n_learners; i++)
        if (!has_fragment_position(&m->learner[i]))
            return false;

    bool is_known_code = l->n_data_fragments == STRIPE_BLOCKS && l->n_replicas == ERASURE_MEMBERS;
    bool may_be_coded = l->level >= ERASURE_LEVEL && !(l->flags & LABEL_CATALOG);
    bool has_whole_stripes = m->size_blocks % STRIPE_BLOCKS == 0;
    return is_known_code && may_be_coded && has_whole_stripes && m->n_voters >= STRIPE_BLOCKS;
}

bool membership_is_valid(const struct membership *m)
{
    if (m->n_voters < 1 || m->n_voters > MEMBERS_MAX || m->n_learners > MEMBERS_MAX)
        return false;
    if (m->size_blocks > GROUP_BLOCKS_MAX)
        return false;
    if (!label_is_valid(&m->label) || !layout_is_valid(m) || !code_is_valid(m))
        return false;

    /* Go through the voters and then the learners. Exactly the used elements are not zero, and no
     * identity appears twice. */
    const struct uuid *seen[2 * MEMBERS_MAX];
    unsigned n = 0;
    for (unsigned i = 0; i < 2 * MEMBERS_MAX; i++) {
        bool voter = i < MEMBERS_MAX;
        const struct uuid *id = voter ? &m->voter[i] : &m->learner[i - MEMBERS_MAX];
        bool used = voter ? i < m->n_voters : i - MEMBERS_MAX < m->n_learners;
        if (uuid_is_zero(id) == used)
            return false;

        for (unsigned k = 0; used && k < n; k++)
            if (uuid_equal(seen[k], id))
                return false;
        if (used)
            seen[n++] = id;
    }

    return true;
}

static size_t meta_bytes(enum entry_kind kind, uint32_t nblocks)
{
    return offsetof(struct entry, u) + tail_bytes(kind, nblocks);
}

/* Takes over the references to meta and payload. */
static struct entry *init_entry(struct buf *meta, enum entry_kind kind, uint64_t block,
                                uint32_t nblocks, struct buf *payload, uint32_t payload_off)
{
    struct entry *e = (struct entry *)meta->data;
    memset(e, 0, meta_bytes(kind, nblocks));
    e->meta = meta;
    e->payload = payload;
    e->payload_off = payload_off;
    e->kind = (uint8_t)kind;
    e->block = block;
    e->nblocks = nblocks;
    return e;
}

struct entry *entry_new(struct arena *a, enum entry_kind kind, uint64_t block, uint32_t nblocks,
                        struct buf *payload, uint32_t payload_off)
{
    assert(range_is_valid(kind, block, nblocks));
    assert(kind == ENTRY_WRITE || !payload);
    if (payload) {
        assert(payload_off % BLOCK_SIZE == 0);
        assert(payload_off <= payload->cap && nblocks * BLOCK_SIZE <= payload->cap - payload_off);
    }

    /* An entry without blocks must never fail, because only a session start can free an arena
     * that recovered entries have filled. */
    size_t bytes = meta_bytes(kind, nblocks);
    bool ignores_limit = nblocks == 0;
    struct buf *meta = ignores_limit ? buf_alloc_must(a, bytes) : buf_alloc(a, bytes);
    return meta ? init_entry(meta, kind, block, nblocks, payload, payload_off) : NULL;
}

void entry_unref(struct entry *e)
{
    if (!e)
        return;
    if (e->meta->refs == 1) {
        buf_unref(e->payload);
        e->payload = NULL;
    }
    buf_unref(e->meta);
}

int entry_verify(const struct entry *e)
{
    if (e->kind != ENTRY_WRITE)
        return -1;
    assert(e->payload);
    const uint32_t *crc = e->u[0].crc;
    for (uint32_t i = 0; i < e->nblocks; i++)
        if (crc32c(entry_block_data(e, i), BLOCK_SIZE) != crc[i])
            return (int)i;
    return -1;
}

size_t entry_encoded_bytes(const struct entry *e)
{
    return sizeof(struct entry_format) + tail_bytes(e->kind, e->nblocks);
}

void entry_encode(const struct entry *e, uint8_t *to)
{
    struct entry_format f = {
        .group = e->group,
        .slot = e->slot,
        .e_round = e->e.counter,
        .block = e->block,
        .nblocks = e->nblocks,
        .kind = e->kind,
        .flags = e->flags,
    };

    memcpy(f.e_proposer, e->e.proposer.b, sizeof f.e_proposer);
    memcpy(to, &f, sizeof f);
    memcpy(to + sizeof f, e->u, tail_bytes(e->kind, e->nblocks));
}

static bool format_is_valid(const struct entry_format *f)
{
    /* A coded range covers whole stripes, and a coded WRITE lies within one chunk. */
    bool has_whole_stripes =
        f->nblocks > 0 && f->block % STRIPE_BLOCKS == 0 && f->nblocks % STRIPE_BLOCKS == 0;
    bool is_in_one_chunk = f->block % CHUNK_BLOCKS + f->nblocks <= CHUNK_BLOCKS;
    unsigned known_flags = f->kind == ENTRY_WRITE ? ENTRY_FROM_RESERVE : 0;
    if (has_whole_stripes && (f->kind != ENTRY_WRITE || is_in_one_chunk))
        known_flags |= ENTRY_CODED;
    if ((f->flags & ~known_flags) || f->reserved != 0)
        return false;

    /* Slots and counters start at 1, and no proposer has the zero ID. */
    struct uuid proposer;
    memcpy(proposer.b, f->e_proposer, sizeof proposer.b);
    bool ballot_is_valid =
        f->e_round >= 1 && f->e_round <= BALLOT_COUNTER_MAX && !uuid_is_zero(&proposer);
    return f->slot >= 1 && ballot_is_valid && range_is_valid(f->kind, f->block, f->nblocks);
}

static int decode(struct arena *a, struct buf *(*alloc)(struct arena *, size_t),
                  const uint8_t *from, size_t len, struct entry **ret, size_t *ret_used)
{
    struct entry_format f;
    if (len < sizeof f)
        return -EBADMSG;

    memcpy(&f, from, sizeof f);
    if (!format_is_valid(&f))
        return -EBADMSG;

    size_t tail = tail_bytes(f.kind, f.nblocks);
    if (len - sizeof f < tail)
        return -EBADMSG;

    if (f.kind == ENTRY_MEMBER) {
        /* `from` may be unaligned, so check copies. */
        struct membership m;
        struct table_change c;
        memcpy(&m, from + sizeof f, sizeof m);
        memcpy(&c, from + sizeof f + sizeof m, sizeof c);
        if (!membership_is_valid(&m) || m.slot != f.slot || !table_change_is_valid(&c))
            return -EBADMSG;

        /* The row of a snapshot takes its size from this membership. */
        if (c.verb == TABLE_SNAPSHOT && m.size_blocks == 0)
            return -EBADMSG;

        uint64_t former_blocks = shrink_undo_former_blocks(&c);
        if (former_blocks && (former_blocks <= m.size_blocks || m.label.level < SHRINK_UNDO_LEVEL))
            return -EBADMSG;
    }

    struct buf *meta = alloc(a, meta_bytes(f.kind, f.nblocks));
    if (!meta)
        return -ENOMEM;

    struct entry *e = init_entry(meta, f.kind, f.block, f.nblocks, NULL, 0);
    e->flags = f.flags;
    e->group = f.group;
    e->slot = f.slot;
    e->e.counter = f.e_round;
    memcpy(e->e.proposer.b, f.e_proposer, sizeof f.e_proposer);
    memcpy(e->u, from + sizeof f, tail);

    *ret = e;
    *ret_used = sizeof f + tail;
    return 0;
}

int entry_decode(struct arena *a, const uint8_t *from, size_t len, struct entry **ret,
                 size_t *ret_used)
{
    return decode(a, buf_alloc, from, len, ret, ret_used);
}

int entry_decode_must(struct arena *a, const uint8_t *from, size_t len, struct entry **ret,
                      size_t *ret_used)
{
    return decode(a, buf_alloc_must, from, len, ret, ret_used);
}
