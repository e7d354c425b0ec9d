/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The cluster's own certificate authority, or CA (docs/guide/tls.md#credentials). It is a directory
 * with the CA's key and one subdirectory for each party whose certificate it has signed.
 */
#ifndef QBD_TOOLS_ADMIN_PKI_H
#define QBD_TOOLS_ADMIN_PKI_H

#include "tools/common/cli.h"

#define PKI_CA_DAYS 3653
#define PKI_DAYS 1826
#define PKI_HOSTS_MAX 32

/*
 * The purpose of a certificate: its organizational unit (OU), and whether it is valid for a server
 * as well as for a client.
 */
struct pki_kind {
    const char *unit;
    bool server;
    const char *what;
};
/* Returns the kind with this OU, or NULL if there is none. */
const struct pki_kind *pki_find_kind(const char *unit);

struct pki_request {
    const struct pki_kind *kind;
    const char *name;
    /* The host names and addresses at which clients reach the party. */
    const char *host[PKI_HOSTS_MAX];
    unsigned n_hosts;
    int days; /* validity; tests use a negative value to get an expired certificate */
};

/*
 * Creates `dir` with a new CA that is valid for `days`. Fails if a CA exists there, and leaves it
 * unchanged. Returns 0 or -1.
 */
MUST_USE int pki_init(const char *dir, int days, struct why *why);
/* Creates dir/NAME with a new key and certificate, replacing any existing ones. Returns 0 or -1. */
MUST_USE int pki_issue(const char *dir, const struct pki_request *r, struct why *why);

#endif
