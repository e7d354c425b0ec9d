#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Encrypted backups of a TLS cluster to a directory: increments, wrong keys, damage, interruptions
and pruning."""
import contextlib
import glob
import json
import os
import signal
import subprocess

from backups import SIZE, SMALL, Volume, require_equal, script_image, volume_image
from hosts import refused
from qbdtest import MIB, QBD, SCALE, main, require, say, wait_until


class Rig:
    def __init__(self, t):
        self.t, self.c, self.target, self.key = t, t.cluster(), t.path("target"), t.path("key")
        self.images = {}
        put(self.key, os.urandom(32).hex().encode() + b"\n")
        self.c.start(*SMALL, "--tls")
        self.volume = Volume(t, self.c.create("db", SIZE, "--replicas", 1))

    def backup(self, *args, **kw):
        return self.c.tool("backup", *args, "--key-file", self.key, **kw)

    def json(self, *args):
        return json.loads(self.backup(*args, "--json").stdout)

    def start(self, *args):
        """Starts a command that is too slow to finish."""
        argv = [QBD, "backup", *args, "--key-file", self.key, "--dir", self.c.dir, "--rate", "1K"]
        return self.t.popen(argv, stderr=subprocess.PIPE, text=True)

    def create(self, what="db", *args):
        made = self.json("create", what, self.target, *args)
        self.images[made["name"]] = dict(self.volume.image)
        return made

    def restore(self, name, **kw):
        return self.backup("restore", self.target, name, "new", "--replicas", 1, **kw)

    def check(self, name):
        self.restore(name)
        require_equal(volume_image(self.c.uri_of("new")), self.images[name], name)
        self.c.tool("volume", "rename", "new", f"checked-{os.urandom(4).hex()}")

    def names(self):
        return [b["name"] for b in self.json("list", self.target)]

    def snapshots(self):
        return [s["name"] for s in self.c.json("snapshot", "list", "db")]

    def drafts(self):
        names = (v["name"] for v in self.c.json("volume", "list"))
        return [name for name in names if name == "new" or name.startswith("incomplete")]

    def files(self, folder="objects"):
        return sorted(glob.glob(f"{self.target}/{folder}/*"), key=os.path.getsize)


def get(path):
    with open(path, "rb") as f:
        return f.read()


def put(path, data):
    with open(path, "wb") as f:
        f.write(data)


@contextlib.contextmanager
def replaced(path, data):
    original = get(path)
    os.remove(path) if data is None else put(path, data)
    yield
    put(path, original)


def increments(r):
    full = r.create()
    require(full["parent"] is None and full["read_bytes"] < 8 * MIB, f"holes were read: {full}")
    changed = r.volume.change()
    second = r.create()
    require(second["parent"] == full["name"] and second["read_bytes"] <= changed, second)
    require(r.snapshots() == [] and r.files("locks") == [], "something was left behind")

    r.volume.change()
    r.c.tool("snapshot", "create", "db@named")
    require(r.create("db@named")["parent"] == second["name"], "the bookmark was not used")
    again = r.create("db@named")
    require(again["read_bytes"] == again["written_bytes"] == 0, f"a repetition did work: {again}")
    require(r.names() == list(r.images) and r.snapshots() == ["named"], r.names())
    r.check("db@named")
    require_equal(script_image(r.t, r.target, second["name"], r.key), r.images[second["name"]], "2")


def keys(r):
    require(not any(b"plain text" in get(path) for path in r.files()), "an object is plain text")
    refused(r.c.tool("backup", "list", r.target, check=False), "is encrypted")
    with replaced(r.key, b"x" * 32):
        refused(r.backup("create", "db", r.target, check=False), "is the wrong key")
        refused(r.restore("db@named", check=False), "is the wrong key")
    with replaced(r.key, b"short"):
        refused(r.backup("list", r.target, check=False), "random bytes")


def damage(r):
    *_, other, pack = r.files()
    data = get(pack)
    flipped = data[:999] + bytes([data[999] ^ 1]) + data[1000:]
    for bad, text in [(flipped, "is damaged"), (get(other), "is damaged"), (None, "is missing")]:
        with replaced(pack, bad):
            refused(r.backup("verify", r.target, "-q", check=False), f"{pack} {text}")
            failed = r.restore("db@named", check=False)
            require(failed.returncode == 1 and f"{pack} {text}" in failed.stderr, failed)
    require(len(r.drafts()) == 1 and "new" not in r.drafts(), r.drafts())
    first, second, _ = r.files("backups")
    copy = f"{r.target}/copies/{os.path.basename(first)}"
    with replaced(first, get(second)), replaced(copy, get(second)):
        listed = r.backup("list", r.target, check=False)  # It reports its progress if it is slow.
        require(listed.returncode == 1 and "is damaged" in listed.stderr.splitlines()[-1], listed)
        refused(r.backup("prune", r.target, "--keep", 9, "-q", check=False), "is damaged")

    with replaced(pack, None):
        made = r.create()
        require(made["parent"] and "missing" in made["warnings"][0], made)
        r.check(made["name"])
    r.backup("verify", r.target)


def stop(process, how):
    process.send_signal(how)
    require(process.wait(60 * SCALE) == -how, f"it did not die of {how}")
    return process.stderr.read()


def interruptions(r):
    r.volume.write(8 * MIB, r.t.random.randbytes(MIB))
    before = r.names()
    for how in (signal.SIGINT, signal.SIGKILL):
        process = r.start("create", "db", r.target)
        wait_until("it has its snapshot", lambda: len(r.snapshots()) == 2)
        require(not r.json("prune", r.target, "--keep", 9)["swept"], "a prune ignored the lock")
        if how == signal.SIGKILL:
            before.append(r.create()["name"])
            require(len(r.snapshots()) == 2, "a running backup has lost its snapshot")
            stop(process, how)
        else:
            require("no backup was made" in stop(process, how), "the outcome is not stated")
            require(r.snapshots() == ["named"] and not r.files("locks"), "something is left")
    require(r.names() == before, "an interrupted backup is listed")
    name = r.create()["name"]
    require(r.snapshots() == ["named"] and not r.files("locks"), "the crash was not cleaned up")

    for how in (signal.SIGTERM, signal.SIGKILL):
        process = r.start("restore", r.target, name, "new", "--replicas", "1")
        wait_until("it has its volume", lambda: r.drafts() and r.files("locks"))
        stop(process, how)
        left = r.drafts()
        require("new" not in left and len(left) == 1, left)
    r.check(name)
    require(r.drafts() == [], "the crashed restore was not cleaned up")
    refused(r.backup("restore", r.target, name, "db", check=False), "already exists")


def simultaneous_restores(r):
    """The first restore waits for its rate, so no connection protects its volume."""
    name, host_file = r.names()[-1], f"{r.c.dir}/host.json"
    first = r.start("restore", r.target, name, "new", "--replicas", "1")
    draft = wait_until("it has its volume", r.drafts)
    refused(r.restore(name, check=False), "another restore to new is running")
    with replaced(host_file, json.dumps(r.c.read("host.json") | {"host": "other"}).encode()):
        r.check(name)
    require(r.drafts() == draft and first.poll() is None, "the first restore has lost its volume")
    stop(first, signal.SIGTERM)


def pruning(r):
    names = r.names()
    refused(r.backup("prune", r.target, "bd", "--keep", 1, check=False), "has no backup bd")
    refused(r.backup("prune", r.target, "--keep", 1, check=False), "--yes")
    refused(r.backup("prune", r.target, "db", "--yes", check=False), "name one by the id")
    require(r.json("prune", r.target, names[2], "--yes")["deleted"] == [names[2]], "one backup")
    pruned = r.json("prune", r.target, "--keep", 2, "--yes")
    require(pruned["freed_bytes"] > 0 and r.names() == names[-2:], pruned)
    r.check(names[-2])

    # Without an older snapshot or bookmark, all data is read, but known objects are not written.
    r.c.tool("snapshot", "create", "db@gone")
    r.create("db@gone", "--full")
    r.json("prune", r.target, "--keep", 1, "--yes")
    r.c.tool("snapshot", "delete", "db@gone", "--yes")
    made = r.create()
    require(not made["parent"] and made["written_bytes"] == 0 < made["read_bytes"], made)

    # A full backup repairs the objects that it shares with older ones.
    put(r.files()[-1], b"rot")
    refused(r.backup("verify", r.target, "-q", check=False), "2 of 2 backups cannot be restored")
    r.create("db", "--full")
    r.backup("verify", r.target)
    r.json("prune", r.target, "--keep", 0, "--yes")
    require(r.files() == [], "objects are left")


def scenario(t):
    r = Rig(t)
    for step in (increments, keys, damage, interruptions, simultaneous_restores, pruning):
        say(step.__name__)
        step(r)


main(scenario)
