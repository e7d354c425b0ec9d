/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The client that tools use to talk to daemons. It blocks, sends one request at a time and has a
 * time limit. base/wire/wire.h defines the frames.
 *
 * A function that takes `why` stores the reason for a failure there.
 */
#ifndef QBD_TOOLS_LIB_ADMIN_CLIENT_H
#define QBD_TOOLS_LIB_ADMIN_CLIENT_H

#include "base/proto/msg.h"
#include "base/rpc/book.h"
#include "base/rpc/refusal.h"
#include "tools/lib/admin/stream.h"

#include <jansson.h>

struct client {
    struct stream stream;
    struct arena *arena;
    /* The body of the last reply. The pointers in the decoded reply point into this buffer. */
    uint8_t *body;
    struct uuid target;
    unsigned timeout_ms;
    /*
     * The deadline of the current operation, on the clock of clock_now_ms(). A daemon cannot extend
     * it by sending its reply slowly.
     */
    uint64_t until_ms;
    enum refusal_code refusal; /* Of the last REFUSED. It stays valid after client_close(). */
};

/*
 * Connects to a daemon and exchanges HELLO messages, within timeout_ms in total. `target` is the
 * replica's identity, or zero for a front end. Returns 0 or -1. After success, the caller must call
 * client_close.
 */
MUST_USE int client_open(struct client *c, const char *address, const struct book *book,
                         const struct uuid *target, unsigned timeout_ms, struct why *why);
/*
 * Sends `m` and waits for the reply that has the type `answer` and the same cookie, within the
 * client's timeout_ms in total. Pointers in *ret are valid until the next call. Returns 0 or -1.
 */
MUST_USE int client_call(struct client *c, const struct msg *m, enum msg_type answer,
                         struct msg *ret, struct why *why);
void client_close(struct client *c);

/* The single steps, for a caller that opens c->stream and sets c->target and c->until_ms itself.
 * All steps share that deadline. client_greet() closes the stream if it fails. */
MUST_USE int client_greet(struct client *c, const char *address, const struct book *book,
                          struct why *why);
MUST_USE int client_continue(struct client *c, const struct msg *m, enum msg_type answer,
                             struct msg *ret, struct why *why);
json_t *client_ask_status(struct client *c, uint64_t group, struct why *why);

/*
 * Returns the STATUS of the daemon at `address` as a JSON object, or NULL. The caller owns the
 * reference. Takes at most timeout_ms in total, plus the time to resolve a host name. If `group`
 * is not 0, a replica lists only that group.
 */
json_t *client_status(const char *address, const struct book *book, const struct uuid *target,
                      uint64_t group, unsigned timeout_ms, struct why *why);

#endif
