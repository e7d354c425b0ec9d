/* SPDX-License-Identifier: Apache-2.0 */
/* See service.h. The process that renews the certificate is treated as a node with ROLE_TOOL. */
#include "tools/host/setup/service.h"

#include <errno.h>
#include <poll.h>
#include <pwd.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/daemon/daemon.h"
#include "base/process/shell.h"
#include "base/uring/uring.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "tools/lib/common/program.h"
#include "tools/device/device_service.h"
#include "tools/host/setup/drive_link.h"
#include "tools/host/setup/drive_mount.h"
#include "tools/host/setup/operator_key.h"
#include "tools/host/setup/release.h"

#define STOP_WAIT_MS 60000u
#define READY_POLL_MS 50
#define ARGUMENTS_MAX 64
#define ENV_PROGRAM "/usr/bin/env"

/* In the order of stopping: a process stops while the daemons that it uses still run. */
static const struct program {
    enum node_role role;
    const char *name, *options_variable;
} programs[] = {
    {ROLE_TOOL, "qbd", NULL},
    {ROLE_MANAGER, "qbd-manager", "QBD_MANAGER_OPTIONS"},
    {ROLE_FRONTEND, "qbd-nbdserver", "QBD_NBDSERVER_OPTIONS"},
    {ROLE_REPLICA, "qbd-replica", "QBD_REPLICA_OPTIONS"},
};

static const struct program *program_of(const struct node *n)
{
    size_t i = 0;
    while (i + 1 < ARRAY_LEN(programs) && programs[i].role != n->role)
        i++;
    return &programs[i];
}

int service_run(const struct host *h, const char *what, const char *const *argv, struct why *why)
{
    struct host_path log = host_path(h, "logs/setup.log");
    struct process_start s = {
        .log = log.s, .discard_stdout = true, .hides_s3 = true, .argv = argv, .dies_with_us = true};
    off_t log_start = process_prepare_log(log.s);
    int status = 0;

    pid_t pid = host_make_dir(host_path(h, "logs").s, 0750, why) < 0 ? -1 : process_start(&s, why);
    if (pid < 0)
        return -1;

    if (!child_wait(pid, CHILD_NO_TIMEOUT, &status) || status != 0)
        return process_explain_exit(what, status, log.s, log_start, why);
    process_print_warnings(log.s, log_start);
    return 0;
}

/* ---- with systemd ---- */

static int control_unit(const struct host *h, const char *verb, const char *unit, struct why *why)
{
    if (service_run(h, "systemctl", (const char *[]){ENV_PROGRAM, "systemctl", verb, unit, NULL},
                    why) < 0)
        return why_append(why, "see %s", shell_command("journalctl -u %s", unit).s);
    return 0;
}

static int systemctl(const struct host *h, const char *verb, const struct node *n, struct why *why)
{
    char unit[2 * NAME_MAX_BYTES] = "qbd-renew.service";
    if (n->role != ROLE_TOOL)
        snprintf(unit, sizeof unit, "%s@%s.service", program_of(n)->name, n->name);
    return control_unit(h, verb, unit, why);
}

static _Noreturn void try_io_uring(const char *user, struct why *shared)
{
    struct reactor *r;
    const char *cause;
    /* Until qbd is installed, another user without privileges stands in for the daemons' user. */
    if (user[0] && !getpwnam(user))
        user = "nobody";

    /* A failure to change the user is left to the daemon, which explains it. */
    bool has_user = geteuid() != 0 || !getpwnam(user) || daemon_become(user, NULL) == 0;
    if (has_user &&
        uring_reactor_new(&(struct uring_options){.arena_limit_bytes = 64u << 20}, &r, &cause) < 0)
        why_set(shared, "%s", cause);
    _exit(0);
}

/* Root may use io_uring where other users may not, so a child tries it as the daemons' user. */
static int check_io_uring_as(const char *user, struct why *why)
{
    int status = 0;
    struct why *shared =
        mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (shared == MAP_FAILED)
        must_fail();

    pid_t pid = child_fork((struct child_setup){0});
    if (pid == 0)
        try_io_uring(user, shared);

    if (pid < 0)
        why_set(shared, "cannot create a process: %s", strerror(errno));
    else if (child_wait(pid, CHILD_NO_TIMEOUT, &status) && WTERMSIG(status) == SIGSYS)
        why_set(shared, "io_uring is forbidden by a seccomp filter: allow io_uring_setup, "
                        "io_uring_enter and io_uring_register");

    int err = shared->text[0] ? why_set(why, "%s", shared->text) : 0;
    munmap(shared, sizeof *shared);
    return err && user[0] ? why_append(why, "the daemons run as the user %s", user) : err;
}

int service_check_io_uring(const struct host *h, struct why *why)
{
    if (check_io_uring_as(h->user, why) < 0)
        return -1;
    bool has_manager_user = !host_is(h, "client") && strcmp(h->manager_user, h->user) != 0;
    return has_manager_user ? check_io_uring_as(h->manager_user, why) : 0;
}

int service_check_units(struct why *why)
{
    struct why output;
    if (program_run((const char *[]){"systemctl", "cat", "qbd-renew.service", NULL}, &output) == 0)
        return 0;
    return why_set(why, "systemd does not find the units of qbd (%.200s)", output.text);
}

static int check_systemd(const struct host *h, struct why *why)
{
    if (strcmp(h->dir, HOST_DIR_DEFAULT) != 0)
        return why_set(why, "the systemd units use " HOST_DIR_DEFAULT
                            "; for another --root, add --no-systemd");
    if (access("/run/systemd/system", F_OK) < 0)
        return why_set(
            why,
            "systemd does not run on this host; add --no-systemd to start the daemons directly");
    if (geteuid() != 0)
        return why_set(why, "only root can enable the systemd units; run the command with sudo");
    if (service_check_units(why) < 0)
        return why_append(why, SERVICE_INSTALL_ADVICE);
    return 0;
}

static int create_users(const struct host *h, struct why *why)
{
    if (getpwnam(h->user) && getpwnam(h->manager_user))
        return 0;
    return service_run(h, "systemd-sysusers",
                       (const char *[]){ENV_PROGRAM, "systemd-sysusers", "qbd.conf", NULL}, why);
}

int service_prepare(const struct host *h, struct why *why)
{
    char path[PATH_MAX];
    for (size_t i = 0; i < ARRAY_LEN(programs); i++) {
        bool is_needed = programs[i].role == ROLE_FRONTEND || !host_is(h, "client");
        const char *bin_dir = programs[i].role == ROLE_TOOL ? NULL : h->launch.bin_dir;
        if (is_needed && program_find(bin_dir, programs[i].name, path, why) < 0)
            return -1;
    }

    if ((h->systemd && check_systemd(h, why) < 0) || service_check_io_uring(h, why) < 0)
        return -1;
    return h->systemd ? create_users(h, why) : 0;
}

int service_allow_data(const struct host *h, const struct node_config *c, struct why *why)
{
    char dir[256], install[256] = "";
    struct drive_mount m;
    if (!h->systemd)
        return 0;

    snprintf(dir, sizeof dir, "/etc/systemd/system/qbd-replica@%s.service.d", c->node.name);
    if (host_make_dir(dir, 0755, why) < 0)
        return -1;

    /* The device's unit wants the replica. Its name is the path of the link, with "-" for each
     * slash and an escape for each hyphen. */
    if (drive_mount_find(c->data, &m)) {
        char *end = stpcpy(install, "\n[Install]\nWantedBy=dev-disk-by\\x2d");
        end = stpcpy(end, m.has_link ? "qbd-" : "uuid-");
        for (const char *u = m.uuid; *u; u++)
            end = stpcpy(end, *u == '-' ? "\\x2d" : (char[]){*u, '\0'});
        stpcpy(end, ".device\n");
    }

    int err =
        file_replace(dir, "data.conf", 0644,
                     "[Unit]\nRequiresMountsFor=\"%s\"\n\n[Service]\nReadWritePaths=\"%s\"\n%s",
                     c->data, c->data, install);
    return err ? why_set(why, "cannot write %s/data.conf: %s", dir, strerror(-err)) : 0;
}

/* ---- without systemd ---- */

/* Returns a socket on which the next child reports that it is ready, as it would to systemd. */
static int open_notify_socket(struct why *why)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    socklen_t len = sizeof address;
    int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);

    /* With an empty address, the kernel chooses an abstract one. */
    if (fd >= 0 && bind(fd, (struct sockaddr *)&address, sizeof address.sun_family) == 0 &&
        getsockname(fd, (struct sockaddr *)&address, &len) == 0) {
        address.sun_path[0] = '@';
        if (setenv("NOTIFY_SOCKET", address.sun_path, 1) == 0)
            return fd;
    }

    why_set(why, "cannot create a socket: %s", strerror(errno));
    if (fd >= 0)
        close(fd);
    return -1;
}

/* Starts a daemon with its log and its pid file, and waits until it reports that it is ready. */
static int spawn(const struct host *h, const struct node *n, const char *const *argv,
                 struct why *why)
{
    const char *name = n->name;
    struct host_path log = host_path(h, "logs/%s.log", name),
                     pid_file = host_path(h, "run/%s.pid", name);
    struct process_start s = {
        .log = log.s, .pid_file = pid_file.s, .hides_s3 = n->role != ROLE_MANAGER, .argv = argv};
    if (host_make_dir(host_path(h, "logs").s, 0750, why) < 0 ||
        host_make_dir(host_path(h, "run").s, 0755, why) < 0)
        return -1;

    struct pollfd ready = {.fd = open_notify_socket(why), .events = POLLIN};
    if (ready.fd < 0)
        return -1;

    off_t log_start = process_prepare_log(log.s);
    pid_t pid = process_start(&s, why);
    unsetenv("NOTIFY_SOCKET");

    int status, err = pid < 0 ? -1 : 0;
    uint64_t until_ms = h->launch.timeout_ms ? clock_now_ms() + h->launch.timeout_ms : UINT64_MAX;
    while (!err && poll(&ready, 1, READY_POLL_MS) <= 0) {
        if (child_wait(pid, 0, &status)) {
            err = process_explain_exit(name, status, log.s, log_start, why);
        } else if (clock_now_ms() > until_ms) {
            why_set(why, "%s was started, but did not become ready within %u s", name,
                    h->launch.timeout_ms / 1000);
            err = process_quote_error(log.s, log_start, why);
        }
    }

    close(ready.fd);
    return err;
}

static struct host_path socket_dir(const struct host *h)
{
    return strcmp(h->dir, HOST_DIR_DEFAULT) == 0 ? (struct host_path){HOST_DEFAULT_SOCKETS}
                                                 : host_path(h, "run/volumes");
}

static int start_process(const struct host *h, const struct node *n, struct why *why)
{
    const struct program *p = program_of(n);
    char path[PATH_MAX], options[PATH_MAX], *rest;
    struct host_path state = host_path(h, "nodes/%s", n->name);
    if (program_find(h->launch.bin_dir, p->name, path, why) < 0)
        return -1;

    if (n->role == ROLE_TOOL)
        return spawn(h, n,
                     (const char *[]){path, "cluster", "renew", "--watch", "--root", h->dir, NULL},
                     why);

    const char *argv[ARGUMENTS_MAX + 1] = {path, "--state", state.s, "--user",
                                           n->role == ROLE_MANAGER ? h->manager_user : h->user};
    unsigned argc = h->user[0] ? 5 : 3; /* Without a user, the last two words are dropped. */
    if (h->launch.no_polling && n->role != ROLE_MANAGER)
        argv[argc++] = "--no-polling";
    if (h->launch.log_level) {
        argv[argc++] = "--log-level";
        argv[argc++] = h->launch.log_level;
    }

    const char *variable = getenv(p->options_variable);
    TEXT_SET(options, variable ? variable : "");
    for (char *word = strtok_r(options, " ", &rest); word; word = strtok_r(NULL, " ", &rest)) {
        if (argc == ARGUMENTS_MAX)
            return why_set(why, "%s has too many words", p->options_variable);
        argv[argc++] = word;
    }

    argv[argc] = NULL;
    return spawn(h, n, argv, why);
}

int service_find_process(const struct host *h, const struct node *n, struct process *ret,
                         struct why *why)
{
    *ret = process_find(host_path(h, "run/%s.pid", n->name).s);
    return ret->error ? why_set(why,
                                "cannot determine whether %s is running, because %s/run/%s.pid or "
                                "/proc cannot be read: %s",
                                n->name, h->dir, n->name, strerror(ret->error))
                      : 0;
}

/* Tries SIGTERM and then SIGKILL. SIGCONT lets a suspended process handle the signal. */
static int stop_process(const struct host *h, const struct process *p, const char *name,
                        struct why *why)
{
    static const int signals[] = {SIGTERM, SIGKILL};
    for (size_t i = 0; i < ARRAY_LEN(signals); i++) {
        int err = process_signal(p, signals[i]);
        if (!err)
            err = process_signal(p, SIGCONT);
        if (err && err != -ESRCH)
            return why_set(why, "cannot stop %s: %s", name, strerror(-err));

        if (process_wait_gone(p, STOP_WAIT_MS))
            return signals[i] == SIGKILL && h->local
                       ? why_set(why, "%s did not stop within %u s and was killed", name,
                                 STOP_WAIT_MS / 1000)
                       : 0;
    }
    return why_set(why, "%s (process %d) does not end; check its disk", name, (int)p->pid);
}

/* ---- both ---- */

bool service_is_running(const struct host *h, const struct node *n)
{
    struct process p;
    struct why ignored;
    if (h->systemd)
        return systemctl(h, "is-active", n, &ignored) == 0;
    return service_find_process(h, n, &p, &ignored) == 0 && p.state != PROCESS_GONE;
}

int service_start_node(const struct host *h, const struct node *n, struct why *why)
{
    struct process p;
    if (n->role == ROLE_FRONTEND && host_make_daemon_dir(h, socket_dir(h).s, 0755, why) < 0)
        return -1;

    if (h->systemd)
        return systemctl(h, "enable", n, why) < 0 ? -1 : systemctl(h, "start", n, why);

    if (service_find_process(h, n, &p, why) < 0)
        return -1;
    return p.state == PROCESS_GONE ? start_process(h, n, why) : 0;
}

int service_stop_node(const struct host *h, const struct node *n, bool for_good, struct why *why)
{
    struct process p;
    if (h->systemd)
        return for_good && systemctl(h, "disable", n, why) < 0 ? -1 : systemctl(h, "stop", n, why);

    if (service_find_process(h, n, &p, why) < 0)
        return -1;
    return p.state == PROCESS_GONE ? 0 : stop_process(h, &p, n->name, why);
}

int service_restart_node(const struct host *h, const struct node *n, struct why *why)
{
    if (h->systemd)
        return systemctl(h, "restart", n, why);
    return service_stop_node(h, n, false, why) < 0 ? -1 : service_start_node(h, n, why);
}

int service_restart_devices(const struct host *h, struct why *why)
{
    if (h->systemd && (control_unit(h, "try-restart", DEVICE_SERVICE_UNIT, why) < 0 ||
                       control_unit(h, "try-restart", "qbd-attach@*.service", why) < 0))
        return -1;
    return device_service_await_all(h->dir, true, why);
}

/* One pass over all processes of the host, which starts them, stops them, or calls `fn`. */
struct pass {
    const struct host *host;
    struct book *book;
    enum node_role role;
    bool start, failed;
    bool learns_removals; /* A start asks the leader before it releases the disks. */
    host_node_fn *fn;     /* If it is set, it takes the place of starting and stopping. */
    void *user;
    json_t *down; /* It takes the disks that do not start. */
};

static void complete_rule(const struct node_config *c, const struct drive_mount *m)
{
    struct why why;
    if (m->has_link && drive_link_complete(m->uuid, &why) < 0)
        fprintf(stderr, "warning: %s will not be mounted if the name of its drive changes: %s\n",
                c->node.name, why.text);
}

/* Such a mount never works again, not even after its drive has returned. */
static bool is_dead(const struct drive_mount *m)
{
    struct why ignored;
    enum mount_state state = drive_mount_examine(m, &ignored);
    return state == MOUNT_VANISHED || state == MOUNT_FAILED;
}

/* An idle replica may still run on a dead mount. */
static int drop_dead_mount(const struct host *h, const struct node_config *c,
                           const struct drive_mount *m, struct why *why)
{
    if (service_stop_node(h, &c->node, false, why) < 0 || drive_mount_drop(m, why) < 0)
        return -1;
    printf("Unmounted %s, because the drive of %s had vanished or failed.\n", m->dir, c->node.name);
    return 0;
}

static int mount_and_start(const struct host *h, const struct node_config *c, struct why *why)
{
    struct drive_mount m;
    struct why cause;
    if (!drive_mount_find(c->data, &m))
        return service_start_node(h, &c->node, why);

    complete_rule(c, &m);
    if (is_dead(&m) && drop_dead_mount(h, c, &m, why) < 0)
        return -1;

    if (drive_mount_start(&m, &cause) < 0) {
        /* An enabled unit starts when the drive appears. */
        if (h->systemd && systemctl(h, "enable", &c->node, why) < 0)
            return -1;
        return why_set(why, "cannot start %s: %s", c->node.name, cause.text);
    }
    return service_start_node(h, &c->node, why);
}

/* Starts a daemon. A replica that does not start is no failure, and is noted in p->down. */
static int start_or_note(const struct pass *p, const struct node_config *c, struct why *why)
{
    struct why cause;
    if (c->node.role != ROLE_REPLICA)
        return mount_and_start(p->host, c, why);
    if (mount_and_start(p->host, c, &cause) < 0)
        json_object_set_new(p->down, c->node.name, json_lossy_string(cause.text));
    return 0;
}

/* Handles a daemon if it has the role that the pass is at. It notes a failure in p->failed and
 * returns 0, so that the other daemons are still started or stopped. */
static int visit(void *user, const struct node_config *c, struct why *why)
{
    struct pass *p = user;
    if (c->node.role != p->role)
        return 0;
    bool removed = c->node.address[0] && host_node_has_left(p->book, &c->node);

    if (p->fn)
        p->failed = p->failed || (!removed && p->fn(p->user, c, why) < 0);
    else if (removed)
        p->failed |= service_stop_node(p->host, &c->node, true, why) < 0;
    else if (p->start)
        p->failed |= start_or_note(p, c, why) < 0;
    else
        p->failed |= service_stop_node(p->host, &c->node, false, why) < 0;
    return 0;
}

/* An erasure needs the leader and takes time, so it comes after the start of all daemons. A stop
 * leaves the drive mounted for it, unless the host will never start again. */
static int release_if_removed(void *user, const struct node_config *c, struct why *why)
{
    const struct pass *p = user;
    if (c->node.role != ROLE_REPLICA || !host_node_has_left(p->book, &c->node))
        return 0;

    if (book_host_is_removed(p->book, p->host->name))
        release_disk_of_removed_host(p->host, p->book, c);
    else if (p->start)
        release_disk(p->host, p->book, c);
    return 0;
}

static int stop_if_removed(void *user, const struct node_config *c, struct why *why)
{
    const struct pass *p = user;
    bool is_removed = c->node.role == ROLE_REPLICA && host_node_has_left(p->book, &c->node);
    return is_removed ? service_stop_node(p->host, &c->node, true, why) : 0;
}

/* Only a running daemon saves the address book, so a host that was stopped has an old one, and has
 * just started the replicas of the disks that were removed meanwhile. */
static int catch_up(struct pass *p, struct why *why)
{
    release_learn_removals(p->host, p->book);
    book_free(p->book);
    p->book = host_book(p->host);
    return host_each_node(p->host, stop_if_removed, p, why);
}

/* Visits the daemons role by role, in the order of stopping, or in reverse for a start. */
static int visit_all(struct pass p, struct why *why)
{
    const struct node_config renewer = {.node = {.role = ROLE_TOOL, .name = HOST_RENEWER}};
    p.book = host_book(p.host);

    for (size_t i = 0; i < ARRAY_LEN(programs); i++) {
        p.role = programs[p.start ? ARRAY_LEN(programs) - 1 - i : i].role;
        if (visit(&p, &renewer, why) < 0 || host_each_node(p.host, visit, &p, why) < 0)
            p.failed = true;
    }

    if (p.learns_removals && catch_up(&p, why) < 0)
        p.failed = true;
    if (!p.fn && host_each_node(p.host, release_if_removed, &p, why) < 0)
        p.failed = true;

    book_free(p.book);
    return p.failed ? -1 : 0;
}

int service_each(const struct host *h, host_node_fn *fn, void *user, struct why *why)
{
    return visit_all((struct pass){.host = h, .fn = fn, .user = user}, why);
}

struct running {
    const struct host *host;
    bool has_daemon;
};

static int note_daemon(void *user, const struct node_config *c, struct why *why)
{
    struct running *r = user;
    struct process p;
    r->has_daemon |=
        service_find_process(r->host, &c->node, &p, why) == 0 && p.state != PROCESS_GONE;
    return 0;
}

void service_await_removals(const struct host *h)
{
    struct why ignored; /* The daemons must also start while no manager answers. */
    struct running r = {h, h->systemd};
    /* Only a running daemon saves the address book. */
    if (!host_is(h, "client") && host_each_node(h, note_daemon, &r, &ignored) == 0 && r.has_daemon)
        host_refresh_book(h, &ignored);
}

static int start_all(struct pass p, struct why *why)
{
    const struct host *h = p.host;

    /* The daemons do not need that key, so they start even on a full system disk. */
    if (operator_key_prepare(h, why) < 0)
        printf("Warning: %s has no operator key: %s\n", h->name, why->text);
    int err = visit_all(p, why);
    return device_service_await_all(h->dir, false, why) < 0 ? -1 : err;
}

int service_start_all(const struct host *h, json_t *down, struct why *why)
{
    return start_all((struct pass){.host = h, .start = true, .down = down}, why);
}

int service_start_and_catch_up(const struct host *h, json_t *down, struct why *why)
{
    return start_all((struct pass){.host = h, .start = true, .learns_removals = true, .down = down},
                     why);
}

/* After qbd cluster stop, the operator may have mounted a drive read-only for a rescue. */
static bool is_started_by_systemd(const struct host *h)
{
    struct why ignored;
    const char *const argv[] = {"systemctl", "--quiet", "is-active", "qbd-renew.service", NULL};
    return h->systemd && program_run(argv, &ignored) == 0;
}

static int tend_drive(void *user, const struct node_config *c, struct why *why)
{
    const struct pass *pass = user;
    struct drive_mount m;
    if (!drive_mount_find(c->data, &m))
        return 0;

    complete_rule(c, &m);
    return is_started_by_systemd(pass->host) && is_dead(&m) ? start_or_note(pass, c, why) : 0;
}

int service_tend_drives(const struct host *h, json_t *down, struct why *why)
{
    return service_each(h, tend_drive, &(struct pass){.host = h, .down = down}, why);
}

static int require_drive_fault(void *down, const struct node_config *c, struct why *why)
{
    const char *cause = json_text_or(down, c->node.name, NULL);
    if (!cause)
        return 0;

    struct drive_mount m;
    if (drive_mount_find(c->data, &m) && drive_mount_examine(&m, why) != MOUNT_USABLE)
        return 0;

    struct drive_probe probe;
    drive_probe_await(&probe, c->data);
    return probe.finding ? 0 : why_set(why, "%s", cause);
}

int service_require_drive_faults(const struct host *h, json_t *down, struct why *why)
{
    return service_each(h, require_drive_fault, down, why);
}

void service_warn_of_disks(json_t *down)
{
    const char *name;
    json_t *cause;
    json_object_foreach(down, name, cause)
        fprintf(stderr, "warning: the disk %s stays down: %s\n", name, json_string_value(cause));
}

int service_stop_all(const struct host *h, struct why *why)
{
    return visit_all((struct pass){.host = h}, why);
}
