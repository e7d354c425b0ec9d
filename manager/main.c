/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-manager. This file handles only the process: its command line, signals and exit. */
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "base/daemon/node.h"
#include "base/io/error.h"
#include "base/uring/uring.h"
#include "base/util/parse.h"
#include "manager/manager.h"
#include "manager/http/page.h"
#include "manager/http/server.h"
#include "manager/join/join.h"
#include "manager/schedule/process.h"

#define ARENA_BYTES (UINT64_C(1) << 30)

struct daemon {
    struct daemon_options common;
    struct manager_timing timing;
    struct reactor *reactor;
    struct daemon_node node;
    struct process_launcher launcher;
    struct manager *manager;
    struct join join;
    struct http_server *http;
    struct http_server *loopback; /* NULL unless the configuration asks for it. */
    char loopback_page[PAGE_URL_BYTES];
    bool stopping;
};

enum { OPT_POLL = 256, OPT_REOPEN };

static const struct argp_option options[] = {
    {"poll-interval", OPT_POLL, "TIME", 0, "Ask each disk for its changes this often (default: 1s)",
     0},
    {"reopen-after", OPT_REOPEN, "TIME", 0,
     "Wait this long for a front end that has not released a volume, before another front end "
     "opens the volume for healing (default: 60s)",
     0},
    {0},
};

static void take_duration(struct argp_state *state, const char *arg, uint64_t *ret_ns)
{
    if (parse_duration(arg, ret_ns) < 0 || *ret_ns == 0)
        argp_error(state, "'%s' is not a duration (use 500ms, 30s, ...)", arg);
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct daemon *d = state->input;
    switch (key) {
    case OPT_POLL:
        take_duration(state, arg, &d->timing.poll_ns);
        return 0;
    case OPT_REOPEN:
        take_duration(state, arg, &d->timing.reopen_ns);
        return 0;
    case ARGP_KEY_ARG:
        argp_error(state, "unexpected argument '%s'", arg);
        return 0;
    case ARGP_KEY_END:
        if (!d->common.state)
            argp_error(state, "--state is required");
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc = "Run a qbd manager, which places and heals volumes and serves the cluster's API.",
};

static void on_closed(void *user)
{
    struct daemon *d = user;
    d->reactor->stopping = true;
}

static void on_signal(int signo, void *user)
{
    struct daemon *d = user;
    if (signo == SIGHUP) {
        daemon_tls_reload(&d->node.tls, d->reactor);
        return;
    }
    log_info("stopping (%s)", strsignal(signo));
    if (d->stopping) {
        log_flush();
        _exit(0);
    }
    d->stopping = true;
    daemon_node_stop(&d->node);
    http_server_stop(d->http);
    http_server_stop(d->loopback);
    manager_close(d->manager, on_closed, d);
}

static void load_authority(struct daemon *d)
{
    char dir[PATH_MAX + 16];
    struct why why;
    snprintf(dir, sizeof dir, "%.*s/../../ca", PATH_MAX, d->common.state);
    if (pki_authority_load(dir, &d->join.authority, &why) < 0)
        log_warning("%s; this manager renews no certificate, and no host can join while it leads",
                    why.text);
}

static int open_servers(struct daemon *d, struct why *why)
{
    struct http_options o = {.manager = d->manager,
                             .book = d->node.book,
                             .address = d->node.client_listen,
                             .state_dir = d->common.state,
                             .tls_dir = d->node.config.tls};
    if (http_server_open(d->reactor, &o, &d->http, why) < 0)
        return -1;
    if (!d->node.config.loopback_page)
        return 0;
    o.address = NULL;
    o.loopback_fd = page_listen(d->common.state, d->loopback_page, why);
    if (o.loopback_fd >= 0)
        return http_server_open(d->reactor, &o, &d->loopback, why);
    log_warning("%s; this manager serves no web page until it is restarted", why->text);
    return 0;
}

static int start(struct daemon *d, struct why *why)
{
    static const int signals[] = {SIGTERM, SIGINT, SIGHUP};
    struct daemon_node *n = &d->node;
    const char *cause;
    if (uring_reactor_new(&(struct uring_options){.arena_limit_bytes = ARENA_BYTES}, &d->reactor,
                          &cause) < 0)
        return because(why, "%s", cause);
    /* The threads of the HTTP server inherit the blocked signals. */
    int err = uring_on_signals(d->reactor, signals, ARRAY_LEN(signals), on_signal, d);
    if (err)
        return because(why, "cannot set up signal handling: %s", error_text(err));
    char root[PATH_MAX + 8];
    snprintf(root, sizeof root, "%.*s/../..", PATH_MAX, d->common.state);
    process_launcher_init(&d->launcher, root);
    struct manager_options mo = {.book = n->book,
                                 .tls = n->tls.tls,
                                 .self = n->config.node,
                                 .listen = n->listen,
                                 .timing = d->timing,
                                 .launcher = &d->launcher.launcher,
                                 .loopback_page =
                                     d->node.config.loopback_page ? d->loopback_page : NULL};
    err = manager_open(d->reactor, &mo, &d->manager);
    if (err)
        return because(why, "cannot listen on %s: %s", n->listen, error_text_listen(err));
    d->join = (struct join){.reactor = d->reactor, .book = n->book};
    load_authority(d);
    join_add_routes(d->manager, &d->join);
    return open_servers(d, why);
}

static int run(struct daemon *d)
{
    struct why why;
    if (start(d, &why) < 0) {
        log_error("%s", why.text);
        return 1;
    }
    daemon_node_start(&d->node, d->reactor);
    log_info("ready, listening on %s, and on %s for the API", d->node.listen,
             d->node.client_listen);
    daemon_tell_ready();
    int err = uring_reactor_run(d->reactor);
    if (err) {
        log_error("the event loop failed: %s", strerror(-err));
        return 1;
    }
    http_server_free(d->http);
    http_server_free(d->loopback);
    manager_free(d->manager);
    uring_reactor_free(d->reactor);
    pki_authority_free(&d->join.authority);
    daemon_node_close(&d->node);
    log_info("stopped");
    return 0;
}

int main(int argc, char **argv)
{
    static struct daemon d;
    daemon_arguments(&argp, argc, argv, &d, &d.common);
    log_open("qbd-manager", d.common.log_level);
    daemon_prepare();
    if (daemon_become(d.common.user) < 0 ||
        daemon_node_open(&d.node, d.common.state, ROLE_MANAGER) < 0)
        return 1;
    log_open(d.node.config.node.name, d.common.log_level);
    signal(SIGPIPE, SIG_IGN);
    return log_start_writer() < 0 ? 1 : run(&d);
}
