#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The command that a shrink prints brings the size and the data back, also after a restart."""
import os
import re
from pathlib import Path

from hosts import Host, refused
from qbdtest import MIB, main, require, wait_until

SHRINK = "volume", "resize", "db", "2M", "--shrink"


def snapshots(a):
    return a.json("snapshot", "list", "db")


def flatten_ends_the_undo(a):
    a.qbd("volume", "clone", "db", "copy")
    a.qbd("volume", "resize", "copy", "2M", "--shrink", "--yes")
    refused(a.qbd("volume", "flatten", "copy", check=False), "makes the shrink final")
    require(len(a.json("snapshot", "list", "copy")) == 1, "a refused flatten has ended the undo")
    a.qbd("volume", "flatten", "copy", "--yes")
    require(a.json("snapshot", "list", "copy") == [], "the flatten has kept the snapshot")


def scenario(t):
    a, image, after = Host(t, "a"), Path(t.path("image.raw")), Path(t.path("after.raw"))
    a.init()

    # No check of the contents can tell where random data ends, as in an encrypted volume.
    image.write_bytes(os.urandom(8 * MIB + 4096))
    a.qbd("volume", "import", image, "db", "--format", "raw", "--replicas", 1)
    refused(a.qbd(*SHRINK, check=False), "add --yes")
    require(snapshots(a) == [], "an import or a refused shrink has left a snapshot")

    result = a.qbd(*SHRINK, "--yes")
    undo = re.search(r"\nTo undo .* run: qbd (volume rollback db@\S+)", result.stdout)
    require(undo and "final" not in result.stderr, result)

    a.qbd("cluster", "stop")
    a.qbd("cluster", "start")
    wait_until("the volume is healthy", lambda: a.qbd("status", check=False).returncode == 0)
    a.qbd(*undo[1].split(), "--yes")
    a.qbd("volume", "export", "db", after)
    require(after.read_bytes() == image.read_bytes(), "the undo has not restored the volume")

    flatten_ends_the_undo(a)

    kept = snapshots(a)
    a.qbd("cluster", "set", "keep-trash", "0s")
    refused(a.qbd(*SHRINK, check=False), "makes the shrink final")
    result = a.qbd(*SHRINK, "--yes")
    require("makes the shrink final" in result.stderr and "undo" not in result.stdout, result)
    require(len(snapshots(a)) == len(kept) == 1, "a final shrink has taken a snapshot")


main(scenario)
