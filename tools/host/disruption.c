/* SPDX-License-Identifier: Apache-2.0 */
/* See disruption.h. The facts come from the front end itself, so the leader's version is
 * irrelevant. During an upgrade, that front end may still run version 0.4.
 *
 * Invariant: a client counts as a writer unless it is known to be none. */
#include "tools/host/disruption.h"

#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/util/json.h"
#include "manager/health/health.h"
#include "tools/device/device_service.h"
#include "tools/device/stock.h"

#define STATUS_S 5u
#define STATUS_MS (STATUS_S * 1000u)
#define NAMES_BYTES 600u /* The rest of a message is for the next step and the outcome. */

/* See describe_usage() in nbdserver/service/status.c. */
enum { AT_ATTACHED = 3, AT_DIRECT = 4 };

/* One search for the clients of a host. */
struct survey {
    const struct disruption *disruption;
    struct cluster_handle *cluster;
    struct host_frontend own; /* It serves the attachments of this host. Zeroed if there is none. */
    struct health_clients found;
    struct why gap; /* Why there may be further writers, or "". */
};

static void note_gap(struct survey *s, const char *frontend, const char *cause)
{
    why_set(&s->gap, "cannot ask %s whether a %s would cut off a writer: %.600s", frontend,
            s->disruption->action, cause);
}

/* ---- a front end whose status lacks the local clients, as in version 0.4 ---- */

/* Counts the devices of nbd-client on the attachment's socket that a restart only pauses. */
static unsigned count_kept_devices(const struct survey *s, const struct attachment *a)
{
    unsigned n = 0;
    FILE_WALK w = nbd_device_walk();
    for (struct attachment device; stock_next(s->cluster, &w, a, &device);) {
        unsigned flags = device_service_flags(s->cluster, device.index);
        n += (flags & (DEVICE_KEPT | DEVICE_FENCED)) == DEVICE_KEPT;
    }
    return status_outlasts_restart(a->fail_after_s) ? n : 0;
}

/* The front end only counts the connections of a socket, so each other one may be a writer. */
static void check_attachment(struct survey *s, const struct attachment *a)
{
    struct local_client client = {.volume = a->volume, .writes = uuid_is_zero(&a->snapshot)};

    if (a->index != ATTACHMENT_NO_DEVICE) {
        client.kind = LOCAL_DEVICE;
        if (!status_outlasts_restart(a->fail_after_s) && attachment_has_device(s->cluster, a))
            health_name_local_client(&client, &s->found);
        return;
    }

    struct socket_state socket = attachment_peek(&s->own, a);
    client.kind = LOCAL_ATTACHMENT;
    if (socket.clients > count_kept_devices(s, a))
        health_name_local_client(&client, &s->found);
    else if (!socket.has_answered && !socket.is_down)
        note_gap(s, s->own.name, "it does not answer");
}

static void check_attachments(struct survey *s)
{
    struct attachment *all;
    struct why why;
    size_t n;
    int err = attachment_list(s->cluster, &all, &n, &why);

    /* A front end that has not answered once is not asked again. */
    for (size_t i = 0; i < n && !s->gap.text[0]; i++)
        check_attachment(s, &all[i]);
    free(all);

    if (err < 0)
        note_gap(s, s->own.name, why.text);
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

/* `client` has the form NAME@ADDRESS, or is one of these parts. */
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

/* Names the direct clients of unix sockets. */
static void check_direct_clients(struct survey *s, const struct daemon_status *status,
                                 const char *volume, json_t *usage)
{
    json_t *client;
    size_t i;
    json_array_foreach(json_array_get(usage, AT_DIRECT), i, client) {
        const char *text = json_string_value(client);
        if (!text || is_listed_as_remote(status, volume, text))
            continue;

        struct why who;
        why_set(&who, "the NBD client %s", text);
        health_name_client(volume, true, who.text, "unless it reconnects", &s->found);
    }
}

/* Only a host's own records tell its devices from the other clients of its attachments. Unless
 * `has_records` is true, every attachment that writes therefore counts. */
static void check_usage(struct survey *s, const struct daemon_status *status, bool has_records)
{
    json_t *by_volume = json_object_get(status->json, "usage"), *usage;
    if (json_object_size(by_volume) == 0)
        return;

    struct why ignored;
    json_auto_t *volumes =
        cluster_call(s->cluster, "GET", NULL, &ignored, "/v1/volumes?poll=false");
    const char *id;
    json_object_foreach(by_volume, id, usage) {
        const char *volume = name_of(volumes, id);
        check_direct_clients(s, status, volume, usage);

        json_t *attached = json_array_get(usage, AT_ATTACHED);
        if (!has_records && json_object_get(attached, s->disruption->host))
            health_name_client(volume, true, "the client of an attachment",
                               "unless it reconnects, as a device of qbd attach does", &s->found);
    }
}

/* ---- asking the front end ---- */

/* Takes the reference to `reply`. */
static void check_status(struct survey *s, const char *frontend, json_t *reply)
{
    struct daemon_status status = status_decode(ROLE_FRONTEND, reply);
    health_name_clients(&status, &s->found);

    if (!status.reports_local_clients) {
        bool is_own = strcmp(frontend, s->own.name) == 0;
        check_usage(s, &status, is_own);
        if (is_own)
            check_attachments(s);
    }

    if (status.bad_key || status.n_missing_threads > 0)
        note_gap(s, frontend, "its status is incomplete");
    status_clear(&status);
}

/* A front end that does not answer may still have clients, unless it is known to have ended. */
static bool has_ended(const struct survey *s, const struct node *frontend)
{
    if (strcmp(frontend->name, s->own.name) != 0)
        return s->disruption->is_host_down;

    /* Any request shows whether its control socket is open. */
    return attachment_peek(&s->own, &(struct attachment){0}).is_down;
}

static void ask_frontend(struct survey *s, const struct node *frontend)
{
    struct why why;
    json_t *reply = cluster_node_status(s->cluster, frontend, 0, STATUS_MS, &why);
    if (reply)
        check_status(s, frontend->name, reply);
    else if (!has_ended(s, frontend))
        note_gap(s, frontend->name, why.text);
}

/* Returns the status of a front end that has no address (nbdserver/status_socket.h), or NULL. */
static json_t *read_status_socket(const struct host_frontend *f)
{
    char address[ADDRESS_MAX_BYTES];
    struct stream stream;
    struct why ignored;
    frontend_address(f, NODE_STATUS_SOCKET, address);
    if (stream_open(&stream, address, clock_now_ms() + STATUS_MS, &ignored) < 0)
        return NULL;

    struct timeval timeout = {.tv_sec = STATUS_S};
    int err = setsockopt(stream.fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    json_t *status = err ? NULL : json_loadfd(stream.fd, 0, NULL);
    stream_close(&stream);
    return status;
}

/* The front end of a client host serves only attachments, so they can stand in for its status. */
static void ask_client_host(struct survey *s)
{
    json_t *reply = read_status_socket(&s->own);
    if (reply)
        check_status(s, s->own.name, reply);
    else
        check_attachments(s);
}

static void find_clients(struct survey *s)
{
    const char *host = s->disruption->host;
    struct why ignored;
    bool has_own = frontend_find(s->cluster, &s->own, &ignored) == 0, is_in_book = false;

    struct node n;
    for (uint32_t i = 0; book_get(s->cluster->book, i, &n); i++) {
        if (n.role != ROLE_FRONTEND || (n.flags & NODE_REMOVED) || strcmp(n.host, host) != 0)
            continue;
        is_in_book = true;
        ask_frontend(s, &n);
    }

    if (!is_in_book && has_own && strcmp(host, s->cluster->host) == 0)
        ask_client_host(s);
    if (has_own && s->own.short_fd >= 0)
        close(s->own.short_fd);
}

/* ---- the consent ---- */

/* Returns false if the operator has already seen the text. */
static bool mark_shown(struct disruption *d, const char *text)
{
    if (!d->shown)
        d->shown = json_object();

    bool is_new = !json_object_get(d->shown, text);
    json_object_set_new_nocheck(d->shown, text, json_true());
    return is_new;
}

/* Prints the new warnings. Returns true if there is a new writer, or a new gap. */
static bool warn(struct disruption *d, const struct survey *s)
{
    json_t *text;
    size_t i;
    json_array_foreach(s->found.warnings, i, text)
        if (mark_shown(d, json_string_value(text)))
            fprintf(stderr, "warning: %s\n", json_string_value(text));

    bool needs_consent = s->gap.text[0] && mark_shown(d, s->gap.text);
    if (needs_consent)
        fprintf(stderr, "warning: %s\n", s->gap.text);

    json_array_foreach(s->found.writers, i, text)
        needs_consent |= mark_shown(d, json_string_value(text));
    return needs_consent;
}

/* Returns -1. */
static int refuse(struct disruption *d, const struct survey *s, struct why *why)
{
    size_t n = json_array_size(s->found.writers), n_named = 0;
    d->has_refused = true;
    if (n == 0)
        return why_set(why, "%s; to continue anyway, add --yes", s->gap.text);

    char names[NAMES_BYTES] = "";
    for (size_t len = 0; n_named < n; n_named++) {
        const char *name = json_string_value(json_array_get(s->found.writers, n_named));
        if (len + strlen(", ") + strlen(name) >= sizeof names)
            break;
        len += (size_t)snprintf(names + len, sizeof names - len, "%s%s", len ? ", " : "", name);
    }

    return why_set(why, "a %s of %s would cut off %s: %s%s; stop %s first, or add --yes", d->action,
                   d->host, n == 1 ? "a writer" : "writers", names, n_named < n ? " and more" : "",
                   n == 1 ? "it" : "them");
}

static int decide(struct disruption *d, const struct survey *s, struct why *why)
{
    /* The refusal comes before the warnings, so that it is the only line on stderr. */
    bool may_cut_off_writer = json_array_size(s->found.writers) > 0 || s->gap.text[0];
    if (may_cut_off_writer && !d->has_yes && !isatty(STDIN_FILENO))
        return refuse(d, s, why);

    bool needs_consent = warn(d, s);
    if (!needs_consent || d->has_yes)
        return 0;

    struct why question;
    why_set(&question, "%s of %s may cut off writers, unless you stop or migrate them first",
            d->action, d->host);
    return command_confirm(question.text, why) < 0 ? why_set(why, "not confirmed") : 1;
}

int disruption_confirm(struct disruption *d, struct cluster_handle *c, struct why *why)
{
    json_auto_t *warnings = json_array(), *writers = json_array();
    struct survey s = {.disruption = d, .cluster = c, .found = {warnings, writers}};
    find_clients(&s);
    return decide(d, &s, why);
}

void disruption_clear(struct disruption *d)
{
    json_decref(d->shown);
    d->shown = NULL;
}
