/* SPDX-License-Identifier: Apache-2.0 */
/* A command's access to the cluster. All that it needs is in the host directory:
 *
 *   host.json    the cluster's id, and the name and role of this host
 *   book.json    the address book of the qbd command
 *   tls/         the host's credentials
 *   nodes/NAME/  the state of each daemon on this host (base/daemon/node_dir.h)
 *
 * The directory of a local cluster has the same layout. A function that takes `why` and returns int
 * returns 0 or -1. */
#ifndef QBD_TOOLS_LIB_ADMIN_CLUSTER_H
#define QBD_TOOLS_LIB_ADMIN_CLUSTER_H

#include <limits.h>

#include "base/process/shell.h"
#include "tools/lib/admin/api_client.h"
#include "tools/lib/admin/client.h"

/* The options --root and --dir. */
struct cluster_option {
    const char *host_dir; /* From an option, QBD_DIR, QBD_ROOT or the default, in that order. */
    bool local;           /* It came from --dir or QBD_DIR. */
    bool given;           /* It came from an option. */
};
/* Like options_parse(), and adds those two options as line.shared[0]. */
char **cluster_parse_options(struct command_line line, int argc, char **argv,
                             struct cluster_option *ret);

/* It must not be moved or copied while it is open. */
struct cluster_handle {
    char host_dir[PATH_MAX]; /* Absolute. */
    char tls[PATH_MAX + 8];  /* The directory with the credentials. */
    char host[NAME_MAX_BYTES], role[NAME_MAX_BYTES];
    char option[WHY_MAX]; /* " --dir DIR", " --root DIR" or "", for cluster_command(). */
    bool local;
    struct book *book; /* Merged from all address books on this host. */
    struct api_client api;
};

/* Reads the host directory, and selects the credentials of stream.h. It contacts no daemon. */
MUST_USE int cluster_open(struct cluster_handle *c, const struct cluster_option *option,
                          struct why *why);
void cluster_close(struct cluster_handle *c); /* It is safe after a failed cluster_open(). */
/* Like shell_command(), for a command of qbd. It adds the option with which the user has named this
 * cluster, so that the command reaches the same one. */
struct shell_command cluster_command(const struct cluster_handle *c, const char *format, ...)
    PRINTF_LIKE(2, 3);
/* Merges the address books below a host directory, and loads the saved addresses of host names.
 * The books hold only hints, so it fails only if none is readable. */
int cluster_load_books(const char *host_dir, struct book *book, struct why *why);
/* Updates the book from this host's files and from the managers. Only a client host saves it. */
void cluster_refresh(struct cluster_handle *c);

/* Like api_client_call(), with a formatted path. c->api has the status and the error code. */
json_t *cluster_call(struct cluster_handle *c, const char *method, json_t *body, struct why *why,
                     const char *path, ...) PRINTF_LIKE(5, 6);

/* A front end serves a snapshot or a shared volume only to the client hosts in the volume's list.
 * If this host manages volumes, this adds it to that list. A failure shows as the usual refusal. */
void cluster_admit_self(struct cluster_handle *c, uint64_t volume_id);

/* Like client_open() and client_status(), for a daemon of the book. */
MUST_USE int cluster_connect(const struct cluster_handle *c, const struct node *n,
                             unsigned timeout_ms, struct client *ret, struct why *why);
json_t *cluster_node_status(const struct cluster_handle *c, const struct node *n, uint64_t group,
                            unsigned timeout_ms, struct why *why);

/* Finds a live volume by its name, and needs no manager. The result is the latest membership that
 * any disk knows. book_find() maps each member to its disk. */
MUST_USE int cluster_find_volume(const struct cluster_handle *c, const char *name,
                                 struct found_group *ret, struct why *why);
/* The same, but it fails instead of waiting for busy disks. */
MUST_USE int cluster_find_volume_briefly(const struct cluster_handle *c, const char *name,
                                         struct found_group *ret, struct why *why);

#endif
