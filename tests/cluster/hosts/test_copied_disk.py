#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A disk whose files are copies votes only when it is proven current, or an operator says so."""
import os
import shutil
import subprocess

from hosts import Host
from qbdtest import main, require, run, say, wait_until


def codes(host):
    return {p["code"] for p in host.json("status")["problems"]}


def copy(source, target):
    run(["cp", "-a", "--sparse=always", f"{source}/.", target])


def move(host):
    copy(host.disk(), host.disk(2))
    shutil.rmtree(host.disk())
    os.rename(host.disk(2), host.disk())


def start(*hosts):
    """A host that boots waits for the others."""
    commands = [subprocess.Popen(host.argv("cluster", "start")) for host in hosts]
    require(not any(command.wait() for command in commands), "a host does not start")


def serves(host, limit_s):
    argv = ["timeout", str(limit_s), "nbdinfo", "--size", host.uri("db")]
    return run(argv, check=False).returncode == 0


def expect_healthy(t, host):
    wait_until("the cluster is healthy", lambda: not codes(host), 60, 0.2)
    t.compare(host.uri("db"), "image")


def expect_waiting(host):
    wanted = {"disk_copied", "no_majority"}
    wait_until("the status says that the disk waits", lambda: wanted <= codes(host), 30, 0.2)
    require(not serves(host, 7), "a copy has voted without proof")


def the_whole_cluster_moves(t, a, b, c):
    for host in a, b, c:
        host.end()
    for host in a, b, c:
        move(host)
    start(a, b, c)
    expect_healthy(t, a)


# Advice: disk_copied
def a_move_while_a_disk_is_lost(t, a, b, c):
    b.end()
    a.end()
    move(a)
    start(a)
    expect_waiting(c)
    status = a.qbd("status", "--json").stdout
    require("waits for b-disk1" in status, "the voter is not named")
    require("owner, mode or label" in status, "a possible cause is not named")

    a.qbd("disk", "adopt", "--trust-copy", a.disk())
    a.end()
    start(a)
    wait_until("the volume serves", lambda: serves(c, 5), 30)
    start(b)
    expect_healthy(t, c)
    require("WENT BACK" not in a.log("a-disk1"), "a current copy has failed a check")


def an_old_backup_overwrites_the_files(t, a, b, c):
    c.end()
    a.end()
    copy(a.disk(), t.path("backup"))
    start(a)
    wait_until("the volume serves", lambda: serves(b, 5), 30)
    t.write_random(b.uri("db"), "image", 2)

    a.end()
    b.end()
    copy(t.path("backup"), a.disk())
    start(a, c)
    expect_waiting(c)
    start(b)
    expect_healthy(t, c)


def scenario(t):
    a, b, c = (Host(t, name) for name in "abc")
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    a.qbd("volume", "create", "db", "16M")
    t.write_random(a.uri("db"), "image", 2)
    expect_healthy(t, a)

    for case in (
        the_whole_cluster_moves,
        a_move_while_a_disk_is_lost,
        an_old_backup_overwrites_the_files,
    ):
        say(case.__name__.replace("_", " "))
        case(t, a, b, c)


main(scenario)
