#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The cluster looks after its disks while a client writes.

It frees a deleted volume's space on a disk that was away, respects maintenance, heals after
heal-after, and drains a disk. The leading manager is killed in between.
"""
import time

from qbdtest import MIB, main, require, say, verify, wait_until


def disk(c, name):
    return next(d for d in c.json("disk", "list") if d["name"] == name)


def users(c, name):
    return [v["name"] for v in c.json("volume", "list") if name in v["disks"]]


def all_healthy(c):
    return all(v["health"] == "healthy" for v in c.json("volume", "list"))


def delete_while_away(t, c):
    t.write_random(c.create("doomed", "32M"), "doomed", 32)
    away = c.status("doomed")["disks"][0]
    wait_until("the disk has the data", lambda: disk(c, away)["used_bytes"] >= 32 * MIB, pause=0.1)
    c.kill(away)
    c.tool("volume", "delete", "doomed", "--now", "--yes")
    say("the name is free at once, and the tombstone survives the manager")
    t.write_random(c.create("doomed", "1M"), "successor", 1)
    c.kill("manager-1")
    c.restart("manager-1")
    c.restart(away)
    wait_until(
        "the space comes back",
        lambda: all(
            d["state"] == "up" and d["used_bytes"] < 8 * MIB for d in c.json("disk", "list")
        ),
        60,
        0.2,
    )
    require(c.json("orphan", "list") == [], "the deleted volume has left an orphan")
    t.compare(c.uri_of("doomed"), "successor")


def maintain_then_heal(c):
    victim = c.status()["disks"][0]
    host = disk(c, victim)["host"]
    wait_until("all volumes are healthy", lambda: all_healthy(c), pause=0.1)
    before = users(c, victim)
    c.tool("host", "maintenance", host, "on", "--yes")
    c.kill(victim)
    c.set("heal-after", "2s")
    wait_until("heal-after ends", lambda: f"disk {victim} has not answered" in c.log("manager-1"))
    time.sleep(1)  # A wrong move needs time to show itself.
    require(users(c, victim) == before, "replicas have left a host under maintenance")
    other = disk(c, next(d for d in c.status()["disks"] if d != victim))["host"]
    require(c.tool("host", "ok-to-stop", other, check=False).returncode == 1, f"{other} may stop")

    c.tool("host", "maintenance", host, "off")
    wait_until("the cluster heals", lambda: not users(c, victim) and all_healthy(c), 60, 0.2)
    c.set("heal-after", "15m")
    say("the disk returns, and loses the replicas that were replaced")
    c.restart(victim)
    wait_until(
        "the disk is empty",
        lambda: (d := disk(c, victim))["state"] == "up" and d["used_bytes"] < MIB,
        60,
        0.2,
    )


def drain(c):
    name = c.status()["disks"][0]
    refused = c.tool("disk", "remove", name, check=False)
    require(refused.returncode == 1 and "drain" in refused.stderr, refused.stderr)
    c.tool("disk", "drain", name)
    require(not users(c, name), f"{name} still has replicas")
    c.create("later", "1M")
    require(not users(c, name), "a drained disk has taken a new volume")
    c.tool("disk", "remove", name)
    require(name not in [d["name"] for d in c.json("disk", "list")], f"{name} is still listed")


def scenario(t):
    c = t.cluster()
    uri = c.small("--replicas", 4)
    delete_while_away(t, c)
    closed = [f"closed-{i}" for i in range(4)]
    for name in closed:
        t.write_random(c.create(name, "2M"), name, 2)
    load = t.load(uri, "--rate", 200, "--size", 8 * MIB)
    load.wait_progress(100)
    maintain_then_heal(c)
    drain(c)
    load.wait_progress(50)
    require(load.connects() == 2, "the client had to reconnect")
    load.finish()
    verify(uri, t.path("model"))
    for name in closed:
        t.compare(c.uri_of(name), name)
    wait_until("all volumes are healthy", lambda: all_healthy(c), pause=0.1)


main(scenario)
