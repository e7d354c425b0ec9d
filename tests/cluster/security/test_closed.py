#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A new cluster admits only storage hosts, and the command in a refusal admits the client."""
import socket
import struct

import nbd

from hosts import Api, Host, refused
from qbdtest import main, require, run, wait_until

NAMES = [f"worker-{i:03}.rack-{i:03}.example.com" for i in range(64)]
OPTION_GO = 7


def dial(host):
    return socket.create_connection(host.node("frontend")["client_address"].rsplit(":", 1))


def refusal(host, export):
    """The type and the text of the answer to a client without credentials."""
    with dial(host) as s, s.makefile("rb") as f:
        go = struct.pack(f">I{len(export)}sH", len(export), export.encode(), 0)
        s.sendall(struct.pack(">I8sII", 3, b"IHAVEOPT", OPTION_GO, len(go)) + go)
        kind, length = struct.unpack(">30xII", f.read(38))
        require(kind >> 31, f"a stranger may use {export}")
        return f"{kind} {f.read(length).decode()}"


def secure(host, export, caller):
    return f"{host.uri(export).replace('nbd:', 'nbds:')}?tls-certificates={caller.dir}/tls"


def admits(uri):
    return run(["nbdinfo", "--size", uri], check=False).returncode == 0


def writer(uri):
    client = nbd.NBD()
    client.set_uri_allow_local_file(True)
    client.connect_uri(uri)
    client.pwrite(b"x" * 4096, 0)
    return client


def has_ended(client):
    try:
        client.flush()
    except nbd.Error:
        return True
    return False


def strangers(a, b, guest):
    for host in a, b:
        for suffix in "", "+ro", "+holder", "@s", "+relay+watch":
            known, unknown = (refusal(host, name + suffix) for name in ("vol1", "vol2"))
            require(known == unknown.replace("vol2", "vol1"), f"{known} differs from {unknown}")
        require(not admits(secure(host, "vol1", guest)), "a client host needs no list")
    require("volume vol1: " not in b.log("b-frontend"), "a stranger has opened the volume")
    a.qbd("volume", "allow", "vol1", "plain:192.0.2.0/24,plain:::/0")
    refusal(a, "vol1")
    refusal(a, "vol1+standby+from=" + b"192.0.2.1:1".hex())
    for bad in "192.0.2.0", "192.0.2.0/33", "12/8", "::/129", "::/":
        refused(a.qbd("volume", "allow", "vol1", f"plain:{bad}", check=False), "not valid")


def one_command(a, b, guest):
    a.qbd("volume", "set", "vol1", "multi-writer", "on")
    own = writer(secure(a, "vol1", a))
    command = refusal(b, "vol1").split("`")[1].split()[1:]
    a.qbd(*command)
    plain = [writer(host.uri("vol1")) for host in (a, b)]
    require("plain_access" in str(a.json("status")["notes"]), "the status lacks its note")
    for element in "all", "guest":
        a.qbd("volume", "allow", "vol1", element)
        client = writer(secure(b, "vol1", guest))
        a.qbd("volume", "disallow", "vol1", element, "--yes")
        wait_until("the client is disconnected", lambda: has_ended(client))
    refused(a.qbd("volume", "disallow", "vol1", "guest", check=False), "has no element guest")
    for client in own, *plain:
        client.pwrite(b"y" * 4096, 0)
    a.qbd("cluster", "set", "require-tls", "on")
    wait_until("the plain clients are disconnected", lambda: all(map(has_ended, plain)))
    refused(a.qbd(*command, check=False), "require-tls forbids")
    require("qbd client add" in refusal(a, "vol1"), "the refusal names no command")
    own.shutdown()


def attachments(a, guest):
    path = f"/v1/volumes/{a.json('volume', 'show', 'vol1')['id']}/attachment"
    refused(guest.qbd("attach", "vol1", "--socket", check=False), "qbd volume allow vol1 guest")
    token = Api(a, a).expect(200, "POST", path, {"host": "guest", "force": True})["token"]
    writer(secure(a, f"vol1+token={token}", guest))
    a.qbd("detach", "--force", "vol1")
    require(not admits(secure(a, "vol1+ro", guest)), "the access outlasts the attachment")
    a.qbd("volume", "allow", "vol1", "guest")
    Api(a, guest).expect(200, "POST", path, {})
    a.qbd("volume", "disallow", "vol1", "guest")
    require(not admits(secure(a, "vol1+ro", guest)), "a host's own attachment admits it")


def last_storage_host(a, b):
    """Its removal fences it, although a list that has never had one admits all storage hosts."""
    a.qbd("volume", "create", "vm", "4M", "--replicas", 1)
    uri = secure(b, "vm", b)
    for fence, lift in [
        (("set", "vm", "clients", "guest", "--yes"), ("disallow", "vm", "storage:listed")),
        (("disallow", "vm", "b"), ("set", "vm", "clients", "")),
    ]:
        a.qbd("volume", "set", "vm", "clients", "b")
        client = writer(uri)
        a.qbd("volume", *fence)
        wait_until("the storage host is disconnected", lambda: has_ended(client))
        a.qbd("volume", "set", "vm", "clients", "app")
        require(not admits(uri), "a later list admits the storage host again")
        a.qbd("volume", *lift)

        # The host had the writer's lock, so it is barred as well. Lifting that changes no list.
        require(not admits(uri), "a removed writer may return with its old cache")
        listed = a.json("volume", "show", "vm")["clients"]
        a.qbd("volume", "allow", "vm", "b")
        require(a.json("volume", "show", "vm")["clients"] == listed, "the list has changed")
        wait_until("all storage hosts may write again", lambda: admits(uri))


def new_volumes(t, a, guest):
    def clients(*args):
        return ",".join(a.json(*args, "--replicas", 1)["clients"])

    long = ",".join([*NAMES, "guest"])
    a.qbd("cluster", "set", "default-clients", "app")
    a.qbd("backup", "create", "vol1@s", t.path("target"))
    restore = "backup", "restore", t.path("target"), "vol1@s"
    require(clients(*restore, "r1") == "app", "the default")
    require(clients(*restore, "r2", "--clients", "b") == "b", "the option of a restore")
    require(clients("volume", "clone", "vol1@s", "c", "--clients", "") == "", "an empty list")
    require(clients("volume", "create", "long", "4M", "--clients", long) == long, "a long list")
    refused(a.qbd("volume", "allow", "long", long.upper(), check=False), "at most 2063")
    a.qbd("cluster", "stop")
    a.qbd("cluster", "start")
    wait_until("the last element admits its client", lambda: admits(secure(a, "long", guest)))


def scenario(t):
    a, b, guest = Host(t, "a"), Host(t, "b"), Host(t, "guest").shorten_sockets()
    a.init(clients="")
    a.qbd("cluster", "set", "rebalance", "off")
    a.qbd("volume", "create", "vol1", "4M", "--replicas", 1)
    a.qbd("snapshot", "create", "vol1@s")
    holder = writer(secure(a, "vol1", a))
    b.join(a.token(), b.disk())
    guest.join(a.token("--role", "client"))
    strangers(a, b, guest)
    one_command(a, b, guest)
    holder.shutdown()
    attachments(a, guest)
    last_storage_host(a, b)
    new_volumes(t, a, guest)


main(scenario)
