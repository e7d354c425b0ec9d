#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd-replica export` has every acknowledged write after all daemons were killed under load.

The disks have two shards, and their files must not change. tests/unit/replica/test_export.c has the
other layouts' histories and the random damage.
"""
import itertools
import os
import re
import shutil
import subprocess
import tempfile
import zlib
from pathlib import Path

from qbdtest import BLOCK, MIB, QBD, REPLICAS, main, require, run, say, verify, wait_until

REPLICA = os.path.join(os.path.dirname(QBD), "qbd-replica")
LAYOUTS = {"copies": "--replicas=3", "witness": "--replicas=2", "coded": "--erasure=2+1"}
SIZE_MIB = 1025  # It has several parts.
INCOMPLETE = 3


def export(t, name, dirs, status=0, prefix=()):
    image = t.path("image")
    if os.path.exists(image):
        os.remove(image)
    result = run([*prefix, REPLICA, "export", name, image, *dirs], check=False)
    require(result.returncode == status, f"the export of {name} from {dirs} gives {result}")
    require(os.path.exists(image) == (status != 1), f"the image does not fit the status: {result}")
    require(not os.path.exists(image + ".partial"), "an unfinished image is left")
    require(status == 1 or "--sector-size 4096" in result.stderr, f"no sector size: {result}")
    return result


def verify_image(t, name):
    with tempfile.TemporaryDirectory(prefix="qbd-") as folder:  # qemu-nbd needs a short path.
        socket = os.path.join(folder, "s")
        server = t.popen(["qemu-nbd", "-rt", "-e", "8", "-f", "raw", "-k", socket, t.path("image")])
        wait_until("the image is served", lambda: os.path.exists(socket))
        # A check notes which unanswered writes it has found, and other disks may have other ones.
        verify(f"nbd+unix:///?socket={socket}", shutil.copy(t.path(name), t.path("journal")))
        server.kill()
        server.wait()


def fingerprint(folder):
    """Each write changes the ctime. Reading all bytes would take most of the test's time."""

    def of_file(path):
        st = path.stat()
        with open(path, "rb") as f:
            return st.st_ctime_ns, st.st_size, zlib.crc32(f.read(MIB))

    return {p: of_file(p) if p.is_file() else p.stat().st_mtime_ns for p in Path(folder).rglob("*")}


def check_refusals(t, dirs):
    listing = export(t, "unknown", dirs, 1).stderr
    require(re.search(r"^coded \(id \d+, .*\n  @first \(id ", listing, re.M), listing)
    export(t, re.search(r"^coded \(id (\d+)", listing, re.M)[1] + "@first", dirs[:2])
    require(os.path.getsize(t.path("image")) == SIZE_MIB * MIB, "the image has the wrong size")
    require(os.stat(t.path("image")).st_blocks * 512 < MIB, "the image is not sparse")
    result = run([REPLICA, "export", "coded", t.path("image"), *dirs], check=False)
    require(result.returncode == 1 and "exists" in result.stderr, f"it overwrites: {result}")
    require("leave one of them out" in export(t, "coded", dirs[:1] * 2, 1).stderr, "a disk twice")
    small = "--wal-size=64M", "--extent-size=64M", "--capacity=64M"
    foreign = "--cluster=00000000-0000-4000-8000-000000000001", "--name=x", "-d", t.path("foreign")
    run([REPLICA, "format", *small, *foreign])
    result = export(t, "coded", [dirs[0], t.path("foreign")], 1)
    require("different clusters" in result.stderr, f"it mixes clusters: {result}")


def check_damage(t, dirs):
    ranges = export(t, "copies", dirs[:1], INCOMPLETE).stdout
    require(ranges.startswith(f"0 {SIZE_MIB * MIB} unconfirmed: "), f"one disk gives: {ranges}")
    for folder in Path(dirs[0]).glob("extents*"):
        shutil.rmtree(folder)
    for wal in Path(dirs[0]).glob("wal*"):
        os.truncate(wal, BLOCK)
    export(t, "coded", dirs)
    verify_image(t, "coded")
    require(" missing: " in export(t, "coded", dirs[:2], INCOMPLETE).stdout, "nothing is missing")


def scenario(t):
    c = t.cluster()
    c.small("--no-polling", "--threads=2", "--capacity=1G")
    data = os.path.join(c.dir, "data")
    dirs = [os.path.join(data, disk) for disk in REPLICAS]
    for name, layout in LAYOUTS.items():
        c.tool("volume", "create", name, f"{SIZE_MIB}M", layout)
    c.tool("snapshot", "create", "coded@first")
    running = t.popen(
        [REPLICA, "export", "coded", t.path("early"), *dirs], stderr=subprocess.PIPE, text=True
    )
    options = "--depth", 4, "--block-size", "128K", "--size", "8M", "--rate", 200
    loads = [t.load(c.uri_of(name), *options, model=name, drain=False) for name in LAYOUTS]
    for load in loads:
        load.wait_progress(t.random.randrange(50, 300))
    require("stop that daemon" in running.communicate()[1], "it reads a running disk")
    c.kill("all")
    for load in loads:
        load.finish()
    before = fingerprint(data)
    for name, pair in itertools.product(LAYOUTS, itertools.combinations(dirs, 2)):
        export(t, name, pair)
        verify_image(t, name)
    check_refusals(t, dirs)
    if run(["unshare", "-rm", "true"], check=False).returncode == 0:
        say("from a read-only file system")
        script = 'mount -o bind,ro "$0" "$0" && exec "$@"'
        export(t, "coded", dirs, prefix=("unshare", "-rm", "sh", "-c", script, data))
    require(fingerprint(data) == before, "the export has changed the disks")
    check_damage(t, dirs)


main(scenario)
