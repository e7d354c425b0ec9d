#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands for a volume work when it has many parts.

Messages must name the volume's own addresses. At the end, some parts lose their majority, and then
the first part loses all its replicas.
"""
import os
import re

import nbd

from qbdtest import BLOCK, MIB, find, main, require, rot, run, say, wait_until

DATA_MIB = 20
FAR = 3000 * MIB  # This address lies in a span that a resize adds.


def read(c, export, length=DATA_MIB * MIB, offset=0):
    client = c.hold(c.uri_of(export))
    data = client.pread(length, offset)
    client.shutdown()
    return data


def write(c, data, offset=0):
    client = c.hold(c.uri_of("big"))
    client.pwrite(data, offset)
    client.shutdown()


def wait_healthy(c):
    wait_until("the volume is healthy", lambda: c.status("big")["health"] == "healthy", 120, 0.5)


def tables(c):
    disks = sorted((m["disk"], str(m["part_count"])) for m in c.status("big")["members"])
    shown = c.tool("volume", "show", "big", "--wide").stdout
    rows = re.findall(r"^(replica-\d) .* voter \D+(\d+)", shown, re.M)
    require("PARTS" in shown and rows == disks, f"the parts of each disk are missing: {shown}")
    listed = c.tool("volume", "list").stdout
    require(re.search(rf"^big .* {len(disks)} *$", listed, re.M), f"no count of disks: {listed}")


def snapshots_and_backups(t, c, data):
    target = t.path("backups")
    c.tool("snapshot", "create", "big@old")
    c.tool("backup", "create", "big@old", target)
    c.tool("volume", "resize", "big", "3G")
    changes = [{"offset": at, "length": 2 * BLOCK} for at in (3 * MIB - BLOCK, 11 * MIB, FAR)]
    for change in changes:
        write(c, b"x" * change["length"], change["offset"])
    c.tool("snapshot", "create", "big@new")
    diff = c.json("snapshot", "diff", "big@old", "big@new")
    require(diff == changes, f"the diff is {diff}")
    c.tool("backup", "create", "big@new", target)
    c.tool("backup", "restore", target, "big@new", "restored")
    c.tool("volume", "clone", "big@new", "clone")
    require(read(c, "clone") == read(c, "big"), "the clone differs")
    c.tool("volume", "flatten", "clone")
    for name in "restored", "clone":
        require(read(c, name) == read(c, "big"), f"{name} differs")
        require(read(c, name, BLOCK, FAR) == b"x" * BLOCK, f"{name} lacks the last write")
        c.tool("volume", "delete", name, "--now", "--yes")
    c.tool("volume", "rollback", "big@old", "--yes")
    c.tool("volume", "resize", "big", "3G")
    require(read(c, "big") == data, "the rollback has missed a block")
    require(read(c, "big", BLOCK, FAR) == bytes(BLOCK), "the rollback has missed a younger part")
    c.tool("snapshot", "delete", "big@new", "--yes")
    c.tool("volume", "delete", "big", "--yes")
    c.tool("volume", "undelete", "big")


def trace_and_scrub(t, c, data):
    load = t.load(c.uri_of("big"), "--offset", 1000 * MIB, "--size", MIB, "--depth", 4)
    load.wait_progress(100)
    wait_until(
        "the trace shows the part that is written",
        lambda: any(
            "(part " in v["name"] and v["writes"] > 0 for v in c.json("trace", "big")["volumes"]
        ),
    )
    load.finish()
    parts = c.status("big")["parts"]
    block = (parts[0]["width"] + 1) * MIB // BLOCK + 5
    disk = parts[1]["disks"][0]

    def is_written_back():
        """A scrub reads only the chunks that the map has."""
        status = next(x["status"] for x in c.local_status()["components"] if x["name"] == disk)
        if not status or status["store"]["overlay_bytes"] or status["store"]["checkpointing"]:
            return False
        return all(group["applied"] == group["last"] for group in status["groups"])

    wait_until("the block arrives", lambda: find(c, disk, data[block * BLOCK :][:BLOCK]), 60, 0.5)
    wait_until("the block is written back", is_written_back, 120, 0.5)
    rot(c, disk, data, block)
    c.tool("scrub", "--volume", "big", "--now")
    line = f"volume big (part 1): block {block} repaired"
    wait_until(f"{disk} logs: {line}", lambda: line in c.log(disk))


def lose(c, disks):
    for name in "manager-1", "nbdserver-1", *disks:
        c.kill(name)


def replace(c, disks):
    for name in "nbdserver-1", "manager-1":
        c.restart(name)
    for disk in disks:
        c.tool("rebuild", "--lost", disk, "--quiet", check=False, timeout=300)
    wait_healthy(c)


def recover_from_survivors(c, data):
    wait_healthy(c)
    lost = c.status("big")["parts"][1]["disks"][:2]
    lose(c, lost)
    preview = c.tool("recover", "--volume", "big").stdout
    for words in f"the bytes from {MIB} up to", "NOT crash-consistent", "all parts have is big@old":
        require(words in preview, f"the preview does not say '{words}': {preview}")
    c.tool("recover", "--all", "--i-accept-data-loss")
    replace(c, lost)
    require(read(c, "big") == read(c, "big@old") == data, "the survivors have lost data")


def despite_fencing(what, action):
    """Each recovered part that the holder finds ends the connections."""

    def attempt():
        try:
            return action() or True
        except nbd.Error:
            return None

    return wait_until(what, attempt, 60, 0.2)


def check_salvaged(c, export, survived):
    """The stripes that read as zeroes in the volume must fail."""
    client = c.hold(c.uri_of(export))
    for at in range(0, len(survived), MIB):
        expected = survived[at : at + MIB]
        try:
            require(client.pread(MIB, at) == expected != bytes(MIB), f"{export} differs at {at}")
        except nbd.Error as e:
            if e.errno != "EIO":
                raise
            require(expected == bytes(MIB), f"{export} has lost byte {at}")
    client.shutdown()


def recover_without_survivors(c, data):
    parts = c.status("big")["parts"]
    lost = set(parts[0]["disks"])
    c.tool("volume", "clone", "big@old", "clone", "--replicas", 1)
    spare = next(
        d["name"] for d in c.json("disk", "list") if d["volumes"] and d["name"] not in lost
    )
    for disk in lost & set(c.status("clone")["disks"]):
        c.tool("volume", "move", "clone", "--from", disk, "--to", spare)
    lose(c, lost)
    refused = c.tool("recover", "--volume", "big", check=False)
    require(refused.returncode == 1 and "--zero-lost" in refused.stdout, f"no advice: {refused}")
    say(c.tool("recover", "--volume", "big", "--zero-lost", "--i-accept-data-loss").stdout)
    c.restart("nbdserver-1")
    found = despite_fencing("the volume can be read without a manager", lambda: read(c, "big"))
    for at in range(0, len(data), MIB):
        is_lost = set(parts[at // MIB % parts[0]["width"]]["disks"]) <= lost
        expected = bytes(MIB) if is_lost else data[at : at + MIB]
        require(found[at : at + MIB] == expected, f"wrong data at byte {at}")
    despite_fencing("the volume can be written", lambda: write(c, b"y" * len(data)))
    for export in "big@old", "clone":
        despite_fencing(f"{export} can be read", lambda: check_salvaged(c, export, found))
    extents = run(["nbdinfo", "--map", c.uri_of("big@old")]).stdout.split()
    require(extents[3] == "data", f"a backup would take the lost part for a hole: {extents}")


def scenario(t):
    c = t.cluster()
    c.small("--replicas", 7, "--capacity", "1G", "--no-polling")
    c.set("rebalance", "off")
    c.create("big", "1100M")
    require(c.status("big")["part_count"] >= 8, "the volume has too few parts for this test")
    tables(c)
    data = os.urandom(DATA_MIB * MIB)
    write(c, data)
    trace_and_scrub(t, c, data)
    snapshots_and_backups(t, c, data)
    recover_from_survivors(c, data)
    recover_without_survivors(c, data)


main(scenario)
