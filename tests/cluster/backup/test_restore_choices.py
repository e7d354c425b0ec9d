#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Which backups, properties and configurations a restore chooses, and when it refuses."""
import glob
import json
import os
import time

import lost_cluster as lost
from hosts import refused
from qbdtest import main, require, say, wait_until


def next_second():
    """Returns a time that is after all that has happened, and before all that will happen."""
    now = int(time.time()) + 1
    wait_until("the next second", lambda: time.time() >= now)
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now))


def restore(c, *args):
    return c.tool("backup", "restore", *args, check=False)


def delete_all(c):
    for name in lost.volume_names(c):
        c.tool("volume", "delete", name, "--now", "--yes")


def run_job(c, **request):
    status, text = c.call("POST", "/v1/backup-jobs", {"action": "restore", **request})
    require(status == 202, text)
    return f"/v1/backup-jobs/{json.loads(text)['id']}"


def result_of(c, path):
    def poll():
        status, text = c.call("GET", path)
        return status == 200 and (job := json.loads(text))["ended_at"] and job

    job = wait_until("the job ends", poll, 120, 0.1)
    require(job["state"] == "done", job)
    return job["result"]


def single_volumes(t, old, new):
    target = t.path("single")
    old.create("db", "8M", "--clients", f"app,{lost.LOCAL}", "--iops-limit", 5000)
    old.tool("volume", "set", "db", "locality", "off")
    first = lost.fill(t, old, "db")
    old.tool("schedule", "set", "db", "--every", "1d", "--keep", 2, "--backup", target)
    wait_until("the first backup", lambda: old.status("db")["last_backup"])
    between, second = next_second(), lost.fill(t, old, "db")
    old.tool("backup", "create", "db", target)
    expected = lost.export(old)["volumes"]["db"]

    say("a copy has the chosen data, and nothing of the original's properties")
    refused(restore(old, target, "db", "copy"), "--latest")
    old.tool("backup", "restore", target, "db", "copy", "--latest")
    result_of(
        old, run_job(old, target=target, backup="db", name="early", latest=True, before=between)
    )
    lost.require_images(old, {"copy": second, "early": first})
    copy = lost.export(old)["volumes"]["copy"]
    require("app" not in copy["clients"] and not copy["iops_limit"] and not copy["schedules"], copy)

    say("under its old name, the volume gets all that a target without a key can be trusted with")
    old.tool("volume", "delete", "db", "--now", "--yes")
    require("does not admit plain:127" in restore(old, target, "db", "db", "--latest").stderr, "no")
    expected["clients"] = ["app"]
    require(lost.export(old)["volumes"]["db"] == expected, lost.export(old))

    say("in another cluster, it does not write to the original's target")
    require("another cluster" in restore(new, target, "db", "db", "--latest").stderr, "no warning")
    require(lost.export(new)["volumes"]["db"] == expected | {"schedules": {}}, lost.export(new))
    refused(restore(new, target, "--all"), "needs an empty cluster")
    delete_all(old)
    delete_all(new)


def refusals(t, new, target, key):
    def require_refusal(text, *args):
        result = restore(new, target, "--all", *args)
        require(result.returncode == 1 and text in result.stderr, result)
        require(not lost.is_paused(new) and not lost.volume_names(new), "it has changed something")

    require_refusal("is encrypted")
    require_refusal("on 5 hosts", "--key-file", key, "--replicas", 5)
    require_refusal("of the class tape", "--key-file", key, "--class", "tape")
    require_refusal(
        "no configuration from before", "--key-file", key, "--before=2001-01-01T00:00:00Z"
    )
    require_refusal("of the cluster x", "--key-file", key, "--cluster", "x")
    for wrong in ["db", "--all"], ["--all", "--before=monday"], ["db"], ["db", "x", "--dry-run"]:
        require(restore(new, target, *wrong).returncode == 2, wrong)


def lists_and_times(t, old, new, target, key):
    def back_up(volumes):
        old.tool("backup", "create", volumes, target, "--key-file", key)

    for name in "db", "gone", "wal":
        old.create(name, "8M")
    first = {n: lost.fill(t, old, n, lost.LARGE_BLOCKS) for n in ("db", "gone", "wal")}
    back_up("db,wal")
    back_up("gone")
    between = next_second()
    old.tool("volume", "delete", "gone", "--now", "--yes")
    second = {n: lost.fill(t, old, n, lost.LARGE_BLOCKS) for n in ("db", "wal")}
    back_up("db,wal")
    lost.fill(t, old, "db")
    back_up("db")
    refusals(t, new, target, key)

    say("a list comes from one instant, also if the original makes another between two runs")
    lost.kill_restore(t, new, "db", target, "--key-file", key)
    third = {n: lost.fill(t, old, n) for n in ("db", "wal")}
    back_up("db,wal")
    refused(restore(new, target, "--all", "--key-file", key, "--before", between), "same --cluster")

    new.create("wal", "8M")
    require("has its name" in restore(new, target, "--all", "--key-file", key).stderr, "it passes")
    new.tool("volume", "delete", "wal", "--now", "--yes")
    new.tool("volume", "allow", "db", f"later,{lost.LOCAL}")
    result = new.json("backup", "restore", target, "--all", "--key-file", key)
    require([b["volume"] for b in result["other_backups"]] == ["gone"], result)
    require("later" in new.status("db")["clients"], "the repetition has changed a finished volume")
    lost.require_images(new, second)

    new.tool("backup", "restore", target, "db,wal", "x,y", "--latest", "--key-file", key)
    lost.require_images(new, {"x": third["db"], "y": third["wal"]})
    delete_all(new)

    say("a job restores an earlier state, and the next leader continues it")
    request = dict(target=target, key_file=key, all=True, before=between)
    job = run_job(new, **request, rate_bytes=2 << 20)
    wait_until("the first volume", lambda: "db" in lost.volume_names(new), 60, 0.1)
    status, text = new.call("POST", "/v1/backup-jobs", request | {"action": "restore"})
    require(status == 409, text)
    new.kill(leader := new.leader())
    wait_until("another manager leads", lambda: new.leader() != leader, 60, 0.1)
    result_of(new, job)
    lost.require_images(new, first)
    return first


def second_generation(t, old, new, target, key, images):
    say("the restored cluster is lost when only one of its volumes has a new backup")
    lost.destroy(old)
    next_second()
    new.tool("schedule", "resume", "--all")
    images["gone"] = lost.fill(t, new, "gone")
    new.tool("backup", "create", "gone", target, "--key-file", key)
    lost.destroy(new)

    third = lost.start_empty(t, "third")
    third.tool("backup", "restore", target, "--all", "--key-file", key)
    lost.require_images(third, images)
    delete_all(third)
    third.tool("schedule", "resume", "--all")
    return third


def retention_and_damage(t, c):
    target = t.path("states")

    def states():
        return sorted(glob.glob(f"{target}/configurations/*"))

    say("a state stays as long as the backups of its time")
    c.create("db", "4M")
    for minutes in 1, 1, 2, 3, 4:
        next_second(), next_second()
        c.set("heal-after", f"{minutes}m")
        c.tool("backup", "create", "db", target)
    before = states()
    require(len(before) == 4, before)
    c.tool("backup", "prune", target, "db", "--keep", 1, "--yes")
    require(states() == before[-2:], states())

    say("a damaged or forged state hides no other")
    delete_all(c)
    cluster, _, digest = before[-1].rsplit(".", 2)
    os.rename(before[-1], f"{cluster}.000f000000000000.{digest}")
    result = restore(c, target, "--all")
    require(result.returncode == 0 and "configuration is damaged" in result.stderr, result)
    require(c.json("cluster", "get")["heal-after"] == "3m", "it has another state")
    delete_all(c)
    c.tool("schedule", "resume", "--all")
    os.remove(states()[-1])
    unfinished = f"{target}/objects/{os.path.basename(cluster)}.unfinished-{'0' * 32}"
    with open(unfinished, "w"):
        os.utime(unfinished, (0, 0))
    c.tool("backup", "prune", target, "--keep", 0, "--yes")
    require(states() == [] and not os.path.exists(unfinished), states())


def damaged_volume(t, c, target):
    say("a damaged volume does not stop the others, and is not flagged during the pause")
    c.create("a", "4M")
    lost.fill(t, c, "a")
    c.tool("backup", "create", "a", target)
    pack = max(glob.glob(f"{target}/objects/*"), key=os.path.getsize)
    c.create("b", "4M")
    image = lost.fill(t, c, "b")
    c.tool("backup", "create", "b", target)
    delete_all(c)

    os.remove(pack)
    result = restore(c, target, "--all")
    require(result.returncode == 1 and "1 of 2 volumes" in result.stderr, result)
    require(c.tool("backup", "verify", target, check=False).returncode == 1, "it is intact")
    require(not glob.glob(f"{target}/damaged/*"), "the paused cluster has flagged an object")
    lost.require_images(c, {"b": image})
    require("a has lost" in restore(c, target, "--all", "--salvage").stderr, "no range is named")
    require(lost.volume_names(c) == ["a", "b"], lost.volume_names(c))


def schedules_and_clusters(t, c, other):
    target = t.path("shared")
    settings = ["--every", "1d", "--keep", 2, "--backup", target]
    for name in "db", "own", "out", "wal":
        c.create(name, "4M", "--clients", lost.LOCAL)
    images = {name: lost.fill(t, c, name) for name in ("db", "own", "out", "wal")}
    c.tool("volume", "set", "out", "default-schedule", "off")
    c.tool("schedule", "set", "db,wal", *settings)
    c.tool("schedule", "set", "--template", "gold", *settings)
    c.tool("volume", "set", "own", "schedule", "gold")
    c.tool("schedule", "set", "--template", "local", "--every", "1d", "--keep", 1)
    c.tool("volume", "set", "db,wal", "schedule", "local")
    lists = [s["volumes"] for s in c.json("schedule", "list") if s["name"] == "local"]
    require(lists and all(names == ["db", "wal"] for names in lists), lists)

    def have_backups():
        return all(s["last_backup"] for s in c.json("schedule", "list") if s["target"])

    wait_until("the backups", have_backups)
    c.tool("cluster", "set", "default-schedule", "gold", "--yes")

    say("the list of a schedule comes from one instant, although each volume has a newer backup")
    for name in "db", "wal":
        lost.fill(t, c, name)
    for name in "db", "wal", "out":
        c.tool("backup", "create", name, target)
    expected, cluster = lost.export(c), c.json("status")["cluster"]
    lost.destroy(c)
    other.create("theirs", "4M")
    other.tool("backup", "create", "theirs", target)
    delete_all(other)

    refused(restore(other, target, "--all"), "several clusters")
    result = restore(other, target, "--all", "--cluster", cluster[:8])
    require("add --yes" in result.stderr and not lost.is_paused(other), result)
    result = other.tool("backup", "restore", target, "--all", "--cluster", cluster[:8], "--yes")
    require("theirs@" in result.stdout and "is not used" in result.stderr, result)
    lost.require_images(other, images)
    lost.require_same_export(other, expected)


def scenario(t):
    target, key = t.path("backups"), lost.write_key(t)
    old, new = lost.start_empty(t, "old"), lost.start_empty(t, "new", "--managers", 2)
    single_volumes(t, old, new)
    images = lists_and_times(t, old, new, target, key)
    third = second_generation(t, old, new, target, key, images)
    retention_and_damage(t, third)
    damaged_volume(t, third, t.path("damaged"))
    delete_all(third)
    third.tool("schedule", "resume", "--all")
    schedules_and_clusters(t, third, lost.start_empty(t, "other"))


main(scenario)
