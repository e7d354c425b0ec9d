#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Changes a volume's voters at a bad moment, or with the wrong disk.

The front end and the manager restart during a rebuild, the operator names a healthy disk, a lost
disk returns empty with its old identity, and two replicas are added or drained at once.
"""
import os
import signal
import subprocess

from qbdtest import BIN, SCALE, main, nbd_go, require, run, say, socket_path, wait_until

SMALL_DISK = ["--wal-size", "64M", "--extent-size", "64M"]


def begin(t, c, *words):
    return t.popen(
        [os.path.join(BIN, "qbd"), *words, "--dir", c.dir],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def finish(command):
    text = command.communicate(timeout=120 * SCALE)[0]
    require(command.returncode == 0, f"{command.args}: {text}")


def refused(c, words, *phrases):
    r = c.tool(*words, check=False)
    require(
        r.returncode == 1 and all(p in r.stderr for p in phrases),
        f"{words} is not refused with {phrases}: {r.returncode} {r.stdout} {r.stderr}",
    )
    say(f"refused: {r.stderr.strip()}")


def disks(c):
    return {d["name"]: d for d in c.json("disk", "list")}


def wait_ok(c):
    wait_until(
        "the status is ok", lambda: not c.tool("status", "--check", check=False).returncode, 60, 0.2
    )


def old_identity(c):
    """The empty disk must not vote as the member that it has forgotten."""
    member = c.replica("replica-3")["id"]
    identity = disks(c)["replica-3"]["id"]
    cluster = c.json("status")["cluster"]
    c.kill("replica-3")
    c.qbd("wipe", "replica-3")
    run(
        [os.path.join(BIN, "qbd-replica"), "format", "--dir", f"{c.dir}/data/replica-3"]
        + ["--cluster", cluster, "--name", "replica-3", "--identity", identity, *SMALL_DISK]
    )
    c.restart("replica-3")
    wait_until(
        "the member is replaced",
        lambda: member not in [m["id"] for m in c.status()["members"]],
        60,
        0.2,
    )
    c.tool("rebuild", "--lost", identity)
    wait_ok(c)


def daemons_restart(t, c):
    def resyncs():
        return any(m["state"] == "resyncing" for m in c.status()["members"])

    c.set("resync-floor", "256K")
    c.set("resync-ceiling", "256K")
    c.kill("replica-2")
    c.qbd("wipe", "replica-2")
    c.restart("replica-2")
    rebuild = begin(t, c, "rebuild", "--lost", "replica-2")
    require(any(line.startswith("copied") for line in rebuild.stdout), "it shows no progress")
    rebuild.send_signal(signal.SIGTERM)
    require("the manager continues" in rebuild.stdout.read(), "the interruption is not explained")
    rebuild = begin(t, c, "rebuild", "--lost", "replica-2")
    require(any(line.startswith("copied") for line in rebuild.stdout), "it shows no progress")
    wait_until("it copies", resyncs, 60, 0.2)
    for name in ("nbdserver-1", "manager-1"):
        c.kill(name)
        c.restart(name)
    wait_until("a client gets in", lambda: nbd_go(socket_path(c.uri), "vol0")[0])
    wait_until("it still copies", resyncs, 60, 0.2)
    wait_until("the status shows the resync", lambda: "resync:" in c.tool("status").stdout)
    require(rebuild.poll() is None, "the client got in when the rebuild was over")
    c.set("resync-ceiling", "default")
    c.set("resync-floor", "default")
    finish(rebuild)
    wait_ok(c)


def wrong_disk(c):
    """The dead disk is replica-3."""
    host = disks(c)["replica-2"]["host"]
    c.tool("host", "ok-to-stop", host)
    c.kill("replica-3")
    refused(c, ["host", "ok-to-stop", host], "vol0", "no majority")
    refused(c, ["rebuild", "--lost", "replica-2"], "is running", "qbd disk drain")
    refused(c, ["disk", "remove", "replica-2"], "nothing was changed")
    refused(c, ["host", "remove", host], "nothing was changed")
    refused(
        c,
        ["rebuild", "--lost", "replica-3"],
        "cannot be replaced now",
        "vol0",
        "stays marked as lost",
        "qbd rebuild replica-3 --cancel",
    )
    c.qbd("wipe", "replica-3")
    c.restart("replica-3")
    c.tool("rebuild", "--lost", "replica-3")
    refused(c, ["rebuild", "--lost", "replica-3"], "is running")


def two_at_once(t, c):
    for _ in range(2):
        c.qbd("add", "replica")
    for n in (5, 3):
        c.tool("volume", "set", "vol0", "replicas", n)
        wait_until(f"there are {n} voters", lambda: c.status()["voters"] == n, 90, 0.2)
        c.wait_up_to_date(n)
    leaving = c.status()["disks"][:2]
    for command in [begin(t, c, "disk", "drain", name) for name in leaving]:
        finish(command)
    for name in leaving:
        c.tool("disk", "remove", name)
    require(set(c.status()["disks"]) == set(disks(c)), f"the disks are {list(disks(c))}")
    wait_ok(c)


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "128M", *SMALL_DISK)
    t.write_random(uri, "data", 96)
    old_identity(c)
    daemons_restart(t, c)
    wrong_disk(c)
    two_at_once(t, c)
    t.compare(uri, "data")


main(scenario)
