/* SPDX-License-Identifier: Apache-2.0 */
/* Gets and renews this host's certificate (docs/reference/tls.md). The key never changes, so
 * replacing one file after the other never leaves a certificate beside the wrong key.
 * A result of type int is 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_HOST_SETUP_CREDENTIALS_H
#define QBD_TOOLS_HOST_SETUP_CREDENTIALS_H

#include "base/api/join_token.h"
#include "tools/host/setup/host.h"

/* Creates the CA unless it exists, and signs and records the first host's key. */
MUST_USE int credentials_found(const struct host *h, int64_t life_s, struct why *why);
/* Does the same after the CA was lost, and gets the digest of the host's key. The certificates of
 * the old CA stay valid. */
MUST_USE int credentials_refound(const struct host *h, struct pki_digest *ret_key, struct why *why);
/* Gets the address book from the manager at HOST:PORT, and a certificate if the present one is
 * unusable. With `key`, it trusts that manager instead of the recorded ones, and accepts its CA. */
MUST_USE int credentials_reconnect(const struct host *h, const char *manager,
                                   const struct pki_digest *key, struct why *why);
/* For a local cluster: signs and records a key, unless the certificate in HOST_DIR/dir is valid and
 * covers the request's hosts. */
MUST_USE int credentials_ensure(const struct host *h, const char *dir, const struct pki_request *r,
                                struct why *why);
/* Saves the credentials and the address book that a token gives, and updates h->role. */
MUST_USE int credentials_join(struct host *h, const struct join_token *t, struct why *why);
/* Returns true if a manager accepts the host's present certificate. */
bool credentials_work(const struct host *h);
/* Restores missing or damaged files from their copies on this host, or with the CA if this user can
 * read it. It needs no daemon. */
MUST_USE int credentials_repair(const struct host *h, struct why *why);
/* Gets a new certificate from the managers. It needs no leader, and the old one may be expired. */
MUST_USE int credentials_renew(const struct host *h, struct why *why);

struct credentials_check {
    bool has_failed;   /* For the certificate or for the operator key. */
    bool cannot_renew; /* The failure concerns the certificate. */
    struct why why;
    /* Only a client host asks the managers for the address book. */
    struct {
        bool was_asked, has_changed, has_failed;
        struct why why;
    } book;
};

/* Repairs the credentials, and renews them if that is due. With `always_ask`, it also tries a
 * renewal that is not due. It updates *life_s, which is the life of a new certificate. */
void credentials_check(const struct host *h, bool always_ask, int64_t *life_s,
                       struct credentials_check *ret);

#endif
