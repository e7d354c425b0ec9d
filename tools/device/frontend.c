/* SPDX-License-Identifier: Apache-2.0 */
/* See frontend.h. nbdserver/attachments.c is the other side. */
#include "tools/device/frontend.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/io/error.h"
#include "base/util/file.h"
#include "base/util/json.h"
#include "base/util/text.h"
#include "tools/device/driver/closer.h"

int frontend_find(const struct cluster_handle *c, struct host_frontend *ret, struct why *why)
{
    struct node_config config;
    struct stat st;
    bool found = false;
    FILE_WALK w = file_walk("%s/nodes", c->host_dir);
    while (!found && file_walk_next(&w))
        found = node_config_load(w.path, &config, why) == 0 && config.sockets[0] &&
                stat(w.path, &st) == 0;
    if (!found)
        return why_set(
            why, "%s/nodes has no front end that serves attachments; run qbd cluster join again",
            c->host_dir);

    *ret =
        (struct host_frontend){.user = st.st_uid,
                               .group = st.st_gid,
                               .start_command = c->local ? "qbd local start" : "qbd cluster start"};
    TEXT_SET(ret->name, config.node.name);
    TEXT_SET(ret->sockets, config.sockets);
    ret->short_fd = node_short_path(ret->sockets, ret->short_dir);
    return 0;
}

bool frontend_share_directory(const struct host_frontend *f, int fd)
{
    struct stat st;
    if (fstat(fd, &st) < 0)
        return false;

    /* A directory that is already readable is not changed, because its file system may be
     * read-only. */
    if (st.st_uid == f->user || (st.st_gid == f->group && (st.st_mode & 0777) == 0750))
        return true;
    return fchown(fd, st.st_uid, f->group) == 0 && fchmod(fd, 0750) == 0;
}

struct socket_path frontend_path(const struct host_frontend *f, const char *socket)
{
    struct socket_path p;
    snprintf(p.s, sizeof p.s, "%s/%s", f->sockets, socket);
    return p;
}

void frontend_address(const struct host_frontend *f, const char *socket,
                      char ret[ADDRESS_MAX_BYTES])
{
    if (snprintf(ret, ADDRESS_MAX_BYTES, "unix:%s/%s", f->short_dir, socket) >= ADDRESS_MAX_BYTES)
        ret[0] = '\0';
}

/* Returns a connection on which the reply will arrive, or -1 with errno. */
static int send_request(const struct host_frontend *f, const char *request, unsigned timeout_ms)
{
    struct timeval timeout = {.tv_sec = timeout_ms / 1000, .tv_usec = timeout_ms % 1000 * 1000 + 1};
    struct socket_path path;
    snprintf(path.s, sizeof path.s, "%s/" NODE_CONTROL_SOCKET, f->short_dir);

    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return fd;

    bool has_timeouts = setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout) == 0 &&
                        setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout) == 0;
    if (has_timeouts && file_connect(fd, path.s) >= 0 &&
        send(fd, request, strlen(request), MSG_NOSIGNAL) >= 0)
        return fd;

    int cause = errno;
    close(fd);
    errno = cause;
    return -1;
}

/* Returns true when the reply begins, or false with errno set. A signal with a handler interrupts
 * the wait. Unlike recv() with a timeout, poll() continues after the process was suspended. */
static bool await_reply(int fd, unsigned timeout_ms)
{
    int n = poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, (int)timeout_ms);
    if (n == 0)
        errno = EAGAIN;
    return n > 0;
}

/* Returns the reply, or NULL with errno set. */
static json_t *receive_reply(int fd, unsigned timeout_ms)
{
    if (!await_reply(fd, timeout_ms))
        return NULL;

    char text[2 * WHY_MAX];
    ssize_t n = recv(fd, text, sizeof text, MSG_WAITALL);
    if (n < 0)
        return NULL;
    json_t *reply = json_loadb(text, (size_t)n, 0, NULL);
    errno = n ? EBADMSG : ECONNRESET;
    return reply;
}

int frontend_sync(const struct host_frontend *f, const char *record, unsigned timeout_ms,
                  struct socket_state *state, struct why *why)
{
    FILE_FD fd = send_request(f, record, timeout_ms);
    json_auto_t *reply = fd < 0 ? NULL : receive_reply(fd, timeout_ms);
    int cause = errno == EAGAIN ? ETIMEDOUT : errno;
    *state = (struct socket_state){.is_down = !reply && (cause == ENOENT || cause == ECONNREFUSED),
                                   .has_answered = reply != NULL,
                                   .has_timed_out = !reply && cause == ETIMEDOUT,
                                   .is_open = json_is_true(json_object_get(reply, "open")),
                                   .waits = json_is_true(json_object_get(reply, "waits")),
                                   .was_refused = json_is_true(json_object_get(reply, "refused")),
                                   .has_unlent = json_is_true(json_object_get(reply, "unlent")),
                                   .refusal = (enum nbd_refusal)json_number_or(reply, "refusal", 0),
                                   .absent_pid = (int)json_number_or(reply, "absent_pid", 0),
                                   .clients = (unsigned)json_number_or(reply, "clients", 0)};
    state->unproven = (unsigned)json_number_or(reply, "unproven", 0);
    state->knows_marks = json_object_get(reply, "has_place") != NULL;
    state->has_place = json_flag(reply, "has_place");
    state->is_copy = json_flag(reply, "copy");
    state->is_first = json_flag(reply, "is_first");
    state->candidates = (unsigned)json_number_or(reply, "candidates", 0);

    if (state->is_down)
        return why_set(why,
                       "this host's front end %s does not listen in %s; run %s, or see its log if "
                       "it already runs",
                       f->name, f->sockets, f->start_command);
    if (!reply)
        return why_set(why, "cannot reach this host's front end %s in %s: %s; %s", f->name,
                       f->sockets, error_text(-cause),
                       cause == EACCES ? "run the command as root" : "see its log");

    const char *error = json_text_or(reply, "error", "");
    return error[0] ? why_set(why, "this host's front end %s reports: %s", f->name, error) : 0;
}

/* ---- closers ---- */

static int receive_descriptor(int socket)
{
    int fd;
    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof fd)];
    struct msghdr m = {.msg_iov = &(struct iovec){&(char){0}, 1},
                       .msg_iovlen = 1,
                       .msg_control = control,
                       .msg_controllen = sizeof control};

    if (!await_reply(socket, FRONTEND_SYNC_MS) || recvmsg(socket, &m, MSG_CMSG_CLOEXEC) < 0)
        return -errno;

    const struct cmsghdr *h = CMSG_FIRSTHDR(&m);
    if (!h || h->cmsg_type != SCM_RIGHTS || h->cmsg_len != CMSG_LEN(sizeof fd))
        return m.msg_flags & MSG_CTRUNC ? -EPERM : -ENOENT; /* A security module may withhold it. */
    memcpy(&fd, CMSG_DATA(h), sizeof fd);
    return fd;
}

int frontend_start_closer(const struct host_frontend *f, const char *request, uint32_t index)
{
    FILE_FD notice = send_request(f, request, FRONTEND_SYNC_MS);
    FILE_FD fd = notice < 0 ? -errno : receive_descriptor(notice);
    return fd < 0 ? fd : closer_start(fd, notice, index);
}
