#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A wide volume is recovered from a disk in a resync. Only the listed ranges are outdated."""
import re

import nbd
from hosts import refused
from qbdtest import MIB, main, require, wait_until

OLD_MIB, CHANGED_MIB = 16, range(8, 108)


def listed_mibs(text):
    pattern = r":   (?:the first of every (\d+) MiB of )?the bytes from (\d+) up to (\d+)"
    for step, first, end in re.findall(pattern, text):
        yield from range(int(first) // MIB, int(end) // MIB, int(step or 1))


def is_resyncing(c):
    begun = re.findall(r"volume (db.*): resync started", c.log("replica-3"))
    return len(set(begun)) == len(c.status("db")["parts"])


def is_level(c):
    return not any(m["behind"] for m in c.status("db")["members"])


def read_mibs(c, uri):
    """The holder changes the token after a recovery, and disconnects its first clients."""
    try:
        client = c.hold(uri)
        return [set(client.pread(MIB, i * MIB)) for i in range(CHANGED_MIB.stop)]
    except nbd.Error:
        return None


def scenario(t):
    c = t.cluster()
    c.small("--no-polling", "--capacity", "8G")
    uri = c.create("db", "4G")
    require(len(c.status("db")["parts"]) > 1, "the volume is not wide")
    client = c.hold(uri)
    c.tool("snapshot", "create", "db@before")
    for bound in ("resync-floor", "resync-ceiling"):
        c.set(bound, "256K")
    client.pwrite(b"o" * OLD_MIB * MIB, 0)
    wait_until("all disks have the data", lambda: is_level(c), 60, 0.1)
    c.kill("replica-3")  # It has not recorded that its last entries are committed.
    c.kill("nbdserver-1")  # The later entries have another ballot.
    c.restart("nbdserver-1")
    client = c.hold(uri)
    for at in range(CHANGED_MIB.start * MIB, CHANGED_MIB.stop * MIB, MIB // 32):
        client.pwrite(b"n" * (MIB // 32), at)
    c.tool("snapshot", "create", "db@after")
    c.tool("backup", "create", "db@after", t.path("backups"))
    c.kill("nbdserver-1")  # It may still have all entries of some parts in memory.
    c.restart("replica-3")
    wait_until("all parts resync", lambda: is_resyncing(c), 15, 0.1)
    c.kill("all")
    c.restart("replica-3")
    command = "recover", "--volume", "db", "--i-accept-data-loss"
    refused(c.tool(*command, check=False), "cannot be recovered")
    text = c.tool(*command, "--zero-lost").stdout
    require("the snapshot after," in text and "db@after" not in text, text)
    listed = set(listed_mibs(text))
    c.restart("nbdserver-1")
    for i, values in enumerate(wait_until("the volume is read", lambda: read_mibs(c, uri), 60)):
        allowed = set(b"n" if i in CHANGED_MIB else b"o")
        if i in listed and i in CHANGED_MIB:
            allowed |= set(b"o" if i < OLD_MIB else b"\0")
        require(values <= allowed, f"MiB {i} is wrong after: {text}")

    # The backup from before the recovery has data that the volume has lost.
    c.tool("recover", "--catalog", "--i-accept-data-loss")
    c.restart("manager-1")
    c.leader()
    require(not c.json("backup", "create", "db", t.path("backups"))["parent"], "it is incremental")


main(scenario)
