/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See attachments.h. A thread serves the control socket and reads the records, so that the event
 * loop waits for neither. It passes one request at a time to the loop.
 *
 * Invariants:
 * - Only root, the daemon's user and the owner in the record can ever connect to a socket.
 * - A record that cannot be read leaves its socket as it is.
 * - The loop changes the list of sockets only while the thread waits for it, so both may read it.
 */
#include "nbdserver/attachments.h"

#include <dirent.h>
#include <endian.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <linux/posix_acl.h>
#include <linux/posix_acl_xattr.h>
#include <poll.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <time.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/uring/uring.h"
#include "base/util/file.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "base/util/thread.h"
#include "base/util/why.h"
#include "nbdserver/lender.h"
#include "nbdserver/processes.h"
#include "nbdserver/service/sockets.h"

#define PRIVATE_UMASK 0177
#define REQUEST_TIMEOUT_S 2
#define ACCEPT_RETRY_US 100000u
#define WATCH_MS 1000
#define UNIX_PREFIX "unix:"

/* The part of an attachment's file that concerns the front end. */
struct record {
    char file[NAME_MAX_BYTES];
    char address[ADDRESS_MAX_BYTES]; /* "" if the attachment has no socket. */
    char export[EXPORT_NAME_MAX_BYTES];
    uid_t owner;
    bool is_shared, is_guest;
};

struct open_socket {
    struct list link;
    struct record record;
    struct attachment_socket *socket;
};

/* A request of the control thread to the event loop. */
struct request {
    struct record record;
    bool is_readable, lacks_socket_file, drops_clients, drops_device, borrows;
    struct socket_proof device; /* Its mark is 0 unless a device of nbd-client is meant. */
    /* The results. `why` is set if the socket is not as the record describes it. */
    bool is_open;
    struct socket_device place;
    uint32_t n_candidates; /* The connections of the process that has attached that device. */
    struct socket_status status;
    struct why why;
};

struct attachments {
    struct service *service;
    struct processes *processes;
    struct lender *lender;
    const char *socket_dir;
    char record_dir[PATH_MAX], short_dir[PATH_MAX];
    int control, wakeup;
    int short_fd; /* The descriptor that short_dir names, or -1. */
    struct list sockets;
    _Atomic bool is_stopping;
    struct request *_Atomic request; /* The loop owns it until it posts `answered`. */
    sem_t answered;
};

static bool format_address(const struct attachments *a, const char *name,
                           char ret[ADDRESS_MAX_BYTES])
{
    return snprintf(ret, ADDRESS_MAX_BYTES, UNIX_PREFIX "%s/%s", a->short_dir, name) <
           ADDRESS_MAX_BYTES;
}

static const char *path_of(const char *address)
{
    return address + strlen(UNIX_PREFIX);
}

/* ---- records ---- */

static bool is_record(const char *file)
{
    return fnmatch("*.json", file, FNM_PATHNAME) == 0;
}

/* A command that cannot write a record leaves its change in the record's fallback, which it marks
 * as "unsaved". Such a fallback takes precedence. */
static int load_record(const struct attachments *a, const char *file, json_t **ret, struct why *why)
{
    char fallbacks[PATH_MAX + sizeof NODE_RECORD_FALLBACKS];
    json_t *fallback = NULL;
    snprintf(fallbacks, sizeof fallbacks, "%s/" NODE_RECORD_FALLBACKS, a->socket_dir);

    if (node_json_load(fallbacks, file, &fallback, why) == 0 &&
        json_object_get(fallback, "unsaved")) {
        *ret = fallback;
        return 0;
    }

    json_decref(fallback);
    return node_json_load(a->record_dir, file, ret, why);
}

/* Fills *req from a record's file. A missing file reads as an attachment without a socket. */
static void read_record(const struct attachments *a, const char *file, struct request *req)
{
    struct record *r = &req->record;
    struct why why;
    json_t *json = NULL;

    *req = (struct request){0};
    TEXT_SET(r->file, file);

    int err = load_record(a, file, &json, &why);
    const char *name = json_text_or(json, "socket", "");
    TEXT_SET(r->export, json_text_or(json, "export", ""));
    r->owner = (uid_t)json_number_or(json, "owner", 0);
    r->is_shared = json_is_true(json_object_get(json, "shared"));
    r->is_guest = json_is_true(json_object_get(json, "guest"));

    /* The socket's name must not lead out of the directory. */
    if (err && err != -ENOENT)
        why_set(&req->why, "%s", why.text);
    else if (name[0] && (strchr(name, '/') || !format_address(a, name, r->address)))
        why_set(&req->why, "%s/%s is not a valid path for a socket", a->socket_dir, name);
    else
        req->is_readable = true;

    req->lacks_socket_file =
        req->is_readable && name[0] && access(path_of(r->address), F_OK) < 0 && errno == ENOENT;
    json_decref(json);
}

/* ---- sockets ---- */

/* An unprivileged process cannot give a file away, but it can add a user to the file's ACL. */
static int admit_user(const char *path, uid_t user)
{
    uint16_t read_write = htole16(ACL_READ | ACL_WRITE);
    struct {
        struct posix_acl_xattr_header header;
        struct posix_acl_xattr_entry entry[5];
    } acl = {{htole32(POSIX_ACL_XATTR_VERSION)},
             {{htole16(ACL_USER_OBJ), read_write, 0},
              {htole16(ACL_USER), read_write, htole32(user)},
              {htole16(ACL_GROUP_OBJ), 0, 0},
              {htole16(ACL_MASK), read_write, 0},
              {htole16(ACL_OTHER), 0, 0}}};

    if (user == 0 || user == geteuid())
        return 0;
    return lsetxattr(path, "system.posix_acl_access", &acl, sizeof acl, 0) < 0 ? -errno : 0;
}

/* Creates the socket's file, and also the socket if *socket is NULL. Returns 0 or -1. */
static int listen_privately(struct attachments *a, const struct record *r,
                            struct attachment_socket **socket, struct why *why)
{
    struct export_name name;
    if (export_name_parse((const uint8_t *)r->export, strlen(r->export), &name) || !name.group)
        return why_set(why, "%s/%s is damaged; detach the volume, and attach it again",
                       a->record_dir, r->file);

    /* The socket must be private from its creation on, so a later chmod() would not do. */
    mode_t mask = umask(PRIVATE_UMASK);
    int err = *socket ? attachment_socket_listen(*socket, r->address)
                      : attachment_socket_open(a->service, r->address, &name, socket);
    umask(mask);
    if (err)
        return why_set(why, "cannot listen on %s: %s", r->address, error_text_listen(err));

    err = admit_user(path_of(r->address), r->owner);
    if (err)
        return why_set(why,
                       "cannot give user %u access to %s: %s; its file system must support ACLs",
                       (unsigned)r->owner, path_of(r->address), error_text(err));
    return 0;
}

/* Returns NULL with the reason in `why`. */
static struct open_socket *open_socket(struct attachments *a, const struct record *r,
                                       struct why *why)
{
    struct attachment_socket *socket = NULL;
    if (listen_privately(a, r, &socket, why) < 0) {
        if (socket)
            attachment_socket_close(socket);
        return NULL;
    }

    attachment_socket_guard(socket, processes_users(a->processes), !r->is_shared);
    attachment_socket_observe_devices(socket, lender_observer(a->lender));
    if (r->is_guest)
        attachment_socket_wait_for_space(socket);

    struct open_socket *entry = must_calloc(1, sizeof *entry);
    *entry = (struct open_socket){.record = *r, .socket = socket};
    list_push_back(&a->sockets, &entry->link);
    return entry;
}

static bool has_same_settings(const struct record *a, const struct record *b)
{
    return a->owner == b->owner && a->is_shared == b->is_shared && a->is_guest == b->is_guest &&
           strcmp(a->export, b->export) == 0;
}

/* Closes the sockets that the record replaces: its earlier one, and another one at its address. */
static void close_outdated(struct attachments *a, const struct record *r)
{
    list_for_each_safe(n, &a->sockets) {
        struct open_socket *entry = container_of(n, struct open_socket, link);
        bool same_file = strcmp(entry->record.file, r->file) == 0,
             same_address = strcmp(entry->record.address, r->address) == 0;
        if (!same_file && !same_address)
            continue;
        if (same_file && same_address && has_same_settings(&entry->record, r))
            continue;

        /* A record without a socket means a detach, which fences the socket's processes (C20). */
        if (!r->address[0])
            attachment_socket_fence(entry->socket);
        attachment_socket_close(entry->socket);
        list_remove(&entry->link);
        free(entry);
    }
}

static struct open_socket *find_socket(struct attachments *a, const char *file)
{
    list_for_each(n, &a->sockets) {
        struct open_socket *entry = container_of(n, struct open_socket, link);
        if (strcmp(entry->record.file, file) == 0)
            return entry;
    }
    return NULL;
}

/* Replaces a socket with an equal one that has no clients. Returns NULL with the reason in
 * `why`. */
static struct open_socket *reopen_socket(struct attachments *a, struct open_socket *entry,
                                         struct why *why)
{
    struct record record = entry->record;
    attachment_socket_close(entry->socket);
    list_remove(&entry->link);
    free(entry);
    return open_socket(a, &record, why);
}

/* Limits the results to a device of nbd-client. `socket` is NULL if it is not open. */
static void ask_about_device(struct attachments *a, struct attachment_socket *socket,
                             struct request *req)
{
    const struct socket_proof *device = &req->device;
    if (socket && device->pid)
        req->n_candidates = attachment_socket_expect(socket, device);

    if (socket && req->drops_device)
        attachment_socket_drop_device(socket, device->mark);

    /* A socket may be closed because its record is lost. Only a fence then ends the place. */
    req->place = socket ? attachment_socket_device(socket, device->mark)
                        : socket_users_device(processes_users(a->processes), NULL, device->mark);
    req->status.n_clients = req->place.n_connections;
}

/* Makes the attachment's socket match the request, and reports its state. Runs in the loop. */
static void apply_request(struct attachments *a, struct request *req)
{
    /* A detach must learn whether the socket that it closes has lost its token. */
    struct open_socket *entry = find_socket(a, req->record.file);
    if (entry)
        req->status.is_copy = attachment_socket_status(entry->socket).is_copy;

    if (req->is_readable)
        close_outdated(a, &req->record);

    entry = find_socket(a, req->record.file);
    if (!entry && req->is_readable && req->record.address[0])
        entry = open_socket(a, &req->record, &req->why);
    else if (entry && req->drops_clients)
        entry = reopen_socket(a, entry, &req->why);
    else if (entry && req->lacks_socket_file)
        listen_privately(a, &entry->record, &entry->socket, &req->why);

    req->is_open = entry != NULL;
    if (entry)
        req->status = attachment_socket_status(entry->socket);
    if (req->device.mark)
        ask_about_device(a, entry ? entry->socket : NULL, req);
}

/* Returns an object whose keys are the sockets of the attachments that have only a fallback. Such a
 * socket's file is the proof that lets a command restore the lost or damaged record. */
static json_t *list_sockets_of_lost_records(const struct attachments *a)
{
    char fallbacks[PATH_MAX + sizeof NODE_RECORD_FALLBACKS];
    json_t *sockets = json_object();
    snprintf(fallbacks, sizeof fallbacks, "%s/" NODE_RECORD_FALLBACKS, a->socket_dir);

    FILE_WALK w = file_walk("%s", fallbacks);
    while (file_walk_next(&w)) {
        json_auto_t *fallback = NULL;
        json_auto_t *record = NULL;
        struct why ignored;
        if (!is_record(w.name) || node_json_load(fallbacks, w.name, &fallback, &ignored) < 0)
            continue;

        bool has_record = node_json_load(a->record_dir, w.name, &record, &ignored) == 0 &&
                          json_object_get(record, "socket");
        if (!has_record)
            json_object_set_new(sockets, json_text_or(fallback, "socket", ""), json_true());
    }
    return sockets;
}

/* A front end that was killed has left the files of its sockets behind, and their volumes may have
 * been detached since. Such a file would make a volume look attached. */
static void remove_stale_sockets(const struct attachments *a)
{
    json_auto_t *needed = list_sockets_of_lost_records(a);

    FILE_WALK w = file_walk("%s", a->socket_dir);
    while (file_walk_next(&w)) {
        char address[ADDRESS_MAX_BYTES];
        bool is_unneeded = fnmatch("*.sock", w.name, 0) == 0 && !json_object_get(needed, w.name);
        if (is_unneeded && format_address(a, w.name, address))
            uring_remove_stale_socket(path_of(address));
    }
}

/* Opens the sockets of all recorded attachments, when the front end starts. */
static void open_recorded(struct attachments *a)
{
    struct request req;
    DIR *dir = opendir(a->record_dir);
    if (!dir) {
        if (errno != ENOENT)
            log_error("cannot read %s: %s; run qbd attach again for each attached volume",
                      a->record_dir, error_text(-errno));
        return;
    }

    for (const struct dirent *e; (e = readdir(dir));) {
        if (!is_record(e->d_name))
            continue;
        read_record(a, e->d_name, &req);
        apply_request(a, &req);
        if (req.why.text[0])
            log_error("an attached volume has no socket: %s; see qbd attach --list", req.why.text);
    }
    closedir(dir);
}

/* ---- the control socket ---- */

static void on_request(void *arg)
{
    struct attachments *a = arg;
    struct request *req = a->request;
    if (a->is_stopping)
        why_set(&req->why, "it is stopping");
    else
        apply_request(a, req);
    sem_post(&a->answered);
}

static void pass_to_loop(struct attachments *a, struct request *req)
{
    a->request = req;
    (void)eventfd_write(a->wakeup, 1); /* A single increment cannot overflow the counter. */
    while (sem_wait(&a->answered) < 0)
        ;
    a->request = NULL;
}

/* A request is a record's file name, with an optional prefix or suffix (base/daemon/node_dir.h). */
static bool parse_request(const struct attachments *a, char *text, struct request *req)
{
    bool drops = strncmp(text, NODE_CONTROL_DROP, strlen(NODE_CONTROL_DROP)) == 0;
    bool borrows = strstr(text, NODE_CONTROL_LEND) != NULL;
    bool drops_device = strstr(text, NODE_CONTROL_DROP_DEVICE) != NULL;
    const char *file = strsep(&text, NODE_CONTROL_PEEK);

    if (!is_record(file))
        return false;

    /* `text` is left only after the suffix of a peek. A peek reads no record, so the socket
     * stays. */
    if (text) {
        *req = (struct request){.borrows = borrows, .drops_device = drops_device};
        struct socket_proof *d = &req->device;
        TEXT_SET(req->record.file, file);
        sscanf(text, "%*s %" SCNx64 " %" SCNd64 " %" SCNu64 " %" SCNu64, &d->mark, &d->pid,
               &d->offset, &d->length);
    } else {
        read_record(a, drops ? file + strlen(NODE_CONTROL_DROP) : file, req);
        req->drops_clients = drops;
    }
    return true;
}

/* Serves one connection to the control socket. */
static void answer(struct attachments *a, int fd)
{
    struct timeval timeout = {.tv_sec = REQUEST_TIMEOUT_S};
    char file[NODE_CONTROL_REQUEST_BYTES] = "", text[2 * WHY_MAX];
    struct request req;

    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    if (recv(fd, file, sizeof file - 1, 0) <= 0 || !parse_request(a, file, &req))
        return;

    pass_to_loop(a, &req);
    if (req.borrows) {
        lender_lend(a->lender, req.status.binding, req.device.mark, fd);
        return;
    }

    json_t *reply =
        json_pack("{sb sb sb sb si si si so}", "open", req.is_open, "unlent",
                  lender_has_unlent(a->lender, req.status.binding, req.device.mark), "waits",
                  req.status.waits, "refused", req.status.was_refused, "refusal",
                  (int)req.status.refusal, "clients", (int)req.status.n_clients, "absent_pid",
                  (int)req.status.absent_pid, "error", json_lossy_string(req.why.text));
    json_object_update_new(reply, json_pack("{si sb sb si}", "unproven", (int)req.status.n_unproven,
                                            "has_place", req.place.has_place, "is_first",
                                            req.place.has_first_connection, "candidates",
                                            (int)req.n_candidates));
    json_put_flag(reply, "copy", req.status.is_copy);

    size_t len = json_dumpb(reply, text, sizeof text, JSON_COMPACT);
    json_decref(reply);
    send(fd, text, min_u64(len, sizeof text), MSG_NOSIGNAL | MSG_DONTWAIT);
}

/* ---- the directory ---- */

static bool is_missing(const char *path)
{
    return access(path, F_OK) < 0 && errno == ENOENT;
}

/* Makes *fd refer to the file of new_fd. It keeps its number, which other threads may be using. */
static int replace_descriptor(int *fd, int new_fd)
{
    if (*fd < 0) {
        *fd = new_fd;
        return 0;
    }
    int err = dup3(new_fd, *fd, O_CLOEXEC) < 0 ? -errno : 0;
    close(new_fd);
    return err;
}

static int make_directory(const struct attachments *a)
{
    if ((mkdir(a->socket_dir, 0755) < 0 && errno != EEXIST) || chmod(a->socket_dir, 0755) < 0)
        return -errno;
    return 0;
}

/* Opens the control socket, unless it is open and still has its file. */
static int open_control_socket(struct attachments *a)
{
    char control[ADDRESS_MAX_BYTES];
    if (!format_address(a, NODE_CONTROL_SOCKET, control))
        return -ENAMETOOLONG;
    if (a->control >= 0 && !is_missing(path_of(control)))
        return 0;

    mode_t mask = umask(PRIVATE_UMASK);
    int fd = uring_listen_socket(control);
    umask(mask);
    return fd < 0 ? fd : replace_descriptor(&a->control, fd);
}

/* Creates a socket's file again if it was deleted. */
static void restore_socket(struct attachments *a, const struct record *r)
{
    struct request req;
    if (!is_missing(path_of(r->address)))
        return;

    read_record(a, r->file, &req);
    if (!req.lacks_socket_file || strcmp(req.record.address, r->address) != 0)
        return;

    /* This keeps the loop from closing the socket. Only a command does that, because the record may
     * have been lost together with the directory. */
    req.is_readable = false;
    pass_to_loop(a, &req);

    if (req.why.text[0])
        log_error("an attached volume has no socket: %s; see qbd attach --list", req.why.text);
    else
        log_warning("created the socket %s%s again, because it was deleted", a->socket_dir,
                    strrchr(r->address, '/'));
}

/* Creates the directory and its files again, as far as they are missing. Returns 0 or -errno. */
static int restore_directory(struct attachments *a)
{
    int err = is_missing(a->socket_dir) ? make_directory(a) : 0;
    if (!err && a->short_fd >= 0) {
        int fd = file_open(a->socket_dir, O_PATH | O_DIRECTORY);
        err = fd < 0 ? -errno : replace_descriptor(&a->short_fd, fd);
    }

    if (!err)
        err = processes_restore(a->processes, a->socket_dir);
    if (!err)
        err = open_control_socket(a);
    if (err)
        return err;

    list_for_each(n, &a->sockets)
        restore_socket(a, &container_of(n, struct open_socket, link)->record);
    return 0;
}

static uint64_t nanoseconds_of(struct timespec t)
{
    return (uint64_t)t.tv_sec * NS_PER_S + (uint64_t)t.tv_nsec;
}

struct directory_watch {
    uint64_t due_ns;
    uint64_t seen_ns, checked_ns; /* Change times of the directory, or 0 while it is missing. */
    int err;
};

/*
 * Restores the directory of the sockets after each change, in case files were deleted. It waits
 * until the directory has stopped changing, so that a running `rm -r` does not fail.
 */
static void watch_directory(struct attachments *a, struct directory_watch *w)
{
    struct timespec now;
    struct stat st = {0};
    clock_gettime(CLOCK_MONOTONIC, &now);
    if (a->is_stopping || nanoseconds_of(now) < w->due_ns)
        return;

    w->due_ns = nanoseconds_of(now) + WATCH_MS * NS_PER_MS;
    uint64_t changed_ns = stat(a->socket_dir, &st) == 0 ? nanoseconds_of(st.st_ctim) : 0;
    bool is_steady = changed_ns == w->seen_ns;
    bool is_checked = changed_ns && changed_ns == w->checked_ns && !w->err;
    w->seen_ns = changed_ns;
    if (!is_steady || is_checked)
        return;

    int err = restore_directory(a);
    if (err && err != w->err)
        log_error("cannot create the deleted sockets in %s again: %s; this host cannot attach "
                  "volumes until you correct that, and its front end may need a restart",
                  a->socket_dir, error_text_listen(err));

    w->err = err;
    w->checked_ns = changed_ns;
}

/* ---- starting and stopping ---- */

/* The main function of the control thread. */
static void *serve_control(void *arg)
{
    struct attachments *a = arg;
    struct directory_watch watch = {0};
    for (;;) {
        watch_directory(a, &watch);

        if (poll(&(struct pollfd){.fd = a->control, .events = POLLIN}, 1, WATCH_MS) == 0)
            continue;

        int fd = accept4(a->control, NULL, NULL, SOCK_CLOEXEC);
        if (fd < 0) {
            usleep(ACCEPT_RETRY_US);
            continue;
        }

        answer(a, fd);
        close(fd);
    }
    return NULL;
}

static int open_control(struct attachments *a)
{
    int err = make_directory(a);
    if (!err)
        err = processes_open(a->service->reactor, a->socket_dir, &a->processes);
    if (err)
        return err;

    a->short_fd = node_short_path(a->socket_dir, a->short_dir);
    err = open_control_socket(a);
    if (err)
        return err;

    a->wakeup = uring_wakeup_new(a->service->reactor, on_request, a);
    return a->wakeup < 0 ? a->wakeup : 0;
}

int attachments_start(struct service *s, const struct daemon_node *node, struct attachments **ret)
{
    struct attachments *a = must_calloc(1, sizeof *a);
    *a = (struct attachments){.service = s, .socket_dir = node->config.sockets, .control = -1};
    snprintf(a->record_dir, sizeof a->record_dir, "%s/../../attach", node->dir);
    list_init(&a->sockets);
    sem_init(&a->answered, 0, 0);

    /* The control socket comes first, so that a command can report a record that changes now. */
    int err = open_control(a);
    if (err) {
        log_error("cannot create sockets in %s: %s; this host cannot attach volumes until you "
                  "correct that and restart its front end",
                  a->socket_dir, error_text_listen(err));
        if (a->control >= 0)
            close(a->control);
        free(a);
        return err;
    }

    a->lender = lender_new();
    remove_stale_sockets(a);
    open_recorded(a);

    err = thread_start(serve_control, a);
    if (err) {
        log_error("cannot serve the control socket in %s: %s; restart this front end",
                  a->socket_dir, error_text(err));
        return err;
    }

    *ret = a;
    return 0;
}

void attachments_stop(struct attachments *a)
{
    a->is_stopping = true;
}
