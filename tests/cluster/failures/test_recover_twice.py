#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume is recovered from one disk, which then fails, and again from a disk that was given up.

The second recovery cannot know of the first. It must still win when the first disk returns,
although that disk has the longer log. The volume then switches to the writes of that disk, and
back.
"""
import time

from qbdtest import main, require, wait_until


def recover_from(c, disk):
    c.kill("all")
    c.restart(disk)
    c.tool("recover", "--from", disk, "--all", "--i-accept-data-loss")


def switch(c):
    c.kill("nbdserver-1")
    command = "recover", "--volume", "vol0", "--given-up", "--i-accept-data-loss"
    wait_until("the lease ends", lambda: c.tool(*command, check=False).returncode == 0, 60, 0.3)
    c.restart("nbdserver-1")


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
    c.await_given_up("replica-1", "replica-3")
    require("--given-up" in c.advice("log_diverged"), "the status does not report the writes")
    t.compare(uri, "data")
    summary = "acknowledged writes may be missing"
    wait_until(f"the status says: {summary}", lambda: summary in c.tool("status").stdout, 60, 0.3)
    switch(c)
    c.await_given_up("replica-2")
    t.compare(uri, "given-up")
    switch(c)
    c.discard_given_up("replica-1", "replica-3")
    wait_until("the volume has grown", lambda: len(c.status()["disks"]) == 3, 90, 0.2)
    c.wait_up_to_date(3)
    t.compare(uri, "data")


main(scenario)
