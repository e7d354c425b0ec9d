/* SPDX-License-Identifier: Apache-2.0 */
/* The manager's listener for the wire protocol. It answers BOOK, FIND and STATUS. */
#ifndef QBD_MANAGER_LISTENER_H
#define QBD_MANAGER_LISTENER_H

#include "manager/manager.h"

struct wire_listener;

/* Returns 0, or the error of io_listen(). */
MUST_USE int wire_listener_open(struct manager *m, const char *address, struct wire_listener **ret);
/* Stops listening, and begins to close the connections. */
void wire_listener_close(struct wire_listener *l);
bool wire_listener_is_idle(const struct wire_listener *l);
void wire_listener_free(struct wire_listener *l);

#endif
