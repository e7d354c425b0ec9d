#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd attach with a real Linux kernel and two front ends.

The holder of the volume is killed during a verifying fio load on /dev/nbd0. fio must see no error
and no data loss, and the pause must be about one lease. A holder that is stopped and resumed must
not execute requests that the kernel has resent to the other front end.

With --tls, the front ends require TLS, and the kernel encrypts the connections.
"""
import os
import shutil
import signal
import sys
import time

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "..", "cluster"))

from qbdtest import BIN, SCALE, SKIPPED, main, require, run, say, wait_until  # noqa: E402
from vm import VM, Kernel, free_port, initramfs  # noqa: E402

# Requests in flight are resent after this time. A pause of less than half of it means that no
# request was in flight.
LEASE_MS = 2000
RESENT_MS = 3000  # at most, from then on, or from when the other front end has taken over
BOOT_SECONDS = 15  # at most, on a machine that has time
TLS = "--tls" in sys.argv
FIO = os.environ.get("QBD_KERNEL_FIO", "--size=16M --rate_iops=1500")


class Frontends:
    """Two front ends of one volume, reached over TCP. A killed one restarts as the standby."""

    def __init__(self, test, cluster):
        self.test, self.cluster = test, cluster
        self.ports = {name: free_port() for name in ("front-1", "front-2")}
        for name in self.ports if TLS else ():
            run(
                [
                    os.path.join(BIN, "qbd"),
                    "pki",
                    "issue",
                    "--pki",
                    cluster.dir + "/pki",
                    "frontend",
                    name,
                ]
            )
        self.processes = {name: self.start(name) for name in self.ports}
        self.takeover_ms = 0  # the last one's

    def start(self, name):
        with open(self.test.path(name + ".log"), "a") as log:
            return self.test.popen(
                [
                    os.path.join(BIN, "qbd-nbdserver"),
                    "--config",
                    self.cluster.config(),
                    "--volume",
                    "vol0",
                    "--name",
                    name,
                    "--listen",
                    f"127.0.0.1:{self.ports[name]}",
                    *(["--tls", "required"] if TLS else []),
                ],
                stderr=log,
            )

    def holder(self):
        return self.cluster.status()["holder"]

    def end_holder(self, signo):
        """Until the other one has taken over."""
        name = wait_until(
            "a front end holds the volume",
            lambda: self.holder() if self.holder() in self.ports else None,
        )
        say(f"{signo.name} {name}")
        began = time.monotonic()
        self.processes[name].send_signal(signo)
        wait_until(
            "the other one takes over",
            lambda: self.holder() in self.ports and self.holder() != name,
        )
        self.takeover_ms = (time.monotonic() - began) * 1000
        return name

    def restart_holder(self, signo):
        name = self.end_holder(signo)
        self.processes[name].wait()
        self.processes[name] = self.start(name)

    def files(self):
        """The cluster's configuration as the guest sees it, and the credentials that it names."""
        with open(self.cluster.config()) as f:
            text = f.read().split("[frontend ")[0]
        files = {
            "cluster.conf": text
            + "".join(
                f"[frontend {name}]\naddress = 10.0.2.2:{port}\n"
                for name, port in self.ports.items()
            )
        }
        for name in ("ca-cert", "client-cert", "client-key") if TLS else ():
            with open(f"{self.cluster.dir}/pki/qbd/{name}.pem") as f:
                files[f"pki/qbd/{name}.pem"] = f.read()
        return files


def scenario(t):
    cluster = t.cluster()
    cluster.start(
        "--size", "256M", "--wal-size", "256M", "--extent-size", "128M", *(["--tls"] if TLS else [])
    )
    cluster.qbd("kill", "nbdserver-1")
    frontends = Frontends(t, cluster)
    kernel = Kernel(os.environ.get("QBD_KERNEL_CACHE", os.path.join(os.getcwd(), "kernel")))
    run(["strip", "-o", t.path("qbd"), os.path.join(BIN, "qbd")])
    initramfs(
        t.path("initrd"),
        kernel,
        os.path.join(HERE, "test_attach.sh"),
        ["fio", t.path("qbd"), os.path.join(BIN, "rewrite")],
        {"FIO": f"'{FIO}'"},
        frontends.files(),
    )
    vm = VM(t, kernel, t.path("initrd"), "1G")
    stopped = []

    def on_request(line):
        word, _, rest = line.partition(" ")
        if word in ("kill", "end"):
            frontends.restart_holder(signal.SIGKILL if word == "kill" else signal.SIGTERM)
        elif word == "stop":
            stopped.append(frontends.processes[frontends.end_holder(signal.SIGSTOP)])
        elif word == "wake":
            stopped.pop().send_signal(signal.SIGCONT)
        elif word == "pause":
            most = max(LEASE_MS, frontends.takeover_ms) + RESENT_MS * max(
                SCALE, vm.boot_seconds / BOOT_SECONDS
            )  # an emulated machine among busy neighbours is slow in everything
            say(
                f"the longest write took {rest} ms, the other front end "
                f"{frontends.takeover_ms:.0f} to take over"
            )
            require(
                LEASE_MS / 2 < int(rest) < most,
                f"the longest write took {rest} ms, not {LEASE_MS // 2} to {most:.0f}",
            )

    vm.run(on_request, 240)


for program in ["fio", "strip", "qemu-system-x86_64", "lz4", "busybox"]:
    if not shutil.which(program):
        print(f"SKIP: {program} is not installed")
        sys.exit(SKIPPED)
main(scenario)
