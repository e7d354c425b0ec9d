#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The status finds paths that admit connections, but drop large packets."""
from hosts import enter_network, ip, make_host, make_switch
from qbdtest import main, require, run, wait_until


def broken_paths(host):
    problems = host.json("status")["problems"]
    return {p["subject"]: p["message"] for p in problems if p["code"] == "path_broken"}


def filter_input(host, rule):
    chain = "add chain ip test in { type filter hook prerouting priority -300; }"
    run([*host.prefix, "nft", f"add table ip test; {chain}; add rule ip test in {rule}"])


def may_stop(host):
    return host.qbd("host", "ok-to-stop", host.name, check=False).returncode == 0


def scenario(t):
    make_switch()
    a, b, c, client = hosts = [make_host(t, number) for number in range(1, 5)]
    for host in hosts:
        ip(f"link set dev {host.name} mtu 9000")
        ip("link set dev eth0 mtu 9000 gso_max_segs 1", host.prefix)

    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    client.join(a.token("--role", "client"))
    wait_until("a host may stop", lambda: may_stop(a), 90, 1)

    # Each path drops packets in only one direction.
    filter_input(b, f"ip saddr {c.address} meta length > 1500 drop")
    filter_input(a, f"ip saddr {client.address} meta length > 4000 drop")
    subjects = {f"{b.name} and {c.name}", a.name}
    wait_until("both paths are reported", lambda: set(broken_paths(a)) == subjects, 150, 1)
    require("MTU" in broken_paths(a)[a.name], broken_paths(a))
    require(not may_stop(a) and may_stop(b), "ok-to-stop does not count the right paths")

    for host in a, b:
        run([*host.prefix, "nft", "delete table ip test"])
    wait_until("the paths work", lambda: not broken_paths(a) and may_stop(a), 90, 1)


enter_network()
main(scenario)
