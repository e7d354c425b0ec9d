#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""An import takes each whole disk, and refuses one that is cut, in use or no disk."""
import contextlib
import os
import signal
import struct
import subprocess
import time
from pathlib import Path

from gpt_image import make_image
from hosts import Host, refused
from qbdtest import MIB, SCALE, main, require, run, wait_until
from transfers import IMPORT, refuses, shell

LUKS = "echo -n key | cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000"
# The name in the refusal, the size in MiB, and a command that formats the file `disk`.
CONTENTS = [
    ("partition table", 32, "echo , | sfdisk -q --label gpt disk"),
    ("partition table", 32, r"printf ',4M\n,,E\n,\n' | sfdisk -q --label dos disk"),
    ("ext4", 32, "mkfs.ext4 -q disk"),
    ("ext2", 32, "mkfs.ext2 -q -b 4096 disk"),
    ("xfs", 300, "mkfs.xfs -q disk"),
    ("btrfs", 128, "mkfs.btrfs -q disk"),
    ("vfat", 16, "mkfs.vfat disk"),
    ("vfat", 64, "mkfs.vfat -F 32 disk"),
    ("exfat", 32, "mkfs.exfat disk"),
    ("ntfs", 64, "mkntfs -q -F -f disk"),
    ("f2fs", 64, "mkfs.f2fs -q disk"),
    ("iso9660", 0, "genisoimage -quiet -o disk tree"),
    ("squashfs", 0, "mksquashfs tree disk -noappend -quiet"),
    ("erofs", 0, "mkfs.erofs disk tree"),
    ("swap", 32, "mkswap -q disk"),
    ("crypto_LUKS", 17, f"{LUKS} disk -; truncate -s -4K disk"),
    ("crypto_LUKS", 3, f"{LUKS} --type luks1 disk -; truncate -s -4K disk"),
]
# Suffixes, and the options of qemu-img convert.
FORMATS = [
    ("qcow2", "qcow2"),
    ("qcow2", "qcow2 -c"),
    ("qcow2", "qcow2 -o extended_l2=on"),
    ("qcow2", "qcow2 -o preallocation=metadata"),
    ("vmdk", "vmdk"),
    ("vhdx", "vhdx -o block_size=1M"),
    ("vhd", "vpc -o force_size=on"),
    ("vhd", "vpc -o force_size=on,subformat=fixed"),
    ("vdi", "vdi"),
    ("qed", "qed"),
    ("hds", "parallels"),
]


def accepts(a, source, raw, options=""):
    shell(a, f"{IMPORT} {source} good {options}; qbd volume export good - | cmp - {raw}")
    shell(a, "qbd volume delete good --now --yes")


def cut_contents(a):
    shell(a, "mkdir tree; head -c 5M /dev/urandom >tree/file")
    for name, mib, command in CONTENTS:
        shell(a, f"rm -f disk; truncate -s {mib}M disk; {command}")
        accepts(a, "disk", "disk")
        shell(a, "truncate -s -1M disk")
        refuses(a, f"{IMPORT} disk bad --format raw --sector-size 512", "incomplete", name)
        refuses(a, f"cat disk | {IMPORT} - bad", "incomplete", name)
    accepts(a, "disk", "disk", "--allow-short")


def cut_images(t, a):
    """The disk has no partition table, so only the image's own map can show the cut."""
    with open(t.path("text.raw"), "wb") as f:
        f.seek(MIB)
        f.write(t.random.randbytes(3 * MIB // 2).hex().encode())

    for suffix, options in FORMATS:
        shell(a, f"qemu-img convert -O {options} text.raw i.{suffix}")
        accepts(a, f"i.{suffix}", "text.raw")
        # qemu leaves unused space at the end of a vhdx file.
        shell(a, f"truncate -s -{'3M' if suffix == 'vhdx' else 3000} i.{suffix}")
        refuses(a, f"{IMPORT} i.{suffix} bad", "get it again")
        os.remove(t.path(f"i.{suffix}"))

    for image, part, command in (
        ("a.vmdk", "a-flat.vmdk", "convert -O vmdk -o subformat=monolithicFlat text.raw"),
        ("b.vmdk", "b-s001.vmdk", "convert -O vmdk -o subformat=twoGbMaxExtentSparse text.raw"),
        ("c.qcow2", "c.data", "convert -O qcow2 -o data_file=c.data text.raw"),
    ):
        shell(a, f"qemu-img {command} {image}")
        shell(a, f"qemu-img create -f qcow2 -b {image} -F {image[2:]} top.qcow2")
        accepts(a, "top.qcow2", "text.raw", "--follow-backing")
        shell(a, f"truncate -s -3000 {part}")
        for source in image, "top.qcow2":
            refuses(a, f"{IMPORT} {source} bad --follow-backing", f"{part} is incomplete")

    shell(a, "head -c 32M disk.raw >base; qemu-img create -f qcow2 -b base -F raw top.qcow2 64M")
    refuses(a, f"{IMPORT} top.qcow2 bad --follow-backing", "base is incomplete")
    os.remove(t.path("base"))
    refuses(a, f"{IMPORT} top.qcow2 bad --follow-backing", "backing file", "missing")


def other_makers_of_vpc(t, a):
    """qemu distrusts the size of an unknown maker, and ignores the parent of an image."""

    def change_footers(offset, value):
        with open(t.path("i.vhd"), "r+b") as f:
            footer = bytearray(f.read(512))
            footer[offset : offset + 4], footer[64:68] = value, bytes(4)
            footer[64:68] = struct.pack(">I", ~sum(footer) & 0xFFFFFFFF)
            for place in (0, os.SEEK_SET), (-512, os.SEEK_END):
                f.seek(*place)
                f.write(footer)

    shell(a, "qemu-img convert -O vpc -o force_size=on disk.raw i.vhd")
    change_footers(28, b"vbox")
    change_footers(56, struct.pack(">HBB", 963, 8, 17))
    accepts(a, "i.vhd", "disk.raw")
    change_footers(60, struct.pack(">I", 4))
    refuses(a, f"{IMPORT} i.vhd bad", "parent disk")


def other_types(a):
    for packer in "gzip", "pzstd -c", "lz4", "lzop", "xz -0", "tar -c text.raw":
        shell(a, f"{packer} <text.raw >packed; truncate -s %4096 packed")
        refuses(a, f"{IMPORT} packed bad", "is no disk", "--format raw")
        refuses(a, f"{IMPORT} - bad <packed", "is no disk")
    accepts(a, "packed", "packed", "--format raw")

    shell(a, r"printf 'VMA\0\0\0\0\1' >dump; truncate -s 1M dump unknown.xva")
    refuses(a, f"cat dump | {IMPORT} - bad", "vma extract")
    refuses(a, f"{IMPORT} unknown.xva bad", "named like an archive")

    shell(a, "echo '<!DOCTYPE html><title>Not found</title>' >page.img")
    refuses(a, f"{IMPORT} page.img bad", "HTML")
    shell(a, "head -c 2000000 text.raw >odd.raw; cp disk.raw guest-flat.vmdk")
    refuses(a, f"{IMPORT} odd.raw bad", "no multiple of 512")
    refuses(a, f"cat odd.raw | {IMPORT} - bad", "no multiple of 512")
    refuses(a, f"{IMPORT} guest-flat.vmdk bad", "--format raw")
    refuses(a, f"{IMPORT} disk.qcow2 bad --size 1G", "qbd volume resize")
    refuses(a, f"{IMPORT} rbd:pool/image bad", "rbd export")
    refuses(a, f"{IMPORT} https://example.org/disk.img bad", "download")


def expensive_image(a):
    """The thin vmdk file is honest, but its check takes longer than its space suggests."""
    shell(a, "qemu-img create -f vmdk thin.vmdk 1500G")
    shell(a, f"ulimit -s 131072; {IMPORT} thin.vmdk thin")  # The stacks must not count that much.
    shell(a, "qbd volume delete thin --now --yes")
    shell(
        a, "qemu-img create -f qcow2 -o cluster_size=512 big.qcow2 1M; truncate -s 128G big.qcow2"
    )
    for limit in "", "ulimit -v 524288;":
        began = time.monotonic()
        refuses(a, f"{limit} {IMPORT} big.qcow2 bad", "of memory")
        require(time.monotonic() - began < 10 * SCALE, "the refusal is slow")


@contextlib.contextmanager
def loop_device(path, *options):
    device = run(["losetup", "--find", "--show", *options, path]).stdout.strip()
    try:
        yield device
    finally:
        run(["losetup", "--detach", device])


def write_during_import(t, a, source):
    """The writer takes no lock. The limit makes the import last for some seconds."""
    argv = a.argv("volume", "import", source, "bad", "--replicas", 1, "--bandwidth-limit", "1M")
    command = t.popen(argv, stderr=subprocess.PIPE, text=True)
    wait_until("the draft exists", lambda: a.json("volume", "list"))
    with open(source, "r+b", buffering=0) as f:
        while command.poll() is None:
            os.pwrite(f.fileno(), b"new", 40 * MIB)
            time.sleep(0.1)
    require("written during the import" in command.stderr.read(), "the write went unnoticed")


def sources_in_use(t, a):
    mounted = t.mount("mounted", 32 * MIB)
    device = run(["findmnt", "-no", "SOURCE", mounted]).stdout.strip()
    for source in device, f"- <{device}", "mounted.img":
        refuses(a, f"{IMPORT} {source} bad", "is in use")

    shell(a, "qemu-img create -f qcow2 -b mounted.img -F raw overlay.qcow2")
    refuses(a, f"{IMPORT} overlay.qcow2 bad --follow-backing", "mounted.img is in use")
    with loop_device(t.path("mounted.img"), "--read-only") as second:
        refuses(a, f"{IMPORT} {second} bad", f"in use by {device}")

    shell(a, "cp disk.raw busy.raw")
    guest = t.popen(["qemu-io", "-f", "raw", "-c", "sleep 600000", t.path("busy.raw")])
    lock = f":{os.stat(t.path('busy.raw')).st_ino} 100 101"
    wait_until("qemu has the file", lambda: lock in Path("/proc/locks").read_text())
    refuses(a, f"{IMPORT} busy.raw bad", "qemu has locked it")
    guest.kill()
    guest.wait()

    with open(t.path("busy.raw"), "ab"):
        refuses(a, f"{IMPORT} busy.raw bad", f"(pid {os.getpid()}) has it open for writing")

    write_during_import(t, a, t.path("busy.raw"))
    with loop_device(t.path("busy.raw")) as device:
        accepts(a, device, "busy.raw")
        write_during_import(t, a, device)

    shell(a, "truncate -s 32M pv")
    with loop_device(t.path("pv")) as device:
        run(["pvcreate", "--devices", device, device])
    accepts(a, "pv", "pv")
    shell(a, "truncate -s -1M pv")
    with loop_device(t.path("pv")) as device:
        refuses(a, f"{IMPORT} {device} bad", "incomplete", "LVM2")


def mbr_with_large_sectors(t, a):
    def sector_size_after(partitioned):
        shell(a, "rm -f mbr; truncate -s 64M mbr")
        with loop_device(t.path("mbr"), "--sector-size=4096") as device:
            shell(a, f"echo , | sfdisk -q --no-reread --no-tell-kernel {partitioned or device}")
            shell(a, f"{IMPORT} {device} mbr")
        size = a.json("volume", "show", "mbr")["sector_size_bytes"]
        shell(a, "qbd volume delete mbr --now --yes")
        return size

    require(sector_size_after("mbr") == 512, "the disk of a guest has got large sectors")
    require(sector_size_after(None) == 4096, "the device has lost its large sectors")
    shell(a, "truncate -s 32M mbr")
    refuses(a, f"{IMPORT} mbr bad --sector-size 4096", "incomplete", "sectors of 4096")


def exported_formats(a):
    shell(a, f"{IMPORT} disk.raw vm")
    for name, kind in (
        ("out.vhdx", "vhdx"),
        ("out.VHD", "vpc"),
        ("out.vdi", "vdi"),
        ("out.qed", "qed"),
        ("out.hds", "parallels"),
        ("out.2027-01-01", "raw"),
    ):
        shell(a, f"qbd volume export vm {name}; qemu-img compare -F {kind} disk.raw {name}")
        shell(a, f"mv {name} nameless")
        accepts(a, "nameless", "disk.raw")

    for name in "out.raw.gz", "out.ova", "out.raw --format qcow2", "out.qcow2 --format raw":
        refuses(a, f"qbd volume export vm {name}", "promises")
    refuses(a, "qbd volume export vm nas:out.raw", "address of a server")


def export_to_a_full_disk(t, a):
    small = t.mount("full", 16 * MIB)
    shell(a, f"head -c 40M /dev/urandom | {IMPORT} - dense --format raw")
    refuses(a, f"qbd volume export dense {small}/dense.raw", "No space left")
    require(os.listdir(small) == ["lost+found"], "a part of the image is left")


def export_to_a_device(t, a):
    shell(a, "truncate -s 8M small; truncate -r disk.raw large")
    with loop_device(t.path("small")) as device:
        refuses(a, f"qbd volume export vm - >{device}", "too small")
    with loop_device(t.path("large")) as device:
        holder = os.open(device, os.O_RDONLY | os.O_EXCL)
        refuses(a, f"qbd volume export vm - >{device}", "is in use")
        os.close(holder)
        with open(device, "r+b"):
            refuses(a, f"qbd volume export vm - >{device}", "has it open for writing")
        with loop_device(device):
            refuses(a, f"qbd volume export vm - >{device}", "is in use by /dev/loop")
        refuses(a, "qbd volume export vm /dev/no-such-drive", "has no drive")
        shell(a, f"cmp -n 8M small /dev/zero; cmp -n 8M {device} /dev/zero")
        shell(a, f"timeout 600 qbd volume export vm - >{device}; cmp {device} disk.raw")


def a_fifo_waits_for_its_other_end(a):
    shell(a, "mkfifo fifo")
    for command, notice, other_end in (
        (f"{IMPORT} fifo later", "no program writes to fifo", "cat disk.raw >fifo"),
        ("qbd volume export later fifo", "no program reads from fifo", "cmp fifo disk.raw"),
    ):
        until_notice = f"until grep -qs 'waiting: {notice}' notices; do sleep 0.1; done"
        shell(a, f"rm -f notices; {command} 2>notices & {until_notice}; {other_end}; wait $!")

    for command in f"{IMPORT} fifo bad", "qbd volume export vm fifo":
        result = shell(a, f"timeout --preserve-status -k 60 1 {command}", check=False)
        refused(result, "interrupted", 128 + signal.SIGTERM)
    shell(a, f"(sleep 1; cat disk.raw >fifo) & {IMPORT} fifo late")
    shell(a, "(sleep 1; cat fifo >out) & qbd volume export late fifo; wait; cmp out disk.raw")


def scenario(t):
    a = Host(t, "a")
    a.init(clients="")
    make_image(t)
    sources_in_use(t, a)
    mbr_with_large_sectors(t, a)
    cut_contents(a)
    cut_images(t, a)
    other_makers_of_vpc(t, a)
    other_types(a)
    expensive_image(a)
    require(not a.json("volume", "list"), "a volume is left")
    exported_formats(a)
    export_to_a_device(t, a)
    export_to_a_full_disk(t, a)
    a_fifo_waits_for_its_other_end(a)


main(scenario)
