#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Hosts of a commit of the file `baseline` store and serve this build's large entries.

    test_large_writes_baseline.py COMMIT

Only host a has this build. Its front end makes large entries only at a high rate, so the test is
skipped on a machine that is too slow for that.
"""
import re
import sys
import time

import nbd
from qbdtest import BIN, SKIPPED, main, run, say
from upgrades import InstalledHost, build_baseline

VOLUMES = {"small": ["64M"], "wide": ["3G"], "coded": ["64M", "--erasure", "2+1"]}
STREAM_MIB, PASSES = 32, 8


def qemu_io(uri, *commands):
    run(["qemu-io", "-f", "raw", *(f"-c{command}" for command in commands), uri])


def count_entries(host, volume):
    pattern = rf'^qbd_frontend_volume_entries_total{{.*volume="{volume}".*}} (\d+)'
    return sum(int(n) for n in re.findall(pattern, host.qbd("metrics").stdout, re.MULTILINE))


def stream(host, volume, pattern):
    qemu_io(host.uri(volume), *[f"write -P {pattern} 0 {STREAM_MIB}M"] * PASSES)


def write_large_entries(host, volume, pattern):
    """Streams until the writes of a MiB have fewer than two entries on average."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        before = count_entries(host, volume)
        stream(host, volume, pattern)
        n_entries = count_entries(host, volume) - before
        say(f"{volume}: {STREAM_MIB * PASSES} MiB in {n_entries} entries")
        if 0 < n_entries < 2 * STREAM_MIB * PASSES:
            return

    print("SKIP: this machine does not write fast enough for large entries")
    sys.exit(SKIPPED)


def check(hosts, volume, pattern):
    for host in hosts:
        qemu_io(host.uri(volume), f"read -P {pattern} 0 {STREAM_MIB}M")


def scenario(t):
    old = build_baseline(t, sys.argv[1]) / "build/release/bin"
    hosts = a, b, c = [InstalledHost(t, name).install(old) for name in "abc"]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    a.change_to(BIN)

    for volume, options in VOLUMES.items():
        a.qbd("volume", "create", volume, *options)

        # This connection keeps the volume open on a, so that its counter of entries lasts.
        holder = nbd.NBD()
        holder.connect_uri(a.uri(volume))
        write_large_entries(a, volume, 1)
        check(hosts, volume, 1)
        holder.shutdown()

    # The old replicas read the large entries back from their logs, and so does an old one on a.
    for host in b, a:
        host.change_to(old)
    for volume in VOLUMES:
        check([c], volume, 1)

    # An old front end writes to a replica of this build.
    b.change_to(BIN)
    for volume in VOLUMES:
        stream(c, volume, 2)
        check(hosts, volume, 2)

    a.wait_healthy()
    a.qbd("scrub", "--now", timeout=180)


main(scenario)
