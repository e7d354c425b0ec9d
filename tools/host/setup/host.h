/* SPDX-License-Identifier: Apache-2.0 */
/* This host as a member of a cluster, and its host directory
 * (docs/reference/hosts.md#files-and-units).
 *
 * All functions of this folder that return int return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_HOST_H
#define QBD_TOOLS_HOST_SETUP_HOST_H

#include <sys/types.h>

#include "base/daemon/node_dir.h"
#include "tools/lib/common/command.h"

#define HOST_DEFAULT_SOCKETS "/run/qbd/volumes" /* Or run/volumes in another host directory. */
#define HOST_DIR_MAX 400
/* The names of the daemons add a suffix to the name of their host. */
#define HOST_NAME_LEN_MAX 54
#define HOST_IP_MAX 96
/* The name of the process that renews the certificate. It has a directory in nodes/ as well. */
#define HOST_RENEWER "renew"
#define HOST_NEW_MANAGER "new-manager" /* The manager's state, until it is complete. */

/* How this command starts daemons without systemd. Zero selects the defaults. */
struct host_launch {
    const char *bin_dir, *log_level;
    bool no_polling;
    uint32_t timeout_ms; /* The default is no limit: a replica may replay its log for minutes. */
};

struct host {
    char dir[HOST_DIR_MAX]; /* An absolute path. */
    struct host_launch launch;
    bool local; /* `dir` belongs to qbd local. host_load() refuses the other kind. */
    /* The contents of host.json. */
    struct uuid cluster;
    char name[NAME_MAX_BYTES], rack[NAME_MAX_BYTES];
    char role[NAME_MAX_BYTES]; /* "manager", "storage" or "client" */
    char user[NAME_MAX_BYTES]; /* The user of the daemons, or "" for the user of this command. */
    char manager_user[NAME_MAX_BYTES]; /* It is the same if the manager has no user of its own. */
    char ip[HOST_IP_MAX];              /* An IP address or a DNS name, at the time of joining. */
    char kubernetes_node[256];         /* The node whose pod has set the host up, or "". */
    bool fixed_address, systemd;
    bool witness;  /* Its disks take only witnesses and the catalog. */
    bool founding; /* qbd cluster init has not finished. */
};

struct host_path {
    char s[PATH_MAX];
};
/* Returns a path below the host directory. */
struct host_path host_path(const struct host *h, const char *format, ...) PRINTF_LIKE(2, 3);
/* Makes a path absolute, and resolves the symbolic links of the part that exists. */
MUST_USE int host_resolve(const char *path, struct host_path *ret, struct why *why);
/* Creates a directory and its missing parents. */
MUST_USE int host_make_dir(const char *path, mode_t mode, struct why *why);
/* Does the same for a directory that belongs to a daemon's user. The manager's user gets
 * ca/ and HOST_NEW_MANAGER, and may read tls/. */
MUST_USE int host_make_daemon_dir(const struct host *h, const char *path, mode_t mode,
                                  struct why *why);

/* NULL selects QBD_ROOT or the default. */
MUST_USE int host_set_dir(struct host *h, const char *dir, struct why *why);
bool host_has_joined(const struct host *h);
bool host_is(const struct host *h, const char *role);
/* Creates the host directory. Other commands cannot change it until this process ends. */
MUST_USE int host_lock(const struct host *h, struct why *why);
/* Does the same until the returned descriptor is closed. Returns -1 after a failure. */
MUST_USE int host_take_lock(const struct host *h, struct why *why);
MUST_USE int host_load(struct host *h, struct why *why);
MUST_USE int host_save(const struct host *h, struct why *why);

/* Calls fn for each daemon of the host, until a call fails. */
typedef int host_node_fn(void *user, const struct node_config *c, struct why *why);
MUST_USE int host_each_node(const struct host *h, host_node_fn *fn, void *user, struct why *why);
/* Returns the union of the host's address books. The caller frees it. */
struct book *host_book(const struct host *h);
/* Calls the API with the credentials of this host, as api_client_call() does. */
json_t *host_call(const struct host *h, const char *method, const char *path, json_t *body,
                  struct why *why);
/* Fails if a manager answers that this host was removed. It does not wait for a leader. */
MUST_USE int host_check_not_removed(const struct host *h, struct why *why);
/* Fails if the cluster would refuse the daemons of this build, because its format level is higher.
 * It asks each manager once, and relies on the host's own files if none answers. */
MUST_USE int host_check_level(const struct host *h, struct why *why);
/* Returns true if the book has this name only for removed nodes. */
bool host_node_is_removed(const struct book *book, const char *name);
/* Returns true if a daemon of this host was removed, or if another host has adopted its disk. */
bool host_node_has_left(const struct book *book, const struct node *own);
/* Merges a reply of the API into the book, and saves the book in `dir`. */
MUST_USE int host_take_book(struct book *book, json_t *json, const char *dir, struct why *why);
/* Waits a few seconds until the daemons of this host have saved all that `wanted` has. A command
 * must not save such a book itself, because it may come from a removed manager (R4). */
int host_await_book(const struct host *h, const struct book *wanted, struct why *why);
/* The same for the leader's book, or for another manager's if none leads. It does not wait for a
 * leader. */
int host_refresh_book(const struct host *h, struct why *why);
/* Lets the daemons serve without half of the hosts, until half of them answer again (R7). */
MUST_USE int host_allow_minority(const struct host *h, struct why *why);

#endif
