/* SPDX-License-Identifier: Apache-2.0 */
/* A volume's list of clients (docs/guide/security.md). Commas separate its elements:
 *
 *   NAME                 the certificate with this common name
 *   psk:NAME             the pre-shared key with this name
 *   all                  every client with a certificate or a pre-shared key
 *   plain:NETWORK/BITS   the clients in this network that have neither
 *   storage:listed       no client; a storage host needs an element to write
 *   csi:ID               no client; it marks a list that the CSI controller maintains */
#ifndef QBD_BASE_PROTO_CLIENT_LIST_H
#define QBD_BASE_PROTO_CLIENT_LIST_H

#include <jansson.h>
#include <netinet/in.h>

#include "base/proto/membership.h"
#include "base/util/why.h"

#define CLIENT_ALL "all"
#define CLIENT_PSK "psk:"
#define CLIENT_PLAIN "plain:"
#define CLIENT_CSI "csi:"
#define CLIENT_STORAGE_LISTED "storage:listed"

bool client_list_has(const char *list, const char *element);
/* Counts the elements that begin with the prefix. */
unsigned client_list_count(const char *list, const char *prefix);
/* Returns true if a plain element contains the address. */
bool client_list_has_address(const char *list, const struct in6_addr *address);
/* Returns true if the list or an operator's attachment admits the certificate with this name. */
bool label_admits_name(const struct label *label, const char *name);

/* Returns a new array of the elements. */
json_t *client_list_split(const char *list);
/* Reverses client_list_split(). NULL gives the empty list. */
void client_list_join(char list[LABEL_CLIENTS_BYTES], json_t *elements);
/* Adds the missing elements of an untrusted array. Returns 0, or -1 after it has added some. */
MUST_USE int client_list_add(char list[LABEL_CLIENTS_BYTES], json_t *elements, struct why *why);
void client_list_remove(char list[LABEL_CLIENTS_BYTES], json_t *elements);

/* Takes the address from the peer of a connection. IPv4 is mapped into IPv6, and a unix socket
 * counts as 127.0.0.1. */
MUST_USE bool client_address_parse(const char *peer, struct in6_addr *ret);

#endif
