# SPDX-License-Identifier: Apache-2.0
"""Test helpers for the restore of a whole cluster."""
import json
import os
import shutil
import subprocess

from backups import connect, require_equal, volume_image
from qbdtest import BLOCK, MIB, QBD, require, say, wait_until

PAUSED = "backups_paused"
LOCAL = "plain:127.0.0.1/32"  # The tests connect without TLS.
LARGE_BLOCKS = 4 * MIB // BLOCK  # A restore at 1 MiB/s needs some seconds for them.


def start_empty(t, name, *args):
    c = t.cluster(name)
    c.small("--volume", "first", "--no-polling", *args)
    c.tool("volume", "delete", "first", "--now", "--yes")
    return c


def destroy(c):
    c.end()
    shutil.rmtree(c.dir)
    say(f"all hosts of {os.path.basename(c.dir)} are destroyed")


def write_key(t):
    with open(t.path("key"), "w", opener=lambda path, flags: os.open(path, flags, 0o600)) as f:
        f.write(os.urandom(32).hex())
    return f.name


def fill(t, c, name, n_blocks=16):
    """Writes random data at both ends of a volume, and returns its image."""
    client = connect(c.uri_of(name))
    client.pwrite(t.random.randbytes(n_blocks * BLOCK), 0)
    client.pwrite(t.random.randbytes(BLOCK), client.get_size() - BLOCK)
    client.shutdown()
    return volume_image(c.uri_of(name))


def require_images(c, images):
    for name, image in images.items():
        require_equal(volume_image(c.uri_of(name)), image, name)


def export(c):
    return json.loads(c.tool("config", "export").stdout)


def volume_names(c):
    return sorted(v["name"] for v in c.json("volume", "list"))


def is_paused(c):
    status = json.loads(c.tool("status", "--json", check=False).stdout)
    return any(note["code"] == PAUSED for note in status["notes"])


def files_of(target):
    """Maps each file of a directory to its time and its size."""
    paths = (os.path.join(top, name) for top, _, names in os.walk(target) for name in names)
    return {path: (os.stat(path).st_mtime_ns, os.stat(path).st_size) for path in paths}


def kill_restore(t, c, finished, *args):
    """Starts a slow restore of the cluster, and kills it in the volume after `finished`."""
    argv = [QBD, "backup", "restore", *args, "--all", "--rate", "1M", "--dir", c.dir]
    restore = t.popen(argv, stdout=subprocess.DEVNULL)

    def is_under_way():
        require(restore.poll() is None, f"the restore has ended with {restore.returncode}")
        names = volume_names(c)
        return finished in names and any(name.startswith("incomplete-restore-") for name in names)

    wait_until("the restore is under way", is_under_way, 120, 0.05)
    restore.kill()
    restore.wait()


def add_user(c, name):
    body = {"name": name, "password": "a long password", "role": "viewer"}
    status, text = c.call("POST", "/v1/users", body)
    require(status == 201, text)


def require_no_password(c, name):
    status, text = c.call("POST", "/v1/session", {"name": name, "password": "a long password"})
    require(status == 401, text)


def back_up_by_default(c, target, key, n_volumes, every):
    """Waits until each volume has a backup. Returns a function that changes the interval."""
    template = ["schedule", "set", "--template", "all", "--keep", 2, "--backup", target]
    c.tool(*template, "--key-file", key, "--every", every)
    c.tool("cluster", "set", "default-schedule", "all", "--yes")

    def have_backups():
        return sum(bool(s["last_backup"]) for s in c.json("schedule", "list")) >= n_volumes

    wait_until("all volumes have a backup", have_backups, 300, 0.5)
    return lambda interval: c.tool(*template, "--key-file", key, "--every", interval, "--yes")


def wait_saved(old, empty, target, key):
    """Waits until the leader has saved a new volume without a backup, and all earlier changes."""
    old.tool("volume", "create", "scratch", "4M", "--replicas", 1)

    def is_saved():
        plan = empty.json("backup", "restore", target, "--all", "--dry-run", "--key-file", key)
        return "scratch" in [v["name"] for v in plan["volumes"] if v["state"] == "no_backup"]

    wait_until("the leader saves the configuration", is_saved, 60, 0.5)


def require_same_export(new, expected):
    actual = export(new)
    require(is_paused(new) and PAUSED not in actual, "only the cluster has the pause")
    expected["volumes"].pop("scratch", None)
    require(actual == expected, f"{actual} differs from {expected}")
