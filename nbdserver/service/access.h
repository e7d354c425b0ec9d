/* SPDX-License-Identifier: Apache-2.0 */
/* The rules by which a volume's label admits clients (docs/reference/nbd.md#export-names). */
#ifndef QBD_NBDSERVER_SERVICE_ACCESS_H
#define QBD_NBDSERVER_SERVICE_ACCESS_H

#include "base/rpc/lookup.h"
#include "nbdserver/nbd/directory.h"

/* Returns true if the client may read the volume: it is in the list, or it is a storage host. */
bool access_is_listed(const struct label *label, const struct client_identity *who);
/*
 * Sets ret->verdict to EXPORT_ADMIT, or to a refusal with its reason. The host of an exclusive
 * attachment is verified only if the cluster has TLS. A snapshot needs only the client list. A
 * storage host that is not in the list may write only through an exclusive attachment.
 */
void access_check(const struct label *label, const struct export_client *client, bool has_tls,
                  struct export_answer *ret);

#endif
