#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Clients disconnect with requests in flight, then send requests over a new connection.

Once the requests of the old connection have settled, none of them may take effect (protocol.md
P11). This includes requests that were waiting for a lock, for space or in a queue.
"""
from qbdtest import main, require, say, verify, wait_until

CONNECTIONS = 8
HANGUPS = 150


def scenario(t):
    c = t.cluster()
    uri = c.small()
    load = t.load(
        uri,
        "--depth",
        16,
        "--connections",
        CONNECTIONS,
        "--hangup",
        0.06,
        "--read-percent",
        "30",
        "--block-size",
        65536,
        "--size",
        "64M",
    )
    wait_until(
        f"{HANGUPS} connections more than it began with",
        lambda: load.alive() and load.connects() >= CONNECTIONS + HANGUPS,
        120,
    )
    report = load.finish()
    require(report["hangups"] >= HANGUPS, f"it hung up only {report['hangups']} times")
    say(
        f"{report['writes']} writes and {report['reads']} checked reads over {load.connects()} "
        "connections"
    )
    verify(uri, t.path("model"))


main(scenario)
