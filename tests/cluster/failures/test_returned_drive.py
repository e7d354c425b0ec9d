#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A drive loses its link and returns under another name, on a host without systemd.

The test makes the file system and its line of /etc/fstab itself, because qbd may get a block device
only in a virtual machine. package/drives has the real udev and systemd.
"""
import contextlib
import json
import os
import threading
import time

from hardware import enter_namespaces
from hosts import Host, expect_finding
from power import FileSystem, Power
from qbdtest import eventually, main, require, run, wait_until


def list_in_fstab(t, file_system, uuid):
    with open(t.path("fstab"), "w") as f:
        f.write(f"UUID={uuid} {file_system.path} ext4 noauto,nofail,x-qbd 0 2\n")
    run(["mount", "--bind", t.path("fstab"), "/etc/fstab"])


@contextlib.contextmanager
def blkid_remembers(device, uuid):
    """libblkid trusts a cache entry for two seconds, so a thread keeps renewing the entry."""
    cache, stop = "/run/blkid/blkid.tab", threading.Event()

    def write_entry():
        number = os.stat(device).st_rdev
        attributes = f'DEVNO="{number:#x}" TIME="{time.time():.6f}" UUID="{uuid}" TYPE="ext4"'
        with open(f"{cache}.new", "w") as f:
            f.write(f"<device {attributes}>{device}</device>\n")
        os.replace(f"{cache}.new", cache)

    def renew():
        while not stop.wait(0.1):
            write_entry()

    os.makedirs(os.path.dirname(cache), exist_ok=True)
    write_entry()
    thread = threading.Thread(target=renew)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def dead_drive_is_reported(host, disk):
    def is_reported():
        problems = json.loads(host.qbd("status", "--json", check=False).stdout)["problems"]
        return any(
            p["code"] == "disk_down" and "drive has failed" in p["message"] for p in problems
        )

    wait_until("the status names the drive", is_reported, 120, 1)
    checks = json.loads(host.qbd("doctor", "--json", disk, check=False).stdout)["checks"]
    expect_finding(checks, "disk", "error", "its drive has failed")


def start_replaces_the_mount(t, host, file_system):
    started = host.qbd("cluster", "start")
    require("Unmounted" in started.stdout and "stays down" not in started.stderr, started)
    mounted = run(["findmnt", "-no", "SOURCE", file_system.path]).stdout.split()
    require(mounted == [file_system.drive.device], f"{mounted} are mounted")

    t.compare(host.uri("db"), "image")
    eventually(lambda: host.qbd("status", "--check"), 60)
    require("Unmounted" not in host.qbd("cluster", "start").stdout, "a good mount was replaced")


def scenario(t):
    with contextlib.ExitStack() as stack:
        file_system = FileSystem(stack, Power.create(), "ext4")
        file_system.mount()
        old_name = file_system.drive.device
        uuid = run(["blkid", "-p", "-o", "value", "-s", "UUID", old_name]).stdout.strip()
        list_in_fstab(t, file_system, uuid)

        first, second, host = hosts = [Host(t, name) for name in "abc"]
        for each in hosts:
            stack.callback(each.end)
        first.init()
        second.join(first.token(), second.disk())
        host.join(first.token(), file_system.path)
        first.qbd("volume", "create", "db", "16M")
        t.write_random(first.uri("db"), "image", 1)

        # A new connection cuts off the old device, which stays mounted.
        old_device = file_system.drive.handle
        file_system.drive.connect()
        old_device.close()
        t.write_random(first.uri("db"), "image", 1)

        dead_drive_is_reported(host, file_system.path)
        with blkid_remembers(old_name, uuid):
            start_replaces_the_mount(t, host, file_system)


enter_namespaces()
main(scenario)
