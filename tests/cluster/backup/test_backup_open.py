#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Opens incremental, encrypted backups in MinIO after their cluster has stopped, and compares them
with the exports of their snapshots. Then it damages a pack, and prunes beside an open backup."""
import glob
import os
import re
import shutil
import signal
import stat

import nbd
from backups import SIZE, SMALL, Opened, Volume, connect, require_equal, volume_image
from hosts import refused
from minio_server import s3, start_minio
from qbdtest import BLOCK, MIB, QBD, main, require, run, say, wait_until

TARGET = "s3://bucket/backups"
SNAPSHOTS = ["first", "second", "third"]


class Rig:
    def __init__(self, t):
        self.t, self.key, self.images = t, t.path("key"), {}
        with open(self.key, "w") as f:
            f.write(os.urandom(32).hex())

    def backup(self, *args, **kw):
        return run([QBD, "backup", *args, "--key-file", self.key], **kw)

    def open(self, name, **kw):
        return Opened(self.t, TARGET, name, "--key-file", self.key, **kw)

    def files(self, folder):
        """Returns the keys of a folder in the bucket, from the smallest file to the largest."""
        listing = s3(f"/bucket?list-type=2&prefix=backups%2F{folder}%2F").stdout
        rows = re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", listing)
        return [key for key, _ in sorted(rows, key=lambda row: int(row[1]))]


def make_backups(r):
    c = r.t.cluster()
    c.start(*SMALL)
    volume = Volume(r.t, c.create("db", SIZE, "--replicas", 1))

    for name in SNAPSHOTS:
        c.tool("snapshot", "create", f"db@{name}")
        made = c.json("backup", "create", f"db@{name}", TARGET, "--key-file", r.key)
        require(bool(made["parent"]) == (name != "first"), f"a backup is not incremental: {made}")
        c.tool("volume", "export", f"db@{name}", r.t.path(f"{name}.raw"))
        r.images[name] = dict(volume.image)
        volume.change(200)

    volume.nbd.shutdown()
    c.end()


def equals_the_exports(r):
    for name in SNAPSHOTS:
        with r.open(f"db@{name}") as opened:
            export = r.t.path(f"{name}.raw")
            run(["qemu-img", "compare", "-f", "raw", "-F", "raw", export, opened.uri])
            require_equal(volume_image(opened.uri), r.images[name], name)

    with r.open("db") as opened:
        require(opened.backup["name"] == "db@third", f"this is not the newest: {opened.backup}")
    refused(r.backup("open", TARGET, "db@fourth", check=False), "has no backup db@fourth")
    refused(run([QBD, "backup", "open", TARGET, "db"], check=False), "--key-file")
    without_nbdkit = os.environ | {"PATH": "/nonexistent"}
    refused(r.backup("open", TARGET, "db", check=False, env=without_nbdkit), "package nbdkit")
    without_overlay = os.environ | {"TMPDIR": "/nonexistent"}
    refused(r.backup("open", TARGET, "db", check=False, env=without_overlay), "set TMPDIR")
    require(r.files("locks") == [], "a lock was left behind")


def is_private(r):
    os.mkdir(temporary := r.t.path("tmp"))
    with r.open("db@first", env=os.environ | {"TMPDIR": temporary}) as opened:
        directory = os.path.dirname(opened.socket)
        require(stat.S_IMODE(os.stat(directory).st_mode) == 0o700, "others can reach the socket")

        h = connect(opened.uri)
        h.pwrite(b"new", 10)
        require(h.pread(BLOCK, 0)[:13] == r.images["first"][0][:10] + b"new", "a write is missing")

        links = {fd: os.readlink(fd) for fd in glob.glob(f"/proc/{opened.server}/fd/*")}
        (overlay,) = (os.stat(fd) for fd, path in links.items() if path.startswith(temporary))
        require(overlay.st_nlink == 0 and overlay.st_mode & 0o077 == 0, "the overlay is public")

        listening = run(["ss", "--no-header", "-ltnp"], errors="replace").stdout
        require(f"pid={opened.server}," not in listening, f"it listens on TCP: {listening}")

    require(not os.path.exists(directory) and os.listdir(temporary) == [], "a file was left behind")
    with r.open("db@first") as opened:
        require_equal(volume_image(opened.uri), r.images["first"], "the backup after a write")


def ends_with_its_server(r):
    opened = r.open("db")
    os.kill(opened.server, signal.SIGKILL)
    require(opened.process.wait() == 1 and "nbdkit was killed" in opened.errors(), opened.errors())

    opened = r.open("db")
    connect(opened.uri).shutdown()
    opened.process.kill()
    opened.process.wait()

    def refuses_clients():
        try:
            connect(opened.uri).shutdown()
        except nbd.Error:
            return True

    wait_until("nbdkit has ended with the command", refuses_clients)
    shutil.rmtree(os.path.dirname(opened.socket))

    # The lock would count again if another process got the pid of the killed command.
    for lock in r.files("locks"):
        s3(f"/bucket/{lock}", "-XDELETE")


def outlives_its_clients(r):
    """A client that ends with requests in flight must not take the backup from the others."""
    with r.open("db@first") as opened:
        for _ in range(100):
            h = connect(opened.uri)
            for _ in range(32):
                h.aio_pread(nbd.Buffer(MIB), 0)
            h.poll(-1)
            del h
        require_equal(volume_image(opened.uri), r.images["first"], "the backup")


def put_file(path, data):
    headers = ["-HContent-Type: text/plain", "-Hx-amz-content-sha256: UNSIGNED-PAYLOAD"]
    s3(path, "-XPUT", "--data-binary", data, *headers)


def damage_gives_errors(r):
    pack = f"/bucket/{r.files('objects')[-1]}"
    s3(pack, "-o", r.t.path("pack"))
    put_file(pack, "rot")

    with r.open("db@first") as opened:
        h, image, failed = connect(opened.uri), r.images["first"], []
        for offset in sorted(at for at in image if at is not None)[::50]:
            try:
                require(h.pread(BLOCK, offset) == image[offset], f"wrong data at offset {offset}")
            except nbd.Error as e:
                require(e.errno == "EIO", e)
                failed.append(offset)
        require(failed and h.pread(BLOCK, SIZE - BLOCK) == image[SIZE - BLOCK], failed)
        require(run(["nbdcopy", opened.uri, "null:"], check=False).returncode, "a copy succeeded")
        require("is damaged" in opened.errors() and r.files("damaged"), opened.errors())

        put_file(pack, f"@{r.t.path('pack')}")
        require_equal(volume_image(opened.uri), image, "the repaired backup")


def survives_a_prune(r):
    with r.open("db@first") as opened:
        refused(r.backup("prune", TARGET, "db@first", "--yes", check=False), "db@first is open")
        pruned = r.backup("prune", TARGET, "--keep=0", "--yes")
        require(len(r.files("backups")) == 1 and "db@first stays" in pruned.stderr, pruned)
        require_equal(volume_image(opened.uri), r.images["first"], "the open backup")

    with r.open("db@first") as opened:
        require_equal(volume_image(opened.uri), r.images["first"], "the backup after a prune")
    r.backup("prune", TARGET, "--keep=0", "--yes")
    require(r.files("objects") == [], "the closed backup still keeps its objects")


def scenario(t):
    start_minio(t)
    r = Rig(t)
    make_backups(r)
    for step in (
        equals_the_exports,
        is_private,
        ends_with_its_server,
        outlives_its_clients,
        damage_gives_errors,
        survives_a_prune,
    ):
        say(step.__name__)
        step(r)


main(scenario)
