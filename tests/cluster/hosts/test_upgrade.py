#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Replaces each daemon under load with one of a higher format level, and then raises the level.

Until then the old programs may return. Afterwards the address book, the disk and the other daemons
each refuse them.
"""
import json
import os
import subprocess

from qbdtest import BIN, REPLICAS, main, require, run, say, wait_until
from upgrades import finish_load, require_runs_from
from wire import LEVEL

NEXT = os.path.join(BIN, "next-level")
NEXT_LEVEL = LEVEL + 1


def qbd(folder, c, *args, check=True):
    argv = [os.path.join(folder, "qbd"), *args, "--dir", c.dir]
    return run(argv, check=check)


def wait_healthy(c):
    wait_until(
        "the cluster is healthy",
        lambda: qbd(NEXT, c, "status", "--check", check=False).returncode == 0,
        60,
        0.1,
    )


def replace(c, load, name, folder):
    say(f"{name} restarts from {folder}")
    c.kill(name)
    qbd(folder, c, "local", "restart", name)
    require_runs_from(c.pid(name), folder)
    load.wait_progress(50)
    wait_healthy(c)


def level(c, name):
    return c.read("nodes", name, "book.json")["settings"]["level"]


def old_replica_is_refused(c, words):
    r = run([os.path.join(BIN, "qbd-replica"), "--state", c.state_dir("replica-1")], check=False)
    require(r.returncode == 1 and words in r.stderr, f"expected '{words}': {r.stderr}")


def old_programs_are_refused(c, old_book):
    r = qbd(BIN, c, "scrub", check=False)
    require(r.returncode == 1 and "format level" in r.stdout + r.stderr, f"the old qbd: {r}")
    c.kill("replica-1")
    old_replica_is_refused(c, f"the cluster is at format level {NEXT_LEVEL}")
    with open(os.path.join(c.state_dir("replica-1"), "book.json"), "w") as f:
        json.dump(old_book, f)
    old_replica_is_refused(c, "of a higher format level")
    qbd(NEXT, c, "local", "restart", "replica-1")


def old_client_skips_unknown_nodes(t, c):
    """A client host may keep its old build, and a higher level may have new kinds of nodes."""
    root = c.copy_root(t.path("client"), lambda nodes: [nodes[0] | {"role": "new"}, *nodes])
    r = run([os.path.join(BIN, "qbd"), "volume", "list", "--root", root])
    require("newer" in r.stdout, f"the old qbd lists: {r.stdout}")


def refuse_on_terminal(c):
    keyboard, terminal = os.openpty()
    os.write(keyboard, b"n\n")
    argv = [os.path.join(NEXT, "qbd"), "cluster", "upgrade", "--dir", c.dir]
    r = subprocess.run(argv, stdin=terminal, capture_output=True, text=True)
    require(r.returncode == 1 and "for good" in r.stderr, f"the upgrade does not ask: {r}")


def scenario(t):
    c = t.cluster()
    uri = c.small()
    load = t.load(uri, "--depth", 2, "--rate", 200)
    load.wait_progress(50)
    replace(c, load, "replica-3", NEXT)
    replace(c, load, "replica-3", BIN)
    for name in ("replica-1", "manager-1", "nbdserver-1", "replica-2"):
        replace(c, load, name, NEXT)
    r = qbd(NEXT, c, "cluster", "upgrade", check=False)
    require(r.returncode == 1 and "replica-3" in r.stderr, f"one daemon is still old: {r}")
    replace(c, load, "replica-3", NEXT)
    refuse_on_terminal(c)
    old_book = c.read("nodes", "replica-1", "book.json")
    require(level(c, "replica-1") == LEVEL, "the level has risen by itself")

    say(qbd(NEXT, c, "cluster", "upgrade").stdout)
    for name in (*REPLICAS, "nbdserver-1", "manager-1"):
        wait_until(f"{name} has saved the level", lambda: level(c, name) == NEXT_LEVEL)
    noted = f"now at format level {NEXT_LEVEL}"
    for name in REPLICAS:
        wait_until(f"{name} has noted the level", lambda: noted in c.log(name))
    qbd(NEXT, c, "volume", "create", "newer", "16M")
    old_client_skips_unknown_nodes(t, c)
    old_programs_are_refused(c, old_book)
    load.wait_progress(50)
    wait_healthy(c)
    finish_load(load, uri)


main(scenario)
