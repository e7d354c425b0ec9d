/* SPDX-License-Identifier: Apache-2.0 */
/* NBD requests, with headers of either kind: the input is how the client entered transmission, and
 * all that it sends then. Each request that came whole gets exactly one reply; what is read is what
 * the writes before it left; a plain request within the export succeeds. */
#include "tests/fuzz/common/nbd.h"

struct connection {
    struct harness h;
    struct client c;
    struct memory_export *disk;
    bool structured, status; /* status: base:allocation is selected */
    uint8_t model[SMALL_BYTES];
};

/* length: what it is about; payload: what follows the header, of header_len bytes. */
struct request {
    uint16_t type, flags;
    uint64_t cookie, offset, length;
    uint32_t header_len;
    uint64_t payload;
};

static bool parse_compact(const uint8_t *p, struct request *ret)
{
    struct nbd_request_header h;
    memcpy(&h, p, sizeof h);
    *ret = (struct request){be16toh(h.type),   be16toh(h.flags), h.cookie, be64toh(h.offset),
                            be32toh(h.length), sizeof h,         0};
    if (ret->type == NBD_CMD_WRITE)
        ret->payload = ret->length;
    return be32toh(h.magic) == NBD_REQUEST_MAGIC;
}

static bool parse_extended(const uint8_t *p, size_t len, struct request *ret)
{
    struct nbd_extended_request h;
    struct nbd_status_payload about;
    memcpy(&h, p, sizeof h);
    *ret = (struct request){be16toh(h.type),   be16toh(h.flags), h.cookie, be64toh(h.offset),
                            be64toh(h.length), sizeof h,         0};
    if (ret->type == NBD_CMD_WRITE || (ret->flags & NBD_CMD_FLAG_PAYLOAD_LEN))
        ret->payload = ret->length;
    if (ret->type == NBD_CMD_BLOCK_STATUS && ret->payload == sizeof about &&
        len >= sizeof h + sizeof about) {
        memcpy(&about, p + sizeof h, sizeof about);
        ret->length = be64toh(about.length);
    }
    return be32toh(h.magic) == NBD_EXTENDED_REQUEST_MAGIC;
}

/* The length of the request that begins at p; 0: it is not whole; SIZE_MAX: it is none. */
static size_t request_bytes(const struct connection *s, const uint8_t *p, size_t len,
                            struct request *ret)
{
    if (len <
        (s->c.extended ? sizeof(struct nbd_extended_request) : sizeof(struct nbd_request_header)))
        return 0;
    if (!(s->c.extended ? parse_extended(p, len, ret) : parse_compact(p, ret)))
        return SIZE_MAX;
    return len - ret->header_len < ret->payload ? 0 : ret->header_len + ret->payload;
}

static void check_reply(struct connection *s, const struct request *q, const uint8_t *payload)
{
    static uint8_t got[SMALL_BYTES];
    bool inside = q->length <= SMALL_BYTES && q->offset <= SMALL_BYTES - q->length;
    bool writes =
        q->type == NBD_CMD_WRITE || q->type == NBD_CMD_TRIM || q->type == NBD_CMD_WRITE_ZEROES;
    bool plain =
        !(q->flags & ~(s->c.extended && q->type == NBD_CMD_WRITE ? NBD_CMD_FLAG_PAYLOAD_LEN : 0));
    struct reply_seen r =
        take_reply(&s->c, s->structured, q->type, q->flags, q->offset, q->length, got);
    MUST(r.cookie == q->cookie);
    if ((q->type == NBD_CMD_READ || writes) && plain && inside)
        MUST(r.error == (writes && s->disk->x.read_only ? NBD_EPERM : 0));
    if (q->type == NBD_CMD_BLOCK_STATUS && plain && inside && q->length > 0)
        MUST(r.error == (s->status ? 0 : NBD_EINVAL));
    if (r.error)
        return;
    MUST(inside || (!writes && q->type != NBD_CMD_READ));
    if (q->type == NBD_CMD_READ && q->length)
        MUST(memcmp(got, s->model + q->offset, q->length) == 0);
    else if (q->type == NBD_CMD_WRITE && q->length)
        memcpy(s->model + q->offset, payload, q->length);
    else if (writes)
        memset(s->model + q->offset, 0, q->length);
}

/* Sends the requests that are whole, then takes their replies. Returns how many bytes they were. */
static size_t whole_requests(struct connection *s, const uint8_t *p, size_t len, bool *ret_disc)
{
    struct request q;
    size_t end = 0, n;
    *ret_disc = false;
    while (!*ret_disc && (n = request_bytes(s, p + end, len - end, &q)) != 0 && n != SIZE_MAX) {
        *ret_disc = q.type == NBD_CMD_DISC;
        end += n;
    }
    client_send(&s->c, p, end);
    for (size_t at = 0; at < end; at += n) {
        n = request_bytes(s, p + at, end - at, &q);
        if (q.type != NBD_CMD_DISC)
            check_reply(s, &q, p + at + q.header_len);
    }
    return end;
}

static void enter(struct connection *s)
{
    if (s->structured)
        client_greet_structured(&s->c, &s->h);
    else
        client_greet(&s->c, &s->h, 3);
    if (s->status)
        select_allocation(&s->c, s->disk->x.name);
    client_go(&s->c, s->disk->x.name);
}

/* The first byte: structured replies (1), a read-only export (2), bytes come in pieces of 16 (4),
 * extended headers (8), block status (16). */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct connection s;
    bool disc;
    if (size < 1)
        return 0;
    uint8_t mode = data[0];
    data++;
    size--;
    nbd_fuzz_open(&s.h, mode & 4 ? 16 : 64u << 10);
    s.h.extended = mode & 8;
    s.structured = mode & (1 | 8);
    s.status = s.structured && mode & 16;
    s.disk = mode & 2 ? &s.h.ro : &s.h.disk;
    if (mode & 2) {
        memory_export_free(&s.h.ro);
        memory_export_init(&s.h.ro, sim_reactor_io(s.h.server_host), "ro-e1", SMALL_BYTES);
        s.h.ro.x.read_only = true;
    }
    memset(s.model, 0, sizeof s.model);
    enter(&s);
    size_t n = whole_requests(&s, data, size, &disc);
    if (!disc) {
        client_send(&s.c, data + n, size - n); /* a part of a request, or none at all */
        run_ms(&s.h, 20);
    }
    MUST(disc || size - n < sizeof(struct nbd_request_header) || !s.c.gone || unread(&s.c) == 0);
    if (disc)
        expect_end(&s.c);
    else
        MUST(unread(&s.c) == 0);
    MUST(memcmp(s.disk->bytes, s.model, SMALL_BYTES) == 0);
    client_close(&s.c);
    harness_close(&s.h);
    return 0;
}
