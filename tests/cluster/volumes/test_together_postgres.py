#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A database with its data and its log on two volumes recovers from snapshots of one instant.

Different front ends hold the two wide volumes. PostgreSQL runs pgbench, and 20 snapshots are taken
without a freeze. The clones of each must pass all checks of their consistency.
"""
import contextlib
import re
from functools import partial

from postgres import BusyDatabase, check_copy, enter_namespace
from qbdtest import main, require, say, wait_until

VOLUMES = "db", "wal"


def holders(c):
    return [c.status(volume)["holder"] for volume in VOLUMES]


def run_database(c, stack):
    wait_until("the new volumes are released", lambda: not any(holders(c)), 60, 0.5)
    names, bounds = ["nbdserver-1", "nbdserver-2"], {}
    uris = [re.sub(r"nbdserver-\d", n, c.uri_of(v)) for v, n in zip(VOLUMES, names)]
    db = BusyDatabase(stack, *uris)
    for i in range(1, 21):
        take = partial(c.tool, "snapshot", "create", f"db,wal@s{i}", "--no-freeze")
        bounds[f"s{i}"] = db.bounds_of(take)
        if i % 3 == 0:
            db.query("CHECKPOINT")
    db.progress()
    require(holders(c) == names, f"the holders are {holders(c)}")
    return bounds


def scenario(t):
    c = t.cluster()
    c.small(
        "--nbdservers", 2, "--volume", "db", "--size", "1100M", "--capacity", "1G", "--no-polling"
    )
    c.create("wal", "1100M")
    require(all(c.status(v)["part_count"] > 1 for v in VOLUMES), "a volume has only one part")
    with contextlib.ExitStack() as stack:
        bounds = run_database(c, stack)
    for name in bounds:
        clones = [f"{volume}-{name}" for volume in VOLUMES]
        c.tool("volume", "clone", f"db,wal@{name}", ",".join(clones))
        count = check_copy(bounds[name], *map(c.uri_of, clones))
        say(f"the clones of {name} have recovered, with {count} transactions")


enter_namespace()
main(scenario)
