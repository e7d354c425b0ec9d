#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""If a new user's first command fails, it names the cause last, and leaves nothing behind."""
import glob
import os
import shutil
import time

from hosts import Host, forbid_io_uring, refused
from qbdtest import BIN, QBD, REPLICAS, main, require, run

TOOLS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../../tools")


def copy_tools(t):
    """The copy has no sources, and a build directory of its own."""
    os.mkdir(t.path("tools"))
    for name in "demo", "check", "check-system":
        shutil.copy(f"{TOOLS}/{name}", t.path("tools"))


def io_uring_is_forbidden(t):
    forbidden = {"check": False, "preexec_fn": forbid_io_uring}
    for name, status in ("demo", 1), ("check", 2):
        r = run([t.path(f"tools/{name}")], **forbidden)
        require(r.returncode == status and not r.stdout, r)
        require("allow io_uring_setup" in r.stderr.splitlines()[-1], r)

    a, b = Host(t, "a"), Host(t, "b")
    refused(a.init(**forbidden), "allow io_uring_setup")
    require(not os.path.exists(a.dir) and not os.path.exists(a.disk()), "init has left files")
    a.init()
    token = a.token()
    refused(b.join(token, b.disk(), **forbidden), "allow io_uring_setup")
    require(not os.path.exists(b.dir) and not os.path.exists(b.disk()), "join has left files")
    b.join(token, b.disk())
    a.end()
    b.end()

    local = [QBD, "local", "start", "--dir", t.path("local"), "--size", "16M"]
    refused(run(local, **forbidden), "allow io_uring_setup")
    require(not os.path.exists(t.path("local")), "qbd local start has left files")


def a_step_of_the_demo_fails(t):
    os.mkdir(t.path("bin"))
    with open(t.path("bin/nbdcopy"), "w") as f:
        f.write("#!/bin/sh\necho 'nbdcopy: this is the cause' >&2; exit 1\n")
    os.chmod(t.path("bin/nbdcopy"), 0o755)
    environment = os.environ | {"QBD_BIN": BIN, "PATH": f"{t.path('bin')}:{os.environ['PATH']}"}
    r = run([t.path("tools/demo")], check=False, env=environment, timeout=280)
    lines, log = r.stderr.splitlines(), t.path("build/demo-failure.log")
    require(r.returncode == 1 and len(lines) < 10, r)
    require(log in lines[-3] and "has failed: nbdcopy" in lines[-2], r)
    require(lines[-1] == "nbdcopy: this is the cause", r)
    with open(log) as f:
        text = f.read()
    require("health:" in text and "replica-12.log" in text, f"the logs are incomplete: {text}")
    require(not glob.glob(t.path("build/demo.*")), "the demo has left its cluster")


def busy_disks_are_no_failure(t):
    c = t.cluster()
    c.small()
    c.tool("volume", "create", "other", "16M")
    for name in REPLICAS:
        c.qbd("pause", name)
    command = t.popen([QBD, "local", "uri", "--volume", "other", "--dir", c.dir])
    time.sleep(3)  # This is twice the time of the command's first search.
    for name in REPLICAS:
        c.qbd("resume", name)
    require(command.wait() == 0, "the command has not waited for the disks")


def scenario(t):
    copy_tools(t)
    io_uring_is_forbidden(t)
    a_step_of_the_demo_fails(t)
    busy_disks_are_no_failure(t)


main(scenario)
