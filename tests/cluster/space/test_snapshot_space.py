#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Snapshots take little more space than the data that only they hold.

- 256 MiB of random 4 KiB writes after a snapshot of a full 4 GiB volume take at most twice that on
  a disk. Deleting the snapshot gives the space back to the disk's other writes.
- A replica that was rebuilt with 50 snapshots uses at most 1.1 times the space of its source.
"""
import hashlib
import os

import nbd
from qbdtest import BLOCK, MIB, REPLICAS, SEED, extents, fio, main, require, run, say, wait_until

WRITTEN = 256 * MIB
SLACK = 4 * MIB  # For the pages of the map, and for the catalog.


def used_bytes(c, name):
    """Returns the used space of a disk, after all its writes have reached the extents."""

    def is_written_back():
        status = c.component(name)["status"]
        applied = all(g["applied"] == g["last"] for g in status["groups"])
        return applied and not (
            status["store"]["overlay_bytes"] or status["store"]["checkpointing"]
        )

    wait_until(f"{name} writes back", is_written_back, 180, 0.3)
    return next(d["used_bytes"] for d in c.json("disk", "list") if d["name"] == name)


def host_bytes(c, name):
    return sum(os.stat(path).st_blocks for path in extents(c, name)) * 512


def overwrite_after_snapshot(t):
    """Replicas store the same blocks, so one replica shows the space on a disk."""
    c, disk = t.cluster("large"), "replica-1"
    uri = c.start("--replicas", 1, "--volume", "db", "--size", "4G")
    run(fio(uri, "fill", "--rw=write", "--bs=1M", "--iodepth=8"), timeout=600)
    full, full_on_host = used_bytes(c, disk), host_bytes(c, disk)
    require(full >= 4096 * MIB, f"the full volume takes only {full} bytes")
    c.tool("snapshot", "create", "db@full")
    options = ["--rw=randwrite", "--bs=4k", "--iodepth=32", f"--io_size={WRITTEN}"]
    run(fio(uri, "change", *options, f"--randseed={SEED}"), timeout=600)  # No block repeats.
    grown, grown_on_host = used_bytes(c, disk) - full, host_bytes(c, disk) - full_on_host
    say(f"the writes take {grown // MIB} MiB, and the files grew by {grown_on_host // MIB} MiB")
    require(WRITTEN <= grown <= 2 * WRITTEN, f"the writes take {grown} bytes")
    require(grown_on_host <= 2 * WRITTEN, f"the files have grown by {grown_on_host} bytes")
    held, frees = c.status()["snapshot_bytes"], c.json("snapshot", "list", "db")[0]["frees_bytes"]
    require(WRITTEN <= min(held, frees) <= max(held, frees) <= grown + SLACK, f"{held}, {frees}")

    c.tool("snapshot", "delete", "db@full", "--yes")
    wait_until("the space comes back", lambda: used_bytes(c, disk) <= full + SLACK, 180, 0.3)
    wait_until("no snapshot holds space", lambda: c.status()["snapshot_bytes"] == 0, 60, 0.3)
    say(f"after the deletion, {(used_bytes(c, disk) - full) // 1024} KiB of that are left")
    c.end()


def take_snapshots(t, c):
    """Returns the digest of each snapshot. Most blocks are shared by many snapshots."""
    image, digests = bytearray(32 * MIB), {}
    client = c.hold()

    def write(offset, length):
        image[offset : offset + length] = data = t.random.randbytes(length)
        client.pwrite(data, offset)

    for offset in range(0, len(image), MIB):
        write(offset, MIB)
    for i in range(50):
        for _ in range(32):
            write(t.random.randrange(len(image) // BLOCK) * BLOCK, BLOCK)
        write(t.random.randrange(len(image) // BLOCK - 64) * BLOCK, 64 * BLOCK)
        c.tool("snapshot", "create", f"db@s{i}")
        digests[f"db@s{i}"] = hashlib.sha1(image).digest()
    client.shutdown()
    return digests


def digest(uri):
    client, h = nbd.NBD(), hashlib.sha1()
    client.connect_uri(uri)
    for offset in range(0, client.get_size(), 4 * MIB):
        h.update(client.pread(4 * MIB, offset))
    client.shutdown()
    return h.digest()


def rebuild_with_snapshots(t):
    c, victim = t.cluster("small"), "replica-3"
    c.start("--volume", "db", "--size", "32M", "--wal-size", "128M", "--extent-size", "64M")
    digests = take_snapshots(t, c)
    c.kill(victim)
    c.qbd("wipe", victim)
    c.restart(victim)
    c.tool("rebuild", "--lost", victim, "--yes", timeout=300)
    c.wait_up_to_date()
    *sources, rebuilt = (used_bytes(c, name) for name in REPLICAS)
    say(f"the rebuilt replica uses {rebuilt / min(sources):.3f} times {min(sources) // MIB} MiB")
    require(0.9 * min(sources) <= rebuilt <= 1.1 * min(sources), f"{rebuilt} against {sources}")
    require(min(sources) >= 48 * MIB, "the snapshots hold too little to show anything")
    c.require_clean_scrub("db")
    for name, expected in digests.items():
        require(digest(c.uri_of(name)) == expected, f"{name} has changed")
    c.end()


def scenario(t):
    rebuild_with_snapshots(t)
    overwrite_after_snapshot(t)


main(scenario)
