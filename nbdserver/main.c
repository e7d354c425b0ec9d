/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-nbdserver is the daemon of a front end. This file handles its command line, credentials,
 * threads and signals. The front end's logic is in service.c, with one instance per thread, and in
 * nbdserver/service/threads.c.
 *
 * SIGTERM starts an orderly shutdown: the daemon waits for the resize of an attached device, then
 * accepts no new requests, completes those in flight, releases its leases and exits with status 0.
 * A second signal stops it immediately. SIGHUP reloads the TLS credentials. */
#include <argp.h>
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/daemon/node.h"
#include "base/daemon/sizing.h"
#include "base/io/error.h"
#include "base/util/log.h"
#include "base/util/parse.h"
#include "base/util/units.h"
#include "base/tls/tls.h"
#include "base/uring/uring.h"
#include "nbdserver/attachments.h"
#include "nbdserver/service/threads.h"

#define RETAIN_BYTES (UINT64_C(64) << 20)
#define FILES_PER_CONNECTION 8u /* One in each stage, their relays, and an attachment's socket. */
#define CONNECTIONS_MIN 256u
#define CONNECTIONS_MAX 16384u
#define RESIZE_POLL_NS (200 * NS_PER_MS)

struct frontend_arguments {
    const char *listen[SERVICE_LISTENERS_MAX - 1];
    unsigned n_listen;
    struct daemon_options common;
    unsigned threads;
    bool no_polling, acts_saturated;
    uint64_t payload_limit, fail_after_ms;
    bool tls, tls_required, tls_said, any_client;
    const char *certificates, *psk;
};

struct frontend {
    struct frontend_arguments *arguments;
    struct uring_pool *threads;
    struct frontend_size size; /* Each thread runs one service. */
    struct daemon_node node;
    struct daemon_tls client_tls;
    bool client_tls_is_cluster;
    struct service service[REACTORS_MAX];
    struct thread_pool pool;
    struct attachments *attachments; /* NULL if this front end serves none. */
    struct timer stop_timer;
    bool only_forwards, stopping;
};

enum {
    OPT_NO_POLLING = 256,
    OPT_PAYLOAD,
    OPT_FAIL,
    OPT_THREADS,
    OPT_TLS,
    OPT_CERTIFICATES,
    OPT_PSK,
    OPT_ANY_CLIENT,
    OPT_INJECT
};

static const struct argp_option options[] = {
    {"listen", 'l', "ADDR", 0, "Also accept NBD clients on unix:PATH or HOST:PORT (repeatable)", 0},
    {"no-polling", OPT_NO_POLLING, NULL, 0, DAEMON_NO_POLLING_HELP, 0},
    {"threads", OPT_THREADS, "N", 0,
     "Spread the volumes over N threads (default: as in the state directory, or by the host's "
     "cores)",
     0},
    {"payload-limit", OPT_PAYLOAD, "SIZE", 0,
     "Keep up to SIZE bytes of client data in memory, but at least 34M per thread (default: up to "
     "128M per thread, by the host's memory and disks)",
     0},
    {"fail-after", OPT_FAIL, "MS", 0,
     "Fail requests with EIO after MS milliseconds without a quorum, or without an intact copy of "
     "the data to read (default: wait indefinitely)",
     0},
    {"tls", OPT_TLS, "MODE", 0,
     "Set the TLS mode for NBD clients: off, on (TLS is optional) or required (default: on)", 0},
    {"tls-certificates", OPT_CERTIFICATES, "DIR", 0,
     "Use ca-cert.pem, server-cert.pem and server-key.pem in DIR for NBD clients (default: this "
     "host's credentials)",
     0},
    {"tls-psk", OPT_PSK, "FILE", 0,
     "Read the clients' pre-shared keys from FILE, one NAME:HEX per line", 0},
    {"tls-any-client", OPT_ANY_CLIENT, NULL, 0,
     "Also accept TLS clients that present neither a certificate nor a pre-shared key", 0},
    {"inject", OPT_INJECT, "FAULT", OPTION_HIDDEN, NULL, 0}, /* Only for tests. */
    {0},
};

static void take_tls_mode(struct frontend_arguments *a, const char *arg, struct argp_state *state)
{
    a->tls_said = true;
    a->tls_required = strcmp(arg, "required") == 0;
    a->tls = a->tls_required || strcmp(arg, "on") == 0;
    if (!a->tls && strcmp(arg, "off") != 0)
        argp_error(state, "--tls must be off, on or required, not '%s'", arg);
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct frontend_arguments *a = state->input;
    switch (key) {
    case 'l':
        if (a->n_listen == ARRAY_LEN(a->listen))
            argp_error(state, "--listen can be given at most %zu times", ARRAY_LEN(a->listen));
        a->listen[a->n_listen++] = arg;
        return 0;
    case OPT_INJECT:
        if (strcmp(arg, "saturation") != 0)
            argp_error(state, "--inject: '%s' is not valid; expected saturation", arg);
        a->acts_saturated = true;
        return 0;
    case OPT_NO_POLLING:
        a->no_polling = true;
        return 0;
    case OPT_THREADS:
        a->threads = (unsigned)daemon_take_number(state, "--threads", arg, 1, REACTORS_MAX);
        return 0;
    case OPT_PAYLOAD:
        if (parse_size(arg, &a->payload_limit) < 0 || a->payload_limit < SIZING_PAYLOAD_MIN_BYTES)
            argp_error(state, "--payload-limit must be a size of at least %lluM, not '%s'",
                       (unsigned long long)SIZING_PAYLOAD_MIN_BYTES >> 20, arg);
        return 0;
    case OPT_FAIL:
        a->fail_after_ms = daemon_take_number(state, "--fail-after", arg, 0, UINT32_MAX);
        return 0;
    case OPT_TLS:
        take_tls_mode(a, arg, state);
        return 0;
    case OPT_CERTIFICATES:
        a->certificates = arg;
        return 0;
    case OPT_PSK:
        a->psk = arg;
        return 0;
    case OPT_ANY_CLIENT:
        a->any_client = true;
        return 0;
    case ARGP_KEY_END:
        if (!a->common.state)
            argp_error(state, "--state is required");
        if (!a->tls && (a->certificates || a->psk || a->any_client))
            argp_error(state, "--tls-certificates, --tls-psk and --tls-any-client need --tls on or "
                              "--tls required");
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {
    .options = options,
    .parser = parse,
    .doc = "Run a qbd front end, which serves volumes to NBD clients, orders their writes and "
           "sends them to the replicas.",
};

/* ---- setup before the thread pool starts ---- */

static int open_client_tls(struct frontend *f)
{
    const struct frontend_arguments *a = f->arguments;
    struct why why;
    struct tls_options o = {
        .certificates = a->certificates, .psk_file = a->psk, .any_client = a->any_client};
    if (!a->tls)
        return 0;
    f->client_tls_is_cluster = !o.certificates;
    if (f->client_tls_is_cluster)
        o.certificates = f->node.config.tls;
    f->client_tls.what = "the NBD listener's";
    int err = tls_new(&o, &f->client_tls.tls, &why);
    if (err)
        log_error("%s", why.text);
    return err;
}

static void choose_size(struct frontend *f)
{
    struct sizing_host host = sizing_examine(f->node.dir);
    unsigned threads = f->arguments->threads;
    if (!threads)
        threads = f->only_forwards ? 1 : f->node.config.threads;
    f->size = sizing_frontend(&host, threads, f->arguments->payload_limit);
    sizing_log(&host);
    log_info("each thread may keep %s of client data, and %s for replicas that lag",
             size_text(f->size.payload_bytes).s, size_text(f->size.retain_bytes).s);
}

static void on_renewed(struct daemon_node *n)
{
    struct frontend *f = container_of(n, struct frontend, node);
    daemon_tls_reload(&f->client_tls, uring_pool_reactor(f->threads, 0));
}

static int frontend_load(struct frontend *f, struct frontend_arguments *a)
{
    const struct node_config *c = &f->node.config;
    f->arguments = a;
    int err = daemon_node_open(&f->node, a->common.state, ROLE_FRONTEND);
    if (err)
        return err;
    log_open(c->node.name, a->common.log_level);
    f->node.on_renewed = on_renewed;
    f->only_forwards = node_only_forwards(&c->node);
    if (f->only_forwards && (a->n_listen || a->tls || a->threads > 1)) {
        log_error("the front end of a client host serves only the sockets of qbd attach, in one "
                  "thread; remove --listen, --tls and --threads");
        return -EINVAL;
    }
    if (!a->tls_said && !f->only_forwards)
        a->tls = true;
    return open_client_tls(f);
}

/* ---- running ---- */

static void stop_now(void *user)
{
    struct frontend *f = user;
    uring_pool_reactor(f->threads, 0)->stopping = true; /* the other reactors stop with it */
}

static uint32_t connections_max(unsigned n_threads)
{
    struct rlimit files = {0};
    getrlimit(RLIMIT_NOFILE, &files);
    return (uint32_t)min_u64(
        max_u64(files.rlim_cur / FILES_PER_CONNECTION / n_threads, CONNECTIONS_MIN),
        CONNECTIONS_MAX);
}

/* Opens the service of one thread. Runs in that thread's context. */
static int open_service(void *user, unsigned thread)
{
    struct frontend *f = user;
    struct frontend_arguments *a = f->arguments;
    struct service_options o = {
        .book = f->node.book,
        .name = f->node.config.node.name,
        .identity = f->node.config.node.identity,
        .host = f->node.config.node.host,
        .only_forwards = f->only_forwards,
        .connections_max = connections_max(f->size.threads),
        .admits_local = f->node.config.admits_local,
        .pid = (int)getpid(),
        .payload_limit_bytes = f->size.payload_bytes,
        .retain_bytes = RETAIN_BYTES,
        .retain_total_bytes = f->size.retain_bytes,
        .fail_after_ns = a->fail_after_ms * NS_PER_MS,
        .cluster_tls = f->node.tls.tls,
        .client_tls = f->client_tls.tls,
        .client_tls_is_cluster = f->client_tls_is_cluster,
        .tls_required = a->tls_required,
    };
    struct service_callbacks cb = {.on_stopped = stop_now, .user = f};
    service_init(&f->service[thread], uring_pool_reactor(f->threads, thread), &o, &cb);
    daemon_watch_loop(f->service[thread].reactor);
    return 0;
}

static int open_listeners(struct frontend *f)
{
    struct frontend_arguments *a = f->arguments;
    int err = service_listen(&f->service[0], f->node.client_listen);
    for (unsigned i = 0; i < a->n_listen && !err; i++)
        err = service_listen(&f->service[0], a->listen[i]);
    return err ? err : service_listen_status(&f->service[0], f->node.listen);
}

static int frontend_start(struct frontend *f)
{
    struct service *services[REACTORS_MAX];
    if (uring_pool_each(f->threads, open_service, f) < 0)
        return -1;
    for (unsigned i = 0; i < f->size.threads; i++)
        services[i] = &f->service[i];
    pool_init(&f->pool, services, f->size.threads);
    int err = f->only_forwards ? 0 : open_listeners(f);
    if (err < 0)
        return -1;
    if (f->node.config.sockets[0])
        err = attachments_start(&f->service[0], &f->node, &f->attachments);
    /* The front end of a storage host can still serve the other hosts. */
    if (err < 0 && f->only_forwards)
        return -1;
    daemon_node_start(&f->node, uring_pool_reactor(f->threads, 0));
    daemon_tls_watch(&f->client_tls, uring_pool_reactor(f->threads, 0));
    return 0;
}

/* Returns false if it has to try again later. */
static bool try_stop(struct frontend *f)
{
    struct reactor *r = f->service[0].reactor;
    if (f->attachments && !attachments_try_stop(f->attachments)) {
        daemon_delay_stop();
        timer_set(r, &f->stop_timer, io_now(r) + RESIZE_POLL_NS);
        return false;
    }
    daemon_node_stop(&f->node);
    pool_stop(&f->pool);
    return true;
}

static void on_stop_timer(struct timer *t)
{
    try_stop(container_of(t, struct frontend, stop_timer));
}

static void on_signal(int signo, void *user)
{
    struct frontend *f = user;
    if (signo == SIGHUP) {
        daemon_tls_reload(&f->node.tls, uring_pool_reactor(f->threads, 0));
        daemon_tls_reload(&f->client_tls, uring_pool_reactor(f->threads, 0));
    } else if (f->stopping) {
        stop_now(f);
    } else {
        log_info("stopping (%s)", strsignal(signo));
        f->stopping = true;
        f->stop_timer.fn = on_stop_timer;
        if (!try_stop(f))
            log_warning("waiting until the kernel has resized an attached device; do not kill this "
                        "front end, because the device would hang until a reboot");
    }
}

static int run(struct frontend_arguments *a)
{
    static const int signals[] = {SIGTERM, SIGINT, SIGHUP};
    static struct frontend frontend; /* Helper threads may use it until the process exits. */
    const char *why;
    daemon_prepare();
    if (daemon_become(a->common.user, a->common.state) < 0 || frontend_load(&frontend, a) < 0 ||
        log_start_writer() < 0)
        return 1;
    choose_size(&frontend);
    struct uring_options o = {.arena_limit_bytes = frontend.size.memory_bytes,
                              .polling = !a->no_polling,
                              .io_threads = frontend.size.io_threads,
                              .acts_saturated = a->acts_saturated};
    if (uring_pool_new(frontend.size.threads, &o, &frontend.threads, &why) < 0) {
        log_error("%s", why);
        return 1;
    }
    int rc = uring_on_signals(uring_pool_reactor(frontend.threads, 0), signals, ARRAY_LEN(signals),
                              on_signal, &frontend);
    if (rc < 0) {
        log_error("cannot set up signal handling: %s", error_text(rc));
        return 1;
    }
    if (frontend_start(&frontend) < 0)
        return 1;
    daemon_finish_setup(uring_pool_reactor(frontend.threads, 0), frontend.size.threads);
    signal(SIGPIPE, SIG_IGN); /* the log's reader may exit before this daemon */
    daemon_tell_ready();
    rc = uring_pool_run(frontend.threads);
    if (rc < 0) {
        log_error("the event loop failed: %s", strerror(-rc));
        return 1;
    }
    struct why problem;
    if (book_save(a->common.state, frontend.node.book, &problem) < 0)
        log_warning("%s", problem.text);
    log_info("stopped");
    return 0;
}

int main(int argc, char **argv)
{
    struct frontend_arguments a = {0};
    daemon_arguments(&argp, argc, argv, &a, &a.common);
    log_open("qbd-nbdserver", a.common.log_level);
    return run(&a);
}
