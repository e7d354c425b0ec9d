/* SPDX-License-Identifier: Apache-2.0 */
/* See nfs_gate.h.
 *
 * A refusal only closes the connection. An RPC error would reach the programs of a hard mount,
 * while the kernel connects again after a close. */
#include "tools/csi/nfs_gate.h"

#include <arpa/inet.h>
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/list.h"
#include "base/util/must.h"
#include "tools/csi/machine_name.h"
#include "tools/csi/nfs_call.h"
#include "tools/csi/service.h"
#include "tools/lib/transfer/digest.h"

#define CONNECTIONS_MAX 2048u
#define WAITING_MAX 64u     /* The connections that have not yet shown a secret. */
#define PER_NAME_MAX 4u     /* A kernel uses one connection, but its earlier ones may seem open. */
#define SECRET_MS 10000u    /* The kernel sends its first call at once. */
#define LOG_PAUSE_MS 10000u /* For each kind of refusal. */

static const char *const reasons[NFS_N_REFUSALS] = {
    [NFS_HIGH_PORT] = "its port is not that of a kernel's mount",
    [NFS_NO_SECRET] = "its first call has no secret, so it is no mount of qbd's node plugin",
    [NFS_UNKNOWN_SECRET] = "its secret is not on the list of nodes; a new node tries again",
    [NFS_TOO_LATE] = "it has sent no secret in time",
    [NFS_TOO_MANY] = "there are too many connections",
    [NFS_TOO_LARGE] = "its call is too large",
    [NFS_REVOKED] = "its node no longer has the claim",
};

enum state { WAITING, ADMITTED, REFUSED };

struct nfs_client {
    struct list link;
    int fd;
    char address[INET6_ADDRSTRLEN];
    uint64_t entered_ms;
    enum state state;

    /* These are known after the first call. */
    struct digest name;
    bool has_secret;
};

static struct {
    pthread_mutex_t lock; /* It protects all members, and the clients. */
    struct list clients;  /* The oldest is the first. */
    size_t n_clients;

    struct digest_set names;
    bool admits_any;

    struct {
        uint64_t quiet_until_ms, count;
    } refusals[NFS_N_REFUSALS];
} gate = {.lock = PTHREAD_MUTEX_INITIALIZER, .clients = LIST_INIT(gate.clients)};

/* ---- decisions, for which the caller holds the lock ---- */

static struct nfs_client *client_of(struct list *link)
{
    return container_of(link, struct nfs_client, link);
}

static void refuse(struct nfs_client *c, enum nfs_refusal refusal)
{
    if (c->state == REFUSED)
        return;
    c->state = REFUSED;
    shutdown(c->fd, SHUT_RDWR);

    gate.refusals[refusal].count++;
    if (clock_now_ms() < gate.refusals[refusal].quiet_until_ms)
        return;
    gate.refusals[refusal].quiet_until_ms = clock_now_ms() + LOG_PAUSE_MS;
    log_warning("a connection from %s is refused: %s (%" PRIu64 " so far)", c->address,
                reasons[refusal], gate.refusals[refusal].count);
}

/* The list has only digests, so the time of the search tells nothing about a secret. */
static bool is_listed(const struct nfs_client *c)
{
    return c->has_secret ? digest_set_get(&gate.names, &c->name) != 0 : gate.admits_any;
}

/* Refuses the oldest connection of the address with the most waiting ones. A pod that opens many
 * connections thus displaces its own, and not those of the nodes. */
static void limit_waiting(void)
{
    struct nfs_client *waiting[WAITING_MAX + 1], *victim = NULL;
    size_t n = 0, most = 0;
    list_for_each(link, &gate.clients)
        if (client_of(link)->state == WAITING && n < ARRAY_LEN(waiting))
            waiting[n++] = client_of(link);
    if (n <= WAITING_MAX)
        return;

    for (size_t i = 0; i < n; i++) {
        size_t count = 0;
        for (size_t j = i; j < n; j++)
            count += strcmp(waiting[i]->address, waiting[j]->address) == 0;
        if (count > most) {
            most = count;
            victim = waiting[i];
        }
    }
    refuse(victim, NFS_TOO_MANY);
}

/* Closes the oldest connections of a node that has too many. A client without a secret does not
 * count, because any client can send its name. */
static void limit_name(const struct digest *name)
{
    size_t count = 0;
    for (struct list *link = gate.clients.prev; link != &gate.clients; link = link->prev) {
        struct nfs_client *c = client_of(link);
        bool has_name = c->state == ADMITTED && c->has_secret && digest_equal(&c->name, name);
        if (has_name && ++count > PER_NAME_MAX)
            refuse(c, NFS_TOO_MANY);
    }
}

/* ---- the list of nodes ---- */

/* kubelet replaces the file atomically. */
static int read_names(const char *path, struct digest_set *names, bool *admits_any)
{
    FILE *file = fopen(path, "re");
    if (!file)
        return -errno;

    char line[2 * sizeof(struct hex_text)];
    while (fgets(line, sizeof line, file)) {
        struct digest name;
        line[strcspn(line, "\n")] = '\0';
        if (hex_parse(line, &name, sizeof name))
            digest_set_put(names, &name, 1);
        *admits_any |= strcmp(line, MACHINE_NAME_ANY) == 0;
    }

    int err = ferror(file) ? -EIO : 0;
    fclose(file);
    return err;
}

int nfs_gate_update(const char *path)
{
    struct digest_set names = {0};
    bool admits_any = false;
    int err = read_names(path, &names, &admits_any);

    pthread_mutex_lock(&gate.lock);
    digest_set_clear(err ? &names : &gate.names);
    if (!err) {
        gate.names = names;
        gate.admits_any = admits_any;
    }

    list_for_each(link, &gate.clients) {
        struct nfs_client *c = client_of(link);
        if (c->state == WAITING && clock_now_ms() > c->entered_ms + SECRET_MS)
            refuse(c, NFS_TOO_LATE);
        if (c->state == ADMITTED && !is_listed(c))
            refuse(c, NFS_REVOKED);
    }
    pthread_mutex_unlock(&gate.lock);
    return err;
}

/* ---- one connection ---- */

struct nfs_client *nfs_gate_enter(int fd, const union nfs_address *peer)
{
    struct nfs_client *c = must_calloc(1, sizeof *c);
    *c = (struct nfs_client){.fd = fd, .entered_ms = clock_now_ms(), .state = WAITING};

    bool is_ipv4 = peer->any.sa_family == AF_INET;
    const void *address = is_ipv4 ? (const void *)&peer->v4.sin_addr : &peer->v6.sin6_addr;
    uint16_t port = ntohs(is_ipv4 ? peer->v4.sin_port : peer->v6.sin6_port);
    inet_ntop(peer->any.sa_family, address, c->address, sizeof c->address);

    pthread_mutex_lock(&gate.lock);
    list_push_back(&gate.clients, &c->link);
    if (++gate.n_clients > CONNECTIONS_MAX)
        refuse(c, NFS_TOO_MANY);
    if (port >= IPPORT_RESERVED)
        refuse(c, NFS_HIGH_PORT);
    limit_waiting();
    bool is_refused = c->state == REFUSED;
    pthread_mutex_unlock(&gate.lock);

    if (!is_refused)
        return c;
    nfs_gate_leave(c);
    return NULL;
}

static bool peek(int fd, void *data, size_t bytes)
{
    return recv(fd, data, bytes, MSG_PEEK | MSG_WAITALL) == (ssize_t)bytes;
}

/* The other fields are zero: the call is accepted, has an empty verifier, and has succeeded. */
static bool answer_ping(int fd, uint32_t xid)
{
    enum { RPC_REPLY = 1, N_FIELDS = 6 };
    uint32_t mark = NFS_LAST_FRAGMENT | N_FIELDS * (uint32_t)sizeof(uint32_t);
    uint32_t reply[1 + N_FIELDS] = {htonl(mark), htonl(xid), htonl(RPC_REPLY)};
    return send(fd, reply, sizeof reply, MSG_NOSIGNAL) == (ssize_t)sizeof reply;
}

static bool decide(struct nfs_client *c, const struct nfs_call *call, const char *bytes)
{
    pthread_mutex_lock(&gate.lock);
    c->name = digest_sha256(bytes + call->name_offset, call->name_len);
    c->has_secret = call->has_secret;
    if (call->kind != NFS_CALL_NAMED || !is_listed(c))
        refuse(c, c->has_secret ? NFS_UNKNOWN_SECRET : NFS_NO_SECRET);

    if (c->state == WAITING) {
        c->state = ADMITTED;
        limit_name(&c->name);
    }

    bool is_admitted = c->state == ADMITTED;
    pthread_mutex_unlock(&gate.lock);
    return is_admitted;
}

bool nfs_gate_admit(struct nfs_client *c)
{
    struct {
        uint32_t mark;
        char bytes[NFS_CALL_HEADER_BYTES];
    } start;

    while (peek(c->fd, &start, sizeof start.mark)) {
        uint32_t mark = ntohl(start.mark);
        size_t len = min_u64(mark & ~NFS_LAST_FRAGMENT, sizeof start.bytes);
        size_t total_len = sizeof start.mark + len;
        if (!peek(c->fd, &start, total_len))
            break;

        struct nfs_call call = nfs_call_parse(start.bytes, len);
        if (call.kind != NFS_CALL_PING || mark != (NFS_LAST_FRAGMENT | len))
            return decide(c, &call, start.bytes);
        if (recv(c->fd, &start, total_len, 0) != (ssize_t)total_len ||
            !answer_ping(c->fd, call.xid))
            break;
    }
    return false;
}

void nfs_gate_refuse(struct nfs_client *c, enum nfs_refusal refusal)
{
    pthread_mutex_lock(&gate.lock);
    refuse(c, refusal);
    pthread_mutex_unlock(&gate.lock);
}

void nfs_gate_leave(struct nfs_client *c)
{
    pthread_mutex_lock(&gate.lock);
    list_remove(&c->link);
    gate.n_clients--;
    pthread_mutex_unlock(&gate.lock);
    free(c);
}
