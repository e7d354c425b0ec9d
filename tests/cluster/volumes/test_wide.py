#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume on 12 disks holds twice the capacity of one disk.

Under a verifying load, a disk is destroyed, the holder is killed, and the volume grows. The client
of the other front end must see no error, and nothing may be lost.
"""
import random

from qbdtest import MIB, main, require, say, verify, wait_until

CAPACITY_MIB = 192
DATA_MIB = 2 * CAPACITY_MIB
SIZE_MIB = 1100


def contents(mib):
    return random.Random(mib).randbytes(MIB // 4) * 4


def fill(client, mibs):
    for mib in mibs:
        client.pwrite(contents(mib), mib * MIB)


def compare(client, mibs):
    for mib in mibs:
        require(client.pread(MIB, mib * MIB) == contents(mib), f"wrong data at {mib} MiB")


def destroy_a_disk(c):
    before = c.status("big")["parts"]
    victim = before[0]["disks"][0]
    c.kill(victim)
    c.qbd("wipe", victim)
    c.tool("rebuild", "--lost", victim, "--quiet", timeout=300)
    after = c.status("big")["parts"]
    require(all(victim not in part["disks"] for part in after), f"{victim} keeps a part: {after}")
    targets = {d for a, b in zip(before, after) for d in set(b["disks"]) - set(a["disks"])}
    say(f"{victim} was rebuilt onto {len(targets)} disks")
    require(len(targets) > 2, f"the rebuild has used only {targets}")


def scenario(t):
    c = t.cluster()
    disks = ["--replicas", 12, "--capacity", f"{CAPACITY_MIB}M", "--extent-size", "64M"]
    c.start(*disks, "--wal-size", "64M", "--size", "1M", "--nbdservers", 2, "--no-polling")
    uri = c.create("big", f"{SIZE_MIB}M").replace("nbdserver-2", "nbdserver-1")
    fill(c.hold(uri), range(DATA_MIB))
    capacity = max(disk["capacity_bytes"] for disk in c.json("disk", "list"))
    wait_until(
        "the status counts the data", lambda: c.status("big")["used_bytes"] >= 2 * capacity, 60, 0.5
    )

    volume = c.status("big")
    require(volume["holder"] == "nbdserver-1", f"the writer's front end does not hold it: {volume}")
    uri = uri.replace("nbdserver-1", "nbdserver-2")
    load = t.load(uri, "--offset", DATA_MIB * MIB, "--depth", 4, "--rate", 300)
    load.wait_progress(200)
    connects = load.connects()
    destroy_a_disk(c)
    load.wait_progress(200)
    require(c.status("big")["holder"] == "nbdserver-1", "the holder has changed too early")
    c.kill("nbdserver-1")
    load.wait_progress(200)

    c.tool("volume", "resize", "big", f"{3 * SIZE_MIB}M")
    require(
        c.status("big")["part_count"] > volume["part_count"], "the volume has got no further part"
    )
    client, end = c.hold(uri), range(3 * SIZE_MIB - 8, 3 * SIZE_MIB)
    fill(client, end)
    load.wait_progress(200)
    require(load.connects() == connects, "the client had to connect again")
    require(load.finish()["lost"] == 0, "requests of the client have failed")
    verify(uri, t.path("model"))
    compare(client, [*range(DATA_MIB), *end])
    c.require_clean_scrub("big")


main(scenario)
