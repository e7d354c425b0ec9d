/* SPDX-License-Identifier: Apache-2.0 */
/* See client_nbd.h. All received data is untrusted, so this file checks the length of each reply.
 */
#include "tools/lib/admin/client_nbd.h"

#include <limits.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/proto/nbd.h"
#include "base/proto/report.h"
#include "base/rpc/book_json.h"
#include "base/rpc/principal.h"
#include "base/tls/tls.h"

/*
 * With this suffix on a volume's name, only the volume's holder serves the export
 * (docs/reference/nbd.md#export-names).
 */
#define NBD_HOLDER "+holder"
/* The socket of a device admits only this name. The other sockets of attachments accept it too. */
#define NBD_DEVICE "+device"
#define NAME_BYTES (NBD_EXPORT_BYTES + sizeof NBD_HOLDER)

static int send_option(struct stream *s, uint32_t option, const void *data, uint32_t len,
                       uint64_t until_ms, struct why *why)
{
    struct nbd_option_header head = {htobe64(NBD_OPTION_MAGIC), htobe32(option), htobe32(len)};
    return stream_send(s, &head, sizeof head, until_ms, why) < 0
               ? -1
               : stream_send(s, data, len, until_ms, why);
}

static void take_info(const char *text, uint32_t len, struct nbd_export *ret)
{
    struct nbd_info_export x;
    struct nbd_info_limit l;
    struct nbd_info_sector s;
    uint16_t type = 0;
    if (len >= sizeof type)
        memcpy(&type, text, sizeof type);

    if (be16toh(type) == NBD_INFO_QBD_SECTOR && len == sizeof s) {
        memcpy(&s, text, sizeof s);
        ret->sector_bytes = be32toh(s.sector_bytes);
    } else if (be16toh(type) == NBD_INFO_EXPORT && len == sizeof x) {
        memcpy(&x, text, sizeof x);
        ret->size_bytes = be64toh(x.size_bytes);
        ret->flags = be16toh(x.flags);
    } else if (be16toh(type) == NBD_INFO_NAME) {
        snprintf(ret->name, sizeof ret->name, "%.*s", (int)(len - sizeof type), text + sizeof type);
    } else if (be16toh(type) == NBD_INFO_QBD_LIMIT && len == sizeof l) {
        memcpy(&l, text, sizeof l);
        ret->limit = (struct rate_limit){be32toh(l.iops), be32toh(l.kib_per_s)};
    }
}

static void take_node(const char *text, uint32_t len, struct book *book)
{
    json_auto_t *json = json_loadb(text, len, 0, NULL);
    struct node n;
    if (!book_node_from_json(json, &n))
        book_merge(book, &n);
}

/*
 * Reads replies up to the option's final reply. Returns 0, or -1 with the server's error message.
 * Stores any information about the export in *ret, and any entries in `book`, which may be NULL.
 */
static int take_replies(struct stream *s, uint64_t until_ms, struct nbd_export *ret,
                        struct book *book, struct why *why)
{
    for (;;) {
        struct nbd_option_reply r;
        char text[NBD_STRING_MAX + 1];
        if (stream_recv(s, &r, sizeof r, until_ms, why) < 0)
            return -1;

        uint32_t type = be32toh(r.type), len = be32toh(r.length);
        if (be64toh(r.magic) != NBD_REPLY_MAGIC || len >= sizeof text)
            return why_set(why, "the NBD server's reply is malformed");
        if (stream_recv(s, text, len, until_ms, why) < 0)
            return -1;
        text[len] = '\0';

        if (type == NBD_REP_INFO)
            take_info(text, len, ret);
        if (type == NBD_REP_QBD_NODE && book)
            take_node(text, len, book);
        if (type == NBD_REP_ACK)
            return 0;
        if (type & NBD_REP_ERR(0) && len)
            return why_set(why, "%s", text);
        if (type & NBD_REP_ERR(0))
            return why_set(why, "the NBD server refused access to the volume (error 0x%x)", type);
    }
}

static int take_ack(struct stream *s, uint64_t until_ms, struct nbd_export *ret, struct why *why)
{
    return take_replies(s, until_ms, ret, NULL, why);
}

static int nbd_begin(struct stream *s, uint64_t until_ms, struct why *why)
{
    struct nbd_greeting greeting;
    if (stream_recv(s, &greeting, sizeof greeting, until_ms, why) < 0)
        return -1;
    if (be64toh(greeting.magic) != NBD_MAGIC ||
        be64toh(greeting.option_magic) != NBD_OPTION_MAGIC ||
        !(be16toh(greeting.flags) & NBD_FLAG_FIXED_NEWSTYLE))
        return why_set(
            why, "the server does not use the NBD fixed newstyle handshake; check the address");

    /* NO_ZEROES is not needed, because the reply to NBD_OPT_GO is never padded. */
    uint32_t client_flags = htobe32(NBD_FLAG_FIXED_NEWSTYLE);
    return stream_send(s, &client_flags, sizeof client_flags, until_ms, why);
}

/* Negotiates a required option, and aborts the handshake if it fails. Returns like take_ack. */
static int nbd_agree(struct stream *s, uint32_t option, const void *data, uint32_t len,
                     uint64_t until_ms, struct nbd_export *ret, struct why *why)
{
    struct why ignored_why;
    if (send_option(s, option, data, len, until_ms, why) < 0)
        return -1;

    if (take_ack(s, until_ms, ret, why) == 0)
        return 0;

    (void)!send_option(s, NBD_OPT_ABORT, NULL, 0, until_ms, &ignored_why);
    return -1;
}

/* Sends NBD_OPT_GO or NBD_OPT_INFO, and requests the sector size and the information of the type
 * `info`. An empty `volume` means the volume of an attachment's socket. */
static int nbd_go(struct stream *s, uint32_t option, uint16_t info, const char *name,
                  uint64_t until_ms, struct nbd_export *ret, struct why *why)
{
    uint32_t name_len = (uint32_t)strlen(name), be_name_len = htobe32(name_len);
    assert(name_len < NAME_BYTES);
    uint16_t infos[] = {htobe16(2), htobe16(NBD_INFO_QBD_SECTOR), htobe16(info)};
    uint8_t go[4 + NAME_BYTES + sizeof infos], *p = go;
    struct nbd_export reported = {.sector_bytes = BLOCK_SIZE};

    p = mempcpy(p, &be_name_len, 4);
    p = mempcpy(p, name, name_len);
    p = mempcpy(p, infos, sizeof infos); /* The number of information requests comes first. */

    if (nbd_agree(s, option, go, (uint32_t)(p - go), until_ms, &reported, why) < 0)
        return -1;
    if (reported.size_bytes == 0)
        return why_set(why, "the NBD server did not report the volume's size");

    *ret = reported;
    return 0;
}

/* Connects and completes the handshake. Without a name, the handshake stays open. */
static int nbd_connect(struct stream *s, const char *address, const char *name, bool secure,
                       unsigned timeout_ms, struct nbd_export *ret, struct why *why)
{
    uint64_t until_ms = clock_now_ms() + timeout_ms;
    if (stream_open(s, address, until_ms, why) < 0)
        return -1;

    int err = nbd_begin(s, until_ms, why);
    if (!err && secure)
        err = nbd_agree(s, NBD_OPT_STARTTLS, NULL, 0, until_ms, ret, why);
    if (!err && secure)
        err = stream_secure(s, until_ms, NULL, why);
    if (!err && name)
        err = nbd_go(s, NBD_OPT_GO, NBD_INFO_QBD_LIMIT, name, until_ms, ret, why);

    if (err)
        stream_close(s);
    return err;
}

char *client_nbd_fetch_certificate(struct stream *s, const struct book *book, uint64_t until_ms,
                                   struct why *why)
{
    struct nbd_export ignored;
    struct tls_identity peer;
    struct why ignored_why;
    if (nbd_begin(s, until_ms, why) < 0 ||
        nbd_agree(s, NBD_OPT_STARTTLS, NULL, 0, until_ms, &ignored, why) < 0 ||
        stream_secure(s, until_ms, &peer, why) < 0)
        return NULL;

    if (send_option(s, NBD_OPT_ABORT, NULL, 0, until_ms, &ignored_why) == 0)
        (void)!take_ack(s, until_ms, &ignored, &ignored_why);

    const char *wrong =
        tls_is_cluster_host(&peer) ? principal_check(book, &peer) : "it is no storage host";
    char *text = wrong ? NULL : stream_peer_certificate(s);
    if (!text)
        why_set(why, "the server at its address is refused: %s", wrong ? wrong : "out of memory");
    return text;
}

int client_nbd_fetch_managers(struct stream *s, const struct book *keys, uint64_t until_ms,
                              struct book *to, struct why *why)
{
    struct nbd_export ignored;
    struct tls_identity peer;
    struct why ignored_why;
    if (nbd_begin(s, until_ms, why) < 0 ||
        nbd_agree(s, NBD_OPT_STARTTLS, NULL, 0, until_ms, &ignored, why) < 0 ||
        stream_secure(s, until_ms, &peer, why) < 0)
        return -1;

    /* The role in its certificate may be newer than the entry of its key. */
    if (!principal_find(keys, &peer.key, &(struct node){0}))
        return why_set(why, "the server at its address has the key of another host");

    if (send_option(s, NBD_OPT_QBD_MANAGERS, NULL, 0, until_ms, why) < 0)
        return -1;
    int err = take_replies(s, until_ms, &ignored, to, why);

    if (send_option(s, NBD_OPT_ABORT, NULL, 0, until_ms, &ignored_why) == 0)
        (void)!take_ack(s, until_ms, &ignored, &ignored_why);
    return err;
}

int client_nbd_open(const char *address, uint64_t mark, unsigned timeout_ms, struct nbd_export *ret,
                    struct why *why)
{
    struct timeval none = {0};
    struct stream s;
    char name[NAME_BYTES] = NBD_DEVICE;
    if (mark)
        snprintf(name, sizeof name, "+mark=%llx", (unsigned long long)mark);
    if (nbd_connect(&s, address, name, false, timeout_ms, ret, why) < 0)
        return -1;

    setsockopt(s.fd, SOL_SOCKET, SO_SNDTIMEO, &none, sizeof none);
    return s.fd;
}

int client_nbd_ask(struct stream *s, const char *address, unsigned timeout_ms,
                   struct nbd_export *ret, struct why *why)
{
    if (s->fd >= 0 || nbd_connect(s, address, NULL, false, timeout_ms, ret, why) == 0) {
        if (nbd_go(s, NBD_OPT_INFO, NBD_INFO_QBD_LIMIT, NBD_DEVICE, clock_now_ms() + timeout_ms,
                   ret, why) == 0)
            return 0;
        stream_close(s);
    }
    s->fd = -1;
    return -1;
}

int client_nbd_ask_name(const char *address, unsigned timeout_ms, struct nbd_export *ret,
                        struct why *why)
{
    struct stream s;
    if (nbd_connect(&s, address, NULL, false, timeout_ms, ret, why) < 0)
        return -1;
    int err =
        nbd_go(&s, NBD_OPT_INFO, NBD_INFO_NAME, NBD_DEVICE, clock_now_ms() + timeout_ms, ret, why);
    stream_close(&s);
    return err;
}

/* The disconnect request. It tells the server that the client closes the connection on purpose. */
static struct nbd_request_header disconnect_request(void)
{
    return (struct nbd_request_header){.magic = htobe32(NBD_REQUEST_MAGIC),
                                       .type = htobe16(NBD_CMD_DISC)};
}

void client_nbd_leave(int fd)
{
    struct nbd_request_header request = disconnect_request();
    (void)!send(fd, &request, sizeof request, MSG_NOSIGNAL | MSG_DONTWAIT);
    close(fd);
}

int client_nbd_probe(const char *address, const char *volume, unsigned timeout_ms, struct why *why)
{
    struct nbd_export ignored;
    struct stream s;
    struct why ignored_why;
    char name[NAME_BYTES];
    snprintf(name, sizeof name, "%s" NBD_HOLDER, volume);
    if (nbd_connect(&s, address, name, true, timeout_ms, &ignored, why) < 0)
        return -1;

    struct nbd_request_header request = disconnect_request();
    (void)!stream_send(&s, &request, sizeof request, clock_now_ms() + timeout_ms, &ignored_why);
    stream_close(&s);
    return 0;
}

/* A server must ignore the data of NBD_OPT_ABORT, and accepts this option even without TLS. */
int client_nbd_send_padding(struct stream *s, uint64_t until_ms, struct why *why)
{
    static const uint8_t padding[PROBE_BYTES];
    struct nbd_export ignored;
    if (nbd_begin(s, until_ms, why) < 0 ||
        send_option(s, NBD_OPT_ABORT, padding, sizeof padding, until_ms, why) < 0)
        return -1;
    return take_ack(s, until_ms, &ignored, why);
}

static void percent_encode(const char *s, char *buf, size_t cap)
{
    size_t n = 0;
    for (; *s && n + 4 < cap; s++) {
        unsigned char c = (unsigned char)*s;
        bool is_letter = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z');
        bool is_digit = c >= '0' && c <= '9';
        if (is_letter || is_digit || strchr("/-._~", c))
            buf[n++] = (char)c;
        else
            n += (size_t)snprintf(buf + n, cap - n, "%%%02X", c);
    }
    buf[n] = '\0';
}

void client_nbd_uri(const char *address, const char *export, const char *certificates, char *buf,
                    size_t cap)
{
    char name[3 * NAME_MAX_BYTES + 4], path[3 * 128 + 4], dir[PATH_MAX] = "";
    const char *tls = certificates ? "s" : "", *query = certificates ? "tls-certificates=" : "";
    if (certificates)
        percent_encode(certificates, dir, sizeof dir);
    percent_encode(export, name, sizeof name);

    if (strncmp(address, "unix:", 5) == 0) {
        percent_encode(address + 5, path, sizeof path);
        snprintf(buf, cap, "nbd%s+unix:///%s?socket=%s%s%s%s", tls, name, path,
                 certificates ? "&" : "", query, dir);
    } else {
        snprintf(buf, cap, "nbd%s://%s/%s%s%s%s", tls, address, name, certificates ? "?" : "",
                 query, dir);
    }
}
