#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Strangers on the daemons' cluster ports take only their share of places and handshakes."""
import contextlib
import socket
import ssl
import time

from qbdtest import main, require

PENDING_MAX, HELLO_TIMEOUT_S, BURST, HANDSHAKES_PER_S = 64, 10, 64, 10


def begin_handshake(address, source):
    """Returns the socket if the daemon has answered the first message, and otherwise None."""
    s, outgoing = connect(address, source), ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="any").do_handshake()
    with contextlib.suppress(ConnectionError):
        s.sendall(outgoing.read())
        return s if s.recv(1) else None


def connect(address, source):
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)), 60, (source, 0))


def is_open(s):
    s.setblocking(False)
    try:
        while s.recv(65536):
            pass
    except OSError as e:
        return isinstance(e, BlockingIOError)
    return False


def attack(address):
    began = time.monotonic()
    first = begin_handshake(address, "127.0.0.1")
    held = [connect(address, "127.0.0.1") for _ in range(2 * PENDING_MAX)]
    held += [begin_handshake(address, "127.9.0.1") for _ in range(PENDING_MAX)]
    require(
        is_open(first) or time.monotonic() - began > HELLO_TIMEOUT_S,
        "a handshake was ended",
    )
    require(begin_handshake(address, "127.9.0.2"), "one address has taken all places")
    held.clear()
    began = time.monotonic()
    answered = sum(bool(begin_handshake(address, "127.9.0.3")) for _ in range(200))
    allowed = BURST + 1 + HANDSHAKES_PER_S * (time.monotonic() - began)
    require(answered <= allowed, f"a stranger has caused {answered} handshakes")


def scenario(t):
    c = t.cluster()
    c.small("--replicas", 1)
    for name in "replica-1", "nbdserver-1", "manager-1":
        attack(c.read("nodes", name, "node.json")["node"]["address"])


main(scenario)
