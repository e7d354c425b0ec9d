#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""tools/demo, the first command of the README, passes."""
import os
import subprocess

from qbdtest import BIN, main, require

DEMO = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../../tools/demo")


def scenario(t):
    log = t.path("failure.log")
    demo = subprocess.Popen([DEMO], env=os.environ | {"QBD_BIN": BIN, "QBD_DEMO_LOG": log})
    try:
        demo.wait()
    finally:
        demo.terminate()  # The demo then stops its cluster.
        demo.wait()
    if os.path.exists(log):
        with open(log, errors="replace") as f:
            print(f.read())
    require(demo.returncode == 0, f"the demo has exited with {demo.returncode}")


main(scenario)
