#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Upgrades a cluster host by host, from a commit of the file `baseline` to this build.

    test_upgrade_baseline.py COMMIT

Clients verify their data meanwhile. All storage hosts are upgraded, return to the old build, and
are upgraded again. The format level then rises. A client host keeps the old build throughout.
"""
import json
import os
import sys

import nbd
from qbdtest import BIN, BLOCK, MIB, Failure, main, require, run, say, wait_until
from samples import Model, require_contents
from upgrades import (
    InstalledHost,
    build_baseline,
    finish_load,
    highest_level,
    start_load,
)

VOLUMES = {"small": ["64M"], "wide": ["3G"], "pair": ["64M", "--replicas", 2]}
UNLOADED = 32 * MIB  # The loads stay below this offset.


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
        for volume, options in ("attached", []), ("shared", ["--shared"]):
            host.qbd("volume", "create", volume, "64M")
            socket = client.attach_socket(volume, *options)
            self.loads[socket] = start_load(t, socket, volume)

    def advance(self, name):
        """Each host's qbd takes a snapshot, and each host's front end reads it."""
        for load in self.loads.values():
            load.wait_progress(20)
        for host, (volume, model) in zip(self.hosts, self.models.items()):
            host.wait_healthy()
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
        self.check_contents()

    def check_contents(self):
        for snapshot, digests in self.snapshots.items():
            require_contents(self.hosts[0].uri(snapshot), digests)


def wait_level(hosts, level):
    for host in hosts:
        path = f"nodes/{host.name}-disk1/book.json"
        wait_until(path, lambda: json.loads(host.read(path))["settings"]["level"] == level)


def change_all(work, build, name):
    """Each mix of builds also creates, trims and grows a clone, which all later mixes must read."""
    for host in work.hosts:
        host.change_to(build)
        step = f"{name}-{host.name}"
        work.advance(step)
        host.qbd("volume", "clone", f"pair@{step}", step)
        run(["qemu-io", "-f", "raw", "-c", f"discard 0 {UNLOADED}", host.uri(step)])
        host.qbd("volume", "resize", step, "2G")
        work.snapshots[step] = work.snapshots[f"pair@{step}"]
    work.check_contents()


def convert(host, volume, n_copies):
    host.qbd("volume", "set", volume, "replicas", n_copies)

    def is_converted():
        shown = host.json("volume", "show", volume)
        return shown["copies_up_to_date"] == n_copies == 3 - len(shown["witnesses"])

    wait_until(f"{volume} has {n_copies} copies", is_converted, 120, 0.2)


def check_fence(host, client, volume, *options):
    """The list of clients admits the client host throughout, so only its token keeps it out."""
    host.qbd("volume", "create", volume, "8M")
    uri = client.attach_socket(volume, *options)
    old = nbd.NBD()
    old.connect_uri(uri)
    old.pwrite(b"a" * BLOCK, 0)
    host.qbd("detach", volume, "--host", client.name, "--force")
    for attempt in lambda: old.pwrite(b"b" * BLOCK, 0), lambda: nbd.NBD().connect_uri(uri):
        try:
            attempt()
        except nbd.Error:
            continue
        raise Failure(f"the fenced host can use {volume}")
    client.qbd("detach", volume)

    # A socket refuses a process that was fenced, so another one reads.
    uri = client.attach_socket(volume, *options)
    read = run(["qemu-io", "-f", "raw", "-c", f"read -P {ord('a')} 0 {BLOCK}", uri], check=False)
    require(read.returncode == 0, f"a fenced write has changed {volume}: {read}")
    client.qbd("detach", volume)


def scenario(t):
    old = build_baseline(t, sys.argv[1]) / "build/release/bin"
    hosts = a, b, c = [InstalledHost(t, name).install(old) for name in "abc"]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    client = InstalledHost(t, "client").install(old).shorten_sockets()
    client.join(a.token("--role", "client"))
    work = Work(t, hosts, client)
    work.advance("before")
    target = t.path("backups")
    os.mkdir(target)
    a.qbd("backup", "create", "wide@before", target)

    change_all(work, BIN, "upgrade")
    # This command of the earlier release talks to each disk itself.
    run([old / "qbd", *a.argv("scrub", "--now")[1:]], timeout=180)
    change_all(work, old, "return")
    change_all(work, BIN, "again")
    wait_level(hosts, highest_level(old))
    say(a.qbd("cluster", "upgrade").stdout.strip())
    a.qbd("snapshot", "create", "pair,attached@raised")
    a.qbd("volume", "create", "coded", "8M", "--erasure", "2+1")
    t.write_random(client.attach_socket("coded"), "coded", 2)
    client.qbd("detach", "coded")
    t.compare(b.uri("coded"), "coded")
    wait_level(hosts, highest_level(BIN))
    convert(a, "pair", 3)
    convert(a, "attached", 2)
    work.advance("after")

    client.change_to(old)  # It must also start and attach volumes at the new level.
    require_contents(client.attach_socket("upgrade-a"), work.snapshots["upgrade-a"])
    client.qbd("detach", "upgrade-a")
    check_fence(a, client, "fenced-exclusive")
    check_fence(a, client, "fenced-shared", "--shared")
    work.finish()

    b.qbd("backup", "create", "wide@after", target)
    for name in "before", "after":
        c.qbd("backup", "restore", target, f"wide@{name}", name)
        require_contents(c.uri(name), work.snapshots[f"wide@{name}"])
        run(["qemu-img", "compare", "-f", "raw", "-F", "raw", c.uri(name), c.uri(f"wide@{name}")])

    # The earlier release must leave the saved configuration alone.
    saved = os.listdir(f"{target}/configurations")
    run([old / "qbd", "backup", "prune", target, "--keep=1", "--yes"])
    run([old / "qbd", "backup", "verify", target])
    require(saved and os.listdir(f"{target}/configurations") == saved, "a configuration is gone")
    a.wait_healthy()


main(scenario)
