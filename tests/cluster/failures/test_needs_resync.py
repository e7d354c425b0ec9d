#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A replica resyncs by itself if its peers' logs no longer hold the writes that it missed.

The volume keeps serving, and the replica does not count toward a majority until it is complete. It
transfers only the changed blocks. Afterwards the volume survives the death of another replica.
"""

from qbdtest import MIB, main, require, run, say, verify, wait_until


def resynced_bytes(c, name):
    return c.component(name)["status"]["counters"]["bytes_resynced"]


def incomplete(c, name):
    return c.replica(name)["state"] in ("needs resync", "resyncing")


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "512M", "--wal-size", "64M", "--extent-size", "128M")
    for bound in ("resync-floor", "resync-ceiling"):
        c.set(bound, "256K")  # The resync must last long enough to be observed.
    load = t.load(uri, "--depth", 4, "--rate", 200, "--offset", 256 * MIB, "--size", 16 * MIB)
    load.wait_progress(100)
    t.write_random(uri, "bulk", 160)
    c.wait_up_to_date()
    load.wait_progress(100)  # With these writes, the replicas record that the bulk is committed.
    c.kill("replica-3")
    # 100 MiB of the 160 change, more than logs of 64 MiB reach back
    t.write_random(uri, "more", 100)
    run(["dd", f"if={t.path('more')}", f"of={t.path('bulk')}", "bs=1M", "conv=notrunc"])
    c.restart("replica-3")
    wait_until("replica-3 copies", lambda: incomplete(c, "replica-3"), 40, 0.05)
    client = c.hold()
    c.kill("replica-1")
    wait_for_write = load.require_stall(client, 300 * MIB, 1.5)
    require(incomplete(c, "replica-3"), "the resync is too fast for this test")
    say("writes wait")
    c.restart("replica-1")
    wait_for_write()
    load.wait_progress(100)
    for bound in ("resync-ceiling", "resync-floor"):
        c.set(bound, "256M")
    c.wait_up_to_date(3, 120)
    say(f"replica-3 is complete; it resynced {resynced_bytes(c, 'replica-3') / MIB:.1f} MiB")
    # The load changes up to 16 MiB, and the death of a source may repeat the requests in flight.
    require(
        100 * MIB <= resynced_bytes(c, "replica-3") <= (100 + 16 + 4) * MIB,
        "not the changed blocks",
    )
    c.kill("replica-2")
    load.wait_progress(100)
    t.compare(uri, "bulk")
    load.finish()
    verify(uri, t.path("model"))


main(scenario)
