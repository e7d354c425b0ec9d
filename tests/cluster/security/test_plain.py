#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The local socket and the setting encrypt-data, against a local user and a network's attacker."""
import contextlib
import json
import os
import socket
import ssl
import struct
import uuid

import nbd

import wire
from hosts import Host, enter_network, ip, next_token
from qbdtest import MIB, Load, connect_tls, main, require, verify, wait_until

NOBODY, ROLE_FRONTEND, OFFER_NETWORK, BOOK = 65534, 1, 1, 96
ETH_P_IP, SO_RCVBUFFORCE = 0x0800, 33


def visible_in_packets(action, text):
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_IP)) as tap:
        tap.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 * MIB)
        action()
        with contextlib.suppress(BlockingIOError):
            while text not in tap.recv(1 << 17, socket.MSG_DONTWAIT):
                pass
            return True
    return False


def writes_are_visible(client):
    text = os.urandom(32)
    return visible_in_packets(lambda: client.pwrite(text * 128, 32 * MIB), text)


def replica_of(host):
    config = json.loads(host.read(f"nodes/{host.name}-disk1/node.json"))
    node = config["node"]
    ids = uuid.UUID(config["cluster"]).bytes, uuid.UUID(node["id"]).bytes
    replica = wire.Replica(*ids, node["address"], host.dir)
    port = node["address"].rsplit(":", 1)[1].encode()
    replica.local = f"\0qbd/{node['id']}/{wire.crc32c(port):08x}"
    return replica


def receive(s):
    """Returns the type, the group and the body of the next message."""
    _, _, kind, _, length, _, _, _, group, *_ = wire.HEADER.unpack(s.recv(wire.HEADER.size))
    return kind, group, s.recv(length)


def greet(replica, s, offer, role=ROLE_FRONTEND):
    """Returns true if the replica agrees to leave TLS."""
    levels = wire.LEVEL, wire.LEVEL
    hello = struct.pack(
        "<IIHHI16s16s64s", wire.VERSION, role, *levels, 0, replica.cluster, b"", b"x"
    )
    s.sendall(replica.frame(wire.HELLO, offer, hello))
    kind, answer, _ = receive(s)
    require(kind == wire.HELLO, "the replica refuses the HELLO")
    return answer == offer


def hijack(replica, kind, group=0, body=b""):
    """Sends a message on a connection that has left TLS. Returns true if it needs TLS."""
    s = connect_tls(replica.root, replica.address)
    require(greet(replica, s, OFFER_NETWORK), "the connection stays encrypted")
    with socket.socket(fileno=s.detach()) as plain:
        plain.settimeout(60)
        plain.sendall(replica.frame(kind, group, body))
        return b"needs TLS" in receive(plain)[2]


def attack_from_network(a):
    replica = replica_of(a)
    wait_until(
        "the replica knows the setting",
        lambda: greet(replica, connect_tls(a.dir, replica.address), OFFER_NETWORK),
    )
    db = int(a.json("volume", "show", "db")["id"])
    (catalog,) = {int(g["group"]) for g in replica.status()["groups"]} - {db}
    require(not hijack(replica, wire.QUERY, db), "a volume's message is refused")
    require(hijack(replica, wire.QUERY, catalog), "an attacker reaches the catalog")
    require(hijack(replica, BOOK, body=bytes(520)), "an attacker reaches the address book")
    as_manager = connect_tls(a.dir, replica.address), OFFER_NETWORK, wire.ROLE_MANAGER
    require(not greet(replica, *as_manager), "a manager's connection leaves TLS")
    name = "a-name-in-the-catalog"
    require(not visible_in_packets(lambda: a.token("--name", name), name.encode()), "it leaks")


def change_under_load(t, a):
    uri, model = a.attach_socket("db", "--shared"), t.path("model")
    client = nbd.NBD()
    client.connect_uri(uri)
    require(not writes_are_visible(client), "the default is not encrypted")
    load = Load(t, uri, model, "--depth", 1)
    for key, value, is_plain in [
        ("encrypt-data", "off", True),
        ("require-tls", "on", False),
        ("require-tls", "off", True),
        ("encrypt-data", "on", False),
    ]:
        load.wait_progress(50)
        connects = load.connects()
        a.qbd("cluster", "set", key, value)
        wait_until(f"{key} is {value}", lambda: writes_are_visible(client) == is_plain, 60, 0.3)
        wait_until(
            "the note", lambda: ("unencrypted_data" in str(a.json("status"))) == is_plain, 60, 0.3
        )
        load.wait_progress(50)
        require(load.connects() == connects, "the change has disconnected a client")
    load.finish()
    verify(uri, model)
    return client


@contextlib.contextmanager
def as_user(uid):
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


def local_greeting(replica, uid=0, has_key=True, is_relayed=False):
    """Returns the result of greet(), or None if the replica ends the connection."""
    context = ssl.create_default_context(cafile=f"{replica.root}/tls/ca-cert.pem")
    context.check_hostname = False
    if has_key:
        context.load_cert_chain(*(f"{replica.root}/tls/client-{f}.pem" for f in ("cert", "key")))
    name = os.urandom(7) + b"\x80"
    with socket.socket(socket.AF_UNIX) as s:
        s.bind(b"\0" + name)
        with as_user(uid):
            s.connect(replica.local)
        with contextlib.suppress(OSError, struct.error):
            offer = int.from_bytes(name, "little") + is_relayed
            return greet(replica, context.wrap_socket(s), offer)


def attack_from_host(a, client):
    replica = replica_of(a)
    log = a.log("a-frontend")
    require("a-disk1 (local socket)" in log, "the front end does not use the local socket")
    require("b-disk1 (local socket)" not in log, "the disk of another host counts as local")
    require(local_greeting(replica) is True, "a daemon is refused")
    require(local_greeting(replica, has_key=False) is None, "a caller needs no key")
    require(local_greeting(replica, uid=NOBODY) is None, "another user is admitted")
    require(local_greeting(replica, is_relayed=True) is False, "a relay gets plain text")

    a.kill("*-disk1")
    with socket.socket(socket.AF_UNIX) as impostor:

        def take_name():
            with contextlib.suppress(OSError), as_user(NOBODY):
                impostor.bind(replica.local)
                impostor.listen(512)
                return True

        wait_until("the name of the socket is free", take_name)
        impostor.settimeout(60)
        require(impostor.accept()[0].recv(1) == b"", "a daemon talks to another user's socket")
        a.qbd("cluster", "start")
        connected = f"connected to a-disk1 ({replica.address})"
        wait_until("the front end uses TCP", lambda: connected in a.log("a-frontend"), 60)
        require(not writes_are_visible(client), "the connection over TCP is not encrypted")


def scenario(t):
    ip("link set lo up")
    a, b = Host(t, "a").shorten_sockets(), Host(t, "b")
    b.join(next_token(a.init(clients="")), b.disk())
    c = Host(t, "c")
    c.join(a.token(), c.disk())
    a.qbd("volume", "create", "db", "64M")
    attack_from_host(a, change_under_load(t, a))
    a.qbd("cluster", "set", "encrypt-data", "off")
    attack_from_network(a)


enter_network()
main(scenario)
