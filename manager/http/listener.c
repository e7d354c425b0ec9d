/* SPDX-License-Identifier: Apache-2.0 */
/* See listener.h. */
#include "manager/http/listener.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/io/error.h"
#include "base/log/log.h"

#define PAUSE_US 100000
#define PAUSES_PER_WARNING 600u

/* Returns 0, or -errno if another attempt would probably fail too. */
static int accept_one(struct http_listener *l)
{
    struct sockaddr_storage peer;
    socklen_t len = sizeof peer;
    int fd = accept4(l->listen_fd, (struct sockaddr *)&peer, &len, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (fd < 0)
        return errno == EAGAIN || errno == EINTR || errno == ECONNABORTED ? 0 : -errno;

    MHD_add_connection(l->daemon, fd, (struct sockaddr *)&peer, len); /* It always takes fd. */
    return 0;
}

static void *run(void *user)
{
    struct http_listener *l = user;
    struct pollfd fds[] = {{l->stop_fd, POLLIN, 0}, {l->listen_fd, POLLIN, 0}};

    /* The loop ends when stop_fd becomes readable. */
    for (unsigned n_pauses = 0; poll(fds, ARRAY_LEN(fds), -1) < 0 || !fds[0].revents;) {
        int err = accept_one(l);
        if (err == 0)
            continue;

        if (n_pauses++ % PAUSES_PER_WARNING == 0)
            log_warning("the API cannot accept connections, so its clients wait: %s",
                        error_text(err));
        usleep(PAUSE_US);
    }
    return NULL;
}

int http_listener_start(struct http_listener *l, struct MHD_Daemon *daemon, int listen_fd)
{
    *l = (struct http_listener){.daemon = daemon, .listen_fd = listen_fd};
    if (fcntl(listen_fd, F_SETFL, O_NONBLOCK) < 0)
        return -errno;
    l->stop_fd = eventfd(0, EFD_CLOEXEC);
    if (l->stop_fd < 0)
        return -errno;

    int err = pthread_create(&l->thread, NULL, run, l);
    if (err)
        close(l->stop_fd);
    return -err;
}

void http_listener_stop(struct http_listener *l)
{
    eventfd_write(l->stop_fd, 1);
    pthread_join(l->thread, NULL);
    close(l->stop_fd);
    close(l->listen_fd);
}
