#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands for snapshots, clones, flatten and rollback, with their errors."""
import nbd
from qbdtest import MIB, main, require, wait_until

KIB = 1024


def connect(c, export):
    client = nbd.NBD()
    client.connect_uri(c.uri.replace("///vol0", f"///{export}"))
    return client


def write(c, export, letter, offset, length=MIB):
    client = connect(c, export)
    client.pwrite(letter * length, offset)
    client.shutdown()


def expect(c, export, *letters):
    """The export begins with one MiB of each letter."""
    client = connect(c, export)
    for i, letter in enumerate(letters):
        require(client.pread(MIB, i * MIB) == letter * MIB, f"{export}: MiB {i} is not {letter}")
    client.shutdown()


def refused(c, text, *command, status=1):
    r = c.tool(*command, check=False)
    require(
        r.returncode == status and text in r.stderr and r.stderr.count("\n") == 1,
        f"{command}: expected '{text}', got {r.returncode}: {r.stderr}",
    )


def names(c, *command):
    return [item["name"] for item in c.json(*command)]


def snapshots(c):
    write(c, "vol0", b"a", 0, 2 * MIB)
    first = c.json("snapshot", "create", "vol0@one")
    require(first["size_bytes"] == 16 * MIB and first["frozen"] == [], first)
    write(c, "vol0", b"b", MIB)
    write(c, "vol0", b"b", 5 * MIB + 4 * KIB, 8 * KIB)
    c.tool("snapshot", "create", "vol0@two", "--no-freeze")
    write(c, "vol0", b"c", 0)
    client = c.hold(c.uri_of("vol0@one"))
    require(client.is_read_only() and client.pread(1, 0) == b"a", "the URI is not the snapshot's")
    client.shutdown()
    expect(c, "vol0@one", b"a", b"a")
    expect(c, "vol0@two", b"a", b"b")

    changes = [
        (e["offset"], e["length"]) for e in c.json("snapshot", "diff", "vol0@one", "vol0@two")
    ]
    require(changes == [(MIB, MIB), (5 * MIB + 4 * KIB, 8 * KIB)], changes)
    require(c.json("snapshot", "diff", "vol0@two", "vol0@two") == [], "it differs from itself")

    def space():
        v = c.status()
        frees = [s["frees_bytes"] for s in c.json("snapshot", "list")]
        return [n // MIB for n in (v["used_bytes"], v["snapshot_bytes"], *frees)]

    wait_until("the space adds up", lambda: space() == [2, 2, 1, 0], pause=0.2)
    require("vol0@two" in c.tool("snapshot", "list", "vol0").stdout, "it is not listed")
    require("snapshots: 2" in c.tool("status").stdout, "the status lacks the snapshots")

    refused(c, "already has a snapshot with this name", "snapshot", "create", "vol0@one")
    refused(c, "there is no volume nothing", "snapshot", "create", "nothing@one")
    refused(c, "mistaken for an id", "snapshot", "create", "vol0@" + "ab" * 16)
    refused(c, "expected VOLUME@NAME", "snapshot", "delete", "vol0", status=2)
    refused(c, "has no snapshot three", "snapshot", "delete", "vol0@three", "--yes")
    refused(c, "only it holds; add --yes", "snapshot", "delete", "vol0@one")
    refused(c, "name the older snapshot first", "snapshot", "diff", "vol0@two", "vol0@one")
    refused(c, "the same volume", "snapshot", "diff", "vol0@one", "other@two", status=2)
    refused(c, "and its 2 snapshots", "volume", "delete", "vol0")


def rollback(c):
    refused(c, "discards all changes of vol0", "volume", "rollback", "vol0@one")
    client = connect(c, "vol0")
    refused(c, "in use", "volume", "rollback", "vol0@one", "--yes")
    client.shutdown()
    c.tool("volume", "rollback", "vol0@one", "--yes")
    expect(c, "vol0", b"a", b"a")
    expect(c, "vol0@two", b"a", b"b")


def clones(c):
    clone = c.json("volume", "clone", "vol0@two", "copy")
    require(clone["base"]["volume"] == "vol0" and clone["base"]["snapshot"] == "two", clone)
    write(c, "copy", b"d", 0)
    expect(c, "copy", b"d", b"b")
    refused(c, "already exists, as a clone", "volume", "clone", "vol0@two", "copy")
    refused(c, "choose another name", "volume", "clone", "vol0@one", "copy")
    refused(c, "vol0@two: the clone copy needs it", "snapshot", "delete", "vol0@two", "--yes")
    refused(c, "the clone copy needs it", "volume", "delete", "vol0", "--yes")
    refused(c, "it is not a clone", "volume", "flatten", "vol0")

    c.tool("snapshot", "delete", "vol0@two", "--deferred", "--yes")
    states = [(s["state"], s["clones"]) for s in c.json("snapshot", "list")]
    require(states == [("live", []), ("hidden", ["copy"])], states)
    c.tool("snapshot", "create", "copy@own")
    refused(c, "its own snapshots need its base", "volume", "flatten", "copy")
    c.tool("snapshot", "delete", "copy@own", "--yes")
    c.tool("volume", "flatten", "copy")
    wait_until("the hidden snapshot goes", lambda: names(c, "snapshot", "list") == ["one"])
    expect(c, "copy", b"d", b"b")


def deferred_chain(c):
    """Eight levels of clones hang on one snapshot, and all but the last are deleted."""
    chain = ["vol0"] + [f"c{i}" for i in range(1, 9)]
    for origin, clone in zip(chain, chain[1:]):
        c.tool("volume", "clone", f"{origin}@one", clone)
        c.tool("snapshot", "create", f"{clone}@one")
    refused(c, "a depth of 8", "volume", "clone", "c8@one", "c9")
    for name in chain[:-1]:
        c.tool("volume", "delete", name, "--deferred", "--now", "--yes")
    require(names(c, "volume", "list") == ["c8", "copy"], "a hidden volume is listed")
    require(len(names(c, "volume", "list", "--all")) == 10, "a hidden volume is gone")
    c.create("vol0", "4M")
    expect(c, "c8", b"a", b"a")
    c.tool("volume", "delete", "c8", "--now", "--yes")
    wait_until(
        "the chain is freed",
        lambda: names(c, "volume", "list", "--all") == ["copy", "vol0"],
        pause=0.2,
    )


def protected_and_lost_base(c):
    c.create("single", "4M", "--replicas", 1)
    c.tool("volume", "set", "single", "clients", "db-host")
    c.tool("snapshot", "create", "single@s")
    clone = c.json("volume", "clone", "single@s", "wide", "--replicas", 3)
    require(clone["clients"] == ["db-host"] and clone["may_fail"] == 0, clone)
    c.kill(c.status("single")["disks"][0])
    codes = [p["code"] for p in c.status("wide")["problems"]]
    require("base_unavailable" in codes, codes)
    refused(c, "the base of 1 clone, wide", "volume", "delete", "single", "--force")


def scenario(t):
    c = t.cluster()
    c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M")
    snapshots(c)
    rollback(c)
    clones(c)
    deferred_chain(c)
    protected_and_lost_base(c)


main(scenario)
