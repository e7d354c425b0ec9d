#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The daemons poll by default, and they sleep again when the load has ended."""
from qbdtest import is_asleep, main, wait_until


def scenario(t):
    c = t.cluster()
    c.small()
    c.tool("bench", "--workload", "mixed", "--overwrite", "--depth", 1, "--ops", 1000)
    for name in c.names():
        if not name.startswith("manager"):  # A manager is not on the data path.
            wait_until(f"{name} logs that polling is on", lambda: "polling on" in c.log(name))
        pid = c.pid(name)
        wait_until(f"{name} sleeps", lambda: is_asleep(name, pid))


main(scenario)
