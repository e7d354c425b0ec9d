/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-nbdserver is the daemon of a front end. This file handles its command line, credentials,
 * threads and signals. The front end's logic is in service.c, with one instance per thread, and in
 * nbdserver/service/threads.c.
 *
 * SIGTERM starts an orderly shutdown: the daemon waits for the resize of an attached device, then
 * accepts no new requests, completes those in flight, releases its leases and exits with status 0.
 * A second signal stops it immediately. SIGHUP reloads the TLS credentials. */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/daemon/node.h"
#include "base/daemon/sizing.h"
#include "base/io/error.h"
#include "base/log/log.h"
#include "base/uring/clock.h"
#include "base/uring/name_cache.h"
#include "base/util/units.h"
#include "base/tls/tls.h"
#include "base/uring/uring.h"
#include "nbdserver/attachments.h"
#include "nbdserver/processes.h"
#include "nbdserver/service/threads.h"
#include "nbdserver/status_socket.h"

#define RETAIN_BYTES (UINT64_C(64) << 20)
#define FILES_PER_CONNECTION 8u /* One in each stage, their relays, and an attachment's socket. */
#define CONNECTIONS_MIN 256u
#define CONNECTIONS_MAX 16384u

struct frontend_arguments {
    const char *listen[SERVICE_LISTENERS_MAX - 1];
    unsigned n_listen;
    struct daemon_options common;
    unsigned threads;
    bool no_polling, acts_saturated;
    uint64_t payload_limit, fail_after_ns;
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
    struct listener *status_socket;  /* NULL except on a client host. */
    bool only_forwards, stopping;
};

static void parse_command_line(struct frontend_arguments *a, int argc, char **argv)
{
    const char *tls = "off";
    const struct option_row options[] = {
        {"listen", "ADDR", "Also accept NBD clients on unix:PATH or HOST:PORT (repeatable)",
         .text = a->listen, .count = &a->n_listen, .count_max = ARRAY_LEN(a->listen),
         .letter = 'l'},
        {"no-polling", NULL, DAEMON_NO_POLLING_HELP, .flag = &a->no_polling},
        {"threads", "N",
         "Spread the volumes over N threads (default: as in the state directory, or by the host's "
         "cores)",
         .u32 = &a->threads, .min = 1, .max = REACTORS_MAX},
        {"payload-limit", "SIZE",
         "Keep up to SIZE bytes of client data in memory, but at least 34M per thread (default: up "
         "to 128M per thread, by the host's memory and disks)",
         .size_bytes = &a->payload_limit, .min = SIZING_PAYLOAD_MIN_BYTES},
        {"fail-after", "TIME",
         "Fail requests with EIO after TIME, such as 30s, without a quorum or without an intact "
         "copy of the data to read. A bare number means milliseconds (default: wait indefinitely)",
         .duration_ns = &a->fail_after_ns, .bare_unit = "ms", .max = INT64_MAX},
        {"tls", "MODE",
         "Set the TLS mode for NBD clients: off, on (TLS is optional) or required (default: on)",
         .text = &tls, .choices = "off|on|required", .flag = &a->tls_said},
        {"tls-certificates", "DIR",
         "Use ca-cert.pem, server-cert.pem and server-key.pem in DIR for NBD clients (default: "
         "this host's credentials)",
         .text = &a->certificates},
        {"tls-psk", "FILE", "Read the clients' pre-shared keys from FILE, one NAME:HEX per line",
         .text = &a->psk},
        {"tls-any-client", NULL,
         "Also accept TLS clients that present neither a certificate nor a pre-shared key",
         .flag = &a->any_client},
        /* Only for tests. */
        {"inject", "FAULT", NULL, .choices = "saturation", .flag = &a->acts_saturated},
        {0},
    };

    struct command_line line = {.options = options,
                                .help = "Run a qbd front end, which serves volumes to NBD clients, "
                                        "orders their writes and sends them to the replicas."};
    daemon_parse_options(line, argc, argv, &a->common);

    a->tls = strcmp(tls, "off") != 0;
    a->tls_required = strcmp(tls, "required") == 0;
    if (!a->tls && (a->certificates || a->psk || a->any_client))
        options_fail(
            "--tls-certificates, --tls-psk and --tls-any-client need --tls on or --tls required");
}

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
             units_size(f->size.payload_bytes).s, units_size(f->size.retain_bytes).s);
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

    bool has_server_options = a->n_listen || a->tls || a->threads > 1;
    if (f->only_forwards && has_server_options) {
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

/* Returns each thread's limit for NBD connections, from the process's limit of open files. */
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
        .boot = processes_boot(),
        .pid = (int)getpid(),
        .recall_name = name_cache_recall,
        .payload_limit_bytes = f->size.payload_bytes,
        .retain_bytes = RETAIN_BYTES,
        .retain_total_bytes = f->size.retain_bytes,
        .fail_after_ns = a->fail_after_ns,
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
    thread_pool_init(&f->pool, services, f->size.threads);

    int err = f->only_forwards ? 0 : open_listeners(f);
    if (err < 0)
        return -1;

    if (f->node.config.sockets[0])
        err = attachments_start(&f->service[0], &f->node, &f->attachments);
    /* The front end of a storage host can still serve the other hosts. */
    if (err < 0 && f->only_forwards)
        return -1;

    if (f->only_forwards && f->attachments)
        f->status_socket = status_socket_open(&f->service[0], f->node.config.sockets);

    daemon_node_start(&f->node, uring_pool_reactor(f->threads, 0));
    daemon_tls_watch(&f->client_tls, uring_pool_reactor(f->threads, 0));
    return 0;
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
        if (f->attachments)
            attachments_stop(f->attachments);
        daemon_node_stop(&f->node);
        thread_pool_stop(&f->pool);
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
    clock_count_pauses();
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

    /* The next start begins with the newest address book. */
    struct why problem;
    if (node_book_save(a->common.state, frontend.node.book, &problem) < 0)
        log_warning("%s", problem.text);
    log_info("stopped");
    return 0;
}

int main(int argc, char **argv)
{
    struct frontend_arguments a = {0};
    parse_command_line(&a, argc, argv);
    log_open("qbd-nbdserver", a.common.log_level);
    return run(&a);
}
