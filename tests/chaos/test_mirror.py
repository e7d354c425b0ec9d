#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Two sites with three hosts each go through random faults, drills, switches and disasters.

Every drill and every promotion must show one instant of the primary, and not an older one than the
lag or an earlier drill has promised. See docs/internals/testing.md#the-chaos-test.
"""
import argparse
import collections
import contextlib
import itertools
import json
import os
import random
import re
import signal
import sys
import time

sys.path.insert(1, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib/cluster"))
import nbd
import qbdtest
from clients import Client, Connection, read_export
from faults import FAULTS, Fault, Partition
from hosts import ip, make_switch
from lab import VOLUME_BYTES, Lab, ended, enter_sandbox, note
from qbdtest import BLOCK, Failure, require, run
from sites import catch_up

VOLUMES = "db", "wal"
LIST = ",".join(VOLUMES)
N_BLOCKS = VOLUME_BYTES // BLOCK
PATIENCE_S = 300
serials = itertools.count(1)
checks = collections.Counter()


class Site(Lab):
    def __init__(self, t, name, numbers):
        super().__init__(t, 4 * VOLUME_BYTES, 0, numbers)
        self.name, self.other = name, None

    def json(self, *args):
        while (result := self.desk.qbd(*args, "--json", check=False)).returncode:
            time.sleep(1)
        return json.loads(result.stdout)

    def mirror(self):
        return self.json("mirror", "list")[0]

    def status(self):
        return self.desk.qbd("status", check=False)


class CutFromOtherSite(Partition):
    def peers(self):
        return self.lab.other.hosts


class KillRuns(Fault):
    """Ends the child processes of the site's managers at random moments."""

    def begin(self):
        self.lasts = True
        self.lab.spawn(self.kill)

    def kill(self):
        while self.lasts:
            time.sleep(random.uniform(0, 2))
            for manager in filter(None, (p for h in self.lab.hosts for p in h.pids("*-manager"))):
                run(["pkill", "-KILL", "--parent", str(manager)], check=False)

    def end(self):
        self.lasts = False


class Abandoned(Exception):
    pass


class Volume(Client):
    def run(self):
        """The Application sends the requests."""

    def handle(self, error):
        if self.stopping:
            raise Abandoned
        super().handle(error)


class Application:
    """It has one write in flight for both volumes, so each write depends on all earlier ones."""

    def __init__(self, site, image):
        self.volumes = [Volume(site, name, f"{options.seed} {site.round}") for name in VOLUMES]
        self.image = image  # The first version of each block of both volumes.
        self.writes = []  # Each is a range of the image, and its new version.
        self.acked = self.mirrored = 0  # Both are numbers of writes.
        self.stopping = False
        self.thread = site.spawn(self.run)

    def write(self, rng):
        index, n = rng.randrange(len(VOLUMES)), rng.choice(Client.request_blocks)
        volume, first = self.volumes[index], rng.randrange(N_BLOCKS - n + 1)
        version = 0 if rng.random() < Client.zeroed_fraction else next(serials)
        start = index * N_BLOCKS + first
        self.writes.append((range(start, start + n), version))
        if version:
            data = b"".join(volume.contents(first + i, version) for i in range(n))
            volume.request(Connection.write, first * BLOCK, data)
        else:
            volume.request(Connection.zero, first * BLOCK, n * BLOCK)
        self.acked += 1

    def run(self):
        with contextlib.suppress(Abandoned):
            while not self.stopping:
                self.write(self.volumes[0].random)
                time.sleep(0.01)
        for volume in self.volumes:
            if volume.connection and not volume.stopping:
                with contextlib.suppress(nbd.Error):
                    volume.connection.nbd.shutdown()
            volume.connection = None

    def stop(self, abandons):
        self.stopping = True
        for volume in self.volumes:
            volume.stopping = abandons
        self.thread.join()

    def check(self, what, site, pattern, least):
        """Returns the image of the exports, which must show an instant after `least` writes."""
        found = []
        for v in self.volumes:
            found += v.decode(what, 0, read_export(site, pattern.format(v.volume)))
        wrong = {i for i, version in enumerate(self.image) if found[i] != version}
        for n, (blocks, version) in enumerate([*self.writes, ((), 0)]):
            # Any of the blocks of the write in flight may have arrived.
            if n >= least and all(i in blocks and found[i] == version for i in wrong):
                note(f"{what} at {site.name} has {n} of {self.acked} writes")
                self.mirrored = n
                checks[what] += 1
                return found
            wrong.difference_update(blocks)
            wrong.update(i for i in blocks if found[i] != version)
        raise Failure(f"{what} at {site.name} shows no instant after {least} writes")


class Pair:
    def __init__(self, t):
        self.sites = a, b = Site(t, "a", (1, 2, 3)), Site(t, "b", (4, 5, 6))
        a.other, b.other, b.errors = b, a, a.errors
        self.primary, self.secondary = a, b
        self.application, self.faults = None, []

    def finish(self, function, *args):
        thread = self.primary.spawn(function, *args)
        self.primary.wait(f"{function.__name__} ends", lambda: not thread.is_alive(), PATIENCE_S)

    def set_up(self):
        for site in self.sites:
            site.set_up()
        self.primary.desk.insist("volume", "create", "db", "1025M", unless="already")
        self.primary.desk.insist(
            "volume", "create", "wal", VOLUME_BYTES, "--replicas", 2, unless="already"
        )
        for site in self.sites:
            token = site.other.desk.insist(
                "cluster", "token", "--role", "site", "--name", site.name
            )
            site.desk.insist("site", "add", site.other.name, token)
            direction = "--to" if site is self.primary else "--from"
            site.desk.insist("mirror", "add", LIST, direction, site.other.name, "--every", "5s")
        self.application = Application(self.primary, [0] * N_BLOCKS * len(VOLUMES))

    def begin_faults(self, rng):
        def play(fault, delay_s, length_s):
            time.sleep(delay_s)
            note(f"BEGIN {fault}")
            fault.lab.faults.append(fault)
            fault.begin()
            time.sleep(length_s)
            note(f"END {fault}")
            fault.end()
            fault.lab.faults.remove(fault)

        kinds = [kind for kind in FAULTS if not kind.destroys] + [CutFromOtherSite, KillRuns]
        for site in self.sites:
            site.desk, *others = rng.sample(site.hosts, len(site.hosts))
            for host in others[: rng.choice((1, 1, 2))]:
                (kind,) = rng.choices(kinds, [kind.weight for kind in kinds])
                times_s = rng.uniform(0, 10), rng.uniform(3, 20)
                self.faults.append((site, site.spawn(play, kind(site, host, rng), *times_s)))

    def await_faults(self, *sites):
        for site, thread in self.faults:
            if site in sites:
                thread.join()

    def drill(self):
        """A command that fails may leave clones, so each attempt uses new names."""
        while True:
            pattern = f"drill{next(serials)}-{{}}"
            clones = ",".join(map(pattern.format, VOLUMES))
            if self.secondary.desk.command("volume", "clone", LIST, clones).returncode == 0:
                break
            time.sleep(2)
        self.application.check("a drill", self.secondary, pattern, self.application.mirrored)

    def promote(self, what, least, *flags):
        self.secondary.desk.insist("mirror", "promote", LIST, *flags)

        # The application may have lost its lock here by force.
        for name in VOLUMES:
            self.secondary.desk.insist("volume", "allow", name, "app")

        image = self.application.check(what, self.secondary, "{}", least)
        self.primary, self.secondary = self.secondary, self.primary
        self.application = Application(self.primary, image)

    def switch(self):
        self.application.stop(abandons=False)

        # The writer's lock stays if a fault has prevented a clean disconnect.
        while (result := self.primary.desk.command("mirror", "demote", LIST)).returncode:
            time.sleep(2)
            if advice := re.search(r"`qbd (detach \w+ --force)`", result.stderr):
                self.primary.desk.command(*advice[1].split())
        self.promote("a planned switch", self.application.acked)

    def take_over(self, what, bring_back):
        old, site = self.application, self.primary
        self.promote(what, old.mirrored, "--force", "--yes")
        old.stop(abandons=True)
        bring_back(site)
        site.desk.insist("mirror", "demote", LIST, "--force", unless="is the secondary")
        self.await_faults(*self.sites)
        catch_up(site)
        kept = site.mirror()["diverged_snapshots"]
        # A write of zeroes may change nothing, and the last write may be counted as in flight.
        has_lost = any(version for _, version in old.writes[old.mirrored + 1 : old.acked])
        require(kept or not has_lost, "no snapshot keeps the writes that were not mirrored")
        for name in kept:
            old.check("a diverged snapshot", site, f"{{}}@{name}", old.acked)
            site.desk.insist("snapshot", "delete", f"{LIST}@{name}", "--yes")

    def lose_site(self):
        def start(site):
            for thread in [site.spawn(host.insist, "cluster", "start") for host in site.hosts]:
                thread.join()

        self.await_faults(self.primary)  # The end of a fault could start a host.
        for host in self.primary.hosts:
            host.crash()
        self.take_over("a promotion after the loss of a site", start)

    def lose_link(self):
        def change_routes(site, verb="delete"):
            for host, peer in itertools.product(site.hosts, site.other.hosts):
                ip(f"route {verb} blackhole {peer.address}", host.network)

        change_routes(self.primary, "add")
        self.take_over("a promotion beside a running primary", change_routes)

    def heal(self):
        self.await_faults(*self.sites)
        for site in self.sites:
            while drills := {v["name"] for v in site.json("volume", "list")} - set(VOLUMES):
                if site.desk.command("volume", "delete", drills.pop(), "--now", "--yes").returncode:
                    time.sleep(2)
        for site in self.sites:
            while site.status().returncode:
                time.sleep(1)
        acked = self.application.acked
        catch_up(self.secondary)
        self.application.mirrored = acked

    def play_round(self, number):
        rng = random.Random(f"{options.seed} {number}")
        event = (self.drill, self.lose_site, self.switch, self.lose_link)[number % 4]
        note(f"ROUND {number}: {event.__name__}")
        self.primary.round = self.secondary.round = number
        self.begin_faults(rng)
        for step in self.drill, event:
            self.primary.sleep(rng.uniform(0, 10))
            self.finish(step)
        self.finish(self.heal)


def scenario(t):
    make_switch()
    pair = Pair(t)
    signal.signal(signal.SIGTERM, lambda *_: pair.primary.errors.append(Failure("terminated")))
    t.show_logs = lambda: print(*(s.status().stdout for s in pair.sites), t.path("host*-logs"))
    try:
        pair.finish(pair.set_up)
        pair.finish(pair.heal)
        until = time.monotonic() + 60 * options.minutes
        while time.monotonic() < until:
            pair.play_round(pair.primary.round + 1)
        note(f"{pair.primary.round} rounds; checked: {dict(checks)}")
    finally:
        ended.set()


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--seed", type=int, default=qbdtest.SEED, help="default: a new one")
parser.add_argument("--minutes", type=float, default=30, help="begin rounds for this long")
options = parser.parse_args()
enter_sandbox(options.seed)
qbdtest.main(scenario)
