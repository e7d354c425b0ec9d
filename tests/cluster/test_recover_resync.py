#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A wide volume is recovered from a disk in a resync. Only the listed ranges are outdated."""
import re

from hosts import refused
from qbdtest import MIB, main, require, wait_until

OLD_MIB, CHANGED_MIB = 16, range(8, 108)


def listed_mibs(text):
    pattern = r":   (?:the first of every (\d+) MiB of )?the bytes from (\d+) up to (\d+)"
    for step, first, end in re.findall(pattern, text):
        yield from range(int(first) // MIB, int(end) // MIB, int(step or 1))


def is_resyncing(c):
    source, target = (c.component(f"replica-{i}")["status"]["groups"] for i in (1, 3))
    written = {g["group"] for g in source if g["name"] == "db" and g["used_bytes"]}
    return written and written <= {g["group"] for g in target if g["state"] == "resyncing"}


def is_level(c):
    return not any(m["behind"] for m in c.status("db")["members"])


def scenario(t):
    c = t.cluster()
    c.small("--no-polling")
    uri = c.create("db", "8G")
    client = c.hold(uri)
    client.pwrite(b"o" * OLD_MIB * MIB, 0)
    c.tool("snapshot", "create", "db@before")
    for bound in ("resync-floor", "resync-ceiling"):
        c.set(bound, "256K")
    wait_until("all disks have the data", lambda: is_level(c), 60, 0.1)
    c.kill("replica-3")
    for at in range(CHANGED_MIB.start * MIB, CHANGED_MIB.stop * MIB, MIB // 32):
        client.pwrite(b"n" * (MIB // 32), at)
    c.tool("snapshot", "create", "db@after")
    c.restart("replica-3")
    wait_until("the written parts resync", lambda: is_resyncing(c), 30, 0.1)
    c.kill("all")
    c.restart("replica-3")
    command = "recover", "--volume", "db", "--i-accept-data-loss"
    refused(c.tool(*command, check=False), "cannot be recovered")
    text = c.tool(*command, "--zero-lost").stdout
    require("the snapshot after," in text and "db@after" not in text, text)
    listed = set(listed_mibs(text))
    c.restart("nbdserver-1")
    client = c.hold(uri)
    for i in range(CHANGED_MIB.stop):
        allowed = set(b"n" if i in CHANGED_MIB else b"o")
        if i in listed:
            allowed |= set(b"o" if i < OLD_MIB else b"\0")
        require(set(client.pread(MIB, i * MIB)) <= allowed, f"MiB {i} is wrong after: {text}")


main(scenario)
