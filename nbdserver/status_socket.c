/* SPDX-License-Identifier: Apache-2.0 */
/* See status_socket.h. tools/host/disruption.c is the other side. */
#include "nbdserver/status_socket.h"

#include <stdio.h>
#include <sys/stat.h>

#include "base/daemon/node_dir.h"
#include "base/io/error.h"
#include "base/log/log.h"
#include "base/util/json.h"
#include "nbdserver/service/served.h"

#define PRIVATE_UMASK 0177

static void on_closed(struct conn *c, int err)
{
    /* The connection has no state to release. */
}

static void on_accept(struct listener *l, struct conn *c)
{
    static const struct conn_handler handler = {.on_closed = on_closed};
    c->handler = &handler;

    json_auto_t *status = status_peek(l->user);
    size_t len = json_dumpb(status, NULL, 0, JSON_COMPACT);
    struct buf *text = buf_alloc_must(l->reactor->arena, len);
    json_dumpb(status, (char *)text->data, len, JSON_COMPACT);

    conn_send(c, &(struct segment){text, text->data, (uint32_t)len}, 1);
    buf_unref(text);
    conn_finish(c);
}

struct listener *status_socket_open(struct service *s, const char *dir)
{
    char short_dir[PATH_MAX], address[PATH_MAX + sizeof "unix:/" NODE_STATUS_SOCKET];
    node_short_path(dir, short_dir);
    snprintf(address, sizeof address, "unix:%s/" NODE_STATUS_SOCKET, short_dir);

    struct listener *listener = NULL;
    mode_t mask = umask(PRIVATE_UMASK);
    int err = io_listen(s->reactor, address, on_accept, s, &listener);
    umask(mask);

    if (err)
        log_warning("cannot listen on %s/" NODE_STATUS_SOCKET ": %s; qbd host restart will take "
                    "every client of a writable socket for a writer",
                    dir, error_text_listen(err));
    return listener;
}
