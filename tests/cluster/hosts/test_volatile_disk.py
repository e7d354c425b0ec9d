#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A new disk that cannot keep data is refused. An existing one serves, and the status names it."""
import os

from hosts import SMALL, Host, refused
from qbdtest import MIB, main, require, run, wait_until

ALLOWED = os.environ | {"QBD_ALLOW_VOLATILE": "1"}


def codes(host, kind):
    return {entry["code"] for entry in host.json("status")[kind]}


def mount_tmpfs(t):
    os.mkdir(t.path("memory"))
    run(["mount", "-t", "tmpfs", "-o", "size=64M", "none", t.path("memory")])
    t.mounts.append(t.path("memory"))
    return t.path("memory")


def restart(host):
    host.end()
    host.qbd("cluster", "start")


# Advice: disk_volatile
def an_existing_disk_becomes_volatile(host):
    restart(host)
    wait_until("the problem", lambda: "disk_volatile" in codes(host, "problems"), 30, 0.2)
    host.qbd("disk", "adopt", "--allow-volatile", host.disk())
    restart(host)
    wait_until("the problem has ended", lambda: not codes(host, "problems"), 30, 0.2)
    require("volatile_disks" in codes(host, "notes"), "the status has no note")


def scenario(t):
    del os.environ["QBD_ALLOW_VOLATILE"]
    a, b = Host(t, "a"), Host(t, "b")
    unsafe = t.mount("unsafe", 1024 * MIB)
    for host in a, b:
        os.mkdir(f"{unsafe}/{host.name}")
        os.symlink(f"{unsafe}/{host.name}", host.disk())

    # Only the variable can admit a disk if the test's own directory is volatile.
    is_durable = a.init(check=False).returncode == 0
    if not is_durable:
        a.init(env=ALLOWED)
    require(("volatile_disks" in codes(a, "notes")) != is_durable, "the note is wrong")

    run(["mount", "-o", "remount,nobarrier", unsafe])
    refused(b.init(check=False), "nobarrier")
    refused(b.join(a.token(), b.disk(), check=False), "--allow-volatile")
    refused(a.qbd("disk", "add", f"{mount_tmpfs(t)}/new/disk", check=False), "in memory")
    require(not os.listdir(b.disk()), "a refused command has written to the disk")

    if is_durable:
        an_existing_disk_becomes_volatile(a)

    a.qbd("disk", "add", *SMALL, f"{unsafe}/second", "--allow-volatile")
    a.qbd("disk", "add", *SMALL, f"{unsafe}/third", env=ALLOWED)
    restart(a)
    wait_until("the cluster is healthy", lambda: not codes(a, "problems"), 30, 0.2)
    require("power cut: 3" in a.qbd("status", "--json").stdout, "the note lacks a disk")


main(scenario)
