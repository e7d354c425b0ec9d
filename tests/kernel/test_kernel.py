#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests ext4 on a volume that a real Linux kernel attaches over TCP.

The guest writes files with checksums while replicas get SIGKILL. Then it unmounts, runs fsck,
attaches the volume again and compares the files.

With --tls, the front end and the cluster require TLS. nbd-client then relays the kernel's traffic
through a separate process.

If QBD_KERNEL_PORT is set, the test attaches the server on that port and kills nothing. Use this to
develop the test against another server.
"""
import os
import shutil
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "../lib/cluster"))

from qbdtest import SKIPPED, main, say, wait_until  # noqa: E402
from vm import VM, Kernel, free_port, initramfs  # noqa: E402

PROGRAMS = ["mkfs.ext4", "e2fsck", "nbd-client"]
TLS = "--tls" in sys.argv
CREDENTIALS = {
    "-cacertfile": "ca-cert.pem",
    "-certfile": "client-cert.pem",
    "-keyfile": "client-key.pem",
}


def scenario(t):
    port = int(os.environ.get("QBD_KERNEL_PORT", "0"))
    cluster = None
    if not port:
        port = free_port()
        cluster = t.cluster()
        listen = ("--listen", f"127.0.0.1:{port}")
        say(cluster.small("--size", "512M", *listen, *(["--tls"] if TLS else [])))
    kernel = Kernel()
    options, files = "", {}
    if TLS:
        options = "-tlshostname localhost " + " ".join(
            f"{option} /{name}" for option, name in CREDENTIALS.items()
        )
        for name in CREDENTIALS.values():
            with open(os.path.join(cluster.dir, "pki/client", name)) as f:
                files[name] = f.read()
    initramfs(
        t.path("initrd"),
        kernel,
        os.path.join(HERE, "test_ext4.sh"),
        PROGRAMS,
        {
            "PORT": port,
            "EXPORT": "vol0",
            "FILES": os.environ.get("QBD_KERNEL_FILES", "15" if TLS else "40"),
            "OPTIONS": f"'{options}'",
        },
        files,
    )
    vm = VM(t, kernel, t.path("initrd"))

    def on_request(line):
        word, _, name = line.partition(" ")
        if not cluster:
            return
        if word == "kill":
            cluster.kill(name)
        elif word == "restart":
            cluster.restart(name)
        elif word == "progress":
            at = cluster.status()["commit"]
            wait_until(
                "the guest's writes go on", lambda: cluster.status()["commit"] > at + 10, 30, 0.1
            )

    vm.run(on_request, 360)
    if cluster:
        cluster.wait_up_to_date()


for program in PROGRAMS + ["qemu-system-x86_64", "zstd", "busybox"]:
    if not shutil.which(program, path=os.environ["PATH"] + ":/usr/sbin:/sbin"):
        print(f"SKIP: {program} is not installed")
        sys.exit(SKIPPED)
main(scenario)
