#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd-csi relay passes all bytes, but no error of a file system that has failed.

The test is both the client and the server. csi/shared_files runs the relay between the real ones.
"""
import ctypes
import fcntl
import itertools
import os
import select
import socket
import struct
import subprocess
import threading

from csitest import QBD_CSI
from qbdtest import MIB, SCALE, SKIPPED, main, require, run, say, wait_until

CLONE_NEWNET = 0x40000000
FS_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
RELAY, SERVER = ("127.0.0.1", 7449), ("127.0.0.1", 2050)
NFS4_OK, NFS4ERR_IO = 0, 5
LOW_PORTS = itertools.count(600)


def fragment(data, is_last=True):
    return struct.pack(">I", is_last << 31 | len(data)) + data


def call(arguments=b""):
    return fragment(struct.pack(">2I", 1, 0) + arguments)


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


def require_passed(source, target, data):
    sender = threading.Thread(target=source.sendall, args=[data])
    sender.start()
    require(receive(target, len(data)) == data, f"{len(data)} bytes have not arrived unchanged")
    sender.join()


class Relay:
    def __init__(self, t, listener, export):
        self.listener, self.export = listener, export
        self.process = t.popen(
            [QBD_CSI, "relay", f"{export}/own"], stderr=subprocess.PIPE, text=True
        )

    def connect(self):
        """Returns the client's and the server's end of a new connection."""

        def attempt():
            try:
                return socket.create_connection(RELAY, 30 * SCALE, ("127.0.0.2", next(LOW_PORTS)))
            except ConnectionRefusedError:
                return None

        client = wait_until("the relay listens", attempt, 30, 0.2)
        server, (address, _) = self.listener.accept()
        require(address == "127.0.0.1", f"the server sees the client at {address}")
        server.settimeout(30 * SCALE)
        return client, server

    def fail_file_system(self):
        fd = os.open(self.export, os.O_RDONLY)
        fcntl.ioctl(fd, FS_IOC_SHUTDOWN, WITHOUT_FLUSH)
        os.close(fd)

    def require_end(self):
        log = self.process.communicate(timeout=30 * SCALE)[1]
        require(self.process.returncode == 1 and "has failed" in log, log)


def healthy_server_is_relayed(relay):
    client, server = relay.connect()
    require_passed(client, server, call(os.urandom(3 * MIB)))

    # A damaged file is a reason for an error that the client must get.
    require_passed(server, client, fragment(reply(NFS4ERR_IO)))
    large = fragment(reply(NFS4_OK) + os.urandom(MIB), False) + fragment(b"", False)
    require_passed(server, client, large + fragment(os.urandom(7)))

    client.close()
    require(receive(server, 1) == b"", "the server's connection stays open")

    stranger = socket.create_connection(RELAY, 30 * SCALE)
    require(receive(stranger, 1) == b"", "a client with a high port is served")


def stalled_server_loses_its_clients(relay):
    client, _ = relay.connect()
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
    healthy_server_is_relayed(relay)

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
