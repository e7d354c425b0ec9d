#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume grows and shrinks under a verified load, while daemons and the command are killed.

New connections see the new size, and old connections keep working. A range that was cut off reads
as zeroes after the volume grows again.
"""
import os
import subprocess
import time

from qbdtest import BIN, MIB, REPLICAS, SCALE, main, require, run, say, verify, wait_until

FULL = 384


def size(uri):
    return int(run(["nbdinfo", "--size", uri]).stdout) // MIB


def resize(c, to, *args, check=True):
    return c.tool("volume", "resize", "vol0", to, *args, check=check)


def is_zero(t, uri, first, end):
    """MiB `first` to `end` of the volume."""
    run(["nbdcopy", "--requests=8", uri, t.path("back")])
    with open(t.path("back"), "rb") as f:
        f.seek(first * MIB)
        for i in range(first, end):
            require(f.read(MIB) == bytes(MIB), f"there is something left in MiB {i}")
    os.remove(t.path("back"))


def trouble(t, c, uri):
    """Repeats the resize command until it succeeds, while daemons are killed again and again."""
    for n in range(6):
        to = t.random.randrange(160, FULL)
        say(f"resize to {to} MiB, and a blow")
        argv = [os.path.join(BIN, "qbd"), "volume", "resize", "--dir", c.dir, "vol0", f"{to}M"]
        argv += ["--shrink", "--yes"] if to < size(uri) else []
        command = t.popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        time.sleep(t.random.random() * 0.1)
        what = t.random.choice([*REPLICAS, "nbdserver-1", "nbdserver-1", "manager-1", "command"])
        if what == "command":
            command.kill()
        else:
            c.kill(what)
            time.sleep(t.random.random() * 0.3)
            c.restart(what)
        command.wait(60 * SCALE)
        now = size(uri)
        if now != to:
            resize(c, f"{to}M", *(["--shrink", "--yes"] if to < now else []))
        require(size(uri) == to, f"it has {size(uri)} MiB")


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "128M", "--wal-size", "64M", "--extent-size", "64M")
    c.tool("volume", "set", "vol0", "multi-writer", "on")  # The writer's lock forbids a shrink.
    load = t.load(uri, "--depth", 4, "--rate", 300, "--size", 64 * MIB)
    load.wait_progress(100)

    connects = load.connects()
    resize(c, "+128M")
    require(size(uri) == 256, "a new connection sees what was added")
    require(c.status()["size_bytes"] == 256 * MIB, "the manager says so, too")
    beyond = t.load(
        uri, "--depth", 4, "--rate", 300, "--offset", 160 * MIB, "--size", 64 * MIB, model="beyond"
    )
    beyond.wait_progress(200)
    require(load.connects() == connects, "who was connected noticed nothing")
    beyond.finish()
    verify(uri, t.path("beyond"))

    r = resize(c, "128M", check=False)
    require(
        r.returncode == 1 and "--shrink" in r.stderr and size(uri) == 256,
        f"nothing shrinks by accident: {r.stderr}",
    )
    require("--yes" in resize(c, "128M", "--shrink", check=False).stderr, "it must be confirmed")
    resize(c, "128M", "--shrink", "--yes")
    require(
        size(uri) == 128 and load.connects() == connects,
        "it shrank, and who was connected noticed nothing",
    )
    resize(c, f"{FULL}M")
    is_zero(t, uri, 128, FULL)
    trouble(t, c, uri)
    load.wait_progress(100)
    load.finish()

    wait_until("the volume is closed", lambda: not c.status()["holder"])
    resize(c, "512M")
    require(size(uri) == 512, f"it has {size(uri)} MiB")
    c.kill("all")
    uri = c.start()
    require(size(uri) == 512, f"it has {size(uri)} MiB after a restart")
    verify(uri, t.path("model"))
    is_zero(t, uri, FULL, 512)
    c.wait_up_to_date(3)


main(scenario)
