/* SPDX-License-Identifier: Apache-2.0 */
/* See nfs_call.h. */
#include "tools/csi/nfs_call.h"

#include <arpa/inet.h>

#include "tools/csi/machine_name.h"

/* RFC 5531, sections 8 and 9 and appendix A. */
enum { RPC_CALL = 0, RPC_VERSION = 2, AUTH_NONE = 0, AUTH_SYS = 1 };
enum { AUTH_MAX_BYTES = 400, MACHINE_MAX_BYTES = 255 };

/* RFC 8881, section 16. */
enum { NFS_PROGRAM = 100003, NFS_VERSION = 4, NFS_NULL = 0, NFS_COMPOUND = 1, OP_EXCHANGE_ID = 42 };

/* The part of the bytes that is still to be read. After an error, each result is 0 or empty. */
struct cursor {
    const char *bytes;
    size_t offset, end;
    bool has_failed;
};

static uint32_t take_number(struct cursor *c)
{
    uint32_t number;
    c->has_failed |= c->end - c->offset < sizeof number;
    if (c->has_failed)
        return 0;

    memcpy(&number, c->bytes + c->offset, sizeof number);
    c->offset += sizeof number;
    return ntohl(number);
}

/* Returns the contents of a field that has a length before it, and padding after it. */
static struct cursor take_opaque(struct cursor *c, uint32_t max_bytes)
{
    uint64_t len = take_number(c), padded_len = (len + 3) / 4 * 4;
    c->has_failed |= len > max_bytes || padded_len > c->end - c->offset;
    if (c->has_failed)
        return (struct cursor){.has_failed = true};

    struct cursor contents = {c->bytes, c->offset, c->offset + len, false};
    c->offset += padded_len;
    return contents;
}

/* EXCHANGE_ID is always the first operation, unless a session exists. Linux sends it alone. */
static uint32_t take_first_operation(struct cursor *c)
{
    take_opaque(c, UINT32_MAX); /* The tag. */
    take_number(c);             /* The minor version. */
    return take_number(c) > 0 ? take_number(c) : 0;
}

struct nfs_call nfs_call_parse(const char *bytes, size_t len)
{
    struct cursor c = {.bytes = bytes, .end = len};
    struct nfs_call call = {.kind = NFS_CALL_OTHER, .xid = take_number(&c)};
    if (take_number(&c) != RPC_CALL || take_number(&c) != RPC_VERSION ||
        take_number(&c) != NFS_PROGRAM || take_number(&c) != NFS_VERSION)
        return call;

    uint32_t procedure = take_number(&c);
    uint32_t flavor = take_number(&c);
    struct cursor credentials = take_opaque(&c, AUTH_MAX_BYTES);
    take_number(&c); /* The verifier's flavor and contents. */
    take_opaque(&c, AUTH_MAX_BYTES);
    if (c.has_failed)
        return call;

    if (procedure == NFS_NULL && flavor == AUTH_NONE && c.offset == len)
        call.kind = NFS_CALL_PING;
    if (flavor != AUTH_SYS)
        return call;

    take_number(&credentials); /* The stamp. */
    struct cursor name = take_opaque(&credentials, MACHINE_MAX_BYTES);
    if (name.has_failed)
        return call;

    call.kind = NFS_CALL_NAMED;
    call.name_offset = name.offset;
    call.name_len = name.end - name.offset;
    call.arguments_offset = c.offset;
    call.has_secret = machine_name_is_valid(bytes + call.name_offset, call.name_len);
    call.is_exchange_id = procedure == NFS_COMPOUND && take_first_operation(&c) == OP_EXCHANGE_ID;
    return call;
}

static void hide(char *name)
{
    memset(name + MACHINE_NAME_SECRET_OFFSET, 'x', MACHINE_NAME_LEN - MACHINE_NAME_SECRET_OFFSET);
}

void nfs_call_hide_secret(char *bytes, size_t len)
{
    struct nfs_call call = nfs_call_parse(bytes, len);
    if (!call.has_secret)
        return;

    char *name = bytes + call.name_offset, *rest = bytes + call.arguments_offset;
    while (call.is_exchange_id &&
           (rest = memmem(rest, (size_t)(bytes + len - rest), name, MACHINE_NAME_LEN)))
        hide(rest);
    hide(name);
}
