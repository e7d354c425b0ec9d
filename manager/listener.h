/* SPDX-License-Identifier: Apache-2.0 */
/* The manager's listener for the wire protocol. It answers BOOK, FIND and STATUS. */
#ifndef QBD_MANAGER_LISTENER_H
#define QBD_MANAGER_LISTENER_H

#include "manager/manager.h"

/* Opens m->server. Returns 0, or the error of server_listen(). */
MUST_USE int manager_listen(struct manager *m, const char *address);

#endif
