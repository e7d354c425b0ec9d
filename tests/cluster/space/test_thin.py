#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A thin volume takes little more space than its data, and a trim returns that space to the host.

160 MiB of random 4 KiB writes to a new volume of 256 GiB may grow each data directory by 800 MiB.
After a trim of the whole volume, at most 256 MiB of that growth may remain.
"""
import os
import time

import nbd
from qbdtest import MIB, REPLICAS, SEED, fio, main, require, run, say, wait_until

SIZE = 256 << 30
WRITTEN_MIB = 160
GROWTH_MIB = 800
LEFT_MIB = 256


def allocated_mib(c, name):
    top = os.path.join(c.dir, "data", name)
    files = (os.path.join(folder, f) for folder, _, names in os.walk(top) for f in names)
    return sum(os.stat(f).st_blocks for f in files if not f.endswith(".tmp")) * 512 // MIB


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", SIZE)
    before = [allocated_mib(c, name) for name in REPLICAS]

    def growth():
        return [allocated_mib(c, name) - mib for name, mib in zip(REPLICAS, before)]

    options = ["--rw=randwrite", "--bs=4k", "--iodepth=32", f"--io_size={WRITTEN_MIB}M"]
    run(fio(uri, "thin", *options, "--norandommap", f"--randseed={SEED}"), timeout=300)
    c.wait_written_back()
    grown = growth()
    say(f"{WRITTEN_MIB} MiB of writes have grown the disks from {before} MiB by {grown} MiB")
    require(max(grown) <= GROWTH_MIB, f"a disk has grown by more than {GROWTH_MIB} MiB")
    require(min(grown) > LEFT_MIB, "the disks have grown too little to show what a trim returns")

    h = nbd.NBD()
    h.connect_uri(uri)
    for at in range(0, SIZE, 1 << 30):
        h.trim(1 << 30, at)
    h.shutdown()
    trimmed = time.monotonic()
    wait_until(f"at most {LEFT_MIB} MiB are left", lambda: max(growth()) <= LEFT_MIB, 60, 0.5)
    say(f"{time.monotonic() - trimmed:.0f} s after the trim, {growth()} MiB are left")


main(scenario)
