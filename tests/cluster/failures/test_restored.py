#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A disk is restored from an older copy, and one observer has a newer stamp of it.

The observer is the holder, then another member, and then the manager. Each time the disk takes a
new identity and gets new replicas without an operator, and no acknowledged write is lost.
A copy that starts beside the original is refused, and the original goes on.
"""
import glob
import json
import os
import shutil

from qbdtest import BIN, MIB, main, require, run, say, wait_until

DISK = "replica-2"


def is_healthy(c):
    return c.tool("status", "--check", check=False).returncode == 0


def take_image(t, c):
    c.kill(DISK)
    run(["cp", "-a", "--sparse=always", os.path.join(c.dir, "data", DISK), t.path("image")])
    c.restart(DISK)


def restore(t, c):
    """The WALs stay the same files and are not truncated, as after a rollback of the drive."""
    directory = os.path.join(c.dir, "data", DISK)
    for extents in glob.glob(f"{directory}/extents*"):
        shutil.rmtree(extents)
    for wal in glob.glob(t.path("image/wal*")):
        run(["dd", f"if={wal}", f"of={directory}/{os.path.basename(wal)}", "bs=1M", "conv=notrunc"])
        os.remove(wal)
    run(["cp", "-r", "--sparse=always", t.path("image/."), directory])
    shutil.rmtree(t.path("image"))


def expect_caught(c, observer, times):
    wait_until(
        f"{observer} has caught the disk",
        lambda: c.log(DISK).count(f"WENT BACK IN TIME: {observer}") == times,
    )


def expect_healed(c):
    c.start()
    wait_until(
        "the former identity is replaced",
        lambda: len(c.json("disk", "list")) == 3 and is_healthy(c),
        90,
        0.2,
    )


# Advice: went_back
def caught_by_the_holder(t, c):
    take_image(t, c)
    client, data = c.hold(), os.urandom(MIB)
    c.kill("replica-3")
    client.pwrite(data, 0)
    for name in ("manager-1", "replica-1", DISK):
        c.kill(name)
    restore(t, c)
    c.restart(DISK)
    expect_caught(c, "nbdserver-1", 1)
    wait_until("the status says so", lambda: "went_back" in c.tool("status", "--json").stdout)
    expect_healed(c)
    require(client.pread(MIB, 0) == data, "the write is lost")
    client.shutdown()


def caught_by_a_member(t, c):
    take_image(t, c)
    c.kill("replica-3")
    t.write_random(c.uri, "data", 2)
    c.qbd("stop")
    restore(t, c)
    for name in ("replica-1", DISK, "nbdserver-1"):
        c.restart(name)
    t.popen(["nbdinfo", "--size", c.uri])
    expect_caught(c, "nbdserver-1", 2)
    expect_healed(c)
    t.compare(c.uri, "data")


def caught_by_the_manager(t, c):
    take_image(t, c)
    wait_until("the manager has heard the disk", lambda: is_healthy(c))
    c.kill("nbdserver-1")
    c.kill(DISK)
    restore(t, c)
    c.restart(DISK)
    expect_caught(c, "manager-1", 1)
    expect_healed(c)
    c.kill("replica-1")
    t.compare(c.uri, "data")


def a_copy_beside_the_original(t, c):
    take_image(t, c)
    wait_until("the manager has heard the original", lambda: is_healthy(c))
    shutil.copytree(c.state_dir(DISK), t.path("state"))
    config = c.read("nodes", DISK, "node.json")
    config["data"] = t.path("image")
    config["node"]["address"] = config["node"]["address"].split(":")[0] + ":9999"
    with open(t.path("state/node.json"), "w") as f:
        json.dump(config, f)
    with open(os.path.join(c.dir, "logs", "copy.log"), "w") as log:
        copy = t.popen([os.path.join(BIN, "qbd-replica"), "--state", t.path("state")], stderr=log)
    wait_until("the copy is caught", lambda: "WENT BACK" in c.log("copy"))
    wait_until("the manager has refused the copy", lambda: "copy of" in c.log("manager-1"))
    copy.kill()
    copy.wait()
    shutil.rmtree(t.path("image"))
    expect_healed(c)
    require("WENT BACK" not in c.log(DISK), "the original has failed a check")


def scenario(t):
    c = t.cluster()
    c.start("--size", "64M", "--wal-size", "64M", "--extent-size", "64M", "--threads", "2")
    for case in (
        a_copy_beside_the_original,
        caught_by_the_holder,
        caught_by_a_member,
        caught_by_the_manager,
    ):
        say(case.__name__.replace("_", " "))
        case(t, c)
    for name in ("replica-1", "replica-3"):
        require("WENT BACK" not in c.log(name), f"{name} has lost nothing, but failed a check")


main(scenario)
