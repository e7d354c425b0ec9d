#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Scrubs and rebuilds of coded volumes, and copies of a clone while a disk is away."""
import os

from coded import CODE, STRIPE, CodedCluster
from qbdtest import BLOCK, MIB, QBD, REPLICAS, find, main, require, rot, run, say, wait_until


def a_scrub_repairs_each_position(t, c):
    """Each disk loses its fragment of another stripe."""
    client = c.local.hold(c.local.create("rotten", "1M", CODE))
    data = os.urandom(3 * STRIPE)
    client.pwrite(data, 0)
    a, b = data[4 * BLOCK : 5 * BLOCK], data[5 * BLOCK :]
    parity = bytes(x ^ y for x, y in zip(a, b))
    wait_until("write-back", lambda: c.show("rotten")["raw_bytes"] == 9 * BLOCK, 60, 0.5)
    for fragment in data[:BLOCK], data[3 * BLOCK : 4 * BLOCK], parity:
        for disk in REPLICAS:
            while find(c.local, disk, fragment):
                rot(c.local, disk, fragment, 0)
    text = c.qbd("scrub", "--now", "--volume", "rotten", timeout=300).stdout
    found = [line.split()[-4:] for line in text.splitlines()[1:4]]
    require(found == [["1", "1", "0", "0"]] * 3, f"the scrub reports:\n{text}")
    c.local.require_clean_scrub("rotten")
    require(client.pread(len(data), 0) == data, "the repair has changed the data")
    client.shutdown()


def a_clone_is_copied_without_each_disk(t, c):
    """The parity of equal blocks is zero, and that of a block and zeroes equals the block."""
    block, zeroes = os.urandom(BLOCK), bytes(BLOCK)
    pattern = block + block + block + zeroes + zeroes + block + zeroes + zeroes
    image, target = bytearray(2 * MIB), t.path("backups")
    c.local.create("base", "2M", CODE)
    for volume, offsets in ("base", (0, MIB)), ("clone", (3 * BLOCK, MIB // 2)):
        if volume == "clone":
            c.qbd("volume", "clone", "base@s", volume)
        client = c.connect(volume)
        for offset in offsets:
            client.pwrite(pattern, offset)
            image[offset : offset + len(pattern)] = pattern
        client.shutdown()
        c.qbd("snapshot", "create", f"{volume}@s")
    require(c.show("clone")["erasure"] == "2+1", "the clone has not inherited the code")
    for disk in REPLICAS:
        c.kill(disk)
        run(["qemu-img", "convert", "-f", "raw", c.uri("clone"), t.path("converted")])
        with open(t.path("converted"), "rb") as f:
            require(f.read() == image, f"qemu-img has copied wrong data without {disk}")
        c.qbd("backup", "create", "clone@s", f"{target}-{disk}")
        c.qbd("backup", "restore", f"{target}-{disk}", "clone@s", disk, CODE)
        c.require_contents(disk, image)
        c.work(disk)
        c.restart(disk)
        c.wait_healthy()


def a_closed_sparse_volume_heals_and_stays_sparse(t, c):
    client, data = c.local.hold(c.local.create("sparse", "1G", CODE)), os.urandom(STRIPE)
    offsets = range(0, 1024 * MIB, 100 * MIB)
    for offset in offsets:
        client.pwrite(data, offset)
    client.shutdown()
    wait_until("the volume is closed", lambda: not c.show("sparse")["holder"], 60, 0.5)
    c.wrap_logs()
    c.destroy("replica-3")
    c.rebuild("replica-3")
    raw_bytes = 3 * BLOCK * len(offsets)
    wait_until("it is sparse", lambda: c.show("sparse")["raw_bytes"] == raw_bytes, 60, 0.5)
    c.kill("replica-1")
    for offset in offsets:
        c.require_contents("sparse", data.ljust(MIB, b"\0"), offset)
    c.restart("replica-1")
    c.wait_healthy()


def a_source_stops_during_a_rebuild(t, c):
    def count(words):
        return c.local.log("replica-1").count(f"volume db: resync {words}")

    started, completed = count("started"), count("complete")
    c.local.set("resync-ceiling", "256K")
    c.destroy("replica-1")
    c.restart("replica-1")
    command = t.popen([QBD, "rebuild", "--lost", "replica-1", "--quiet", "--dir", c.local.dir])
    wait_until("the rebuild begins", lambda: count("started") > started, 90)
    command.kill()
    c.kill("replica-2")
    require(count("complete") == completed, "the rebuild has ignored its ceiling")
    c.wait_problem("no_majority")
    c.restart("replica-2")
    c.local.set("resync-ceiling", "default")
    c.work("rebuilding")
    c.qbd("rebuild", "--lost", "replica-1", "--quiet", timeout=600)
    c.wait_healthy()
    c.local.require_clean_scrub("db")


def scenario(t):
    c = CodedCluster(t, "64M")
    c.start_work()
    for case in (
        a_scrub_repairs_each_position,
        a_clone_is_copied_without_each_disk,
        a_closed_sparse_volume_heals_and_stays_sparse,
        a_source_stops_during_a_rebuild,
    ):
        say(case.__name__.replace("_", " "))
        case(t, c)
    c.kill("replica-3")
    c.finish_work()


main(scenario)
