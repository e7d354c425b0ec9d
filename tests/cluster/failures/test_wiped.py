#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A wiped replica starts under its old name with a new identity, and does not vote.

A daemon refuses a data directory that is foreign, locked or unknown, and gives the reason.
"""
import json
import os
import shutil

import wire
from qbdtest import BIN, MIB, main, require, run, say, verify


def refusal(c, data, name, *words):
    """A daemon started on that directory exits with status 1 and prints one line.

    It may also report that it waits for a lock.
    """
    state = os.path.join(c.dir, "other-nodes", name)
    shutil.copytree(c.state_dir(name), state, dirs_exist_ok=True)
    with open(os.path.join(state, "node.json"), "w") as f:
        json.dump(c.read("nodes", name, "node.json") | {"data": data}, f)
    r = run([os.path.join(BIN, "qbd-replica"), "--state", state], check=False)
    lines = [line for line in r.stderr.strip().splitlines() if " info: " not in line]
    require(r.returncode == 1, f"{data} as {name}: exit status {r.returncode}, not 1: {r.stderr}")
    require(len(lines) == 1, f"one line was promised: {r.stderr}")
    require(
        any(w in lines[0] for w in words),
        f"the reason ({' or '.join(words)}) is missing: {lines[0]}",
    )
    say(f"refused: {lines[0]}")


def data_directories(t, c):
    other = t.cluster("other")
    other.small()
    other.qbd("stop")
    data, others = os.path.join(c.dir, "data", "replica-2"), os.path.join(
        other.dir, "data", "replica-2"
    )
    refusal(c, data, "replica-2", "lock", "running", "in use", "holds")
    c.kill("replica-2")
    refusal(c, others, "replica-2", "cluster")
    refusal(c, data, "replica-1", "replica-2", "identity")
    damaged = os.path.join(t.dir, "unknown")
    run(["cp", "-r", "--sparse=always", others, damaged])
    with open(os.path.join(damaged, "superblock"), "r+b") as f:
        f.write(bytes(os.path.getsize(f.name)))
    refusal(c, damaged, "replica-2", "superblock", "format", "no qbd")
    os.mkdir(t.path("empty"))
    refusal(c, t.path("empty"), "replica-2", "superblock", "no qbd", "empty", "format")
    c.restart("replica-2")


def require_no_member(c):
    groups = wire.groups_of(c.dir, "replica-2")
    require(groups == [], f"the new disk has {groups}")
    status = c.tool("status").stdout
    require("rebuild replica-2" in status, f"the status gives no advice: {status}")


def scenario(t):
    c = t.cluster()
    uri = c.small()
    load = t.load(uri, "--depth", 4, "--rate", 400)
    load.wait_progress(200)
    r = c.qbd("wipe", "replica-2", check=False)
    require(
        r.returncode == 1 and len(r.stderr.strip().splitlines()) == 1,
        f"a running replica is not wiped: {r.returncode} {r.stderr}",
    )
    data_directories(t, c)
    c.wait_up_to_date()
    load.wait_progress(100)

    old = c.component("replica-2")["status"]["identity"]
    c.kill("replica-2")
    c.qbd("wipe", "replica-2")
    load.wait_progress(100)
    c.restart("replica-2")
    new = c.component("replica-2")["status"]["identity"]
    require(new != old, "a wiped replica has a new identity")
    require_no_member(c)
    c.wait_up_to_date(2)
    require(c.status()["up_to_date"] <= 2, "it does not count as a copy")
    load.wait_progress(100)

    client = c.hold()
    c.kill("replica-3")
    # One member of three is left, and one that must not vote.
    wait_for_write = load.require_stall(client, 128 * MIB, 3)
    c.restart("replica-3")
    wait_for_write()
    load.wait_progress(200)
    load.finish()
    verify(uri, t.path("model"))
    c.kill("all")
    c.start()
    verify(uri, t.path("model"))
    require_no_member(c)


main(scenario)
