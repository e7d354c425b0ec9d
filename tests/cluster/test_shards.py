#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests replicas with two shards on two threads, under load on volumes in both shards.

One replica is killed and catches up. Another loses its disk and is rebuilt onto a replica with
three shards. Then all daemons are killed at once. Every byte is verified.
"""
import json
import os
import signal

from qbdtest import BIN, REPLICAS, FrontEnd, main, reactor_threads, require, run, say, verify

QBD = os.path.join(BIN, "qbd")
VOLUMES = [f"many{i}" for i in range(5)]


def tool(front, *args, timeout=120.0):
    return run([QBD, args[0], "--cluster", front.conf, *args[1:]], timeout=timeout).stdout


def shards(front):
    """{replica: {volume: shard}} as they say themselves."""
    got = {}
    for v in json.loads(tool(front, "status", "--json"))["volumes"]:
        for r in v["replicas"]:
            if r.get("group"):
                got.setdefault(r["name"], {})[v["name"]] = r["group"]["shard"]
    return got


def check_spread(front, name, n):
    where = shards(front)[name]
    require(set(where) >= set(VOLUMES), f"{name} has every volume: {where}")
    most = max(list(where.values()).count(k) for k in range(n))
    require(most <= len(where) // n + 1, f"the volumes are spread evenly over {n} shards: {where}")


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
        check_spread(front, name, 2)
        files = sorted(os.listdir(os.path.join(c.dir, "data", name)))
        require(
            files == ["extents.0", "extents.1", "meta.0", "meta.1", "superblock", "wal.0", "wal.1"],
            f"each shard has its own files: {files}",
        )
        require(reactor_threads(c.pid(name)) >= 2, f"{name} has two threads")
    loads = {
        n: t.load(front.uri(n), "--depth", 4, "--block-size", "65536", "--rate", 200, model=n)
        for n in VOLUMES
    }

    def progress(n=150):
        for load in loads.values():
            load.wait_progress(n)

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
    progress(50)
    more_shards(c, 3)
    c.restart("replica-3")
    front.configure(c)  # with the new disk's identity
    addresses = [
        x
        for s in (
            front.status_sock,
            os.path.join(os.path.dirname(front.sock), "nbdserver-1.status"),
        )
        for x in ("--frontend", f"unix:{s}")
    ]
    tool(front, "rebuild", "--lost", "replica-3", *addresses, timeout=300)
    check_spread(front, "replica-3", 3)
    c.kill("replica-1")  # from now on, reads depend on replica-3's resynced data
    progress()
    c.restart("replica-1")
    progress(50)

    say("everything dies at once")
    front.end(signal.SIGKILL)
    c.kill("all")
    c.start()
    front.start()
    progress(50)
    for n, load in loads.items():
        load.finish()
        verify(front.uri(n), t.path(n))
    tool(front, "scrub", "--now", timeout=300)  # fails when replicas differ
    require(front.end(signal.SIGTERM) == 0, "the front end ends by itself")
    front.check_log()
    c.qbd("stop")
    for name in REPLICAS:
        require(c.log(name).strip().endswith("stopped"), f"{name} stopped in order")


main(scenario)
