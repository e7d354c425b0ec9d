/* SPDX-License-Identifier: Apache-2.0 */
/*
 * TLS for NBD clients (docs/reference/tls.md): when it is required, and who a client is.
 *
 * In the NBD specification's terms, a server without credentials is in NOTLS mode. A server with
 * credentials is in SELECTIVETLS mode, or in FORCEDTLS mode if it requires TLS.
 */
#include <stdio.h>

#include "base/tls/tls.h"
#include "nbdserver/nbd/conn_internal.h"

bool nbd_offers_tls(const struct nbd_conn *c)
{
    /* "The server MUST operate in NOTLS mode unless ... the client replied with
     * NBD_FLAG_C_FIXED_NEWSTYLE". */
    return c->server->tls && c->fixed_newstyle && !c->client.binding;
}

bool nbd_needs_tls(const struct nbd_conn *c)
{
    return c->server->tls && c->server->tls_required && !c->conn->identity && !c->client.binding;
}

void nbd_tls_is_up(struct nbd_conn *c)
{
    char who[TLS_SUBJECT_MAX];
    nbd_client_log(&c->client, LOG_INFO, " authenticated as %s (%s)",
                   tls_identity_text(c->conn->identity, who), c->conn->identity->how);
}

/* Only a host of the cluster may speak for a client (docs/reference/failover.md#access-control). */
void nbd_identify(struct nbd_conn *c)
{
    struct export_client *k = &c->client;
    k->peer = c->conn->identity;
    k->peer_is_cluster_host = k->peer && c->server->tls_is_cluster && tls_is_cluster_host(k->peer);
    k->who = (struct client_identity){.is_operator = k->peer_is_cluster_host};
    k->is_local = k->asked.relay ? k->asked.local : c->is_unix;
    if (k->binding) {
        k->who = k->binding->who;
    } else if (k->asked.standby && !k->asked.watcher && k->peer_is_cluster_host) {
        k->who = k->asked.client;
    } else if (k->peer) {
        memcpy(k->who.host, k->peer->name, sizeof k->who.host);
        memcpy(k->who.psk, k->peer->psk, sizeof k->who.psk);
    }
    /* The address can grant access. Without TLS, the server cannot tell a standby from a client. */
    bool is_believed = k->asked.client.address[0] && (k->peer_is_cluster_host || !c->server->tls);
    memcpy(k->who.address, is_believed ? k->asked.client.address : c->conn->peer,
           sizeof k->who.address);
}

uint32_t nbd_deny(struct nbd_conn *c, const struct why *why)
{
    if (c->client.asked.standby)
        return NBD_REP_ERR_TLS_REQD; /* The standby knows whether its client can start TLS. */
    if (!c->said_forbidden)
        nbd_client_log(&c->client, LOG_WARNING, ": %s", why->text);
    c->said_forbidden = true;
    return c->conn->identity || !nbd_offers_tls(c) ? NBD_REP_ERR_POLICY : NBD_REP_ERR_TLS_REQD;
}
