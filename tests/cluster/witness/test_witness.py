#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A wide volume with two copies survives the loss of its only current copy.

Under a verifying load, server b stops, writes and snapshots go on, server a is destroyed, and b
returns. The volume then heals, and is converted between one, two and three copies.
"""
import re
import shutil

from qbdtest import MIB, main, require, say, verify, wait_until
from two_servers import TwoServers, stop
from writer import Writer

IMAGE_MIB = 48
LOAD = ("--offset", IMAGE_MIB * MIB, "--size", "4M", "--depth", 2, "--rate", 100)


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
    writer, load = Writer(t, c, IMAGE_MIB), t.load(c.uri("db"), *LOAD, seconds=3600)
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
