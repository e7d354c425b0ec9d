/* SPDX-License-Identifier: Apache-2.0 */
/* See netlink.h. libmnl parses and builds the messages. */
#include "tools/device/driver/netlink.h"

#include <errno.h>
#include <libmnl/libmnl.h>
#include <linux/blkpg.h>
#include <linux/genetlink.h>
#include <linux/nbd-netlink.h>
#include <linux/sockios.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <unistd.h>

#include "tools/lib/common/program.h"

/* From linux/nbd.h, whose other names clash with those of base/proto/nbd.h. */
#define NBD_CFLAG_DISCONNECT_ON_CLOSE (1u << 1)

#define PARTITIONS_MAX 256 /* The limit of the kernel. */
#define DRAINED_LIMIT_S 3u
#define RECEIVER_MS 30000u /* A kernel thread begins to read a new socket within this time. */

/* A buffer for one netlink message. */
struct message {
    _Alignas(struct nlmsghdr) char b[8192];
};

/* ---- calls ---- */

static struct nlmsghdr *begin(struct nbd_driver *d, struct message *m, uint16_t type,
                              uint8_t command, uint8_t version)
{
    struct nlmsghdr *h = mnl_nlmsg_put_header(m->b);
    h->nlmsg_type = type;
    h->nlmsg_flags = NLM_F_REQUEST | NLM_F_ACK;
    h->nlmsg_seq = ++d->sequence;

    struct genlmsghdr *g = mnl_nlmsg_put_extra_header(h, sizeof *g);
    g->cmd = command;
    g->version = version;
    return h;
}

/*
 * Sends a request and passes the replies to on_answer, which may be NULL, until the kernel reports
 * the result. Returns 0 or -errno.
 */
static int call(struct nbd_driver *d, const struct nlmsghdr *h, mnl_cb_t on_answer, void *user)
{
    struct message m;
    if (mnl_socket_sendto(d->calls, h, h->nlmsg_len) < 0)
        return -errno;

    for (;;) {
        ssize_t n = mnl_socket_recvfrom(d->calls, m.b, sizeof m.b);
        if (n < 0 && errno == EINTR)
            continue; /* The reply still arrives. */
        if (n < 0)
            return -errno;

        int rc = mnl_cb_run(m.b, (size_t)n, d->sequence, mnl_socket_get_portid(d->calls), on_answer,
                            user);
        if (rc < 0)
            return -errno;
        if (rc == MNL_CB_STOP)
            return 0;
    }
}

/* ---- the family ---- */

static int on_family(const struct nlmsghdr *h, void *user)
{
    struct nbd_driver *d = user;
    const struct nlattr *a;
    mnl_attr_for_each(a, h, sizeof(struct genlmsghdr))
    {
        if (mnl_attr_get_type(a) == CTRL_ATTR_FAMILY_ID && mnl_attr_validate(a, MNL_TYPE_U16) == 0)
            d->family = mnl_attr_get_u16(a);
    }
    return MNL_CB_OK;
}

static int find_family(struct nbd_driver *d)
{
    struct message m;
    struct nlmsghdr *h = begin(d, &m, GENL_ID_CTRL, CTRL_CMD_GETFAMILY, 1);
    mnl_attr_put_strz(h, CTRL_ATTR_FAMILY_NAME, NBD_GENL_FAMILY_NAME);
    int rc = call(d, h, on_family, d);
    return rc == 0 && d->family == 0 ? -ENOENT : rc;
}

int nbd_driver_open(struct nbd_driver *d, struct why *why)
{
    *d = (struct nbd_driver){.calls = mnl_socket_open2(NETLINK_GENERIC, SOCK_CLOEXEC)};
    int rc =
        !d->calls || mnl_socket_bind(d->calls, 0, MNL_SOCKET_AUTOPID) < 0 ? -errno : find_family(d);
    if (rc == 0)
        return 0;

    nbd_driver_close(d);
    if (rc == -ENOENT)
        why_set(why, "the kernel's nbd driver is not loaded; run modprobe nbd, or install a kernel "
                     "that has the module");
    else
        why_set(why, "cannot communicate with the kernel's nbd driver: %s", strerror(-rc));
    return rc;
}

void nbd_driver_close(struct nbd_driver *d)
{
    if (d->calls)
        mnl_socket_close(d->calls);
}

/* ---- devices ---- */

static struct nlmsghdr *begin_device(struct nbd_driver *d, struct message *m, uint8_t command,
                                     uint32_t index)
{
    struct nlmsghdr *h = begin(d, m, d->family, command, NBD_GENL_VERSION);
    mnl_attr_put_u32(h, NBD_ATTR_INDEX, index);
    return h;
}

/* NBD_ATTR_TIMEOUT is left out. Its default is 0, and sending it would reset queue/io_timeout. */
static void put_socket(struct nlmsghdr *h, const struct nbd_setup *s, int fd)
{
    if (!s->is_adopted)
        mnl_attr_put_u64(h, NBD_ATTR_DEAD_CONN_TIMEOUT, s->socket_timeout_s);
    mnl_attr_put_strz(h, NBD_ATTR_BACKEND_IDENTIFIER, s->backend);
    struct nlattr *sockets = mnl_attr_nest_start(h, NBD_ATTR_SOCKETS);
    struct nlattr *item = mnl_attr_nest_start(h, NBD_SOCK_ITEM);
    mnl_attr_put_u32(h, NBD_SOCK_FD, (uint32_t)fd);
    mnl_attr_nest_end(h, item);
    mnl_attr_nest_end(h, sockets);
}

static void put_limits(struct nlmsghdr *h, const struct nbd_setup *s, uint64_t request_s,
                       uint64_t socket_s)
{
    mnl_attr_put_u64(h, NBD_ATTR_TIMEOUT, request_s);
    mnl_attr_put_u64(h, NBD_ATTR_DEAD_CONN_TIMEOUT, socket_s);
    mnl_attr_put_strz(h, NBD_ATTR_BACKEND_IDENTIFIER, s->backend);
}

/* The driver has no command for that. It creates the device before it checks the sockets of a
 * connection, and keeps it when it finds none. */
void nbd_driver_create(struct nbd_driver *d, uint32_t index)
{
    struct message m;
    char path[64];
    snprintf(path, sizeof path, "/sys/block/nbd%u", (unsigned)index);
    if (access(path, F_OK) == 0)
        return;

    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_CONNECT, index);
    mnl_attr_put_u64(h, NBD_ATTR_SIZE_BYTES, 0);
    mnl_attr_nest_end(h, mnl_attr_nest_start(h, NBD_ATTR_SOCKETS));
    call(d, h, NULL, NULL);
}

int nbd_driver_connect(struct nbd_driver *d, const struct nbd_setup *s, int fd)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_CONNECT, s->index);
    mnl_attr_put_u64(h, NBD_ATTR_SIZE_BYTES, s->size_bytes);
    mnl_attr_put_u64(h, NBD_ATTR_BLOCK_SIZE_BYTES, s->block_bytes);
    mnl_attr_put_u64(h, NBD_ATTR_SERVER_FLAGS, s->flags);
    put_socket(h, s, fd);
    return call(d, h, NULL, NULL);
}

int nbd_driver_offer(struct nbd_driver *d, const struct nbd_setup *s, int fd)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_RECONFIGURE, s->index);
    put_socket(h, s, fd);
    return call(d, h, NULL, NULL);
}

int nbd_driver_set_limits(struct nbd_driver *d, const struct nbd_setup *s)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_RECONFIGURE, s->index);
    put_limits(h, s, 0, s->socket_timeout_s);
    return call(d, h, NULL, NULL);
}

/* The driver starts a thread for each socket, which would read the next socket if it began late. */
static void await_receiver(int other_end)
{
    uint64_t until_ms = clock_now_ms() + RECEIVER_MS;
    for (int unread;
         ioctl(other_end, SIOCOUTQ, &unread) == 0 && unread && clock_now_ms() < until_ms;)
        clock_sleep_ms(1);
}

/*
 * When its timer fires, the driver repeats a request if the device has had another socket since. It
 * therefore gets a socket that is shut down, so that no request can be sent in part.
 *
 * The driver closes a socket that it ignores. That socket has an unread byte, so the other end then
 * has the error ECONNRESET.
 */
bool nbd_driver_park_requests(struct nbd_driver *d, const struct nbd_setup *s)
{
    int ends[2], error = 0;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return false;

    bool is_offered = write(ends[0], "", 1) == 1 && shutdown(ends[0], SHUT_RDWR) == 0 &&
                      nbd_driver_offer(d, s, ends[1]) == 0;
    close(ends[1]);
    getsockopt(ends[0], SOL_SOCKET, SO_ERROR, &error, &(socklen_t){sizeof error});

    await_receiver(ends[0]);
    close(ends[0]);
    return is_offered && error == 0;
}

/*
 * Three messages set time limits, resize, and remove the limits. They are sent in one system call,
 * so that no signal can separate them. A limit that expires disables the device, and only a new
 * socket enables it again. The second message therefore has one, which is already closed.
 */
int nbd_driver_resize_drained(struct nbd_driver *d, const struct nbd_setup *s)
{
    struct message m[3];
    struct nlmsghdr *h[ARRAY_LEN(m)];
    struct iovec parts[ARRAY_LEN(m)];
    int ends[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) < 0)
        return -errno;
    close(ends[1]);

    for (size_t i = 0; i < ARRAY_LEN(m); i++)
        h[i] = begin_device(d, &m[i], NBD_CMD_RECONFIGURE, s->index);
    put_limits(h[0], s, DRAINED_LIMIT_S, DRAINED_LIMIT_S);
    mnl_attr_put_u64(h[1], NBD_ATTR_SIZE_BYTES, s->size_bytes);
    put_socket(h[1], s, ends[0]);
    put_limits(h[2], s, 0, s->socket_timeout_s);

    for (size_t i = 0; i < ARRAY_LEN(m); i++)
        parts[i] = (struct iovec){h[i], h[i]->nlmsg_len};
    int rc = writev(mnl_socket_get_fd(d->calls), parts, ARRAY_LEN(parts)) < 0 ? -errno : 0;
    close(ends[0]);
    return rc;
}

int nbd_driver_disconnect(struct nbd_driver *d, uint32_t index)
{
    struct message m;
    return call(d, begin_device(d, &m, NBD_CMD_DISCONNECT, index), NULL, NULL);
}

/* Begins a request that changes nothing so far. */
static struct nlmsghdr *begin_change(struct nbd_driver *d, struct message *m, uint32_t index)
{
    char backend[NBD_BACKEND_BYTES];
    struct nlmsghdr *h = begin_device(d, m, NBD_CMD_RECONFIGURE, index);
    nbd_device_backend(index, backend);
    if (backend[0])
        mnl_attr_put_strz(h, NBD_ATTR_BACKEND_IDENTIFIER, backend);
    return h;
}

int nbd_driver_void(struct nbd_driver *d, uint32_t index)
{
    struct message m;
    struct nlmsghdr *h = begin_change(d, &m, index);
    mnl_attr_put_u64(h, NBD_ATTR_SIZE_BYTES, 0);
    return call(d, h, NULL, NULL);
}

static int set_client_flags(struct nbd_driver *d, uint32_t index, const char *backend,
                            uint64_t flags)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_RECONFIGURE, index);
    mnl_attr_put_strz(h, NBD_ATTR_BACKEND_IDENTIFIER, backend);
    mnl_attr_put_u64(h, NBD_ATTR_CLIENT_FLAGS, flags);
    return call(d, h, NULL, NULL);
}

/* The driver counts the openers under the lock that each open takes, so it misses none. */
int nbd_driver_disconnect_unused(struct nbd_driver *d, uint32_t index, int fd)
{
    char before[NBD_BACKEND_BYTES], after[NBD_BACKEND_BYTES];
    sigset_t all, previous;
    nbd_device_backend(index, before);

    /* A flag that stayed would disconnect the device when its last user closes it. */
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, &previous);
    int rc = set_client_flags(d, index, before, NBD_CFLAG_DISCONNECT_ON_CLOSE);
    program_close(fd);
    if (rc == 0 && nbd_device_is_attached(index))
        rc = set_client_flags(d, index, before, 0);
    pthread_sigmask(SIG_SETMASK, &previous, NULL);

    /* The device is gone, or its number already belongs to another volume. */
    nbd_device_backend(index, after);
    if (!nbd_device_is_attached(index) || strcmp(before, after) != 0)
        return 0;
    return rc == 0 || rc == -EINVAL ? -EBUSY : rc; /* A disabled device gives -EINVAL. */
}

bool nbd_driver_is_disabled(struct nbd_driver *d, uint32_t index)
{
    struct message m;
    return nbd_device_is_void(index) || call(d, begin_change(d, &m, index), NULL, NULL) == -EINVAL;
}

/* ---- sysfs ---- */

struct file_walk nbd_device_walk(void)
{
    return file_walk("/sys/block");
}

bool nbd_device_next(struct file_walk *w, uint32_t *ret_index)
{
    struct why ignored;
    while (file_walk_next(w))
        if (nbd_device_parse(w->name, ret_index, &ignored) == 0)
            return true;
    return false;
}

/*
 * Does not use NBD_CMD_STATUS, which also reports a device that is merely open. udev opens devices
 * from time to time.
 */
bool nbd_device_is_attached(uint32_t index)
{
    char path[64];
    snprintf(path, sizeof path, "/sys/block/nbd%u/pid", (unsigned)index);
    return access(path, F_OK) == 0;
}

pid_t nbd_device_pid(uint32_t index)
{
    char pid[16];
    file_read_text(pid, sizeof pid, "/sys/block/nbd%u/pid", (unsigned)index);
    return (pid_t)strtol(pid, NULL, 10);
}

/* Each connection has a hardware queue. */
bool nbd_device_has_several_connections(uint32_t index)
{
    char path[64];
    snprintf(path, sizeof path, "/sys/block/nbd%u/mq/1", (unsigned)index);
    return access(path, F_OK) == 0;
}

bool nbd_device_is_void(uint32_t index)
{
    return nbd_device_is_attached(index) && nbd_device_size_bytes(index) == 0;
}

uint64_t nbd_device_size_bytes(uint32_t index)
{
    char sectors[32];
    file_read_text(sectors, sizeof sectors, "/sys/block/nbd%u/size", (unsigned)index);
    return strtoull(sectors, NULL, 10) * 512;
}

/*
 * The kernel's Documentation/block/stat.rst defines the fields. Each group has requests, merges,
 * sectors and milliseconds. Reads begin at field 0, writes at 4 and discards at 11. Field 8 is the
 * number of requests in flight.
 */
struct nbd_work nbd_device_work(uint32_t index)
{
    char text[512], *at = text;
    unsigned long long v[15];
    file_read_text(text, sizeof text, "/sys/block/nbd%u/stat", (unsigned)index);
    for (unsigned i = 0; i < ARRAY_LEN(v); i++)
        v[i] = strtoull(at, &at, 10);
    return (struct nbd_work){.requests = v[0] + v[4] + v[11], .under_way = v[8]};
}

void nbd_device_remove_partitions(int fd)
{
    for (struct blkpg_partition p = {.pno = 1}; p.pno < PARTITIONS_MAX; p.pno++)
        ioctl(fd, BLKPG, &(struct blkpg_ioctl_arg){BLKPG_DEL_PARTITION, 0, sizeof p, &p});
}

void nbd_device_announce(uint32_t index, bool as_new_disk)
{
    char path[64];
    snprintf(path, sizeof path, "/sys/block/nbd%u/uevent", (unsigned)index);
    FILE *f = fopen(path, "we");
    if (!f)
        return;
    fputs(as_new_disk ? "add" : "change", f);
    fclose(f);
}

void nbd_device_backend(uint32_t index, char ret[NBD_BACKEND_BYTES])
{
    file_read_text(ret, NBD_BACKEND_BYTES, "/sys/block/nbd%u/backend", (unsigned)index);
}

int nbd_device_parse(const char *device, uint32_t *ret_index, struct why *why)
{
    const char *name = strncmp(device, "/dev/", 5) == 0 ? device + 5 : device;
    const char *number = strncmp(name, "nbd", 3) == 0 ? name + 3 : "";
    size_t n = strlen(number);

    if (n == 0 || n > 6 || strspn(number, "0123456789") != n) {
        why_set(why, "%s is not an NBD device; specify a device such as /dev/nbd0", device);
        return -EINVAL;
    }
    *ret_index = (uint32_t)strtoul(number, NULL, 10);
    return 0;
}
