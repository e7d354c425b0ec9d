#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The disks of a coded volume fill: beside a slow disk, with all disks, and with one away."""
import errno
import os
import signal
import time

import nbd
from coded import CODE, USED_MIB, CodedCluster
from qbdtest import BLOCK, MIB, QBD, main, require, say, wait_until

DISK_MIB = 192
SIZE_MIB = 2 * DISK_MIB  # It does not fit.
# A disk has about 167 MiB beside its reserve, and an import must leave it less than 85 % full.
IMAGE_MIB = SIZE_MIB * 7 // 10 - USED_MIB


def import_beside_a_slow_disk(t, c):
    """Temporary fragments of all that the slow disk has missed would not fit."""
    with open(t.path("image"), "wb") as f:
        f.write(os.urandom(MIB) * IMAGE_MIB)
    slow = c.local.pid("replica-3")
    command = t.popen([QBD, "volume", "import", t.path("image"), "big", CODE, "--dir", c.local.dir])
    while command.poll() is None:
        for number in signal.SIGSTOP, signal.SIGCONT:
            os.kill(slow, number)
            time.sleep(0.02)
    require(command.returncode == 0, "the import has failed")
    t.compare(c.uri("big"), "image")


def fill(client, data, mibs):
    """Returns the first MiB that has not fitted, or None."""
    for mib in mibs:
        try:
            client.pwrite(data, mib * MIB)
        except nbd.Error as e:
            require(e.errnum == errno.ENOSPC, f"a write has failed with {e}")
            return mib
    return None


def scenario(t):
    c = CodedCluster(t, "64M", "--capacity", f"{DISK_MIB}M")
    c.start_work()
    import_beside_a_slow_disk(t, c)
    c.finish_work()

    say("the disks fill, and a file system deletes a file")
    c.qbd("volume", "resize", "big", f"{SIZE_MIB}M")
    client, data = c.connect("big"), os.urandom(MIB)
    first = os.path.getsize(t.path("image")) // MIB
    end = fill(client, data, range(first, SIZE_MIB))
    require(end, "the disks have taken more than their capacity")
    client.pwrite(data[:BLOCK], 0)
    client.pwrite(data[:BLOCK], SIZE_MIB * MIB - BLOCK)
    client.trim(64 * MIB, 0)
    wait_until("new data fits", lambda: not fill(client, data, [end]), 60, 0.3)

    say("overwrites fill two disks while the third is away, until a new disk replaces it")
    c.kill("replica-2")
    full = fill(client, data, range(64, first))
    require(full, "the temporary fragments have taken no space")
    c.require_contents("big", data * (full - 64), 64 * MIB)
    c.local.qbd("wipe", "replica-2")
    c.restart("replica-2")
    c.qbd("rebuild", "--lost", "replica-2", "--quiet", timeout=600)
    wait_until("no fragment is temporary", lambda: not c.show("big")["temporary_bytes"], 60, 0.5)
    require(not fill(client, data, range(full, first)), "overwrites still fail")
    c.kill("replica-1")
    c.require_contents("big", data * (end + 1 - 64), 64 * MIB)
    c.writer.compare()


main(scenario)
