/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The options that select or list exports: EXPORT_NAME, INFO, GO and LIST. The connection waits in
 * NBD_ATTACHING until the directory has decided.
 *
 * Invariant: a client enters transmission in the same step in which the directory admits it, so
 * the volume's label cannot change in between.
 */
#include <stdarg.h>
#include <stdio.h>

#include "base/io/error.h"
#include "base/util/mark.h"
#include "nbdserver/nbd/option.h"

/* Returns true if SET_META_CONTEXT has named x's volume. An attachment's socket has no other. */
static bool allocation_is_for(const struct nbd_conn *c, const struct export *x)
{
    const char *volume = c->agreed.allocation_of;
    return c->client.binding || strcmp(volume, c->client.asked.volume) == 0 ||
           strcmp(volume, x->name) == 0;
}

/*
 * Returns the bit mask of the metadata contexts that are valid for x. A SET_META_CONTEXT counts
 * only if "the final time it was sent, it referred to the same export name that was ultimately
 * selected".
 */
static uint32_t selected_contexts(const struct nbd_conn *c, const struct export *x)
{
    bool allocation = c->agreed.allocation && allocation_is_for(c, x);
    uint32_t n_bitmaps = uuid_equal(&c->agreed.bitmaps_of, &x->snapshot) ? c->agreed.n_bitmaps : 0;

    return ((1u << n_bitmaps) - 1) << 1 | allocation;
}

static uint16_t transmission_flags(const struct nbd_conn *c, const struct export *x)
{
    /* CAN_MULTI_CONN is safe, because a write is answered only when it is chosen. It is then
     * durable and visible to every later read on any connection, so FLUSH and FUA add nothing. */
    uint16_t flags =
        NBD_FLAG_HAS_FLAGS | NBD_FLAG_SEND_FLUSH | NBD_FLAG_SEND_FUA | NBD_FLAG_SEND_CACHE;
    if (!c->client.asked.single) /* C2: a writer that repeats requests has one connection. */
        flags |= NBD_FLAG_CAN_MULTI_CONN;

    if (nbd_is_read_only(c, x))
        flags |= NBD_FLAG_READ_ONLY;
    else /* "MUST set [FAST_ZERO] to 0 if WRITE_ZEROES is not set" */
        flags |= NBD_FLAG_SEND_TRIM | NBD_FLAG_SEND_WRITE_ZEROES | NBD_FLAG_SEND_FAST_ZERO;

    /* SEND_DF: "MUST leave this flag clear if structured replies have not been negotiated". */
    if (nbd_has_chunks(c))
        flags |= NBD_FLAG_SEND_DF;

    /* "MUST NOT advertise this bit unless the client successfully negotiates extended headers ...,
     * and SHOULD NOT ... if the client does not negotiate metacontexts". */
    if (c->agreed.extended_headers && selected_contexts(c, x))
        flags |= NBD_FLAG_BLOCK_STATUS_PAYLOAD;

    return flags;
}

/* ---- INFO, GO, EXPORT_NAME ---- */

static void enter_transmission(struct nbd_conn *c)
{
    timer_cancel(c->server->reactor, &c->timer);
    c->export = c->go.export;

    /* From now on, the unsent replies also count for the volume and the party. */
    nbd_volume_of(c->export)->payload_bytes += c->unsent_charge;
    c->party->payload_bytes += c->unsent_charge;
    c->contexts = selected_contexts(c, c->export);
    nbd_volume_of(c->export)->n_connections++;

    struct nbd_binding *b = c->client.binding;
    if (b) {
        nbd_device_begin(c);
        atomic_fetch_add(&b->n_clients, 1);
    }

    c->state = NBD_REQUEST;
    nbd_client_log(&c->client, LOG_INFO, " uses %s (%s%s)", c->export->name,
                   c->agreed.extended_headers     ? "extended headers"
                   : c->agreed.structured_replies ? "structured replies"
                                                  : "simple replies",
                   nbd_is_read_only(c, c->export) ? ", read-only" : "");
}

/* Answers INFO or GO with the export's size and flags, and the other details that were
 * requested. */
static void send_infos(struct nbd_conn *c)
{
    const struct nbd_go *go = &c->go;
    const struct export *x = go->export;

    /* "The server MUST send an NBD_INFO_EXPORT at some point before sending an NBD_REP_ACK". */
    struct nbd_info_export e = {
        .type = htobe16(NBD_INFO_EXPORT),
        .size_bytes = htobe64(x->size_bytes),
        .flags = htobe16(transmission_flags(c, x)),
    };
    option_reply(c, go->option, NBD_REP_INFO, &e, sizeof e);

    if (go->want_block_size) {
        struct nbd_info_block_size b = {
            .type = htobe16(NBD_INFO_BLOCK_SIZE),
            .minimum = htobe32(NBD_BLOCK_MINIMUM),
            .preferred = htobe32(NBD_BLOCK_PREFERRED),
            .maximum_payload = htobe32(NBD_PAYLOAD_MAX),
        };
        option_reply(c, go->option, NBD_REP_INFO, &b, sizeof b);
    }

    if (go->want_name) {
        uint16_t type = htobe16(NBD_INFO_NAME);
        const char *name = x->canonical_name ? x->canonical_name : x->name;
        option_reply_2(c, go->option, NBD_REP_INFO,
                       (struct bytes){(const uint8_t *)&type, sizeof type},
                       (struct bytes){(const uint8_t *)name, strlen(name)});
    }

    if (go->want_description && x->description) {
        uint16_t type = htobe16(NBD_INFO_DESCRIPTION);
        option_reply_2(c, go->option, NBD_REP_INFO,
                       (struct bytes){(const uint8_t *)&type, sizeof type},
                       (struct bytes){(const uint8_t *)x->description, strlen(x->description)});
    }

    if (go->want_token) {
        struct nbd_info_token t = {.type = htobe16(NBD_INFO_QBD_TOKEN),
                                   .token = htobe64(c->client.token),
                                   .session = htobe64(c->client.ticket.session),
                                   .serial = htobe64(c->client.ticket.serial)};
        option_reply(c, go->option, NBD_REP_INFO, &t, sizeof t);
    }

    if (go->want_token && c->client.claim.serial != 0) {
        struct nbd_info_lock l = {.type = htobe16(NBD_INFO_QBD_LOCK),
                                  .serial = htobe32(c->client.claim.serial)};
        option_reply(c, go->option, NBD_REP_INFO, &l, sizeof l);
    }

    if (go->want_sector && x->sector_bytes) {
        struct nbd_info_sector s = {.type = htobe16(NBD_INFO_QBD_SECTOR),
                                    .sector_bytes = htobe32(x->sector_bytes)};
        option_reply(c, go->option, NBD_REP_INFO, &s, sizeof s);
    }

    const struct limiter *limiter = nbd_volume_of(go->export)->limiter;
    if (go->want_limit && limiter_has_limit(limiter)) {
        struct nbd_info_limit l = {.type = htobe16(NBD_INFO_QBD_LIMIT),
                                   .iops = htobe32(limiter->limit.iops),
                                   .kib_per_s = htobe32(limiter->limit.kib_per_s)};
        option_reply(c, go->option, NBD_REP_INFO, &l, sizeof l);
    }

    option_ack(c, go->option);
}

/* Sends the reply that admits the client. Only INFO stays in the handshake afterwards. */
static void go_accept(struct nbd_conn *c)
{
    if (c->go.option == NBD_OPT_EXPORT_NAME) {
        struct nbd_export_name_reply r = {
            .size_bytes = htobe64(c->go.export->size_bytes),
            .flags = htobe16(transmission_flags(c, c->go.export)),
        };
        /* "124 bytes, zeroes (reserved) (unless NBD_FLAG_C_NO_ZEROES was negotiated)". */
        size_t len = c->no_zeroes ? offsetof(struct nbd_export_name_reply, zeroes) : sizeof r;
        conn_send(c->conn, &(struct segment){NULL, &r, (uint32_t)len}, 1);
    } else {
        send_infos(c); /* GO: "MUST NOT send any zero padding bytes after the NBD_REP_ACK data" */
    }

    if (c->go.option != NBD_OPT_INFO && c->state != NBD_CLOSED)
        enter_transmission(c);
}

/*
 * "NBD_REP_ERR_UNKNOWN: the server SHOULD NOT send NBD_REP_INFO replies", and negotiation
 * continues. EXPORT_NAME has no error reply: "MUST terminate the session".
 */
void option_refuse(struct nbd_conn *c, uint32_t option, uint32_t type, const char *why)
{
    c->state = NBD_OPTION;
    if (option == NBD_OPT_EXPORT_NAME)
        nbd_fail(c, "EXPORT_NAME cannot be served: %s", why);
    else
        option_error(c, option, type, why);
}

static void set_attach_timer(struct nbd_conn *c)
{
    uint64_t at = io_now(c->server->reactor) + NBD_ATTACH_POLL_NS;
    timer_set(c->server->reactor, &c->timer, at < c->go.deadline_ns ? at : c->go.deadline_ns);
}

void export_answer_code(struct export_answer *a, enum export_verdict verdict, enum nbd_refusal code,
                        const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(a->why.text, sizeof a->why.text, fmt, ap);
    va_end(ap);
    a->verdict = verdict;
    a->code = code;
}

/* ERR_SHUTDOWN is NBD's only transient error. Clients take ERR_UNKNOWN to mean that the volume does
 * not exist. A relay retries after ERR_SHUTDOWN, and passes every other refusal on to its
 * client. */
static uint32_t refusal_type(struct nbd_conn *c, struct export_answer *a)
{
    if (c->server->shutting_down || a->verdict == EXPORT_WAIT ||
        (a->verdict == EXPORT_ELSEWHERE && c->client.asked.relay))
        return NBD_REP_ERR_SHUTDOWN;
    if (a->verdict == EXPORT_DENIED)
        return nbd_deny(c, &a->why);
    return a->verdict == EXPORT_UNKNOWN ? NBD_REP_ERR_UNKNOWN : NBD_REP_ERR_POLICY;
}

void nbd_leave_directory(struct nbd_conn *c)
{
    c->server->directory->leave(c->server->directory, &c->client);
}

/* The client relies on the bitmaps that it has selected for this name, but they belong to the
 * snapshot that had the name then. */
static bool has_outdated_bitmaps(const struct nbd_conn *c, const struct export *x)
{
    const struct export_name *asked = &c->client.asked;
    const struct nbd_agreed *agreed = &c->agreed;
    bool begins_transmission = c->go.option == NBD_OPT_GO || c->go.option == NBD_OPT_EXPORT_NAME;
    bool has_other_bitmaps =
        agreed->n_bitmaps > 0 && !uuid_equal(&agreed->bitmaps_of, &x->snapshot);
    if (!begins_transmission || !has_other_bitmaps)
        return false;

    bool asks_by_name = asked->snapshot[0] && uuid_is_zero(&asked->snapshot_id);
    bool is_same_volume =
        strcmp(asked->volume, agreed->allocation_of) == 0 && asked->group == agreed->group;
    return asks_by_name && is_same_volume && strcmp(asked->snapshot, agreed->snapshot_name) == 0;
}

/* A client host reaches no replica, so only a front end can tell it the holder. */
static void explain_to_relay(struct nbd_conn *c, const struct export_answer *a)
{
    uint16_t type = htobe16(a->holder ? NBD_INFO_QBD_HOLDER : NBD_INFO_QBD_REFUSAL);
    uint16_t code = htobe16((uint16_t)a->code);
    option_reply_2(c, c->go.option, NBD_REP_INFO,
                   (struct bytes){(const uint8_t *)&type, sizeof type},
                   a->holder ? (struct bytes){(const uint8_t *)a->holder, strlen(a->holder)}
                             : (struct bytes){(const uint8_t *)&code, sizeof code});
}

void nbd_client_raise_standing(struct export_client *client, enum boot_standing standing)
{
    struct nbd_binding *b = client->binding;
    if (!b || b->standing >= standing)
        return;

    /* A full file system must not keep a device from its volume. */
    b->standing = standing;
    int err = b->standings ? socket_users_set_standing(b->standings, &b->key, standing) : 0;
    if (err)
        log_warning(
            "volume %s: cannot record that this boot has used it: %s; check the file system "
            "of its socket",
            b->name.volume, error_text(err));
}

/*
 * Applies the directory's verdict to an attachment's socket and to the client's process. Returns
 * false if the client has to ask again as a reader.
 *
 * The directory admits a writer only after the writers that have hung up are disconnected, so a
 * process that has just ended is not in the way of its successor.
 */
static bool check_process(struct nbd_conn *c, struct export_answer *a)
{
    struct export_client *client = &c->client;
    struct nbd_binding *b = client->binding;
    bool is_stale = nbd_refusal_ends_attachment(a->code);
    int64_t writer_pid = 0;
    if (!b || c->go.option == NBD_OPT_LIST)
        return true;

    /* The refusal of one process says nothing about the attachment, so it does not count here. */
    b->refusal = a->code;
    b->was_refused = a->verdict != EXPORT_ADMIT && a->verdict != EXPORT_WAIT;

    /* B3: the standing is stored before the client can send a write. */
    if (a->code == NBD_REFUSAL_OTHER_MACHINE)
        nbd_client_raise_standing(client, BOOT_IS_COPY);
    else if (a->verdict == EXPORT_ADMIT && !client->only_asks && !nbd_is_read_only(c, a->export))
        nbd_client_raise_standing(client, BOOT_HAS_WRITTEN);

    if (!b->users)
        return true;

    /* A refusal by the token or the client list fences the socket's processes (C20). With a stale
     * token, that includes this process, which may have used the socket under a build that kept no
     * table. */
    if (is_stale || a->code == NBD_REFUSAL_NOT_LISTED)
        socket_users_fence(b->users, &b->key,
                           is_stale && c->go.option != NBD_OPT_INFO && !c->mark ? c->conn : NULL);

    if (a->verdict != EXPORT_ADMIT || client->only_asks)
        return true;

    bool as_writer = b->has_one_writer && !client->read_only;
    int err = c->mark
                  ? socket_users_resume(b->users, &b->key, c->mark, client->read_only, &c->use)
                  : socket_users_enter(b->users, &b->key, c->conn, as_writer, &c->use, &writer_pid);
    if (err == -EROFS && c->mark)
        return false;

    if (err == -EBUSY)
        nbd_client_log(client, LOG_WARNING,
                       " may only read %s, because process %lld writes to this exclusive socket; "
                       "stop that process first",
                       b->name.volume, (long long)writer_pid);
    else if (err == -ESRCH)
        nbd_client_log(client, LOG_WARNING,
                       " of %s is outside this PID namespace, so it cannot be told from a fenced "
                       "process; run the front end in the host's namespace",
                       b->name.volume);
    else if (err == -ESTALE)
        export_answer_set(a, EXPORT_FORBIDDEN,
                          "this process is fenced from %s, because it has used an earlier "
                          "attachment; stop the process, and start it again",
                          b->name.volume);
    else if (err)
        export_answer_set(
            a, EXPORT_ELSEWHERE,
            "cannot record this process as a user of %s: %s; check the socket's file system",
            b->name.volume, error_text(err));

    if (a->verdict != EXPORT_ADMIT)
        nbd_client_log(client, LOG_WARNING, ": refused: %s", a->why.text);
    return err != -EBUSY;
}

/* NBD does not tell whether a client means to write, so a refusal would also keep readers out. */
static void ask_again_as_reader(struct nbd_conn *c)
{
    nbd_leave_directory(c);
    c->client.read_only = c->client.asked.read_only = true;
    nbd_client_wake(&c->client);
}

/* Answers the option that has waited for the directory. A last check may still refuse the
 * client. */
static void end_wait(struct nbd_conn *c, struct export_answer *a)
{
    struct reactor *r = c->server->reactor;
    /* The server's wait does not count against the client's deadline. */
    c->handshake_deadline_ns += io_now(r) - c->go.since_ns;
    /* qbd attach stays in the handshake, and repeats INFO to see the volume's size. */
    if (c->client.binding)
        c->handshake_deadline_ns = io_now(r) + c->server->handshake_timeout_ns;
    timer_set(r, &c->timer, c->handshake_deadline_ns);

    c->state = NBD_OPTION;
    c->go.export = a->export;

    if (a->verdict == EXPORT_ADMIT && has_outdated_bitmaps(c, a->export)) {
        MARK("nbd: a snapshot is replaced after its bitmaps were selected");
        export_answer_set(a, EXPORT_UNKNOWN,
                          "snapshot %s was replaced by another one of the same name after its "
                          "dirty bitmaps were selected; connect again",
                          a->export->name);
    }

    if (a->verdict == EXPORT_ADMIT && !c->client.only_asks && !nbd_party_join(c, a->export)) {
        export_answer_set(a, EXPORT_ELSEWHERE,
                          "too many connections, and no other client has more; close some, or use "
                          "another front end");
        nbd_client_log(&c->client, LOG_WARNING, ": refused: %s", a->why.text);
    }

    /* Only a relay connection has want_token. */
    if ((a->holder || a->code) && c->go.want_token)
        explain_to_relay(c, a);

    if (c->state == NBD_CLOSED)
        return;

    if (a->verdict != EXPORT_ADMIT)
        option_refuse(c, c->go.option, refusal_type(c, a), a->why.text);
    else if (c->go.option == NBD_OPT_LIST)
        option_ack(c, c->go.option);
    else if (c->go.option == NBD_OPT_LIST_META_CONTEXT || c->go.option == NBD_OPT_SET_META_CONTEXT)
        meta_context_answer(c, c->go.option, &c->go.queries, a);
    else
        go_accept(c);

    /* Only a client that has entered transmission keeps its use of the socket and of the export. */
    if (!nbd_in_transmission(c)) {
        socket_users_leave(&c->use, SOCKET_DROPPED);
        nbd_leave_directory(c);
    }

    if (c->state != NBD_CLOSED)
        nbd_resume(c, NBD_PAUSE_ATTACHING);
}

static void list_bound_export(struct nbd_conn *c, struct export_answer *ret)
{
    const struct export_name *n = &c->client.binding->name;
    char name[2 * NAME_MAX_BYTES];
    snprintf(name, sizeof name, "%s%s%s", n->volume, n->snapshot[0] ? "@" : "", n->snapshot);
    nbd_client_list(&c->client, name, NULL);
    ret->verdict = EXPORT_ADMIT;
}

void nbd_attach_check(struct nbd_conn *c, bool may_move)
{
    assert(c->state == NBD_ATTACHING);
    struct nbd_server *s = c->server;
    struct export_answer a = {.verdict = EXPORT_WAIT};

    if (s->shutting_down)
        export_answer_set(&a, EXPORT_ELSEWHERE, "the server is shutting down");
    else if (c->client.binding && c->client.binding->is_revoked)
        export_answer_set(&a, EXPORT_UNKNOWN, "the volume was detached; see qbd attach --list");
    else if (c->client.binding && c->go.option == NBD_OPT_LIST)
        list_bound_export(c, &a);
    else if (c->go.option == NBD_OPT_LIST)
        s->directory->list(s->directory, &c->client, &a);
    else
        s->directory->select(s->directory, &c->client, &a);

    if (c->state == NBD_CLOSED)
        return;

    /* A connection may migrate only from its timer, so other callers make that timer fire. */
    if (a.verdict == EXPORT_MOVE && may_move)
        nbd_conn_move(c, a.server);
    else if (a.verdict == EXPORT_MOVE)
        nbd_client_wake(&c->client);
    else if (a.verdict == EXPORT_WAIT && io_now(s->reactor) < c->go.deadline_ns)
        set_attach_timer(c);
    else if (check_process(c, &a))
        end_wait(c, &a);
    else
        ask_again_as_reader(c);
}

void nbd_client_wake(struct export_client *client)
{
    struct nbd_conn *c = container_of(client, struct nbd_conn, client);
    if (c->state == NBD_ATTACHING)
        timer_set(c->server->reactor, &c->timer, io_now(c->server->reactor));
}

/* C1: an attachment's socket reaches one export. Returns NULL, or the reason for a refusal. */
static const char *apply_binding(const struct export_name *bound, struct export_name *asked)
{
    const struct export_name requested = *asked;
    bool is_other_volume = (requested.volume[0] && strcmp(requested.volume, bound->volume) != 0) ||
                           (requested.group != 0 && requested.group != bound->group);
    bool is_other_snapshot =
        (requested.snapshot[0] && strcmp(requested.snapshot, bound->snapshot) != 0) ||
        (!uuid_is_zero(&requested.snapshot_id) &&
         !uuid_equal(&requested.snapshot_id, &bound->snapshot_id));

    if (is_other_volume || is_other_snapshot)
        return "no such export: this socket is for another volume or name; see qbd attach --list";

    /* Another client would write beneath the device, and would be taken for the kernel. */
    if (bound->device && !requested.device)
        return "no such export: this socket belongs to a block device; use that device, or detach "
               "it and run qbd attach --socket";

    /* The socket decides the export. The client may add only the following options. */
    *asked = *bound;
    asked->device = false; /* The option does not concern the holder. */
    asked->read_only |= requested.read_only;
    asked->single |= requested.single;
    if (requested.fail_after_s != 0)
        asked->fail_after_s = requested.fail_after_s;
    return NULL;
}

void option_select_export(struct nbd_conn *c, const struct nbd_go *go, struct bytes name)
{
    struct export_client *client = &c->client;
    const char *wrong = export_name_parse(name.at, name.len, &client->asked);
    c->mark = wrong ? 0 : client->asked.mark;
    if (c->mark && !(client->binding && client->binding->users))
        wrong = "no such export: +mark needs the socket of qbd attach --socket";
    if (!wrong && client->binding)
        wrong = apply_binding(&client->binding->name, &client->asked);
    if (wrong) {
        option_refuse(c, go->option, NBD_REP_ERR_UNKNOWN, wrong);
        return;
    }

    uint64_t now = io_now(c->server->reactor);
    client->read_only = client->asked.read_only || client->asked.watcher ||
                        export_name_has_snapshot(&client->asked);
    client->only_asks = go->option != NBD_OPT_GO && go->option != NBD_OPT_EXPORT_NAME;
    client->wants_name = go->want_name;
    nbd_identify(c);

    /* The client's identity is known now, so the handshake may belong to another party. */
    nbd_party_join(c, NULL);

    c->go = *go;
    c->go.want_token &= client->asked.relay;
    c->go.since_ns = now;
    c->go.deadline_ns = now + c->server->attach_wait_ns;

    c->state = NBD_ATTACHING;
    nbd_attach_check(c, false);
}

void option_export_name(struct nbd_conn *c, uint32_t option, struct bytes name)
{
    /* "Once extended headers are successfully requested, a client MUST NOT use
     * NBD_OPT_EXPORT_NAME." */
    const char *wrong =
        c->agreed.extended_headers ? "extended headers need NBD_OPT_GO" : option_check_string(name);
    struct nbd_go go = {.option = option};
    if (wrong)
        option_refuse(c, option, 0, wrong);
    else
        option_select_export(c, &go, name);
}

/* Data: 32 bits length of name, name, 16 bits number of information requests, 16 bits each. */
void option_info_or_go(struct nbd_conn *c, uint32_t option, struct bytes d)
{
    const uint32_t fixed = 4 + 2;

    /* "length of name: MUST be no larger than the option data length - 6" */
    if (d.len < fixed || option_take_be32(d.at) > d.len - fixed) {
        option_error(c, option, NBD_REP_ERR_INVALID, "the name is longer than the option's data");
        return;
    }

    struct bytes name = {d.at + 4, option_take_be32(d.at)};
    const uint8_t *requests = name.at + name.len + 2;
    size_t n = option_take_be16(name.at + name.len);
    if (d.len != fixed + name.len + 2 * n) {
        option_error(c, option, NBD_REP_ERR_INVALID,
                     "the number of information requests does not match the option's data");
        return;
    }

    const char *wrong = option_check_string(name);
    if (wrong) {
        option_error(c, option, NBD_REP_ERR_INVALID, wrong);
        return;
    }

    struct nbd_go go = {.option = option};
    /* "The server MUST ignore any information requests it does not understand." A repeated one is
     * answered once. */
    for (size_t i = 0; i < n; i++) {
        uint16_t type = option_take_be16(requests + 2 * i);
        go.want_name |= type == NBD_INFO_NAME;
        go.want_description |= type == NBD_INFO_DESCRIPTION;
        go.want_block_size |= type == NBD_INFO_BLOCK_SIZE;
        go.want_token |= type == NBD_INFO_QBD_TOKEN;
        go.want_limit |= type == NBD_INFO_QBD_LIMIT;
        go.want_sector |= type == NBD_INFO_QBD_SECTOR;
    }

    option_select_export(c, &go, name);
}

/* ---- LIST ---- */

void nbd_client_list(struct export_client *client, const char *name, const char *description)
{
    struct nbd_conn *c = container_of(client, struct nbd_conn, client);
    /* 32 bits length of name, name, the rest is "suitable for direct display to a human being". */
    uint8_t head[4 + 2 * NAME_MAX_BYTES];
    uint32_t len = (uint32_t)strlen(name), be = htobe32(len);
    const char *text = description ? description : "";
    assert(len < 2 * NAME_MAX_BYTES);

    memcpy(head, &be, 4);
    memcpy(head + 4, name, len);

    if (c->state != NBD_CLOSED)
        option_reply_2(c, NBD_OPT_LIST, NBD_REP_SERVER, (struct bytes){head, 4 + len},
                       (struct bytes){(const uint8_t *)text, strlen(text)});
}

void option_list(struct nbd_conn *c, uint32_t option, struct bytes data)
{
    option_select_export(c, &(struct nbd_go){.option = option}, data);
}
