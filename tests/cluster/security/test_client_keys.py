#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd client records, lists and revokes the keys of NBD clients."""
import os

import nbd

from hosts import Host, refused
from qbdtest import QBD, main, require, run, wait_until


def connect(host, directory):
    h = nbd.NBD()
    h.set_uri_allow_local_file(True)
    h.connect_uri(host.uri("db").replace("nbd:", "nbds:") + f"?tls-certificates={directory}")
    return h


def fails(call, *args):
    try:
        call(*args)
    except nbd.Error:
        return True
    return False


def scenario(t):
    a, b, old, new = Host(t, "a"), Host(t, "b"), t.path("missing/old"), t.path("new")
    a.init()
    b.join(a.token(), b.disk())
    a.qbd("volume", "create", "db", "16M", "--replicas", "1")
    a.qbd("volume", "set", "db", "clients", "app")
    for _ in range(2):
        require(f"tls-certificates={old}" in b.qbd("client", "add", "app", old).stdout, "no URI")
    require(os.stat(old).st_mode & 0o077 == 0, "other users can enter the directory")
    require([c["name"] for c in a.json("client", "list")] == ["app"], "the list of clients")
    require([h["name"] for h in a.json("host", "list")] == ["a", "b"], "the list of hosts")
    for host in a, b:
        wait_until("the client is admitted", lambda: not fails(connect, host, old))
    direct, forwarded = connect(a, old), connect(b, old)

    for name, kind in ("APP", "client"), ("b", "host"), ("a-frontend", "daemon"):
        refused(a.qbd("client", "add", name, new, check=False), f"already has a {kind}")
    require(not os.listdir(new), "a refused command has left a key")
    refused(a.qbd("client", "add", "other", f"{a.dir}/tls", check=False), "belongs to a")
    refused(a.qbd("client", "remove", "b", check=False), "qbd host remove")
    run([QBD, "pki", "issue", "--pki", f"{a.dir}/ca", "nbd", "app"])
    require(fails(connect, a, f"{a.dir}/ca/app"), "the key of the CA admits a client")

    a.qbd("client", "remove", "app")
    for h in direct, forwarded:
        wait_until("the connection has ended", lambda: fails(h.pread, 512, 0))
    refused(a.qbd("client", "add", "app", old, check=False), "was revoked")
    a.qbd("client", "add", "app", new)
    for host in a, b:
        wait_until("the new key is admitted", lambda: not fails(connect, host, new))
        require(fails(connect, host, old), "the old key is admitted again")


main(scenario)
