/* SPDX-License-Identifier: Apache-2.0 */
/* See attach_list.h. docs/man/qbd-attach.scd explains the states. */
#include "tools/host/attach/attach_list.h"

#include <inttypes.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/api/attachment_id.h"
#include "base/process/shell.h"
#include "base/util/json.h"
#include "tools/host/devices/device.h"
#include "tools/device/disk_user.h"
#include "tools/device/link.h"
#include "tools/device/mapping.h"
#include "tools/device/stock.h"
#include "tools/lib/common/json_output.h"

#define PROBE_MS 3000u /* For the tokens of all attachments together. */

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

    unsigned flags = device_service_flags(c, a->index);
    if (flags & DEVICE_FENCED)
        return "fenced";
    if (!(flags & DEVICE_KEPT))
        return "no-agent";
    if (a->is_encrypted && !mapping_find(a->index, NULL))
        return "locked";
    return socket->clients && !(flags & DEVICE_WAITING) ? "connected" : "waiting";
}

static json_t *describe(const struct cluster_handle *c, const struct host_frontend *f,
                        const struct attachment *a, const struct socket_state *socket,
                        bool is_fenced)
{
    char swap[PATH_MAX];
    bool is_device = a->index != ATTACHMENT_NO_DEVICE;
    const char *state = state_of(c, a, socket);

    is_fenced |= strcmp(state, "fenced") == 0;
    bool has_swap = attachment_has_device(c, a) && disk_swap_find(a->index, swap);
    const struct passwd *user = getpwuid(a->owner);
    json_t *path = json_lossy_string(is_device ? mapping_path(a).s : frontend_path(f, a->socket).s);
    json_t *owner =
        user ? json_lossy_string(user->pw_name) : json_sprintf("%u", (unsigned)a->owner);

    return json_pack("{ss so ss so so sb sb sI si ss sb sb sb sb so}", "volume", a->volume, "id",
                     json_sprintf("%" PRIu64, a->id), "type", is_device ? "device" : "socket",
                     "path", path, "owner", owner, "shared", a->shared, "encrypted",
                     a->is_encrypted, "fail_after_seconds", (json_int_t)a->fail_after_s,
                     "connections", (int)socket->clients, "state", state, "guest",
                     a->is_guest || a->is_raw, "csi", a->staged_at[0] != 0, "fenced", is_fenced,
                     "lost_writes", attachment_has_device(c, a) && link_has_lost_writes(a->index),
                     "swap", has_swap ? json_lossy_string(swap) : json_null());
}

/* Adds the devices of nbd-client to the row of a socket. */
static void describe_stock_devices(const struct cluster_handle *c, const struct attachment *a,
                                   const struct socket_state *socket, json_t *row)
{
    json_t *kept = json_array(), *others = json_array(), *failed = json_array();
    bool has_unkept = stock_has_unkept(socket);

    FILE_WALK w = nbd_device_walk();
    for (uint32_t index; nbd_device_next(&w, &index);) {
        struct attachment device = {.index = index};
        if (stock_load(c, index, &device) && attachment_is_same(&device, a)) {
            unsigned flags = device_service_flags(c, index);
            if (flags & DEVICE_WAITING && socket->is_open && !socket->was_refused)
                json_put_text(row, "state", "waiting");
            json_t *list = flags & DEVICE_FENCED ? failed : flags & DEVICE_KEPT ? kept : others;
            json_array_append_new(list, json_string(attachment_device(&device).s));
        } else if (has_unkept && stock_is_foreign(index)) {
            json_array_append_new(others, json_string(attachment_device(&device).s));
        }
    }

    json_object_set_new(row, "kept_devices", kept);
    json_object_set_new(row, "unkept_devices", others);
    json_object_set_new(row, "failed_devices", failed);
}

static int by_name(const void *a, const void *b)
{
    return strverscmp(((const struct attachment *)a)->volume,
                      ((const struct attachment *)b)->volume);
}

int attach_list_collect(const struct cluster_handle *c, const struct host_frontend *f,
                        unsigned timeout_ms, json_t *rows, struct why *why)
{
    struct attachment *all;
    struct socket_state socket;
    struct why problem;
    size_t n;
    int err = attachment_list(c, &all, &n, why);

    /* No volume has the id 0, so this request only tests whether the front end answers. */
    bool is_answering = n > 0 && frontend_sync(f, "0.json", timeout_ms, &socket, &problem) == 0;
    uint64_t until_ms = clock_now_ms() + min_u64(timeout_ms, PROBE_MS);
    if (n > 0)
        qsort(all, n, sizeof *all, by_name);

    for (size_t i = 0; i < n; i++) {
        socket = (struct socket_state){0};
        bool has_failed = !is_answering || attachment_sync(f, &all[i], &socket, &problem) < 0;
        bool is_fenced = nbd_refusal_ends_attachment(socket.refusal) || socket.is_copy;
        is_answering = socket.has_answered;

        /* A fence disconnects the clients. Without a client, only a handshake reveals it. */
        uint64_t at_ms = clock_now_ms();
        if (socket.is_open && !socket.clients && !is_fenced && at_ms < until_ms)
            is_fenced =
                attachment_check_token(f, &all[i], (unsigned)(until_ms - at_ms)) == TOKEN_ENDED;
        socket.was_refused |= is_fenced;

        json_t *row = describe(c, f, &all[i], &socket, is_fenced);
        if (all[i].index == ATTACHMENT_NO_DEVICE)
            describe_stock_devices(c, &all[i], &socket, row);
        if (all[i].token)
            json_put_text(row, "attachment_id", attachment_id_of_token(all[i].token).text);
        if (all[i].tag[0])
            json_put_text(row, "tag", all[i].tag);
        if (has_failed)
            json_object_set_new(row, "error", json_lossy_string(problem.text));
        json_array_append_new(rows, row);
    }

    free(all);
    return err;
}

/* The JSON keeps the states that scripts know, and has further members instead. */
static void explain_state(json_t *row)
{
    const char *state =
        json_is_true(json_object_get(row, "fenced")) ? "fenced" : json_text_or(row, "state", "");
    json_object_set_new(
        row, "state", json_sprintf("%s%s", state, json_text_or(row, "swap", NULL) ? ",swap" : ""));
}

/* Prints a line for each device of nbd-client, below the table. */
static void explain_stock_devices(json_t *row)
{
    const char *volume = json_text(row, "volume");
    json_t *device;
    size_t i;
    json_array_foreach(json_object_get(row, "kept_devices"), i, device)
        printf("%s uses the socket of %s, and the device service keeps it connected\n",
               json_string_value(device), volume);
    json_array_foreach(json_object_get(row, "unkept_devices"), i, device)
        printf("%s seems to use the socket of %s, but the device service does not keep it\n",
               json_string_value(device), volume);
    json_array_foreach(json_object_get(row, "failed_devices"), i, device)
        printf("%s has lost %s, and returns I/O errors; unmount it, and connect it again\n",
               json_string_value(device), volume);
}

int attach_list(const struct cluster_handle *c, const struct host_frontend *f, bool as_json,
                struct why *why)
{
    static const struct column columns[] = {
        {"VOLUME", "volume", COLUMN_ALWAYS}, {"PATH", "path", COLUMN_HIGH},
        {"OWNER", "owner", COLUMN_MEDIUM},   {"SHARED", "shared", COLUMN_MEDIUM},
        {"STATE", "state", COLUMN_ALWAYS},   {0}};
    json_t *rows = json_array(), *row;
    int err = attach_list_collect(c, f, FRONTEND_SYNC_MS, rows, why);
    size_t i, n = json_array_size(rows);

    const char *last_error = "";
    json_array_foreach(rows, i, row) {
        const char *error = json_text_or(row, "error", last_error),
                   *swap = json_text_or(row, "swap", NULL);
        if (strcmp(error, last_error) != 0)
            fprintf(stderr, "qbd attach: %s\n", error);
        last_error = error;
        if (swap)
            fprintf(stderr, "qbd attach: swap on %s can freeze this host; run %s\n",
                    json_text_or(row, "volume", ""), shell_command("swapoff %s", swap).s);

        if (!as_json)
            explain_state(row);
    }

    if (as_json && (n > 0 || !err))
        output_json(rows);
    else if (n > 0)
        output_table(rows, columns);
    else if (!err)
        puts("this host has attached no volumes");

    for (i = 0; !as_json && i < n; i++)
        explain_stock_devices(json_array_get(rows, i));
    json_decref(rows);
    return err;
}
