/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The options for metadata contexts. See "Metadata querying" in the NBD specification. The only
 * context is base:allocation.
 *
 * Invariant: a selection applies to one export. The next SET_META_CONTEXT replaces it even if that
 * option fails, because on_option() clears the selection first.
 */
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
    if (q->end - q->at < 4 || take_be32(q->at) > (size_t)(q->end - q->at) - 4)
        return "a string is longer than the option's data";
    *ret = (struct bytes){q->at + 4, take_be32(q->at)};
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
    q->n = take_be32(q->at);
    q->at += 4;
    struct queries rest = *q;
    for (uint32_t i = 0; i < q->n; i++) {
        struct bytes query;
        wrong = take_string(&rest, &query);
        if (wrong)
            return wrong;
    }
    return rest.at == q->end ? NULL : "the option has extra data after its queries";
}

static bool is(struct bytes s, const char *text)
{
    return s.len == strlen(text) && memcmp(s.at, text, s.len) == 0;
}

/* "The server MUST ignore query strings belonging to an unknown namespace", and leaves of base:
 * that it does not know. `base:` alone is a wildcard in LIST, and "the server MUST ignore this form
 * during NBD_OPT_SET_META_CONTEXT". */
static bool finds_allocation(struct queries *q, bool wildcard)
{
    bool found = false;
    for (uint32_t i = 0; i < q->n; i++) {
        struct bytes query = {NULL, 0};
        const char *wrong = take_string(q, &query);
        assert(!wrong);
        (void)wrong;
        found |= is(query, NBD_BASE_ALLOCATION) || (wildcard && is(query, NBD_BASE_NAMESPACE));
    }
    return found;
}

/*
 * Returns false if the option was answered with an error. Every volume has the same context, so the
 * volume is not looked up.
 */
static bool begin(struct nbd_conn *c, uint32_t option, struct bytes data, struct queries *q)
{
    const char *wrong = parse(data, q);
    if (wrong) {
        option_error(c, option, NBD_REP_ERR_INVALID, wrong);
        return false;
    }
    wrong = export_name_parse(q->export_name.at, q->export_name.len, &q->name);
    if (wrong)
        option_error(c, option, NBD_REP_ERR_UNKNOWN, wrong);
    return !wrong;
}

static void send_allocation(struct nbd_conn *c, uint32_t option, uint32_t id)
{
    uint32_t be = htobe32(id);
    option_reply_2(
        c, option, NBD_REP_META_CONTEXT, (struct bytes){(const uint8_t *)&be, sizeof be},
        (struct bytes){(const uint8_t *)NBD_BASE_ALLOCATION, strlen(NBD_BASE_ALLOCATION)});
}

void on_list_meta_context(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    struct queries q;
    if (!begin(c, option, data, &q))
        return;
    /* "If zero queries are sent, then the server MUST return all the metadata contexts". "The
     * metadata context ID in these replies is reserved and SHOULD be set to zero". */
    if (q.n == 0 || finds_allocation(&q, true))
        send_allocation(c, option, 0);
    if (c->state != NBD_CLOSED)
        option_ack(c, option);
}

void on_set_meta_context(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    struct queries q;
    /* "MUST NOT be requested unless structured replies ... have been negotiated first. ... a server
     * SHOULD send NBD_REP_ERR_INVALID". */
    if (!nbd_has_chunks(c)) {
        option_error(c, option, NBD_REP_ERR_INVALID, "metadata contexts need structured replies");
        return;
    }
    if (!begin(c, option, data, &q))
        return;
    if (finds_allocation(&q, false)) {
        c->agreed.allocation = true;
        memcpy(c->agreed.allocation_of, q.name.volume, sizeof q.name.volume);
        send_allocation(c, option, NBD_BASE_ALLOCATION_ID);
    }
    if (c->state != NBD_CLOSED)
        option_ack(c, option);
}
