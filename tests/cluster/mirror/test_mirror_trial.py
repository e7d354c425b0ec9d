#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Two local clusters follow the trial of docs/guide/mirror.md, and switch in both directions."""
import os

from guide import guide
from qbdtest import QBD, main, run


def scenario(t):
    a, b = t.cluster("a"), t.cluster("b")
    path = f"{os.path.dirname(QBD)}:{os.environ['PATH']}"
    (recipe,) = guide("mirror", "Try it on one machine")
    run(["bash", "-ec", recipe], 300, cwd=t.path(""), env=os.environ | {"PATH": path})
    for primary, secondary in (a, b), (b, a):
        t.write_random(primary.uri_of("db"), "image", 1)
        primary.tool("mirror", "demote", "db")
        secondary.tool("mirror", "promote", "db")
        t.compare(secondary.uri_of("db"), "image")


main(scenario)
