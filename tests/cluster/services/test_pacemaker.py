#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Real Pacemaker moves a writing service between three hosts, and no acknowledged write is lost.

The service is moved, its host crashes, and its host is cut off and returns, five times each. The
test repairs nothing. After each fault, all three hosts must be able to run the service again.
"""
from pathlib import Path

import nbd

from pacemaker import IS_IDLE, replace, steps
from pacemaker_hosts import make_hosts, run_test, wait_until_healthy
from qbdtest import require, say, wait_until

ROUNDS = 5
WRITER = """primitive db-server ocf:test:writer op stop timeout=24h op monitor interval=30s
group db db-volume db-server
END
"""


class Rig:
    def __init__(self, t):
        self.log = Path(t.path("acknowledged"))
        self.log.touch()
        self.hosts = make_hosts(t)

        recipe = steps("Run PostgreSQL")[1]
        volume = recipe[recipe.index("crm configure") : recipe.index("primitive db-mount")]
        self.hosts[0].run(volume + WRITER)
        self.server = self.wait_for_service(self.hosts)

    def writes(self):
        """Returns the host, the block, the text and the time of each acknowledged write."""
        return [line.split() for line in self.log.read_text().split("\n")[:-1]]

    def others(self):
        return [host for host in self.hosts if host is not self.server]

    def wait_for_service(self, hosts):
        """Waits until Pacemaker is idle on exactly these hosts, and one writes. Returns it."""

        def find():
            is_idle = hosts[0].run(IS_IDLE, check=False).stdout
            status = hosts[0].status()
            if is_idle and status.online == {host.name for host in hosts}:
                return next((host for host in hosts if host.name == status.host_of("db")), None)

        server = wait_until("the service runs", find, 60, 1)
        target = len(self.writes()) + 10
        wait_until("the service writes", lambda: len(self.writes()) >= target, 60, 0.2)
        require(self.writes()[-1][0] == server.name, f"{server.name} is not the writer")
        return server

    def wait_for_return(self):
        """If the old host returns during its stop, Pacemaker may start the service there again."""
        self.server = self.wait_for_service(self.hosts)
        for host in self.others():
            require(not host.run("ls /dev/qbd").stdout, f"{host.name} keeps its attachment")

        failures = self.server.status().failures
        require(not any(f["task"] in ("start", "stop") for f in failures), failures)
        wait_until_healthy(self.server)


def move(rig, old):
    """The old host has failed in the step before, so this shows that it is usable again."""
    target = rig.others()[0] if rig.server is old else old
    rig.server.run(replace(steps("Move a service")[0], "host-1", target.name))
    rig.server = rig.wait_for_service(rig.hosts)
    require(rig.server is target, f"the service runs on {rig.server.name}")


def crash(rig, old):
    old.crash()
    rig.wait_for_service(rig.others())
    old.boot()
    rig.wait_for_return()


def cut(rig, old):
    old.cut()
    rig.wait_for_service(rig.others())
    wait_until("it has lost its quorum", lambda: len(old.status().online) == 1, 60, 1)
    old.cut(False)
    rig.wait_for_return()


def verify(rig):
    rig.server.run("crm --wait resource stop db")
    volume = nbd.NBD()
    volume.connect_uri(rig.server.attach_socket("db"))
    for host, block, text, _ in rig.writes():
        found = volume.pread(4096, int(block) * 4096)
        require(found == text.encode() * 256, f"block {block} of {host} is lost")
    say(f"all {len(rig.writes())} acknowledged writes are there")


def scenario(t):
    rig = Rig(t)
    for _ in range(ROUNDS):
        for fault in crash, cut, move:
            if fault is not move:
                old = rig.server
            first = len(rig.writes()) - 1
            fault(rig, old)

            times = [float(write[3]) for write in rig.writes()[first:]]
            pauses = [f"{b - a:.0f} s" for a, b in zip(times, times[1:]) if b - a > 2]
            say(f"{fault.__name__} {old.name}: now on {rig.server.name}, with pauses of {pauses}")
    verify(rig)


run_test(scenario)
