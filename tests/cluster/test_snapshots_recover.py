#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd recover` takes an origin back to a time before one of its pins and one of its snapshots."""
from qbdtest import main, require, wait_until


def codes(c):
    return [p["code"] for p in c.json("status")["problems"]]


def scenario(t):
    c = t.cluster()
    c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M", "--lease-ms", 500)
    t.write_random(c.uri, "data", 1)
    c.tool("snapshot", "create", "vol0@kept")
    c.tool("volume", "clone", "vol0@kept", "deleted")
    wait_until("replica-3 has the pin", lambda: c.replica("replica-3")["behind"] == 0, pause=0.1)
    c.kill("replica-3")
    c.tool("volume", "delete", "deleted", "--yes")
    c.tool("volume", "clone", "vol0@kept", "unpinned", "--replicas", 1)
    c.tool("snapshot", "create", "vol0@lost")
    c.tool("volume", "clone", "vol0@lost", "baseless", "--replicas", 1)

    c.kill("all")
    c.restart("replica-3")
    c.tool("recover", "--from", "replica-3", "--volume", "vol0", "--i-accept-data-loss")
    c.start()
    wait_until("the clone is pinned again", lambda: "has it again" in c.log("manager-1"), 60, 0.2)
    wait_until(
        "only the live clone has a pin",
        lambda: [s["clones"] for s in c.json("snapshot", "list")] == [["unpinned"]],
        pause=0.2,
    )
    t.compare(c.uri_of("unpinned"), "data")

    problems = [p["code"] for p in c.status("baseless")["problems"]]
    require("base_gone" in problems, problems)
    c.tool("volume", "delete", "baseless", "--yes")
    require("base_gone" not in codes(c), "the problem outlasts the clone")


main(scenario)
