#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Snapshots of a database on a wide volume are crash-consistent, also while a disk is replaced.

PostgreSQL with data checksums runs pgbench. Ten snapshots are taken without a freeze, and one disk
is destroyed and healed in between. A clone of each snapshot must recover, must have every
transaction that was committed before the snapshot, and must pass all checks of its consistency.
"""
import contextlib

from postgres import BusyDatabase, check_copy, enter_namespace
from qbdtest import main, require, say, wait_until


def is_healed(c, victim):
    volume = c.status()
    return volume["health"] == "healthy" and victim not in volume["disks"]


def run_database(c, stack):
    db = BusyDatabase(stack, c.uri)
    victim, bounds = c.status()["disks"][0], {}
    for i in range(1, 11):
        bounds[f"s{i}"] = db.bounds_of(
            lambda: c.tool("snapshot", "create", f"db@s{i}", "--no-freeze")
        )
        say(f"s{i} has at least {bounds[f's{i}'][0]} transactions")
        if i % 3 == 0:
            db.query("CHECKPOINT")
        if i == 4:
            c.kill(victim)
            c.qbd("wipe", victim)
        elif i == 5:
            c.set("heal-after", "2s")
        elif i == 8:
            wait_until("the volume heals", lambda: is_healed(c, victim), 180, 0.2)
            c.set("heal-after", "15m")
    db.progress()
    return bounds


def scenario(t):
    c = t.cluster()
    c.small(
        "--replicas", 4, "--volume", "db", "--size", "1100M", "--capacity", "1G", "--no-polling"
    )
    require(c.status()["part_count"] >= 8, "the volume has too few parts")
    with contextlib.ExitStack() as stack:
        bounds = run_database(c, stack)
    say("comparing the snapshots of the new replica with those of the others")
    c.require_clean_scrub("db")
    for name in bounds:
        c.tool("volume", "clone", f"db@{name}", name)
        count = check_copy(bounds[name], c.uri_of(name))
        say(f"the clone of {name} has recovered, with {count} transactions")


enter_namespace()
main(scenario)
