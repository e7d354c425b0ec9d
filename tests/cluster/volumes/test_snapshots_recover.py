#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd recover` takes an origin back to a time before one of its pins and one of its snapshots."""
from qbdtest import REPLICAS, main, require, wait_until


def codes(report):
    return [p["code"] for p in report["problems"]]


def disks(c):
    return {d["name"]: d["state"] for d in c.json("disk", "list")}


def kill_disk(c, name):
    """A clone is placed by the last reports, so the manager must know that the disk is down."""
    c.kill(name)
    wait_until(f"{name} is down", lambda: disks(c)[name] == "down", pause=0.1)


def keep_tombstones(c):
    """A tombstone stays while a disk is away. Without the tombstone of a deleted clone, the pin
    that the recovery brings back is an orphan, which only an operator may remove."""
    c.set("rebalance", "off")
    name = c.qbd("add", "replica").stdout.strip()
    wait_until(f"{name} has joined", lambda: disks(c).get(name) == "up", pause=0.1)
    kill_disk(c, name)


def has_whole_log(c, name):
    """The replicas may not know the newest commit yet, and a kill loses what is not durable."""
    logs = {n: c.component(n)["status"]["groups"][0] for n in REPLICAS}
    return logs[name]["durable"] == max(log["last"] for log in logs.values())


# Advice: base_gone
def scenario(t):
    c = t.cluster()
    c.small("--size", "16M")
    keep_tombstones(c)
    t.write_random(c.uri, "data", 1)
    c.tool("snapshot", "create", "vol0@kept")
    c.tool("volume", "clone", "vol0@kept", "deleted")
    wait_until("replica-3 has the pin", lambda: has_whole_log(c, "replica-3"), pause=0.1)
    kill_disk(c, "replica-3")
    c.tool("volume", "delete", "deleted", "--now", "--yes")
    c.tool("volume", "clone", "vol0@kept", "unpinned", "--replicas", 1)
    c.tool("snapshot", "create", "vol0@lost")
    c.tool("volume", "clone", "vol0@lost", "baseless", "--replicas", 1)

    c.kill("all")
    c.restart("replica-3")
    c.tool("recover", "--from", "replica-3", "--volume", "vol0", "--i-accept-data-loss")
    for name in ("replica-1", "replica-2", "nbdserver-1", "manager-1"):
        c.restart(name)
    wait_until("the clone is pinned again", lambda: "has it again" in c.log("manager-1"), 60, 0.2)
    wait_until(
        "only the live clone has a pin",
        lambda: [s["clones"] for s in c.json("snapshot", "list")] == [["unpinned"]],
        pause=0.2,
    )
    t.compare(c.uri_of("unpinned"), "data")

    # The manager reports this only while it has the origin's newest table, which still changes.
    wait_until("the base is missed", lambda: "base_gone" in codes(c.status("baseless")), pause=0.1)
    c.tool("volume", "delete", "baseless", "--now", "--yes")
    require("base_gone" not in codes(c.json("status")), "the problem outlasts the clone")


main(scenario)
