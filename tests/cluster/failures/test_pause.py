#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Stopping one replica with SIGSTOP stalls no request, and stopping two loses no request.

With two replicas stopped, requests wait until one of them resumes.

A stopped process is the worst case of a slow process: its sockets stay open and accept data until
they are full.
"""
from qbdtest import MIB, REPLICAS, main, require, say, verify


def scenario(t):
    c = t.cluster()
    uri = c.small()
    for name in REPLICAS:
        load = t.load(uri, "--depth", 2, "--block-size", 32768)
        load.wait_progress(100)
        say(f"SIGSTOP {name}")
        c.qbd("pause", name)
        load.wait_progress(1500)  # while it is stopped: nobody waits for it
        require(c.component(name)["state"] == "paused", f"{name} was paused")
        report = load.finish()
        say(f"{report['writes']} writes, longest wait {report['longest_ms']:.0f} ms")
        c.qbd("resume", name)
        c.wait_up_to_date()

    load = t.load(uri, "--depth", 2)
    load.wait_progress(200)
    client = c.hold()
    say("SIGSTOP replica-1 and replica-3")
    c.qbd("pause", "replica-1")
    c.qbd("pause", "replica-3")
    wait_for_write = load.require_stall(client, 128 * MIB, 3.5)  # It outlasts a lease.
    say("SIGCONT replica-3")
    c.qbd("resume", "replica-3")
    wait_for_write()
    load.wait_progress(300)
    report = load.finish()
    require(report["lost"] == 0, f"requests failed instead of waiting: {report}")
    c.qbd("resume", "replica-1")
    c.wait_up_to_date()
    verify(uri, t.path("model"))


main(scenario)
