/* SPDX-License-Identifier: Apache-2.0 */
/* See client_unit.h. */
#include "tools/qbd/cluster/client_unit.h"

#include <stdio.h>

#include "base/util/file.h"
#include "base/util/parse.h"

#define SERVERS_MAX 3u /* Each silent server delays the boot by 20 s. */
#define SERVERS_TEXT_BYTES (SERVERS_MAX * (ADDRESS_MAX_BYTES + 1))

static const char unit_section[] =
    "# Connects a qbd volume as /dev/nbd0: systemctl enable --now " CLIENT_UNIT_PREFIX "VOLUME\n"
    "# For /dev/nbd1, copy this file to qbd-nbd1@.service.\n"
    "[Unit]\n"
    "Description=qbd volume %i as /dev/%j\n"
    "Wants=modprobe@nbd.service network-online.target remote-fs-pre.target\n"
    "After=modprobe@nbd.service network-online.target\n"
    "Before=remote-fs-pre.target\n"
    "StartLimitIntervalSec=0\n";

static const char commands[] =
    "Type=oneshot\n"
    "RemainAfterExit=yes\n"
    "Restart=on-failure\n"
    "RestartSec=5\n"
    "OOMScoreAdjust=-1000\n"
    "# The first server that answers gets the connection. With +single, a delayed write of an\n"
    "# earlier connection cannot replace newer data. Without -t, a silent server would make the\n"
    "# requests wait forever.\n"
    "ExecStart=sh -c 'while [ $$# -gt 0 ]; do \\\n"
    "    echo \"trying the server $$1\"; \\\n"
    "    timeout 20 nbd-client $$1 $$2 /dev/%j -N %i+single -b $$SECTOR_SIZE -t 60 \\\n"
    "        -cacertfile $$PKI/ca-cert.pem -certfile $$PKI/client-cert.pem \\\n"
    "        -keyfile $$PKI/client-key.pem && exit 0; \\\n"
    "    shift 2; \\\n"
    "done; exit 1' sh $SERVERS\n"
    "# A service may use the device without being ordered after this unit, so the first command\n"
    "# waits until no other unit is stopping.\n"
    "ExecStop=-timeout 10m sh -c 'while systemctl list-jobs --full | grep -v qbd-nbd | \\\n"
    "    grep -q \" stop  *running\"; do sleep 1; done'\n"
    "ExecStop=-umount --quiet --all-targets /dev/%j\n"
    "ExecStop=-timeout 5m sync\n"
    "ExecStop=nbd-client -d /dev/%j\n"
    "TimeoutStopSec=11min\n"
    "\n"
    "[Install]\n"
    "WantedBy=multi-user.target\n";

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
                           "%s\n"
                           "[Service]\n"
                           "# The addresses and ports of storage hosts.\n"
                           "Environment=\"SERVERS=%s\"\n"
                           "# The sector size that qbd volume show prints.\n"
                           "Environment=SECTOR_SIZE=4096\n"
                           "Environment=PKI=" CLIENT_UNIT_PKI_DIR "/%s\n"
                           "%s",
                           unit_section, servers, name, commands);
    if (err < 0)
        return why_set(why,
                       "cannot write %s/" CLIENT_UNIT_FILE ": %s; correct that, and run the same "
                       "command again",
                       dir, strerror(-err));
    return 0;
}
