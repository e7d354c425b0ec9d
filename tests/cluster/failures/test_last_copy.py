#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A disk that may have the last copy of a volume does not count as drained, and is not removed.

The copy is on a disk that is away, or it is quarantined, or it is an orphan. The commands that give
up such a copy on purpose still work.
"""
import os
import shutil

from qbdtest import REPLICAS, main, require, run, wait_until


def expect_kept(c, disk, volume):
    plan = c.tool("disk", "drain", disk, "--dry-run").stdout
    require(volume in plan, f"the drain ignores {volume}: {plan}")
    for command in (("disk", "remove", disk), ("host", "remove", disk.replace("replica", "host"))):
        r = c.tool(*command, check=False)
        require(r.returncode == 1 and f"last copy of volume {volume}" in r.stderr, str(r))


def names(c, noun):
    return [each["name"] for each in c.json(noun, "list")]


def on_a_disk_that_is_away(c, disk):
    c.kill(disk)
    c.kill("manager-1")
    c.restart("manager-1")
    expect_kept(c, disk, "single")


def quarantined(t, c, disk):
    data = os.path.join(c.dir, "data", disk)
    run(["cp", "-a", "--sparse=always", data, t.path("image")])
    c.restart(disk)
    c.wait_up_to_date(3)
    wait_until("the manager has a newer stamp", lambda: c.status("single")["up_to_date"] == 1)
    c.kill(disk)
    shutil.rmtree(data)
    os.rename(t.path("image"), data)
    c.restart(disk)
    wait_until("the disk is caught", lambda: "gone back in time" in c.log("manager-1"), 60)
    new = next(d["id"] for d in c.json("disk", "list") if (d["name"], d["state"]) == (disk, "up"))
    plan = c.tool("disk", "drain", new, "--dry-run").stdout
    require("single" in plan, f"the drain ignores the quarantined replica: {plan}")
    c.kill("nbdserver-1")
    c.tool("recover", "--from", disk, "--volume", "single", "--i-accept-data-loss")
    c.restart("nbdserver-1")
    t.compare(c.uri_of("single"), "data")
    wait_until("the former identity is removed", lambda: len(names(c, "disk")) == 3, 60, 0.2)


def orphaned(c, survivor):
    for name in set(REPLICAS) - {survivor}:
        c.kill(name)
    c.tool("cluster", "rebuild-catalog", "--force", "--yes")
    wait_until("vol0 is an orphan", lambda: "vol0" in names(c, "orphan"), pause=0.1)
    expect_kept(c, survivor, "vol0")
    orphan = next(o for o in c.json("orphan", "list") if o["name"] == "vol0")
    c.tool("orphan", "delete", orphan["id"], "--yes")
    wait_until("the orphan is dropped", lambda: "vol0: dropped" in c.log(survivor))


def given_up(c, disk):
    c.restart(disk)
    wait_until("the volume is adopted", lambda: "single" in names(c, "volume"), pause=0.1)
    c.kill(disk)
    c.tool("disk", "remove", disk, "--force", "--yes")
    require(c.tool("volume", "delete", "single", "--yes", check=False).returncode == 1, "deleted")
    c.tool("volume", "delete", "single", "--force", "--yes")
    require(names(c, "volume") == [] and disk not in names(c, "disk"), "something is left")


def scenario(t):
    c = t.cluster()
    c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M")
    t.write_random(c.create("single", "1M", "--replicas", 1), "data", 1)
    disk = c.status("single")["disks"][0]
    on_a_disk_that_is_away(c, disk)
    quarantined(t, c, disk)
    orphaned(c, next(name for name in REPLICAS if name != disk))
    given_up(c, disk)


main(scenario)
