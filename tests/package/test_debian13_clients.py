#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs Debian 13's qemu and libnbd against real daemons.

Unlike the clients of Debian 12, they use extended headers, and send lengths of 64 bits.
"""
import json
import os
import re

import deb
from qbdtest import MIB, main, require, run, say, socket_path

PACKAGES = ["base-files", "dash", "diffutils", "file", "libnbd-bin", "python3-libnbd", "qemu-utils"]
CHECKS = ["nbdinfo", "options", "errors", "block_status", "chunks", "maps", "qemu_img", "qemu_io"]
CHECKS += ["nbdcopy"]
GIB = 1024 * MIB


def long_requests(inside, uri):
    say("qemu converts an image with a hole of more than 4 GiB over older data")
    qemu_io, qemu_img = [*inside, "qemu-io"], [*inside, "qemu-img"]
    run([*qemu_io, "-f", "raw", "-c", "write 1G 1M", "-c", "write 4500M 1M", uri])
    run([*qemu_img, "create", "-f", "qcow2", "image", "6G"])
    run([*qemu_io, "-c", "write -P 1 0 1M", "-c", "write -P 2 5G 1M", "image"])
    run([*qemu_img, "convert", "-n", "-O", "raw", "image", uri])
    run([*qemu_img, "compare", "-F", "raw", "image", uri])

    say("libnbd zeroes more than 4 GiB with one request")
    run([*inside, "python3", "-m", "nbd", "-u", uri, "-c", f"h.zero({5 * GIB + 4096}, 0)"])
    found = json.loads(run([*inside, "nbdinfo", "--map", "--json", uri]).stdout)
    data = [(e["offset"], e["length"]) for e in found if e["type"] == 0]
    require(data == [(5 * GIB + 4096, MIB - 4096)], found)


def scenario(t):
    root = deb.bootstrap(f"{deb.BUILD}/tests/package/clients", deb.DEBIAN_13, "extract", PACKAGES)
    c = t.cluster()
    c.small("--size", "64M")
    options = ["--tmpfs", "/tmp"]
    for path in deb.SOURCE, deb.BUILD, t.dir, os.path.dirname(socket_path(c.uri)):
        options += ["--bind", path, path]
    inside = deb.enter(root, *options, "--chdir", t.dir)

    r = run(
        [*inside, "python3", f"{deb.SOURCE}/tests/nbd/check_clients.py", "--uri", c.uri, *CHECKS],
        900,
        check=False,
    )
    say(r.stdout + r.stderr)
    require(len(re.findall("(?m)^ok ", r.stdout)) == len(CHECKS), "a check has not passed")
    require("extended headers" in c.log("nbdserver-1"), "no client has used extended headers")
    long_requests(inside, c.create("large", "6G"))

    say("both clients show why an export is unknown")
    for client in ["qemu-img", "info"], ["nbdinfo", "--map"]:
        r = run([*inside, *client, c.uri.replace("/vol0?", "/missing?")], check=False)
        require(r.returncode == 1 and "no volume missing" in r.stderr, r.stderr)


main(scenario)
