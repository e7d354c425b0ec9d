/* SPDX-License-Identifier: Apache-2.0 */
/* Makes a daemon's process a node of its cluster. It loads the state directory and runs discovery.
 * A helper thread saves the address book, notices a new address of the host, and notices renewed
 * credentials. The front end of a client host runs no discovery, and reads the host's books
 * instead. */
#ifndef QBD_BASE_DAEMON_NODE_H
#define QBD_BASE_DAEMON_NODE_H

#include "base/discovery/discovery.h"
#include "base/daemon/daemon.h"
#include "base/daemon/node_dir.h"

struct daemon_node {
    const char *dir;
    struct node_config config;
    struct book *book;
    struct daemon_tls tls;
    /* Where the daemon must listen for config.node.address and config.node.client_address. */
    char listen[ADDRESS_MAX_BYTES], client_listen[ADDRESS_MAX_BYTES];
    /* Optional. Called in the first reactor's loop when the files in config.tls have changed. */
    void (*on_renewed)(struct daemon_node *n);
    struct node_watch *watch; /* Private. */
};

/* Loads the directory, which must be that of a daemon with this role. `dir` is not copied. Returns
 * 0, or -errno after logging it. */
MUST_USE int daemon_node_open(struct daemon_node *n, const char *dir, enum node_role role);
/* Publishes config.node. Call it in the first reactor's thread, once the daemon listens. */
void daemon_node_start(struct daemon_node *n, struct reactor *r);
/* Stops discovery. Call it in the first reactor's loop when the daemon begins to shut down. */
void daemon_node_stop(struct daemon_node *n);
/* Saves the book and frees everything. Call it after the reactors were freed. */
void daemon_node_close(struct daemon_node *n);

#endif
