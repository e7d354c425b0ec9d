/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages that manage a cluster (base/proto/cluster.h). A decoded message points
 * into the received body. */
#include "base/proto/cluster.h"
#include "base/wire/codec.h"
#include "base/proto/disk_class.h"
#include "base/util/parse.h"

static_assert(sizeof(struct book_reply) + BOOK_REPLY_NODES * sizeof(struct node) <= WIRE_BODY_MAX,
              "a page of the book fits into a body");
static_assert(sizeof(struct inventory_reply) + ROWS_PER_MESSAGE * sizeof(struct member_row) <=
                  WIRE_BODY_MAX,
              "a page of the inventory fits into a body");

/* ---- the address book ---- */

void node_make_canonical(struct node *n)
{
    TEXT_SET(n->name, n->name);
    TEXT_SET(n->host, n->host);
    TEXT_SET(n->address, n->address);
    TEXT_SET(n->client_address, n->client_address);
    TEXT_SET(n->principal.rack, n->principal.rack);
}

static bool principal_is_valid(const struct node *n)
{
    const struct principal *p = &n->principal;
    if (!node_is_principal(n))
        return bytes_are_zero(p, sizeof *p);

    return p->role >= PRINCIPAL_NBD && p->role <= PRINCIPAL_MANAGER &&
           (p->life_s | p->expires_s) < PRINCIPAL_TIME_MAX_S && TEXT_IS_ASCII(p->rack);
}

bool node_is_valid(const struct node *n)
{
    bool role_is_valid = n->role >= ROLE_FRONTEND && n->role <= ROLE_MANAGER;
    if (!role_is_valid || !principal_is_valid(n) || uuid_is_zero(&n->identity))
        return false;
    if (n->version > NODE_VERSION_MAX || n->flags > NODE_REMOVED)
        return false;

    return TEXT_IS_ASCII(n->name) && parse_is_valid_name(n->name) && TEXT_IS_ASCII(n->host) &&
           text_is_canonical(n->address, sizeof n->address) &&
           text_is_canonical(n->client_address, sizeof n->client_address);
}

bool cluster_settings_are_valid(const struct cluster_settings *s)
{
    /* The numbers must fit into the integers of JSON, in which the book is saved. */
    return s->lease_ms > 0 && s->require_tls <= TLS_SCOPE_CONTROL &&
           (s->generation | s->version | s->resync_floor_bytes_per_s |
            s->resync_ceiling_bytes_per_s) <= INT64_MAX;
}

size_t wire_encode_book_request(const struct msg *m, uint8_t *to)
{
    struct book_request w = *m->u.book;
    node_make_canonical(&w.sender);
    return wire_put(to, &w, sizeof w);
}

const char *wire_decode_book_request(const struct body *b, struct msg *m)
{
    const struct book_request *w = m->u.book;
    if (!node_is_valid(&w->sender) && !bytes_are_zero(&w->sender, sizeof w->sender))
        return "a BOOK with an invalid sender";
    return NULL;
}

size_t wire_encode_book_reply(const struct msg *m, uint8_t *to)
{
    const struct book_reply *w = m->u.book_reply;
    assert(w->n <= BOOK_REPLY_NODES);
    return wire_put(to, w, sizeof *w + w->n * sizeof w->node[0]);
}

const char *wire_decode_book_reply(const struct body *b, struct msg *m)
{
    const struct book_reply *w = m->u.book_reply;
    bool length_matches =
        w->n <= BOOK_REPLY_NODES && b->len == sizeof *w + w->n * sizeof w->node[0];

    /* An empty page must be the last, or the requester would ask for it forever. */
    if (!length_matches || w->more > (w->n > 0) || !cluster_settings_are_valid(&w->settings))
        return "a malformed BOOK_REPLY";

    for (uint32_t i = 0; i < w->n; i++)
        if (!node_is_valid(&w->node[i]))
            return "a BOOK_REPLY with an invalid node";
    return NULL;
}

/* ---- the inventory ---- */

const char *wire_decode_inventory_request(const struct body *b, struct msg *m)
{
    const struct shard_notice *n = &m->u.inventory->notice;
    if (n->space > SPACE_WITHDRAWN || !TEXT_IS_ASCII(n->disk_class) ||
        !class_is_valid(n->disk_class))
        return "the notice is not valid";
    return NULL;
}

size_t wire_encode_inventory_reply(const struct msg *m, uint8_t *to)
{
    const struct inventory_reply *w = m->u.inventory_reply;
    assert(w->n <= ROWS_PER_MESSAGE);
    size_t len = wire_put(to, w, sizeof *w);
    for (uint32_t i = 0; i < w->n; i++) {
        struct member_row row = w->row[i];
        TEXT_SET(row.holder, row.holder);
        len += wire_put(to + len, &row, sizeof row);
    }
    return len;
}

static bool row_is_valid(const struct member_row *row)
{
    if (row->group == 0 || !TEXT_IS_ASCII(row->holder))
        return false;
    return (row->flags & MEMBER_DROPPED) ||
           (!uuid_is_zero(&row->identity) && membership_is_valid(&row->membership));
}

static bool drive_is_valid(const struct drive *d)
{
    return text_is_canonical(d->directory, sizeof d->directory) &&
           text_is_canonical(d->device, sizeof d->device) &&
           text_is_canonical(d->serial, sizeof d->serial) && TEXT_IS_ASCII(d->disk_class);
}

const char *wire_decode_inventory_reply(const struct body *b, struct msg *m)
{
    const struct inventory_reply *w = m->u.inventory_reply;
    bool length_matches = w->n <= ROWS_PER_MESSAGE && b->len == sizeof *w + w->n * sizeof w->row[0];
    if (!length_matches || w->more > 1 || w->shard.n_shards > REACTORS_MAX ||
        !drive_is_valid(&w->drive))
        return "a malformed INVENTORY_REPLY";

    for (uint32_t i = 0; i < w->n; i++)
        if (!row_is_valid(&w->row[i]))
            return "an INVENTORY_REPLY with an invalid member";
    return NULL;
}

/* ---- finding volumes ---- */

size_t wire_encode_find_reply(const struct msg *m, uint8_t *to)
{
    const struct find_reply *w = m->u.found;
    assert(w->n <= ROWS_PER_MESSAGE);
    return wire_put(to, w, sizeof *w + w->n * sizeof w->found[0]);
}

const char *wire_decode_find_reply(const struct body *b, struct msg *m)
{
    const struct find_reply *w = m->u.found;
    if (w->n > ROWS_PER_MESSAGE || b->len != sizeof *w + w->n * sizeof w->found[0] || w->unsure > 1)
        return "a malformed FOUND";

    for (uint32_t i = 0; i < w->n; i++)
        if (w->found[i].group == 0 || !membership_is_valid(&w->found[i].membership))
            return "a FOUND with an invalid membership";
    return NULL;
}

/* ---- commands ---- */

const char *wire_decode_group_command(const struct body *b, struct msg *m)
{
    const struct group_command *w = m->u.command;
    struct table_change change = w->table_change;
    if (w->verb == COMMAND_RESUME)
        change.clone = 0; /* The field has the ticket of the pause (base/wire/pause.h). */

    bool is_known = w->verb >= COMMAND_OPEN && w->verb <= COMMAND_RESUME &&
                    !(w->flags & ~(uint32_t)COMMAND_FORCE);
    if (!is_known || !membership_is_valid(&w->membership) || !table_change_is_valid(&change))
        return "a COMMAND with an unknown verb, an invalid membership or an invalid change";
    return NULL;
}

size_t wire_encode_command_reply(const struct msg *m, uint8_t *to)
{
    struct command_reply w = *m->u.command_reply;
    TEXT_SET(w.text, w.text);
    TEXT_SET(w.holder, w.holder);
    return wire_put(to, &w, sizeof w);
}

const char *wire_decode_command_reply(const struct body *b, struct msg *m)
{
    const struct command_reply *w = m->u.command_reply;
    bool has_errnos =
        w->error >= 0 && w->error <= 4095 && w->job_error >= 0 && w->job_error <= 4095;
    bool has_texts = text_is_canonical(w->text, sizeof w->text) && TEXT_IS_ASCII(w->holder);
    if (!has_errnos || !has_texts || w->job_done_bytes > w->job_total_bytes)
        return "a malformed COMMAND_REPLY";

    /* Only a reply with an error may leave the membership out. */
    if (!membership_is_valid(&w->membership) &&
        (w->error == 0 || !bytes_are_zero(&w->membership, sizeof w->membership)))
        return "a COMMAND_REPLY with an invalid membership";
    return NULL;
}

const char *wire_decode_member_command(const struct body *b, struct msg *m)
{
    const struct member_command *w = m->u.member_command;
    if (w->verb < MEMBER_DROP || w->verb > MEMBER_QUARANTINE || uuid_is_zero(&w->identity))
        return "a malformed MEMBER_COMMAND";
    return NULL;
}

const char *wire_decode_verify_request(const struct body *b, struct msg *m)
{
    const struct verify_request *w = m->u.verify;
    return w->id == 0 || w->n_former > FORMER_MAX ? "a malformed VERIFY" : NULL;
}

const char *wire_decode_verify_reply(const struct body *b, struct msg *m)
{
    return m->u.verify_reply->has_result > 1 ? "a malformed VERIFY_REPLY" : NULL;
}
