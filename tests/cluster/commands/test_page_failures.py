#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""An operator deals with failures on the web page, in a real Chromium.

The cluster has three managers with TLS. A selection outlasts a search, a backup outlasts its
leader, a rollback of several volumes is never half done unnoticed, and disks and hosts can be
replaced and removed.
"""
import json
import subprocess
import sys

from chromium import Chromium, why_no_chromium
from hosts import SMALL, Api, Host
from qbdtest import MIB, QBD, SKIPPED, main, require, run, say, wait_until

PASSWORD = "correct horse"
PAGE_NAME = "qbd.test"
PAGE_VOLUMES = 50
CAPACITY = "--capacity", "256M"
# A disk has room for two versions of the large volume, but not for the third of a rollback.
LIST_MIB = {"app": 1, "big": 88, "log": 1}


class Rig:
    def __init__(self, t):
        self.t, self.hosts = t, [Host(t, name) for name in "abc"]
        first = self.hosts[0]
        first.init(*CAPACITY)
        for host in self.hosts[1:]:
            host.join(first.token(), *CAPACITY, host.disk())

        first.qbd("cluster", "set", "rebalance", "off")
        add_user = [QBD, "user", "add", "ann", "--root", first.dir]
        subprocess.run(add_user, input=PASSWORD, text=True, check=True)

        # The first leader's host is the one that fails, so the commands run on another one.
        self.qbd = first.qbd
        self.failing = self.leader()
        self.lasting = next(host for host in self.hosts if host is not self.failing)
        self.qbd, self.json, self.uri = self.lasting.qbd, self.lasting.json, self.lasting.uri
        self.api = Api(self.lasting, self.lasting)

    def status(self):
        return json.loads(self.qbd("status", "--json", check=False).stdout or "{}")

    def leader(self):
        name = wait_until("a manager leads", lambda: self.status().get("leader"), 60, 0.1)
        return next(host for host in self.hosts if name == f"{host.name}-manager")

    def destroy(self, *volumes):
        """The disks are small, so the next step needs the space."""
        self.qbd("volume", "delete", *volumes, "--now", "--yes")
        wait_until(
            "the space is free",
            lambda: all(disk["used_bytes"] < 4 * MIB for disk in self.json("disk", "list")),
            60,
        )

    def names(self, noun):
        return sorted(item["name"] for item in self.json(noun, "list"))


def log_in(b):
    b.fill("Name", "ann")
    b.fill("Password", PASSWORD)
    b.press("Log in")
    b.see("Log out")


def select(b, *volumes):
    b.press("Volumes")
    for name in volumes:
        b.fill("Search", name)
        b.see("1 to 1 of 1")
        b.use("input", f"Select {name}", None)
    b.see(f"{len(volumes)} volumes selected")


def test_selection(r, b):
    """A tick stays while the operator turns the page and searches."""
    many = [f"v{i:02}" for i in range(PAGE_VOLUMES + 1)]
    for name in many:
        r.api.expect(201, "POST", "/v1/volumes", {"name": name, "size_bytes": MIB, "replicas": 1})
    before = r.names("volume")

    b.press("Volumes")
    b.use("input", "Select v00", None)
    b.see(f"of {len(before)}", "footer")
    b.press("Next")
    b.use("input", "Select v50", None)
    b.fill("Search", "v17")
    b.see("1 to 1 of 1")
    b.use("input", "Select v17", None)
    b.see("Not in this list: v00, v50")
    b.change("Delete", {'Type "delete 3" to confirm': "delete 3"}, "Delete 3 volumes")
    b.miss("selected")

    left = r.names("volume")
    require(set(before) - set(left) == {"v00", "v17", "v50"}, f"these volumes are left: {left}")


def test_backup(r, b):
    """The limit keeps the backup running until its leader has died."""
    r.qbd("volume", "create", "db", "64M")
    r.t.write_random(r.uri("db"), "db", 64)
    r.qbd("volume", "set", "db", "iops-limit", 10)
    r.qbd("volume", "set", "db", "bandwidth-limit", "1M")
    b.press("Volumes")
    b.press("db")
    b.see("db", "h1")
    b.change("Back up", {"Target": r.t.path("backups")}, "Back up")
    b.see("Running", "[aria-label=Jobs]")
    r.failing.kill("*-manager")

    # The page was opened by a name, and still leads to the other managers.
    b.see(r.lasting.address, "#stale")
    r.leader()
    b.press(f"Try {r.lasting.name}-manager at {r.api.address}")
    log_in(b)
    b.see("Back up db", "[aria-label=Jobs]")

    # The backup ends while the operator considers stopping it.
    b.press("Stop: back up db")
    for limit in "iops-limit", "bandwidth-limit":
        r.qbd("volume", "set", "db", limit, "none")
    b.see("Done", "[aria-label=Jobs]")
    b.confirm("Stop job")
    b.see("had already finished", "#toasts")
    b.see("db@", "[aria-label='In the target']")
    run([QBD, "backup", "verify", r.t.path("backups")])

    ends = [e for e in r.json("events") if e["code"] == "backup_job_done"]
    require(len(ends) == 1, f"the backup has these events of its end: {ends}")
    b.press("Events")
    b.fill("Search", "backup_job_done")
    for text in "db", r.t.path("backups"), "ann":
        b.see(text, "tbody tr:only-child")
    r.destroy("db")


def write_versions(r):
    for name, mib in LIST_MIB.items():
        r.qbd("volume", "create", name, f"{mib}M")
    for snapshot in "first", "second":
        for name, mib in LIST_MIB.items():
            r.t.write_random(r.uri(name), name, mib)
        r.qbd("snapshot", "create", f"{','.join(LIST_MIB)}@{snapshot}")


def test_refused_rollback(r, b):
    """Each small volume would fit, but the list does not."""
    select(b, *LIST_MIB)
    b.press("Common snapshots")
    b.choose("id", next(s["id"] for s in r.json("snapshot", "list") if s["name"] == "first"))
    b.choose("verb", "Roll back")
    b.press("Continue")
    b.press("Roll back")
    b.see("free space", "dialog .notice.error")
    require("Rolled" not in b.text("#toasts"), "the page reports a success")
    b.press("Cancel")
    b.see("Failed", "[aria-label='Rollbacks and clones']")
    for name in LIST_MIB:
        r.t.compare(r.uri(name), name)


def test_stopped_rollback(r, b):
    """A forced rollback stalls at the full disks, so the operator stops it in the middle."""
    ids = [volume["id"] for volume in r.json("volume", "list")]
    body = {"volume_ids": ids, "snapshot": "first", "force": True}
    job = r.api.expect(202, "POST", "/v1/rollbacks", body)
    path = f"/v1/jobs/{job['id']}"
    wait_until("the copy begins", lambda: r.api.expect(200, "GET", path)["step"] == "copying", 60)

    b.change(f"Stop: {job['title']}", {}, "Stop job")
    b.fill("Search", "big")
    b.see("half rolled back", "tbody .tag")
    b.see("Degraded", "tbody")
    b.press("Events")
    b.fill("Search", "rollback_job_canceled")
    b.see("big", "tbody tr:only-child")

    say("the problem offers its remedy as a button")
    problem = next(p for p in r.status()["problems"] if p["code"] == "rollback_incomplete")
    text = problem["remedies"][0]["text"]
    b.press("Volumes")
    b.press(problem["subject"])
    b.change(text[0].upper() + text[1:], {}, "Confirm")
    b.miss("mixture", ".problems")
    r.destroy(*LIST_MIB)


def remove_disk(b, name):
    """The manager refuses until the other disks have verified their copies of its replicas."""

    def submit():
        b.script("document.querySelector('dialog[open] form')?.requestSubmit()")
        return b.count("dialog") == 0

    b.press(f"Remove: {name}")
    b.press("Remove disk")
    wait_until("the manager removes the disk", submit, 60, 0.5)


def remove_host(b, name):
    b.press(f"Remove: {name}")
    b.fill(f'Type "{name}" to confirm', name)
    b.press("Remove host")


def test_disks(r, b):
    """A new host replaces the one whose manager has died, and then drains one of its own disks."""
    r.qbd("volume", "create", "mail", "4M")
    r.t.write_random(r.uri("mail"), "mail", 4)
    spare = Host(r.t, "d")
    spare.join(r.lasting.token(), *CAPACITY, spare.disk())
    r.failing.kill()

    dead = f"{r.failing.name}-disk1"
    b.press("Hosts")
    b.change(f"Replace: {dead}", {}, "Replace")
    b.see("can be removed", "tr.disk")
    remove_disk(b, dead)
    require(dead not in r.names("disk"), "the dead disk is still in the cluster")

    remove_host(b, r.failing.name)
    b.see("key of the CA", "dialog")
    b.confirm("Close")
    require(r.failing.name not in r.names("host"), "the dead host is still in the cluster")

    say("the refusal to remove a host offers the drain of its disk")
    spare.qbd("disk", "add", spare.disk(2), *SMALL, *CAPACITY)
    remove_host(b, "d")
    b.press("Drain the disk d-disk1")
    b.press("Confirm")
    wait_until("the question closes", lambda: b.count("dialog") == 1, 60, 0.1)
    b.confirm("Cancel")
    b.see("Drained", "tr.disk")
    remove_disk(b, "d-disk1")

    wanted = [f"{host.name}-disk1" for host in r.hosts if host is not r.failing] + ["d-disk2"]
    require(r.names("disk") == wanted, f"the cluster has the disks {r.names('disk')}")
    r.t.compare(r.uri("mail"), "mail")


def scenario(t):
    r = Rig(t)
    with Chromium(t, f"--host-resolver-rules=MAP {PAGE_NAME} {r.failing.address}") as b:
        port = r.failing.node("manager")["client_address"].rsplit(":", 1)[1]
        b.driver.get(f"https://{PAGE_NAME}:{port}/")
        log_in(b)
        say("the cluster and the browser run")
        test_backup(r, b)
        say("a backup outlasts its leader")
        write_versions(r)
        test_refused_rollback(r, b)
        test_stopped_rollback(r, b)
        say("no rollback is half done unnoticed")
        test_disks(r, b)
        say("disks and hosts can be replaced")
        test_selection(r, b)
        b.require_quiet_console("Failed to load resource")


if why_no_chromium():
    print(f"SKIP: {why_no_chromium()}")
    sys.exit(SKIPPED)
main(scenario)
