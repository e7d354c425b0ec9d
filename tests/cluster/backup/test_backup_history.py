#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Incremental backups of a volume whose history is not a straight line."""
import glob
import hashlib
import json
import os
import subprocess

from backups import SMALL, connect, require_equal, script_image, volume_image
from hosts import refused
from qbdtest import MIB, main, require, say


class Rig:
    def __init__(self, t):
        self.t, self.c, self.target = t, t.cluster(), t.path("target")
        self.c.start(*SMALL)

    def write(self, volume, mib):
        client = connect(self.c.uri_of(volume))
        client.pwrite(self.t.random.randbytes(MIB // 4), mib * MIB)
        client.shutdown()

    def back_up(self, what, *args):
        made = self.c.json("backup", "create", what, self.target, *args)
        restored = script_image(self.t, self.target, made["name"])
        require_equal(restored, volume_image(self.c.uri_of(what)), made["name"])
        return made

    def take_with_id(self, volume, name, snapshot_id):
        path = f"/v1/volumes/{self.c.status(volume)['id']}/snapshots"
        status, text = self.c.call("POST", path, {"name": name, "id": snapshot_id})
        require(status == 201, text)


def rewritten_volumes(r):
    for mib in (0, 4, 12):
        r.write("vol0", mib)
    r.c.tool("snapshot", "create", "vol0@first")
    r.back_up("vol0")
    r.c.tool("volume", "resize", "vol0", "8M", "--shrink", "--yes")
    r.c.tool("volume", "resize", "vol0", "20M")
    r.write("vol0", 18)
    require(r.back_up("vol0")["parent"], "a resize has caused a full backup")
    r.c.tool("volume", "rollback", "vol0@first", "--yes")
    require(r.back_up("vol0")["parent"], "a rollback has caused a full backup")
    r.c.tool("volume", "clone", "vol0@first", "clone")
    r.back_up("clone")
    r.c.tool("volume", "resize", "clone", "8M", "--shrink", "--yes")
    r.c.tool("volume", "resize", "clone", "16M")
    r.c.tool("volume", "flatten", "clone", "--yes")
    require(r.back_up("clone")["parent"], "a flatten has caused a full backup")


def id_is_used_again(r):
    r.c.create("db", "8M", "--replicas", 1)
    r.write("db", 0)
    r.take_with_id("db", "old", "1" * 32)
    r.back_up("db@old")
    r.c.tool("snapshot", "delete", "db@old", "--yes")
    r.write("db", 0)
    r.take_with_id("db", "new", "1" * 32)
    for option in [], ["--full"]:
        refused(r.c.tool("backup", "create", "db@new", r.target, *option, check=False), "same id")
    require(not r.back_up("db")["parent"], "another snapshot stood in for that of the parent")


def clock_has_gone_back(r):
    """The target gets the backup that a manager with a clock in the future would have caused."""
    r.c.tool("snapshot", "create", "db@future")
    (path,) = glob.glob(f"{r.target}/backups/*.{r.back_up('db@future')['id']}.*")
    manifest = json.loads(subprocess.check_output(["zstd", "-dc", path]))
    manifest["sequence"] += 10**10
    text = json.dumps(manifest).encode()
    lineage, _, snapshot_id, _ = os.path.basename(path).split(".")
    name = f"{lineage}.{manifest['sequence']:016x}.{snapshot_id}.{hashlib.sha256(text).hexdigest()}"
    compress = ["zstd", "-q", f"--stream-size={len(text)}", "-o", f"{r.target}/backups/{name}"]
    subprocess.run(compress, input=text, check=True)
    os.remove(path)
    os.remove(f"{r.target}/copies/{os.path.basename(path)}")

    r.c.tool("snapshot", "create", "db@now")
    r.back_up("db@now", "--full")
    r.c.tool("backup", "prune", r.target, "db", "--keep", 1, "--yes")
    kept = [b["name"] for b in r.c.json("backup", "list", r.target, "db")]
    require(kept == ["db@now"], f"the newest backup was pruned: {kept}")


def scenario(t):
    r = Rig(t)
    for step in (rewritten_volumes, id_is_used_again, clock_has_gone_back):
        say(step.__name__)
        step(r)


main(scenario)
