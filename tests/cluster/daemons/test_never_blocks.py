#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Daemons keep serving while stderr, the TLS files and the service manager's socket all block."""
import fcntl
import os
import re
import signal
import socket

from qbdtest import connect_tcp, main, require, wait_until

FLOOD = 300  # connections, each of which costs the replica a debug line in the log


class StalledDaemon:
    """Runs a daemon of the cluster again, with a full pipe as its stderr."""

    def __init__(self, t, c, name, env):
        self.reader, writer = os.pipe()
        os.write(writer, b"\n" * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
        self.argv = c.take(name)
        self.process = t.popen(
            [*self.argv, "--log-level", "debug"],
            stdout=writer,
            stderr=writer,
            cwd=c.dir,
            env={**os.environ, **env},
        )
        os.close(writer)
        os.set_blocking(self.reader, False)
        self.log = ""

    def read_log(self):
        try:
            self.log += os.read(self.reader, 1 << 20).decode(errors="replace")
        except BlockingIOError:
            pass
        return self.log


def full_datagram_socket(path):
    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    manager.bind(path)
    while True:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            try:
                sender.sendto(b"filler", path)
            except BlockingIOError:
                return manager


def dropped(c, name):
    """The daemon's metric of dropped lines, or None if it does not answer."""
    page = c.tool("metrics", check=False).stdout
    found = re.search(rf'^qbd_\w+_log_lines_dropped_total{{.*"{name}".*}} (\d+)', page, re.M)
    return int(found.group(1)) if found else None


def flood(c):
    for _ in range(FLOOD):
        with connect_tcp(c.node("replica-1")["address"]) as s:
            s.sendall(b"this is no TLS handshake" * 4)
            try:
                s.recv(100)
            except ConnectionResetError:
                pass


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M", "--tls")
    manager = full_datagram_socket(f"\0qbd-test-{os.getpid()}")
    env = {"NOTIFY_SOCKET": f"@qbd-test-{os.getpid()}"}
    replica, frontend = StalledDaemon(t, c, "replica-1", env), StalledDaemon(
        t, c, "nbdserver-1", env
    )
    wait_until(
        "both daemons answer",
        lambda: dropped(c, "replica-1") == 0 and dropped(c, "nbdserver-1") == 0,
    )
    for name, daemon in (("replica-1", replica), ("nbdserver-1", frontend)):
        credentials = c.read(f"nodes/{name}/node.json")["tls"]
        key = os.path.join(c.state_dir(name), credentials, "server-key.pem")
        os.remove(key)
        os.mkfifo(key)  # opening it blocks, as on a file server that does not answer
        daemon.process.send_signal(signal.SIGHUP)
    wait_until("replica-1 drops lines", lambda: flood(c) or dropped(c, "replica-1"), 60)
    c.kill("replica-3")  # writes now need replica-1
    t.write_random(uri, "data", 1)
    t.compare(uri, "data")

    wait_until(
        "the log reports the dropped lines",
        lambda: re.search(r"warning: \d+ log lines were dropped", replica.read_log()),
    )
    manager.settimeout(30)
    ready = 0
    while ready < 2:
        ready += manager.recv(100) == b"READY=1"
    frontend.process.terminate()
    require(
        frontend.process.wait(60) == 0,
        "the front end did not exit cleanly while its stderr was stalled",
    )


main(scenario)
