/* SPDX-License-Identifier: Apache-2.0 */
/* The manager creates, moves and deletes volumes (docs/internals/cluster.md).
 *
 * The manager that holds the catalog leads. The others only watch the disks. On its own host,
 * a manager keeps only a copy of the configuration. All its work runs on one reactor over
 * base/io/io.h. */
#ifndef QBD_MANAGER_MANAGER_H
#define QBD_MANAGER_MANAGER_H

#include "base/rpc/book.h"
#include "base/io/io.h"
#include "base/tls/pki.h"
#include "manager/control/leader.h"
#include "manager/plan/plan.h"

struct copy_store;
struct keyring;
struct launcher;

struct manager_options {
    /* The book and the credentials must outlive the manager. The owner runs discovery. */
    struct book *book;
    struct tls *tls; /* NULL selects plain text. */
    /* The cluster's CA. Its texts are not copied. If they are NULL, no host can join or renew. */
    struct pki_authority authority;
    const struct keyring *keyring; /* It must outlive the manager, and may have no key. */
    struct node self;
    const char *listen; /* For the wire protocol. NULL selects self.address. */
    struct manager_timing timing;
    struct span_bounds span_bounds; /* All zeroes select SPAN_BOUNDS_DEFAULT. */
    /* It runs backups, and must outlive the manager. If it is NULL, all backup jobs fail. */
    struct launcher *launcher;
    struct copy_store *copy_store; /* It must outlive the manager (manager/config/copy_store.h). */
    /* The URL of the web page if it is on a loopback port, or NULL. It is not copied. */
    const char *loopback_page;
    bool in_pod; /* It selects the advice for a cluster that the Helm chart runs. */
};

/* Starts a manager. It waits for a catalog, and founds one only on POST /v1/catalog. Returns 0, or
 * the error of io_listen(). */
MUST_USE int manager_open(struct reactor *r, const struct manager_options *o, struct manager **ret);
/* Answers all API requests, releases the catalog and closes the connections. Then it calls `done`,
 * never from inside this call. */
void manager_close(struct manager *m, void (*done)(void *user), void *user);
/* Frees a manager after `done` was called. Accepts NULL. */
void manager_free(struct manager *m);

#endif
