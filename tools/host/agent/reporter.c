/* SPDX-License-Identifier: Apache-2.0 */
/* See reporter.h. The thread runs as the daemons' user, without /dev and without most of /proc. */
#include "tools/host/agent/reporter.h"

#include <inttypes.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "base/daemon/write_check.h"
#include "base/discovery/book_poll.h"
#include "base/io/error.h"
#include "base/rpc/findings.h"
#include "base/util/json.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/thread.h"
#include "base/util/uuid.h"
#include "tools/device/device_service.h"
#include "tools/device/driver/scheduler.h"
#include "tools/device/stock.h"
#include "tools/host/setup/drive_mount.h"
#include "tools/host/setup/drive_probe.h"

#define CHECK_MS 5000u
#define REPEAT_MS 15000u
#define RENEWAL_PATIENCE_MS 9000u /* Within this time, a report notices that no manager leads. */
/* So many attachments fit into one request. The last places are kept for those with a fault. */
#define REPORTED_MAX 800u
#define REPORTED_WORKING_MAX 700u

/* A disk of this host that does not answer the leader. */
struct silent_disk {
    struct silent_disk *next;
    char name[NAME_MAX_BYTES];
    bool has_returned; /* It is kept only until its probe has ended. */
    struct drive_probe probe;
};

struct reporter {
    struct silent_disk *silent;
    /* Each is the member `volumes` of a HostReport (openapi.json), or NULL. */
    json_t *seen, *sent;
    json_t *managers; /* That member of the last report, or NULL. */
    uint64_t due_ms;
    uint64_t settled_ms; /* Until then, the findings may date from a time without a network. */
    struct error_filter filter;
};

/* The attempts that have failed in a row while the leader was reachable. */
static struct failures {
    pthread_mutex_t mutex;
    uint64_t first_ms, last_ms; /* 0 if there are none. */
    const char *finding;
    struct why why;
} failed_renewals = {.mutex = PTHREAD_MUTEX_INITIALIZER},
  failed_refreshes = {.mutex = PTHREAD_MUTEX_INITIALIZER};

static sem_t wakeups;

static void note_attempt(struct failures *f, const char *finding, const struct why *failure)
{
    pthread_mutex_lock(&f->mutex);
    f->last_ms = failure ? clock_now_ms() : 0;
    if (!failure || !f->first_ms)
        f->first_ms = f->last_ms;
    f->finding = finding;
    if (failure)
        f->why = *failure;
    pthread_mutex_unlock(&f->mutex);
}

void reporter_note_renewal(const char *finding, const struct why *failure)
{
    note_attempt(&failed_renewals, finding, failure);
}

void reporter_note_book(const struct why *failure)
{
    note_attempt(&failed_refreshes, FINDING_BOOK, failure);
}

static bool has_failed(struct failures *f)
{
    pthread_mutex_lock(&f->mutex);
    bool found = f->first_ms != 0;
    pthread_mutex_unlock(&f->mutex);
    return found;
}

static void add_lasting_failure(struct failures *f, json_t *findings)
{
    pthread_mutex_lock(&f->mutex);
    if (f->last_ms - f->first_ms >= RENEWAL_PATIENCE_MS)
        json_put_text(findings, f->finding, f->why.text);
    pthread_mutex_unlock(&f->mutex);
}

static void note_drive(json_t *findings, const char *key, const char *disk, const struct why *why)
{
    if (!json_object_get(findings, key))
        json_object_set_new(findings, key, json_object());
    json_put_text(json_object_get(findings, key), disk, why->text);
}

static struct silent_disk *find_silent(struct silent_disk *d, const char *name)
{
    while (d && strcmp(d->name, name) != 0)
        d = d->next;
    return d;
}

/* Updates the list of silent disks. `names` is the member `silent_disks` of the leader's reply. */
static void take_silent_disks(struct reporter *r, const json_t *names)
{
    for (struct silent_disk *d = r->silent; d; d = d->next)
        d->has_returned = true;

    /* A disk that has newly become silent makes the next report due at once. */
    for (size_t i = 0; i < json_array_size(names); i++) {
        const char *name = json_string_value(json_array_get(names, i));
        if (!name)
            continue;
        struct silent_disk *d = find_silent(r->silent, name);
        if (!d) {
            d = must_calloc(1, sizeof *d);
            TEXT_SET(d->name, name);
            d->next = r->silent;
            r->silent = d;
            r->due_ms = 0;
        }
        d->has_returned = false;
    }

    for (struct silent_disk **link = &r->silent, *d; (d = *link);) {
        if (d->has_returned && drive_probe_end(&d->probe)) {
            *link = d->next;
            free(d);
        } else {
            link = &d->next;
        }
    }
}

static int probe_drive_of(void *silent, const struct node_config *c, struct why *why)
{
    struct silent_disk *d = find_silent(silent, c->node.name);
    if (d && !d->has_returned && c->data[0])
        drive_probe_run(&d->probe, c->data);
    return 0;
}

struct drive_check {
    struct silent_disk *silent;
    json_t *findings;
};

/* Only a silent disk has a probe. The replica of any other disk watches its drive itself. */
static int check_drive_of(void *user, const struct node_config *c, struct why *why)
{
    const struct drive_check *check = user;
    struct drive_mount m;

    if (!drive_mount_find(c->data, &m))
        return 0;

    const struct silent_disk *d = find_silent(check->silent, c->node.name);
    enum mount_state state = drive_mount_state(&m, d && !d->has_returned ? &d->probe : NULL, why);
    bool is_broken = state == MOUNT_FAILED || state == MOUNT_HANGS;
    if (state != MOUNT_USABLE)
        note_drive(check->findings, is_broken ? FINDING_FAILED : FINDING_UNMOUNTED, c->node.name,
                   why);

    if (drive_mount_check_unique(&m, why) < 0)
        note_drive(check->findings, FINDING_CLONED, c->node.name, why);
    return 0;
}

static json_t *collect_findings(const struct reporter *r, const struct host *h, bool is_settled)
{
    json_t *findings = NULL;
    struct why why;

    /* A client host adds the findings that its front end has saved. */
    if (!is_settled || !host_is(h, "client") ||
        node_json_load(host_path(h, "nodes/%s-frontend", h->name).s, FINDINGS_FILE, &findings,
                       &why) < 0)
        findings = json_object();

    json_auto_t *of_pod = NULL;
    if (node_runs_in_pod() && node_json_load(h->dir, FINDINGS_POD_FILE, &of_pod, &why) == 0)
        json_object_update(findings, of_pod);

    if (r->silent)
        (void)!host_each_node(h, probe_drive_of, r->silent, &why);
    for (const struct silent_disk *d = r->silent; d; d = d->next)
        if (d->probe.finding && !d->has_returned)
            note_drive(findings, d->probe.finding, d->name, &d->probe.why);

    /* This comes second, because it knows more about a drive that is not mounted. */
    (void)!host_each_node(h, check_drive_of, &(struct drive_check){r->silent, findings}, &why);

    if (write_check(host_path(h, "tls").s, &why) < 0)
        json_put_text(findings, FINDING_STATE, why.text);
    add_lasting_failure(&failed_renewals, findings);
    add_lasting_failure(&failed_refreshes, findings);

    return findings;
}

static const char *state_of_device(const struct cluster_handle *c, const struct attachment *a,
                                   const struct socket_state *socket)
{
    if (!attachment_has_device(c, a))
        return "idle";
    unsigned flags = device_service_flags(c, a->index);
    if (flags & DEVICE_FENCED)
        return "fenced";
    if (flags & DEVICE_SWAP)
        return "swap";
    if (scheduler_is_unsafe(a->index))
        return "unsafe";
    /* A device leaves its connection during an outage, and its next handshake waits instead. */
    bool is_reconnecting = socket->is_open && flags & DEVICE_WAITING && flags & DEVICE_KEPT &&
                           socket->clients == 0 && !socket->was_refused;
    if (socket->waits || is_reconnecting)
        return "waiting";
    if (socket->clients == 0)
        return "disconnected";
    return flags & DEVICE_KEPT ? "connected" : "unattended";
}

static const char *state_of_socket(const struct socket_state *socket)
{
    if (!socket->is_open)
        return "disconnected";
    if (socket->waits)
        return "waiting";
    if (socket->clients > 0)
        return "connected";
    return socket->refusal == NBD_REFUSAL_STALE_TOKEN ? "fenced" : "idle";
}

/* Returns the state of the socket, unless one of its devices of nbd-client has a worse one. */
static const char *state_with_stock_devices(const struct cluster_handle *c,
                                            const struct attachment *a,
                                            const struct socket_state *socket)
{
    FILE_WALK w = nbd_device_walk();
    for (struct attachment device; stock_next(c, &w, a, &device);) {
        /* A device that has ended may have been replaced by another client. */
        const char *state = state_of_device(c, &device, socket);
        bool is_replaced = strcmp(state, "fenced") == 0 && socket->clients > 0;
        if (strcmp(state, "connected") != 0 && !is_replaced)
            return state;
    }

    const char *state = state_of_socket(socket);
    return strcmp(state, "connected") == 0 && stock_has_unkept(socket) ? "not_kept" : state;
}

static const char *state_of(const struct cluster_handle *c, const struct attachment *a,
                            const struct socket_state *socket)
{
    if (!socket->has_answered && !socket->is_down)
        return socket->has_timed_out ? "waiting" : "unknown";
    return a->index == ATTACHMENT_NO_DEVICE ? state_with_stock_devices(c, a, socket)
                                            : state_of_device(c, a, socket);
}

/* Returns the token and the state of each attached volume, by its id. It leaves out snapshots. */
static json_t *collect_states(const struct cluster_handle *c)
{
    struct socket_state socket = {.has_answered = true};
    struct host_frontend f;
    struct attachment *all;
    struct why ignored;
    json_t *volumes = json_object();
    size_t n;
    if (frontend_find(c, &f, &ignored) < 0)
        return volumes;

    (void)!attachment_list(c, &all, &n, &ignored);
    for (size_t i = 0; i < n; i++) {
        const struct attachment *a = &all[i];
        char id[24];
        if (!a->socket[0] || !uuid_is_zero(&a->snapshot))
            continue;

        if (socket.has_answered) /* A front end that hangs costs only one timeout. */
            socket = attachment_peek(&f, a);
        snprintf(id, sizeof id, "%" PRIu64, a->id);
        json_object_set_new(volumes, id,
                            json_pack("{so ss}", "token", json_sprintf("%" PRIx64, a->token),
                                      "state", state_of(c, a, &socket)));
    }

    free(all);
    if (f.short_fd >= 0)
        close(f.short_fd);
    return volumes;
}

static bool has_fault(json_t *entry)
{
    const char *state = json_text_or(entry, "state", "idle");
    return strcmp(state, "idle") != 0 && strcmp(state, "connected") != 0;
}

/* Returns the states to report. An attach or a restart looks like a fault for a moment, so a new
 * fault is reported only when a second check sees it too. */
static json_t *confirm_faults(json_t *seen, json_t *seen_before)
{
    json_t *volumes = json_object(), *entry;
    const char *id;
    json_object_foreach(seen, id, entry) {
        if (has_fault(entry) && !has_fault(json_object_get(seen_before, id)))
            entry = json_object_get(seen_before, id);
        if (entry &&
            json_object_size(volumes) < (has_fault(entry) ? REPORTED_MAX : REPORTED_WORKING_MAX))
            json_object_set(volumes, id, entry);
    }
    return volumes;
}

static json_t *list_managers(const struct book *book)
{
    struct book_poll poll = book_poll_begin(book, "", true);
    json_t *keys = json_array();
    char id[37];
    for (uint32_t i = 0; i < poll.n_hosts; i++)
        json_array_append_new(keys, json_string(uuid_format(&poll.host[i].key, id)));
    book_poll_end(&poll);
    return keys;
}

/* Checks the host, and sends a report if one is due or something has changed. */
static void report(struct reporter *r, const struct host *h, struct cluster_handle *c)
{
    struct why why;
    json_auto_t *seen_before = r->seen, *sent_before = r->sent, *managers_before = r->managers;
    r->managers = host_is(h, "client") ? list_managers(c->book) : NULL;
    r->seen = collect_states(c);
    r->sent = confirm_faults(r->seen, seen_before);

    bool is_unchanged = json_equal(r->sent, sent_before) &&
                        (!r->managers || json_equal(r->managers, managers_before));
    if (clock_now_ms() < r->due_ms && is_unchanged && !has_failed(&failed_renewals) &&
        !has_failed(&failed_refreshes))
        return;

    json_auto_t *findings = collect_findings(r, h, clock_now_ms() >= r->settled_ms);
    c->api.wait_ms = 0;
    c->api.answer_ms = CHECK_MS;
    json_auto_t *reply =
        cluster_call(c, "PUT",
                     json_pack("{sO sO ss sO*}", "volumes", r->sent, "findings", findings,
                               "version", QBD_VERSION, "managers", r->managers),
                     &why, "/v1/hosts/%s/attachments", c->host);

    bool failed = !reply;
    r->due_ms = failed || json_object_size(findings) > 0 ? 0 : clock_now_ms() + REPEAT_MS;

    if (reply)
        take_silent_disks(r, json_object_get(reply, "silent_disks"));

    /* Failures count only while the leader is reachable, so those so far are forgotten. */
    if (failed) {
        reporter_note_renewal(FINDING_RENEWAL, NULL);
        reporter_note_book(NULL);
        r->settled_ms = clock_now_ms() + REPEAT_MS + CHECK_MS;
    }

    if (failed && json_object_size(r->sent) > 0 &&
        error_filter_admits(&r->filter, clock_now_ms() * NS_PER_MS, c->api.code))
        log_warning("cannot report the attachments of %s, and will try again: %s", c->host,
                    why.text);
}

void reporter_wake(void)
{
    sem_post(&wakeups);
}

static void await_next_check(void)
{
    struct timespec until;
    clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += CHECK_MS / 1000;
    sem_clockwait(&wakeups, CLOCK_MONOTONIC, &until);
}

static void *keep_reporting(void *arg)
{
    const struct host *h = arg;
    struct reporter r = {0};
    for (;;) {
        struct cluster_handle c;
        struct why ignored;
        await_next_check();
        if (cluster_open(&c, &(struct cluster_option){.host_dir = h->dir}, &ignored) == 0)
            report(&r, h, &c);
        cluster_close(&c);
    }
    return NULL;
}

void reporter_start(struct host *h)
{
    sem_init(&wakeups, 0, 0);
    int err = thread_start(keep_reporting, h);
    if (err)
        log_error("cannot report the attachments of %s: %s; restart this service", h->name,
                  error_text(err));
}
