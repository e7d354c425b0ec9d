/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The connections that the kernel's nbd driver has to the sockets of attachments
 * (docs/internals/attach.md#devices-of-nbd-client).
 *
 * Invariant (C22): a connection that was opened for a device of nbd-client executes the requests of
 * only that device.
 */
#include "nbdserver/nbd/conn_internal.h"

static void begin_keeping(struct nbd_conn *c)
{
    struct nbd_binding *b = c->client.binding;
    c->client.is_kept_device = true;
    if (b->observer)
        b->observer->on_begin(b->observer, b, c->mark, c->conn);
}

static void end_check(struct nbd_conn *c)
{
    if (c->device_check == NBD_CHECK_PROOF)
        atomic_fetch_sub(&c->client.binding->n_unproven, 1);
    c->device_check = NBD_CHECK_NOTHING;
}

void nbd_device_begin(struct nbd_conn *c)
{
    struct nbd_binding *b = c->client.binding;
    if (b->name.device || c->mark)
        begin_keeping(c);

    /* The driver knows only simple replies, while qemu and libnbd always ask for chunks. */
    if (c->mark) {
        c->device_check = NBD_CHECK_MARK;
    } else if (b->users && !nbd_has_chunks(c)) {
        c->device_check = NBD_CHECK_PROOF;
        atomic_fetch_add(&b->n_unproven, 1);
    }
}

void nbd_device_end(struct nbd_conn *c)
{
    struct nbd_binding *b = c->client.binding;
    end_check(c);
    if (c->client.is_kept_device && b->observer)
        b->observer->on_end(b->observer, c->conn);
}

static void look_for_proof(struct nbd_conn *c, const struct nbd_header *h)
{
    /* A client that has asked for its own time limit must not wait longer on a new connection. */
    bool has_own_limit = c->client.asked.fail_after_s != c->client.binding->name.fail_after_s;
    if (h->type != NBD_CMD_READ || !c->use.users || has_own_limit)
        return;

    c->mark = socket_users_see_read(&c->use, h->offset, h->length, nbd_is_read_only(c, c->export));
    if (!c->mark)
        return;
    end_check(c);
    begin_keeping(c);
}

/*
 * The device service gives a connection to a device by its number, which another device may have
 * taken by then. A mark never returns. If it is still current when a request has arrived, the
 * number has therefore had no other device in between.
 */
bool nbd_device_check(struct nbd_conn *c, const struct nbd_header *h)
{
    if (c->device_check == NBD_CHECK_PROOF) {
        look_for_proof(c, h);
        return true;
    }

    end_check(c);
    if (socket_users_has_device(&c->use))
        return true;

    nbd_client_log(&c->client, LOG_INFO, ": its device was disconnected; connection closed");
    nbd_conn_close(c);
    return false;
}
