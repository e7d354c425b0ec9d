/* SPDX-License-Identifier: Apache-2.0 */
/* The rules by which a volume's label admits clients (docs/reference/nbd.md#export-names). */
#ifndef QBD_NBDSERVER_SERVICE_ACCESS_H
#define QBD_NBDSERVER_SERVICE_ACCESS_H

#include "base/proto/client_list.h"
#include "base/rpc/lookup.h"
#include "nbdserver/nbd/directory.h"

struct access_policy {
    const struct book *book;
    /* It is false only in simulations. No client has an identity then, so an empty list is open. */
    bool has_tls;
    bool admits_local; /* As in struct service_options. */
};

struct access_element {
    char text[sizeof CLIENT_PSK + NAME_MAX_BYTES + TLS_PSK_NAME_MAX];
};

/* Returns the element of a list that admits only this client. */
struct access_element access_element_of(const struct client_identity *who);
/* Returns true if the client may read the volume and its snapshots. */
bool access_is_listed(const struct label *label, const struct client_identity *who,
                      const struct access_policy *p);
/* Returns true if the client may learn about volumes that do not admit it. */
bool access_sees_all(const struct export_client *client, const struct access_policy *p);
/* The refusal for a client that has a token but is not listed. The usual advice, to list it, could
 * open the volume to a fenced host. */
#define ACCESS_ENDED                                                                           \
    "no longer admitted: this host was fenced, or was removed from the client list; stop the " \
    "volume's users here, and detach it"
/* Refuses a client. The answer does not tell whether the volume exists. `volume` may be "". */
void access_deny(const char *volume, const struct export_client *client, struct export_answer *ret);
/* Sets ret->verdict to EXPORT_ADMIT, or to a refusal with its reason. */
void access_check(const struct label *label, const struct export_client *client,
                  const struct access_policy *p, struct export_answer *ret);

#endif
