#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A disk that has reached its capacity grows, and keeps its data after a crash at any step."""
import os
import shutil

from hosts import Host, refused
from qbdtest import QBD, main, require, run, wait_until

CLIENTS = ",".join(["plain:0.0.0.0/0"] + [f"client-with-a-long-name-{i}" for i in range(8)])


def advice(host):
    return [p["advice"] for p in host.json("status")["problems"] if p["code"] == "disk_full"]


def fill(host):
    writes = [f"-cwrite {n}M 4M" for n in range(8, 88, 4)]
    return run(["qemu-io", "-f", "raw", *writes, host.uri("db")], check=False).returncode == 0


def crash(t, a, capacity, undone):
    """Grows the disk, and then undoes the replacement of some files."""
    a.end()
    for name in undone:
        shutil.copy(f"{a.disk()}/{name}", t.path(name))
    run([f"{QBD}-replica", "grow", "--dir", a.disk(), "--capacity", capacity])
    for name in undone:
        if name != "superblock":
            os.rename(f"{a.disk()}/{name}", f"{a.disk()}/{name}.grown")
        os.rename(t.path(name), f"{a.disk()}/{name}")
    a.qbd("cluster", "start")
    require("grown" not in str(os.listdir(a.disk())), "a file was left behind")
    t.compare(a.uri("db"), "image")


# Advice: disk_full
def scenario(t):
    a = Host(t, "a")
    a.init("--capacity", "128M", "--shards", 2)
    a.qbd("volume", "create", "db", "128M", "--replicas", 1, "--clients", CLIENTS)
    t.write_random(a.uri("db"), "image", 4)
    require(not fill(a), "the capacity is no limit")
    wait_until("the advice", lambda: "qbd disk grow a-disk1" in str(advice(a)), 60, 0.2)
    refused(a.qbd("disk", "grow", "a-disk1", check=False), "--force")
    refused(a.qbd("disk", "grow", "a-manager", check=False), "has no disk")
    grow = "disk", "grow", "a-disk1", "--force", "--capacity"
    refused(a.qbd(*grow, "64M", check=False), "between its present")
    a.qbd(*grow, "1G")
    wait_until("writes succeed", lambda: fill(a), 60)
    wait_until("the problem ends", lambda: not advice(a), 60, 0.2)
    crash(t, a, "2G", ["superblock", "meta.0", "meta.1"])
    crash(t, a, "300G", ["meta.1"])
    require("name-7" in str(a.json("volume", "show", "db")), "the client list is lost")
    require("WENT BACK" not in a.log("a-disk1"), "the list of starts is lost")


main(scenario)
