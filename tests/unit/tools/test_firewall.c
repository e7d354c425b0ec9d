/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the listings of firewalls. package/firewalls has the real programs. */
#include "tools/host/setup/firewall.h"

#include "tests/lib/test.h"

#define UFW_HEAD "Status: active\nDefault: deny (incoming), allow (outgoing)\n"

static const struct firewall ufw = {FIREWALL_UFW, ""}, firewalld = {FIREWALL_FIREWALLD, "work"};

/* `command` is NULL if no port of a host with two disks stays closed. */
static void expect(const struct firewall *f, const char *listing, const char *command)
{
    static const unsigned used[] = {7400, 7401, 7402, 7410, 7411, 10809};
    struct port_set ports = {0};
    for (size_t i = 0; i < ARRAY_LEN(used); i++)
        ports.has[used[i]] = true;

    firewall_remove_open(f, listing, &ports);
    if (!command) {
        assert_null(memchr(ports.has, true, sizeof ports.has));
        return;
    }

    struct why found = firewall_command(f, &ports);
    assert_string_equal(found.text, command);
}

TEST(firewalld_opens_only_the_tcp_ports_in_its_line_of_ports)
{
    expect(&firewalld,
           "work\n  target: default\n  ports: 7401/tcp 7400/udp 7411-10808/tcp\n"
           "  source-ports: 10809/tcp\n",
           "firewall-cmd --permanent --zone=work --add-port=7400/tcp --add-port=7402/tcp "
           "--add-port=7410/tcp --add-port=10809/tcp && firewall-cmd --reload");
    expect(&firewalld, "work\n  target: default\n  ports: 1025-65535/tcp\n", NULL);
    expect(&firewalld, "work\n  target: ACCEPT\n  ports: \n", NULL);
}

TEST(ufw_opens_only_the_destination_ports_of_incoming_rules)
{
    expect(&ufw,
           UFW_HEAD "7400/tcp  DENY IN  Anywhere\n7401  ALLOW OUT  Anywhere\n"
                    "22/tcp  ALLOW IN  10809/tcp\n2001:8000::1 22  ALLOW IN  Anywhere (v6)\n",
           "ufw allow 7400:7402,7410:7411,10809/tcp");
    expect(&ufw, UFW_HEAD "7400:7402,7410:99999/tcp  ALLOW IN  192.0.2.0/24\n", NULL);
    expect(&ufw, "Status: active\nDefault: allow (incoming), allow (outgoing)\n", NULL);
}
