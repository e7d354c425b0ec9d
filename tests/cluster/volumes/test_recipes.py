#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs each recipe of the guide that renames, replaces, restores or deletes a volume. The volume is
mirrored, scheduled in a list, a claim, or a Proxmox disk.

Afterward the data is protected as before, or a command has refused, or it has said which protection
ends. EXPECTED has the outcome of each combination.
"""
import re
import sys
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / folder) for folder in ("csi", "proxmox")]

import nbd
from controller import start_controller
from controller_lab import Controller
from guide import guide
from pve import LocalNode, need_perl
from qbdtest import MIB, main, require, say, wait_until
from sites import Site, follow_guide

KEPT, REFUSED, SAID = "kept", "refused", "said"
EXPECTED = {
    #            mirror   schedule claim  Proxmox
    "rename": (REFUSED, KEPT, KEPT, SAID),
    "roll back": (KEPT, KEPT, KEPT, KEPT),
    "replace": (REFUSED, SAID, SAID, SAID),
    "delete a snapshot": (KEPT, KEPT, KEPT, KEPT),
    "undelete": (KEPT, KEPT, KEPT, KEPT),
    "convert": (SAID, SAID, SAID, SAID),
    "restore beside it": (KEPT, KEPT, KEPT, KEPT),
    "restore in its place": (SAID, SAID, SAID, SAID),
}


def lines(page, heading, containing, block=0):
    """Returns the commands of one code block of the guide that have one of these words."""
    text = re.sub(r" *#.*", "", guide(page, heading)[block])
    found = [line for line in text.splitlines() if re.search(containing, line)]
    require(found, f"{page}.md has no command with {containing} under '{heading}'")
    return found


def recipes():
    """Returns the commands of each recipe, and the name of the volume that is in use afterward."""
    trash = lines("volumes", "Delete a volume", "qbd")
    delete, undelete = (re.sub(r"orders.*", "db", trash[i]) for i in (0, 2))
    restore = lines("backup", "Restore a volume", "restore")[0]
    restore = restore.replace("s3://backups/qbd", "TARGET").replace("monday", "before-upgrade")
    back_up = "qbd backup create db@before-upgrade TARGET"
    return {
        "rename": (lines("volumes", "Change a volume", "rename"), "orders"),
        "roll back": (lines("snapshots", "Roll a volume back", "snapshot|rollback"), "db"),
        "replace": (lines("snapshots", "Roll a volume back", "qbd", 1), "db"),
        "delete a snapshot": (lines("snapshots", "Delete a snapshot", "qbd"), "db"),
        "undelete": ([delete, undelete], "db"),
        "convert": ([*lines("volumes", "Convert a volume", "qbd"), delete], "archive"),
        "restore beside it": ([back_up, restore + "2"], "db"),
        "restore in its place": ([back_up, delete, restore], "db"),
    }


def connect(site, volume):
    """Connects as a storage host, because a claim admits no other client."""
    client = nbd.NBD()
    client.set_tls_certificates(f"{site.hosts[0].dir}/tls")
    client.connect_uri(site.uri(volume).replace("nbd:", "nbds:"))
    return client


def write(site, volume, data):
    client = connect(site, volume)
    client.pwrite(data, 0)
    client.shutdown()
    wait_until(
        "the client has left", lambda: not site.json("volume", "show", volume)["connections"]
    )


def read(site, volume):
    client = connect(site, volume)
    data = client.pread(4096, 0)
    client.shutdown()
    return data


def create_pair(site, name):
    for volume in name, f"{name}-wal":
        site.qbd("volume", "create", volume, "4M", "--replicas", 1)
    return f"{name},{name}-wal"


class Mirrored:
    word = "mirror"

    def __init__(self, t, a):
        self.t, self.a, self.b = t, a, Site(t, "b", 1)
        follow_guide("Pair the sites", a, self.b)

    def create(self, number):
        self.list = create_pair(self.a, f"mirrored{number}")
        self.a.qbd("mirror", "add", self.list, "--to", "b")
        self.b.qbd("mirror", "add", self.list, "--from", "a", "--every", "5s", "--replicas", 1)
        self.name = self.list.split(",")[0]
        require(self.protects(self.name), "the new mirror does not work")
        return self.name

    def protects(self, volume):
        if volume != self.name:
            return False
        data = self.t.random.randbytes(4096)
        write(self.a, volume, data)
        self.b.catch_up()
        copy = f"copy-{data[:8].hex()}"
        self.b.qbd("volume", "clone", volume, copy, "--replicas", 1)
        return read(self.b, copy) == data

    def end(self):
        for site in self.a, self.b:
            site.qbd("mirror", "remove", f"{self.name}-wal")


class Scheduled:
    word = "schedules"

    def __init__(self, t, a):
        self.a = a

    def create(self, number):
        volumes = create_pair(self.a, f"scheduled{number}")
        self.a.qbd("schedule", "set", volumes, "--every", "1s", "--keep", 200)
        name, self.other = volumes.split(",")
        return name

    def snapshots(self, volume):
        return {s["id"] for s in self.a.json("snapshot", "list", volume) if s["kind"] == "schedule"}

    def protects(self, volume):
        """The other volume of the list goes on in any case."""
        seen = self.snapshots(self.other)

        def has_run_twice():
            return len(self.snapshots(self.other) - seen) >= 2

        wait_until("the schedule runs", has_run_twice, 60, 0.3)
        return bool(self.snapshots(volume) & self.snapshots(self.other) - seen)

    def end(self):
        self.a.qbd("schedule", "delete", self.other, "--yes")


class Claim:
    word = "claim"

    def __init__(self, t, a):
        self.a, self.csi = a, Controller(start_controller(t, *a.hosts))

    def create(self, number):
        self.id = self.csi.create(f"pvc-{number}")
        self.snapshot = self.csi.snapshot(self.id, f"snapshot-{number}")
        return next(v["name"] for v in self.a.json("volume", "list") if v["id"] == self.id)

    def protects(self, volume):
        return (
            self.a.json("volume", "show", volume)["id"] == self.id
            and self.id in self.csi.volumes()
            and self.snapshot in self.csi.snapshots()
        )

    def end(self):
        pass


class ProxmoxDisk:
    word = "Proxmox"

    def __init__(self, t, a):
        self.a, self.node = a, LocalNode(t, a.hosts[0])
        self.node.call("add", "tank", {})

    def create(self, number):
        self.disk = self.node.alloc(100 + number, 4 * MIB // 1024)
        self.node.call("volume_snapshot", self.disk, "monday")
        return self.node.volume(self.disk)

    def protects(self, volume):
        snapshots = {f"{volume}@{s['name']}" for s in self.a.json("snapshot", "list", volume)}
        return (
            self.disk in self.node.images() and self.node.volume(self.disk, "monday") in snapshots
        )

    def end(self):
        pass


def outcome(t, a, protection, number, commands, result):
    volume = protection.create(number)
    write(a, volume, b"d" * 4096)
    a.qbd("snapshot", "create", f"{volume}@before-upgrade")

    def substitute(text):
        text = re.sub(r"\b(orders|archive)\b", rf"\g<1>{number}", text)
        return re.sub(r"\bdb", volume, text).replace("TARGET", t.path("target"))

    said = ""
    for command in commands:
        argv = substitute(command).split()[1:]
        done = a.qbd(*argv, *["--yes"] * (argv[1] in ("delete", "rollback")), check=False)
        said += done.stderr
        if done.returncode:
            require(protection.word in done.stderr, f"an unexpected failure: {done}")
            require(protection.protects(volume), f"the protection has ended despite {done}")
            return REFUSED
    result = substitute(result)
    require(read(a, result) == b"d" * 4096, f"{result} has other data")
    if protection.protects(result):
        return KEPT
    require(re.search(f"warning: .*{protection.word}", said), f"the protection ends unsaid: {said}")
    return SAID


def scenario(t):
    need_perl()
    a, number = Site(t, "a"), 0
    for column, kind in enumerate((Mirrored, Scheduled, Claim, ProxmoxDisk)):
        protection = kind(t, a)
        for name, recipe in recipes().items():
            number += 1
            found = outcome(t, a, protection, number, *recipe)
            say(f"{kind.__name__}, {name}: {found}")
            require(found == EXPECTED[name][column], f"expected {EXPECTED[name][column]}")
            protection.end()


main(scenario)
