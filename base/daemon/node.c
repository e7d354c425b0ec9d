/* SPDX-License-Identifier: Apache-2.0 */
/* See node.h. */
#include "base/daemon/node.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "base/daemon/minority.h"
#include "base/daemon/write_check.h"
#include "base/rpc/book_json.h"
#include "base/daemon/host_address.h"
#include "base/rpc/findings.h"
#include "base/discovery/path_check.h"
#include "base/discovery/port_check.h"
#include "base/uring/uring.h"
#include "base/uring/name_cache.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define WATCH_INTERVAL_NS NS_PER_S
#define INSPECTIONS_PER_WRITE 20u

/* Root saves the host's book in the first place. On a client host, which runs no discovery, the
 * renewer saves it in the second. */
static const char *const host_books[] = {"../..", "../renew"};

struct node_watch {
    struct daemon_node *node;
    struct reactor *reactor;
    struct discovery *discovery; /* NULL on a client host. */
    struct port_check *ports;    /* NULL unless the daemon is a front end. */
    struct path_check *paths;    /* NULL unless it is that of a storage host. */
    uint64_t moved_until_ns;
    bool is_started, is_inspecting, is_overdue;
    struct timer timer;
    struct node configured; /* Has the addresses of node.json. */
    /* The helper thread owns the fields below while it runs. */
    struct node found; /* Has the addresses that the host has now. */
    uint64_t saved_digest;
    struct timespec credentials_changed, book_changed[ARRAY_LEN(host_books)];
    /* The ids of root's order --minority, of the one that discovery has got, and of one whose end
     * is not saved yet. */
    int64_t minority_ordered, minority_applied, minority_ended;
    bool has_news; /* Discovery should act at once. */
    bool renewed, save_failed, write_failed;
    uint64_t n_inspections;
    json_t *saved_findings, *saved_names;
};

/* Files are replaced by rename, which changes the time of their directory. */
static bool directory_has_changed(const char *path, struct timespec *seen)
{
    struct stat st;
    if (stat(path, &st) < 0)
        return false;
    bool changed = st.st_ctim.tv_sec != seen->tv_sec || st.st_ctim.tv_nsec != seen->tv_nsec;
    *seen = st.st_ctim;
    return changed;
}

static bool credentials_have_changed(struct node_watch *w)
{
    return directory_has_changed(w->node->config.tls, &w->credentials_changed);
}

/* Gives the book gate each address of the hints file that differs from the saved address. */
static void load_hints(struct book *book, const char *host_dir)
{
    struct book *hints = book_new(book_cluster(book));
    struct why ignored;
    struct node n, saved;
    json_auto_t *json = NULL;

    if (node_json_load(host_dir, NODE_HINTS_FILE, &json, &ignored) == 0 &&
        !book_merge_json(hints, json)) {
        for (uint32_t i = 0; book_get(hints, i, &n); i++) {
            if (!n.address[0])
                continue;

            bool is_saved =
                book_find(book, &n.identity, &saved) && strcmp(n.address, saved.address) == 0;
            if (!is_saved)
                book_gate_add_hint(book_gate(book), &n);
        }
    }

    book_free(hints);
}

/* R7: only root can write these files on a storage host, so the daemon accepts their records even
 * while its book gate refuses those of other hosts. */
static int load_host_files(struct node_watch *w, const char *dir)
{
    struct book *own = w->node->book, *book = book_new(book_cluster(own));
    struct why ignored;
    bool discovers = !node_only_forwards(&w->configured);

    int err = node_book_load(dir, book, &ignored);
    book_take_all(own, book, BOOK_VERIFIED | (discovers ? BOOK_HEARSAY : 0));
    book_free(book);

    if (discovers) {
        load_hints(own, dir);
        w->minority_ordered = minority_in_force(dir);
    }

    w->has_news |= !err;
    return err;
}

/* Loads each of host_books whose directory has changed. After a failure, the next call tries
 * again. */
static void merge_host_books(struct node_watch *w)
{
    char dir[PATH_MAX];
    for (size_t i = 0; i < (node_only_forwards(&w->configured) ? 2 : 1); i++) {
        snprintf(dir, sizeof dir, "%s/%s", w->node->dir, host_books[i]);
        if (directory_has_changed(dir, &w->book_changed[i]) && load_host_files(w, dir) < 0)
            w->book_changed[i] = (struct timespec){0};
    }
}

/* Shows in the status whether the state directory can be written. */
static void note_write(struct node_watch *w, int err, const struct why *why)
{
    w->write_failed = err != 0;
    findings_set(book_findings(w->node->book), FINDING_STATE,
                 err ? json_lossy_string(why->text) : NULL);
}

static void save_book(struct node_watch *w)
{
    struct why why;
    uint64_t digest = book_digest(w->node->book);
    if (digest == w->saved_digest)
        return;

    /* R6: the daemon reports a removal only after it has saved it. */
    uint32_t removals = book_removals(w->node->book);
    int err = node_book_save(w->node->dir, w->node->book, &why);
    if (!err && removals != book_saved_removals(w->node->book)) {
        book_note_saved(w->node->book, removals);
        w->has_news = true;
    }

    if (!err)
        w->saved_digest = digest;
    else if (!w->save_failed)
        log_warning("%s; after a restart, this daemon will begin with outdated addresses",
                    why.text);
    w->save_failed = err != 0;
    note_write(w, err, &why);
}

/* Tries a write from time to time, so that the status shows a full or failed disk before the book
 * must be saved. A book that could not be saved is the better test, because it may be larger. */
static void check_state_dir_is_writable(struct node_watch *w)
{
    struct why why;
    bool is_due = ++w->n_inspections % INSPECTIONS_PER_WRITE == 0 || w->write_failed;
    if (is_due && w->saved_digest == book_digest(w->node->book))
        note_write(w, write_check(w->node->dir, &why), &why);
}

/* Takes the reference to `value`. *saved is the last value that was written to this file. */
static void save_if_changed(const struct node_watch *w, const char *file, json_t *value,
                            json_t **saved)
{
    bool is_written = !json_equal(value, *saved) &&
                      node_json_save(w->node->dir, file, value, &(struct why){0}) == 0;
    json_decref(is_written ? *saved : value);
    if (is_written)
        *saved = value;
}

/* The periodic work that may block. It runs in a helper thread, and on_inspected() follows. */
static void inspect_host(void *arg)
{
    struct node_watch *w = arg;
    if (w->node->config.follow_address)
        host_address_follow(w->node->book, &w->configured, &w->found);

    merge_host_books(w);
    w->renewed = credentials_have_changed(w);

    if (w->minority_ended && minority_save(w->node->dir, w->minority_ended, &(struct why){0}) == 0)
        w->minority_ended = 0;

    save_book(w);
    save_if_changed(w, NODE_NAMES_FILE, name_cache_export(), &w->saved_names);
    check_state_dir_is_writable(w);

    /* A client host listens on no port, so other processes read its findings from a file. */
    if (node_only_forwards(&w->configured))
        save_if_changed(w, FINDINGS_FILE, findings_copy(book_findings(w->node->book)),
                        &w->saved_findings);
}

/* Returns true if the addresses have changed. */
static bool take_addresses(struct node_watch *w)
{
    struct node *self = &w->node->config.node;
    if (strcmp(self->address, w->found.address) == 0)
        return false;

    log_info("the host's address has changed from %s to %s", self->address, w->found.address);
    TEXT_SET(self->address, w->found.address);
    TEXT_SET(self->client_address, w->found.client_address);
    return true;
}

/* Passes root's order --minority and other news on to discovery, and notices the order's end. */
static void inform_discovery(struct node_watch *w)
{
    if (!w->discovery)
        return;
    if (w->minority_ordered && w->minority_ordered != w->minority_applied) {
        log_info("--minority lets this daemon serve without half of the hosts");
        w->minority_applied = w->minority_ordered;
        discovery_waive_half(w->discovery);
    } else if (w->minority_ordered && !discovery_waives_half(w->discovery)) {
        /* Half of the hosts answer again. The next inspection saves that the order has ended. */
        w->minority_ended = w->minority_ordered;
        w->minority_ordered = 0;
    }

    if (w->has_news)
        discovery_wake(w->discovery);
    w->has_news = false;
}

static void publish_address(const struct node_watch *w)
{
    struct findings *f = book_findings(w->node->book);
    bool differs = strcmp(w->configured.address, w->found.address) != 0;
    findings_set(f, FINDING_ADDRESS, differs ? json_lossy_string(w->configured.address) : NULL);
    findings_set(f, FINDING_MOVED, io_now(w->reactor) < w->moved_until_ns ? json_true() : NULL);
}

static void schedule(struct node_watch *w)
{
    timer_set(w->reactor, &w->timer, io_now(w->reactor) + WATCH_INTERVAL_NS);
}

/* Acts in the event loop on the results of inspect_host(). */
static void on_inspected(void *arg)
{
    struct node_watch *w = arg;
    struct daemon_node *n = w->node;

    w->write_failed |= w->is_overdue; /* The next write then ends the finding. */
    w->is_inspecting = w->is_overdue = false;

    if (!w->is_started)
        return;

    if (take_addresses(w)) {
        w->moved_until_ns = io_now(w->reactor) + FINDING_MOVED_S * NS_PER_S;
        host_address_move_others(n->book, &n->config.node);
        discovery_update(w->discovery, &n->config.node);
    }

    inform_discovery(w);
    publish_address(w);

    if (w->renewed) {
        daemon_tls_reload(&n->tls, w->reactor);
        if (n->on_renewed)
            n->on_renewed(n);
    }

    schedule(w);
}

/* Starts an inspection. If the last one is still running at its time limit, the disk hangs. */
static void on_timer(struct timer *t)
{
    struct node_watch *w = container_of(t, struct node_watch, timer);
    if (w->is_inspecting) {
        w->is_overdue = true;
        findings_set(book_findings(w->node->book), FINDING_STATE,
                     json_lossy_string(write_check_describe_hang(w->node->dir).text));
    } else if (uring_run_blocking(w->reactor, inspect_host, on_inspected, w) == 0) {
        w->is_inspecting = true;
        timer_set(w->reactor, t, io_now(w->reactor) + WRITE_CHECK_LIMIT_S * NS_PER_S);
    } else {
        schedule(w);
    }
}

static int load_config(struct daemon_node *n, enum node_role role)
{
    struct why why;
    int err = node_config_load(n->dir, &n->config, &why);
    if (err) {
        log_error("%s; --state must name a directory that qbd cluster init, qbd cluster join or "
                  "qbd local has created",
                  why.text);
        return err;
    }

    if (n->config.node.role != role) {
        log_error("%s is the state directory of a %s, not of a %s; correct --state", n->dir,
                  node_role_name(n->config.node.role), node_role_name(role));
        return -EINVAL;
    }

    n->config.node.level_min = LEVEL_MIN;
    n->config.node.level_max = LEVEL_MAX;
    return 0;
}

static int load_credentials(struct daemon_node *n)
{
    struct why why;
    struct tls_options options = {.certificates = n->config.tls,
                                  .cluster = true,
                                  .connects_alone = node_only_forwards(&n->config.node)};
    n->tls.what = "the cluster's";
    credentials_have_changed(n->watch); /* This records the time, so only later changes count. */

    int err = tls_new(&options, &n->tls.tls, &why);
    if (err == -EACCES)
        log_error("%s; make %s readable for the user that runs %s", why.text, n->config.tls,
                  n->config.node.name);
    else if (err)
        log_error("%s; %s needs this host's credentials (see docs/reference/tls.md)", why.text,
                  n->config.node.name);
    return err;
}

int daemon_node_open(struct daemon_node *n, const char *dir, enum node_role role)
{
    struct why why;
    n->dir = dir;

    int err = load_config(n, role);
    if (err)
        return err;

    n->book = book_new(&n->config.cluster);
    /* The book has settings such as require-tls, so a daemon must not run without it. */
    err = node_book_load(dir, n->book, &why);
    if (err) {
        log_error("%s; replace it with the book.json of any other daemon of the cluster", why.text);
        daemon_node_close(n);
        return err;
    }

    unsigned level = book_settings(n->book).level;
    if (!node_only_forwards(&n->config.node) && level > LEVEL_MAX) {
        log_error("the cluster is at format level %u, but this build supports only levels %d to "
                  "%d; install a version of qbd that supports it (see docs/guide/upgrade.md)",
                  level, LEVEL_MIN, LEVEL_MAX);
        daemon_node_close(n);
        return -EPROTONOSUPPORT;
    }

    /* The book came from the disk, so its removals are saved (R6). A daemon starts closed, because
     * it may have missed a removal while it was off (R1). */
    book_note_saved(n->book, book_removals(n->book));
    if (!node_only_forwards(&n->config.node))
        book_gate_close(book_gate(n->book));

    struct node_watch *w = n->watch = must_calloc(1, sizeof *w);
    *w = (struct node_watch){.node = n,
                             .timer.fn = on_timer,
                             .configured = n->config.node,
                             .found = n->config.node,
                             .saved_digest = book_digest(n->book),
                             .saved_names = json_object()};

    char host_dir[PATH_MAX];
    snprintf(host_dir, sizeof host_dir, "%s/%s", dir, host_books[0]);
    node_names_load(host_dir);

    TEXT_SET(n->listen, n->config.node.address);
    TEXT_SET(n->client_listen, n->config.node.client_address);
    if (n->config.follow_address) {
        host_address_to_wildcard(n->listen);
        host_address_to_wildcard(n->client_listen);
        host_address_follow(n->book, &w->configured, &w->found);
        take_addresses(w);
    }

    err = load_credentials(n);
    if (err)
        daemon_node_close(n);
    return err;
}

void daemon_node_start(struct daemon_node *n, struct reactor *r)
{
    n->watch->reactor = r;
    n->watch->is_started = true;

    merge_host_books(n->watch);
    host_address_move_others(n->book, &n->config.node);

    if (!node_only_forwards(&n->config.node))
        n->watch->discovery = discovery_start(r, n->book, &n->config.node, n->tls.tls);
    inform_discovery(n->watch);

    if (n->config.node.role == ROLE_FRONTEND)
        n->watch->ports = port_check_start(r, n->book, &n->config.node);
    if (n->config.node.role == ROLE_FRONTEND && !node_only_forwards(&n->config.node))
        n->watch->paths = path_check_start(r, n->book, &n->config.node, n->tls.tls);

    daemon_tls_watch(&n->tls, r);
    schedule(n->watch);
}

void daemon_node_stop(struct daemon_node *n)
{
    struct node_watch *w = n->watch;
    if (!w || !w->is_started)
        return;

    timer_cancel(w->reactor, &w->timer);
    discovery_free(w->discovery);
    w->discovery = NULL;
    port_check_free(w->ports);
    w->ports = NULL;
    path_check_free(w->paths);
    w->paths = NULL;
    w->is_started = false;
}

void daemon_node_close(struct daemon_node *n)
{
    if (n->watch) {
        save_book(n->watch);
        save_if_changed(n->watch, NODE_NAMES_FILE, name_cache_export(), &n->watch->saved_names);
        json_decref(n->watch->saved_findings);
        json_decref(n->watch->saved_names);
    }

    tls_free(n->tls.tls);
    book_free(n->book);
    free(n->watch);
    n->tls.tls = NULL;
    n->book = NULL;
    n->watch = NULL;
}
