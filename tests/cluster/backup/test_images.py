#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Images enter and leave a closed cluster unchanged. A bad image leaves no volume behind."""
import glob
import os
import signal

from gpt_image import make_image
from hosts import Host, refused
from qbdtest import MIB, SCALE, main, require, say, wait_until
from transfers import IMPORT, shell


def bad_images(a):
    shell(a, "head -c 2M disk.qcow2 >short.qcow2; head -c 8M disk.raw >short.raw")
    shell(a, "tail -c 1M disk.qcow2 >headless.qcow2; gzip <short.raw >disk.gz")
    shell(a, "qemu-img create -f qcow2 -b disk.raw -F raw overlay.qcow2")
    shell(a, "qemu-img create -f qcow2 -o data_file=secret split.qcow2 1M")
    shell(a, "qemu-img create -f vmdk -o subformat=monolithicFlat flat.vmdk 1M")
    shell(a, "qemu-img create -f qcow base.qcow 1M")
    shell(a, "qemu-img create -f qcow2 -b base.qcow -F qcow on-qcow.qcow2")
    shell(a, "cp disk.qcow2 misnamed.raw")
    for source, text in (
        ("misnamed.raw", "has the format qcow2"),
        ("short.qcow2", "damaged or incomplete"),
        ("headless.qcow2", "no qcow2 image"),
        ("short.raw", "incomplete"),
        ("- <short.raw", "incomplete"),
        ("- <disk.qcow2", "has the format qcow2"),
        ("- </dev/null", "empty"),
        ("disk.gz", "gzip"),
        ("overlay.qcow2", "backing file"),
        ("on-qcow.qcow2 --follow-backing", "which qemu-img cannot check"),
        ("split.qcow2", "data file"),
        ("flat.vmdk", "--follow-backing"),
        ("flat.vmdk", "refers to another file"),  # The sandbox keeps qemu-img from opening it.
        ("missing", "No such file"),
    ):
        result = shell(a, f"{IMPORT} {source} bad", check=False)
        say(result.stderr.strip())
        refused(result, text)
    require(not a.json("volume", "list") + a.json("volume", "list", "--trash"), "a volume is left")


def interruptions(t, a):
    os.mkfifo(t.path("pipe"))
    for number, n_left in (signal.SIGTERM, 0), (signal.SIGKILL, 1):
        command = t.popen(a.argv("volume", "import", t.path("pipe"), "vm", "--replicas", 1))
        with open(t.path("pipe"), "wb") as pipe:
            pipe.write(b"x" * 40 * MIB)
            wait_until("the draft exists", lambda: a.json("volume", "list"))
            command.send_signal(number)
            require(command.wait(60 * SCALE) != 0, "an interrupted import has succeeded")
        names = [v["name"] for v in a.json("volume", "list")]
        require(len(names) == n_left and "vm" not in names, names)


def round_trips(t, a):
    say(shell(a, f"{IMPORT} disk.qcow2 vm").stdout)
    (volume,) = a.json("volume", "list")
    require((volume["size_bytes"], volume["sector_size_bytes"]) == (64 * MIB, 512), volume)
    for name in "out.raw", "out.qcow2", "out.vmdk":
        shell(a, f"qbd volume export vm {name}; qemu-img compare -F {name[4:]} disk.raw {name}")
        require(os.stat(t.path(name)).st_blocks * 512 < 16 * MIB, f"{name} is not sparse")
    for i, source in enumerate(("out.vmdk", "overlay.qcow2 --follow-backing", "<(cat disk.raw)")):
        shell(a, f"{IMPORT} {source} v{i}; qbd volume export v{i} - | cmp - disk.raw")
    refused(shell(a, f"{IMPORT} disk.raw vm", check=False), "exists")
    refused(shell(a, "qbd volume export vm out.raw", check=False), "exists")
    refused(shell(a, "qbd volume export vm /dev/null", check=False), "is a device")
    refused(shell(a, "qbd volume export vm - | true", check=False), "Broken pipe")
    require(not a.json("snapshot", "list") + glob.glob(t.path("*.partial-*")), "something is left")


def partial_files(t, a):
    """An export removes the directory of a killed export, but not that of a paused one."""
    shell(a, "qbd snapshot create vm@s; qbd volume set vm bandwidth-limit 1M")
    command = t.popen(a.argv("volume", "export", "vm@s", t.path("slow.raw")))
    (file,) = wait_until("the export writes", lambda: glob.glob(t.path("*.partial-*/slow.raw")))
    command.send_signal(signal.SIGSTOP)
    shell(a, "qbd volume export v0 beside.raw")
    require(os.path.exists(file), "the file of a running export was removed")
    command.kill()
    command.wait()
    shell(a, "qbd volume export v0 after.raw")
    require(not glob.glob(t.path("*.partial-*")), "the directory of a killed export is left")


def raw_exports(t, a):
    """A raw export needs no qemu, leaves no data in the page cache, and cleans up after errors."""
    shell(a, f"head -c 40M /dev/urandom >dense; {IMPORT} dense dense --format raw")
    shell(a, "PATH=/nowhere $(command -v qbd) volume export dense dense.raw")
    if shell(a, "stat --file-system --format %T .").stdout.strip() != "tmpfs":
        cached = int(shell(a, "fincore --bytes --noheadings --output RES dense.raw").stdout)
        require(cached < 4 * MIB, f"the page cache has {cached} bytes of the image")
    shell(a, "cmp dense dense.raw; rm dense dense.raw")

    refused(shell(a, "ulimit -f 1024; qbd volume export dense x.raw", check=False), "too large")
    require(not glob.glob(t.path("x.raw*")), "a part of an image is left")


def long_stream(a):
    """The draft must grow, and the data does not end with a whole block."""
    shell(a, "echo a >long; truncate -s 1100M long; echo z >>long")
    shell(a, f"{IMPORT} - long --format raw <long")
    shell(a, "qbd snapshot create long@s; qbd volume export long@s copy")
    shell(a, "qemu-img compare long copy")


def scenario(t):
    a = Host(t, "a")
    a.init(clients="")
    make_image(t)
    bad_images(a)
    interruptions(t, a)
    round_trips(t, a)
    partial_files(t, a)
    raw_exports(t, a)
    long_stream(a)


main(scenario)
