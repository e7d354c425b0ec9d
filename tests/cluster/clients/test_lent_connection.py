#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A front end leaves the end of a device's connection to the process that has borrowed it.

The test acts as both the kernel and the closer (docs/internals/attach.md#ending-a-connection).
"""
import json
import os
import select
import signal
import socket
from pathlib import Path

import nbd
from hosts import Host
from qbdtest import BLOCK, WAIT_SCALE, main, require, say, wait_until


def has_ended(fd, timeout_s=0):
    poller = select.poll()
    poller.register(fd, select.POLLRDHUP)
    return bool(poller.poll(timeout_s * WAIT_SCALE * 1000))


class Device:
    def __init__(self, host):
        self.host = host
        self.uri = host.attach_socket("db").replace("///", "///+device", 1)
        (path,) = Path(host.dir, "attach").glob("*.json")
        record = json.loads(path.read_text())
        path.write_text(json.dumps({**record, "export": record["export"] + "+device"}))
        self.record = path.name
        self.ask()

    def send(self, request):
        s = socket.socket(socket.AF_UNIX)
        s.connect(f"{self.host.sockets}/.control")
        s.sendall(request.encode())
        return s

    def ask(self, prefix=""):
        with self.send(prefix + self.record) as s:
            return json.load(s.makefile())

    def connect(self):
        kernel = nbd.NBD()
        kernel.connect_uri(self.uri)
        kernel.pwrite(bytes(BLOCK), 0)
        return kernel

    def borrow(self):
        """Returns the borrowing socket, and a list with the descriptor if it was lent."""
        notice = self.send(self.record + "?lend")
        return notice, socket.recv_fds(notice, 1, 1)[1]


def borrower_ends_connection(device, end_service):
    kernel = device.connect()
    require(device.ask()["unlent"], "a new connection counts as lent")
    notice, (fd,) = device.borrow()
    require(not device.ask()["unlent"] and not device.borrow()[1], "it can be borrowed twice")
    kernel.pwrite(bytes(BLOCK), 0)
    require(not has_ended(notice), "the borrower is told to read while the front end serves")
    end_service()
    require(has_ended(notice, 30), "the borrower is not told")
    require(not has_ended(kernel.aio_get_fd()), "the front end has ended the connection")
    os.close(fd)
    require(has_ended(kernel.aio_get_fd(), 30), "the front end has kept a descriptor")


def borrower_is_killed(device):
    kernel = device.connect()
    for _ in range(2):
        notice, (fd,) = device.borrow()
        notice.close()
        os.close(fd)
        require(device.ask()["unlent"], "the connection still counts as lent")
    device.ask("drop ")
    require(has_ended(kernel.aio_get_fd(), 30), "a connection without a borrower stays open")


def scenario(t):
    host = Host(t, "a").shorten_sockets()
    host.init("--fixed-address")
    host.qbd("volume", "create", "db", "8M", "--replicas", 1)
    device = Device(host)
    require(not device.borrow()[1], "a socket without a connection lends a descriptor")
    borrower_is_killed(device)

    def drop():
        device.ask("drop ")
        device.ask()  # The loop has closed the connection before it answers again.

    def end_frontend(signo):
        host.kill("*-frontend", signo)
        wait_until("the front end has ended", lambda: not any(host.pids("*-frontend")))
        host.qbd("cluster", "start")

    say("the front end drops the connection")
    borrower_ends_connection(device, drop)
    for signo in signal.SIGTERM, signal.SIGKILL:
        say(f"the front end gets {signo.name}")
        borrower_ends_connection(device, lambda: end_frontend(signo))


main(scenario)
