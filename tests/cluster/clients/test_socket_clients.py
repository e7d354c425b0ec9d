#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests how a front end tells real processes apart, what a client host reports, and the warnings of
qbd host restart. The test's own process is the guest."""
import os
import sys

import nbd
from hosts import Host, refused
from qbdtest import BLOCK, Failure, main, require, run, say, wait_until


def write(uri):
    client = nbd.NBD()
    client.connect_uri(uri)
    client.pwrite(bytes(BLOCK), 0)
    return client


def another_process_writes(uri):
    script = "h.pread(512, 0); print(h.is_read_only())"
    return run([sys.executable, "-m", "nbd", "-u", uri, "-c", script]).stdout.strip() == "False"


def expect_state(host, state):
    def states():
        return [a["state"] for a in host.json("volume", "show", "db")["attachments"]]

    wait_until(f"the attachment is {state}", lambda: states() == [state], 60, 0.5)


def decline_restart(host, *warnings):
    pids = set(host.pids())
    r = host.on_terminal("n\n", "host", "restart")
    require(r.stderr.count("warning:") == len(warnings), r.stderr)
    require(all(warning in r.stderr for warning in warnings), r.stderr)
    require(r.returncode == 1 and set(host.pids()) == pids, "the host has restarted")


def scenario(t):
    a, client = (Host(t, name).shorten_sockets() for name in ("a", "client"))
    a.init("--fixed-address")
    for name in "db", "other":
        a.qbd("volume", "create", name, "8M", "--replicas", 1)
    client.join(a.token("--role", "client"))
    uri = client.attach_socket("db")
    expect_state(a, "idle")
    connections = [write(uri), write(uri), write(a.uri("other"))]
    require(not another_process_writes(uri), "the socket has two writers")
    decline_restart(a, "volume other: the remote client", "a remote client cannot move")
    decline_restart(client, "volume db: the client of")

    say("the writer keeps the socket during a crash and a restart")
    client.kill_frontend()
    expect_state(a, "disconnected")
    client.qbd("cluster", "start")
    require(not another_process_writes(uri), "a crash has freed the socket")
    connections.append(write(uri))
    expect_state(a, "connected")
    require(
        "volume db" in client.qbd("host", "restart", "--yes").stderr, "the restart gives no warning"
    )
    require(not another_process_writes(uri), "a restart has freed the socket")
    refused(client.qbd("detach", "db", check=False), f"process {os.getpid()} has lost", 3)

    say("it stays fenced after the next attachment")
    a.qbd("detach", "db", "--force")
    client.kill_frontend()
    client.qbd("detach", "db", "--force")
    client.qbd("cluster", "start")
    require(another_process_writes(client.attach_socket("db")), "a new process cannot write")
    try:
        write(uri)
    except nbd.Error:
        wait_until("the log says why", lambda: "is fenced from db" in client.log("client-frontend"))
    else:
        raise Failure("the fenced process can write")


main(scenario)
