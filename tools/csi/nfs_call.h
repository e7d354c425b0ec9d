/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the start of an RPC call (RFC 5531) that a client has sent to the relay. The bytes are not
 * trusted. They begin after the record mark, and may end anywhere. */
#ifndef QBD_TOOLS_CSI_NFS_CALL_H
#define QBD_TOOLS_CSI_NFS_CALL_H

#include "base/util/types.h"

#define NFS_LAST_FRAGMENT 0x80000000u /* In a record mark. The other bits are the length. */
#define NFS_CALL_HEADER_BYTES 840u    /* With the largest credentials and verifier. */

enum nfs_call_kind {
    NFS_CALL_OTHER,
    NFS_CALL_PING,  /* The procedure NULL, without credentials and arguments. */
    NFS_CALL_NAMED, /* It has the credentials AUTH_SYS. */
};

struct nfs_call {
    enum nfs_call_kind kind;
    uint32_t xid;
    /* These describe a named call. The offsets count from the start of its bytes. */
    size_t name_offset, name_len, arguments_offset;
    bool has_secret;     /* The name has the form of machine_name.h. */
    bool is_exchange_id; /* The client introduces itself, with a text that contains the name. */
};

struct nfs_call nfs_call_parse(const char *bytes, size_t len);

/* Overwrites the secret in the credentials and in EXCHANGE_ID, and changes no other byte. The
 * server would store it on the volume, where every pod and each copy of the volume can read it. */
void nfs_call_hide_secret(char *bytes, size_t len);

#endif
