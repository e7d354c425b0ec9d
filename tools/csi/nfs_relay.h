/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-csi relay stands between the clients of a share and its nfs-ganesha
 * (docs/internals/csi.md#the-relay). The chart's files/nfs-server.sh runs it. */
#ifndef QBD_TOOLS_CSI_NFS_RELAY_H
#define QBD_TOOLS_CSI_NFS_RELAY_H

/* Runs until SIGTERM, or until the exported file system fails. Returns the exit
 * status. */
int nfs_relay_main(int argc, char **argv);

#endif
