/* qbd-nbdserver: a front end (frontend.h) in a process of its own.
 *
 * SIGTERM ends it in order: no new requests, those under way complete, leases are released, exit 0. A second signal cuts that short.
 * SIGHUP makes it read its TLS credentials again. */
#include <signal.h>

#include "base/error.h"
#include "base/log.h"
#include "nbdserver/frontend.h"

static struct frontend frontend; /* large: the configuration is in it */
static struct uring_team *threads;
static bool stopping;

static void stop_now(void *user)
{
    uring_team_reactor(threads, 0)->stopping = true; /* the others follow */
}

static void on_signal(int signo, void *user)
{
    if (signo == SIGHUP) {
        frontend_reload_tls(&frontend);
    } else if (stopping) {
        stop_now(NULL);
    } else {
        log_info("stopping (%s)", strsignal(signo));
        stopping = true;
        frontend_stop(&frontend, stop_now, NULL);
    }
}

static int run(struct frontend_arguments *a)
{
    static const int signals[] = {SIGTERM, SIGINT, SIGHUP};
    const char *why;
    daemon_prepare();
    if (daemon_become(a->user) < 0 || log_start_writer() < 0 || frontend_load(&frontend, a, a->threads) < 0)
        return 1;
    struct uring_options o = {.arena_limit_bytes = frontend_arena_bytes(&frontend), .spin_us = a->spin_us};
    if (uring_team_new(frontend.n, &o, &threads, &why) < 0) {
        log_error("%s", why);
        return 1;
    }
    int rc = uring_on_signals(uring_team_reactor(threads, 0), signals, ARRAY_LEN(signals), on_signal, NULL);
    if (rc < 0) {
        log_error("can't receive signals: %s", error_text(rc));
        return 1;
    }
    if (frontend_start(&frontend, threads) < 0)
        return 1;
    daemon_finish_setup(uring_team_reactor(threads, 0), frontend.n, &frontend.cluster_tls);
    signal(SIGPIPE, SIG_IGN); /* whoever reads the log may go before us */
    daemon_tell_ready();      /* listening: clients that come now wait until their volume is attached */
    rc = uring_team_run(threads);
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
