#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Stopping one replica with SIGSTOP stalls no request, and stopping two loses no request.

With two replicas stopped, requests wait until one of them resumes.

A stopped process is the worst case of a slow process: its sockets stay open and accept data until
they are full.
"""
import time

from qbdtest import REPLICAS, main, require, say, verify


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
    say("SIGSTOP replica-1 and replica-3")
    c.qbd("pause", "replica-1")
    c.qbd("pause", "replica-3")
    # Writes that were durable before the stop may still be acknowledged, but no later write may.
    # The wait also outlasts a lease.
    time.sleep(1)
    at = load.acked()
    time.sleep(3.5)
    require(load.acked() == at, f"{load.acked() - at} writes were acknowledged without a majority")
    load.alive()
    say("SIGCONT replica-3")
    c.qbd("resume", "replica-3")
    load.wait_progress(300)
    report = load.finish()
    require(report["longest_ms"] > 3000, "the requests that waited complete")
    require(report["lost"] == 0, f"requests failed instead of waiting: {report}")
    c.qbd("resume", "replica-1")
    c.wait_up_to_date()
    verify(uri, t.path("model"))


main(scenario)
