/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The front end of a client host has no address, so it cannot answer STATUS. It offers the same
 * answer on a private unix socket instead. Each connection gets the JSON text, and is then closed.
 */
#ifndef QBD_NBDSERVER_STATUS_SOCKET_H
#define QBD_NBDSERVER_STATUS_SOCKET_H

#include "nbdserver/service/service.h"

/* Creates NODE_STATUS_SOCKET in `dir`. `s` must be the front end's only service. The result lives
 * as long as the process. After a failure, it logs a warning and returns NULL. */
struct listener *status_socket_open(struct service *s, const char *dir);

#endif
