#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A wide volume with two copies survives the loss of its only current copy.

Under a verifying load, server b stops, writes and snapshots go on, server a is destroyed, and b
returns. The volume then heals, and is converted between one, two and three copies.
"""
import re
import shutil

from qbdtest import BLOCK, MIB, main, require, say, verify, wait_until
from two_servers import TwoServers, stop

IMAGE_MIB = 48
LOAD = ("--offset", IMAGE_MIB * MIB, "--size", "4M", "--depth", 2, "--rate", 100)


class Writer:
    """Changes the start of the volume, and remembers its contents in each snapshot."""

    def __init__(self, t, c):
        self.c, self.random, self.client = c, t.random, c.connect("db")
        self.image = bytearray(IMAGE_MIB * MIB)
        self.views = {"db": self.image}

    def write(self, offset, length):
        self.image[offset : offset + length] = data = self.random.randbytes(length)
        self.client.pwrite(data, offset)

    def fill(self, mibs):
        for mib in mibs:
            self.write(mib * MIB, MIB)

    def scatter(self):
        for _ in range(20):
            self.write(self.random.randrange(0, len(self.image), BLOCK), BLOCK)
        for length in BLOCK, 2 * MIB:
            offset = self.random.randrange(0, len(self.image) - length, BLOCK)
            self.client.trim(length, offset)
            self.image[offset : offset + length] = bytes(length)

    def snapshot(self, name):
        self.c.qbd("snapshot", "create", f"db@{name}")
        self.views[f"db@{name}"] = bytes(self.image)

    def compare(self):
        for export, image in self.views.items():
            self.c.require_contents(export, image)


# Advice: one_copy_reachable
def lose_the_current_copy(c, writer, load):
    stop(c.b)
    for name in "first", "second":
        writer.scatter()
        for _ in range(40):  # No log keeps this many overwrites, so b needs a resync.
            writer.fill([0])
        writer.snapshot(name)
        load.wait_progress(30)
    writer.scatter()
    c.wait_problem("one_copy_reachable")
    stop(c.a)
    shutil.rmtree(c.a.disk())
    c.b.qbd("cluster", "start")
    load.wait_progress(30, 90)
    writer.compare()
    require("volume db: resync complete" in c.b.log("b-disk1"), "b has needed no resync")


# Advice: witness_down
def stop_the_witness(c, load):
    c.small.kill("*-disk*")
    c.wait_problem("witness_down")
    load.wait_progress(30)
    c.qbd("cluster", "start")
    c.wait_healthy()


def count_witnesses(c):
    events = re.findall(r"volume db[^:]*: (created|dropped)", c.small.log("small-disk1"))
    return events.count("created") - events.count("dropped")


def convert(c, load):
    c.add_server("d")
    for copies, witnesses in (3, []), (2, ["small"]), (1, []), (2, ["small"]):
        say(f"the volume gets {copies} copies")
        c.qbd("volume", "set", "db", "replicas", copies)
        c.wait_parts("db", copies, witnesses)
        load.wait_progress(30)
        if not witnesses:  # Otherwise the next witness would go to another disk.
            wait_until("the former witnesses are dropped", lambda: count_witnesses(c) == 0, 90)


def scenario(t):
    c = TwoServers(t, disk_options=("--capacity", "4G"))
    c.qbd("volume", "create", "db", "1025M")
    require(c.json("volume", "show", "db")["part_count"] > 1, "the volume is not wide")
    require(c.layout("db") == [["a", "b"], ["small"]], f"the default is {c.layout('db')}")
    writer, load = Writer(t, c), t.load(c.uri("db"), *LOAD, seconds=3600)
    writer.fill(range(IMAGE_MIB))
    writer.snapshot("before")
    stop_the_witness(c, load)
    c.wait_witness_empty()
    lose_the_current_copy(c, writer, load)

    c.add_server("c")
    c.qbd("rebuild", "--lost", "a-disk1", "--quiet", timeout=600)
    c.wait_layout("db", ["b", "c"], ["small"])
    convert(c, load)
    require(load.finish()["lost"] == 0, "requests of the client have failed")
    verify(c.uri("db"), t.path("model"))
    writer.compare()
    c.qbd("scrub", "--now", "--volume", "db", timeout=300)


main(scenario)
