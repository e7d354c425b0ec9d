#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Snapshots of a database on a wide volume are crash-consistent, also while a disk is replaced.

PostgreSQL with data checksums runs pgbench. Ten snapshots are taken without a freeze, and one disk
is destroyed and healed in between. A clone of each snapshot must recover, must have every
transaction that was committed before the snapshot, and must pass all checks of its consistency.
"""
import contextlib
import os
import signal
import sys

from postgres import Postgres, attach, start, why_no_postgres
from qbdtest import SKIPPED, main, require, run, say, wait_until

CLIENTS = 4
INITDB = ["--data-checksums", "--wal-segsize=1"]
# With so few buffers, the server overwrites pages of its tables all the time.
SETTINGS = ["shared_buffers=1MB", "recovery_init_sync_method=syncfs"]
SUMS = """SELECT (SELECT sum(abalance) FROM pgbench_accounts),
    (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches),
    (SELECT sum(delta) FROM pgbench_history)"""


def transactions(db):
    return int(db.query("SELECT count(*) FROM pgbench_history"))


def take_snapshot(c, db, pgbench, name):
    """Returns the bounds for the number of transactions in the snapshot."""

    def has_progressed(target=transactions(db) + 100):
        require(pgbench.poll() is None, f"pgbench has ended: {db.log()[-3000:]}")
        return transactions(db) >= target

    wait_until("pgbench commits 100 transactions", has_progressed, 120, 0.1)
    before = transactions(db)
    c.tool("snapshot", "create", f"db@{name}", "--no-freeze")
    # A commit is durable shortly before it is visible.
    return before, transactions(db) + CLIENTS


def is_healed(c, victim):
    volume = c.status()
    return volume["health"] == "healthy" and victim not in volume["disks"]


def run_database(c, stack):
    db = Postgres(stack, attach(stack, c.uri), 1, INITDB, SETTINGS)
    argv, options = db.command("pgbench", "-n", "-c", CLIENTS, "-T", 3600, "--rate", 500)
    pgbench = start(stack, argv, signal.SIGKILL, **options)
    victim, bounds = c.status()["disks"][0], {}
    for i in range(1, 11):
        bounds[f"s{i}"] = take_snapshot(c, db, pgbench, f"s{i}")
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
    require(pgbench.poll() is None, f"pgbench has ended: {db.log()[-3000:]}")
    return bounds


def check_clone(c, stack, name, at_least, at_most):
    c.tool("volume", "clone", f"db@{name}", name)
    device = attach(stack, c.uri_of(name))
    with contextlib.ExitStack() as mounted:
        db = Postgres(mounted, device, settings=SETTINGS[1:])
        require("automatic recovery in progress" in db.log(), f"{name} needed no recovery")
        count, sums = transactions(db), db.query(SUMS).split("|")
        require(at_least <= count <= at_most, f"{name}: {count} is not in {at_least}..{at_most}")
        require(len(set(sums)) == 1, f"{name}: the balances differ: {sums}")
        db.run("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check")
        db.shut_down()
        db.run("pg_checksums", "--check", "data")
    run(["e2fsck", "-fn", device])
    say(f"the clone of {name} has recovered, with {count} transactions")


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
    for name, (at_least, at_most) in bounds.items():
        with contextlib.ExitStack() as stack:
            check_clone(c, stack, name, at_least, at_most)


if sys.argv[1:] != ["--in-namespace"]:
    why = why_no_postgres()
    if why or run(["unshare", "--mount", "true"], check=False).returncode:
        print(f"SKIP: {why or 'it needs a mount namespace'}")
        sys.exit(SKIPPED)
    os.execvp("unshare", ["unshare", "--mount", sys.executable, sys.argv[0], "--in-namespace"])
main(scenario)
