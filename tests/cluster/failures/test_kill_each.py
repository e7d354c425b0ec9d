#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Every acknowledged write survives SIGKILL of each daemon in turn, and then of all together.

The daemons are killed during a write load and restarted at once. The death of a replica or
of the manager must not cause a lost connection or an error for the client.
"""
from qbdtest import REPLICAS, main, require, say, verify


def scenario(t):
    c = t.cluster()
    uri = c.small("--wal-size", "128M")
    load = t.load(uri, "--depth", 8, "--rate", 250, "--block-size", "256K", "--size", "32M")
    load.wait_progress(200)
    for name in (*REPLICAS, "manager-1"):
        before = load.connects()
        c.kill(name)
        load.wait_progress(200)
        c.restart(name)
        c.wait_up_to_date()
        load.wait_progress(100)
        require(load.connects() == before, f"the death of {name} cost the client a connection")
    c.kill("nbdserver-1")
    c.restart("nbdserver-1")
    load.wait_progress(200)
    c.kill("all")
    require(c.start() == uri, "the URI changed over a restart")
    load.wait_progress(200)
    report = load.finish()
    say(
        f"{report['writes']} writes, {report['reads']} reads checked, {report['lost']} requests "
        f"lost with their connections, longest wait {report['longest_ms']:.0f} ms"
    )
    verify(uri, t.path("model"))
    c.kill("all")
    c.start()
    verify(uri, t.path("model"))
    c.qbd("stop")
    c.start()
    verify(uri, t.path("model"))


main(scenario)
