/* SPDX-License-Identifier: Apache-2.0 */
/* Parsers for the names, numbers and addresses that users type. */
#ifndef QBD_BASE_UTIL_PARSE_H
#define QBD_BASE_UTIL_PARSE_H

#include "base/util/types.h"

#define NAME_RULE "use 1 to 63 letters, digits, '-', '_' and '.', and do not begin with '-' or '.'"
/* Returns true if the name follows NAME_RULE. Such a name is safe in messages, paths and URIs. */
bool parse_is_valid_name(const char *name);
/* Splits VOLUME@NAME. Returns false unless both names are valid. */
MUST_USE bool parse_snapshot_name(const char *text, char volume[NAME_MAX_BYTES],
                                  char snapshot[NAME_MAX_BYTES]);

/* These functions return 0, -EINVAL for malformed text, or -ERANGE. */

/* Parses a decimal number from `min` to `max`. */
MUST_USE int parse_decimal(const char *s, uint64_t min, uint64_t max, uint64_t *ret);
/* Parses a size such as "512", "64K", "10GiB" or "1.5T". The suffixes are powers of 1024. */
MUST_USE int parse_size(const char *s, uint64_t *ret_bytes);
/* Parses a duration such as "500ms", "30s", "15m", "2h" or "7d". The unit is required. */
MUST_USE int parse_duration(const char *s, uint64_t *ret_ns);
/* Parses a time of RFC 3339 in UTC as seconds since 1970. It drops a fraction of a second. */
MUST_USE int parse_time(const char *s, int64_t *ret_s);

struct host_port {
    char host[256]; /* Without brackets. */
    uint16_t port;
    bool is_v6;
};
/* Splits "HOST:PORT" or "[V6]:PORT". */
MUST_USE int parse_host_port(const char *s, struct host_port *ret);
void parse_join_host_port(char ret[ADDRESS_MAX_BYTES], const char *host, unsigned port);
/* Returns the path in "unix:PATH", or NULL for another address. */
const char *parse_unix_path(const char *address);

#endif
