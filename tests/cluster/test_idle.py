#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The daemons poll by default, and they sleep again when the load has ended."""
import time

from qbdtest import main, say, wait_until


def usage(pid):
    """Returns the main thread's CPU seconds, its sleeps, and its other context switches."""
    with open(f"/proc/{pid}/schedstat") as f:
        cpu_s = int(f.read().split()[0]) / 1e9
    with open(f"/proc/{pid}/status") as f:
        status = dict(line.split(":", 1) for line in f)
    return cpu_s, int(status["voluntary_ctxt_switches"]), int(status["nonvoluntary_ctxt_switches"])


def is_asleep(name, pid):
    """Observes a daemon for a second.

    On a busy machine, a polling daemon gets little CPU time. The context switches reveal it there,
    because it yields the processor instead of sleeping.
    """
    before = usage(pid)
    time.sleep(1)
    cpu_s, sleeps, others = (now - was for now, was in zip(usage(pid), before))
    say(f"{name}: {cpu_s * 1000:.1f} ms of CPU time, {sleeps} sleeps, {others} other switches")
    return cpu_s < 0.05 and others < sleeps < 200


def scenario(t):
    c = t.cluster()
    c.small()
    c.tool("bench", "--workload", "mixed", "--overwrite", "--depth", 1, "--ops", 1000)
    for name in c.names():
        wait_until(f"{name} logs that polling is on", lambda: "polling on" in c.log(name))
        pid = c.pid(name)
        wait_until(f"{name} sleeps", lambda: is_asleep(name, pid))


main(scenario)
