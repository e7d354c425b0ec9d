/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-nbdserver is the daemon of a front end. This file handles its command line, credentials,
 * threads and signals. The front end's logic is in service.c, with one instance per thread, and in
 * nbdserver/threads.c.
 *
 * SIGTERM starts an orderly shutdown: the daemon accepts no new requests, completes those in
 * flight, releases its leases and exits with status 0. A second signal stops it immediately. SIGHUP
 * reloads the TLS credentials. */
#include <argp.h>
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/daemon/daemon.h"
#include "base/io/error.h"
#include "base/util/log.h"
#include "base/tls/tls.h"
#include "base/uring/uring.h"
#include "nbdserver/threads.h"

#define PAYLOAD_LIMIT_DEFAULT (UINT64_C(128) << 20)
#define PAYLOAD_LIMIT_MIN (UINT64_C(34) << 20) /* one request of 32 MiB at any offset must fit */
#define RETAIN_BYTES (UINT64_C(64) << 20)

struct frontend_arguments {
    const char *config, *name, *status, *tls_as, *user;
    const char *listen[SERVICE_LISTENERS_MAX];
    unsigned n_listen;
    const char *volume[CONFIG_VOLUMES_MAX];
    unsigned n_volumes;
    enum log_level log_level;
    unsigned threads;
    bool no_polling;
    uint64_t payload_limit, fail_after_ms;
    bool tls, tls_required, tls_said, any_client;
    const char *certificates, *psk;
};

struct frontend {
    struct frontend_arguments *arguments;
    struct uring_pool *threads;
    unsigned n; /* the number of services, each of which has its own thread */
    struct cluster_config config;
    struct daemon_tls cluster_tls, client_tls;
    bool client_tls_is_cluster;
    struct service service[REACTORS_MAX];
    struct thread_pool pool;
    bool stopping;
};

enum {
    OPT_STATUS = 256,
    OPT_LOG,
    OPT_NO_POLLING,
    OPT_PAYLOAD,
    OPT_FAIL,
    OPT_THREADS,
    OPT_TLS,
    OPT_CERTIFICATES,
    OPT_PSK,
    OPT_ANY_CLIENT,
    OPT_TLS_AS,
    OPT_USER
};

static const struct argp_option options[] = {
    {"config", 'c', "FILE", 0, "Read the cluster's configuration from FILE (required)", 0},
    {"volume", 'v', "NAME", 0,
     "Serve this volume (repeatable; default: all volumes in the configuration)", 0},
    {"name", 'n', "NAME", 0,
     "Set the name under which this front end appears as a volume's holder (default: the host "
     "name)",
     0},
    {"listen", 'l', "ADDR", 0, "Accept NBD clients on unix:PATH or HOST:PORT (repeatable)", 0},
    {"status", OPT_STATUS, "ADDR", 0,
     "Accept status requests and commands from qbd on unix:PATH or HOST:PORT", 0},
    {"log-level", OPT_LOG, "LEVEL", 0,
     "Set the log level: error, warning, info or debug (default: info)", 0},
    {"user", OPT_USER, "NAME", 0, DAEMON_USER_HELP, 0},
    {"no-polling", OPT_NO_POLLING, NULL, 0, DAEMON_NO_POLLING_HELP, 0},
    {"threads", OPT_THREADS, "N", 0,
     "Spread the volumes over N threads, at most one thread per volume (default: 1)", 0},
    {"payload-limit", OPT_PAYLOAD, "SIZE", 0,
     "Keep up to SIZE bytes of client data in memory, but at least 34M per thread (default: 128M)",
     0},
    {"fail-after", OPT_FAIL, "MS", 0,
     "Fail requests with EIO after MS milliseconds without a quorum, or without an intact copy of "
     "the data to read (default: wait indefinitely)",
     0},
    {"tls-as", OPT_TLS_AS, "NAME", 0,
     "Use the credentials of NAME in the configuration's `tls` directory (default: this front "
     "end's name)",
     0},
    {"tls", OPT_TLS, "MODE", 0,
     "Set the TLS mode for NBD clients: off, on (TLS is optional) or required (default: on if the "
     "configuration sets `tls`, otherwise off)",
     0},
    {"tls-certificates", OPT_CERTIFICATES, "DIR", 0,
     "Use ca-cert.pem, server-cert.pem and server-key.pem in DIR for NBD clients (default: this "
     "front end's credentials in the configuration's `tls` directory)",
     0},
    {"tls-psk", OPT_PSK, "FILE", 0,
     "Read the clients' pre-shared keys from FILE, one NAME:HEX per line", 0},
    {"tls-any-client", OPT_ANY_CLIENT, NULL, 0,
     "Also accept TLS clients that present neither a certificate nor a pre-shared key", 0},
    {0},
};

static uint64_t parse_number(struct argp_state *state, const char *option, const char *arg,
                             uint64_t max)
{
    char *end;
    errno = 0;
    unsigned long long n = strtoull(arg, &end, 10);
    if (errno || end == arg || *end || n > max || arg[0] == '-')
        argp_error(state, "%s must be a number from 0 to %llu, not '%s'", option,
                   (unsigned long long)max, arg);
    return n;
}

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
    case 'c':
        a->config = arg;
        return 0;
    case 'v':
        if (a->n_volumes == ARRAY_LEN(a->volume))
            argp_error(state, "--volume can be given at most %zu times", ARRAY_LEN(a->volume));
        daemon_take_name(state, "--volume", arg, &a->volume[a->n_volumes++]);
        return 0;
    case 'n':
        daemon_take_name(state, "--name", arg, &a->name);
        return 0;
    case 'l':
        if (a->n_listen == SERVICE_LISTENERS_MAX)
            argp_error(state, "--listen can be given at most %d times", SERVICE_LISTENERS_MAX);
        a->listen[a->n_listen++] = arg;
        return 0;
    case OPT_STATUS:
        a->status = arg;
        return 0;
    case OPT_USER:
        a->user = arg;
        return 0;
    case OPT_LOG:
        daemon_take_log_level(state, arg, &a->log_level);
        return 0;
    case OPT_NO_POLLING:
        a->no_polling = true;
        return 0;
    case OPT_THREADS:
        a->threads = (unsigned)parse_number(state, "--threads", arg, REACTORS_MAX);
        if (a->threads == 0)
            argp_error(state, "--threads must be at least 1");
        return 0;
    case OPT_PAYLOAD:
        if (config_parse_size(arg, &a->payload_limit) < 0 || a->payload_limit < PAYLOAD_LIMIT_MIN)
            argp_error(state, "--payload-limit must be a size of at least %lluM, not '%s'",
                       (unsigned long long)PAYLOAD_LIMIT_MIN >> 20, arg);
        return 0;
    case OPT_FAIL:
        a->fail_after_ms = parse_number(state, "--fail-after", arg, UINT32_MAX);
        return 0;
    case OPT_TLS_AS:
        daemon_take_name(state, "--tls-as", arg, &a->tls_as);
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
        if (!a->config)
            argp_error(state, "--config is required");
        if (!a->tls && (a->certificates || a->psk || a->any_client))
            argp_error(state, "--tls-certificates, --tls-psk and --tls-any-client need --tls on or "
                              "--tls required");
        if (a->n_listen == 0 && !a->status)
            argp_error(state, "specify the address for NBD clients with --listen, or use --status "
                              "alone to serve only operators' commands");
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

static void frontend_arguments(int argc, char **argv, struct frontend_arguments *ret)
{
    static char host[NAME_MAX_BYTES];
    *ret = (struct frontend_arguments){
        .log_level = LOG_INFO, .payload_limit = PAYLOAD_LIMIT_DEFAULT, .threads = 1};
    daemon_arguments(&argp, argc, argv, ret);
    if (!ret->name) {
        if (gethostname(host, sizeof host - 1) < 0 || !config_name_is_valid(host))
            strcpy(host, "nbdserver");
        ret->name = host;
    }
    if (!ret->tls_as)
        ret->tls_as = ret->name;
}

/* ---- setup before the thread pool starts ---- */

/* Selects the volumes to serve: those given with --volume, without duplicates, or else all
 * volumes. */
static int choose_volumes(struct frontend *f)
{
    struct frontend_arguments *a = f->arguments;
    unsigned n = 0;
    if (a->n_volumes == 0) {
        if (f->config.n_volumes == 0)
            log_error("%s defines no volume; add a [volume NAME] section", a->config);
        for (uint32_t i = 0; i < f->config.n_volumes; i++)
            a->volume[a->n_volumes++] = f->config.volumes[i].name;
    }
    for (unsigned i = 0; i < a->n_volumes; i++) {
        /* Check the name now, before this front end becomes the holder of any other volume. */
        if (!config_find_volume(&f->config, a->volume[i])) {
            log_error("volume %s is not in the configuration; check --volume", a->volume[i]);
            return -1;
        }
        bool again = false;
        for (unsigned k = 0; k < n; k++)
            again |= strcmp(a->volume[k], a->volume[i]) == 0;
        if (!again)
            a->volume[n++] = a->volume[i];
    }
    a->n_volumes = n;
    return n > 0 ? 0 : -1;
}

/* Refuses to serve a volume with a client list without TLS. Only TLS identifies clients, so no
 * client could use that volume. */
static int check_clients(const struct frontend *f)
{
    const struct frontend_arguments *a = f->arguments;
    for (unsigned i = 0; i < a->n_volumes && a->n_listen > 0 && !a->tls; i++) {
        if (config_client_may(&f->config, a->volume[i], "", ""))
            continue;
        log_error("%s restricts the clients of volume %s, which needs TLS; use --tls on or --tls "
                  "required",
                  a->config, a->volume[i]);
        return -1;
    }
    return 0;
}

static int open_client_tls(struct frontend *f)
{
    const struct frontend_arguments *a = f->arguments;
    char own[CONFIG_TLS_MAX_BYTES + NAME_MAX_BYTES + 1], why[TLS_WHY_MAX];
    struct tls_options o = {
        .certificates = a->certificates, .psk_file = a->psk, .any_client = a->any_client};
    if (!a->tls)
        return check_clients(f);
    snprintf(own, sizeof own, "%s/%s", f->config.tls, a->tls_as);
    f->client_tls_is_cluster = !o.certificates && f->config.tls[0];
    if (f->client_tls_is_cluster)
        o.certificates = own;
    if (!o.certificates && !o.psk_file) {
        log_error("--tls needs --tls-certificates or --tls-psk, or `tls` in %s", a->config);
        return -1;
    }
    f->client_tls.what = "the NBD listener's";
    if (tls_new(&o, &f->client_tls.tls, why) == 0)
        return 0;
    log_error("%s", why);
    return -1;
}

/* Returns each thread's share of --payload-limit in bytes, which is at least PAYLOAD_LIMIT_MIN. */
static uint64_t payload_share(const struct frontend *f)
{
    uint64_t share = f->arguments->payload_limit / f->n;
    return share < PAYLOAD_LIMIT_MIN ? PAYLOAD_LIMIT_MIN : share;
}

static uint64_t frontend_arena_bytes(const struct frontend *f)
{
    return 4 * payload_share(f) + (f->arguments->n_volumes + f->n - 1) / f->n * RETAIN_BYTES;
}

static int frontend_load(struct frontend *f, struct frontend_arguments *a)
{
    char why[256];
    f->arguments = a;
    int err = config_load(a->config, &f->config, why);
    if (err < 0) {
        log_error("%s", why);
        return err;
    }
    /* In a cluster with TLS, standbys use TLS to forward requests, so enable it by default. */
    if (!a->tls_said && a->n_listen > 0)
        a->tls = f->config.tls[0];
    if (choose_volumes(f) < 0 || daemon_tls_open(&f->cluster_tls, &f->config, a->tls_as) < 0 ||
        open_client_tls(f) < 0)
        return -1;
    f->n = a->threads < a->n_volumes ? a->threads : a->n_volumes;
    if (f->n < a->threads)
        log_warning("--threads %u: using only %u, because each volume uses only one thread",
                    a->threads, f->n);
    return 0;
}

/* ---- running ---- */

static void stop_now(void *user)
{
    struct frontend *f = user;
    uring_pool_reactor(f->threads, 0)->stopping = true; /* the other reactors stop with it */
}

/* Opens the service and the volumes of one thread. Runs in that thread's context. */
static int open_service(void *user, unsigned thread)
{
    struct frontend *f = user;
    struct frontend_arguments *a = f->arguments;
    struct service_options o = {
        .config = &f->config,
        .name = a->name,
        .pid = (int)getpid(),
        .payload_limit_bytes = payload_share(f),
        .retain_bytes = RETAIN_BYTES,
        .fail_after_ns = a->fail_after_ms * NS_PER_MS,
        .cluster_tls = f->cluster_tls.tls,
        .client_tls = f->client_tls.tls,
        .client_tls_is_cluster = f->client_tls_is_cluster,
        .tls_required = a->tls_required,
    };
    struct service_callbacks cb = {.on_stopped = stop_now, .user = f};
    service_init(&f->service[thread], uring_pool_reactor(f->threads, thread), &o, &cb);
    for (unsigned i = 0; i < a->n_volumes; i++)
        if (pool_index(i, f->n) == thread &&
            service_add_volume(&f->service[thread], a->volume[i]) < 0)
            return -1;
    return 0;
}

static int open_listeners(struct frontend *f)
{
    struct frontend_arguments *a = f->arguments;
    for (unsigned i = 0; i < a->n_listen; i++)
        if (service_listen(&f->service[0], a->listen[i]) < 0)
            return -1;
    return a->status ? service_listen_status(&f->service[0], a->status) : 0;
}

static int frontend_start(struct frontend *f)
{
    struct service *services[REACTORS_MAX];
    int err = uring_pool_each(f->threads, open_service, f);
    if (err < 0)
        return err;
    for (unsigned i = 0; i < f->n; i++)
        services[i] = &f->service[i];
    pool_init(&f->pool, services, f->n);
    err = open_listeners(f);
    if (err < 0)
        return err;
    daemon_tls_watch(&f->cluster_tls, uring_pool_reactor(f->threads, 0));
    daemon_tls_watch(&f->client_tls, uring_pool_reactor(f->threads, 0));
    return 0;
}

static void on_signal(int signo, void *user)
{
    struct frontend *f = user;
    if (signo == SIGHUP) {
        daemon_tls_reload(&f->cluster_tls, uring_pool_reactor(f->threads, 0));
        daemon_tls_reload(&f->client_tls, uring_pool_reactor(f->threads, 0));
    } else if (f->stopping) {
        stop_now(f);
    } else {
        log_info("stopping (%s)", strsignal(signo));
        f->stopping = true;
        pool_stop(&f->pool);
    }
}

static int run(struct frontend_arguments *a)
{
    static const int signals[] = {SIGTERM, SIGINT, SIGHUP};
    static struct frontend frontend; /* too large for the stack: it contains the configuration */
    const char *why;
    daemon_prepare();
    if (daemon_become(a->user) < 0 || log_start_writer() < 0 || frontend_load(&frontend, a) < 0)
        return 1;
    struct uring_options o = {.arena_limit_bytes = frontend_arena_bytes(&frontend),
                              .polling = !a->no_polling};
    if (uring_pool_new(frontend.n, &o, &frontend.threads, &why) < 0) {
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
    daemon_finish_setup(uring_pool_reactor(frontend.threads, 0), frontend.n, &frontend.cluster_tls);
    signal(SIGPIPE, SIG_IGN); /* the log's reader may exit before this daemon */
    /* The listeners are open. Clients that connect now wait until their volume is attached. */
    daemon_tell_ready();
    rc = uring_pool_run(frontend.threads);
    if (rc < 0) {
        log_error("the event loop failed: %s", strerror(-rc));
        return 1;
    }
    log_info("stopped");
    return 0;
}

int main(int argc, char **argv)
{
    struct frontend_arguments a;
    frontend_arguments(argc, argv, &a);
    log_open(a.name, a.log_level);
    return run(&a);
}
