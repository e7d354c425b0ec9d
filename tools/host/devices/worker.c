/* SPDX-License-Identifier: Apache-2.0 */
/* Opens the connections of a device. See worker_internal.h. */
#include "tools/host/devices/worker_internal.h"

#include <fcntl.h>

#include "base/proto/nbd.h"
#include "base/util/text.h"

#define WAIT_FOR_EVER_S (UINT64_C(100) * 365 * 24 * 3600)

volatile sig_atomic_t worker_stop_asked;

void worker_on_signal(int signo)
{
    worker_stop_asked = signo;
    stream_cancel_all();
}

void device_describe(const struct cluster_handle *c, const struct attachment *a,
                     struct nbd_setup *ret)
{
    *ret =
        (struct nbd_setup){.index = a->index,
                           .socket_timeout_s = a->fail_after_s ? a->fail_after_s : WAIT_FOR_EVER_S,
                           .is_adopted = a->mark != 0};
    if (a->mark)
        nbd_device_backend(a->index, ret->backend);
    else
        attachment_backend(c, a, ret->backend);
}

void worker_configure(struct worker *w)
{
    const struct attachment *a = w->attachment;
    device_describe(w->cluster, a, &w->setup);
    w->queue.index = a->index;
    TEXT_SET(w->device, attachment_device(a).s);
    frontend_address(w->frontend, a->socket, w->address);
    w->info.fd = w->dir = -1;
}

int worker_count_clients(struct worker *w)
{
    struct socket_state *state = &w->socket;
    bool has_reply = attachment_sync(w->frontend, w->attachment, state, &w->refusal) == 0;
    if (has_reply && !state->is_open)
        why_set(&w->refusal, "the attachment has no socket; run qbd attach or qbd detach again");

    /* A front end of version 0.4 admits no second connection of an adopted device. */
    bool has_place = state->knows_marks ? state->has_place : state->clients > 0;
    if (has_reply && w->attachment->mark && !has_place) {
        why_set(&w->refusal, "the front end no longer admits it, as after a fence or the loss of "
                             "its socket's directory; unmount it, and connect it again");
        w->is_fenced = true;
    }
    return state->is_open ? (int)state->clients : -1;
}

bool worker_has_device(const struct worker *w)
{
    return attachment_has_device(w->cluster, w->attachment);
}

bool worker_is_replaced(const struct worker *w)
{
    const struct attachment *own = w->attachment;
    struct attachment now;
    struct why ignored;
    if (attachment_of_name(w->cluster, own->volume, &now, &ignored) != 1 ||
        strcmp(now.socket, own->socket) != 0)
        return false;

    return !attachment_is_same(&now, own) || now.token != own->token || now.index != own->index;
}

int worker_open_connection(struct worker *w, unsigned timeout_ms, struct nbd_export *ret)
{
    int fd = client_nbd_open(w->address, w->attachment->mark, timeout_ms, ret, &w->refusal);
    enum nbd_refusal code = fd >= 0 || worker_stop_asked
                                ? NBD_REFUSAL_OTHER
                                : attachment_refusal(w->frontend, w->attachment);
    if (code != NBD_REFUSAL_NO_VOLUME)
        w->missing_ms = 0;
    else if (!w->missing_ms)
        w->missing_ms = clock_now_ms();

    /* For a device with a mark, the front end has checked that. */
    if (fd >= 0 && !w->attachment->mark && worker_is_replaced(w)) {
        client_nbd_leave(fd);
        w->is_fenced = true;
        return why_set(&w->refusal, "a newer attachment of this host has replaced it");
    }
    if (fd >= 0)
        return fd;

    /* A host that is no longer admitted is refused before it can show its token. Its waiting writes
     * must not arrive when it is admitted again. A new device has none, and may wait. */
    bool is_fenced_by_list = w->dir >= 0 || w->attachment->staged_at[0];
    bool is_final = nbd_refusal_ends_attachment(code) || code == NBD_REFUSAL_NO_SNAPSHOT ||
                    code == NBD_REFUSAL_REMOVED;
    bool is_volume_gone = w->missing_ms && clock_now_ms() - w->missing_ms >= DEVICE_MISSING_MS;
    w->is_fenced =
        is_final || is_volume_gone || (is_fenced_by_list && code == NBD_REFUSAL_NOT_LISTED);
    return -1;
}
