#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Managers are spread over racks and moved, all hosts get new addresses, and the last manager is
lost with the key of the CA."""
import json
import os
import shutil
import signal
import threading

import nbd

from hosts import Api, Host, loopback_address, refused
from qbdtest import main, require, wait_until


def problems(host):
    return {p["code"]: p["advice"] for p in host.json("status")["problems"]}


def expect(host, *codes):
    wait_until(f"the problems are {codes}", lambda: set(problems(host)) == set(codes), 90, 0.3)


# Advice: managers_not_spread
def spread(a, b, c, d):
    refused(d.qbd("host", "promote", check=False), "already has three managers")
    a.qbd("host", "rack", "d", "other")
    wait_until("the advice", lambda: " on d." in problems(a).get("managers_not_spread", ""), 60)
    d.qbd("host", "promote")
    expect(a)
    for host in d, c, b:
        host.qbd("host", "demote")
    refused(a.qbd("host", "demote", check=False), "no other manager")
    expect(a, "managers_not_spread")


# Advice: no_manager
def renumber(hosts, client):
    a = hosts[0]
    a.end()
    require(a.address in problems(hosts[1])["no_manager"], "the status hides the address")
    for host in hosts:
        host.end()
    refused(client.qbd("status", check=False), "qbd cluster reconnect")
    for host in hosts:
        host.address = loopback_address()
        host.qbd("cluster", "reconnect", a.address, "--address", host.address)
    client.qbd("cluster", "reconnect", a.address)
    expect(a, "managers_not_spread")
    expect(client, "managers_not_spread")


def signal_daemons(host, number):
    for pid in host.pids("*"):
        os.kill(pid, number)


def miss_a_demotion(late, host):
    def managers():
        nodes = json.loads(late.read(f"nodes/{late.name}-frontend/book.json"))["nodes"]
        return [n["host"] for n in nodes if n["role"] == "manager" and not n["removed"]]

    host.qbd("host", "promote")
    wait_until("the promotion is known", lambda: host.name in managers(), 60, 0.3)
    signal_daemons(late, signal.SIGSTOP)
    host.qbd("host", "demote")


def recover(t, a, b, others):
    refused(b.qbd("cluster", "recover-manager", "--yes", check=False), "answers")
    writer = nbd.NBD()
    writer.connect_uri(others[0].uri("db"))
    a.end()
    refused(b.qbd("cluster", "recover-manager", check=False), "--yes")
    a.qbd("cluster", "start")
    miss_a_demotion(b, others[1])
    a.end()
    threading.Timer(5, signal_daemons, (b, signal.SIGCONT)).start()
    text = b.qbd("cluster", "recover-manager", "--yes").stdout
    require(text.count("Revoked the key") == 1, text)
    command = text.split("\n  qbd ")[1].splitlines()[0].split()
    for host in others:
        writer.pwrite(bytes(4096), 8 << 20)
        trusted = host.read("tls/ca-cert.pem")
        refused(host.qbd(*command[:3], check=False), "--manager-key")
        refused(host.qbd(*command[:4], "1" * 64, check=False), "--manager-key")
        require(host.read("tls/ca-cert.pem") == trusted, "a CA was accepted without its key")
        host.qbd(*command)
    Api(b, a).expect(403, "GET", "/v1/book")
    writer.pwrite(bytes(4096), 8 << 20)
    shutil.rmtree(a.dir)
    wait_until("the manager leads", lambda: b.json("status")["leader"], 60, 0.3)
    a.join(b.token("--name", "a"), a.disk())
    b.qbd("host", "rack", "a", "third")
    for host in others:
        host.qbd("cluster", "renew")
    expect(b)


def scenario(t):
    hosts = a, b, c, d = [Host(t, name) for name in "abcd"]
    client, guest = Host(t, "client"), t.path("guest")
    a.init("--rack", "one")
    for host in b, c, d:
        host.join(a.token(), host.disk(), "--rack", "one")
    client.join(a.token("--role", "client"))
    a.qbd("client", "add", "guest", guest)
    a.qbd("volume", "create", "db", "16M")
    t.write_random(c.uri("db"), "image", 1)
    spread(*hosts)
    renumber(hosts, client)
    recover(t, a, b, [c, d, client])
    shutil.copy(f"{b.dir}/tls/ca-cert.pem", guest)
    t.compare(a.uri("db").replace("nbd:", "nbds:") + f"?tls-certificates={guest}", "image")


main(scenario)
