/* SPDX-License-Identifier: Apache-2.0 */
/* The rules by which a volume's label admits clients (docs/guide/nbd.md#export-names). */
#ifndef QBD_NBDSERVER_ACCESS_H
#define QBD_NBDSERVER_ACCESS_H

#include "nbdserver/nbd/directory.h"

static inline bool access_is_exported(const struct label *label)
{
    return label->state == LABEL_LIVE && !(label->flags & (LABEL_CATALOG | LABEL_HIDDEN));
}

/* Returns true if the label's client list admits the client. */
bool access_is_listed(const struct label *label, const struct client_identity *who);
/*
 * Sets ret->verdict to EXPORT_ADMIT, or to a refusal with its reason. The host of an exclusive
 * attachment is verified only if the cluster has TLS.
 */
void access_check(const struct label *label, const struct export_client *client, bool has_tls,
                  struct export_answer *ret);

#endif
