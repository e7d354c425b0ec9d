#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A client host follows the managers while a cluster of five hosts shrinks to one. If it cannot,
the status says so (docs/internals/trust.md, R4)."""
import json
import re
import signal

from hosts import Host
from qbdtest import SCALE, main, require, wait_until


def wait(what, condition):
    wait_until(what, condition, 90 * SCALE, 0.5)


def daemons(client, role):
    """The hosts that have such a daemon, in the book that the client host keeps up to date."""
    try:
        nodes = json.loads(client.read("nodes/renew/book.json"))["nodes"]
    except FileNotFoundError:
        return ""
    return "".join(sorted(n["host"] for n in nodes if n["role"] == role and not n["removed"]))


def outdated_hosts(host):
    problems = host.json("status")["problems"]
    return [p["subject"] for p in problems if p["code"] == "address_book_outdated"]


def retire(operator, *hosts):
    for host in hosts:
        operator.qbd("disk", "drain", f"{host.name}-disk1")
        operator.qbd("host", "remove", host.name)
        host.end()


def use_volume(client):
    client.attach_socket("db")
    client.qbd("detach", "db")


def replace_last_host(t, last):
    """The removal comes before the leader has reached the new manager."""
    new = Host(t, "f")
    last.qbd("host", "remove", "client")
    new.join(last.token(), new.disk())
    new.qbd("host", "demote")
    new.qbd("disk", "drain", f"{last.name}-disk1")
    new.qbd("host", "promote")
    new.qbd("host", "remove", last.name)
    return new


def scenario(t):
    a, b, c, d, e = (Host(t, name) for name in "abcde")
    client = Host(t, "client").shorten_sockets()
    a.init()
    a.qbd("volume", "create", "db", "16M", "--replicas", 1)
    t.write_random(a.uri("db"), "image", 2)
    for host in b, c, d:
        host.join(a.token(), host.disk())
    client.join(a.token("--role", "client"))
    e.join(a.token(), e.disk())
    wait("the client knows e", lambda: daemons(client, "frontend") == "abcde")

    # Three of five storage hosts name the new managers.
    client.kill("renew", signal.SIGSTOP)
    retire(a, b, c)
    for host in d, e:
        host.qbd("host", "promote")
    client.kill("renew", signal.SIGCONT)
    wait("the client follows", lambda: daemons(client, "manager") == "ade")
    use_volume(client)
    wait("the client has reported that", lambda: not outdated_hosts(a))

    # One of three is not enough.
    client.kill("renew", signal.SIGSTOP)
    leader = a.json("status")["leader"][0]
    first, second, last = sorted((a, d, e), key=lambda host: host.name != leader)
    retire(last, first, second)
    client.kill("renew", signal.SIGCONT)
    wait("the client is outdated", lambda: outdated_hosts(last) == ["client"])
    require(daemons(client, "manager") == "ade", "the client has believed one of three managers")
    key = re.search(r"manager key: +(\w+)", last.qbd("host", "show", last.name).stdout)[1]
    client.qbd("cluster", "reconnect", last.address, "--manager-key", key)
    wait("all is well", lambda: last.qbd("status", "--check", check=False).returncode == 0)
    use_volume(client)
    t.compare(replace_last_host(t, last).uri("db"), "image")


main(scenario)
