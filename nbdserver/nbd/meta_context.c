/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The options for metadata contexts. See "Metadata querying" in the NBD specification. Every
 * export has base:allocation. A snapshot also has a dirty bitmap for each older snapshot or
 * bookmark of its volume, so these options may have to wait for the directory.
 *
 * Invariant: a selection applies to one export. The next SET_META_CONTEXT replaces it even if that
 * option fails, because on_option() clears the selection first.
 */
#include <stdio.h>

#include "nbdserver/nbd/option.h"

struct queries {
    struct bytes export_name;
    struct export_name name;
    uint32_t n;
    const uint8_t *at, *end;
};

/* Parses a length-prefixed string. Returns NULL, or a description of the fault. */
static const char *take_string(struct queries *q, struct bytes *ret)
{
    if (q->end - q->at < 4 || option_take_be32(q->at) > (size_t)(q->end - q->at) - 4)
        return "a string is longer than the option's data";

    *ret = (struct bytes){q->at + 4, option_take_be32(q->at)};
    q->at += 4 + ret->len;
    return option_check_string(*ret);
}

/*
 * Checks all of the option's data: a 32-bit name length, the name, a 32-bit number of queries, and
 * for each query a 32-bit length and a string. Returns NULL, or a description of the fault.
 */
static const char *parse(struct bytes d, struct queries *q)
{
    *q = (struct queries){.at = d.at, .end = d.at + d.len};
    const char *wrong = take_string(q, &q->export_name);
    if (wrong)
        return wrong;

    if (q->end - q->at < 4)
        return "the number of queries is missing";
    q->n = option_take_be32(q->at);
    q->at += 4;

    /* Check the queries with a copy, so that q stays at the first query. */
    struct queries rest = *q;
    for (uint32_t i = 0; i < q->n; i++) {
        struct bytes query;
        wrong = take_string(&rest, &query);
        if (wrong)
            return wrong;
    }
    return rest.at == q->end ? NULL : "the option has extra data after its queries";
}

static bool bytes_equal_text(struct bytes s, const char *text)
{
    return s.len == strlen(text) && memcmp(s.at, text, s.len) == 0;
}

/* Adds the bitmap that the query names. The server may ignore queries, so the number is limited. */
static void note_bitmap(struct nbd_queries *to, struct bytes query)
{
    size_t prefix = strlen(NBD_DIRTY_BITMAP_PREFIX);
    if (query.len <= prefix || memcmp(query.at, NBD_DIRTY_BITMAP_PREFIX, prefix) != 0)
        return;
    if (query.len - prefix >= NAME_MAX_BYTES || to->n_bitmaps == NBD_BITMAPS_MAX)
        return;

    struct bytes name = {query.at + prefix, query.len - prefix};
    for (uint32_t i = 0; i < to->n_bitmaps; i++)
        if (bytes_equal_text(name, to->bitmap[i]))
            return;

    memcpy(to->bitmap[to->n_bitmaps++], name.at, name.len);
}

/* "The server MUST ignore query strings belonging to an unknown namespace", and leaves of base:
 * that it does not know. `base:` alone is a wildcard in LIST, and "the server MUST ignore this form
 * during NBD_OPT_SET_META_CONTEXT". The same holds for qemu's wildcards. */
static void take_queries(struct queries *q, bool wildcards, struct nbd_queries *to)
{
    /* "If zero queries are sent, then the server MUST return all the metadata contexts". */
    to->allocation = to->all_bitmaps = wildcards && q->n == 0;

    for (uint32_t i = 0; i < q->n; i++) {
        struct bytes query = {NULL, 0};
        const char *wrong = take_string(q, &query);
        assert(!wrong);
        (void)wrong;

        to->allocation |= bytes_equal_text(query, NBD_BASE_ALLOCATION) ||
                          (wildcards && bytes_equal_text(query, NBD_BASE_NAMESPACE));
        to->all_bitmaps |= wildcards && (bytes_equal_text(query, NBD_QEMU_NAMESPACE) ||
                                         bytes_equal_text(query, NBD_DIRTY_BITMAP_PREFIX));
        note_bitmap(to, query);
    }
}

/* ---- answers ---- */

/* In LIST, "the metadata context ID in these replies is reserved and SHOULD be set to zero". */
static void send_context(struct nbd_conn *c, uint32_t option, uint32_t bit, const char *name)
{
    uint32_t be = htobe32(option == NBD_OPT_SET_META_CONTEXT ? NBD_BASE_ALLOCATION_ID + bit : 0);
    if (c->state != NBD_CLOSED)
        option_reply_2(c, option, NBD_REP_META_CONTEXT,
                       (struct bytes){(const uint8_t *)&be, sizeof be},
                       (struct bytes){(const uint8_t *)name, strlen(name)});
}

/* Offers the changes since `row`, if that is older than the export's snapshot. */
static void offer_bitmap(struct nbd_conn *c, uint32_t option, const struct export_answer *a,
                         const struct snapshot_row *row, const char *name)
{
    char context[sizeof NBD_DIRTY_BITMAP_PREFIX + NAME_MAX_BYTES];
    if (!row || row->ref.at.slot >= table_find_id(a->table, &a->export->snapshot)->ref.at.slot)
        return;

    if (option == NBD_OPT_SET_META_CONTEXT) {
        c->agreed.changed_after[c->agreed.n_bitmaps++] = row->ref.at.slot;
        c->agreed.bitmaps_of = a->export->snapshot;
    }

    snprintf(context, sizeof context, NBD_DIRTY_BITMAP_PREFIX "%.63s", name);
    send_context(c, option, c->agreed.n_bitmaps, context);
}

/* An id takes precedence, so that no name can stand in for the snapshot of a previous backup. */
static const struct snapshot_row *find_bitmap(const struct group_table *table, const char *name)
{
    struct uuid id;
    const struct snapshot_row *row =
        snapshot_id_parse(name, &id) ? table_find_id(table, &id) : NULL;
    return row ? row : table_find_name(table, name);
}

void meta_context_answer(struct nbd_conn *c, uint32_t option, const struct nbd_queries *q,
                         const struct export_answer *a)
{
    const struct group_table *table = a ? a->table : NULL;

    if (q->allocation)
        send_context(c, option, 0, NBD_BASE_ALLOCATION);
    if (option == NBD_OPT_SET_META_CONTEXT)
        c->agreed.allocation = q->allocation;

    /* A wildcard asks for all snapshots and bookmarks. A row without a name is offered by its
     * id. */
    for (unsigned i = 0; q->all_bitmaps && i < table_n_rows(table); i++) {
        const struct snapshot_row *row = &table->row[i];
        offer_bitmap(c, option, a, row,
                     row->name[0] ? row->name : snapshot_id_text(&row->ref.id).s);
    }
    for (uint32_t i = 0; !q->all_bitmaps && i < q->n_bitmaps; i++)
        offer_bitmap(c, option, a, find_bitmap(table, q->bitmap[i]), q->bitmap[i]);

    if (c->state != NBD_CLOSED)
        option_ack(c, option);
}

/* Every export has base:allocation, so only a question about bitmaps looks the export up. */
void option_meta_context(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    struct queries q;
    struct nbd_go go = {.option = option};
    bool selects = option == NBD_OPT_SET_META_CONTEXT;

    /* SET "MUST NOT be requested unless structured replies ... have been negotiated first. ... a
     * server SHOULD send NBD_REP_ERR_INVALID". */
    const char *wrong = selects && !nbd_has_chunks(c) ? "metadata contexts need structured replies"
                                                      : parse(data, &q);
    if (wrong) {
        option_error(c, option, NBD_REP_ERR_INVALID, wrong);
        return;
    }

    wrong = export_name_parse(q.export_name.at, q.export_name.len, &q.name);
    if (wrong) {
        option_error(c, option, NBD_REP_ERR_UNKNOWN, wrong);
        return;
    }

    take_queries(&q, !selects, &go.queries);

    /* Remember the export's name, because the selection counts only if GO names the same export. */
    if (selects) {
        memcpy(c->agreed.allocation_of, q.name.volume, sizeof q.name.volume);
        memcpy(c->agreed.snapshot_name, q.name.snapshot, sizeof q.name.snapshot);
        c->agreed.group = q.name.group;
    }

    if (export_name_has_snapshot(&q.name) && (go.queries.all_bitmaps || go.queries.n_bitmaps > 0))
        option_select_export(c, &go, q.export_name);
    else
        meta_context_answer(c, option, &go.queries, NULL);
}
