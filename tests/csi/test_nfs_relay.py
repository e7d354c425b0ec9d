#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd-csi relay serves only the listed nodes, and passes no error of a file system that has failed.

The test is both the client and the server. csi/shared_files runs the relay between the real ones.
"""
import ctypes
import fcntl
import hashlib
import itertools
import os
import select
import socket
import struct
import threading
from pathlib import Path

from csitest import QBD_CSI
from qbdtest import MIB, SCALE, SKIPPED, main, require, run, say, wait_until

CLONE_NEWNET = 0x40000000
FS_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
RELAY, SERVER = ("127.0.0.1", 7449), ("127.0.0.1", 2050)
NFS4_OK, NFS4ERR_IO = 0, 5
LOW_PORTS = itertools.count(100)
OP_EXCHANGE_ID, OP_SEQUENCE = 42, 53
NAME, OTHER_NAME = (b"qbd-%s-%s" % (digit * 16, digit * 32) for digit in (b"a", b"b"))
HIDDEN_NAME = NAME[:-32] + b"x" * 32
PING = struct.pack(">10I", 7, 0, 2, 100003, 4, 0, 0, 0, 0, 0)


def fragment(data, is_last=True):
    return struct.pack(">I", is_last << 31 | len(data)) + data


def call(arguments=b""):
    return fragment(struct.pack(">2I", 1, 0) + arguments)


def opaque(data):
    return struct.pack(">I", len(data)) + data + bytes(-len(data) % 4)


def named_call(name, arguments=b"", operation=OP_SEQUENCE):
    """Returns a COMPOUND with the credentials AUTH_SYS."""
    header = struct.pack(">7I", 1, 0, 2, 100003, 4, 1, 1)
    header += opaque(bytes(4) + opaque(name) + bytes(12)) + bytes(8)
    return fragment(header + struct.pack(">4I", 0, 1, 1, operation) + arguments)


def reply(status):
    return struct.pack(">7I", 1, 1, 0, 0, 0, 0, status)


def receive(connection, n_bytes):
    """Returns fewer bytes if the connection ends."""
    data = b""
    try:
        while len(data) < n_bytes and (part := connection.recv(n_bytes - len(data))):
            data += part
    except ConnectionResetError:
        pass
    return data


def require_passed(source, target, data, expected=None):
    expected = expected or data
    sender = threading.Thread(target=source.sendall, args=[data])
    sender.start()
    require(receive(target, len(expected)) == expected, f"{len(data)} bytes are wrong")
    sender.join()


class Relay:
    def __init__(self, t, listener, export):
        self.listener, self.export = listener, export
        self.nodes, self.log = Path(t.path("nodes")), Path(t.path("relay.log"))
        self.admit(NAME)
        with self.log.open("w") as log:
            self.process = t.popen([QBD_CSI, "relay", f"{export}/own", self.nodes], stderr=log)

    def admit(self, *names, any_client=False):
        lines = [hashlib.sha256(name).hexdigest() for name in names] + ["any"] * any_client
        self.nodes.with_suffix(".new").write_text("".join(f"{line}\n" for line in lines))
        self.nodes.with_suffix(".new").rename(self.nodes)

    def open(self, source="127.0.0.2"):
        def attempt():
            try:
                return socket.create_connection(RELAY, 30 * SCALE, (source, next(LOW_PORTS)))
            except ConnectionRefusedError:
                return None

        return wait_until("the relay listens", attempt, 30, 0.2)

    def introduce(self, client):
        """Returns the server's end. After a failover, a first call can be a large write."""
        data = os.urandom(50_000)
        client.sendall(named_call(NAME, data))
        server, (address, _) = self.listener.accept()
        require(address == "127.0.0.1", f"the server sees the client at {address}")
        server.settimeout(30 * SCALE)
        expected = named_call(HIDDEN_NAME, data)
        require(receive(server, len(expected)) == expected, "the first call is wrong")
        return server

    def connect(self):
        """Returns the client's and the server's end of a new connection."""
        client = self.open()
        return client, self.introduce(client)

    def require_refused(self, client, reason):
        require(receive(client, 1) == b"", "the client has got data")
        wait_until(f"the log says '{reason}'", lambda: reason in self.log.read_text())

    def fail_file_system(self):
        fd = os.open(self.export, os.O_RDONLY)
        fcntl.ioctl(fd, FS_IOC_SHUTDOWN, WITHOUT_FLUSH)
        os.close(fd)

    def require_end(self):
        status = self.process.wait(30 * SCALE)
        require(status == 1 and "has failed" in self.log.read_text(), self.log.read_text())


def healthy_server_is_relayed(relay):
    client, server = relay.connect()
    require_passed(client, server, call(os.urandom(3 * MIB)))

    # A damaged file is a reason for an error that the client must get.
    require_passed(server, client, fragment(reply(NFS4ERR_IO)))
    large = fragment(reply(NFS4_OK) + os.urandom(MIB), False) + fragment(b"", False)
    require_passed(server, client, large + fragment(os.urandom(7)))

    client.close()
    require(receive(server, 1) == b"", "the server's connection stays open")


def strangers_do_not_reach_the_server(relay):
    silent = relay.open()
    silent.sendall(named_call(NAME)[:30])

    wrong_secret = NAME[:-1] + b"0"
    wrong_names = wrong_secret, HIDDEN_NAME, OTHER_NAME, b"node1", b""
    odd_calls = call(), fragment(b""), fragment(PING, False), fragment(PING + bytes(4))
    for data in *map(named_call, wrong_names), *odd_calls:
        is_unknown = wrong_secret in data or OTHER_NAME in data
        client = relay.open()
        require_passed(client, client, fragment(PING), fragment(struct.pack(">2I16x", 7, 1)))
        client.sendall(data)
        relay.require_refused(client, "not on the list" if is_unknown else "has no secret")

    relay.require_refused(socket.create_connection(RELAY, 30 * SCALE), "its port")
    relay.require_refused(silent, "no secret in time")
    require(not select.select([relay.listener], [], [], 0)[0], "the server has got a connection")
    require("a" * 31 not in relay.log.read_text(), "the log has a secret")
    require("in time (1 so far)" in relay.log.read_text(), "the others were refused only late")


def server_does_not_learn_the_secret(relay):
    client, server = relay.connect()
    first, second = (
        named_call(name, bytes(8) + opaque(b"Linux NFSv4.1 " + name), OP_EXCHANGE_ID)
        for name in (NAME, HIDDEN_NAME)
    )
    require_passed(client, server, first, second)
    # A file may have any contents.
    require_passed(client, server, named_call(NAME, NAME), named_call(HIDDEN_NAME, NAME))


def flood_displaces_only_itself(relay):
    node, n_lines = relay.open(), relay.log.read_text().count("\n")
    flood = [relay.open("127.0.0.3") for _ in range(200)]
    for client in flood[:130]:
        relay.require_refused(client, "too many")
    relay.introduce(node)
    require(relay.log.read_text().count("\n") < n_lines + 10, "the log is flooded")

    connections = [relay.connect() for _ in range(5)]
    relay.require_refused(connections[0][0], "too many")
    require_passed(*connections[1], call())


def calls_have_a_limit(relay):
    client, server = relay.connect()
    require_passed(client, server, fragment(bytes(3 * MIB), False))
    client.sendall(struct.pack(">I", 2 * MIB))
    relay.require_refused(client, "too large")


def connections_follow_the_list(relay):
    kept = relay.connect()
    relay.admit(NAME, OTHER_NAME, any_client=True)

    def is_open():
        client = relay.open()
        client.sendall(named_call(b"node1"))
        return relay.listener in select.select([relay.listener, client], [], [])[0] and client

    old = wait_until("a mount of 0.4 is admitted", is_open, 30, 0.5)
    old_server = relay.listener.accept()[0]
    other = relay.open()
    other.sendall(named_call(OTHER_NAME))
    other_server = relay.listener.accept()[0]

    relay.admit(NAME)
    for client in old, other:
        relay.require_refused(client, "no longer has the claim")
    old_server.close()
    other_server.close()
    require_passed(*kept, call())


def stalled_server_loses_its_clients(relay):
    client, _server = relay.connect()
    client.settimeout(90 * SCALE)
    run(["fsfreeze", "--freeze", relay.export])
    try:
        require(receive(client, 1) == b"", "the client has got data")
    finally:
        run(["fsfreeze", "--unfreeze", relay.export])


def stopping_relay_passes_replies_but_no_calls(relay):
    client, server = relay.connect()
    require_passed(client, server, call())
    relay.process.terminate()

    def holds_back_a_call():
        client.sendall(call())
        if not select.select([server], [], [], 1)[0]:
            return True
        receive(server, len(call()))
        require_passed(server, client, fragment(reply(NFS4_OK)))
        return False

    wait_until("the relay holds a call back", holds_back_a_call)
    require_passed(server, client, fragment(reply(NFS4_OK)))
    require(relay.process.wait(30 * SCALE) == 0, "the relay has failed")


def scenario(t):
    exports = [t.mount(name, 16 * MIB) for name in ("busy", "idle", "full")]
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        print("SKIP: it needs a network namespace")
        raise SystemExit(SKIPPED)
    run(["ip", "link", "set", "lo", "up"])
    listener = socket.create_server(SERVER)
    listener.settimeout(30 * SCALE)

    relay = Relay(t, listener, exports[0])
    for step in (
        strangers_do_not_reach_the_server,
        healthy_server_is_relayed,
        server_does_not_learn_the_secret,
        flood_displaces_only_itself,
        calls_have_a_limit,
        connections_follow_the_list,
    ):
        say(step.__name__.replace("_", " "))
        step(relay)

    say("an error of a failed file system reaches no client")
    client, server = relay.connect()
    relay.fail_file_system()
    server.sendall(fragment(reply(NFS4ERR_IO)))
    require(receive(client, 1) == b"", "the client has got the error")
    relay.require_end()

    say("the relay does not start on that mount again")
    Relay(t, listener, exports[0]).require_end()

    say("an idle relay ends too")
    relay = Relay(t, listener, exports[1])
    relay.connect()
    relay.fail_file_system()
    relay.require_end()

    say("a full file system is served")
    run(["dd", "if=/dev/zero", f"of={exports[2]}/filler", "bs=1k", "oflag=direct"], check=False)
    relay = Relay(t, listener, exports[2])
    healthy_server_is_relayed(relay)

    say("the probe gets its data when there is room")
    os.remove(f"{exports[2]}/filler")
    probe = f"{exports[2]}/own/probe"
    wait_until("it has data", lambda: os.path.exists(probe) and os.path.getsize(probe))

    for step in stalled_server_loses_its_clients, stopping_relay_passes_replies_but_no_calls:
        say(step.__name__.replace("_", " "))
        step(relay)


main(scenario)
