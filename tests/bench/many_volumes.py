#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Measures the commands and the idle daemons of a cluster with QBD_VOLUMES volumes (10,000).

The local cluster has 12 disks and two managers. To save time, the script creates the volumes
directly on the disks, each with one block of data, and the manager adopts them.

Each time is the median of QBD_ROUNDS runs (default 5) and includes the start of the qbd program. A
takeover lasts from the kill of the leader until the other manager has created a volume. The idle
daemons are observed for QBD_SECONDS (default 30), between two scrub passes. The CPU time of a
pass is printed separately. A poll of the web page is given as the leader's CPU time, first for a
healthy cluster and then without one disk.

Prints the figures and a JSON line. A missed aim does not change the exit status.
"""
import ctypes
import json
import os
import signal
import statistics
import sys
import time

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "cluster"))

import wire  # noqa: E402
from qbdtest import main, require, say, wait_until  # noqa: E402
from sessions import Browser, add_user  # noqa: E402

VOLUMES = int(os.environ.get("QBD_VOLUMES", "10000"))
ROUNDS = int(os.environ.get("QBD_ROUNDS", "5"))
SECONDS = float(os.environ.get("QBD_SECONDS", "30"))
DISKS = 12
MANAGERS = ("manager-1", "manager-2")
AIMS = {
    "create_ms": 100,
    "list_ms": 1000,
    "status_ms": 1000,
    "page_cpu_ms": 100,
    "degraded_page_cpu_ms": 100,
    "takeover_ms": 10000,
    "idle_percent_of_a_core": 3,
}


def wait_healthy(c, count):
    def all_are():
        r = c.tool("volume", "list", "--json", check=False)
        return count == sum(v["health"] == "healthy" for v in json.loads(r.stdout or "[]"))

    wait_until(f"{count} volumes are healthy", all_are, 300, 1)


def populate(c):
    """Adds volumes to vol0. The managers are stopped, so that they see no incomplete volume."""
    for name in MANAGERS:
        c.kill(name)
    disks = wire.replicas_of(c.dir)
    triples = [disks[i : i + 3] for i in range(0, DISKS, 3)]
    for i, voters in enumerate(triples):
        for disk in voters:
            disk.create_used_groups(range(1 + i, VOLUMES, len(triples)), voters)
    for name in MANAGERS:
        c.restart(name)
    wait_healthy(c, VOLUMES)


def command_ms(c, *command):
    began = time.monotonic()
    c.tool(*command)
    return (time.monotonic() - began) * 1000


def takeover_ms(c, volume):
    leader = c.json("status")["leader"]
    os.kill(c.pid(leader), signal.SIGKILL)
    ms = command_ms(c, "volume", "create", volume, "1G")
    c.restart(leader)
    return ms


def cpu_seconds(pid):
    """Returns the CPU time of a process, including its threads that have ended."""
    clock = ctypes.c_int()
    require(ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) == 0, f"{pid} is gone")
    return time.clock_gettime(clock.value)


def scrub_cpu_seconds(c, pids):
    """Runs a pass now. It replaces the background pass that begins soon after a disk's start."""
    before = sum(map(cpu_seconds, pids.values()))
    c.tool("scrub", "--now", timeout=600)
    return sum(map(cpu_seconds, pids.values())) - before


def idle_percent(pids):
    time.sleep(SECONDS / 2)  # The disks finish their checkpoints.
    began, before = time.monotonic(), {name: cpu_seconds(pid) for name, pid in pids.items()}
    time.sleep(SECONDS)
    elapsed = time.monotonic() - began
    used = {name: (cpu_seconds(pid) - before[name]) / elapsed * 100 for name, pid in pids.items()}
    say("idle: " + ", ".join(f"{name} {percent:.2f} %" for name, percent in used.items()))
    return sum(used.values())


def page_cpu_ms(c, viewer):
    pid = c.pid(c.leader())
    before = cpu_seconds(pid)
    for path in "status", "history", "events?limit=10", "volumes?limit=50&poll=false":
        viewer.expect(200, "GET", f"/v1/{path}")
    return (cpu_seconds(pid) - before) * 1000


def page_figures(c):
    add_user(c, "viewer", "correct horse", "--read-only")
    viewer = Browser(c.json("status")["page"]).log_in("viewer", "correct horse")
    healthy = median(lambda _: page_cpu_ms(c, viewer))
    c.kill("replica-1")
    degraded = median(lambda _: page_cpu_ms(c, viewer))
    c.restart("replica-1")
    return {"page_cpu_ms": healthy, "degraded_page_cpu_ms": degraded}


def median(measure):
    return statistics.median(measure(i) for i in range(ROUNDS))


def scenario(t):
    c = t.cluster()
    sizes = "--size", "64M", "--wal-size", "128M", "--extent-size", "64M"
    c.start(*sizes, "--replicas", DISKS, "--managers", len(MANAGERS))
    populate(c)
    say(f"{VOLUMES:,} volumes are healthy")
    pids = {name: c.pid(name) for name in c.names()}
    say(f"a scrub pass takes {scrub_cpu_seconds(c, pids):.1f} s of CPU time")
    figures = {
        "idle_percent_of_a_core": idle_percent(pids),
        "create_ms": median(lambda i: command_ms(c, "volume", "create", f"new-{i}", "1G")),
        "list_ms": median(lambda _: command_ms(c, "volume", "list")),
        "status_ms": median(lambda _: command_ms(c, "status")),
        **page_figures(c),
        "takeover_ms": median(lambda i: takeover_ms(c, f"takeover-{i}")),
    }
    for name, aim in AIMS.items():
        verdict = "met" if figures[name] < aim else "MISSED"
        say(f"{name}: {figures[name]:,.1f} (aim: under {aim:,}, {verdict})")
    print(json.dumps({"many_volumes": {"volumes": VOLUMES, **figures}}), flush=True)
    wait_healthy(c, VOLUMES + 2 * ROUNDS)


main(scenario)
