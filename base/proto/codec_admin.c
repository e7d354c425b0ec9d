/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the operator's messages. They create groups, query the status, announce a replica's
 * address, change the learners and voters (docs/internals/resync.md#6-membership), and resize a
 * group (docs/guide/resize.md).
 *
 * Invariant: as in base/proto/codec.c, a decoder checks every field. */
#include "base/proto/codec.h"
#include "base/proto/format.h"

/* ---- groups and the status ---- */

size_t wire_encode_create(const struct msg *m, uint8_t *to)
{
    struct wire_create w = {.size_blocks = m->u.create.size_blocks};
    assert(w.size_blocks >= 1);
    memcpy(to, &w, sizeof w);
    wire_encode_membership(to + offsetof(struct wire_create, membership), &m->u.create.membership);
    return sizeof w;
}

const char *wire_decode_create(const struct body *b, struct msg *m)
{
    const struct wire_create *w = (const void *)b->p;
    if (w->size_blocks < 1 || w->size_blocks > UINT64_MAX >> BLOCK_SHIFT ||
        !membership_is_valid(&w->membership))
        return "a CREATE with an invalid size or membership";
    m->u.create.size_blocks = w->size_blocks;
    m->u.create.membership = w->membership;
    return NULL;
}

size_t wire_encode_created(const struct msg *m, uint8_t *to)
{
    struct wire_created w = {.error = m->u.created.error};
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_created(const struct body *b, struct msg *m)
{
    const struct wire_created *w = (const void *)b->p;
    if (w->error < 0 || w->error > 4095 || w->reserved != 0)
        return "a malformed CREATED";
    m->u.created.error = w->error;
    m->u.created.reserved = 0;
    return NULL;
}

size_t wire_encode_status_reply(const struct msg *m, uint8_t *to)
{
    assert(m->u.status_reply.len <= WIRE_BODY_MAX);
    if (m->u.status_reply.len)
        memcpy(to, m->u.status_reply.json, m->u.status_reply.len);
    return m->u.status_reply.len;
}

const char *wire_decode_status_reply(const struct body *b, struct msg *m)
{
    m->u.status_reply.json = (const char *)b->p;
    m->u.status_reply.len = b->len;
    return NULL;
}

/* ---- addresses and membership ---- */

size_t wire_encode_address(const struct msg *m, uint8_t *to)
{
    struct wire_address w = {.identity = m->u.address.identity};
    assert(!uuid_is_zero(&w.identity));
    wire_encode_name(w.name, m->u.address.name, sizeof w.name);
    wire_encode_name(w.address, m->u.address.address, sizeof w.address);
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_address(const struct body *b, struct msg *m)
{
    const struct wire_address *w = (const void *)b->p;
    if (uuid_is_zero(&w->identity) || !w->name[0] || !w->address[0])
        return "an ADDRESS with an empty identity, name or address";
    m->u.address.identity = w->identity;
    const char *why = wire_decode_name(m->u.address.name, w->name, sizeof w->name);
    return why ? why : wire_decode_text(m->u.address.address, w->address, sizeof w->address);
}

static bool members_are_possible(uint32_t verb, const struct membership *m)
{
    struct membership size = {.size_blocks = m->size_blocks};
    if (verb == MEMBERS_GROW || verb == MEMBERS_SHRINK)
        return size.size_blocks >= 1 && size.size_blocks <= GROUP_BLOCKS_MAX &&
               memcmp(m, &size, sizeof size) == 0;
    return verb >= MEMBERS_LEARN && verb <= MEMBERS_CHANGE && membership_is_valid(m) &&
           m->size_blocks == 0 && (verb == MEMBERS_CHANGE || m->n_voters == 1);
}

size_t wire_encode_members(const struct msg *m, uint8_t *to)
{
    struct wire_members w = {.verb = m->u.members.verb, .membership = m->u.members.membership};
    assert(members_are_possible(w.verb, &w.membership));
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_members(const struct body *b, struct msg *m)
{
    const struct wire_members *w = (const void *)b->p;
    if (w->reserved != 0 || !members_are_possible(w->verb, &w->membership))
        return "a MEMBERS with an unknown verb or an invalid membership";
    m->u.members.verb = w->verb;
    m->u.members.reserved = 0;
    m->u.members.membership = w->membership;
    return NULL;
}

size_t wire_encode_done(const struct msg *m, uint8_t *to)
{
    struct wire_done w = {.error = m->u.done.error};
    assert(w.error >= 0 && w.error <= 4095);
    wire_encode_name(w.text, m->u.done.text, sizeof w.text);
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_done(const struct body *b, struct msg *m)
{
    const struct wire_done *w = (const void *)b->p;
    if (w->error < 0 || w->error > 4095 || w->reserved != 0)
        return "a malformed DONE";
    m->u.done.error = w->error;
    m->u.done.reserved = 0;
    return wire_decode_text(m->u.done.text, w->text, sizeof w->text);
}
