/* SPDX-License-Identifier: Apache-2.0 */
/* Connects the table of nbdserver/nbd/users.h to Linux. The simulator does not run this file. */
#ifndef QBD_NBDSERVER_PROCESSES_H
#define QBD_NBDSERVER_PROCESSES_H

#include "nbdserver/nbd/users.h"

/* Loads the table from the directory of the sockets, and prunes it in the loop of r. *ret lives
 * until the process exits. Returns 0 or -errno. */
MUST_USE int processes_open(struct reactor *r, const char *socket_dir, struct socket_users **ret);

#endif
