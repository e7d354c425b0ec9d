#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""No command fences a writer that it does not name, and no file widens access, without --yes."""
import json
from pathlib import Path

import nbd

from hosts import Host, refused
from qbdtest import main, require


def connect(uri):
    client = nbd.NBD()
    client.set_uri_allow_local_file(True)
    client.connect_uri(uri)
    client.pwrite(b"x" * 4096, 0)
    return client


def stale_file(t, a, guest):
    a.qbd("volume", "create", "db", "4M", "--replicas", 1, "--clients", "former")
    a.qbd("volume", "create", "archive", "4M", "--replicas", 1, "--clients", "plain:192.0.2.0/24")
    Path(t.path("old.json")).write_text(a.qbd("config", "export").stdout)

    a.qbd("volume", "set", "db", "clients", "guest")
    client = connect(guest.attach_socket("db"))
    a.qbd("volume", "set", "archive", "clients", "")
    a.qbd("volume", "set", "archive", "read-only", "on")
    a.qbd("cluster", "set", "require-tls", "on")

    result = a.qbd("config", "apply", t.path("old.json"), "--json", "--dry-run")
    kinds = {r["kind"] for r in json.loads(result.stdout)["reductions"]}
    require(kinds == {"writer_fenced", "wider_access", "read_only_ended", "tls_optional"}, kinds)
    refused(a.qbd("config", "apply", t.path("old.json"), check=False), "--yes")

    refused(a.qbd("volume", "set", "db", "clients", "other", check=False), "fences guest")
    declined = a.on_terminal("n\n", "volume", "set", "db", "clients", "other")
    require(declined.returncode == 1 and "fences guest" in declined.stderr, declined)
    client.pwrite(b"y" * 4096, 0)

    a.qbd("config", "apply", t.path("old.json"), "--yes")
    require(not a.json("volume", "show", "db")["attached_hosts"], "the host has kept its token")
    require("this fences guest" in a.qbd("events").stdout, "no event names the fence")


def client_without_a_token(t, a):
    a.qbd("client", "add", "app", t.path("app"))
    a.qbd("volume", "create", "vm", "4M", "--replicas", 1)
    a.qbd("volume", "allow", "vm", "app")
    client = connect(f"{a.uri('vm').replace('nbd:', 'nbds:')}?tls-certificates={t.path('app')}")

    refused(a.qbd("volume", "set", "vm", "clients", "other", check=False), "fences app")
    client.pwrite(b"y" * 4096, 0)

    a.qbd("volume", "set", "vm", "multi-writer", "on")
    refused(a.qbd("volume", "set", "vm", "clients", "other", check=False), "fences app")
    client.pwrite(b"z" * 4096, 0)

    a.qbd("volume", "set", "vm", "clients", "all")
    refused(a.qbd("volume", "disallow", "vm", "all", check=False), "fences app")
    client.pwrite(b"z" * 4096, 0)
    a.qbd("volume", "set", "vm", "clients", "app")

    # These commands name their client, so they do not even ask on a terminal.
    for verb, element in ("allow", "all"), ("disallow", "all"), ("disallow", "app"):
        a.on_terminal("n\n", "volume", verb, "vm", element).check_returncode()
    require("this fences app" in a.qbd("events").stdout, "no event names the fence")


def scenario(t):
    a, guest = Host(t, "a"), Host(t, "guest").shorten_sockets()
    a.init(clients="")
    guest.join(a.token("--role", "client"))
    stale_file(t, a, guest)
    client_without_a_token(t, a)


main(scenario)
