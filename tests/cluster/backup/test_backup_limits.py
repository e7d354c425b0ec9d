#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The largest honest manifest and oversized ones stay within the stated memory. A restore of
scattered blocks reserves their map too."""
import hashlib
import json
import os
import shutil
import subprocess

from backups import SMALL, Opened, connect
from hosts import refused
from qbdtest import BLOCK, MIB, QBD, main, require, run, say

MEMORY_MAX_MIB = 512
CPU_MAX_S = 10
REGION = 256 * MIB
HUGE = 100 << 40
FILLER_MIB = 150


class Target:
    """A copy of a target with one backup, whose manifest a test replaces."""

    def __init__(self, t, name):
        self.path = t.path(name)
        shutil.copytree(t.path("target"), self.path)
        (file,) = os.listdir(f"{self.path}/backups")
        self.manifest = json.loads(run(["zstd", "-dc", f"{self.path}/backups/{file}"]).stdout)
        self.lineage, _, self.snapshot, _ = file.split(".")
        for folder in "backups", "copies":
            os.remove(f"{self.path}/{folder}/{file}")

    def put(self, text, sequences):
        data = text.encode()
        packed = subprocess.check_output(["zstd", "-1", f"--stream-size={len(data)}"], input=data)
        digest = hashlib.sha256(data).hexdigest()
        for sequence in sequences:
            name = f"{self.lineage}.{sequence:016x}.{self.snapshot}.{digest}"
            with open(f"{self.path}/backups/{name}", "wb") as f:
                f.write(packed)

    def list(self):
        """A small process measures, because a child inherits the peak memory of its parent."""
        measure = (
            "import resource, subprocess, sys; subprocess.run(sys.argv[1:]);"
            "u = resource.getrusage(resource.RUSAGE_CHILDREN); print(u.ru_maxrss >> 10, u.ru_utime)"
        )
        done = run(["/usr/bin/python3", "-c", measure, QBD, "backup", "list", self.path])
        mib, cpu_s = map(float, done.stdout.split()[-2:])
        say(f"{mib:.0f} MiB, {cpu_s:.1f} s")
        require(mib < MEMORY_MAX_MIB and cpu_s < CPU_MAX_S, f"it took {mib} MiB and {cpu_s} s")
        return done.stdout + done.stderr


def reads_a_full_manifest_of_100_tib(t):
    target = Target(t, "huge")
    ((_, first_map),) = target.manifest["regions"]
    regions = [[index, first_map] for index in range(HUGE // REGION)]
    for sequence in range(1, 5):
        changes = {"size_bytes": HUGE, "regions": regions, "sequence": sequence}
        target.put(json.dumps(target.manifest | changes, separators=(",", ":")), [sequence])

    listed = target.list()
    require(listed.count("100TiB") == 4 and "damaged" not in listed, listed)

    with Opened(t, target.path, "db") as opened:
        h = connect(opened.uri)
        h.pwrite(b"new", HUGE - REGION + 1)
        require(h.pread(5, HUGE - REGION) == b"xnewx", "the last region is wrong")


def refuses_oversized_manifests(t):
    arrays = "[" + "[]," * (40 * MIB) + "[]]"
    for i, text in enumerate([arrays, f'{{"unknown":{arrays}}}', f'{{"regions":[{arrays}]}}']):
        target = Target(t, f"hostile{i}")
        target.put(text, range(1, 9))
        listed = target.list()
        require("not a valid manifest" in listed, listed)


def reserves_the_map(t, c):
    """The dense backup has as much data as the scattered one, and covers as many regions."""
    n_blocks, n_regions = 6144, 24
    per_region = n_blocks // n_regions
    for name, stride in ("dense", BLOCK), ("scattered", MIB):
        h = connect(c.create(name, f"{n_regions * REGION}", "--replicas", 1))
        for i in range(n_blocks):
            h.pwrite(b"x" * BLOCK, i // per_region * REGION + i % per_region * stride)
        h.shutdown()
        c.tool("backup", "create", name, t.path("two"))

    small = t.cluster("small")
    small.start(*SMALL, "--capacity", "256M")

    # 36 MiB stay free below the limit of 85 %.
    h = connect(small.create("filler", "256M", "--replicas", 1))
    for i in range(FILLER_MIB):
        h.pwrite(b"x" * MIB, i * MIB)
    h.shutdown()
    restore = ("backup", "restore", t.path("two"))
    refused(small.tool(*restore, "scattered", "a", check=False), "nothing was restored")
    small.tool(*restore, "dense", "b")


def scenario(t):
    c = t.cluster()
    c.start(*SMALL)
    h = connect(c.create("db", "256M", "--replicas", 1))
    h.pwrite(b"x" * BLOCK, 0)
    h.shutdown()
    c.tool("backup", "create", "db", t.path("target"))

    reads_a_full_manifest_of_100_tib(t)
    refuses_oversized_manifests(t)
    reserves_the_map(t, c)


main(scenario)
