#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The default schedule and the managers' tests of its target, with real daemons.

Each host has a directory of its own at one path, as it has its own /etc. That directory has the
key, and a link to the share. tests/unit/manager/schedule/test_default_schedule.c covers the rules.
"""
import json
import os
import shutil
import sys
from pathlib import Path

from hosts import Host, expect_finding, refused
from qbdtest import SKIPPED, main, require, run, say, wait_until
from s3_mock import S3Mock


def make_host(t, name, *environment):
    own = Path(t.path(f"{name}-etc"))
    own.mkdir()
    script = 'mount --bind "$0" "$1" && shift && exec env "$@"'
    prefix = ["unshare", "--mount", "sh", "-c", script, str(own), t.path("etc"), *environment]
    host = Host(t, name, prefix=prefix)
    host.etc = own
    return host


def put_key(host, key):
    (host.etc / "key").touch(0o600)
    (host.etc / "key").write_text(key)


def mount(host, directory):
    (host.etc / "share").unlink(missing_ok=True)
    (host.etc / "share").symlink_to(directory)


def restart_manager(host):
    """A manager that starts tests its targets at once."""
    host.kill("*-manager")
    wait_until("the manager has ended", lambda: not any(host.pids("*-manager")))
    host.qbd("cluster", "start")


# Advice: manager_cannot_back_up
def await_findings(a, expected):
    """`expected` maps each host that must have the problem to words of its message."""

    def match():
        problems = json.loads(a.qbd("status", "--json", check=False).stdout)["problems"]
        found = {
            p["subject"]: p["message"] for p in problems if p["code"] == "manager_cannot_back_up"
        }
        return found.keys() == expected.keys() and all(expected[h] in found[h] for h in found)

    wait_until(f"the findings {expected}", match, 90, 0.5)


def contents(directory):
    return {path: path.stat().st_mtime_ns for path in [directory, *directory.rglob("*")]}


def set_template(t, a, every):
    where = "--backup", t.path("etc/share/qbd"), "--key-file", t.path("etc/key")
    a.qbd("schedule", "set", "--template", "gold", "--every", every, "--keep", 2, *where, "--yes")


def backups(t, a, volume):
    where = t.path("etc/share/qbd"), volume, "--key-file", t.path("etc/key")
    result = a.qbd("backup", "list", *where, "--json", check=False)
    return json.loads(result.stdout) if result.returncode == 0 else None


def keys_before_the_first_backup(t, a, b, c, key):
    say("one standby manager lacks the key, and one has another key")
    put_key(a, key)
    put_key(c, os.urandom(32).hex())
    set_template(t, a, "1d")
    await_findings(a, {b.name: "cannot read the key file", c.name: "has another key"})
    checks = json.loads(b.qbd("doctor", "--json", check=False).stdout)["checks"]
    expect_finding(checks, "rehearsal", "warning", "cannot read the key file", b.name)
    require(os.listdir(t.path("share")) == [], "a test has written to the target")

    put_key(b, key)
    put_key(c, key)
    restart_manager(c)
    await_findings(a, {})


def credentials(a, c, s3):
    say("one manager lacks the credentials for S3")
    options = "--every", "1d", "--keep", 1, "--backup", "s3://bucket/qbd", "--no-encryption"
    a.qbd("schedule", "set", "--template", "cloud", *options)
    await_findings(a, {c.name: "no credentials for S3"})
    require(not s3.objects, "a test has written to the bucket")
    a.qbd("schedule", "delete", "--template", "cloud")
    await_findings(a, {})


def default_schedule(t, a):
    say("without the default, a missing backup is only a note")
    for name in "db", "claim", "scratch":
        a.qbd("volume", "create", name, "16M", "--replicas", 1)
    t.write_random(a.uri("db"), "image", 4)
    a.qbd("volume", "set", "scratch", "default-schedule", "off")
    status = a.qbd("status", "--check").stdout + a.qbd("status").stdout
    require("0 of 3 volumes have a backup from the last day; 1 has opted out" in status, status)
    require("qbd cluster set default-schedule" in status, status)

    def announce():
        return a.qbd("cluster", "set", "default-schedule", "gold").stdout

    wait_until("the estimate", lambda: "first backup, which copies about 4" in announce())
    require("2 volumes get" in announce(), "the estimate counts other volumes")
    require("schedule: gold" in " ".join(a.qbd("volume", "show", "db").stdout.split()), "no name")
    refused(a.qbd("schedule", "delete", "--template", "gold", check=False), "default schedule")

    set_template(t, a, "3s")
    wait_until("the backups", lambda: a.json("status")["backups"]["recent"] == 2, 60, 0.5)
    rows = {
        row.split()[0]: row.split()[-3:-1] for row in a.qbd("volume", "list").stdout.splitlines()
    }
    require(rows["db"] == ["gold", "0m"] and rows["scratch"] == ["-", "opted_out"], rows)


def expiry(t, a):
    say("the backups of a destroyed volume expire, with their data")
    objects = Path(t.path("share/qbd/objects"))
    before = set(objects.rglob("*"))
    t.write_random(a.uri("claim"), "claim-image", 1)
    wait_until("its data", lambda: any(b["data_bytes"] for b in backups(t, a, "claim") or []), 60)
    added = [path for path in set(objects.rglob("*")) - before if path.is_file()]
    require(added, "the backup has no objects")

    a.qbd("volume", "delete", "claim", "--now", "--yes")
    wait_until("the expiry", lambda: backups(t, a, "claim") == [], 60, 0.5)
    wait_until("the space", lambda: not any(path.exists() for path in added), 60, 0.5)
    wait_until("the other backups", lambda: backups(t, a, "db"))


def other_directories(t, a, b, c):
    say("one manager has an empty mount point, and one has an old copy of the target")
    share = Path(t.path("share"))
    shutil.copytree(share / "qbd", t.path("copy/qbd"), ignore=shutil.ignore_patterns("objects"))
    copied = a.json("schedule", "list")[0]["last_snapshot"]
    wait_until("a newer backup", lambda: a.json("schedule", "list")[0]["last_backup"] > copied)
    before = contents(Path(t.path("copy")))

    os.makedirs(t.path("empty/qbd"))
    mount(b, t.path("empty"))
    mount(c, t.path("copy"))
    restart_manager(b)
    restart_manager(c)
    await_findings(a, {b.name: "has no backups", c.name: "lacks the newest backup"})
    require(contents(Path(t.path("copy"))) == before, "a test has written to the target")

    mount(b, share)
    mount(c, share)
    restart_manager(c)
    await_findings(a, {})


def deleted_by_hand(t, a, hosts):
    say("files are deleted from the target, but not those of its newest backup")
    a.qbd("cluster", "set", "default-schedule", "", "--yes")
    where = t.path("etc/share/qbd"), "--key-file", t.path("etc/key")

    def manifests():
        target = Path(t.path("share/qbd"))
        return {*target.glob("backups/*"), *target.glob("copies/*")}

    def back_up(volume):
        before = manifests()
        a.qbd("backup", "create", volume, *where)
        return manifests() - before

    def last_backups():
        return {v["name"]: v["last_backup"] for v in a.json("volume", "list")}

    for name in "all-gone", "one-gone", "kept":
        a.qbd("volume", "create", name, "16M", "--replicas", 1)
    back_up("one-gone")
    older = last_backups()["one-gone"]["snapshot"]
    doomed = back_up("one-gone") | back_up("all-gone")
    back_up("kept")
    kept = last_backups()["kept"]

    for path in doomed:
        path.unlink()
    for host in hosts:
        restart_manager(host)

    def is_withdrawn():
        last = last_backups()
        return not last["all-gone"] and (last["one-gone"] or {}).get("snapshot") == older

    wait_until("the audit", is_withdrawn, 150, 1)
    require(last_backups()["kept"] == kept, "a backup that exists was withdrawn")


def scenario(t):
    if run(["unshare", "--mount", "true"], check=False).returncode:
        print("SKIP: a mount namespace needs root")
        sys.exit(SKIPPED)

    s3 = S3Mock()
    os.mkdir(t.path("etc"))
    os.mkdir(t.path("share"))
    a, b, c = make_host(t, "a"), make_host(t, "b"), make_host(t, "c", "AWS_ACCESS_KEY_ID=")
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    for host in a, b, c:
        mount(host, t.path("share"))
    a.wait_healthy()

    leader = a.json("status")["leader"]
    require(leader.startswith("a-"), f"{leader} leads")
    keys_before_the_first_backup(t, a, b, c, os.urandom(32).hex())
    credentials(a, c, s3)
    default_schedule(t, a)
    expiry(t, a)
    other_directories(t, a, b, c)
    deleted_by_hand(t, a, [a, b, c])


main(scenario)
