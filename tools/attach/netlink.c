/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Controls the kernel's nbd devices: see tools/attach/netlink.h. libmnl parses and builds the
 * messages.
 */
#include "tools/attach/netlink.h"

#include <errno.h>
#include <libmnl/libmnl.h>
#include <linux/genetlink.h>
#include <linux/nbd-netlink.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

/*
 * A buffer for one netlink message. NBD_LINKS_MAX sockets take 16 bytes each, and the other
 * attributes are small.
 */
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

/* ---- the family and its multicast group ---- */

struct family {
    uint16_t id;
    uint32_t group;
};

static int on_group(const struct nlattr *a, void *user)
{
    struct family *f = user;
    const struct nlattr *of;
    uint32_t id = 0;
    bool ours = false;
    mnl_attr_for_each_nested(of, a)
    {
        if (mnl_attr_get_type(of) == CTRL_ATTR_MCAST_GRP_ID &&
            mnl_attr_validate(of, MNL_TYPE_U32) == 0)
            id = mnl_attr_get_u32(of);
        if (mnl_attr_get_type(of) == CTRL_ATTR_MCAST_GRP_NAME &&
            mnl_attr_validate(of, MNL_TYPE_NUL_STRING) == 0)
            ours = strcmp(mnl_attr_get_str(of), NBD_GENL_MCAST_GROUP_NAME) == 0;
    }
    if (ours)
        f->group = id;
    return MNL_CB_OK;
}

static int on_family(const struct nlmsghdr *h, void *user)
{
    struct family *f = user;
    const struct nlattr *a;
    mnl_attr_for_each(a, h, sizeof(struct genlmsghdr))
    {
        if (mnl_attr_get_type(a) == CTRL_ATTR_FAMILY_ID && mnl_attr_validate(a, MNL_TYPE_U16) == 0)
            f->id = mnl_attr_get_u16(a);
        if (mnl_attr_get_type(a) == CTRL_ATTR_MCAST_GROUPS)
            mnl_attr_parse_nested(a, on_group, f);
    }
    return MNL_CB_OK;
}

static int find_family(struct nbd_driver *d, struct family *ret)
{
    struct message m;
    struct nlmsghdr *h = begin(d, &m, GENL_ID_CTRL, CTRL_CMD_GETFAMILY, 1);
    mnl_attr_put_strz(h, CTRL_ATTR_FAMILY_NAME, NBD_GENL_FAMILY_NAME);
    int rc = call(d, h, on_family, ret);
    return rc < 0 ? rc : ret->id == 0 || ret->group == 0 ? -ENOENT : 0;
}

static int open_socket(struct mnl_socket **ret)
{
    *ret = mnl_socket_open2(NETLINK_GENERIC, SOCK_CLOEXEC);
    return !*ret || mnl_socket_bind(*ret, 0, MNL_SOCKET_AUTOPID) < 0 ? -errno : 0;
}

int nbd_driver_open(struct nbd_driver *d, struct why *why)
{
    struct family f = {0};
    *d = (struct nbd_driver){0};
    int rc = open_socket(&d->calls);
    if (rc == 0)
        rc = find_family(d, &f);
    if (rc == 0)
        rc = open_socket(&d->events);
    if (rc == 0 &&
        mnl_socket_setsockopt(d->events, NETLINK_ADD_MEMBERSHIP, &f.group, sizeof f.group) < 0)
        rc = -errno;
    d->family = f.id;
    if (rc == 0)
        return 0;
    nbd_driver_close(d);
    return rc == -ENOENT
               ? because(why, "the kernel's nbd driver is not loaded; run modprobe nbd, or install "
                              "a kernel that has the module")
               : because(why, "cannot communicate with the kernel's nbd driver: %s", strerror(-rc));
}

void nbd_driver_close(struct nbd_driver *d)
{
    if (d->calls)
        mnl_socket_close(d->calls);
    if (d->events)
        mnl_socket_close(d->events);
}

/* ---- devices ---- */

static struct nlmsghdr *begin_device(struct nbd_driver *d, struct message *m, uint8_t command,
                                     uint32_t index)
{
    struct nlmsghdr *h = begin(d, m, d->family, command, NBD_GENL_VERSION);
    mnl_attr_put_u32(h, NBD_ATTR_INDEX, index);
    return h;
}

static void put_setup(struct nlmsghdr *h, const struct nbd_setup *s, const int *fds, unsigned n)
{
    assert(s->timeout_s > 0 && n <= NBD_LINKS_MAX);
    mnl_attr_put_u64(h, NBD_ATTR_TIMEOUT, s->timeout_s);
    mnl_attr_put_u64(h, NBD_ATTR_DEAD_CONN_TIMEOUT, s->patience_s);
    mnl_attr_put_strz(h, NBD_ATTR_BACKEND_IDENTIFIER, s->backend);
    struct nlattr *sockets = mnl_attr_nest_start(h, NBD_ATTR_SOCKETS);
    for (unsigned i = 0; i < n; i++) {
        struct nlattr *item = mnl_attr_nest_start(h, NBD_SOCK_ITEM);
        mnl_attr_put_u32(h, NBD_SOCK_FD, (uint32_t)fds[i]);
        mnl_attr_nest_end(h, item);
    }
    mnl_attr_nest_end(h, sockets);
}

int nbd_driver_connect(struct nbd_driver *d, const struct nbd_setup *s, const int *fds, unsigned n)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_CONNECT, s->index);
    mnl_attr_put_u64(h, NBD_ATTR_SIZE_BYTES, s->size_bytes);
    mnl_attr_put_u64(h, NBD_ATTR_BLOCK_SIZE_BYTES, s->block_bytes);
    mnl_attr_put_u64(h, NBD_ATTR_SERVER_FLAGS, s->flags);
    put_setup(h, s, fds, n);
    return call(d, h, NULL, NULL);
}

static int reconfigure(struct nbd_driver *d, const struct nbd_setup *s, const int *fd)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_RECONFIGURE, s->index);
    put_setup(h, s, fd, fd != NULL);
    return call(d, h, NULL, NULL);
}

int nbd_driver_offer(struct nbd_driver *d, const struct nbd_setup *s, int fd)
{
    struct timeval limit = {0};
    socklen_t len = sizeof limit;
    if (setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit) < 0)
        return -errno;
    int rc = reconfigure(d, s, &fd);
    if (rc < 0)
        return rc;
    /*
     * The driver reports success even if it did not use the socket. If it did, it has set the
     * socket's send timeout to the request timeout.
     */
    if (getsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, &len) < 0)
        return -errno;
    return limit.tv_sec != 0 || limit.tv_usec != 0;
}

int nbd_driver_adjust(struct nbd_driver *d, const struct nbd_setup *s)
{
    return reconfigure(d, s, NULL);
}

int nbd_driver_resize(struct nbd_driver *d, const struct nbd_setup *s)
{
    struct message m;
    struct nlmsghdr *h = begin_device(d, &m, NBD_CMD_RECONFIGURE, s->index);
    mnl_attr_put_u64(h, NBD_ATTR_SIZE_BYTES, s->size_bytes);
    put_setup(h, s, NULL, 0);
    return call(d, h, NULL, NULL);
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

bool nbd_driver_is_disabled(struct nbd_driver *d, uint32_t index)
{
    struct message m;
    return nbd_device_is_void(index) || call(d, begin_change(d, &m, index), NULL, NULL) == -EINVAL;
}

/* ---- events ---- */

struct deaths {
    uint32_t index;
    int n;
};

static int on_event(const struct nlmsghdr *h, void *user)
{
    struct deaths *of = user;
    const struct genlmsghdr *g = mnl_nlmsg_get_payload(h);
    const struct nlattr *a;
    if (mnl_nlmsg_get_payload_len(h) < sizeof *g || g->cmd != NBD_CMD_LINK_DEAD)
        return MNL_CB_OK;
    mnl_attr_for_each(a, h, sizeof *g) if (mnl_attr_get_type(a) == NBD_ATTR_INDEX &&
                                           mnl_attr_validate(a, MNL_TYPE_U32) == 0) of->n +=
        mnl_attr_get_u32(a) == of->index;
    return MNL_CB_OK;
}

int nbd_driver_wait(struct nbd_driver *d, uint32_t index, unsigned timeout_ms)
{
    struct message m;
    struct deaths deaths = {.index = index};
    struct pollfd p = {.fd = mnl_socket_get_fd(d->events), .events = POLLIN};
    for (int n = poll(&p, 1, (int)timeout_ms); n != 0; n = poll(&p, 1, 0)) {
        /* The agent must survive a shortage of memory. */
        if (n < 0 && errno != EINTR && errno != ENOMEM)
            return -errno;
        if (n < 0)
            break;
        ssize_t len = mnl_socket_recvfrom(d->events, m.b, sizeof m.b);
        if (len < 0 && errno == ENOBUFS)
            deaths.n = NBD_LINKS_MAX; /* Events were lost. */
        else if (len < 0 && errno != EINTR)
            return -errno;
        else if (len > 0 && mnl_cb_run(m.b, (size_t)len, 0, 0, on_event, &deaths) < 0)
            return -errno;
    }
    return deaths.n < (int)NBD_LINKS_MAX ? deaths.n : (int)NBD_LINKS_MAX;
}

/* ---- sysfs ---- */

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

/* Reads a number from the device's sysfs directory. Returns 0 if the file does not exist. */
static unsigned long long read_number(uint32_t index, const char *what)
{
    char path[64];
    unsigned long long v = 0;
    snprintf(path, sizeof path, "/sys/block/nbd%u/%s", (unsigned)index, what);
    FILE *f = fopen(path, "re");
    if (f && fscanf(f, "%llu", &v) != 1)
        v = 0;
    if (f)
        fclose(f);
    return v;
}

bool nbd_device_is_void(uint32_t index)
{
    return nbd_device_is_attached(index) && nbd_device_size_bytes(index) == 0;
}

uint64_t nbd_device_size_bytes(uint32_t index)
{
    return read_number(index, "size") * 512;
}

/*
 * The kernel's Documentation/block/stat.rst defines the fields. Each group has requests, merges,
 * sectors and milliseconds. Reads begin at field 0, writes at 4 and discards at 11. Field 8 is the
 * number of requests in flight.
 */
struct nbd_work nbd_device_work(uint32_t index)
{
    char path[64];
    unsigned long long v[15] = {0};
    snprintf(path, sizeof path, "/sys/block/nbd%u/stat", (unsigned)index);
    FILE *f = fopen(path, "re");
    for (unsigned i = 0; f && i < ARRAY_LEN(v) && fscanf(f, "%llu", &v[i]) == 1;)
        i++;
    if (f)
        fclose(f);
    return (struct nbd_work){
        .requests = v[0] + v[4] + v[11], .took_ms = v[3] + v[7] + v[14], .under_way = v[8]};
}

uint64_t nbd_device_timeout_s(uint32_t index)
{
    return read_number(index, "queue/io_timeout") / 1000;
}

uint64_t nbd_device_queue_depth(uint32_t index)
{
    return read_number(index, "queue/nr_requests");
}

int nbd_device_allow_requests(uint32_t index, unsigned kib)
{
    char path[64];
    if (read_number(index, "queue/max_sectors_kb") >= kib)
        return 0;
    snprintf(path, sizeof path, "/sys/block/nbd%u/queue/max_sectors_kb", (unsigned)index);
    FILE *f = fopen(path, "we");
    if (!f)
        return -errno;
    fprintf(f, "%u\n", kib);
    return fclose(f) == 0 ? 0 : -errno;
}

void nbd_device_backend(uint32_t index, char ret[NBD_BACKEND_BYTES])
{
    char path[64];
    snprintf(path, sizeof path, "/sys/block/nbd%u/backend", (unsigned)index);
    FILE *f = fopen(path, "re");
    if (!f || !fgets(ret, NBD_BACKEND_BYTES, f))
        ret[0] = '\0';
    ret[strcspn(ret, "\n")] = '\0';
    if (f)
        fclose(f);
}

int nbd_device_parse(const char *device, uint32_t *ret_index, struct why *why)
{
    const char *name = strncmp(device, "/dev/", 5) == 0 ? device + 5 : device;
    const char *number = strncmp(name, "nbd", 3) == 0 ? name + 3 : "";
    size_t n = strlen(number);
    if (n == 0 || n > 6 || strspn(number, "0123456789") != n)
        return because(why, "%s is not an NBD device; specify a device such as /dev/nbd0", device);
    *ret_index = (uint32_t)strtoul(number, NULL, 10);
    return 0;
}
