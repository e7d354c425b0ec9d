# SPDX-License-Identifier: Apache-2.0
"""Builds a disk from which a BIOS boots Linux, without root and without mounting anything.

The first partition has SYSLINUX, the kernel and an initramfs. The second is the root file system.
"""
import os
import shutil
import struct

from qbdtest import MIB, run
from vm import EXT4_MODULES, KERNEL_PARAMETERS, Initramfs

MBR = "/usr/lib/syslinux/mbr/mbr.bin"
SECTOR = 512
BOOT_OFFSET, ROOT_OFFSET, END = 1 * MIB, 32 * MIB, 512 * MIB

INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for m in /modules/*; do insmod $m; done
until [ -e /dev/vda2 ]; do usleep 100000; done
mount -t ext4 -o errors=panic /dev/vda2 /root
mount --move /dev /root/dev
exec switch_root /root /bin/busybox sh /init
"""


def write_initramfs(path, kernel):
    archive = Initramfs()
    for directory in ("dev", "root"):
        archive.directory(directory)
    archive.text("init", INIT)
    archive.file("bin/busybox", shutil.which("busybox"))
    names = ["virtio_pci", "virtio_blk", "virtio_console", *EXT4_MODULES]
    for i, module in enumerate(kernel.with_dependencies(names)):
        archive.file(f"modules/{i:02}.ko", module)
    archive.write(path)


def write_partition_table(path):
    with open(MBR, "rb") as f:
        sector = f.read().ljust(446, b"\0")
    for active, kind, start, end in (0x80, 6, BOOT_OFFSET, ROOT_OFFSET), (
        0,
        0x83,
        ROOT_OFFSET,
        END,
    ):
        sector += struct.pack("<B3xB3xII", active, kind, start // SECTOR, (end - start) // SECTOR)
    with open(path, "wb") as f:
        f.write(sector.ljust(510, b"\0") + b"\x55\xaa")
        f.truncate(END)


def write_boot_partition(t, path, kernel):
    write_initramfs(t.path("initrd"), kernel)
    with open(t.path("syslinux.cfg"), "w") as f:
        # The kernel's check of the timer can fail when the emulator is short of CPU time.
        f.write(f"DEFAULT linux initrd=initrd {KERNEL_PARAMETERS}\n")
    fat, sectors = ["-i", f"{path}@@{BOOT_OFFSET}"], (ROOT_OFFSET - BOOT_OFFSET) // SECTOR
    run(["mformat", *fat, *f"-T {sectors} -h 64 -s 32 -H {BOOT_OFFSET // SECTOR} ::".split()])
    run(["mcopy", *fat, f"{kernel.cache}/root/boot/vmlinuz-{kernel.version}", "::linux"])
    run(["mcopy", *fat, t.path("initrd"), t.path("syslinux.cfg"), "::"])
    run(["syslinux", "--install", "--offset", str(BOOT_OFFSET), path])


def write_root_partition(t, path, script):
    root = t.path("root")
    for directory in ("bin", "dev", "proc", "tmp"):
        os.makedirs(f"{root}/{directory}")
    shutil.copy(shutil.which("busybox"), f"{root}/bin")
    shutil.copy(script, f"{root}/init")
    size = f"{(END - ROOT_OFFSET) // MIB}M"
    run(["mkfs.ext4", "-q", "-F", "-d", root, "-E", f"offset={ROOT_OFFSET},nodiscard", path, size])


def build(t, path, kernel, script):
    """Writes a qcow2 image whose first process is the shell script `script`."""
    raw = t.path("image.raw")
    write_partition_table(raw)
    write_boot_partition(t, raw, kernel)
    write_root_partition(t, raw, script)
    run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, path])
