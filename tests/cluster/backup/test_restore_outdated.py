#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A restore does not take an outdated or empty backup for the newest one, and the clean-up after a
restore leaves each volume a backup."""
import time

import lost_cluster as lost
from hosts import refused
from qbdtest import main, require, say, wait_until


def restore(c, *args):
    return c.tool("backup", "restore", *args, check=False)


def schedule(c, volume, target, *options):
    settings = "--every", "1d", "--keep", 2, "--backup", target, "--yes"
    c.tool("schedule", "set", volume, *settings, *options)
    wait_until("the backup", lambda: all(s["last_backup"] for s in c.json("schedule", "list")))


def empty_successor(t, c):
    say("the backup of an empty volume does not hide those of the volume that had its name")
    target = t.path("successor")
    for has_data in True, False:
        c.create("db", "4M")
        if has_data:
            lost.fill(t, c, "db")
        c.tool("backup", "create", "db", target)
        c.tool("volume", "delete", "db", "--now", "--yes")
        time.sleep(1)  # The backups of two volumes are ordered by whole seconds.
    refused(restore(c, target, "db", "db", "--latest"), "of an earlier volume")


def two_targets(t, old, drill, target):
    say("a volume whose schedule has got another target comes from that one")
    for name in "db", "moved":
        old.create(name, "4M")
        lost.fill(t, old, name)
        schedule(old, name, target)
    images = {name: lost.fill(t, old, name) for name in ("db", "moved")}
    old.tool("schedule", "delete", "moved", "--yes")
    schedule(old, "moved", t.path("second"))
    old.tool("backup", "create", "db", target)

    result = restore(drill, target, "--all", "--yes")
    require(result.returncode == 1 and "may be outdated" in result.stderr, result)
    require(lost.volume_names(drill) == ["db"], lost.volume_names(drill))
    drill.tool("backup", "restore", t.path("second"), "--all", "--yes")
    lost.require_images(drill, images)


def wrong_order(t):
    say("the restore is unfinished while another target has a volume, or newer data")
    old, new = lost.start_empty(t, "both"), lost.start_empty(t, "ordered")
    weekly, hourly = t.path("weekly"), t.path("hourly")
    for name in "db", "mail":
        old.create(name, "4M", "--clients", f"app,{lost.LOCAL}")
    lost.fill(t, old, "db")
    schedule(old, "db", weekly, "--name", "weekly")

    time.sleep(1)  # The time of a backup has whole seconds.
    images = {name: lost.fill(t, old, name) for name in ("db", "mail")}
    for name in images:
        schedule(old, name, hourly)

    old.create("last", "4M")
    for target in weekly, hourly:
        plan = target, "--all", "--dry-run"
        wait_until("the configuration is saved", lambda: "last" in restore(new, *plan).stderr, 60)
    cluster = old.json("status")["cluster"]
    lost.destroy(old)

    def require_unfinished():
        refused(new.tool("schedule", "resume", "--all", check=False), "unfinished")

    result = new.tool("backup", "restore", weekly, "--all", "--yes")
    require(f"{hourly} may have newer backups" in result.stderr, result)
    require(f"repeat the restore with its target {hourly}" in result.stderr, result)
    require("its clients are" in result.stdout and "app" in result.stdout, result)
    require_unfinished()

    result = restore(new, hourly, "--all", "--yes")
    require(result.returncode == 1 and "delete the volume and repeat" in result.stderr, result)
    require_unfinished()

    new.tool("volume", "delete", "db", "--yes")
    for target in hourly, weekly:
        new.tool("backup", "restore", target, "--all", "--yes")
    lost.require_images(new, images)

    say("a prune names a volume that has come from another backup than the newest that it deletes")
    new.tool("schedule", "resume", "--all")
    for target, is_named in (weekly, True), (hourly, False):
        asked = new.tool("backup", "prune", target, f"{cluster}/*", "--keep", 0, check=False).stderr
        require(("no volume was restored from" in asked) == is_named, asked)
    lost.destroy(new)


def resumed_drill(t, old, drill, target):
    say("a drill that is resumed does not replace the original, which has a newer backup")
    time.sleep(2)  # The time of a restore has whole seconds.
    image = lost.fill(t, old, "db")
    old.tool("backup", "create", "db", target)
    cluster = old.json("status")["cluster"]
    lost.destroy(old)
    drill.tool("schedule", "resume", "--all")
    drill.tool("backup", "create", "db", target)
    lost.destroy(drill)

    new = lost.start_empty(t, "new")
    refused(restore(new, target, "--all", "--yes"), "several clusters")
    restore(new, target, "--all", "--yes", "--cluster", cluster)
    lost.require_images(new, {"db": image})
    return new, cluster


def early_prune(new, cluster, target):
    say("a backup of the lost cluster stays until its volume has a new one")

    def prune():
        new.tool("backup", "prune", target, f"{cluster}/*", "--keep", 0, "--yes")
        return [b["volume"] for b in new.json("backup", "list", target, f"{cluster}/*")]

    new.tool("schedule", "delete", "db", "--yes")
    new.tool("schedule", "resume", "--all", "--force")  # It lacks the volume of the second target.
    require(prune() == ["db"], "the only backup of db is gone, or another one has stayed")
    new.tool("backup", "create", "db", target)
    require(prune() == [], "a backup has stayed")


def scenario(t):
    target = t.path("backups")
    old, drill = lost.start_empty(t, "old"), lost.start_empty(t, "drill")
    empty_successor(t, old)
    two_targets(t, old, drill, target)
    early_prune(*resumed_drill(t, old, drill, target), target)
    wrong_order(t)


main(scenario)
