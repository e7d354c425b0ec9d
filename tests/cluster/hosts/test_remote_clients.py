#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands that prepare the stop of a host name its remote clients, and no other connection."""
import json
import os

import nbd
from hosts import Host, refused
from qbdtest import MIB, main, require, wait_until


def connect(uri):
    handle = nbd.NBD()
    handle.set_uri_allow_local_file(True)
    handle.connect_uri(uri)
    return handle


def await_count(host, count):
    """Returns the answer of ok-to-stop when it agrees, and counts so many remote clients."""
    verdict = {}

    def has_count():
        result = host.qbd("host", "ok-to-stop", host.name, "--json", check=False)
        verdict.update(json.loads(result.stdout or "{}"))
        return result.returncode == 0 and verdict["remote_client_count"] == count

    wait_until(f"{host.name} has {count} remote clients", has_count, 60, 0.2)
    return verdict


def note(host):
    return {n["code"]: n["message"] for n in host.json("status")["notes"]}.get("remote_writers")


def own_connections_do_not_count(t, a):
    def connections():
        return a.json("status")["clients"]["connections"]

    wait_until("no client is connected", lambda: connections() == 0, 60, 0.2)
    backup = t.popen(a.argv("backup", "create", "db@s", t.path("backups"), "--rate", "64K"))
    wait_until("the backup is connected", lambda: connections() > 0, 60, 0.2)

    attached = connect(a.attach_socket("db", "--shared"))
    require(not a.json("host", "ok-to-stop", "a")["remote_clients"], "a has a remote client")
    require("a may stop: " in await_count(a, 0)["message"] and not note(a), "a has a proviso")

    attached.shutdown()
    backup.kill()
    backup.wait()


def a_relayed_writer_counts_for_the_holder(a, b, c):
    """The first client makes b the holder. It uses a socket, so it is not remote itself."""
    a.qbd("volume", "create", "relayed", "4M", "--multi-writer")
    wait_until("no holder", lambda: not a.json("volume", "show", "relayed")["holder"], 60, 0.2)
    local = connect(b.attach_socket("relayed", "--shared"))
    remote = connect(c.uri("relayed"))
    await_count(b, 1)
    await_count(c, 1)

    remote.shutdown()
    await_count(b, 0)
    local.shutdown()


def remote_clients_are_named(t, a, b, c):
    a.qbd("client", "add", "app", t.path("app"))
    secure = a.uri("db").replace("nbd:", "nbds:") + f"?tls-certificates={t.path('app')}"
    clients = [connect(uri) for uri in (secure, secure, a.uri("db@s"))]

    listed = await_count(a, 2)["remote_clients"]
    found = [(client["volume"], client.get("name"), client["writes"]) for client in listed]
    require(found == [("db", "app", True), ("db@s", None, False)], listed)
    a_relayed_writer_counts_for_the_holder(a, b, c)
    require("db (app through " in note(a) and "`qbd attach`" in note(a), note(a))

    warning = f"volume db: the remote client app at {listed[0]['address']} gets I/O errors"
    result = a.qbd("host", "ok-to-stop", "a")
    require("may stop only after" in result.stdout and warning in result.stdout, result)

    for command in ("maintenance", "a", "on"), ("restart",):
        result = a.on_terminal("n\n", "host", *command)
        require(result.returncode == 1 and "not confirmed" in result.stderr, result)
        require(warning in result.stderr and result.stderr.count("volume db:") == 1, result)
        require(not a.json("host", "show", "a")["maintenance"], "a is under maintenance")

    require(a.on_terminal("y\n", "host", "maintenance", "a", "on").returncode == 0, "no consent")
    result = a.on_terminal("n\n", "host", "maintenance", "a", "on", "--yes")
    require(result.returncode == 0, result)
    refused(a.qbd("host", "maintenance", "a", "on", check=False), "the remote client app at", 3)
    a.qbd("host", "maintenance", "a", "off")

    for client in clients[:2]:
        client.shutdown()
    wait_until("a reader causes no note", lambda: not note(a), 60, 0.2)
    await_count(a, 1)
    require("volume db@s: " in a.qbd("host", "maintenance", "a", "on").stderr, "no warning")
    a.qbd("host", "maintenance", "a", "off")


def scenario(t):
    a, b, c = (Host(t, name).shorten_sockets() for name in "abc")
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    a.qbd("volume", "create", "db", "64M")
    writer = connect(a.uri("db"))
    writer.pwrite(os.urandom(32 * MIB), 0)
    writer.shutdown()
    a.qbd("snapshot", "create", "db@s")
    a.wait_healthy()

    own_connections_do_not_count(t, a)
    remote_clients_are_named(t, a, b, c)
    refused(a.qbd("host", "maintenance", "x", "on", check=False), "no host")


main(scenario)
