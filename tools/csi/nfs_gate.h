/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which connections the relay serves (docs/internals/csi.md#who-may-connect), limits their
 * number, and logs the refusals. Any thread may call these functions.
 *
 * Invariant: no byte of a connection reaches the server before the connection is admitted. */
#ifndef QBD_TOOLS_CSI_NFS_GATE_H
#define QBD_TOOLS_CSI_NFS_GATE_H

#include <netinet/in.h>

#include "base/util/types.h"

union nfs_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

enum nfs_refusal {
    NFS_HIGH_PORT,
    NFS_NO_SECRET,
    NFS_UNKNOWN_SECRET,
    NFS_TOO_LATE,
    NFS_TOO_MANY,
    NFS_TOO_LARGE,
    NFS_REVOKED,
    NFS_N_REFUSALS,
};

struct nfs_client;

/* Reads the list of nodes (machine_name.h), and ends the connections that it no longer admits or
 * whose time for the secret is over. Call it every second. If the file cannot be read, the previous
 * list stays. Returns 0 or -errno. */
int nfs_gate_update(const char *path);

/* Registers a new connection. Returns NULL if it is refused. The caller keeps the descriptor, and
 * closes it only after nfs_gate_leave(). */
struct nfs_client *nfs_gate_enter(int fd, const union nfs_address *peer);
/* Answers pings until another call comes, which it leaves unread. Returns true if that call admits
 * the connection. */
MUST_USE bool nfs_gate_admit(struct nfs_client *client);
/* Shuts the connection down. */
void nfs_gate_refuse(struct nfs_client *client, enum nfs_refusal refusal);
/* Frees the client. */
void nfs_gate_leave(struct nfs_client *client);

#endif
