#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A replica that missed 64 MiB of writes catches up, and then serves while another is down."""
from qbdtest import MIB, main, require, say, verify

BULK = 64 * MIB


def scenario(t):
    c = t.cluster()
    uri = c.small("--size", "512M", "--wal-size", "256M")  # These logs reach back far enough.
    load = t.load(uri, "--depth", 4, "--rate", 200, "--offset", 256 * MIB, "--size", 32 * MIB)
    load.wait_progress(200)
    c.kill("replica-3")
    say(f"writing {BULK // MIB} MiB without replica-3")
    t.write_random(uri, "bulk", BULK // MIB)
    c.wait_up_to_date(2)
    behind = c.status()
    require(behind["up_to_date"] <= 2, f"a dead replica is up to date: {behind}")
    c.restart("replica-3")
    c.wait_up_to_date(3, 90)
    say("replica-3 caught up")
    c.kill("replica-1")
    load.wait_progress(300)
    load.finish()
    t.compare(uri, "bulk")
    say(f"{BULK // MIB} MiB compare equal from replica-2 and replica-3")
    verify(uri, t.path("model"))
    c.kill("all")
    c.start()
    c.wait_up_to_date()
    c.kill("replica-2")
    verify(uri, t.path("model"))


main(scenario)
