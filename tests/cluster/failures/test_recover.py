#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Recovers a volume that has lost two of its three disks.

The volume refuses to serve, gives the reason, and leaves the surviving disk unchanged. After
explicit confirmation, `qbd recover` makes the survivor's data the volume. The manager then adds
replicas.

In a second case all replicas are killed and one disk is lost. The other two serve the volume, and
the lost disk is rebuilt. In a third case the disks that were given up return with writes that
the survivor lacks. They stay until the operator discards them.
"""
import wire
from qbdtest import MIB, REPLICAS, main, require, say, verify, wait_until


def one_disk_of_all_killed(t, c):
    c.kill("all")
    c.qbd("wipe", "replica-3")
    uri = c.start()
    t.compare(uri, "first")
    c.tool("rebuild", "--lost", "replica-3")
    c.wait_up_to_date(3)
    say("all killed, one disk lost: served at once, then rebuilt")


def refused(c, words, *args):
    r = c.tool("recover", *args, "--i-accept-data-loss", check=False)
    require(r.returncode == 1 and words in r.stderr, f"expected '{words}': {r.stdout} {r.stderr}")


def two_disks_lost(t, c):
    refused(c, "no recovery is needed", "--from", "replica-1", "--volume", "vol0")
    c.kill("all")
    c.qbd("wipe", "replica-2")
    c.qbd("wipe", "replica-3")
    for name in c.names():  # The short limit below would also apply to the formats.
        c.restart(name)
    r = c.qbd("start", "--timeout", 2, check=False)
    require(r.returncode == 1, "a volume without a majority serves")
    text = c.tool("status").stdout
    require("majority" in text, f"the status says what is missing: {text}")
    r = c.tool("rebuild", "--lost", "replica-2", check=False)
    require(r.returncode == 1 and "majority" in r.stderr, f"the rebuild says: {r.stderr}")
    refused(c, "has no data", "--from", "replica-2", "--volume", "vol0")
    preview = c.tool("recover", "--from", "replica-1", "--volume", "vol0").stdout
    say(preview)
    require(
        "nothing was changed" in preview and "RECOVERED" not in c.log("replica-1"),
        "it is no preview",
    )
    c.follow(preview)
    t.compare(c.uri, "first")
    say("the survivor's data is served without a manager")
    refused(c, "only voter", "--from", "replica-1", "--volume", "vol0")
    c.tool("recover", "--from", "replica-1", "--catalog", "--i-accept-data-loss")
    wait_for_three_voters(c)


def wait_for_three_voters(c):
    def has_them(name):
        groups = wire.groups_of(c.dir, name)
        return [(len(g["voters"]), g["state"]) for g in groups] == [(3, "up to date")] * 2

    wait_until("the catalog and vol0 have grown", lambda: all(map(has_them, REPLICAS)), 90, 0.3)
    c.wait_up_to_date(3)


def given_up_disks_return(t, c):
    c.restart("replica-1")
    c.wait_up_to_date(3)
    c.kill("replica-2")
    t.write_random(c.uri, "given-up", 1)
    c.wait_written_back(["replica-1"], ["replica-1", "replica-3"])
    c.kill("all")
    c.restart("replica-2")
    refused(c, "does not answer", "--from", "replica-1", "--all")
    say(c.tool("recover", "--from", "replica-2", "--all", "--i-accept-data-loss").stdout)
    refused(c, "nothing to recover", "--from", "replica-2", "--all")
    c.restart("nbdserver-1")
    t.write_random(c.uri, "second", 8)
    t.compare(c.start(), "second")
    c.discard_given_up("replica-1", "replica-3")
    wait_for_three_voters(c)
    c.kill("replica-2")
    t.compare(c.uri, "second")


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "256M", "--wal-size", "64M", "--extent-size", "64M")
    t.write_random(uri, "first", 48)
    one_disk_of_all_killed(t, c)
    two_disks_lost(t, c)
    load = t.load(uri, "--depth", 4, "--rate", 300, "--offset", 64 * MIB, "--size", 32 * MIB)
    load.wait_progress(100)
    c.kill("replica-1")
    load.wait_progress(100)
    t.compare(uri, "first")
    load.finish()
    verify(uri, t.path("model"))
    given_up_disks_return(t, c)
    verify(uri, t.path("model"))


main(scenario)
