#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The volumes do not depend on the managers or on their catalog.

With all managers dead, I/O goes on, a front end fails over, and a replica catches up. With the
catalog destroyed, `qbd cluster rebuild-catalog` finds every volume.
"""
import contextlib
import glob
import json
import os
import pathlib
import signal
import subprocess
import time

import wire
from qbdtest import MIB, QBD, main, require, say, verify, wait_until

MANAGERS = ["manager-1", "manager-2"]


def volumes(c):
    keys = "id", "size_bytes", "sector_size_bytes"
    return {v["name"]: [v[key] for key in keys] for v in c.json("volume", "list")}


def asks_daemons(pid):
    with contextlib.suppress(OSError):
        files = " ".join(map(os.readlink, glob.glob(f"/proc/{pid}/fd/*")))
        return "io_uring" in files and "socket" in files


def status_without_cpu_time(t, c):
    """The command does not run for longer than the timeout of its requests."""
    status = t.popen([QBD, "status", "--json", "--dir", c.dir], stdout=subprocess.PIPE)
    while status.poll() is None and not asks_daemons(status.pid):
        time.sleep(0.001)
    status.send_signal(signal.SIGSTOP)
    time.sleep(2)
    status.send_signal(signal.SIGCONT)
    report = json.loads(status.communicate()[0])
    require(report["disks"]["up"] == 3, report)


def work_without_managers(t, c):
    listing = t.popen([QBD, "volume", "list", "--dir", c.dir], stderr=subprocess.PIPE, text=True)
    said = listing.stderr.readline()
    require("waiting up to 15 s for a leading manager" in said, f"the first line is: {said}")
    listing.kill()
    status_without_cpu_time(t, c)

    c.hold()
    wait_until("nbdserver-1 holds the volume", lambda: c.status()["holder"] == "nbdserver-1")
    standby = c.uri.replace("nbdserver-1", "nbdserver-2")
    load = t.load(standby, "--rate", 300, "--size", 8 * MIB)
    load.wait_progress(50)

    c.kill("replica-2")
    load.wait_progress(100)
    c.restart("replica-2")
    c.wait_up_to_date()
    say("from now on, every write needs the replica that has caught up")
    c.kill("replica-3")
    c.kill("nbdserver-1")
    load.wait_progress(100)
    require(c.status()["holder"] == "nbdserver-2", "nbdserver-2 has not taken over")
    load.finish()

    say("a front end that starts without a manager finds a closed volume")
    c.restart("replica-3")
    c.restart("nbdserver-1")
    t.compare(c.uri_of("renamed"), "data")
    verify(c.uri, t.path("model"))


# Advice: orphans
def scenario(t):
    c = t.cluster()
    c.small("--managers", 2, "--nbdservers", 2)
    t.write_random(c.create("first", "4M"), "data", 4)
    c.tool("volume", "rename", "first", "renamed")
    c.tool("volume", "resize", "renamed", "8M")
    c.create("single", "1M", "--replicas", 1, "--sector-size", 512)
    c.create("broken", "1M")
    refused = c.tool("cluster", "rebuild-catalog", "--yes", check=False)
    require(refused.returncode == 1 and "works" in refused.stderr, refused.stderr)

    say("the other manager takes over")
    before = volumes(c)
    leader = next(m for m in MANAGERS if "this manager leads" in c.log(m))
    c.kill(leader)
    c.set("heal-after", "1h")
    survivor = next(m for m in MANAGERS if m != leader)
    copy = pathlib.Path(c.state_dir(survivor), "config.json")
    wait_until("the copy is saved", lambda: copy.exists() and '"1h"' in copy.read_text())
    require(volumes(c) == before, "the new leader has other volumes")
    c.kill(survivor)
    work_without_managers(t, c)

    say("the catalog is destroyed on all disks, and one volume on two of them")
    for replica in wire.replicas_of(c.dir):
        replica.destroy(".catalog")
    for replica in wire.replicas_of(c.dir)[:2]:
        replica.destroy("broken")
    orphan = before.pop("broken")[0]
    for name in MANAGERS:
        c.restart(name)
    c.tool("cluster", "rebuild-catalog", "--yes")
    wait_until("the copy is loaded", lambda: c.json("cluster", "get")["heal-after"] == "1h")
    require(volumes(c) == before, f"found {volumes(c)} instead of {before}")
    taken = c.tool("volume", "create", "renamed", "1M", check=False)
    require(taken.returncode == 1 and "exists" in taken.stderr, taken.stderr)
    require([o["id"] for o in c.json("orphan", "list")] == [orphan], "the orphan is not listed")
    require("qbd orphan delete" in c.advice("orphans"), "the advice lacks the command")
    c.tool("orphan", "delete", orphan, "--yes")
    c.create("broken", "1M")
    c.tool("volume", "delete", "single", "--now", "--yes")
    c.wait_healthy()
    t.compare(c.uri_of("renamed"), "data")
    verify(c.uri, t.path("model"))


main(scenario)
