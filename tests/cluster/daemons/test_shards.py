#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests replicas with two shards on two threads, under load on volumes in both shards.

One replica is killed and catches up. Another loses its disk and is rebuilt onto a replica with
three shards. Then all daemons are killed at once. Every byte is verified.
"""
import json
import os
import signal

import wire
from qbdtest import REPLICAS, FrontEnd, main, reactor_threads, require, say, verify

VOLUMES = [f"many{i}" for i in range(3)]
# The thread sanitizer finds a race from the order of the accesses, so a light load is enough.
LOAD = ("--depth", 4, "--block-size", "16K", "--size", "2M", "--rate", 100)


def shard_of(group, n):
    return (group // 1024 + group % 1024) % n


def volumes_in_both_shards(c):
    """Ids are random, so this creates volumes until each of two shards has one."""
    volumes = list(VOLUMES)
    while len({shard_of(int(c.status(name)["id"]), 2) for name in volumes}) < 2:
        volumes.append(f"many{len(volumes)}")
        c.create(volumes[-1])
    return volumes


def check_spread(c, name, n):
    groups = wire.groups_of(c.dir, name)
    require({g["name"] for g in groups} >= set(VOLUMES), f"{name} lacks a volume: {groups}")
    for g in groups:
        require(g["shard"] == shard_of(g["group"], n), f"{name} uses the wrong shard for {g}")


def more_shards(c, n):
    """What `qbd local` formats from now on has so many."""
    path = os.path.join(c.dir, "local.json")
    with open(path) as f:
        local = json.load(f)
    with open(path, "w") as f:
        json.dump({**local, "threads": n}, f)


def scenario(t):
    c = t.cluster()
    c.small("--threads", "2")
    front = FrontEnd(t, c, VOLUMES)
    front.start()
    for name in REPLICAS:
        check_spread(c, name, 2)
        files = sorted(os.listdir(os.path.join(c.dir, "data", name)))
        require(
            files == ["extents.0", "extents.1", "meta.0", "meta.1", "superblock", "wal.0", "wal.1"],
            f"each shard has its own files: {files}",
        )
        require(reactor_threads(c.pid(name)) >= 2, f"{name} has two threads")
    loads = {n: t.load(front.uri(n), *LOAD, model=n) for n in volumes_in_both_shards(c)}

    def progress():
        for load in loads.values():
            load.wait_progress(50)

    progress()
    say("a replica dies and returns")
    c.kill("replica-2")
    progress()
    c.restart("replica-2")
    c.wait_up_to_date()
    progress()

    say("a replica loses its disk, and gets one of three shards")
    c.kill("replica-3")
    c.qbd("wipe", "replica-3")
    progress()
    more_shards(c, 3)
    c.restart("replica-3")
    c.tool("rebuild", "--lost", "replica-3", timeout=300)
    check_spread(c, "replica-3", 3)
    c.kill("replica-1")  # from now on, reads depend on replica-3's resynced data
    progress()
    c.restart("replica-1")
    progress()

    say("everything dies at once")
    front.end(signal.SIGKILL)
    c.kill("all")
    c.start()
    c.kill(front.name)
    front.start()
    progress()
    for n, load in loads.items():
        load.finish()
        verify(front.uri(n), t.path(n))
    c.tool("scrub", "--now", timeout=300)  # fails when replicas differ
    require(front.end(signal.SIGTERM) == 0, "the front end ends by itself")
    front.check_log()
    c.qbd("stop")
    c.check_logs()
    for name in REPLICAS:
        require(c.log(name).strip().endswith("stopped"), f"{name} stopped in order")


main(scenario)
