/* SPDX-License-Identifier: Apache-2.0 */
/* See run.h. The supervisor starts the daemons, and never waits for the network. A child process,
 * the agent, does all that needs a manager or Kubernetes. */
#include "tools/host/run.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "tools/device/device_service.h"
#include "tools/host/log_relay.h"
#include "tools/host/setup/credentials.h"
#include "tools/host/setup/operator_key.h"
#include "tools/host/setup/service.h"

#define LOCK_FILE "run.lock"
#define POLL_MS 200u
#define RETRY_MS 1000u
#define CHECK_MS 5000u      /* Between two looks at the daemons, unless a process has ended. */
#define START_WAIT_MS 5000u /* A slow daemon then continues its start beside the next one. */
#define RESTART_DELAY_MAX_MS 30000u
#define MAINTAIN_MS 5000u
#define REMINDER_MS 60000u

/* After this time, the host also takes its turn if a volume needs it. */
#define FORCE_AFTER_MS 120000u
/* After this time, it stops without a turn. The chart's grace period is longer. */
#define TURN_WAIT_MS 600000u
/* The container may never return, and a turn keeps the host's replicas from being healed. */
#define TURN_LIFE_S 600

/* The supervisor shares this memory with its children. */
struct shared {
    _Atomic unsigned n_starts;     /* How often the supervisor has started a daemon. */
    _Atomic unsigned caught_up_at; /* Its value when the agent last saw the host catch up. */
    _Atomic uint64_t stop_ms;      /* When a signal has asked for the stop, or 0. */
    _Atomic bool has_turn;
};

struct supervisor {
    struct host *host;
    const struct run_options *options;
    json_t *log_positions;
    json_t *restarts; /* Maps a daemon to `started_ms` and `delay_ms` of its last start. */
    pid_t child;      /* The agent or an attempt of the admission, or 0. */
    int child_status;
    uint64_t check_at_ms;
    bool has_all_daemons, is_ready;
};

/* Repeats a message about a lasting state only once in a while. */
struct reminder {
    struct why last;
    uint64_t logged_ms;
};

static struct shared *shared;

static void remind(struct reminder *r, enum log_level level, const char *what,
                   const struct why *why)
{
    bool is_new = strcmp(r->last.text, why->text) != 0;
    if (!is_new && clock_now_ms() < r->logged_ms + REMINDER_MS)
        return;

    log_write(level, "%s: %s", what, why->text);
    *r = (struct reminder){*why, clock_now_ms()};
}

static void *map_shared(size_t bytes)
{
    void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED)
        must_fail();
    return memory;
}

static void on_signal(int signal)
{
    if (!shared->stop_ms)
        shared->stop_ms = clock_now_ms();
}

static void handle_signals(void (*handler)(int))
{
    struct sigaction action = {.sa_handler = handler, .sa_flags = SA_RESTART};
    sigaction(SIGTERM, &action, NULL);
    sigaction(SIGINT, &action, NULL);
}

/* Returns true in the new child. */
static bool start_child(struct supervisor *s)
{
    fflush(stdout);
    pid_t pid = child_fork((struct child_setup){.death_signal = SIGKILL});
    if (pid == 0)
        handle_signals(SIG_DFL);

    s->child = pid < 0 ? 0 : pid;
    s->child_status = EXIT_FAILURE;
    return pid == 0;
}

/* Sleeps for one interval, relays the logs, and reaps the processes that have ended. As process 1,
 * the supervisor also inherits the parentless processes of its container. */
static void pause_briefly(struct supervisor *s)
{
    clock_sleep_ms(POLL_MS);
    if (s->log_positions)
        log_relay_copy(s->host, s->log_positions);

    int status;
    for (pid_t pid; (pid = waitpid(-1, &status, WNOHANG)) > 0;) {
        s->check_at_ms = 0;
        if (pid != s->child)
            continue;
        s->child = 0;
        s->child_status = status;
    }
}

/* ---- the agent ---- */

/* The request also ends the turn of the previous container. */
static bool has_caught_up(const struct host *h, struct why *why)
{
    if (host_is(h, "client"))
        return true;

    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/hosts/%s/restart", h->name);
    json_auto_t *reply = host_call(h, "DELETE", path, NULL, why);
    return reply != NULL;
}

/* Asks once for the host's turn to stop. Returns true if the host may stop, with or without it. */
static bool take_turn(const struct host *h, struct pod *pod, struct why *why)
{
    /* No successor would end the turn, so all other hosts would wait in vain. */
    if (pod && pod_is_uninstalled(pod))
        return true;

    char path[2 * NAME_MAX_BYTES];
    snprintf(path, sizeof path, "/v1/hosts/%s/restart", h->name);
    bool force = clock_now_ms() >= shared->stop_ms + FORCE_AFTER_MS;
    json_t *body = json_pack("{sb si}", "force", force, "life_seconds", TURN_LIFE_S);
    json_auto_t *reply = host_call(h, "POST", path, body, why);
    if (reply)
        return true;

    /* A removed host has no turn. Without a leader, only the pause of the volumes is at stake. */
    struct why ignored;
    if (host_check_not_removed(h, &ignored) < 0)
        return true;
    json_auto_t *catalog = force ? host_call(h, "GET", "/v1/catalog", NULL, &ignored) : NULL;
    return force && !json_text(catalog, "leader")[0];
}

/* Tells the supervisor through the shared memory when the host has caught up, and when it may stop.
 * With a pod, it also keeps the objects in Kubernetes up to date. */
static _Noreturn void run_agent(const struct host *h, struct pod *pod)
{
    struct reminder waiting = {0}, failure = {0};
    struct why why;
    if (pod && pod_open(pod, &why) < 0)
        _exit(EXIT_FAILURE);

    for (uint64_t maintain_at_ms = 0; !shared->has_turn; clock_sleep_ms(POLL_MS)) {
        unsigned n_starts = shared->n_starts;
        bool must_wait = false;
        if (shared->stop_ms) {
            shared->has_turn = take_turn(h, pod, &why);
            must_wait = !shared->has_turn;
        } else if (n_starts != shared->caught_up_at) {
            must_wait = !has_caught_up(h, &why);
            shared->caught_up_at = must_wait ? shared->caught_up_at : n_starts;
        }

        if (must_wait) {
            remind(&waiting, LOG_INFO, shared->stop_ms ? "waiting to stop" : "not ready", &why);
            clock_sleep_ms(RETRY_MS);
        }

        if (!pod || shared->has_turn || clock_now_ms() < maintain_at_ms)
            continue;
        if (pod_maintain(pod, h, &why) < 0)
            remind(&failure, LOG_WARNING, "cannot update the objects in Kubernetes", &why);
        maintain_at_ms = clock_now_ms() + MAINTAIN_MS;
    }
    _exit(EXIT_SUCCESS);
}

/* ---- before the daemons run ---- */

bool run_is_active(const struct host *h)
{
    FILE_FD fd = open(host_path(h, LOCK_FILE).s, O_RDONLY | O_CLOEXEC);
    return fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) < 0;
}

/* The pid files of another container mean nothing here, so only a lock shows that it still runs. */
static int await_lock(const struct host *h, struct why *why)
{
    if (host_make_dir(h->dir, 0755, why) < 0)
        return -1;
    int fd = open(host_path(h, LOCK_FILE).s, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return why_set(why, "cannot create %s/" LOCK_FILE ": %s", h->dir, strerror(errno));

    struct reminder waiting = {0};
    for (; !shared->stop_ms && flock(fd, LOCK_EX | LOCK_NB) < 0; clock_sleep_ms(POLL_MS)) {
        if (errno != EWOULDBLOCK)
            return why_set(why, "cannot lock %s/" LOCK_FILE ": %s", h->dir, strerror(errno));
        why_set(why, "another qbd cluster run still uses %s", h->dir);
        remind(&waiting, LOG_INFO, "waiting", why);
    }
    return 0;
}

/* The daemons of an earlier container would look like those of a stranger. */
static int check_without_lock(struct pod *p, struct host *h, struct new_disks *disks,
                              struct why *why)
{
    if (run_is_active(h))
        return why_set(why, "another qbd cluster run still uses %s", h->dir);
    return pod_check(p, h, disks, why);
}

typedef int admission_fn(struct pod *p, struct host *h, struct new_disks *disks, struct why *why);

/* Repeats the step until it succeeds or a signal asks for the stop. Each attempt runs in a
 * child, because it may hang or take the host's lock. Its reason returns through shared memory. */
static void await_admission(struct supervisor *s, admission_fn *step)
{
    struct why *why = map_shared(sizeof *why);
    struct reminder waiting = {0};
    while (!shared->stop_ms) {
        why_set(why, "a process has failed");
        if (start_child(s)) {
            struct pod *pod = s->options->pod;
            bool is_admitted =
                pod_open(pod, why) == 0 && step(pod, s->host, s->options->disks, why) == 0;
            fflush(stdout);
            _exit(is_admitted ? EXIT_SUCCESS : EXIT_FAILURE);
        }

        while (s->child && !shared->stop_ms)
            pause_briefly(s);
        if (s->child || s->child_status == 0)
            break;

        remind(&waiting, LOG_INFO, "waiting", why);
        for (unsigned waited_ms = 0; waited_ms < RETRY_MS; waited_ms += POLL_MS)
            pause_briefly(s);
    }
}

/* The check runs in a child that is never awaited, because it may hang with the drive. */
static void explain_empty_directory(const struct supervisor *s)
{
    struct pod *pod = s->options->pod;
    struct why ignored;
    if (host_is(s->host, "client") || child_fork((struct child_setup){0}) != 0)
        return;

    if (pod_open(pod, &ignored) == 0)
        pod_explain_empty_directory(pod, s->options->disks);
    _exit(EXIT_SUCCESS);
}

static int prepare(struct host *h, struct why *why)
{
    if (host_load(h, why) < 0)
        return -1;
    if (h->systemd)
        return why_set(why, "systemd runs the daemons of %s; join with --no-systemd", h->name);

    FILE_FD lock = host_take_lock(h, why);
    if (lock < 0 || credentials_repair(h, why) < 0)
        return -1;

    /* The daemons do not need that key, so they start even on a full system disk. */
    if (operator_key_prepare(h, why) < 0)
        log_warning("%s has no operator key: %s", h->name, why->text);
    h->launch.timeout_ms = START_WAIT_MS;
    return 0;
}

/* ---- supervising ---- */

/* The delay doubles while a daemon keeps ending soon after its start. */
static bool is_restart_due(struct supervisor *s, const char *name)
{
    json_t *last = json_object_get(s->restarts, name);
    uint64_t now_ms = clock_now_ms(), delay_ms = json_count(last, "delay_ms");
    uint64_t age_ms = now_ms - json_count(last, "started_ms");
    if (age_ms < delay_ms)
        return false;

    bool has_run_long = !last || age_ms > 2 * RESTART_DELAY_MAX_MS;
    delay_ms = has_run_long ? POLL_MS : min_u64(2 * delay_ms, RESTART_DELAY_MAX_MS);
    json_object_set_new(
        s->restarts, name,
        json_pack("{sI sI}", "started_ms", (json_int_t)now_ms, "delay_ms", (json_int_t)delay_ms));
    return true;
}

/* Starts a daemon that does not run, unless its restart must wait. */
static int keep_running(void *user, const struct node_config *c, struct why *why)
{
    struct supervisor *s = user;
    struct process p;
    if (service_find_process(s->host, &c->node, &p, why) == 0 && p.state != PROCESS_GONE)
        return 0;
    s->has_all_daemons = false;

    /* A command in this container may have stopped the daemon on purpose, and has the lock then. */
    FILE_FD lock = host_take_lock(s->host, why);
    bool exists = access(host_path(s->host, "nodes/%s", c->node.name).s, F_OK) == 0;
    if (lock < 0 || !exists || !is_restart_due(s, c->node.name))
        return 0;

    log_info("starting %s", c->node.name);
    if (service_start_node(s->host, &c->node, why) < 0)
        log_warning("%s", why->text);
    shared->n_starts++;
    return 0;
}

static void set_ready(struct supervisor *s, bool is_ready)
{
    const char *path = s->options->ready_file;
    if (is_ready && !s->is_ready)
        log_info("%s is ready", s->host->name);
    s->is_ready = is_ready;

    if (path && is_ready)
        close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644));
    else if (path)
        unlink(path);
}

static bool may_stop(const struct supervisor *s)
{
    if (!shared->stop_ms)
        return false;
    if (shared->has_turn || host_is(s->host, "client"))
        return true;
    if (clock_now_ms() < shared->stop_ms + TURN_WAIT_MS)
        return false;

    log_warning("stopping without a turn after %u s, so volumes may pause", TURN_WAIT_MS / 1000);
    return true;
}

static void check_daemons(struct supervisor *s, struct reminder *failure)
{
    if (s->has_all_daemons && clock_now_ms() < s->check_at_ms)
        return;
    s->check_at_ms = clock_now_ms() + CHECK_MS;

    struct why why;
    s->has_all_daemons = true;
    if (service_each(s->host, keep_running, s, &why) < 0) {
        s->has_all_daemons = false;
        remind(failure, LOG_ERROR, "cannot supervise all daemons", &why);
    }
}

/* Keeps the daemons and the agent running until the host may stop. The host is ready if all daemons
 * run, and the agent has seen it catch up since the last start of a daemon. */
static void supervise(struct supervisor *s)
{
    struct pod *pod = s->options->pod;
    struct reminder failure = {0};
    shared->n_starts++; /* The admission may have started all daemons. */

    for (; !may_stop(s); pause_briefly(s)) {
        check_daemons(s, &failure);
        set_ready(s, s->has_all_daemons && shared->caught_up_at == shared->n_starts);

        if (!s->child && !shared->has_turn && start_child(s))
            run_agent(s->host, pod && pod->is_storage ? pod : NULL);
    }
}

/* ---- stopping ---- */

struct stop {
    const struct host *host;
    bool stops_replicas, has_failed;
};

static int stop_daemon(void *user, const struct node_config *c, struct why *why)
{
    struct stop *stop = user;
    if ((c->node.role == ROLE_REPLICA) == stop->stops_replicas)
        stop->has_failed |= service_stop_node(stop->host, &c->node, false, why) < 0;
    return 0;
}

static bool stop_daemons(const struct host *h, bool stops_replicas, struct why *why)
{
    struct stop stop = {.host = h, .stops_replicas = stops_replicas};
    return service_each(h, stop_daemon, &stop, why) == 0 && !stop.has_failed;
}

/* A replica on a hung drive cannot be killed, and keeps its container from ending. The front end
 * serves the node's volumes until that is known, and a new pod then takes over. */
static int stop_host(const struct host *h, struct pod *pod, struct why *why)
{
    bool have_replicas_ended = stop_daemons(h, true, why);
    if (!have_replicas_ended && pod && pod->is_storage) {
        log_warning("%s; this pod makes way for its successor", why->text);
        struct why cause;
        if (pod_open(pod, &cause) < 0 || pod_abandon(pod, &cause) < 0)
            log_error("delete this pod with --force, because that has failed: %s", cause.text);
    }

    device_service_shrink_queues(h->dir, SHRINK_WITHOUT_CLOSER);
    return stop_daemons(h, false, why) && have_replicas_ended ? 0 : -1;
}

int run_host(struct host *h, const struct run_options *o, struct why *why)
{
    struct supervisor s = {.host = h, .options = o};
    shared = map_shared(sizeof *shared);
    handle_signals(on_signal);
    signal(SIGPIPE, SIG_IGN);
    set_ready(&s, false);

    /* A directory that the pod refuses keeps its logs, and gets no lock. */
    if (o->pod)
        await_admission(&s, check_without_lock);
    if (shared->stop_ms)
        return 0;
    if (await_lock(h, why) < 0)
        return -1;
    json_auto_t *log_positions = log_relay_open(h), *restarts = json_object();
    s.log_positions = log_positions;
    s.restarts = restarts;

    if (o->pod)
        await_admission(&s, pod_admit);
    if (shared->stop_ms)
        return 0;
    if (prepare(h, why) < 0)
        return -1;
    if (o->pod)
        explain_empty_directory(&s);

    supervise(&s);
    set_ready(&s, false);
    log_info("stopping the daemons of %s", h->name);

    int err = stop_host(h, o->pod, why);
    log_relay_copy(h, log_positions);
    return err;
}
