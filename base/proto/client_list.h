/* SPDX-License-Identifier: Apache-2.0 */
/* Who may use a volume: its list of clients (docs/reference/trust.md), and the tokens of its
 * attached hosts (docs/internals/fencing.md). Both are stored in the label's field `clients`.
 *
 * Commas separate the elements of the list:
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

/* The end of the field has the writer's lock, because a label has no other spare byte. A stored
 * list may be longer. It stays valid, and may become shorter. */
#define LABEL_SPARE_BYTES 64
#define CLIENT_LIST_MAX (LABEL_CLIENTS_BYTES - LABEL_SPARE_BYTES - 1)

#define CLIENT_ALL "all"
#define CLIENT_PSK "psk:"
#define CLIENT_PLAIN "plain:"
#define CLIENT_CSI "csi:"
#define CLIENT_STORAGE_LISTED "storage:listed"

/* The kinds of elements, in the order of the list above. */
enum client_element {
    ELEMENT_NAME = 1,
    ELEMENT_PSK = 2,
    ELEMENT_ALL = 4,
    ELEMENT_PLAIN = 8,
    ELEMENT_STORAGE_LIMIT = 16,
    ELEMENT_CSI = 32,
};

/* The element ends at a comma or a NUL. */
enum client_element client_element_kind(const char *element);
/* Returns true for the element with which the CSI controller marks the list of this volume. */
bool client_element_marks_volume(const char *element, const char *volume_id);

bool client_list_has(const char *list, const char *element);
/* Counts the elements whose kind is in a set of enum client_element. */
unsigned client_list_count(const char *list, unsigned kinds);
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
/* Returns -1 for an element that can admit no client, such as "Plain:10.0.0.0/8". A stored list may
 * have one, so client_list_add() accepts it. */
MUST_USE int client_element_check(const char *element, struct why *why);
void client_list_remove(char list[LABEL_CLIENTS_BYTES], json_t *elements);

/* Takes the address from the peer of a connection. IPv4 is mapped into IPv6, and a unix socket
 * counts as 127.0.0.1. */
MUST_USE bool client_address_parse(const char *peer, struct in6_addr *ret);
bool client_address_is_loopback(const char *peer);
/* Parses an address without a port or brackets. */
MUST_USE bool client_ip_parse(const char *text, struct in6_addr *ret);

/* ---- the list and the tokens in a label ---- */

/* A label below this level has only its own token. */
#define HOST_TOKEN_LEVEL 2u

/* A host that has attached the volume. */
struct host_token {
    char host[NAME_MAX_BYTES];
    uint64_t token;
    bool admits;     /* An operator has attached the host, so it needs no element in the list. */
    uint32_t index;  /* Its place among the attached hosts. */
    uint32_t boot;   /* The boot that may write with the token, or 0 if none is recorded. */
    uint32_t cursor; /* Private to label_next_attachment(). */
};

/* Returns the label's list of clients, which lives as long as the label. */
const char *label_clients(const struct label *label);
/* Replaces the list and keeps the tokens. Returns false, and changes nothing, if it does not fit.
 */
MUST_USE bool label_set_clients(struct label *label, const char *list);

/* Iterates over the attached hosts, oldest first. Start with a zeroed *t. */
bool label_next_attachment(const struct label *label, struct host_token *t);
/* These functions return false if there is no such attachment. `ret` may be NULL. */
bool label_find_attachment(const struct label *label, const char *host, struct host_token *ret);
bool label_find_token(const struct label *label, uint64_t token, struct host_token *ret);
unsigned label_count_attachments(const struct label *label);
/* Returns false for a token that is left over, because the CSI driver has unpublished its node. */
bool label_attachment_is_in_use(const struct label *label, const struct host_token *t);
/* Returns true for the token of an attached host, and for the label's token of a shared volume. */
bool label_accepts_token(const struct label *label, uint64_t token);
/* Returns true if `to` has another list than `from`, ends a token or the writer's lock, or passes
 * one of them to another machine. */
bool label_may_exclude(const struct label *from, const struct label *to);

/* Ends all tokens, and bars the writer that has the lock. The volume becomes exclusive to `host`,
 * or shared if that is "". `token` must be random. */
void label_reset_attachments(struct label *label, const char *host, uint64_t token);
/* Gives a token to a host that has none. `m` must be an edit of the committed membership, whose
 * slot makes the token unique. Returns false, and changes nothing, if the label has no room. */
MUST_USE bool membership_add_attachment(struct membership *m, const char *host, bool admits);
/* Lets only this boot write with the token. t->index must be below LABEL_BOOTS_MAX. */
void label_record_boot(struct label *label, const struct host_token *t, uint32_t boot);
/* Ends the host's token, if it has one. When the last host of an exclusive volume leaves, the
 * volume becomes shared under `new_token`, which must be random. If a client has the writer's lock
 * then, the label's token is retired instead, so that this client stays connected. */
void label_remove_attachment(struct label *label, const char *host, uint64_t new_token);
/* Returns true if `to` accepts a token that may have ended before `from`, or makes the volume
 * exclusive while clients without the writer's lock stay connected. */
bool membership_revives_token(const struct membership *from, const struct label *to);

#endif
