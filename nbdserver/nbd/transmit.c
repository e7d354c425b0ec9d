/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Requests in the transmission phase: checking the header, reserving memory, receiving the payload
 * and submitting to the export. See "Request message", "Request types" and "Error values" in the
 * NBD specification.
 *
 * Invariants:
 * - A well-formed header gets exactly one reply, whatever it asks for.
 * - The stream stays in step: the payload of a failed WRITE is still consumed.
 * - An admitted request has all its memory before its first payload byte is received. So requests
 *   never wait for each other while each holds part of its memory.
 */
#include "base/api/lost_sector.h"
#include "nbdserver/nbd/option.h"

struct command_rules {
    bool known, writes;
    uint16_t flags;      /* besides FUA */
    uint32_t beyond_end; /* "Error values": the answer to a request past the end */
    enum export_op op;
};

static const struct command_rules commands[] = {
    [NBD_CMD_READ] = {true, false, NBD_CMD_FLAG_DF, NBD_EINVAL, EXPORT_READ},
    [NBD_CMD_WRITE] = {true, true, 0, NBD_ENOSPC, EXPORT_WRITE},
    [NBD_CMD_FLUSH] = {true, false, 0, NBD_EINVAL, EXPORT_FLUSH},
    [NBD_CMD_TRIM] = {true, true, 0, NBD_EINVAL, EXPORT_TRIM},
    [NBD_CMD_CACHE] = {true, false, 0, NBD_EINVAL, EXPORT_CACHE},
    [NBD_CMD_WRITE_ZEROES] = {true, true, NBD_CMD_FLAG_NO_HOLE | NBD_CMD_FLAG_FAST_ZERO, NBD_ENOSPC,
                              EXPORT_ZERO},
    [NBD_CMD_BLOCK_STATUS] = {true, false, NBD_CMD_FLAG_REQ_ONE, NBD_EINVAL, EXPORT_BLOCK_STATUS},
};

/* "The flag will trigger an NBD_EINVAL error unless the command documents an optional payload
 * form". */
static bool may_have_payload(const struct nbd_conn *c, uint16_t type)
{
    return c->agreed.extended_headers &&
           (type == NBD_CMD_WRITE || (type == NBD_CMD_BLOCK_STATUS && c->contexts));
}

/*
 * Returns 0 if the request is valid. Otherwise it returns the error for the reply and sets *why,
 * and the request has no effect.
 */
static uint32_t check_request(const struct nbd_conn *c, const struct nbd_header *h,
                              const char **why)
{
    const struct export *x = c->export;
    const struct command_rules *rules =
        h->type < ARRAY_LEN(commands) && commands[h->type].known ? &commands[h->type] : NULL;

    /* "The server SHOULD return NBD_EINVAL if it receives an unknown command". */
    *why = "unknown command";
    if (!rules)
        return NBD_EINVAL;

    /* "This flag [FUA] is valid for all commands": SEND_FUA is always set, so READ and FLUSH
     * included. "SHOULD return NBD_EINVAL if it receives a request with a flag not explicitly
     * documented as applicable to the given request"; DF needs SEND_DF, FAST_ZERO needs
     * SEND_FAST_ZERO (set unless read-only). */
    uint16_t allowed = rules->flags | NBD_CMD_FLAG_FUA;
    if (!nbd_has_chunks(c))
        allowed &= (uint16_t)~NBD_CMD_FLAG_DF;
    if (may_have_payload(c, h->type))
        allowed |= NBD_CMD_FLAG_PAYLOAD_LEN;
    *why = "a flag is not valid for this command";
    if (h->flags & ~allowed)
        return NBD_EINVAL;

    /* "Servers SHOULD reply with NBD_EINVAL to clients sending NBD_CMD_BLOCK_STATUS without
     * selecting at least one metadata context". An answer needs an extent, hence a length. */
    *why = "no metadata context was selected for this export";
    if (h->type == NBD_CMD_BLOCK_STATUS && !c->contexts)
        return NBD_EINVAL;

    /* "If the server ... detects duplicate or unknown metacontext ids in the client's payload, the
     * server MUST gracefully consume the client's payload before failing with NBD_EINVAL". */
    *why = "the payload must name selected metadata contexts, each at most once";
    if (h->type == NBD_CMD_BLOCK_STATUS && h->payload > 0)
        return NBD_EINVAL;

    *why = "a block status request must have a nonzero length";
    if (h->type == NBD_CMD_BLOCK_STATUS && h->length == 0)
        return NBD_EINVAL;

    /* "If this flag [READ_ONLY] is set, the server MUST error subsequent write operations", "SHOULD
     * return EPERM". */
    *why = "the export is read-only";
    if (rules->writes && nbd_is_read_only(c, x))
        return NBD_EPERM;

    *why = "a flush must have offset 0 and length 0";
    if (h->type == NBD_CMD_FLUSH)
        return h->offset || h->length ? NBD_EINVAL : 0;

    *why = "the request extends beyond the end of the export";
    if (h->length > x->size_bytes || h->offset > x->size_bytes - h->length)
        return rules->beyond_end;

    *why = "the request is longer than the maximum payload";
    if (h->type == NBD_CMD_WRITE && h->length > NBD_PAYLOAD_MAX)
        return NBD_EINVAL;
    /* "The server is also permitted to reject large read requests up front with NBD_EOVERFLOW"
     * (structured replies); EOVERFLOW is defined for nothing else here. */
    if (h->type == NBD_CMD_READ && h->length > NBD_PAYLOAD_MAX)
        return nbd_has_chunks(c) ? NBD_EOVERFLOW : NBD_EINVAL;
    return 0;
}

/* ---- submission ---- */

/* Only the storage's own failures matter for health. A write beyond the end of a volume that has
 * just shrunk is not one. */
static void note_failure(const struct nbd_conn *c, const struct nbd_request *r)
{
    struct export *volume = nbd_volume_of(c->export);
    int error = r->x.error;
    bool is_in_range = r->x.offset + r->x.length <= c->export->size_bytes;
    bool is_storage_failure = error == EIO || error == ENOMEM || (error == ENOSPC && is_in_range);
    if (!is_storage_failure)
        return;

    volume->failed_ns = io_iteration_now(c->server->reactor);
    volume->failed_error = error;
}

static void count_success(struct nbd_server *s, const struct nbd_request *r)
{
    const struct export_request *x = &r->x;
    uint64_t took_ns = io_iteration_now(s->reactor) - r->submitted_ns;
    if (x->op != EXPORT_READ && x->op != EXPORT_WRITE)
        return;

    traffic_add(&s->traffic, x->op == EXPORT_WRITE, x->length, took_ns);
    traffic_add(&r->conn->export->traffic, x->op == EXPORT_WRITE, x->length, took_ns);
}

static void pass_to_export(struct nbd_conn *c, struct nbd_request *r)
{
    /* For BLOCK_STATUS, the lowest bit is the next context. Bit 0 is base:allocation, and the
     * others are dirty bitmaps. */
    uint32_t contexts = r->header.contexts;
    r->x.changed_after =
        contexts == 0 || (contexts & 1) ? 0 : c->agreed.changed_after[__builtin_ctz(contexts) - 1];
    export_submit(c->export, &r->x); /* This may complete the request and close c. */
}

/* Sends one context's extents, and asks for the next. Returns false if the connection is gone. */
static bool next_context(struct nbd_request *r)
{
    struct nbd_conn *c = r->conn;
    nbd_reply_done(c, r);
    if (!r->conn)
        return false;

    r->header.contexts &= r->header.contexts - 1;
    buf_unref(r->x.data[0]); /* The reply still refers to it. */
    r->x.data[0] =
        buf_alloc_must(c->server->reactor->arena, r->x.most * sizeof(struct export_extent));
    pass_to_export(c, r);
    return true;
}

/* Returns true if the data of a READ contains the marker of a lost sector, which must read as
 * EIO. */
static bool has_lost_sector(const struct nbd_server *s, const struct export_request *x)
{
    uint64_t offset = x->offset;
    for (uint32_t i = 0; i < x->n_pieces; offset += x->data_len[i++]) {
        uint32_t before = offset % LOST_SECTOR_BYTES;
        if (x->data[i] &&
            lost_sector_is_among(x->data[i]->data + x->data_off[i] - before,
                                 before + x->data_len[i], &s->cluster, offset - before))
            return true;
    }
    return false;
}

/* The export has completed a request. Sends the reply, if the connection is still there. */
static void on_done(struct export_request *x)
{
    struct nbd_request *r = container_of(x, struct nbd_request, x);

    /* A BLOCK_STATUS passes through the export once for each of its contexts. */
    bool has_more_contexts = !x->error && !nbd_is_last_context(&r->header);
    if (r->conn && has_more_contexts && next_context(r))
        return;

    struct nbd_conn *c = r->conn;
    if (c && nbd_space_keeps(c, r))
        return;

    if (c) {
        list_remove(&r->link);
        nbd_share_give(c, &r->header);

        if (!x->error && x->op == EXPORT_READ && has_lost_sector(c->server, x))
            x->error = EIO;
        if (x->error)
            note_failure(c, r);
        else if (!c->client.asked.standby)
            count_success(c->server, r);

        /* NBD has no reply for a write that may or may not have happened. */
        if (x->error == EXPORT_IN_DOUBT)
            nbd_abandon(c, "the connection to the volume's holder was lost during a write, so its "
                           "outcome is unknown");
        else
            nbd_reply_done(c, r);
    } else {
        nbd_disowned_done(r);
    }

    /* Queued replies have their own references, which nbd_after_send() has counted. */
    nbd_request_put(r);
    if (!c)
        return;

    nbd_share_resume(c);
    if (c->state == NBD_DISC_SEEN && c->in_flight == 0)
        nbd_finish(c);
}

/* Submits a request that was received completely. */
static void submit(struct nbd_conn *c, struct nbd_request *r)
{
    c->state = NBD_REQUEST;
    c->client.has_sent_write |= export_op_writes(r->x.op);
    if (c->client.before_first_write && export_op_writes(r->x.op)) {
        c->client.before_first_write(&c->client);
        c->client.before_first_write = NULL;
    }

    r->submitted_ns = io_iteration_now(c->server->reactor);
    if (r->x.op == EXPORT_FLUSH) {
        c->alive_ns = c->pinged_ns;
        c->pinged_ns = r->submitted_ns;
    }
    list_push_back(&c->requests, &r->link);
    nbd_share_take(c, &r->header);

    if (!nbd_space_delays(c, r))
        pass_to_export(c, r);
}

/* "There is no reply to an NBD_CMD_DISC." "The server MUST handle all outstanding requests", then
 * close. */
static void on_disc(struct nbd_conn *c)
{
    c->said_disc = c->client.has_left = true;
    nbd_end_when_idle(c);
}

static struct nbd_request *new_request(struct nbd_conn *c, const struct nbd_header *h)
{
    struct nbd_request *r = nbd_request_get(c->server);
    if (!r)
        return NULL;

    r->conn = c;
    r->header = *h;
    if (h->type == NBD_CMD_BLOCK_STATUS && h->contexts == 0)
        r->header.contexts = c->contexts;

    r->x.client = &c->client;
    r->x.op = commands[h->type].op;
    r->x.flags = (h->flags & NBD_CMD_FLAG_FUA ? EXPORT_FUA : 0) |
                 (h->flags & NBD_CMD_FLAG_NO_HOLE ? EXPORT_NO_HOLE : 0);
    r->x.offset = h->offset;
    r->x.length = h->length;
    r->x.fail_after_ns = c->client.asked.fail_after_s * NS_PER_S;
    r->x.n_pieces = 0;
    r->x.n_status_extents = 0;
    r->x.error = 0;
    r->x.done = on_done;
    r->x.user = NULL;
    r->x.abandoned = false;
    return r;
}

/* ---- admission: memory for the whole request, or none ---- */

/* "If the client used the NBD_CMD_FLAG_REQ_ONE flag ..., then every reply chunk MUST contain
 * exactly one descriptor". */
static uint32_t extents_most(const struct nbd_header *h)
{
    return h->flags & NBD_CMD_FLAG_REQ_ONE ? 1 : STATUS_EXTENTS_PER_MESSAGE;
}

/* Returns the size of the whole blocks that hold len bytes, which begin at `off` in the first. */
static uint32_t blocks_bytes(uint32_t off, uint32_t len)
{
    return (off + len + BLOCK_SIZE - 1) & ~(BLOCK_SIZE - 1);
}

/* Bytes that the request holds until it is answered. */
static uint64_t memory_of(const struct nbd_header *h)
{
    if (h->type == NBD_CMD_READ || h->type == NBD_CMD_WRITE)
        return blocks_bytes((uint32_t)(h->offset % BLOCK_SIZE), (uint32_t)h->length);
    if (h->type == NBD_CMD_BLOCK_STATUS)
        return blocks_bytes(0, extents_most(h) * (uint32_t)sizeof(struct export_extent));
    return 0;
}

/* Allocates the buffer for the export's answer. */
static bool alloc_extents(struct nbd_conn *c, struct nbd_request *r)
{
    r->x.most = extents_most(&r->header);
    r->x.data[0] = buf_alloc(c->server->reactor->arena, (size_t)memory_of(&r->header));
    r->x.n_pieces = r->x.data[0] ? 1 : 0;
    return r->x.n_pieces > 0;
}

static bool alloc_payload(struct nbd_conn *c, struct nbd_request *r)
{
    struct export_request *x = &r->x;
    uint32_t n = export_cut_write(x);
    for (uint32_t i = 0; i < n; i++) {
        struct buf *b =
            buf_alloc(c->server->reactor->arena, blocks_bytes(x->data_off[i], x->data_len[i]));
        if (!b)
            return false; /* nbd_request_put() releases the earlier pieces. */
        x->data[i] = b;
        x->n_pieces = i + 1;
    }
    return true;
}

/*
 * A volume may use as much memory as it leaves free. So volumes that do not answer never use all
 * memory, however many they are. Regardless of the limit, each volume may have one request, and
 * each client that holds no memory may have one small request. Waiting clients come first, because
 * otherwise a stream of small requests would starve a large request.
 */
static bool has_room(const struct nbd_conn *c, const struct export *volume, uint64_t bytes)
{
    const struct nbd_server *s = c->server;

    /* With many connections or snapshots, these exceptions would let one party fill the arena. */
    if (c->party->payload_bytes >
        max_u64(s->payload_limit_bytes, arena_limit_bytes(s->reactor->arena) / 3))
        return false;

    if (c->in_flight == 0 && c->unsent_charge == 0 && bytes <= nbd_own_bytes(s))
        return true;

    /* One full disk stops many guests at once, and their writes may keep the memory for days. */
    if (c->space.n_waiting > 0 && c->header.type == NBD_CMD_WRITE &&
        s->space_waiters_bytes + bytes > s->payload_limit_bytes / 4)
        return false;

    /* Earlier clients of this volume wait for memory. */
    if (volume->waits_for_memory)
        return false;

    /* Do not wait for the memory of small requests, because they bypass the queue. */
    return volume->payload_bytes <= volume->n_connections * nbd_own_bytes(s) ||
           s->payload_bytes + volume->payload_bytes + bytes <= s->payload_limit_bytes;
}

bool nbd_admit(struct nbd_conn *c)
{
    assert(c->state == NBD_ADMISSION);
    struct nbd_server *s = c->server;
    struct export *volume = nbd_volume_of(c->export);
    const struct nbd_header *h = &c->header;

    /*
     * A request that needs no memory never waits. Other front ends use FLUSH to check that this
     * front end is alive.
     */
    uint64_t charge = memory_of(h);
    if (charge > 0 && !has_room(c, volume, charge))
        return false;

    struct nbd_request *r = new_request(c, h);
    if (!r)
        return false;

    bool has_buffers = true;
    if (h->type == NBD_CMD_WRITE)
        has_buffers = alloc_payload(c, r);
    else if (h->type == NBD_CMD_BLOCK_STATUS)
        has_buffers = alloc_extents(c, r);
    if (!has_buffers) {
        nbd_request_put(r);
        return false;
    }

    nbd_request_charge(r, volume, charge);
    s->requests++;

    if (h->type == NBD_CMD_WRITE) {
        c->payload = r;
        c->piece = 0;
        c->state = NBD_PAYLOAD;
    } else {
        submit(c, r);
    }
    return true;
}

/* ---- payload ---- */

/*
 * Takes the next piece from the receive window if it is there. A large piece is otherwise received
 * in place.
 */
static size_t on_payload(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    struct nbd_request *r = c->payload;
    struct export_request *x = &r->x;
    if (c->filling)
        return 0;

    uint8_t *to = x->data[c->piece]->data + x->data_off[c->piece];
    uint32_t want = x->data_len[c->piece];
    if (want > len) {
        if (want > NBD_COPY_MAX) {
            c->filling = true;
            conn_recv_into(c->conn, to, want);
        }
        return 0;
    }

    memcpy(to, data, want);
    if (++c->piece == x->n_pieces) {
        c->payload = NULL;
        submit(c, r);
    }
    return want;
}

void nbd_payload_filled(struct nbd_conn *c)
{
    assert(c->state == NBD_PAYLOAD && c->filling);
    struct nbd_request *r = c->payload;
    c->filling = false;

    if (++c->piece < r->x.n_pieces) {
        on_payload(c, NULL, 0);
        return;
    }

    c->payload = NULL;
    submit(c, r);
}

/* "A failed WRITE still has its payload taken from the stream". */
static size_t discard_payload(struct nbd_conn *c, size_t len)
{
    size_t n = len < c->drain_left ? len : c->drain_left;
    c->drain_left -= (uint32_t)n;
    if (c->drain_left == 0) {
        c->state = NBD_REQUEST;
        nbd_reply_error(c, &c->header, c->drain_error, c->drain_why);
    }
    return n;
}

/* ---- requests ---- */

/* Answers a request with an error. If it has a payload, the reply waits until that is discarded. */
static void refuse(struct nbd_conn *c, const struct nbd_header *h, uint32_t error, const char *why)
{
    c->server->requests++;
    if (h->payload == 0) {
        nbd_reply_error(c, h, error, why);
        return;
    }

    c->header = *h;
    c->drain_left = h->payload;
    c->drain_error = error;
    c->drain_why = why;
    c->state = NBD_DRAIN;
}

static void on_request(struct nbd_conn *c, const struct nbd_header *h)
{
    if (c->device_check != NBD_CHECK_NOTHING && !nbd_device_check(c, h))
        return;

    if (h->type == NBD_CMD_DISC) {
        on_disc(c);
        return;
    }

    const char *why;
    uint32_t error = check_request(c, h, &why);
    if (error) {
        refuse(c, h, error, why);
        return;
    }

    /*
     * "The client SHOULD NOT request a length of 0; ... the server SHOULD NOT disconnect". Such a
     * request succeeds without any effect.
     */
    if (h->length == 0 && h->type != NBD_CMD_FLUSH) {
        c->server->requests++;
        nbd_reply_empty(c, h);
        return;
    }

    c->header = *h;
    c->header_ns = io_iteration_now(c->server->reactor);
    c->state = NBD_ADMISSION;
    if (nbd_limit_admits(c) && !nbd_admit(c))
        nbd_wait_for_memory(c);
}

static size_t on_compact_header(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    struct nbd_request_header wire;
    if (len < sizeof wire)
        return 0;

    memcpy(&wire, data, sizeof wire);
    if (be32toh(wire.magic) != NBD_REQUEST_MAGIC) {
        nbd_fail(c, "wrong magic number 0x%08x in a request header", be32toh(wire.magic));
        return sizeof wire;
    }

    struct nbd_header h = {
        .cookie = wire.cookie,
        .offset = be64toh(wire.offset),
        .length = be32toh(wire.length),
        .type = be16toh(wire.type),
        .flags = be16toh(wire.flags),
    };
    /* "The only command where length represents payload length instead of effect length is
     * NBD_CMD_WRITE". */
    h.payload = h.type == NBD_CMD_WRITE ? (uint32_t)h.length : 0;

    on_request(c, &h);
    return sizeof wire;
}

#define STATUS_PAYLOAD_MAX (sizeof(uint64_t) + NBD_CONTEXTS_MAX * sizeof(uint32_t))

/*
 * If the payload names selected contexts, takes them and the request's length from it and consumes
 * it. Any other payload stays, and check_request() refuses the request.
 */
static size_t take_status_payload(const struct nbd_conn *c, struct nbd_header *h,
                                  const uint8_t *data)
{
    struct nbd_status_payload p;
    uint32_t contexts = 0, len = h->payload;
    memcpy(&p, data, sizeof p);

    for (size_t at = offsetof(struct nbd_status_payload, context); at < len;
         at += sizeof p.context) {
        uint32_t bit = option_take_be32(data + at) - NBD_BASE_ALLOCATION_ID;

        /* Each context must be selected, and may be named only once. */
        if (bit >= NBD_CONTEXTS_MAX || !((c->contexts & ~contexts) >> bit & 1))
            return 0;
        contexts |= 1u << bit;
    }

    h->length = be64toh(p.length);
    h->contexts = contexts;
    h->payload = 0;
    return len;
}

static size_t on_extended_header(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    struct nbd_extended_request wire;
    if (len < sizeof wire)
        return 0;

    memcpy(&wire, data, sizeof wire);
    if (be32toh(wire.magic) != NBD_EXTENDED_REQUEST_MAGIC) {
        nbd_fail(c, "wrong magic number 0x%08x in an extended request header", be32toh(wire.magic));
        return sizeof wire;
    }

    struct nbd_header h = {
        .cookie = wire.cookie,
        .offset = be64toh(wire.offset),
        .length = be64toh(wire.length),
        .type = be16toh(wire.type),
        .flags = be16toh(wire.flags),
    };

    size_t used = sizeof wire;
    /* The specification requires the flag on a WRITE, but qemu sends the payload without it. */
    if (h.type == NBD_CMD_WRITE || (h.flags & NBD_CMD_FLAG_PAYLOAD_LEN)) {
        /* "A server SHOULD initiate hard disconnect if a client sets the NBD_CMD_FLAG_PAYLOAD_LEN
         * flag and uses a length larger than a server's advertised or default maximum payload
         * length". */
        if (h.length > NBD_PAYLOAD_MAX) {
            nbd_fail(c, "a payload of %llu bytes exceeds the maximum of %u",
                     (unsigned long long)h.length, NBD_PAYLOAD_MAX);
            return sizeof wire;
        }
        h.payload = (uint32_t)h.length;
    }

    /* A BLOCK_STATUS may have a payload that lists the contexts to answer. */
    bool has_size_of_list = h.payload >= sizeof(struct nbd_status_payload) &&
                            h.payload <= STATUS_PAYLOAD_MAX && h.payload % sizeof(uint32_t) == 0;
    if (h.type == NBD_CMD_BLOCK_STATUS && has_size_of_list && may_have_payload(c, h.type)) {
        if (len < sizeof wire + h.payload)
            return 0;
        used += take_status_payload(c, &h, data + sizeof wire);
    }

    on_request(c, &h);
    return used;
}

size_t nbd_transmit_data(struct nbd_conn *c, const uint8_t *data, size_t len)
{
    switch (c->state) {
    case NBD_REQUEST:
        return c->agreed.extended_headers ? on_extended_header(c, data, len)
                                          : on_compact_header(c, data, len);
    case NBD_PAYLOAD:
        return on_payload(c, data, len);
    case NBD_DRAIN:
        return discard_payload(c, len);
    default:
        assert(!"a state in which requests are read");
        return 0;
    }
}
