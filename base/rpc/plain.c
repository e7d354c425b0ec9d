/* SPDX-License-Identifier: Apache-2.0 */
/* See plain.h. */
#include "base/rpc/plain.h"

#include <stdio.h>

#include "base/util/crc32c.h"
#include "base/util/uuid.h"

/* An attacker could otherwise fill a volume with records, and relabel it as the newest catalog. */
static bool has_catalog_label(const struct membership *all, uint32_t n)
{
    for (uint32_t i = 0; all && i < n; i++)
        if (all[i].label.flags & LABEL_CATALOG)
            return true;
    return false;
}

bool plain_may_carry(const struct msg *m)
{
    /* No message may bring the label of a catalog, in an entry or in a membership. */
    const struct entry *e = wire_msg_entry(m);
    if (e)
        return e->kind != ENTRY_MEMBER || !has_catalog_label(&e->u->membership, 1);

    switch (m->type) {
    case MSG_QUERY_ACK:
    case MSG_NACK:
        return !has_catalog_label(m->u.holder.membership, 1);
    case MSG_PROMISE:
        return !has_catalog_label(m->u.promise.memberships, m->u.promise.n_memberships);
    case MSG_TABLE_REPLY:
        return !has_catalog_label(&m->u.table_reply->membership, 1);
    case MSG_REGIONS_REPLY:
        return !has_catalog_label(m->u.regions_reply.membership, 1);
    default:
        /* The types from CREATE on are for operators and managers, and need TLS. */
        return m->type > MSG_HELLO && m->type < MSG_CREATE;
    }
}

/* The name depends on the port, so a connection does not bypass a proxy that the book names. It
 * does not depend on the host, which may be a wildcard for the listener. */
void plain_local_address(const struct uuid *disk, const char *address, char ret[ADDRESS_MAX_BYTES])
{
    char identity[37];
    const char *colon = strrchr(address, ':'), *port = colon ? colon + 1 : "";
    snprintf(ret, ADDRESS_MAX_BYTES, IO_LOCAL_PREFIX "%s/%08x", uuid_format(disk, identity),
             crc32c(port, strlen(port)));
}
