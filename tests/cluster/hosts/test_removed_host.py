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
from sessions import Browser

BOOK, BOOK_REPLY, ROLE_FRONTEND, ROLE_TOOL = 96, 97, 1, 3
ANN = {"name": "ann", "password": "correct horse"}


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
        fields = wire.VERSION, ROLE_TOOL, wire.LEVEL, wire.LEVEL, cluster, b"test"
        hello = struct.pack("<IIHH4x16s16x64s", *fields)
        self.peer.call(self.stream, [self.peer.frame(wire.HELLO, 0, hello)], wire.HELLO)

    def announce(self):
        fields = os.urandom(16), 1, ROLE_FRONTEND, 0, wire.LEVEL, wire.LEVEL, b"again", self.host
        request = struct.pack("<16sQ4H64s64s360x", *fields)
        self.peer.call(self.stream, [self.peer.frame(BOOK, 0, request)], BOOK_REPLY)


def tokens_of_a_user(t, a, guest):
    ann = Browser(a.json("status")["page"], Api(a).context).log_in(**ANN)
    unnamed, named = (ann.expect(201, "POST", "/v1/tokens", b) for b in ({}, {"name": "guest"}))
    require(named["created_by"] == "user ann", named)
    refused(guest.join(unnamed["token"], check=False), "--name guest")
    refused(Host(t, "x").join(named["token"], check=False), "for the host guest")
    guest.join(named["token"])
    require(a.json("user", "delete", "ann")["admitted"] == ["guest"], "the host is not named")
    Api(a, a).expect(201, "POST", "/v1/users", ANN | {"role": "operator"})
    refused(Host(t, "x").join(unnamed["token"], check=False), "its creator")


def removed_host_returns(t, a, b):
    require(
        "a refuses this host" in b.qbd("doctor", "--timeout", "60s", check=False).stdout,
        "the doctor blames a",
    )
    rename = "cluster", "join", a.token(), "--no-systemd", "--name", "new", b.disk()
    for command in ("disk", "adopt", b.disk()), rename:
        refused(b.qbd(*command, check=False), "run qbd cluster stop, move")
    b.qbd("cluster", "stop")
    Host(t, "new").join(a.token(), b.disk())


def scenario(t):
    a, b, guest = (Host(t, name) for name in ("a", "b", "guest"))
    token = next_token(a.init())
    a.qbd("cluster", "set", "rebalance", "off")
    a.qbd("volume", "create", "db", "16M", "--replicas", 1)
    b.join(token, b.disk())
    require(all(row["used_by"] for row in a.json("cluster", "token", "--list")), "an unused token")
    token_of_b = b.token()
    viewer, operator = (Api(a, bearer=b.token("--role", role)) for role in ("viewer", "operator"))
    Api(a, b).expect(201, "POST", "/v1/users", ANN | {"role": "operator"})
    client, announcer = connect(b.uri("db")), Announcer(a, b)
    t.write_random(b.uri("db"), "data", 1)

    text = a.qbd("host", "remove", "b").stdout
    require("log in: ann" in text and "key of the CA" in text, text)
    operator.expect(401, "GET", "/v1/status")
    viewer.expect(200, "GET", "/v1/status")  # Monitoring must outlive the replacement of a host.
    announcer.announce()
    Api(a, b).expect(403, "GET", "/v1/status")
    standby = Api(a, a)
    claim = {"method": "GET", "address": b.address, "bearer": "", "role": 1, "host": "b"}
    standby.headers["Qbd-Caller"] = json.dumps(claim)
    standby.expect(403, "FORWARD", "/v1/status", code="host_removed")
    guest.shorten_sockets()
    refused(guest.join(token_of_b, check=False), "its creator")
    wait_until("the removed front end ends its connections", lambda: is_disconnected(client))
    wait_until(
        "another front end serves the volume",
        lambda: run(["nbdinfo", "--size", a.uri("db")], check=False).returncode == 0,
        pause=0.2,
    )
    t.compare(a.uri("db"), "data")

    a.qbd("volume", "create", "own", "16M", "--replicas", "1")
    a.qbd("volume", "set", "own", "clients", "guest")
    tokens_of_a_user(t, a, guest)
    guest.attach_socket("own")
    client = connect(f"{a.uri('db').replace('nbd:', 'nbds:')}?tls-certificates={guest.dir}/tls")
    a.qbd("host", "remove", "guest")
    wait_until("the removed client is disconnected", lambda: is_disconnected(client))
    guest.qbd("detach", "own")
    require(not guest.json("attach", "--list"), "the removed host has kept its attachment")
    wait_until("it is released", lambda: not a.json("volume", "show", "own")["attached_to"])
    removed_host_returns(t, a, b)


main(scenario)
