#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A replica whose disk is full while the others have space recovers by itself.

It reports that its resync waits for space. It completes when the volume is trimmed, even if no
chunk becomes empty, and when space is freed on its file system. Afterwards the volume survives the
death of another replica.
"""
import os
import shutil

import nbd
from qbdtest import BLOCK, MIB, main, require, run, say, wait_until

DATA_MIB = 200  # more than a new replica has provisioned


def content(mib, version):
    return (mib * 8 + version).to_bytes(8, "little") * (MIB // 8)


def write_all(h, version):
    for mib in range(DATA_MIB):
        h.pwrite(content(mib, version), mib * MIB)


def wait_for_full_resync(c):
    wait_until(
        "the resync of replica-3 waits for space",
        lambda: "waits for free space" in c.tool("status", check=False).stdout,
        90,
        0.3,
    )
    require(c.tool("status", "--check", check=False).returncode != 0, "--check reports no fault")
    require("resync waits for space" in c.log("replica-3"), "the log does not give the cause")
    say("the resync waits for space")


def verify_without(c, h, dead, expected):
    """The write needs the vote of replica-3, and the scrub compares its data with the others."""
    c.wait_up_to_date(3, 120)
    c.tool("scrub", "--now", timeout=300)
    last = c.component("replica-3")["status"]["scrub"]["last"]
    require(last["compared_chunks"] > 0 and last["bad_blocks"] == 0, f"the scrub found {last}")
    c.kill(dead)
    h.pwrite(expected(0), 0)
    for mib in range(DATA_MIB):
        require(h.pread(MIB, mib * MIB) == expected(mib), f"MiB {mib} has wrong data")
    c.restart(dead)
    c.wait_up_to_date()


def scenario(t):
    c = t.cluster()
    c.start("--size", "1G", "--wal-size", "64M", "--extent-size", "64M")
    c.qbd("stop")
    data = os.path.join(c.dir, "data", "replica-3")
    used = int(run(["du", "-sB1", data]).stdout.split()[0])
    disk = t.mount("small", used + used // 8 + (DATA_MIB + 100) * MIB)
    run(["mv", data, disk])
    os.symlink(os.path.join(disk, "replica-3"), data)
    ballast = os.path.join(disk, "ballast")
    run(["fallocate", "-l", str(shutil.disk_usage(disk).free - 8 * MIB), ballast])
    h = nbd.NBD()
    h.connect_uri(c.start())

    write_all(h, 1)
    wait_for_full_resync(c)
    write_all(h, 2)  # The replica cannot reach the trims through these entries.
    for mib in range(DATA_MIB):
        h.trim(MIB - BLOCK, mib * MIB + BLOCK)
    verify_without(c, h, "replica-1", lambda mib: content(mib, 2)[:BLOCK].ljust(MIB, b"\0"))
    say("it has recovered after trims")

    write_all(h, 3)
    wait_for_full_resync(c)
    os.remove(ballast)
    verify_without(c, h, "replica-2", lambda mib: content(mib, 3))
    say("it has recovered after a file was deleted")


main(scenario)
