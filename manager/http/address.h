/* SPDX-License-Identifier: Apache-2.0 */
/* The IP addresses of callers. An IPv4 address is held in its mapped IPv6 form. */
#ifndef QBD_MANAGER_HTTP_ADDRESS_H
#define QBD_MANAGER_HTTP_ADDRESS_H

#include <netinet/in.h>

#include "base/util/types.h"

MUST_USE bool http_address_parse(const char *text, struct in6_addr *ret);
/* Returns the address of the peer or of the local end of a socket. It is :: after an error. */
struct in6_addr http_address_of(int fd, bool peer);
void http_address_format(struct in6_addr a, char ret[INET6_ADDRSTRLEN]);
/* One IPv6 host can use all addresses of its network, so only that network identifies a caller. */
void http_address_format_caller(struct in6_addr a, char ret[INET6_ADDRSTRLEN]);

#endif
