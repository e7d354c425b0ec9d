#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A host with IPv6 privacy extensions publishes its stable address, and not a temporary one."""
import json
import sys

from hosts import SMALL, enter_network, ip, make_host, make_switch
from qbdtest import SKIPPED, main, require, run, wait_until


def give_address(host, address):
    """The kernel derives a temporary address from it, which new connections prefer."""
    ip("address flush dev eth0", host.prefix)
    ip(f"address add {address}/64 dev eth0 mngtmpaddr", host.prefix)
    show = [*host.prefix, "ip", "address", "show", "dev", "eth0"]
    wait_until("a temporary address", lambda: "temporary" in run(show).stdout)
    wait_until("usable addresses", lambda: "tentative" not in run(show).stdout)
    host.address = address


def await_address(host):
    def is_listed():
        result = host.qbd("host", "list", "--json", check=False)
        return not result.returncode and f'"{host.address}"' in result.stdout

    wait_until(f"{host.name} has the address {host.address}", is_listed, 60, 0.5)


def scenario(t):
    make_switch()
    a, b = [make_host(t, number) for number in (1, 2)]
    for host, address in (a, "2001:db8::11"), (b, "2001:db8::12"):
        script = "cd /proc/sys/net/ipv6/conf/eth0; echo 2 >use_tempaddr; echo 0 >accept_dad"
        if run([*host.prefix, "sh", "-ec", script], check=False).returncode:
            print("SKIP: this machine has no IPv6")
            sys.exit(SKIPPED)
        give_address(host, address)

    # Without another host, there is no route to go by.
    a.init()
    give_address(a, "2001:db8::21")
    await_address(a)

    b.qbd("cluster", "join", a.token(), b.disk(), "--no-systemd", "--name", b.name, *SMALL)
    chosen = json.loads(b.read("host.json"))["address"]
    require(chosen == b.address, f"the join has chosen {chosen}")


enter_network()
main(scenario)
