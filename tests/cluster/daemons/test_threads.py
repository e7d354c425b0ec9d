#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests a front end with two threads and volumes on both.

Clients write to all volumes while replicas and the front end are killed. The status must cover all
volumes.
"""
import json
import os
import signal

from qbdtest import FrontEnd, main, require, run, say, verify, wait_until

VOLUMES = [f"many{i}" for i in range(4)]
# The thread sanitizer finds a race from the order of the accesses, so a light load is enough.
LOAD = ("--depth", 4, "--block-size", "16K", "--size", "2M", "--rate", 100)
WRITES = 60


def reclaims(task):
    """Whether its allocations may wait for I/O (PF_MEMALLOC_NOIO; proc(5): stat, field 9)."""
    with open(f"/proc/{task}/stat") as f:
        return not int(f.read().rsplit(")", 1)[1].split()[6]) & 0x80000


def scenario(t):
    c = t.cluster()
    c.small()
    front = FrontEnd(t, c, VOLUMES)
    while len({int(c.status(n)["id"]) // 1024 % 2 for n in VOLUMES}) < 2:  # ids are random
        c.tool("volume", "delete", VOLUMES[0], "--now", "--yes")
        c.tool("volume", "create", VOLUMES[0], "64M")
    front.start()
    require(front.threads() >= 2, "it has two threads")
    require(
        len({reclaims(task) for task in os.listdir(f"/proc/{front.process.pid}/task")}) == 1,
        "all threads, or none, are kept from reclaiming through the device that they serve",
    )
    listed = json.loads(
        run(["nbdinfo", "--list", "--json", f"nbd+unix://?socket={front.sock}"]).stdout
    )["exports"]
    require(
        sorted(x["export-name"] for x in listed) == [*VOLUMES, "vol0"],
        f"every volume is listed: {listed}",
    )
    loads = {n: t.load(front.uri(n), *LOAD, model=n) for n in VOLUMES}
    for load in loads.values():
        load.wait_progress(WRITES)

    for n in VOLUMES:
        wait_until(f"it holds {n}", lambda: c.status(n)["holder"] == front.name)
    connections = 2 * len(VOLUMES)
    wait_until(
        "its status counts the clients of both threads",
        lambda: any(
            line.startswith("qbd_frontend_clients{")
            and front.name in line
            and line.endswith(f" {connections}")
            for line in c.tool("metrics").stdout.splitlines()
        ),
    )

    say("a replica dies and returns")
    c.kill("replica-2")
    for load in loads.values():
        load.wait_progress(WRITES)
    c.restart("replica-2")
    for load in loads.values():
        load.wait_progress(WRITES)

    say("the front end dies, and returns with I/O threads")
    front.end(signal.SIGKILL)
    front.argv += ["--inject", "saturation"]
    front.start()
    t.write_random(front.uri("vol0"), "large", 16)
    t.compare(front.uri("vol0"), "large")
    c.kill("replica-3")
    c.restart("replica-3")
    for load in loads.values():
        load.wait_progress(WRITES)

    say("the front end stops in order and returns")
    require(front.end(signal.SIGTERM) == 0, "it ends by itself")
    front.start()
    for n, load in loads.items():
        load.wait_progress(WRITES)
        load.finish()
    for n in VOLUMES:
        verify(front.uri(n), t.path(n))
    require(front.end(signal.SIGTERM) == 0, "it ends by itself")
    front.check_log()


main(scenario)
