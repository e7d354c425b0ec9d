#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A small cluster is lost, and one command brings it back from a directory.

test_restore_cluster_s3.py does that with 50 volumes, and test_restore_choices.py has the details.
"""
import lost_cluster as lost
from hosts import refused
from qbdtest import main, require, say, wait_until


def prunes(t, c):
    def last_backup():
        return (c.status("manual").get("last_backup") or {}).get("snapshot")

    say("the status stops counting a backup that a prune deletes")
    target = t.path("manual")
    c.create("manual", "1M")
    c.tool("volume", "set", "manual", "default-schedule", "off", "--yes")
    for name in "first", "second":
        c.tool("snapshot", "create", f"manual@{name}")
        c.tool("backup", "create", f"manual@{name}", target)
    unconfirmed = c.tool("backup", "prune", target, "--keep", 0, check=False)
    require("this leaves no backup of manual" in unconfirmed.stderr, unconfirmed)
    c.tool("backup", "prune", target, "manual@second", "--yes")
    require(last_backup() == "first", last_backup())
    c.tool("backup", "prune", target, "manual@first", "--yes")
    require(last_backup() is None, last_backup())

    say("without a leader, a prune cannot know of a pause")
    c.tool("backup", "create", "manual@first", target)
    c.kill(c.leader())  # The other manager is dead already.
    result = c.tool("backup", "prune", target, "--keep", 0, "--yes", check=False)
    refused(result, "start its managers")
    require(len(c.json("backup", "list", target)) == 1, "the backup was deleted")


def scenario(t):
    target, key = t.path("backups"), lost.write_key(t)
    old, new = lost.start_empty(t, "old"), lost.start_empty(t, "new", "--managers", 2)
    old.create("a", "8M", "--clients", f"app,{lost.LOCAL}", "--iops-limit", 5000)
    old.create("b", "8M", "--erasure", "2+1")
    old.create("c", "8M", "--replicas", 1, "--sector-size", 512)
    images = {n: lost.fill(t, old, n, lost.LARGE_BLOCKS if n == "b" else 16) for n in "abc"}
    old.tool("volume", "set", "c", "read-only", "on")
    old.set("heal-after", "7m")
    lost.add_user(old, "ann")

    lost.back_up_by_default(old, target, key, 3, "2s")("1d")
    lost.wait_saved(old, new, target, key)
    expected = lost.export(old)
    lost.destroy(old)

    say("the restore is killed, and its repetition leaves the finished volume alone")
    before = lost.files_of(target)
    lost.kill_restore(t, new, "a", target, "--key-file", key)
    refused(new.tool("schedule", "resume", "--all", check=False), "unfinished")
    shown = new.tool("status", check=False).stdout
    require("has not brought back all of its volumes" in shown, shown)
    images["a"] = lost.fill(t, new, "a")
    result = new.tool("backup", "restore", target, "--all", "--key-file", key)
    require("scratch has no backup" in result.stderr, result)
    require(lost.volume_names(new) == list("abc"), lost.volume_names(new))
    lost.require_images(new, images)
    lost.require_same_export(new, expected)
    lost.require_no_password(new, "ann")

    say("the cluster writes nothing to the target, also under its next leader")
    leader = new.leader()
    new.kill(leader)
    wait_until("another manager leads", lambda: new.leader() != leader, 60, 0.1)
    where = ["--backup", target, "--key-file", key]
    new.tool("schedule", "set", "a", "--every", "1s", "--keep", 3, *where)
    wait_until("snapshots are taken", lambda: len(new.json("snapshot", "list", "a")) >= 2)
    refused(new.tool("backup", "create", "a", target, "--key-file", key, check=False), "paused")
    prune = ["backup", "prune", target, "--keep", 0, "--yes", "--key-file", key]
    refused(new.tool(*prune, check=False), "qbd schedule resume --all")
    status, text = new.call("POST", "/v1/backup-jobs", dict(action="prune", keep=1, target=target))
    require(status == 409 and lost.is_paused(new), text)

    changed = {path for path, _ in lost.files_of(target).items() ^ before.items()}
    require(all("/locks/read." in path for path in changed), changed)

    require(new.json("schedule", "resume", "--all")["changed"], "it was not paused")
    require(not lost.is_paused(new), "the pause stays")
    wait_until("a backup", lambda: any(s["last_backup"] for s in new.json("schedule", "list")))
    prunes(t, new)


main(scenario)
