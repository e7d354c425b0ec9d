/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-manager. This file handles only the process: its command line, signals and exit. */
#include <curl/curl.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "base/daemon/node.h"
#include "base/daemon/sizing.h"
#include "base/io/error.h"
#include "base/tls/keyring.h"
#include "base/uring/uring.h"
#include "base/uring/clock.h"
#include "manager/manager.h"
#include "manager/schedule/time_of_day.h"
#include "manager/config/copy_file.h"
#include "manager/http/page.h"
#include "manager/http/server.h"
#include "manager/jobs/process.h"

struct daemon {
    struct daemon_options common;
    struct reactor *reactor;
    struct daemon_node node;
    struct process_launcher launcher;
    struct copy_file copy_file;
    struct manager *manager;
    struct pki_authority authority;
    struct keyring keyring;
    struct http_options http;
    struct https_web web;
    const char *web_listen;
    struct http_server *servers[3]; /* For the API's address, --web-listen and the loopback port. */
    char loopback_page[PAGE_URL_BYTES];
    bool stopping;
};

static void parse_command_line(struct daemon *d, int argc, char **argv)
{
    const char *proxies[HTTP_PROXIES_MAX];
    const struct option_row options[] = {
        {"web-listen", "IP:PORT", "Serve the web page and the API at this address too",
         .text = &d->web_listen},
        {"web-certificate", "FILE",
         "Present this PEM certificate chain to callers that ask for one of its names",
         .text = &d->web.certificate},
        {"web-key", "FILE", "Read the key of that certificate from this PEM file",
         .text = &d->web.key},
        {"web-proxy", "IP",
         "Believe the header X-Forwarded-For of this reverse proxy (may be repeated)",
         .text = proxies, .count = &d->http.n_proxies, .count_max = HTTP_PROXIES_MAX},
        {0},
    };
    struct command_line line = {
        .options = options,
        .help = "Run a qbd manager, which places and heals volumes and serves the cluster's API."};
    daemon_parse_options(line, argc, argv, &d->common);

    for (unsigned i = 0; i < d->http.n_proxies; i++)
        if (!http_address_parse(proxies[i], &d->http.proxies[i]))
            options_fail("--web-proxy must be one IP address, not '%s'", proxies[i]);

    if (!d->web.certificate != !d->web.key)
        options_fail("--web-certificate and --web-key must be given together");
    d->http.web = d->web.certificate ? &d->web : NULL;
}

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

    /* A second signal ends the process without waiting for the orderly stop. */
    if (d->stopping) {
        log_flush();
        _exit(0);
    }

    d->stopping = true;
    daemon_node_stop(&d->node);
    for (size_t i = 0; i < ARRAY_LEN(d->servers); i++)
        http_server_stop(d->servers[i]);
    manager_close(d->manager, on_closed, d);
}

static void load_authority(struct daemon *d)
{
    char dir[PATH_MAX + 16];
    struct why why;
    snprintf(dir, sizeof dir, "%.*s/../../ca", PATH_MAX, d->common.state);

    if (pki_authority_load(dir, &d->authority, &why) < 0)
        log_warning("%s; this manager renews no certificate, and no host can join while it leads",
                    why.text);

    if (keyring_load(dir, d->common.state, d->authority.key, &d->keyring, &why) < 0)
        log_warning("%s; correct that and restart this manager, or it may lose the key that opens "
                    "the tokens of other sites",
                    why.text);
}

/* The cluster needs its manager even while the management network is down. */
static int open_web_server(struct daemon *d, struct why *why)
{
    int fd = uring_listen_socket(d->web_listen);
    if (fd >= 0)
        return http_server_open(d->reactor, &d->http, HTTP_TLS, fd, &d->servers[1], why);
    log_warning("cannot listen on %s for --web-listen: %s; correct that and restart this manager",
                d->web_listen, error_text_listen(fd));
    return 0;
}

static int open_servers(struct daemon *d, struct why *why)
{
    d->http.manager = d->manager;
    d->http.book = d->node.book;
    d->http.tls_dir = d->node.config.tls;

    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK)
        return why_set(why, "libcurl cannot be initialized");
    if (d->http.web)
        https_load_web(d->http.web, d->http.tls_dir, NULL);

    int fd = uring_listen_socket(d->node.client_listen);
    if (fd < 0)
        return why_set(why, "cannot listen on %s for the API: %s", d->node.client_listen,
                       error_text_listen(fd));

    if (http_server_open(d->reactor, &d->http, HTTP_TLS, fd, &d->servers[0], why) < 0 ||
        (d->web_listen && open_web_server(d, why) < 0))
        return -1;

    if (!d->node.config.loopback_page)
        return 0;

    /* The manager can work without this page, so a failure only causes a warning. */
    int page_fd = page_listen(d->common.state, d->loopback_page, why);
    if (page_fd >= 0)
        return http_server_open(d->reactor, &d->http, HTTP_LOOPBACK, page_fd, &d->servers[2], why);
    log_warning("%s; this manager serves no web page until it is restarted", why->text);
    return 0;
}

static int start(struct daemon *d, struct why *why)
{
    static const int signals[] = {SIGTERM, SIGINT, SIGHUP};
    struct daemon_node *n = &d->node;
    const char *cause;

    struct sizing_host host = sizing_examine(NULL);
    struct uring_options uo = {.arena_limit_bytes = sizing_manager_bytes(&host)};
    clock_count_pauses();
    if (uring_reactor_new(&uo, &d->reactor, &cause) < 0)
        return why_set(why, "%s", cause);

    /* The threads of the HTTP server inherit the blocked signals. */
    int err = uring_on_signals(d->reactor, signals, ARRAY_LEN(signals), on_signal, d);
    if (err)
        return why_set(why, "cannot set up signal handling: %s", error_text(err));

    char host_dir[PATH_MAX + 8];
    snprintf(host_dir, sizeof host_dir, "%.*s/../..", PATH_MAX, d->common.state);
    process_launcher_init(&d->launcher, host_dir);
    load_authority(d);
    copy_file_open(&d->copy_file, d->reactor, d->common.state);

    struct manager_options mo = {.book = n->book,
                                 .authority = d->authority,
                                 .keyring = &d->keyring,
                                 .tls = n->tls.tls,
                                 .self = n->config.node,
                                 .listen = n->listen,
                                 .launcher = &d->launcher.launcher,
                                 .copy_store = &d->copy_file.store,
                                 .in_pod = node_runs_in_pod(),
                                 .loopback_page =
                                     d->node.config.loopback_page ? d->loopback_page : NULL};
    err = manager_open(d->reactor, &mo, &d->manager);
    if (err)
        return why_set(why, "cannot listen on %s: %s", n->listen, error_text_listen(err));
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

    for (size_t i = 0; i < ARRAY_LEN(d->servers); i++)
        http_server_free(d->servers[i]);
    manager_free(d->manager);
    uring_reactor_free(d->reactor);
    copy_file_close(&d->copy_file);
    pki_authority_free(&d->authority);
    daemon_node_close(&d->node);

    log_info("stopped");
    return 0;
}

int main(int argc, char **argv)
{
    static struct daemon d;
    parse_command_line(&d, argc, argv);
    log_open("qbd-manager", d.common.log_level);
    daemon_prepare();

    if (daemon_become(d.common.user, d.common.state) < 0 ||
        daemon_node_open(&d.node, d.common.state, ROLE_MANAGER) < 0)
        return 1;

    log_open(d.node.config.node.name, d.common.log_level);
    signal(SIGPIPE, SIG_IGN);
    time_of_day_init();
    return log_start_writer() < 0 ? 1 : run(&d);
}
