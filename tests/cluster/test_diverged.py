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

from qbdtest import main, require, run, say, wait_until


def group(c, name):
    return c.component(name)["status"]["groups"][0]


def reports(c, name, state):
    g = group(c, name)
    return g["state"] == state and any(p["code"] == "log_diverged" for p in g.get("problems", []))


def diverge(t, c):
    """Afterwards replica-1 holds the file "lost", and the other two hold the file "kept"."""
    uri = c.start("--size", "64M", "--wal-size", "64M", "--extent-size", "64M")
    c.qbd("stop")
    directory, image = os.path.join(c.dir, "data", "replica-2"), t.path("image")
    run(["cp", "-a", "--sparse=always", directory, image])
    c.start()
    c.kill("replica-3")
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
    for name in ("replica-2", "replica-3", "nbdserver-1"):
        c.restart(name)
    t.write_random(uri, "kept", 2)
    c.restart("replica-1")
    wait_until(
        "all replicas report the contradiction",
        lambda: reports(c, "replica-1", "diverged")
        and reports(c, "replica-2", "up to date")
        and reports(c, "replica-3", "up to date"),
    )
    for words in (
        "volume vol0: DIVERGED",
        "/cluster.conf --lost replica-1 ",
        "/cluster.conf --volume vol0 --from replica-1`",
    ):
        wait_until(f"the log has '{words}'", lambda: words in c.log("replica-1"))
    require(
        c.tool("status", "--check", check=False).returncode != 0,
        f"the check passes: {json.dumps(c.status())}",
    )
    t.compare(uri, "kept")
    return uri


def keep_the_majority(t):
    c = t.cluster("majority")
    uri = diverge(t, c)
    require(
        "behind" not in c.replica("replica-1")
        and c.status()["commit"] <= group(c, "replica-2")["last"],
        f"the two logs are compared: {c.status()}",
    )
    c.follow(c.tool("rebuild", "--lost", "replica-1", "--dry-run", check=False).stderr)
    c.wait_up_to_date(3)
    require(
        not any(group(c, f"replica-{i}").get("problems") for i in (1, 2, 3)),
        "a problem is still reported after the rebuild",
    )
    t.compare(uri, "kept")
    c.qbd("stop")
    say("the majority was kept")


def keep_the_outvoted_replica(t):
    c = t.cluster("outvoted")
    uri = diverge(t, c)
    plan = c.follow(c.tool("recover", "--from", "replica-1", check=False).stderr)
    require(
        reports(c, "replica-1", "diverged"), "a restart without peers forgets the contradiction"
    )
    c.follow(c.follow(plan))
    require(
        c.pid("replica-2") is None and c.pid("replica-3") is None,
        "a retired disk has been started",
    )
    t.compare(uri, "lost")
    c.follow(c.qbd("restart", "replica-2", check=False).stderr)
    c.wait_up_to_date(4)
    require(
        not group(c, "replica-1").get("problems"), "a problem is still reported after the recovery"
    )
    say("the outvoted replica was kept, with the writes that the others had lost")


def scenario(t):
    keep_the_majority(t)
    keep_the_outvoted_replica(t)


main(scenario)
