#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A mirror works in both directions between this build and a commit of the file `baseline`.

    test_mirror_baseline.py COMMIT

Each build is the first primary once, so each takes every role in every step. All data is compared
with a model.
"""
import itertools
import sys

from hosts import Host, refused
from qbdtest import BIN, BLOCK, MIB, main, require, say, wait_until
from samples import Model, require_contents, wait_for_round
from upgrades import build_baseline, require_runs_from

serial = itertools.count()


class Site(Host):
    """A cluster of one host, which runs the programs of one build."""

    def __init__(self, t, name, build):
        super().__init__(t, name)
        self.bin = build
        self.init("--fixed-address")
        for pid in self.pids():
            require_runs_from(pid, build)

    def argv(self, *args):
        return [f"{self.bin}/qbd", *super().argv(*args)[1:]]

    def mirror(self):
        (mirror,) = self.json("mirror", "list")
        return mirror

    def stop(self):
        self.kill()
        wait_until(f"site {self.name} has ended", lambda: not any(self.pids()))


class Mirror:
    def __init__(self, primary, secondary):
        self.primary, self.secondary = primary, secondary
        self.models = {}

    def names(self):
        return ",".join(self.models)

    def swap_roles(self):
        self.primary, self.secondary = self.secondary, self.primary
        for volume, model in self.models.items():
            self.models[volume] = Model(self.primary.uri(volume), model)

    def write(self):
        """It overwrites, adds and trims data in each volume."""
        for volume, model in self.models.items():
            n = next(serial)
            model.write(0, MIB, f"{volume} {n}")
            model.write((1 + n % 7) * MIB + BLOCK, 5 * BLOCK, f"{volume} {n}")
            model.zero(n % 16 * 8 * BLOCK, 4 * BLOCK)

    def require_data(self, site, suffix="", models=None):
        for volume, model in (models or self.models).items():
            require_contents(site.uri(volume + suffix), model.digests())

    def catch_up(self):
        """The rounds replace their snapshots, so the comparison needs one of its own."""
        wait_for_round(self.secondary, next(iter(self.models)))
        name = f"check-{next(serial)}"
        clones = {f"{volume}-{name}": model for volume, model in self.models.items()}
        self.secondary.qbd("volume", "clone", self.names(), ",".join(clones))
        self.require_data(self.secondary, models=clones)
        self.secondary.qbd("volume", "delete", *clones, "--now", "--yes")
        wait_until("the primary knows of the round", lambda: self.primary.mirror()["state"] == "ok")

    def fetch(self):
        options = "--from", self.primary.name, "--every", "5s", "--replicas", 1
        self.secondary.qbd("mirror", "add", self.names(), *options)

    def add(self, volume):
        self.primary.qbd("volume", "create", volume, "8M", "--replicas", 1)
        self.models[volume] = Model(self.primary.uri(volume))
        self.write()
        self.primary.qbd("mirror", "add", self.names(), "--to", self.secondary.name)
        self.fetch()
        self.catch_up()

    def run_rounds(self):
        self.add("db")
        self.add("wal")
        self.primary.qbd("volume", "resize", "db", "16M")
        self.models["db"].write(12 * MIB, BLOCK, "grown")
        self.write()
        self.catch_up()

    def switch(self):
        refused(self.secondary.qbd("mirror", "promote", "db", check=False), "is not demoted")
        self.write()
        self.primary.qbd("mirror", "demote", "db")
        self.secondary.qbd("mirror", "promote", "db")
        self.swap_roles()
        self.require_data(self.primary)

        self.fetch()
        self.write()
        self.catch_up()

    def lose_primary_and_return(self):
        """The old primary has writes that the new one never gets."""
        kept = {volume: Model(model.uri, model) for volume, model in self.models.items()}
        self.secondary.stop()
        self.write()
        lost, self.models = self.models, kept

        # A lock that outlasts the site would make the forced demotion bar this machine.
        for volume in lost:
            show = "volume", "show", volume
            wait_until("the lock has ended", lambda: not self.primary.json(*show).get("writer"))
        self.primary.stop()

        self.secondary.qbd("cluster", "start")
        self.retry(self.secondary, "mirror", "promote", "db", "--force", "--yes")
        self.swap_roles()
        self.require_data(self.primary)
        self.write()

        self.secondary.qbd("cluster", "start")
        self.retry(self.secondary, "mirror", "demote", "db", "--force")
        self.catch_up()
        (diverged,) = self.secondary.mirror()["diverged_snapshots"]
        self.require_data(self.secondary, f"@{diverged}", lost)

    @staticmethod
    def retry(site, *args):
        """The leader of a site that has just started may not know its volumes yet."""
        wait_until(f"qbd {args} works", lambda: site.qbd(*args, check=False).returncode == 0, 120)


def pair(here, there):
    here.qbd("site", "add", there.name, there.token("--role", "site", "--name", here.name))


def scenario(t):
    builds = {"old": build_baseline(t, sys.argv[1]) / "build/release/bin", "new": BIN}
    for number, order in enumerate((("old", "new"), ("new", "old"))):
        a, b = (Site(t, f"{build}{number}", builds[build]) for build in order)
        pair(a, b)
        pair(b, a)

        mirror = Mirror(a, b)
        for step in mirror.run_rounds, mirror.switch, mirror.lose_primary_and_return, mirror.switch:
            say(f"{step.__name__}, with the primary at {mirror.primary.name}")
            step()
        for site in a, b:
            require(site.mirror()["error"] is None, site.mirror())
            site.stop()


main(scenario)
