/* SPDX-License-Identifier: Apache-2.0 */
/* The token with which a host joins a cluster (docs/guide/security.md#create-tokens). */
#ifndef QBD_BASE_API_JOIN_TOKEN_H
#define QBD_BASE_API_JOIN_TOKEN_H

#include "base/proto/cluster.h"
#include "base/tls/pki.h"

#define JOIN_SECRET_BYTES 16
#define JOIN_SECRET_TEXT_BYTES (2 * JOIN_SECRET_BYTES + 1)
#define JOIN_MANAGERS_MAX 3
#define JOIN_TOKEN_TEXT_MAX 576

struct join_token {
    struct uuid cluster;
    struct pki_digest authority; /* The digest of the whole file ca-cert.pem. */
    uint8_t secret[JOIN_SECRET_BYTES];
    bool storage;    /* If it is false, the token admits only a client host. */
    bool reinstalls; /* It is for a former storage host, which stays one even without a disk. */
    unsigned n_managers;
    char manager[JOIN_MANAGERS_MAX][ADDRESS_MAX_BYTES]; /* The addresses of the API. */
    /* The secret goes only to a manager with one of these keys, because a removed manager still has
     * the CA. */
    unsigned n_keys;
    struct pki_digest key[JOIN_MANAGERS_MAX];
};

/* It leaves out the last address if the token would be too long. */
void join_token_format(const struct join_token *t, char text[JOIN_TOKEN_TEXT_MAX]);
/* Parses untrusted text. Returns NULL, or a static description of the error. */
MUST_USE const char *join_token_parse(const char *text, struct join_token *ret);
/* Replaces the addresses by those of an untrusted list with commas, unless that is "". Returns
 * false if the list is not valid. */
MUST_USE bool join_token_set_addresses(struct join_token *t, const char *list);
#define JOIN_ADDRESSES_RULE "a site can have up to three addresses, each as HOST:PORT"
/* Formats the secret as the API expects it. */
void join_token_secret(const struct join_token *t, char text[JOIN_SECRET_TEXT_BYTES]);

#endif
