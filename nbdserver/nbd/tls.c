/* SPDX-License-Identifier: Apache-2.0 */
/*
 * TLS for NBD clients (docs/guide/tls.md): when it is required, and which client may use which
 * export.
 *
 * In the NBD specification's terms, a server without credentials is in NOTLS mode. A server with
 * credentials is in SELECTIVETLS mode, or in FORCEDTLS mode if it requires TLS.
 */
#include <stdio.h>

#include "base/daemon/config.h"
#include "base/tls/tls.h"
#include "nbdserver/nbd/conn_internal.h"

bool nbd_offers_tls(const struct nbd_conn *c)
{
    /* "The server MUST operate in NOTLS mode unless ... the client replied with
     * NBD_FLAG_C_FIXED_NEWSTYLE". */
    return c->server->tls && c->fixed_newstyle;
}

bool nbd_needs_tls(const struct nbd_conn *c)
{
    return c->server->tls && c->server->tls_required && !c->conn->identity;
}

void nbd_tls_is_up(struct nbd_conn *c)
{
    char who[TLS_SUBJECT_MAX];
    log_info("NBD client %s authenticated as %s (%s)", c->conn->peer,
             tls_identity_text(c->conn->identity, who), c->conn->identity->how);
}

/*
 * Another front end may use every export. It acts for its own clients, which it has checked against
 * the same list (docs/guide/failover.md#access-control). An operator's certificate counts as a
 * front end's, as it does at the replicas.
 */
static bool is_front_end(const struct nbd_server *s, const struct tls_identity *who)
{
    return s->tls_is_cluster &&
           (strcmp(who->unit, "frontend") == 0 || strcmp(who->unit, "operator") == 0);
}

static const struct tls_identity *identity_of(const struct nbd_conn *c)
{
    static const struct tls_identity nobody;
    return c->conn->identity ? c->conn->identity : &nobody;
}

bool nbd_may_use(const struct nbd_conn *c, const char *export_name)
{
    const struct cluster_config *config = c->server->access;
    const struct tls_identity *who = identity_of(c);
    return !config || is_front_end(c->server, who) ||
           config_client_may(config, export_name, who->subject, who->psk);
}

uint32_t nbd_forbids(struct nbd_conn *c, const struct export *x, char why[NBD_FORBIDDEN_MAX])
{
    char text[TLS_SUBJECT_MAX];
    if (nbd_may_use(c, x->name))
        return 0;
    snprintf(why, NBD_FORBIDDEN_MAX, "access to volume %s is denied for %s", x->name,
             tls_identity_text(identity_of(c), text));
    if (c->conn->identity || !nbd_offers_tls(c)) {
        if (!c->said_forbidden)
            log_warning("NBD client %s: %s", c->conn->peer, why);
        c->said_forbidden = true;
        return NBD_REP_ERR_POLICY;
    }
    snprintf(why, NBD_FORBIDDEN_MAX, "volume %s requires TLS", x->name);
    return NBD_REP_ERR_TLS_REQD;
}
