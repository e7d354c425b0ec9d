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
    struct export_client *client = &c->client;
    client->peer = c->conn->identity;
    client->peer_is_cluster_host =
        client->peer && c->server->tls_is_cluster && tls_is_cluster_host(client->peer);
    client->who = (struct client_identity){.is_operator = client->peer_is_cluster_host};
    client->is_local = client->asked.relay ? client->asked.local : c->is_unix;

    /* The socket of an attachment runs on this machine, whatever its client says. */
    const struct nbd_binding *b = client->binding;
    client->boot = b ? b->boot : client->asked.relay ? c->agreed.boot : 0;
    client->standing = b ? b->standing : c->agreed.standing;

    bool speaks_for_client =
        client->asked.standby && !client->asked.watcher && client->peer_is_cluster_host;
    if (client->binding) {
        client->who = client->binding->who;
    } else if (speaks_for_client) {
        client->who = client->asked.client;
    } else if (client->peer) {
        memcpy(client->who.host, client->peer->name, sizeof client->who.host);
        memcpy(client->who.psk, client->peer->psk, sizeof client->who.psk);
    }

    /* The address can grant access. Without TLS, the server cannot tell a standby from a client. */
    bool is_believed =
        client->asked.client.address[0] && (client->peer_is_cluster_host || !c->server->tls);
    memcpy(client->who.address, is_believed ? client->asked.client.address : c->conn->peer,
           sizeof client->who.address);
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
