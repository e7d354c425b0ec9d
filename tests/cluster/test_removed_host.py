#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A host that is removed while it runs loses its open connections, its volumes and its tokens."""
import json
import os
import socket
import struct
import uuid

import nbd

import wire
from hosts import Api, Host, next_token, refused
from qbdtest import main, require, run, wait_until

BOOK, BOOK_REPLY, ROLE_TOOL = 96, 97, 3


def connect(uri):
    client = nbd.NBD()
    client.set_uri_allow_local_file(True)
    client.connect_uri(uri)
    return client


def is_disconnected(client):
    try:
        client.poll(100)
    except nbd.Error:
        return True
    return not client.aio_is_ready()


class Announcer:
    """A connection to a manager, over which a host adds nodes to the address book."""

    def __init__(self, server, host):
        cluster = uuid.UUID(json.loads(host.read("host.json"))["cluster"]).bytes
        self.host, self.peer = host.name.encode(), wire.Replica(cluster, b"", "")
        plain = socket.create_connection(server.node("manager")["address"].rsplit(":", 1))
        secure = Api(server, host).context.wrap_socket(plain, server_hostname=server.address)
        self.stream = secure.makefile("rwb")
        hello = struct.pack("<II8x16s16x64s", wire.VERSION, ROLE_TOOL, cluster, b"test")
        self.peer.call(self.stream, [self.peer.frame(wire.HELLO, 0, hello)], wire.HELLO)

    def announce(self):
        fields = os.urandom(16), 1, ROLE_TOOL, 0, wire.LEVEL, wire.LEVEL, b"again", self.host
        request = struct.pack("<16sQ4H64s64s240x", *fields)
        self.peer.call(self.stream, [self.peer.frame(BOOK, 0, request)], BOOK_REPLY)


def scenario(t):
    a, b, guest = (Host(t, name) for name in ("a", "b", "guest"))
    token = next_token(a.init())
    a.qbd("cluster", "set", "rebalance", "off")
    a.qbd("volume", "create", "db", "16M", "--replicas", 1)
    token_of_b = next_token(b.join(token, b.disk()))
    client, announcer = connect(b.uri("db")), Announcer(a, b)
    t.write_random(b.uri("db"), "data", 1)

    a.qbd("host", "remove", "b")
    announcer.announce()
    Api(a, b).expect(403, "GET", "/v1/status")
    guest.shorten_sockets()
    refused(guest.join(token_of_b, check=False), "removed host b")
    wait_until("the removed front end ends its connections", lambda: is_disconnected(client))
    wait_until(
        "another front end serves the volume",
        lambda: run(["nbdinfo", "--size", a.uri("db")], check=False).returncode == 0,
        pause=0.2,
    )
    t.compare(a.uri("db"), "data")

    guest.join(a.token("--role", "client"))
    a.qbd("volume", "create", "own", "16M", "--replicas", "1")
    a.qbd("volume", "set", "own", "clients", "guest")
    guest.attach_socket("own")
    client = connect(f"{a.uri('db').replace('nbd:', 'nbds:')}?tls-certificates={guest.dir}/tls")
    a.qbd("host", "remove", "guest")
    wait_until("the removed client is disconnected", lambda: is_disconnected(client))
    refused(guest.qbd("detach", "own", check=False), "qbd detach --force own on a storage host")
    require(not guest.json("attach", "--list"), "the removed host has kept its attachment")
    a.qbd("detach", "--force", "own")


main(scenario)
