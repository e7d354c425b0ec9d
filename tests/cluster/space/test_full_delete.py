#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A cluster that is completely full restarts, changes labels and deletes volumes.

The other volumes can then use the freed space.
"""
import errno
import time

import nbd
from qbdtest import BLOCK, MIB, REPLICAS, main, require, say, wait_until


def fill(client, at, length, end=256 * MIB):
    """Writes until ENOSPC, and returns the offset that it has reached."""
    try:
        while at < end:
            client.pwrite(b"x" * length, at)
            at += length
    except nbd.Error as e:
        require(e.errnum == errno.ENOSPC, f"a write has failed: {e}")
    return at


def scenario(t):
    c = t.cluster()
    c.start("--size", "256M", "--wal-size", "64M", "--capacity", "64M")
    c.create("empty")
    big = c.hold(c.create("big", "256M"))
    at = fill(big, 0, MIB)
    require(at < 64 * MIB, "the capacity has no effect")
    while (further := fill(big, at, BLOCK)) > at:
        at = further
        time.sleep(2.5)  # The allowance for small writes is renewed after a pause of 2 s.
    big.shutdown()
    say(f"no block can be written after {at // 1024} KiB")
    for name in REPLICAS:
        require(c.component(name)["status"]["store"]["full"], f"{name} is not full")

    c.kill("all")
    client = c.hold(c.start())
    require(fill(client, 0, MIB) == 0, "the restart has freed space")
    r = c.tool("volume", "create", "more", "1M", check=False)
    require(r.returncode == 1, "a full cluster takes a new volume")
    c.set("heal-after", "20m")
    c.tool("volume", "delete", "empty", "--yes")
    c.tool("volume", "rename", "big", "old")
    c.tool("volume", "delete", "old", "--yes")
    wait_until("the space is free", lambda: fill(client, 0, MIB, 16 * MIB) == 16 * MIB, 60, 0.3)
    require([v["name"] for v in c.json("volume", "list")] == ["vol0"], "a volume is left")


main(scenario)
