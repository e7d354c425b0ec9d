#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume is recovered from one disk, which then fails, and again from a disk that was given up.

The second recovery cannot know of the first. It must still win when the first disk returns,
although that disk has the longer log.
"""
import time

from qbdtest import main, wait_until


def recover_from(c, disk):
    c.kill("all")
    c.restart(disk)
    c.tool("recover", "--from", disk, "--all", "--i-accept-data-loss")


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M")
    c.wait_up_to_date(3)
    c.kill("replica-2")
    t.write_random(uri, "given-up", 8)
    recover_from(c, "replica-1")
    time.sleep(1)  # The clock orders recoveries in whole seconds.
    recover_from(c, "replica-2")
    c.restart("nbdserver-1")
    t.write_random(uri, "data", 1)
    c.kill("nbdserver-1")
    c.start()
    wait_until("the volume has grown", lambda: len(c.status()["disks"]) == 3, 90, 0.2)
    c.wait_up_to_date(3)
    t.compare(uri, "data")


main(scenario)
