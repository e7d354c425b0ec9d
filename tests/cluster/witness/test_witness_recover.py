#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd recover` takes a witness only if that has all data, and says when no recovery is needed."""
import nbd
from qbdtest import MIB, main, require, say, wait_until

ACCEPT = "--i-accept-data-loss"


def recover(c, status, words, volume, *args):
    r = c.tool("recover", "--volume", volume, *args, check=False)
    output = r.stdout + r.stderr
    require(r.returncode == status and words in output, f"expected '{words}': {output}")


def read(c, uri):
    """The holder changes the token after a recovery, and disconnects its first clients."""
    try:
        return c.hold(uri).pread(4 * MIB, 0)
    except nbd.Error:
        return None


def scenario(t):
    def witness_bytes(volume):
        return c.json("volume", "show", volume)["witness_bytes"]

    c = t.cluster()
    small = "--wal-size", "64M", "--extent-size", "64M", "--no-polling"
    c.start("--replicas", 2, "--size", "16M", "--capacity", "2G", *small)
    c.tool("volume", "create", "wide", "4G")
    require(c.json("volume", "show", "vol0")["witnesses"] == ["replica-3"], "it has no witness")
    t.write_random(c.uri, "first", 4)
    t.write_random(c.uri.replace("vol0", "wide"), "first", 8)
    wait_until("the witness is empty", lambda: not any(map(witness_bytes, ["vol0", "wide"])), 60)
    c.kill("replica-2")
    t.write_random(c.uri, "second", 4)
    wait_until("the manager misses the disk", lambda: c.json("status")["health"] != "ok", 60)
    late = c.create("late", "4G")
    c.hold(late).pwrite(b"late" * MIB, 0)
    c.kill("all")

    say("only the outdated copy runs")
    c.restart("replica-2")
    recover(c, 0, "replica-3 has the witness. If you can start it", "vol0")
    c.kill("replica-2")

    say("only the witness runs")
    c.restart("replica-3")
    recover(c, 1, "only the witness", "vol0", ACCEPT)
    recover(c, 1, "only the witness", "vol0", "--from", "replica-3", ACCEPT)
    recover(c, 1, "--zero-lost", "wide", ACCEPT)
    recover(c, 0, "this witness becomes a copy", "late", ACCEPT)
    c.kill("replica-3")
    c.restart("replica-3")
    c.qbd("wipe", "replica-1")
    c.restart("replica-1")
    recover(c, 0, "part 0 was created anew on replica-1", "wide", "--zero-lost", ACCEPT)

    say("the outdated copy and the witness lose nothing")
    c.restart("replica-2")
    recover(c, 1, "witness", "vol0", ACCEPT)
    c.restart("nbdserver-1")
    t.compare(c.uri, "second")
    require(wait_until("late is read", lambda: read(c, late), 60) == b"late" * MIB, "wrong data")


main(scenario)
