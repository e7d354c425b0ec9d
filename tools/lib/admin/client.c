/* SPDX-License-Identifier: Apache-2.0 */
/* See client.h. All received data is untrusted. wire_check_header() and wire_decode() validate the
 * frames. */
#include "tools/lib/admin/client.h"

#include "base/rpc/hello.h"
#include "base/tls/tls.h"
#include "base/wire/wire.h"
#include "base/util/uuid.h"
#include "tools/lib/admin/printable.h"

#include <stdlib.h>

#define CLIENT_ARENA_BYTES (8u << 20)

static int client_send(struct client *c, const struct msg *m, struct why *why)
{
    uint8_t *frame = malloc(sizeof(struct wire_header) + WIRE_BODY_MAX);
    if (!frame)
        return why_set(why, "out of memory");

    size_t len = wire_encode(m, 0, frame);
    int err = stream_send(&c->stream, frame, len, c->until_ms, why);
    free(frame);
    return err;
}

/* Receives one frame. Refuses a payload, because no reply to a tool's request has one. */
static int client_recv(struct client *c, struct msg *ret, struct why *why)
{
    struct wire_header h;
    if (stream_recv(&c->stream, &h, sizeof h, c->until_ms, why) < 0)
        return -1;

    const char *wrong = wire_check_header(&h);
    if (!wrong && h.payload_len)
        wrong = "unexpected payload";
    if (wrong)
        return why_set(why, "invalid reply: %s", wrong);

    if (stream_recv(&c->stream, c->body, h.body_len, c->until_ms, why) < 0)
        return -1;

    wrong = wire_decode(c->arena, &h, c->body, ret);
    if (wrong)
        return why_set(why, "invalid reply: %s", wrong);

    if (ret->type == MSG_REFUSED) {
        c->refusal = refusal_code_of(ret);
        return why_set(why, "refused: %.255s", ret->u.refused.reason);
    }
    return 0;
}

int client_greet(struct client *c, const char *address, const struct book *book, struct why *why)
{
    const struct uuid *target = &c->target;
    struct tls_identity peer;
    char id[37];
    if (stream_secure(&c->stream, c->until_ms, &peer, why) < 0) {
        stream_close(&c->stream);
        return -1;
    }

    c->arena = arena_new(CLIENT_ARENA_BYTES);
    c->body = malloc(WIRE_BODY_MAX);
    struct uuid self;
    command_random_uuid(&self);
    struct msg hello = hello_make(book, ROLE_TOOL, &self, "qbd"), answer;

    int err = c->arena && c->body ? client_send(c, &hello, why) : why_set(why, "out of memory");
    if (!err)
        err = client_recv(c, &answer, why);
    if (!err && answer.type != MSG_HELLO)
        err = why_set(why, "the daemon did not reply with HELLO");

    const char *wrong = err ? NULL : hello_check(book, &peer, &answer);
    if (wrong)
        err = why_set(why, "cannot use the daemon at %s: %s", address, wrong);
    if (!err && !uuid_is_zero(target) && !uuid_equal(&answer.u.hello.identity, target))
        err = why_set(why,
                      "the disk at %s is not the disk that the address book names (found %.63s, "
                      "identity %s)",
                      address, answer.u.hello.name, uuid_format(&answer.u.hello.identity, id));

    if (err)
        client_close(c);
    return err;
}

int client_open(struct client *c, const char *address, const struct book *book,
                const struct uuid *target, unsigned timeout_ms, struct why *why)
{
    *c = (struct client){
        .target = *target, .timeout_ms = timeout_ms, .until_ms = clock_now_ms() + timeout_ms};
    if (stream_open(&c->stream, address, c->until_ms, why) < 0)
        return -1;
    return client_greet(c, address, book, why);
}

int client_continue(struct client *c, const struct msg *m, enum msg_type answer, struct msg *ret,
                    struct why *why)
{
    if (client_send(c, m, why) < 0)
        return -1;
    do {
        if (client_recv(c, ret, why) < 0)
            return -1;
    } while (ret->type != answer || ret->cookie != m->cookie);
    return 0;
}

int client_call(struct client *c, const struct msg *m, enum msg_type answer, struct msg *ret,
                struct why *why)
{
    c->until_ms = clock_now_ms() + c->timeout_ms;
    return client_continue(c, m, answer, ret, why);
}

void client_close(struct client *c)
{
    stream_close(&c->stream);
    free(c->body);
    if (c->arena)
        arena_free(c->arena);
}

json_t *client_ask_status(struct client *c, uint64_t group, struct why *why)
{
    struct msg m = {.type = MSG_STATUS, .cookie = 1, .group = group, .target = c->target}, answer;
    json_t *status = NULL;
    if (client_continue(c, &m, MSG_STATUS_REPLY, &answer, why) == 0) {
        json_error_t e;
        status = printable_json(
            json_loadb(answer.u.status_reply.json, answer.u.status_reply.len, 0, &e));
        if (!json_is_object(status)) {
            why_set(why, "its status is invalid: %s", status ? "not a JSON object" : e.text);
            json_decref(status);
            status = NULL;
        }
    }
    return status;
}

json_t *client_status(const char *address, const struct book *book, const struct uuid *target,
                      uint64_t group, unsigned timeout_ms, struct why *why)
{
    struct client c;
    if (client_open(&c, address, book, target, timeout_ms, why) < 0)
        return NULL;
    json_t *status = client_ask_status(&c, group, why);
    client_close(&c);
    return status;
}
