#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Measures the extra write latency at QD1 when any one replica is killed. The target is 50 ms.

Prints the figures for each replica, and a JSON line. As a test it fails only on a stall of 2 s, so
that the result does not depend on how busy the machine is.
"""
import json
import os
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "cluster"))

from qbdtest import REPLICAS, SCALE, main, require, say, verify  # noqa: E402

STALL_MS = 2000
WINDOW_S = 1.5
ROUNDS = int(os.environ.get("QBD_ROUNDS", "1"))


def window(load):
    """Lets writes complete for some time, and returns the end of that time.

    It waits for a stalled write, however long that takes.
    """
    time.sleep(WINDOW_S)
    load.wait_progress(50)
    return time.time()


def longest(buckets, begin_ms, end_ms):
    """In ms, of the requests that completed in that time."""
    waits = [us for ms, us in buckets if begin_ms <= ms < end_ms]
    require(waits, f"nothing completed from {begin_ms:.0f} to {end_ms:.0f} ms")
    return max(waits) / 1000


def scenario(t):
    c = t.cluster()
    uri = c.small("--wal-size", "256M")
    options = ("--depth", 1, "--connections", 1, "--workload", "write", "--size", "64M")
    load = t.load(uri, *options, timeline=True)
    load.wait_progress(300)
    events = []
    for name in REPLICAS * ROUNDS:
        quiet = time.time()
        killed = window(load)  # what it is like when nothing happens
        c.kill(name)
        events.append((name, quiet, killed, window(load)))
        c.restart(name)
        c.wait_up_to_date()
        load.wait_progress(50)
    report = load.finish()
    figures = []
    for name, quiet, killed, end in events:
        ms = [x * 1000 - report["began_at_ms"] for x in (quiet, killed, end)]
        before, after = longest(report["timeline"], ms[0], ms[1] - 10), longest(
            report["timeline"], ms[1] - 10, ms[2]
        )
        figures.append(
            {
                "replica": name,
                "before_ms": before,
                "after_ms": after,
                "more_ms": round(after - before, 3),
            }
        )
        say(f"{name}: longest wait {before:.1f} ms before its death, {after:.1f} ms after it")
    latency = report["write"]["latency_us"]
    print(
        json.dumps(
            {
                "kill_pause": figures,
                "median_ms": latency["p50"] / 1000,
                "p99_ms": latency["p99"] / 1000,
            }
        ),
        flush=True,
    )
    require(report["lost"] == 0, f"requests were lost: {report['lost']}")
    require(max(f["after_ms"] for f in figures) < STALL_MS * SCALE, "a client's write stalled")
    verify(uri, t.path("model"))


main(scenario)
