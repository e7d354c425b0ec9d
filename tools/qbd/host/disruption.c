/* SPDX-License-Identifier: Apache-2.0 */
/* See disruption.h. During an upgrade, the front end that is asked here may still run 0.2. */
#include "tools/qbd/host/disruption.h"

#include <stdarg.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/rpc/principal.h"
#include "base/util/json.h"
#include "manager/analysis/health/health.h"
#include "tools/device/attachment.h"

#define STATUS_MS 5000u
#define RESTART_S 30u /* A front end on a busy host stops and serves again within this time. */

enum { AT_CLIENTS = 2, AT_DIRECT = 4 }; /* See describe_usage() in nbdserver/service/status.c. */

struct disruption {
    struct cluster_handle cluster;
    json_t *shown;
    unsigned n_warnings; /* Only the new ones. */
};

/* Prints a warning, unless the operator has already seen the same text. */
static PRINTF_LIKE(2, 3) void warn_of(struct disruption *d, const char *format, ...)
{
    char text[2 * WHY_MAX];
    va_list ap;
    va_start(ap, format);
    vsnprintf(text, sizeof text, format, ap);
    va_end(ap);

    if (json_object_get(d->shown, text))
        return;

    json_object_set_new_nocheck(d->shown, text, json_true());
    fprintf(stderr, "warning: %s\n", text);
    d->n_warnings++;
}

static void check_device(struct disruption *d, const struct attachment *a)
{
    bool fails_soon = a->fail_after_s != 0 && a->fail_after_s < RESTART_S;
    if (fails_soon && attachment_has_device(&d->cluster, a))
        warn_of(d,
                "volume %s: %s has --fail-after, and returns I/O errors if the restart takes more "
                "than %u s",
                a->volume, attachment_device(a).s, a->fail_after_s);
}

/* Warns of each device that would fail its requests, and of each socket that has clients. */
static void check_attachments(struct disruption *d)
{
    struct host_frontend f;
    struct socket_state socket = {.has_answered = true};
    struct attachment *all;
    struct why why;
    size_t n;

    if (frontend_find(&d->cluster, &f, &why) < 0)
        return;

    if (attachment_list(&d->cluster, &all, &n, &why) < 0)
        warn_of(d, "cannot check all attachments: %s", why.text);

    for (size_t i = 0; i < n; i++) {
        if (all[i].index != ATTACHMENT_NO_DEVICE) {
            check_device(d, &all[i]);
            continue;
        }

        /* A front end that has not answered once is not asked again. */
        if (socket.has_answered)
            (void)!attachment_sync(&f, &all[i], &socket, &why);

        /* A front end that runs but does not answer may have clients. */
        bool is_unknown = !socket.has_answered && !socket.is_down;
        if (socket.clients > 0 || is_unknown)
            warn_of(d,
                    "volume %s: the client of %s gets I/O errors unless it reconnects, as qemu "
                    "does with reconnect-delay",
                    all[i].volume, frontend_path(&f, all[i].socket).s);
    }
    free(all);
}

/* `client` has the form NAME@ADDRESS, or is one of these parts. */
static bool is_host(const struct book *book, const char *client)
{
    size_t len = strcspn(client, "@");
    struct node n;
    for (uint32_t cursor = 0; principal_next(book, &cursor, &n);)
        if (strlen(n.host) == len && strncmp(n.host, client, len) == 0)
            return true;
    return false;
}

static const char *name_of(json_t *volumes, const char *id)
{
    json_t *volume;
    size_t i;
    json_array_foreach(volumes, i, volume)
        if (strcmp(json_text_or(volume, "id", ""), id) == 0)
            return json_text_or(volume, "name", id);
    return id;
}

/* `client` has the same form as for is_host(). */
static bool is_listed_as_remote(const struct daemon_status *s, const char *volume,
                                const char *client)
{
    const char *at = strrchr(client, '@'), *address = at ? at + 1 : client;
    for (size_t i = 0; i < status_count_listed_clients(s); i++) {
        const struct remote_client *c = status_listed_client(s, i);
        if (strcmp(c->volume, volume) == 0 && strcmp(c->address, address) == 0)
            return true;
    }
    return false;
}

/* Names the clients of unix sockets, and all clients of a front end of version 0.2 or 0.3. */
static void check_unlisted_clients(struct disruption *d, const struct daemon_status *s)
{
    json_t *by_volume = json_object_get(s->json, "usage"), *usage, *client;
    if (json_object_size(by_volume) == 0)
        return;

    struct why ignored;
    json_auto_t *volumes =
        cluster_call(&d->cluster, "GET", NULL, &ignored, "/v1/volumes?poll=false");
    const char *id;
    size_t i;
    json_object_foreach(by_volume, id, usage) {
        /* 0.2 does not say which clients use an attachment. Those of hosts usually do. */
        json_t *direct = json_array_get(usage, AT_DIRECT);
        const char *volume = name_of(volumes, id);
        json_array_foreach(direct ? direct : json_array_get(usage, AT_CLIENTS), i, client) {
            const char *text = json_string_value(client);
            bool is_direct = text && (direct || !is_host(d->cluster.book, text));
            if (is_direct && !is_listed_as_remote(s, volume, text))
                warn_of(d, "volume %s: the NBD client %s gets I/O errors unless it reconnects",
                        volume, text);
        }
    }
}

/* Asks this host's front end for the NBD clients that use no attachment, and warns of them. */
static int check_direct_clients(void *user, const struct node_config *c, struct why *why)
{
    struct disruption *d = user;
    struct node frontend;
    if (c->node.role != ROLE_FRONTEND || !book_find(d->cluster.book, &c->node.identity, &frontend))
        return 0;

    json_t *reply = cluster_node_status(&d->cluster, &frontend, 0, STATUS_MS, why);
    if (!reply) {
        warn_of(d, "cannot ask %s for its NBD clients: %s", frontend.name, why->text);
        return 0;
    }

    struct daemon_status status = status_decode(ROLE_FRONTEND, reply);
    check_unlisted_clients(d, &status);

    json_auto_t *warnings = health_remote_client_warnings(&status);
    for (size_t i = 0; i < json_array_size(warnings); i++)
        warn_of(d, "%s", json_string_value(json_array_get(warnings, i)));
    status_clear(&status);
    return 0;
}

int disruption_confirm(const struct host *h, json_t *shown, struct why *why)
{
    struct disruption d = {.shown = shown};
    if (cluster_open(&d.cluster, &(struct cluster_option){.host_dir = h->dir}, why) < 0)
        return -1;

    d.cluster.api.wait_ms = 0;
    check_attachments(&d);
    int err = host_each_node(h, check_direct_clients, &d, why);
    cluster_close(&d.cluster);

    if (err || d.n_warnings == 0 || !isatty(STDIN_FILENO))
        return err;

    err = command_confirm("disconnects these clients, unless you stop or migrate them first", why);
    return err < 0 ? -1 : 1;
}
