#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands and the transport of a mirror. unit/manager/test_mirror has its protocol."""
import filecmp
import os
import re
import time

from hosts import refused
from qbdtest import MIB, main, require, run, say, wait_until
from sites import Site, follow_guide

SIZE = 16 * MIB


def require_equal(t, a, b, clones):
    for volume, clone in zip(("db", "wal"), clones):
        run(["nbdcopy", a.uri(volume), t.path("primary")])
        run(["nbdcopy", b.uri(clone), t.path("copy")])
        require(filecmp.cmp(t.path("primary"), t.path("copy"), False), f"{clone} differs")


def refuse_mistakes(t, a, b):
    def fails(site, command, words):
        refused(site.qbd(*command.split(), check=False), words)

    fails(a, "mirror add db --to b", "there is no site b")
    token = a.hosts[0].token("--role", "site", "--name", "c")
    fails(a, f"site add a {token}", "add it at the other site")
    fails(b, f"site add a {token} {b.hosts[0].address}:7400", "unknown key")
    fails(b, f"site add a {a.hosts[0].token()}", "no token of a site")
    b.qbd("site", "add", "a", token)
    a.hosts[0].token("--role", "site", "--name", "b")
    a.qbd("mirror", "add", "db,wal", "--to", "b")
    fails(b, "mirror add db,wal --from a", "does not offer these volumes")
    require(not b.json("mirror", "list"), "the failed command has left a mirror")
    require(token not in str([b.json("site", "list"), b.json("events")]), "the token is shown")


def seed_from_backups(t, a, b):
    follow_guide("Pair the sites", a, b)
    for volume in "db", "wal":
        a.qbd("snapshot", "create", f"{volume}@seed")
        a.qbd("backup", "create", f"{volume}@seed", t.path("backups"))
        b.qbd("backup", "restore", t.path("backups"), f"{volume}@seed", volume, "--replicas", 1)
    refused(b.qbd("mirror", "add", "db,wal", "--from", "a", check=False), "its own volume db")
    b.qbd("mirror", "add", "db,wal", "--to", "a", "--every", "5s")
    b.qbd("mirror", "demote", "db,wal")
    b.catch_up()
    sent = b.mirror()["received_bytes"]
    require(0 < sent < 2 * SIZE / 100, f"{sent} bytes have crossed the link")


def fetch_through_a_standby_with_a_limit(t, a, b):
    standby = next(h for h in a.hosts if not a.json("status")["leader"].startswith(h.name))
    token = standby.token("--role", "site", "--name", "b")
    b.qbd("site", "add", "a", token, f"{standby.address}:1,{standby.address}:7400")
    b.qbd("site", "set", "a", "address", "auto")
    require(len(b.json("site", "list")[0]["addresses"]) == 3, "the managers are unknown")
    invalid = b.qbd("site", "set", "a", "address", "x:1,", check=False)
    require("HOST:PORT" in invalid.stderr, "an empty address was accepted")
    b.qbd("site", "set", "a", "address", f"{standby.address}:1,{standby.address}:7400")
    refused(b.qbd("site", "set", "a", "rate", "1K", check=False), "at least 64K")
    b.qbd("site", "set", "a", "rate", "512K")
    with open(t.path("image"), "wb") as f:
        f.write(os.urandom(6 * MIB) + bytes(MIB))
    began = time.monotonic()
    run(["nbdcopy", t.path("image"), a.uri("wal")])
    b.catch_up()
    require(time.monotonic() - began > 11, "the round has exceeded its rate")
    follow_guide("Run a drill", a, b)
    require_equal(t, a, b, ["test-db", "test-wal"])
    for site in a, b:
        wait_until("a metric has the lag", lambda: "qbd_mirror_lag" in site.qbd("metrics").stdout)
        require("longest lag" in site.qbd("status", check=False).stdout, "the status has no lag")


def call_off_and_switch_all(t, a, b):
    a.qbd("mirror", "demote", "wal")
    require("db,wal again" in a.qbd("mirror", "promote", "db", "--cancel").stdout, "no primary")
    early = b.qbd("mirror", "promote", "--all", check=False)
    require(early.returncode == 1 and "site a is not demoted" in early.stderr, str(early))
    refused(a.qbd("mirror", "demote", "--all", "--force", check=False), "add --yes")
    require(b.json("mirror", "demote", "--all") == [], "--all has demoted a secondary")
    for old, new in (a, b), (b, a):
        require([m["role"] for m in old.json("mirror", "demote", "--all")] == ["demoted"], "role")
        require([m["role"] for m in new.json("mirror", "promote", "--all")] == ["primary"], "role")


def revoke_and_remove(t, a, b):
    require("already" in a.qbd("mirror", "promote", "db,wal").stdout, "it claims a switch")
    for token in a.json("cluster", "token", "--list"):
        a.qbd("cluster", "token", "--revoke", token["id"])
    wait_until("the round fails", lambda: "revoked" in b.qbd("mirror", "list").stdout, 60, 0.5)
    refused(b.qbd("mirror", "promote", "db,wal", check=False), "use --force")
    refused(b.qbd("mirror", "remove", "db,test-db", check=False), "no volume test-db")
    require("db,wal" in b.qbd("mirror", "remove", "wal").stdout, "it does not name the mirror")
    b.qbd("site", "remove", "a")
    unasked = b.qbd("mirror", "promote", "db,wal", "--force", check=False)
    require(unasked.returncode == 1 and "add --yes" in unasked.stderr, str(unasked))
    require("leaves out db" in b.qbd("mirror", "promote", "--all", "--force").stderr, "no warning")
    shown = b.qbd("mirror", "promote", "db,wal", "--force", "--yes").stderr
    require(re.search(r"data of wal is \d.* old", shown), f"it shows no age: {shown}")
    require_equal(t, a, b, ["db", "wal"])


def create_a_single_copy(t, a, b):
    a.qbd("volume", "create", "small", "1M", "--sector-size", 512)
    a.qbd("mirror", "add", "small", "--to", "b")
    refused(b.qbd("mirror", "add", "small", "--from", "a", check=False), "--replicas")
    b.qbd("mirror", "add", "small", "--from", "a", "--replicas", 1)
    a.qbd("volume", "create", "extra", "1M")
    a.qbd("mirror", "add", "small,extra", "--to", "b")
    require("extra has left" in a.qbd("mirror", "add", "small", "--to", "b").stderr, "no warning")
    require("site b pause for it" in a.qbd("volume", "delete", "small", "--yes").stderr, "silent")
    require("is paused" in a.qbd("mirror", "list").stdout, "the list does not show the pause")
    b.qbd("volume", "delete", "small", "--now", "--yes")
    wait_until("the mirror ends with its volume", lambda: len(b.json("mirror", "list")) == 1)


def scenario(t):
    a, b = Site(t, "a"), Site(t, "b", 1)
    with open(t.path("image"), "wb") as f:
        f.write(os.urandom(SIZE))
    for volume in "db", "wal":
        a.qbd("volume", "import", t.path("image"), volume)
    for step in (
        refuse_mistakes,
        seed_from_backups,
        fetch_through_a_standby_with_a_limit,
        call_off_and_switch_all,
        create_a_single_copy,
        revoke_and_remove,
    ):
        say(step.__name__.replace("_", " "))
        step(t, a, b)


main(scenario)
