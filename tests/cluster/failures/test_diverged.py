#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A replica is restored from an older copy and votes, which undoes acknowledged writes.

When the replica that still has those writes returns, the contradiction is reported and neither side
is overwritten. The test tries both documented remedies: keeping the majority, and keeping the
outvoted replica.
"""
import json
import os
import shutil

from qbdtest import BLOCK, REPLICAS, main, require, run, say, wait_until


def group(c, name):
    return next(g for g in c.component(name)["status"]["groups"] if g["name"] == "vol0")


def reports(c, name, state):
    g = group(c, name)
    return g["state"] == state and any(p["code"] == "log_diverged" for p in g.get("problems", []))


def evade_the_stamps(c, name):
    """Begins a new list of starts behind all stamps, which then give no verdict."""
    c.restart(name)
    c.kill(name)
    with open(os.path.join(c.dir, "data", name, "meta"), "r+b") as f:
        f.seek(-2 * BLOCK, os.SEEK_END)
        f.write(bytes(2 * BLOCK))


def diverge(t, c):
    """Afterwards replica-1 holds the file "lost", and the other two hold the file "kept"."""
    uri = c.start("--size", "64M", "--wal-size", "64M", "--extent-size", "64M")
    c.qbd("stop")
    directory, image = os.path.join(c.dir, "data", "replica-2"), t.path("image")
    run(["cp", "-a", "--sparse=always", directory, image])
    # The manager stays down, so that the catalog does not diverge as well.
    for name in ("replica-1", "replica-2", "nbdserver-1"):
        c.restart(name)
    t.write_random(uri, "lost", 2)
    wait_until(
        "replica-1 knows that the writes are committed",
        lambda: (g := group(c, "replica-1"))["applied"]
        == g["last"]
        == group(c, "replica-2")["last"],
    )
    c.qbd("stop")
    shutil.rmtree(directory)
    os.rename(image, directory)
    evade_the_stamps(c, "replica-2")
    for name in ("replica-2", "replica-3", "nbdserver-1"):
        c.restart(name)
    t.write_random(uri, "kept", 2)
    c.restart("replica-1")
    c.restart("manager-1")
    wait_until(
        "all replicas report the contradiction",
        lambda: reports(c, "replica-1", "diverged")
        and reports(c, "replica-2", "up to date")
        and reports(c, "replica-3", "up to date"),
    )
    for words in (
        "volume vol0: DIVERGED",
        "qbd volume move vol0 --from replica-1",
        "qbd recover ",
    ):
        wait_until(f"the log has '{words}'", lambda: words in c.log("replica-1"))
    require(
        c.tool("status", "--check", check=False).returncode == 2,
        f"the check shows no error: {json.dumps(c.status())}",
    )
    t.compare(uri, "kept")
    return uri


def keep_the_majority(t):
    c = t.cluster("majority")
    uri = diverge(t, c)
    require(
        not c.replica("replica-1").get("behind"),
        f"the two logs are compared: {c.status()}",
    )
    c.qbd("add", "replica")
    require(reports(c, "replica-1", "diverged"), "the manager has decided without the operator")
    c.tool("volume", "move", "vol0", "--from", "replica-1")
    c.wait_up_to_date(3)
    c.wait_healthy()
    t.compare(uri, "kept")
    c.qbd("stop")
    say("the majority was kept")


def keep_the_outvoted_replica(t):
    c = t.cluster("outvoted")
    uri = diverge(t, c)
    c.qbd("stop")
    c.restart("replica-1")
    require(
        reports(c, "replica-1", "diverged"), "a restart without peers forgets the contradiction"
    )
    c.follow(c.tool("recover", "--from", "replica-1", "--volume", "vol0").stdout)
    for name in (*REPLICAS[1:], "manager-1", "nbdserver-1"):
        c.restart(name)
    t.compare(uri, "lost")
    c.discard_given_up(*REPLICAS[1:])
    c.wait_up_to_date(3)
    c.wait_healthy()
    c.kill("replica-1")
    t.compare(uri, "lost")
    say("the outvoted replica was kept, with the writes that the others had lost")


# Advice: log_diverged
def scenario(t):
    keep_the_majority(t)
    keep_the_outvoted_replica(t)


main(scenario)
