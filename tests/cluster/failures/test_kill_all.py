#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Every acknowledged write survives when all daemons get SIGKILL during a write load.

`qbd local start` restarts them. The test repeats this QBD_ROUNDS times (default 5; the acceptance
run uses 50).

In every second round the load reconnects to the restarted cluster. In the other rounds it exits
with its requests unanswered.
"""
import os

from qbdtest import main, say, verify

ROUNDS = int(os.environ.get("QBD_ROUNDS", "5"))
LOAD = ("--depth", 12, "--block-size", "256K", "--size", "64M")


def scenario(t):
    c = t.cluster()
    uri = c.small()
    load = None
    for i in range(ROUNDS):
        if load is None:
            load = t.load(uri, *LOAD, "--seed", i + 1, drain=False)
        load.wait_progress(t.random.randrange(50, 1200))
        c.kill("all")
        survives = i % 2 == 0 and i + 1 < ROUNDS
        if not survives:
            load.finish()
            load = None
        c.start()
        if survives:
            load.wait_progress(100)
        else:
            verify(uri, t.path("model"))
        say(f"round {i + 1} of {ROUNDS}")


main(scenario)
