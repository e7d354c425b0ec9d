#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Four hosts in network namespaces, set up with the documented commands alone.

Under a verifying load on 20 volumes, one host dies for good, the leading manager is killed, a host
changes its address, and a disk is added and another drained. No request may return an error.
"""
import re

import nbd
from hosts import SMALL, enter_network, ip, make_host, make_switch, next_token
from qbdtest import MIB, SCALE, main, require, say, verify, wait_until

VOLUMES = [f"vol{i}" for i in range(20)]
LOAD = ("--size", 2 * MIB, "--connections", 1, "--depth", 2, "--rate", 5)


def set_up(t):
    make_switch()
    hosts = [make_host(t, number) for number in range(1, 5)]
    token = next_token(hosts[0].init())
    for h in hosts[1:]:
        options = ("--no-systemd", "--name", h.name, *SMALL)
        h.qbd("cluster", "join", token, h.disk(), *options)
        token = h.token()
    for name in VOLUMES:
        hosts[3].qbd("volume", "create", name, "16M")
    return hosts


def wait_whole(admin, without):
    def whole():
        volumes = admin.json("volume", "list")
        return len(volumes) == len(VOLUMES) and all(
            v.get("may_fail") == 1 and len(v["disks"]) == 3 and without not in v["disks"]
            for v in volumes
        )

    wait_until(f"all volumes have three replicas without {without}", whole, 120, 0.5)
    say(f"all volumes have three replicas without {without}")


def progress(loads):
    targets = [load.acked() + 3 for load in loads]
    for load, target in zip(loads, targets):
        wait_until("each load writes", lambda: load.alive() and load.acked() >= target, 60)


def scenario(t):
    hosts = set_up(t)
    admin = hosts[3]
    leads = admin.json("status")["leader"]
    leader, victim, mover = sorted(hosts[:3], key=lambda h: f"{h.name}-manager" != leads)
    # Idle clients make every host hold some volumes. The loads use hosts that stay reachable.
    idle, loads = [nbd.NBD() for _ in VOLUMES], []
    for i, name in enumerate(VOLUMES):
        idle[i].connect_uri(hosts[i % 4].uri(name))
        loads.append(t.load((leader, admin)[i % 2].uri(name), *LOAD, model=name))
    progress(loads)
    # A standby that loses its holder disconnects a client whose write is in doubt. That client
    # connects again. All other clients must keep their connections.
    steady = [load for i, load in enumerate(loads) if hosts[i % 4] in (leader, admin)]
    connects = [load.connects() for load in steady]

    admin.qbd("cluster", "set", "heal-after", f"{5 * SCALE:.0f}s")
    say(f"{victim.name} dies")
    ip(f"link set dev {victim.name} down")
    victim.kill()
    began = re.compile(r"volume vol\d+: adding a replica")
    wait_until("healing begins", lambda: began.search(leader.log(leads)), 60)
    say(f"kill -9 {leads}")
    leader.kill(leads)
    wait_whole(admin, f"{victim.name}-disk1")
    progress(loads)
    leader.qbd("cluster", "start")
    admin.qbd("cluster", "set", "heal-after", "15m")
    admin.qbd("host", "remove", victim.name)

    say(f"{mover.name} changes its address")
    ip(f"address del {mover.address}/24 dev eth0", mover.prefix)
    ip("address add 192.0.2.99/24 dev eth0", mover.prefix)
    progress(loads)
    wait_whole(admin, f"{victim.name}-disk1")

    say(f"{mover.name} gets a disk, and its first disk is drained")
    mover.qbd("disk", "add", mover.disk(2), *SMALL)
    admin.qbd("disk", "drain", f"{mover.name}-disk1")
    wait_whole(admin, f"{mover.name}-disk1")
    progress(loads)

    say("the drained disk is removed, and stops before all managers know of that")
    admin.qbd("disk", "remove", f"{mover.name}-disk1")
    mover.qbd("cluster", "start")
    require(not any(mover.pids("*-disk1")), "the removed disk still runs")

    wait_until(
        "all volumes are healthy",
        lambda: admin.json("status")["volumes"]["healthy"] == len(VOLUMES),
        60,
        0.5,
    )
    require([load.connects() for load in steady] == connects, "a client lost its connection")
    say(f"the longest request took {max(load.finish()['longest_ms'] for load in loads):.0f} ms")
    for name in VOLUMES:
        verify(f"nbd://192.0.2.99/{name}", t.path(name))


enter_network()
main(scenario)
