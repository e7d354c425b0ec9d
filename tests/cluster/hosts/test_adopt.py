#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The only replica of a volume survives a reinstallation, a move to another host, the removal of
its disk, and the loss of every host. An old copy of the disk is not used."""
import os
import signal

from hosts import Api, Host, refused
from qbdtest import main, require, run, wait_until


def codes(host):
    return {p["code"] for p in host.json("status")["problems"]}


def intact(t, host):
    uri = host.uri("single")
    wait_until("it serves", lambda: not run(["nbdinfo", "--size", uri], check=False).returncode, 60)
    t.compare(uri, "image")


def wipe(t, host):
    """Returns a host that has the old credentials."""
    old = Host(t, f"old-{host.name}")
    host.end()
    os.rename(host.dir, old.dir)
    return old


def reinstall(t, a, b, early):
    token, ports = a.token("--name", "b"), [b.node(n)["address"] for n in ("frontend", "disk1")]
    refused(Host(t, "x").join(token, "--name", "b", check=False), "still runs")
    old = wipe(t, b)
    for wrong in early, a.token():
        refused(b.join(wrong, b.disk(), check=False), "with --name if this host was reinstalled")
    refused(b.join(a.token("--role", "client", "--name", "b"), check=False), "is a storage host")
    if os.geteuid() == 0:
        run(["chown", "-R", "54321", b.disk()])
    require("runs a manager" in b.join(token).stdout, "the host has lost its role")
    Api(a, old).expect(403, "GET", "/v1/book")
    refused(b.qbd("disk", "add", b.disk(), check=False), "run qbd disk adopt")
    refused(b.qbd("disk", "adopt", b.disk(2), check=False), "holds no disk")
    for _ in range(2):
        b.qbd("disk", "adopt", b.disk())
    require(os.stat(f"{b.disk()}/extents/00000").st_uid == os.geteuid(), "the owner is wrong")
    require([b.node(n)["address"] for n in ("frontend", "disk1")] == ports, "other ports")
    intact(t, b)
    wait_until("the cluster is healthy", lambda: not codes(a), 60, 0.2)


def refused_as_removed(host, directory):
    result = host.qbd("disk", "add", directory, check=False)
    refused(result, "was removed from the cluster")
    require("again" not in result.stderr, f"a repetition cannot succeed: {result.stderr}")


def add_after_removal(a, b):
    """`qbd disk add` runs before the daemons of its host have learned of the removal."""
    b.qbd("disk", "add", b.disk(3), b.disk(4))
    for name in "b-disk2", "b-disk3":
        a.qbd("disk", "drain", name)

    a.qbd("disk", "remove", "b-disk2")
    refused_as_removed(b, b.disk(3))
    require("stays out" in b.join(a.token(), b.disk(), b.disk(3)).stdout, "the join is silent")
    require("b-disk2" not in [d["name"] for d in a.json("disk", "list")], "the disk is back")

    b.end()
    a.qbd("disk", "remove", "b-disk3", "--force", "--yes")
    refused_as_removed(b, b.disk(4))
    b.qbd("cluster", "start")


def stop_disk(host):
    host.kill("b-disk1")
    wait_until("the disk has ended", lambda: not any(host.pids("b-disk1")))


def scenario(t):
    a, b = Host(t, "a"), Host(t, "b")
    a.init()
    a.qbd("cluster", "set", "rebalance", "off")
    a.qbd("volume", "create", "single", "16M", "--replicas", 1)
    early = a.token("--name", "b")
    b.join(a.token(), b.disk())
    a.qbd("volume", "move", "single", "--from", "a-disk1", "--to", "b-disk1")
    t.write_random(a.uri("single"), "image", 2)
    reinstall(t, a, b, early)
    add_after_removal(a, b)

    refused(a.qbd("disk", "adopt", b.disk(), check=False), "is running at")
    b.kill("b-disk1", signal.SIGSTOP)
    refused(a.qbd("disk", "adopt", b.disk(), check=False), "seems to be running")
    stop_disk(b)
    run(["cp", "-a", "--sparse=always", b.disk(), b.disk(2)])
    require("shares its file system" in a.qbd("disk", "adopt", b.disk()).stdout, "no warning")
    t.write_random(a.uri("single"), "image", 2)

    stop_disk(a)
    b.qbd("disk", "adopt", b.disk(2), check=False)
    wait_until("the old copy is noticed", lambda: "went_back" in codes(a), 60, 0.2)
    stop_disk(b)
    for disk in a.json("disk", "list"):
        if disk["name"] == "b-disk1":
            a.qbd("disk", "remove", disk["id"], "--force", "--yes")
    require("qbd recover" in a.qbd("disk", "adopt", b.disk()).stdout, "no next step")
    # On a busy machine, the disk may miss the short timeout of the command's survey.
    recover = "recover", "--from", "b-disk1", "--all", "--i-accept-data-loss"
    wait_until("the recovery", lambda: a.qbd(*recover, check=False).returncode == 0, 60)
    intact(t, a)

    b.end()
    wipe(t, a)
    refused(a.init(check=False), "recover-manager")
    options = "--no-systemd", "--name", "a", "--address", a.address, "--yes"
    a.qbd("cluster", "recover-manager", a.disk(), b.disk(), *options)
    intact(t, a)
    wait_until("the cluster is healthy", lambda: not codes(a), 60, 0.2)


main(scenario)
