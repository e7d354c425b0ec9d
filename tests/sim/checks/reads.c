/* SPDX-License-Identifier: Apache-2.0 */
/* Compares a member's answers to READ, BLOCK_STATUS and TABLE with the model, for every volume and
 * every snapshot (N1). */
#include "base/util/bits.h"
#include "tests/sim/checks/internal.h"

/* A request's place may be taken by another request if there are very many. */
static struct ck_asked *asked_of(struct ck_group *grp, uint32_t conn, uint64_t cookie)
{
    return &grp->checks->asked[(conn * UINT64_C(31) + (cookie >> 16) * 7 + cookie) % CK_ASKED];
}

void ck_note_read(struct ck_group *grp, uint32_t conn, const struct wire_header *h,
                  const struct wire_read *r)
{
    *asked_of(grp, conn ^ 1, h->cookie) = (struct ck_asked){.conn = conn ^ 1,
                                                            .cookie = h->cookie,
                                                            .group = h->group,
                                                            .watermark = r->watermark,
                                                            .snapshot = r->snapshot.id};
}

void ck_note_reader(struct ck_view *v, uint32_t conn, const struct wire_header *h, uint64_t slot)
{
    for (unsigned i = 0; v && i < v->group->model->n_snapshots; i++)
        if (v->group->model->snapshot[i].slot == slot)
            v->reader[i] = (struct ck_request){
                .conn = conn ^ 1, .cookie = h->cookie, .open_until = UINT64_MAX};
}

static void note_reader_answered(struct ck_view *v, uint32_t conn, const struct wire_header *h)
{
    for (struct ck_request *r = v->reader; r < v->reader + v->group->model->n_snapshots; r++)
        if (r->open_until == UINT64_MAX && r->conn == conn && r->cookie == h->cookie)
            r->open_until = v->group->checks->n_messages;
}

bool ck_reader_came(const struct ck_view *v, uint64_t slot, uint64_t since)
{
    for (unsigned i = 0; i < v->group->model->n_snapshots; i++)
        if (v->group->model->snapshot[i].slot == slot && v->reader[i].open_until > since)
            return true;
    return false;
}

/* Returns true if the reply must have the contents at slot *ret_slot. */
static bool check_reply(struct ck_view *v, struct model *m, uint32_t conn,
                        const struct wire_header *h, uint32_t status, uint64_t applied,
                        uint64_t *ret_slot)
{
    const struct ck_asked *asked = asked_of(v->group, conn, h->cookie);
    bool known =
        asked->conn == conn && asked->cookie == h->cookie && asked->group == group_of_key(h->group);
    if (v->group->model->all->stale || (status != DATA_OK && status != DATA_GONE))
        return false;
    if (status == DATA_OK && member_is_witness(&v->identity))
        VIEW_FAIL(v, "witness: T5: it sends %s", wire_type_name(h->type));
    if (known && !uuid_is_zero(&asked->snapshot)) {
        const struct model_snapshot *s = model_find_id(m, &asked->snapshot);
        bool deleted = m->membership.label.state == LABEL_DELETED;
        if (!s || (status == DATA_GONE && s->deleted_at > m->chosen && !deleted))
            VIEW_FAIL(v, "reads: it answers with status %u for a snapshot that %s", status,
                      s ? "is live" : "was never taken");
        *ret_slot = s ? s->slot : 0;
        return s && status == DATA_OK;
    }
    if (status == DATA_OK && (applied > m->chosen || (known && applied < asked->watermark)))
        VIEW_FAIL(v, "reads: its %s is as of slot %llu, which is too old or is not chosen",
                  wire_type_name(h->type), LLU(applied));
    *ret_slot = applied;
    return status == DATA_OK && (known || h->ballot_round != 0);
}

/* A replica that has resynced also lacks the blocks that all of its sources had lost. */
static bool may_have_bad_blocks(const struct ck_view *v)
{
    return v->disk->damaged || v->node->io_failed ||
           (v->resync_start > 0 && ck_any_damaged(v->group));
}

static void check_never(struct ck_view *v, const struct model *m, uint64_t block, uint64_t slot,
                        bool never)
{
    if (model_in_range(m, block) && never != (m->base && !model_version_at(m, block, slot)))
        VIEW_FAIL(v, "reads: it says that block %llu %s at slot %llu", LLU(block),
                  never ? "belongs to the base" : "hides the base", LLU(slot));
}

static void on_data(struct ck_view *v, struct model *m, uint32_t conn, const struct wire_header *h,
                    const struct wire_data *d)
{
    const uint32_t *crc = (const void *)(d + 1);
    uint64_t slot;
    if (d->status == DATA_BAD && !may_have_bad_blocks(v))
        VIEW_FAIL(v,
                  "false damage: it says that blocks %llu+%u are damaged, and nothing ever "
                  "happened to its disks",
                  LLU(d->block), d->nblocks);
    /* A higher bit of the status announces a birth. */
    if (!check_reply(v, m, conn, h, d->status & UINT8_MAX, d->applied, &slot))
        return;
    for (uint32_t i = 0; i < d->nblocks && !v->group->cluster->broken; i++) {
        struct model_fragment f = model_fragment(m, &v->identity, d->block + i);
        uint32_t want = model_fragment_crc(m, f, slot);
        if (crc[i] != want)
            VIEW_FAIL(v,
                      "applied state: block %llu has checksum %08x at slot %llu, and the chosen "
                      "log makes it %08x",
                      LLU(d->block + i), crc[i], LLU(slot), want);
        if (m->base && m->membership.label.base.group != 0)
            check_never(v, m, f.block, slot, bit_get(d->never, i));
    }
}

static void on_table(struct ck_view *v, const struct model *m, const struct table_reply *r)
{
    const char *wrong = r->status == SOURCE_OK && !v->group->model->all->stale
                            ? model_compare_table(m, r->membership.slot, table_reply_table(r))
                            : NULL;
    if (wrong)
        VIEW_FAIL(v, "N1: at slot %llu, %s", LLU(r->membership.slot), wrong);
}

void ck_answers_read(struct ck_view *v, uint32_t conn, const struct wire_header *h,
                     const uint8_t *body)
{
    const struct wire_block_status_reply *s = (const void *)body;
    struct model *m = v->group->model;
    uint64_t slot;
    note_reader_answered(v, conn, h);
    if (h->type == MSG_DATA)
        on_data(v, m, conn, h, (const void *)body);
    else if (h->type == MSG_BLOCK_STATUS_REPLY) /* The clients check the extents. */
        check_reply(v, m, conn, h, s->status, s->applied, &slot);
    else if (h->type == MSG_TABLE_REPLY)
        on_table(v, m, (const void *)body);
}
