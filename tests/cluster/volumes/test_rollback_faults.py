#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Scrubs, the status and rollbacks with damaged snapshots and full disks."""
import glob
import json
import os

import nbd
from qbdtest import BLOCK, MIB, REPLICAS, main, require, say, wait_until

VERSIONS = 10  # They have more damaged ranges than a scrub records at a time.


def use(c, export, method, *args):
    client = nbd.NBD()
    client.connect_uri(c.uri_of(export))
    try:
        return getattr(client, method)(*args)
    finally:
        client.shutdown()


def damage(c, name, letter):
    """Damages the disk's blocks that consist of the letter."""
    for path in glob.glob(f"{c.dir}/data/{name}/extents/*"):
        with open(path, "r+b") as f:
            data = f.read()
            for at in range(0, len(data), BLOCK):
                if data.startswith(letter * BLOCK, at):
                    os.pwrite(f.fileno(), b"rot", at)
            os.fsync(f.fileno())


def error(c, code):
    status = json.loads(c.tool("status", "--json", check=False).stdout)
    found = [p["message"] for p in status["problems"] if p["code"] == code]
    require(not found or status["health"] == "error", status)
    return "".join(found)


def refused_rollback(c, snapshot, text):
    r = c.tool("volume", "rollback", snapshot, "--yes", check=False)
    require(r.returncode == 1 and text in r.stderr and "qbd volume clone" in r.stderr, r.stderr)


# Advice: data_unreadable
def damaged_snapshots(c):
    for i in range(VERSIONS):
        c.tool("snapshot", "create", f"vol0@s{i}")
        use(c, "vol0", "pwrite", (b"a" * BLOCK + b"b" * BLOCK) * 128, 0)
    use(c, "vol0", "pwrite", b"x" * 2 * BLOCK, 2 * MIB)
    c.tool("snapshot", "create", "vol0@bad")
    use(c, "vol0", "pwrite", b"y" * BLOCK, 2 * MIB)
    c.wait_written_back()

    say("one scrub repairs all versions")
    damage(c, "replica-1", b"a")
    c.tool("scrub", "--now", timeout=300)
    last = c.component("replica-1")["status"]["scrub"]["last"]
    require(last["repaired_blocks"] == VERSIONS * 128, last)

    say("an unreadable snapshot fails the check, and is an error until it is deleted")
    for name in REPLICAS:
        damage(c, name, b"x")
    refused_rollback(c, "vol0@bad", f"at byte {2 * MIB}")
    require(use(c, "vol0", "pread", 1, 2 * MIB) == b"y", "the volume has changed")
    wait_until("the error", lambda: f"{2 * MIB} of vol0@bad" in error(c, "data_unreadable"))
    c.tool("snapshot", "delete", "vol0@bad", "--yes")
    wait_until("the error ends", lambda: not error(c, "data_unreadable"))

    say("an unreadable block of the volume is an error until it is overwritten")
    try:
        require(not use(c, "vol0", "pread", 1, 2 * MIB + BLOCK), "the block is readable")
    except nbd.Error:
        wait_until("the error", lambda: f"{2 * MIB + BLOCK} of vol0" in error(c, "data_unreadable"))
    use(c, "vol0", "pwrite", b"y" * BLOCK, 2 * MIB + BLOCK)
    wait_until("the error ends", lambda: not error(c, "data_unreadable"))


# Advice: job_stalled
def full_disks(c):
    say("the check for room counts a trim that has just happened")
    for i in range(9):
        use(c, "vol0", "pwrite", b"z" * 16 * MIB, i * 16 * MIB)
    c.tool("snapshot", "create", "vol0@large")
    use(c, "vol0", "trim", 144 * MIB, 0)
    refused_rollback(c, "vol0@large", "a disk lacks the 14")

    say("a forced rollback stalls, and can be canceled")
    c.tool("volume", "rollback", "vol0@large", "--yes", "--force", "--no-wait")
    wait_until("the error", lambda: "disks are full" in error(c, "job_stalled"), 120, 0.5)
    said = c.tool("volume", "rollback", "vol0", "--cancel").stdout
    require("mixture" in said and not error(c, "job_stalled"), said)
    require(use(c, "vol0", "pread", 1, 0) == b"z", "the copy has not begun")


def scenario(t):
    c = t.cluster()
    sizes = ["--size", "256M", "--capacity", "256M", "--wal-size", "64M", "--extent-size", "64M"]
    c.start(*sizes, "--no-polling")
    damaged_snapshots(c)
    full_disks(c)


main(scenario)
