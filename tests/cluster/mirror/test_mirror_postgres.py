#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Follows docs/guide/mirror.md with PostgreSQL, whose data and log are on two wide volumes.

The first site is killed in the middle of a round. The database must recover at the second site, and
the way back must move less than 5 % of the data."""
import contextlib

from postgres import CLIENTS, BusyDatabase, check_copy, enter_namespace
from qbdtest import main, require, run, say, wait_until
from sites import Site, follow_guide

VOLUMES = "db", "wal"
# Random rows, so that compression cannot hide a full copy.
ARCHIVE = """CREATE TABLE archive AS SELECT (SELECT string_agg(uuid_send(gen_random_uuid()), '')
    FROM generate_series(i, i + 119)) FROM generate_series(1, 50000) i"""


def uris(site, prefix=""):
    return [host.uri(prefix + volume) for host, volume in zip(site.hosts, VOLUMES)]


def newest_round(site):
    names = [s["name"] for s in site.json("snapshot", "list", "wal")]
    return [n for n in names if n.startswith("mirror-") and "partial" not in n][-1]


def run_until_the_disaster(a, b, stack):
    """Returns the bounds for the transactions of the drill, of the secondary and of the primary."""
    db = BusyDatabase(stack, *uris(a))
    db.pgbench.kill()
    for sql in ARCHIVE, "VACUUM FREEZE", "CHECKPOINT":
        db.query(sql)
    follow_guide("Add the mirror", a, b)
    db.start_load(stack)
    drill = db.bounds_of(lambda: (b.catch_up(), follow_guide("Run a drill", a, b)))
    # From here on, the amount of changes does not depend on the machine's speed.
    db.pgbench.kill()
    db.query("CHECKPOINT")
    db.run("pgbench", "-n", "-t", 50)
    mirrored = db.transactions()
    b.catch_up()
    b.qbd("site", "set", "a", "rate", "64K")
    b.qbd("mirror", "add", "db,wal", "--from", "a", "--every", "1h")
    wait_until("that round ends", lambda: not any(map(has_run, b.hosts)), 300, 0.5)
    db.run("pgbench", "-n", "-t", 800)
    last, complete = db.transactions(), newest_round(b)
    before = b.json("mirror", "add", "db,wal", "--from", "a")["received_bytes"]
    wait_until("the round has begun", lambda: b.mirror()["received_bytes"] > before, 300, 0.1)
    a.kill()
    require(newest_round(b) == complete, "the round has ended before the site was killed")
    b.qbd("site", "set", "a", "rate", 0)
    b.qbd("mirror", "add", "db,wal", "--from", "a", "--every", "5s")
    return drill, (mirrored, last - 1), (last, last + CLIENTS)


def has_run(host):
    (manager,) = host.pids("*-manager")
    return run(["pgrep", "--parent", str(manager)], check=False).returncode == 0


def scenario(t):
    a, b = Site(t, "a"), Site(t, "b")
    for volume in VOLUMES:
        a.qbd("volume", "create", volume, "1100M")
    follow_guide("Pair the sites", a, b)
    with contextlib.ExitStack() as stack:
        drill, mirrored, last = run_until_the_disaster(a, b, stack)
    follow_guide("Take over after a disaster", a, b)
    say(f"the drill has {check_copy(drill, *uris(b, 'test-'))} transactions")
    say(f"the promoted database has {check_copy(mirrored, *uris(b))} of {last[0]} transactions")

    a.start()
    for site in a, b:
        wait_until("two primaries", lambda: "mirror_two_primaries" in site.problems(), 120, 1)
    follow_guide("Bring the first site back", a, b)
    a.qbd("mirror", "add", "db,wal", "--from", "b", "--every", "5s")
    a.catch_up()
    b.qbd("snapshot", "create", "db,wal@last")
    follow_guide("Switch without a loss", a, b)
    moved = a.mirror()["received_bytes"]
    data = sum(a.json("volume", "show", volume)["used_bytes"] for volume in VOLUMES)
    say(f"the way back has moved {moved} of {data} bytes ({100 * moved / data:.2f} %)")
    require(0 < moved < data / 20, "that is not under 5 %")
    for volume in VOLUMES:  # The forced demotion has barred this machine from writing at a.
        run(["qemu-img", "compare", a.uri(f"{volume}+ro"), b.uri(f"{volume}@last")], timeout=600)
    (diverged,) = a.mirror()["diverged_snapshots"]
    a.qbd("volume", "clone", f"db,wal@{diverged}", "old-db,old-wal")
    say(f"{diverged} has {check_copy(last, *uris(a, 'old-'))} transactions")


enter_namespace()
main(scenario)
