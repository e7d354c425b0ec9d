#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A deleted volume comes back whole from the trash, until its time ends or a disk needs room."""
import pathlib

import nbd
import wire
from hosts import refused
from qbdtest import MIB, eventually, main, require, run, say, wait_until


def trash(c):
    return sorted(v["trash"]["name"] for v in c.json("volume", "list", "--trash"))


def delete(c, *words):
    say(c.tool("volume", "delete", *words, "--yes").stdout.strip())


def wait_until_unused(c, name):
    wait_until("the client has left", lambda: c.status(name)["connections"] == 0, 60, 0.1)


def comes_back_whole(t, c):
    uri = c.create("db", "4M")
    t.write_random(uri, "data", 4)
    c.tool("snapshot", "create", "db@s")
    c.tool("volume", "clone", "db@s", "copy")
    c.tool("schedule", "set", "db", "--every", "1d", "--keep", 1)
    wait_until_unused(c, "db")
    delete(c, "copy", "db")
    require(trash(c) == ["copy", "db"] and not c.json("snapshot", "list"), trash(c))
    say(c.tool("volume", "list", "--trash").stdout)
    for name in "db", "db@s", *(v["name"] for v in c.json("volume", "list", "--trash")):
        result = run(["nbdinfo", "--size", uri.replace("/db", f"/{name}")], check=False)
        require(result.returncode != 0, f"a client can open {name}")
    c.tool("volume", "undelete", "copy")
    t.compare(c.uri_of("copy"), "data")
    c.create("db", "1M")
    refused(c.tool("volume", "undelete", "db", check=False), "choose another name")
    c.tool("volume", "undelete", "db", "old")
    t.compare(uri.replace("/db", "/old@s"), "data")
    require([s["volume"] for s in c.json("schedule", "list")] == ["old"], "the schedule is lost")


def survives_the_catalog(t, c):
    wait_until_unused(c, "copy")
    delete(c, "copy")
    c.tool("disk", "set", "replica-1", "class", "nvme")
    config = pathlib.Path(c.dir, "nodes/replica-1/node.json")
    wait_until("the disk has saved its class", lambda: '"nvme"' in config.read_text(), 60, 0.1)
    c.kill("manager-1")
    c.kill("replica-1")
    c.restart("replica-1")
    for replica in wire.replicas_of(c.dir):
        replica.destroy(".catalog")
    c.restart("manager-1")
    c.tool("cluster", "rebuild-catalog", "--yes")
    wait_until("the trash is found", lambda: trash(c) == ["copy"], 60, 0.1)
    require(c.json("disk", "show", "replica-1")["class"] == "nvme", "the disk has lost its class")
    c.tool("volume", "undelete", "copy")
    t.compare(c.uri_of("copy"), "data")


def expires(c):
    delete(c, "db")
    c.set("keep-trash", "1s")
    delete(c, "vol0")
    wait_until("only the later entry expires", lambda: trash(c) == ["db"], 60, 0.1)
    refused(c.tool("volume", "undelete", "vol0", check=False), "trash")
    delete(c, c.json("volume", "list", "--trash")[0]["name"], "--now")
    require(not trash(c), "--now has left the volume in the trash")
    c.set("keep-trash", "1w")


def never_means_a_live_volume(t, c):
    """The volume `old` has a live clone, and a new volume takes its name."""
    c.tool("volume", "clone", "old@s", "child")
    wait_until_unused(c, "old")
    delete(c, "old", "--deferred")
    c.create("old", "1M")
    for option in "--now", "--force":
        result = c.tool("volume", "delete", "old", option, "--yes", check=False)
        refused(result, "qbd trash delete old-deleted-")

    entry = c.tool("trash", "list").stdout.splitlines()[1].split()[0]
    refused(c.tool("trash", "delete", entry, check=False), "--yes")
    c.tool("trash", "delete", "old", "--yes")
    refused(c.tool("trash", "delete", "old", "--yes", check=False), "no volume old in the trash")
    t.compare(c.uri_of("child"), "data")

    wait_until_unused(c, "child")
    delete(c, "child")
    refused(c.tool("trash", "empty", check=False), "destroys 1 volume")
    c.tool("trash", "empty", "--yes")
    require(not trash(c) and c.status("old")["size_bytes"] == MIB, "the wrong volume is gone")


def empties_past_a_failure(c):
    """The first and the last entry have no majority, so the order does not matter."""
    lost = ["a-lost", "z-lost"]
    for name in lost:
        c.create(name, "1M", "--replicas", 1)
        (disk,) = c.status(name)["disks"]
        if disk != "replica-3":
            c.tool("volume", "move", name, "--from", disk, "--to", "replica-3")
    c.create("middle", "1M")
    delete(c, lost[0], "middle", lost[1])

    c.kill("replica-3")
    result = c.tool("trash", "empty", "--yes", check=False)
    require(result.returncode == 1 and "2 of the 3 entries may be left" in result.stderr, result)
    require(all(f"{name}-deleted-" in result.stderr for name in lost), result)
    require(trash(c) == lost, trash(c))

    c.restart("replica-3")
    eventually(lambda: c.tool("trash", "empty", "--yes"), 60)
    require(not trash(c), "the second attempt has left an entry")
    c.wait_healthy()


def makes_room(t, c):
    for name, size in ("older", 32), ("newer", 4):
        t.write_random(c.create(name), name, size)
        wait_until_unused(c, name)
    delete(c, "older")
    c.tool("volume", "clone", "newer", "clone")
    delete(c, "newer", "clone")
    client = c.hold(c.create("live", "128M"))
    for i in range(72):
        client.pwrite(b"x" * MIB, i * MIB)
    wait_until("the older entry goes", lambda: "older" not in trash(c), 120, 0.2)
    require("because disk" in c.tool("events").stdout, "no event explains the loss")
    c.tool("volume", "undelete", "newer")

    say("a write fails only when the trash is empty, even if an entry has a clone")
    delete(c, "newer")
    try:
        for i in range(72, 128):
            client.pwrite(b"x" * MIB, i * MIB)
    except nbd.Error as error:
        require(error.errno == "ENOSPC" and not trash(c), f"{error}; the trash has {trash(c)}")
    else:
        require(False, "the disks have taken more than their capacity")


def scenario(t):
    c = t.cluster()
    c.small("--no-polling", "--capacity", "128M")
    comes_back_whole(t, c)
    survives_the_catalog(t, c)
    expires(c)
    never_means_a_live_volume(t, c)
    empties_past_a_failure(c)
    makes_room(t, c)


main(scenario)
