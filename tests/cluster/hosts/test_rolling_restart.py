#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd host restart` on three hosts at once replaces all daemons, and no client gets an error.

Two clients verify their data meanwhile, and connect again when their front end restarts. The
restarts also wait for a host that is down, and for a restart that has failed.
"""
import json
import os
import re
import shutil
import subprocess

from hosts import SMALL, Host, refused
from qbdtest import BIN, SCALE, main, require, run, say, wait_until
from upgrades import finish_load, start_load
from wire import LEVEL

NEXT_LEVEL = LEVEL + 1


class Restart:
    """The command in the background. All of them append to one file, which shows their order."""

    def __init__(self, t, host, *args):
        self.host, self.path = host, t.path("restarts")
        with open(self.path, "a") as out:
            argv = host.argv("host", "restart", *args)
            self.process = t.popen(argv, stdout=out, stderr=subprocess.STDOUT)

    def lines(self):
        with open(self.path) as f:
            return f.read().splitlines()

    def wait_for(self, words):
        line = f"waiting: {self.host.name} must not stop{words}"
        wait_until(line, lambda: any(x.startswith(line) for x in self.lines()), 60, 0.1)

    def finish(self):
        require(self.process.wait(180 * SCALE) == 0, f"{self.host.name} fails: {self.lines()}")


def under_maintenance(host):
    return [h["name"] for h in host.json("host", "list") if h["maintenance"]]


def all_pids(hosts):
    return {pid for host in hosts for pid in host.pids()}


def a_failed_restart_keeps_its_turn(t, a, b):
    """The programs are copied without the front end's, as a build that does not work."""
    qbd = b.argv()[0]
    for name in "qbd", "qbd-manager":
        shutil.copy(os.path.join(os.path.dirname(qbd), name), t.path(name))
    r = run([t.path("qbd"), "host", "restart", "--yes", "--root", b.dir], check=False)
    # The load may be connected.
    r.stderr = re.sub(r"(?m)^warning: (volume|a remote client) .*\n", "", r.stderr)
    refused(r, "b stays under maintenance")
    require(under_maintenance(a) == ["b"], "b is not under maintenance")
    refused(a.qbd("host", "ok-to-stop", "a", check=False), "while b is restarting")
    a.qbd("host", "maintenance", "b", "off")
    require(not under_maintenance(a), "b is still under maintenance")


def restart_all(t, hosts):
    """Starts while c is down. Only its own restart brings it back, and lets the others begin."""
    a, b, c = hosts
    b.qbd("cluster", "start")
    c.qbd("cluster", "stop")
    before = all_pids(hosts)
    restarts = [Restart(t, a, "--yes"), Restart(t, b, "--yes")]
    for restart in restarts:
        restart.wait_for(": 2 volumes")
    require(all_pids(hosts) == before, "a daemon was restarted while c was down")
    restarts.append(Restart(t, c, "--yes"))
    for restart in restarts:
        restart.finish()
    lines = restarts[0].lines()
    say("\n".join(lines))
    order = [x.split()[1][0] for x in lines if x.startswith("restarting ") and "-" in x]
    require(order == sorted(order, key=order.index) and len(order) == 9, f"the order is {order}")
    events = [e["code"] for e in a.json("events") if e["code"].startswith("restart_")]
    require(events[-6:] == ["restart_began", "restart_ended"] * 3, f"the events are {events}")
    after = all_pids(hosts)
    require(len(after) == 12 and not after & before, f"before: {before}, after: {after}")


def a_single_replica_needs_force(t, hosts):
    hosts[0].qbd("volume", "create", "single", "16M", "--replicas", 1)
    (disk,) = hosts[0].json("volume", "show", "single")["disks"]
    host = next(h for h in hosts if disk.startswith(h.name))
    refused(host.qbd("host", "ok-to-stop", host.name, check=False), "restart --force")
    Restart(t, host, "--force").finish()


def a_dead_drive_is_skipped(a, c):
    """The added disk stays down for the rest of the test, so it must not block the upgrade."""
    a.qbd("cluster", "set", "rebalance", "off")
    c.qbd("disk", "add", c.disk(2), *SMALL)
    # The running replica does not notice this, so the disk works until its restart.
    config = json.loads(c.read("nodes/c-disk2/node.json")) | {"data": f"{c.disk(2)}-dead"}
    with open(f"{c.dir}/nodes/c-disk2/node.json", "w") as f:
        json.dump(config, f)
    for _ in "the replica stops", "it is still blamed on the restart":
        refused(c.qbd("host", "restart", "--force", check=False), "if its drive has died")
        require(under_maintenance(a) == ["c"], "c has lost its turn")
    a.qbd("host", "maintenance", "c", "off")
    before = all_pids([c])
    r = c.qbd("host", "restart", "--force")
    require("the disk c-disk2 stays down" in r.stderr, r)
    require(len(all_pids([c]) - before) == 4 and not under_maintenance(a), r)
    r = c.qbd("cluster", "start")
    require("the disk c-disk2 stays down" in r.stderr, r)

    # A replica that fails on a working drive is still an error.
    c.kill("c-disk1")
    wait_until("the replica has ended", lambda: not any(c.pids("c-disk1")))
    environment = os.environ | {"QBD_REPLICA_OPTIONS": "--no-such-option"}
    require(c.qbd("cluster", "start", env=environment, check=False).returncode == 1, "no error")
    c.qbd("cluster", "start")


def an_old_build_stops_nothing_at_a_higher_level(hosts):
    """c is away when the level rises, so its own files do not have the level."""
    a, _, c = hosts
    for host in hosts:
        run([f"{BIN}/next-level/qbd", *host.argv("host", "restart", "--force")[1:]], timeout=180)
    c.qbd("cluster", "stop")
    raised = f"level {NEXT_LEVEL}"
    wait_until("the level rises", lambda: raised in a.qbd("cluster", "upgrade", check=False).stdout)
    for host in hosts[:2]:
        path = f"nodes/{host.name}-manager/book.json"
        wait_until(path, lambda: json.loads(host.read(path))["settings"]["level"] == NEXT_LEVEL)
    before = all_pids(hosts)
    for host in a, c:
        for command in (
            ["host", "restart", "--force"],
            ["cluster", "start"],
            ["disk", "add", host.disk(3)],
            ["disk", "grow", f"{host.name}-disk1", "--force"],
        ):
            refused(host.qbd(*command, check=False), f"at format level {NEXT_LEVEL}")
            require(all_pids(hosts) == before, f"{command} has started or stopped a daemon")
        require(not os.path.exists(host.disk(3)), f"{host.name} has formatted a disk")
    require(not under_maintenance(a), "a refused restart has taken the turn")


def an_old_build_completes_its_join_after_an_upgrade(t, a):
    d = Host(t, "d")
    join = d.argv("cluster", "join", *d.options(), a.token(), d.disk())
    refused(run(join, check=False), f"at format level {NEXT_LEVEL}")
    require(not os.path.exists(d.disk()), "the old build has formatted a disk")
    run([f"{BIN}/next-level/qbd", *join[1:]], timeout=180)


def scenario(t):
    hosts = a, b, c = [Host(t, name) for name in "abc"]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    loads = {}
    for host, volume in (a, "one"), (b, "two"):
        a.qbd("volume", "create", volume, "64M")
        loads[volume] = start_load(t, host.uri(volume), volume)
    a.wait_healthy()
    a_failed_restart_keeps_its_turn(t, a, b)
    for load in loads.values():
        load.alive()
    restart_all(t, hosts)
    require(not under_maintenance(a), "a host is still under maintenance")
    for volume, load in loads.items():
        finish_load(load, c.uri(volume))
    a_single_replica_needs_force(t, hosts)
    a_dead_drive_is_skipped(a, c)
    an_old_build_stops_nothing_at_a_higher_level(hosts)
    an_old_build_completes_its_join_after_an_upgrade(t, a)


main(scenario)
