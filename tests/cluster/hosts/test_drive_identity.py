#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Another kernel does not make a disk a copy, but another drive does.

The test puts the files that a kernel would show over the sysfs directory of a loop device. It also
gives the disk the records that version 0.5 stores, which have the CRC of one text about the drive.
"""
import contextlib
import mmap
import os
import shutil
import struct
import sys
import uuid
from pathlib import Path

from qbdtest import BLOCK, MIB, SKIPPED, main, require, run, say, wait_until
from wire import crc32c

WWID, OTHER_WWID = b"naa.5002538e40a1b2c3", b"naa.5002538e40ffffff"
SERIAL, OTHER_SERIAL = b"S3Z9 NB0K1", b"S3Z9 NB0K2"
CRC, AFTER_CRC, WAL_ID, IS_UNPROVEN = 8, 12, 3088, 3096  # Offsets in a struct starts_page.


class Disk:
    """One of three disks. Another one is down, so a mark as a copy stays."""

    def __init__(self, t, name, *mkfs):
        self.directory = t.mount(name, 2048 * MIB, *mkfs)
        self.device = run(["findmnt", "-no", "SOURCE", self.directory]).stdout.strip()
        self.cluster = t.cluster(f"{name}/cluster")

    def start(self):
        self.uri = self.cluster.small()
        self.cluster.wait_up_to_date()
        self.cluster.kill("replica-3")
        self.first_id = self.read(WAL_ID)

    @contextlib.contextmanager
    def lists_of_starts(self):
        """Yields the metadata of the first shard, and the offsets of both copies of its list."""
        path = min(Path(self.cluster.dir, "data", "replica-1").glob("meta*"))
        with open(path, "r+b") as f, mmap.mmap(f.fileno(), 0) as meta:
            first = meta.find(b"QBDSTART", os.lseek(f.fileno(), 0, os.SEEK_END) - 2 * BLOCK)
            require(first >= 0, f"{path} has no list of starts")
            yield meta, (first, first + BLOCK)

    def read(self, field):
        with self.lists_of_starts() as (meta, offsets):
            return struct.unpack_from("<Q", meta, offsets[0] + field)[0]

    def is_copy(self, first_text, recorded_text):
        """Restarts the disk with the record of another text than that of its first start."""
        self.cluster.kill("replica-1")
        wal_id = self.first_id ^ crc32c(first_text) ^ crc32c(recorded_text)
        with self.lists_of_starts() as (meta, offsets):
            for at in offsets:
                struct.pack_into("<QQ", meta, at + WAL_ID, wal_id, 0)
                struct.pack_into("<I", meta, at + CRC, crc32c(meta[at + AFTER_CRC : at + BLOCK]))
            meta.flush()
            n_starts = self.read(AFTER_CRC)

        self.cluster.restart("replica-1")
        wait_until("the disk has recorded its start", lambda: self.read(AFTER_CRC) != n_starts)
        return self.read(IS_UNPROVEN) == 1


def old_kernel(wwid, serial):
    """The page has a header, and a drive pads its serial number."""
    padded = b"  " + serial.replace(b" ", b"   ") + b" \0\0"
    files = {"device/vpd_pg80": struct.pack(">BBH", 0, 0x80, len(padded)) + padded}
    return files | ({"device/wwid": wwid + b"\n"} if wwid else {})


def new_kernel(wwid, serial):
    return old_kernel(wwid, serial) | {"device/serial": serial.replace(b" ", b"   ") + b"\n"}


# The files of the drive, the text in the record, and whether the disk is a copy.
DRIVES = [
    (new_kernel(WWID, OTHER_SERIAL), SERIAL, True),
    (new_kernel(OTHER_WWID, SERIAL), WWID, True),
    (new_kernel(WWID, SERIAL), b"", True),
    ({}, WWID, True),
    ({"device/serial": SERIAL}, b"", True),
    ({"device/serial": SERIAL}, SERIAL, False),
    ({"serial": SERIAL}, SERIAL, False),
    (new_kernel(None, SERIAL), b"", False),
    (old_kernel(None, SERIAL), SERIAL, False),
    (old_kernel(WWID, SERIAL), SERIAL, False),
    (new_kernel(WWID, SERIAL), SERIAL, False),
    (new_kernel(WWID, SERIAL), WWID, False),
]


def show(sysfs, files):
    for path in sysfs.rglob("*"):
        if path.is_file():
            path.unlink()
    for name, contents in files.items():
        (sysfs / name).write_bytes(contents)


def on_a_drive(t):
    disk, sysfs = Disk(t, "ext4"), Path(t.path("sysfs"))
    (sysfs / "device").mkdir(parents=True)
    show(sysfs, new_kernel(WWID, SERIAL))
    run(["mount", "--bind", sysfs, Path("/sys/class/block", Path(disk.device).name).resolve()])
    disk.start()

    for files, recorded, is_copy in DRIVES:
        show(sysfs, files)
        found = disk.is_copy(WWID, recorded)
        require(found == is_copy, f"with {files} and a record of {recorded}, is_copy is {found}")

    t.write_random(disk.uri, "image", 1)
    t.compare(disk.uri, "image")
    disk.cluster.end()


def on_btrfs(t):
    identity = uuid.uuid4()
    disk = Disk(t, "btrfs", f"mkfs.btrfs -q -U {identity}")
    disk.start()

    def f_fsid(subvolume, device=0):
        words = struct.unpack(">4I", identity.bytes)
        return struct.pack("=II", words[0] ^ words[2], words[1] ^ words[3] ^ subvolume ^ device)

    top, device = 5, os.stat(disk.device).st_rdev
    reported = struct.pack("=Q", os.statvfs(disk.directory).f_fsid)
    require(reported in (f_fsid(top), f_fsid(top, device)), "this kernel has a new kind of f_fsid")

    require(disk.is_copy(f_fsid(top), f_fsid(256)), "another subvolume is no copy")
    require(not disk.is_copy(f_fsid(top), f_fsid(top, device)), "another kernel makes a copy")
    require(disk.read(WAL_ID) == disk.first_id, "the record still depends on the device's number")


def scenario(t):
    on_a_drive(t)
    if shutil.which("mkfs.btrfs") and "btrfs" in Path("/proc/filesystems").read_text():
        on_btrfs(t)
    else:
        say("SKIP btrfs: it needs mkfs.btrfs and the kernel's module")


if sys.argv[-1] != "--in-namespace":
    if run(["unshare", "--mount", "true"], check=False).returncode:
        print("SKIP: this test needs a mount namespace")
        sys.exit(SKIPPED)
    os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv, "--in-namespace"])
main(scenario)
