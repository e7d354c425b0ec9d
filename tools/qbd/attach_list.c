/* SPDX-License-Identifier: Apache-2.0 */
/* See attach_list.h. docs/man/qbd-attach.scd explains the states. */
#include "tools/qbd/attach_list.h"

#include <inttypes.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>

#include "tools/qbd/attach/attach.h"
#include "tools/qbd/attach/mapping.h"
#include "tools/qbd/manage/output.h"

static const char *state_of_socket(const struct socket_state *socket)
{
    if (socket->waits)
        return "waiting";
    if (socket->clients)
        return "connected";
    return socket->was_refused ? "refused" : "no-client";
}

static const char *state_of(const struct cluster_handle *c, const struct attachment *a,
                            const struct socket_state *socket)
{
    if (!a->socket[0])
        return "incomplete";
    if (!socket->is_open)
        return "no-socket";
    if (a->index == ATTACHMENT_NO_DEVICE)
        return state_of_socket(socket);
    if (!attachment_has_device(c, a))
        return "no-device";
    unsigned flags = keeper_flags(c, a->index);
    if (flags & DEVICE_FENCED)
        return "fenced";
    if (!(flags & DEVICE_KEPT))
        return "no-agent";
    if (a->is_encrypted && !mapping_find(a->index, NULL))
        return "locked";
    return socket->clients && !(flags & DEVICE_WAITING) ? "connected" : "waiting";
}

static json_t *describe(const struct cluster_handle *c, const struct host_frontend *f,
                        const struct attachment *a, const struct socket_state *socket)
{
    bool is_device = a->index != ATTACHMENT_NO_DEVICE;
    const struct passwd *user = getpwuid(a->owner);
    json_t *path = json_lossy_string(is_device ? mapping_path(a).s : frontend_path(f, a->socket).s);
    json_t *owner =
        user ? json_lossy_string(user->pw_name) : json_sprintf("%u", (unsigned)a->owner);
    return json_pack("{ss so ss so so sb sb sI si ss}", "volume", a->volume, "id",
                     json_sprintf("%" PRIu64, a->id), "type", is_device ? "device" : "socket",
                     "path", path, "owner", owner, "shared", a->shared, "encrypted",
                     a->is_encrypted, "fail_after_seconds", (json_int_t)a->fail_after_s,
                     "connections", (int)socket->clients, "state", state_of(c, a, socket));
}

static int by_name(const void *a, const void *b)
{
    return strverscmp(((const struct attachment *)a)->volume,
                      ((const struct attachment *)b)->volume);
}

int attach_list(const struct cluster_handle *c, const struct host_frontend *f, bool as_json,
                struct why *why)
{
    static const struct column columns[] = {{"VOLUME", "volume"}, {"PATH", "path"},
                                            {"OWNER", "owner"},   {"SHARED", "shared"},
                                            {"STATE", "state"},   {0}};
    struct attachment *all;
    size_t n;
    int err = attachment_list(c, &all, &n, why);
    json_t *rows = json_array();
    bool answers = true;
    if (n > 0)
        qsort(all, n, sizeof *all, by_name);
    for (size_t i = 0; i < n; i++) {
        struct socket_state socket = {0};
        struct why problem;
        if (answers && attachment_sync(f, &all[i], &socket, &problem) < 0) {
            fprintf(stderr, "qbd attach: %s\n", problem.text);
            answers = socket.has_answered;
        }
        json_array_append_new(rows, describe(c, f, &all[i], &socket));
    }
    if (as_json && (n > 0 || !err))
        output_json(rows);
    else if (n > 0)
        output_table(rows, columns);
    else if (!err)
        puts("this host has attached no volumes");
    json_decref(rows);
    free(all);
    return err;
}
