/* SPDX-License-Identifier: Apache-2.0 */
/* The cluster's own certificate authority (docs/guide/tls.md): a directory with its key, and one
 * below it for each party that it has signed. */
#ifndef QBD_TOOLS_ADMIN_PKI_H
#define QBD_TOOLS_ADMIN_PKI_H

#include "tools/common/cli.h"

#define PKI_CA_DAYS 3653
#define PKI_DAYS 1826
#define PKI_HOSTS_MAX 32

/* What a certificate is for: its OU, and on which ends of connections it may stand. */
struct pki_kind {
    const char *unit;
    bool server;
    const char *what;
};
const struct pki_kind *pki_find_kind(const char *unit); /* NULL: there is none */

struct pki_request {
    const struct pki_kind *kind;
    const char *name;
    const char *host[PKI_HOSTS_MAX]; /* names and addresses under which clients reach it */
    unsigned n_hosts;
    int days; /* may be negative: for tests */
};

/* Makes dir with a new authority; one that is there stays, and is an error. 0 or -1. */
MUST_USE int pki_init(const char *dir, int days, struct why *why);
/* Makes dir/NAME with a new key and certificate, in place of what was there. 0 or -1. */
MUST_USE int pki_issue(const char *dir, const struct pki_request *r, struct why *why);

#endif
