/* SPDX-License-Identifier: Apache-2.0 */
/* The state directory of one daemon, which its option --state names. No user edits it.
 *
 *   node.json   who the daemon is; the qbd command writes it
 *   book.json   the address book; the qbd command writes the first, and the daemon updates it
 *   names.json  the last addresses of the host names that the daemon has looked up, if any
 *   config.json a manager's copy of the configuration (manager/config/copy_file.h)
 *
 * These functions block. They return 0, or -errno with a sentence in `why`. */
#ifndef QBD_BASE_DAEMON_NODE_DIR_H
#define QBD_BASE_DAEMON_NODE_DIR_H

#include <jansson.h>
#include <limits.h>

#include "base/rpc/book.h"
#include "base/util/why.h"

struct node_config {
    struct uuid cluster;
    /* The addresses are those at the time of joining. A replica takes its identity from its
     * disk. */
    struct node node;
    /* If set, the daemon listens on all addresses of the host, and publishes another address when
     * the host loses the one in `node`. Otherwise it uses exactly the addresses in `node`. */
    bool follow_address;
    bool loopback_page;   /* A manager also serves its web page over HTTP on a loopback port. */
    bool admits_local;    /* See struct service_options in nbdserver/service/service.h. */
    bool allows_volatile; /* An operator has accepted that the replica's disk cannot keep data. */
    uint32_t threads;     /* 0 selects the daemon's default. */
    char disk_class[DISK_CLASS_BYTES]; /* With "", a replica detects the class of its disk. */
    char tls[PATH_MAX];                /* The directory with the host's credentials. */
    char data[PATH_MAX];               /* A replica's data directory, or "". */
    char sockets[PATH_MAX]; /* A front end's directory for the sockets of attachments, or "". */
};

/* This address book in the host directory comes from qbd cluster reconnect. No key has
 * vouched for it, so the daemons only try its addresses. */
#define NODE_HINTS_FILE "hints.json"

/* These files are in node_config.sockets (docs/internals/attach.md#sockets). */
#define NODE_RECORD_FALLBACKS ".records"
#define NODE_CONTROL_SOCKET ".control"
#define NODE_SOCKET_USERS ".users"
#define NODE_STATUS_SOCKET ".status" /* Only on a client host (nbdserver/status_socket.h). */
/* A request with this suffix only asks for the state of a socket. */
#define NODE_CONTROL_PEEK "?"
/* With this suffix, the reply is a descriptor of the device's connection (nbdserver/lender.h). */
#define NODE_CONTROL_LEND NODE_CONTROL_PEEK "lend"
/* This suffix and the previous one may be followed by a space and the mark of a device of
 * nbd-client, in hexadecimal. They then concern only that device. */
#define NODE_CONTROL_DEVICE NODE_CONTROL_PEEK "device"
/* With this suffix and a mark, the front end also disconnects that device. */
#define NODE_CONTROL_DROP_DEVICE NODE_CONTROL_PEEK "drop"
/* This suffix is followed by a mark too, and by the other members of struct socket_proof. */
#define NODE_CONTROL_EXPECT NODE_CONTROL_PEEK "expect"
/* With this prefix, a request to the control socket also disconnects the clients of the record. */
#define NODE_CONTROL_DROP "drop "
#define NODE_CONTROL_REQUEST_BYTES 192u

/* Writes a path to that directory which leaves room for a name in a socket's address. For a long
 * directory, the path leads through a descriptor that stays open.
 * Returns the descriptor, or -1 if the path needs none. */
int node_short_path(const char *dir, char ret[PATH_MAX]);

/* The front end of a client host has no address, and is in no address book. */
static inline bool node_only_forwards(const struct node *n)
{
    return n->role == ROLE_FRONTEND && !n->address[0];
}

/* Relative paths in the file are resolved against `dir`. */
MUST_USE int node_config_load(const char *dir, struct node_config *ret, struct why *why);
MUST_USE int node_config_save(const char *dir, const struct node_config *c, struct why *why);
/* Merges dir/book.json into the book. Returns -ENOENT if the file is missing. */
MUST_USE int node_book_load(const char *dir, struct book *b, struct why *why);
MUST_USE int node_book_save(const char *dir, const struct book *b, struct why *why);

#define NODE_NAMES_FILE "names.json"
/* Gives this process the answers that the host's daemons have saved (base/uring/name_cache.h). */
void node_names_load(const char *host_dir);

/* Reads dir/name. The caller owns *ret. */
MUST_USE int node_json_load(const char *dir, const char *name, json_t **ret, struct why *why);
/* Replaces dir/name atomically and durably. All users may read the file. */
MUST_USE int node_json_save(const char *dir, const char *name, const json_t *value,
                            struct why *why);

/* The Helm chart gives the pods that run daemons this variable, with the name of their node. */
#define NODE_VARIABLE "QBD_NODE"
bool node_runs_in_pod(void);

#endif
