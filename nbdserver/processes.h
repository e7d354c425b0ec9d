/* SPDX-License-Identifier: Apache-2.0 */
/* Connects the table of nbdserver/nbd/users.h to Linux. The simulator does not run this file. */
#ifndef QBD_NBDSERVER_PROCESSES_H
#define QBD_NBDSERVER_PROCESSES_H

#include "nbdserver/nbd/users.h"

struct processes;

/* Returns a hash of the machine's boot id that is not 0, or 0 if a sandbox hides the boot id. */
uint32_t processes_boot(void);

/* Loads the table from the directory of the sockets, and prunes it in the loop of r. *ret and its
 * table live until the process exits. Returns 0 or -errno. */
MUST_USE int processes_open(struct reactor *r, const char *socket_dir, struct processes **ret);
struct socket_users *processes_users(const struct processes *p);
/* Writes the table's file again if it was deleted, so that a restart forgets no fenced process. Any
 * thread may call it. Returns 0 or -errno. */
MUST_USE int processes_restore(struct processes *p, const char *socket_dir);

#endif
