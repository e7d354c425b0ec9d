/* SPDX-License-Identifier: Apache-2.0 */
/* See client_unit.h. */
#include "tools/qbd/cluster/client_unit.h"

#include <stdio.h>

#include "base/util/file.h"
#include "base/util/parse.h"

#define SERVERS_MAX 3u /* Each silent server delays the boot by 20 s. */
#define SERVERS_TEXT_BYTES (SERVERS_MAX * (ADDRESS_MAX_BYTES + 1))

/* The build makes these bytes from the file qbd-nbd@.service in this folder. */
static const char common_text[] = {
#include <client_unit.inc>
    '\0'};

/* Stores "HOST PORT HOST PORT ...". A front end of a client host has no such address. */
static void list_servers(const struct book *book, char ret[SERVERS_TEXT_BYTES])
{
    struct node frontend;
    uint32_t cursor = 0;
    char *at = ret;
    *at = '\0';

    for (unsigned n = 0; n < SERVERS_MAX && book_next(book, ROLE_FRONTEND, &cursor, &frontend);) {
        struct host_port server;
        const char *address = frontend.client_address;
        if (parse_unix_path(address) || parse_host_port(address, &server) < 0)
            continue;

        at += snprintf(at, ADDRESS_MAX_BYTES + 1, "%s%s %u", n ? " " : "", server.host,
                       (unsigned)server.port);
        n++;
    }
}

int client_unit_write(const char *dir, const char *name, const struct book *book, struct why *why)
{
    char servers[SERVERS_TEXT_BYTES];
    list_servers(book, servers);

    int err = file_replace(dir, CLIENT_UNIT_FILE, 0644,
                           "%s"
                           "# The addresses and ports of storage hosts.\n"
                           "Environment=\"SERVERS=%s\"\n"
                           "Environment=PKI=" CLIENT_UNIT_PKI_DIR "/%s\n",
                           common_text, servers, name);
    if (err < 0)
        return why_set(why,
                       "cannot write %s/" CLIENT_UNIT_FILE ": %s; correct that, and run the same "
                       "command again",
                       dir, strerror(-err));
    return 0;
}
