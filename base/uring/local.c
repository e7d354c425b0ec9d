/* SPDX-License-Identifier: Apache-2.0 */
/* Sockets for "local:" addresses (docs/internals/tls.md#the-local-socket).
 *
 * They are in the abstract namespace of unix(7), which has no permissions. Any user can take a free
 * name or connect to one, so both ends check the other's user. The connecting end also takes a
 * random name. No other socket can have that name meanwhile, so it identifies the connection. */
#include "base/uring/uring_internal.h"

#include <fcntl.h>
#include <sys/socket.h>
#include <unistd.h>

#define ID_BIT (UINT64_C(1) << 63) /* It keeps each id above 1. */
#define ID_ADDRESS_BYTES (offsetof(struct sockaddr_un, sun_path) + 1 + sizeof(uint64_t))

static bool has_same_user(int fd)
{
    struct ucred peer;
    socklen_t len = sizeof peer;
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0 && peer.uid == geteuid();
}

static int connect_as(int fd, uint64_t id, const struct addresses *to)
{
    struct sockaddr_un own = {.sun_family = AF_UNIX};
    memcpy(own.sun_path + 1, &id, sizeof id);

    /* The ring needs a blocking socket afterward. */
    if (bind(fd, (struct sockaddr *)&own, ID_ADDRESS_BYTES) < 0 ||
        connect(fd, &to->a[0].sa, to->len[0]) < 0 || fcntl(fd, F_SETFL, 0) < 0)
        return -errno;
    return has_same_user(fd) ? 0 : -EACCES;
}

int local_socket_connect(struct reactor *r, const struct addresses *to, uint64_t *ret_id)
{
    uint64_t id;
    io_random(r, &id, sizeof id);
    id |= ID_BIT;

    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0)
        return -errno;

    int err = connect_as(fd, id, to);
    if (err < 0) {
        close(fd);
        return err;
    }

    *ret_id = id;
    return fd;
}

bool local_socket_admits(int fd, uint64_t *ret_id)
{
    struct sockaddr_un peer = {0};
    socklen_t len = sizeof peer;

    if (!has_same_user(fd) || getpeername(fd, (struct sockaddr *)&peer, &len) < 0)
        return false;

    /* The name must be abstract. The name of a file proves nothing, because two directories can
     * have the same name in them. */
    if (len != ID_ADDRESS_BYTES || peer.sun_path[0] != 0)
        return false;

    memcpy(ret_id, peer.sun_path + 1, sizeof *ret_id);
    return *ret_id & ID_BIT;
}
