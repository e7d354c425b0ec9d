#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Upgrades a cluster host by host, from a commit of the file `baseline` to this build.

    test_upgrade_baseline.py COMMIT

Clients verify their data meanwhile. One host returns to the old build on the way, and a client
host keeps the old build until the format level has been raised.
"""
import os
import pathlib
import shutil
import sys

from hosts import Host
from qbdtest import BIN, BLOCK, MIB, SKIPPED, main, require, run, say
from samples import SOURCE, Model, require_contents
from upgrades import PROGRAMS, finish_load, require_runs_from, start_load, wait_healthy

VOLUMES = {"small": ["64M"], "wide": ["3G"], "pair": ["64M", "--replicas", 2]}
UNLOADED = 32 * MIB  # The loads stay below this offset.


def build_baseline(t, commit):
    """Returns the folder of the programs. It stays in the build directory for the next run."""
    if not (SOURCE / ".git").exists():
        print(f"SKIP: the test builds the commit {commit}, so run it in a git clone")
        sys.exit(SKIPPED)
    git = ["git", "-C", SOURCE]
    require(
        run([*git, "cat-file", "-e", commit], check=False).returncode == 0,
        f"this clone lacks a commit of tests/compat/baseline; run `git fetch origin {commit}`",
    )
    tree = pathlib.Path(BIN).resolve().parent / f"baseline-{commit[:12]}"
    tree.mkdir(exist_ok=True)
    say(f"building {commit} in {tree}")
    run([*git, "archive", "--output", t.path("baseline.tar"), commit])
    run(["tar", "-xf", t.path("baseline.tar"), "-C", tree])
    launcher = "ccache" if shutil.which("ccache") else ""
    for argv in (
        ["cmake", "--preset", "release", f"-DCMAKE_C_COMPILER_LAUNCHER={launcher}"],
        ["cmake", "--build", "--preset", "release", "--target", *PROGRAMS],
    ):
        r = run(argv, cwd=tree, timeout=2400, check=False)
        require(r.returncode == 0, f"cannot build {tree}:\n{r.stdout[-3000:]}{r.stderr}")
    return tree / "build/release/bin"


class InstalledHost(Host):
    """A host with its own copy of the programs."""

    def __init__(self, t, name, build):
        super().__init__(t, name)
        self.bin = t.path(f"{name}-bin")
        os.mkdir(self.bin)
        self.install(build)

    def argv(self, *args):
        return [f"{self.bin}/qbd", *super().argv(*args)[1:]]

    def install(self, build):
        """Replaces the files under the running daemons, as a package manager does."""
        for name in PROGRAMS:
            os.replace(shutil.copy(f"{build}/{name}", f"{self.bin}/new"), f"{self.bin}/{name}")

    def count_daemons(self):
        """Requires that each of them runs the installed program."""
        pids = list(self.pids())
        for pid in pids:
            require_runs_from(pid, self.bin)
        return len(pids)

    def change_to(self, build):
        say(f"{self.name} changes to {build}")
        before = self.count_daemons()
        self.install(build)
        self.qbd("host", "restart", timeout=600)
        require(self.count_daemons() == before > 0, f"{self.name} has lost a daemon")


class Work:
    """A load on each volume, and snapshots with known contents beyond the range of the load."""

    def __init__(self, t, hosts, client):
        self.hosts, self.loads, self.models, self.snapshots = hosts, {}, {}, {}
        for host, (volume, options) in zip(hosts, VOLUMES.items()):
            host.qbd("volume", "create", volume, *options)
            self.loads[host.uri(volume)] = start_load(t, host.uri(volume), volume)
            self.models[volume] = Model(host.uri(volume))
        require(host.json("volume", "show", "wide")["part_count"] > 1, "the volume is not wide")
        require(host.json("volume", "show", "pair")["witnesses"], "the volume has no witness")
        host.qbd("volume", "create", "attached", "64M")
        socket = client.attach_socket("attached")
        self.loads[socket] = start_load(t, socket, "attached")

    def advance(self, name):
        """Each host's qbd takes a snapshot, and each host's front end reads it."""
        for load in self.loads.values():
            load.wait_progress(20)
        for host, (volume, model) in zip(self.hosts, self.models.items()):
            wait_healthy(host)
            for offset in UNLOADED, UNLOADED + MIB:
                model.write(offset, 4 * BLOCK, f"{volume} {name}")
            snapshot = f"{volume}@{name}"
            host.qbd("snapshot", "create", snapshot)
            self.snapshots[snapshot] = {n: model.digests()[n] for n in model.chunks}
            for reader in self.hosts:
                require_contents(reader.uri(snapshot), self.snapshots[snapshot])

    def finish(self):
        for uri, load in self.loads.items():
            finish_load(load, uri)
        for snapshot, digests in self.snapshots.items():
            require_contents(self.hosts[0].uri(snapshot), digests)


def scenario(t):
    old = build_baseline(t, sys.argv[1])
    hosts = a, b, c = [InstalledHost(t, name, old) for name in "abc"]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    client = InstalledHost(t, "client", old).shorten_sockets()
    client.join(a.token("--role", "client"))
    work = Work(t, hosts, client)
    work.advance("before")
    target = t.path("backups")
    os.mkdir(target)
    a.qbd("backup", "create", "wide@before", target)

    for step, (host, build) in enumerate([(a, BIN), (b, BIN), (a, old), (c, BIN), (a, BIN)]):
        host.change_to(build)
        work.advance(f"step-{step}")
    say(a.qbd("cluster", "upgrade").stdout.strip())
    work.advance("after")
    client.change_to(BIN)
    work.finish()

    b.qbd("backup", "create", "wide@after", target)
    for name in "before", "after":
        c.qbd("backup", "restore", target, f"wide@{name}", name)
        require_contents(c.uri(name), work.snapshots[f"wide@{name}"])
        run(["qemu-img", "compare", "-f", "raw", "-F", "raw", c.uri(name), c.uri(f"wide@{name}")])
    wait_healthy(a)


main(scenario)
