#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A real Chromium uses the web page of a real cluster.

It logs in, performs the daily actions, sees a killed replica within 5 s and sees it heal. Markup
is shown as text. Requests without a login, with a read-only login or from another origin change
nothing. The page says when its data is out of date, and the console stays free of errors.
"""
import http.server
import json
import os
import re
import signal
import socket
import sys
import threading
import time

from chromium import Chromium, why_no_chromium
from qbdtest import MIB, QBD, SKIPPED, Failure, main, require, run, say, wait_until
from sessions import add_user

PASSWORD = "correct horse"
MARKUP = "<img class=injected src=x onerror=alert(1)>"
NOTICE_S = 5
NOTICE_ATTEMPTS = 3
SECTIONS = ("Overview", "Hosts", "Volumes", "Trash", "Events", "Settings")

# Records when the page first shows a text, so that the test's own delays do not count.
WATCH = """
    const [text] = arguments;
    window.seenAt = null;
    new MutationObserver((changes, observer) => {
        if (document.querySelector(".problems")?.textContent.includes(text)) {
            window.seenAt = Date.now() / 1000;
            observer.disconnect();
        }
    }).observe(document.body, { subtree: true, childList: true, characterData: true });"""

# The manager refuses names with markup, so this adds it to the replies before the page reads them.
ADD_MARKUP = """
    const [markup] = arguments;
    const fetch = window.fetch;
    window.fetch = async (url, options) => {
        const reply = await fetch(url.replace(encodeURIComponent(markup), ""), options);
        const text = (await reply.text()).replace(/\\b(db|host-1|replica-1|monday)\\b/g,
            (name) => name + markup);
        return new Response(text, reply);
    };"""

# Any page may send this request to any server, because it needs no preflight.
CREATE = """
    const [url, done] = arguments;
    const body = JSON.stringify({ name: "intruder", size_bytes: 1 << 20 });
    fetch(url + "v1/volumes", { method: "POST", mode: "no-cors", credentials: "include", body })
        .then((reply) => done(reply.status), () => done(null));"""

BROKEN_LINKS = """
    const urls = [...document.querySelectorAll("main a")].map((link) => link.href);
    Promise.all(urls.map(async (url) => ((await fetch(url)).ok ? [] : url)))
        .then((all) => arguments[0](all.flat()));"""

OVERFLOWS = """
    return [...document.querySelectorAll("html, nav, .scroll")]
        .some((element) => element.scrollWidth > element.clientWidth + 1);"""

# The smallest distance between the labels of two tabs, in pixels.
TAB_GAP = """
    const boxes = [...document.querySelectorAll("nav a")].map((tab) => {
        const range = new Range();
        range.selectNode(tab.lastChild);
        return range.getBoundingClientRect();
    });
    return Math.min(...boxes.slice(1).map((box, i) => box.left - boxes[i].right));"""


def names(c, noun):
    return sorted(item["name"] for item in c.json(noun, "list"))


def log_in(b, name, password=PASSWORD):
    """Tab must select the password, and Enter must submit the form."""
    b.fill("Name", name)
    b.type("\t")
    b.script("document.execCommand('insertText', false, arguments[0])", password)
    b.type("\n")


def reduce(b, button, fields, confirmation, words):
    """Makes a change that the page must first name as a reduction."""
    b.press(button)
    for label, text in fields.items():
        b.fill(label, text)
    b.press(confirmation)
    b.see(words, "dialog:last-of-type")
    b.confirm("Reduce protection")
    b.require_quiet_console("accept=none.* 409")


def open_volume(b, name):
    b.press("Volumes")
    b.see("Volumes", "h1")
    b.press(name)
    b.see(name, "h1")


def try_to_create(b, page):
    return b.driver.execute_async_script(CREATE, page)


def test_login(c, b, page):
    b.driver.get(page)
    log_in(b, "alice", "a wrong password")
    b.see("the name or the password is wrong")
    require(try_to_create(b, page) == 401, "a request without a login was not refused")
    log_in(b, "alice")
    b.see("The cluster is healthy")
    b.require_quiet_console("/v1/(session|volumes) .* 401")


def test_create(c, b):
    b.press("Volumes")
    b.press("Create volume")
    b.fill("Name", MARKUP)
    b.fill("Size", "64M")
    b.press("Create")
    b.see(f"'{MARKUP}' is not a valid name", "dialog")
    b.fill("Name", "db")
    b.confirm("Create")
    b.see("3 of 3 replicas up to date")
    require(c.status("db")["size_bytes"] == 64 * MIB, "the volume has another size")
    b.require_quiet_console("/v1/volumes .* 400")


def test_snapshots(c, b):
    b.change("Take snapshot", {"Name": "monday"}, "Take snapshot")
    b.change("Take snapshot", {"Name": "tuesday"}, "Take snapshot")
    require(names(c, "snapshot") == ["monday", "tuesday"], "the cluster lacks the snapshots")
    b.change("Delete: db@tuesday", {}, "Delete snapshot")
    require(names(c, "snapshot") == ["monday"], "another snapshot was deleted")
    b.change("Resize", {"New size": "128M"}, "Resize")
    require(c.status("db")["size_bytes"] == 128 * MIB, "the volume has not grown")
    b.press("Clone: db@monday")
    b.fill("Name of the clone", "copy")
    b.type("\tErasure")
    b.confirm("Clone")
    b.see("copy", "h1")
    b.see("Erasure code 2+1, ")
    b.press("Overview")
    b.see("left for data with the erasure code", ".usage")
    b.see("with 3 replicas", ".usage > p:first-child")
    b.press("Volumes")
    b.see("erasure code 2+1", "tbody .tag")
    b.press("copy")
    b.see("copy", "h1")
    b.press("db")
    b.see("copy", ".tree li li li a")
    b.press("copy")
    b.see("copy", "h1")
    b.press("Delete")
    b.fill('Type "copy" to confirm', "db")
    b.press("Delete volume")
    b.see("Nothing was changed", "dialog")
    require("copy" in names(c, "volume"), "a wrong name has confirmed the deletion")
    b.fill('Type "copy" to confirm', "copy")
    b.confirm("Delete volume")
    require(names(c, "volume") == ["db", "vol0"], "the clone still exists")
    b.require_quiet_console(r"/v1/volumes/\d+.* 404")  # A poll may meet the deletion.


def test_search(b):
    b.see("vol0", "tbody")
    b.fill("Search", "d")
    b.see("1 to 1 of 1")
    b.script("document.activeElement.select()")
    b.wait_for_poll()
    kept = b.script("const e = document.activeElement; return [e.value, e.selectionStart]")
    require(kept == ["d", 0], "a poll has disturbed the search box")
    require("vol0" not in b.text("tbody"), "the search does not filter")
    b.fill("Search", "größe")
    b.see("No volume matches")


def test_properties(c, b):
    open_volume(b, "db")
    b.see("qbd attach db", "main")
    b.change("Properties", {"IOPS limit": "9000"}, "Save")
    require(c.status("db")["iops_limit"] == 9000, "the volume has no limit")
    b.press("Properties")
    b.see("Sector size", "dialog")
    b.script("document.querySelector('dialog[open] [name=sector_size_bytes]').value = 512")
    b.confirm("Save")
    require(c.status("db")["sector_size_bytes"] == 512, "the sector size is unchanged")
    b.change("Roll back: db@monday", {}, "Roll back")
    wait_until("the rollback ends", lambda: not c.status("db")["job"], 60, 0.1)
    b.change("Add schedule", {}, "Save")
    b.press("Protection")
    b.see("Snapshots only", "tbody")
    open_volume(b, "db")
    reduce(b, "Delete: daily", {}, "Delete schedule", "ends the schedule daily")
    require(not names(c, "schedule"), "the schedule still exists")
    b.press("Protection")
    b.change("Add template", {"Name": "gold"}, "Save")
    open_volume(b, "db")
    b.change("Follow template", {}, "Follow")
    require(c.json("schedule", "list")[0]["template"] == "gold", "the volume follows no template")
    b.press("Protection")
    words = "only 3 instead of 7 snapshots of the schedule gold (volume db)"
    reduce(b, "Change: gold", {"Snapshots to keep": "3"}, "Save", words)
    c.tool("schedule", "delete", "db", "--name", "gold")
    require(c.json("schedule", "list", "--templates")[0]["keep"] == 3, "the template is unchanged")
    b.press("Change: gold")
    b.fill("Backups to keep", "5")
    b.press("Save")
    b.see("Backups need a target", "dialog")
    b.fill("Target", "s3://bucket/new ")
    b.press("Save")
    b.see("choose whether its backups are encrypted", "dialog")
    b.require_quiet_console("gold.* 400")
    b.script("document.querySelector('dialog[open] [name=no_encryption]').click()")
    b.confirm("Save")
    require(c.json("schedule", "list", "--templates")[0]["target"] == "s3://bucket/new", "target")
    b.press("Settings")
    b.change("Change settings", {"default-schedule": "gold"}, "Save")
    b.see("The first backups of", "#toasts")
    b.press("Overview")
    b.see("for the first one", ".verdict")
    b.press("Volumes")
    b.see("Not yet", "tbody")
    c.tool("cluster", "set", "default-schedule", "none", "--yes")
    b.press("Protection")
    b.change("Delete: gold", {}, "Delete template")
    b.press("Mirrors")
    b.see("No mirror", "main")
    require("Promote all" not in b.text("main"), "there is nothing to promote")
    b.press("Volumes")
    for first in "db", "vol0":
        b.press("Sort by Size")
        b.see(first, "tbody tr:first-child")


def test_detach(c, b):
    c.tool("attach", "db", "--socket")
    (host,) = c.status("db")["attached_hosts"]
    shown = c.tool("status").stdout + c.tool("volume", "show", "db").stdout
    require(not re.search(r"^local( share)?:|: +-$", shown, re.M), f"useless lines in:\n{shown}")
    open_volume(b, "db")
    b.change(f"Detach by force: {host}", {}, "Detach by force")
    require(not c.status("db")["attached_hosts"], "the host is still attached")
    c.tool("detach", "db")


def test_selection(c, b):
    """One volume refuses the deletion, and the second attempt repeats only that one."""
    guests = ["guest-1", "guest-2"]
    for name in guests:
        c.create(name, "4M")
    c.tool("attach", "guest-1", "--socket")
    b.press("Volumes")
    b.see("guest-2", "tbody")
    b.use("input", "Select all", None)
    b.see("4 volumes selected")
    b.fill("Search", "guest")
    b.see("Not in this list: db, vol0")
    b.press("Clear")
    b.miss("selected")
    b.use("input", "Select all", None)
    b.see("2 volumes selected")
    b.change("Take snapshots", {"Name": "both"}, "Take snapshots")
    taken = [s["volume"] for s in c.json("snapshot", "list") if s["name"] == "both"]
    require(sorted(taken) == guests, taken)
    b.change("Properties", {"Bandwidth limit": "10MB"}, "Save")
    limited = [v["name"] for v in c.json("volume", "list") if v["bandwidth_limit_bytes"]]
    require(limited == guests, limited)
    b.press("Delete")
    for phrase, text in ("yes", "Nothing was changed"), ("delete 2", "but not for guest-1"):
        b.fill('Type "delete 2" to confirm', phrase)
        b.press("Delete 2 volumes")
        b.see(text, "dialog")
    b.see("attached", "dialog .failure")
    c.tool("detach", "guest-1")
    b.confirm("Delete 2 volumes")
    require(names(c, "volume") == ["db", "vol0"], "other volumes were deleted")
    b.require_quiet_console(r"/v1/volumes/\d+.* 409")


def test_conflict(c, b):
    c.create("grown", "4M")
    open_volume(b, "grown")
    b.press("Resize")
    b.fill("New size", "16M")
    c.tool("volume", "resize", "grown", "8M")
    b.confirm("Resize")
    b.see("(size: now 8 MiB instead of 4 MiB)", "#toasts")
    b.require_quiet_console(r"/v1/volumes/\d+.* 412")

    # Only the command checks the contents before a shrink, so the page refers to it.
    b.see("8 MiB", ".facts")
    b.press("Resize")
    b.fill("New size", "2M")
    b.press("Resize")
    b.see("qbd volume resize grown SIZE --shrink")
    require(c.status("grown")["size_bytes"] == 8 * MIB, "the volume has shrunk")
    b.press("Cancel")
    b.press("Overview")
    b.see("The cluster is healthy")
    c.tool("volume", "delete", "grown", "--now", "--yes")
    b.require_quiet_console(r"/v1/volumes/\d+.* (400|409)")


def test_hidden(c, b):
    """The list has the volumes that the summary counts, and an emptied page gives way."""
    c.create("base", "1M")
    c.tool("snapshot", "create", "base@s")
    c.tool("volume", "clone", "base@s", "heir")
    c.tool("volume", "delete", "base", "--now", "--deferred", "--yes")
    b.script("location.hash = '#/volumes?offset=50'")
    b.see("4 volumes with a total size")
    b.see("1 to 4 of 4")
    b.see("deleted, but still needed", "tbody")
    c.tool("volume", "delete", "heir", "--now", "--yes")
    b.see("1 to 2 of 2")


def test_backups_follow(t, c, b):
    """The open screen follows the backups and the prunes of a schedule, and knows its key."""
    target, key = os.path.realpath(t.path("scheduled")), t.path("key")
    with open(key, "w") as f:
        f.write("a key of the backups, which is long enough")
    os.chmod(key, 0o600)
    c.create("logs", "1M")
    c.tool("volume", "set", "logs", "claim", "shop/journal-0")
    options = "--keep", 1, "--keep-backups", 1, "--backup", target, "--key-file", key
    c.tool("schedule", "set", "logs", "--every", "5s", *options)
    b.press("Volumes")
    b.see("claim shop/journal-0", "tbody")
    open_volume(b, "logs")
    b.press("Delete")
    b.see("the claim shop/journal-0", "dialog")
    b.press("Cancel")
    b.see(target, ".last-backup")
    b.press("Open target")
    require(b.value("key_file") == key, "the dialog lacks the key of the target")
    b.confirm("Open")

    def shown():
        return re.findall(r"logs@\S+", b.text("[aria-label='In the target'] td.text"))

    first = wait_until("a backup is listed", shown, 60, 0.1)[0].split(",")[0]
    wait_until("a newer one replaces it", lambda: shown() and first not in str(shown()), 60, 0.1)
    for text in "Namespace", "shop", "journal-0":
        b.see(text, "[aria-label='In the target']")
    c.tool("volume", "delete", "logs", "--now", "--yes")
    b.change("Verify", {}, "Verify")
    b.see("Verify all backups", "[aria-label=Jobs]")


def test_hanging_target(c, b):
    """The page cancels each listing that it leaves."""

    def listings():
        jobs = json.loads(c.call("GET", "/v1/backup-jobs")[1])
        return [job["state"] for job in jobs if job["request"]["target"] == "s3://silent/qbd"]

    b.press("Protection")
    b.press("Backups")
    b.change("Open a target", {"Target": "s3://silent/qbd"}, "Open")
    for n_left in range(3):
        wait_until("a listing hangs", lambda: listings() == ["canceled"] * n_left + ["running"])
        b.press("Schedules")
        wait_until("the listing ends", lambda: "running" not in listings())
        b.press("Backups")
    b.press("Overview")


def test_access(c, b):
    b.press("Settings")
    fields = {"Name": "carol", "Password": PASSWORD, "Repeat it": PASSWORD}
    b.change("Add user", fields, "Save")
    require("carol" in names(c, "user"), "the user is missing")
    b.change("Set password: carol", {"Password": "another one", "Repeat it": "another one"}, "Save")
    b.change("Remove: carol", {}, "Remove")
    require("carol" not in names(c, "user"), "the user still exists")

    b.press("Create token")
    b.press("Create")
    b.see("only this once", "dialog")
    b.confirm("Close")
    for token in c.json("cluster", "token", "--list"):
        b.change(f"Remove: {token['id']}", {}, "Remove")
    b.see("There is no token")
    require(not c.json("cluster", "token", "--list"), "a token is left")


def test_phone(c, b):
    claim = "pvc-0b6f3c1e-7d52-4a9b-8c34-5e1f2a7d9b60"
    c.create(claim, "4M")
    b.emulate_width(390)
    sections = "Overview Hosts Load Protection Backups Mirrors Trash Events Settings Help Volumes"
    for link in *sections.split(), claim:
        b.press(link)
        b.see("Schedules" if link == "Protection" else link, "h1")
        wait_until("the screen is complete", lambda: b.count(".loading") == 0, 60, 0.1)
        require(not b.script(OVERFLOWS), f"the screen {link} is wider than a phone")
    require(b.script(TAB_GAP) >= 10, "the tabs run together")
    b.emulate_width(0)
    b.press("Overview")
    b.see("The cluster is healthy")
    c.tool("volume", "delete", claim, "--now", "--yes")


def test_mishap(t, c, b):
    """A deleted volume comes back from the trash, and also from its backup."""
    t.write_random(c.create("mail", "4M"), "data", 4)
    open_volume(b, "mail")
    b.change("Back up", {"Target": t.path("backups ")}, "Back up")  # The page trims it.
    b.see("Restore", "tbody button")
    b.press("Volumes")
    b.see(":", "tbody time")
    open_volume(b, "mail")
    b.see(os.path.realpath(t.path("backups")), ".last-backup")
    b.change("Open target", {}, "Open")
    b.see("Restore", "tbody button")
    open_volume(b, "mail")
    b.change("Delete", {'Type "mail" to confirm': "mail"}, "Delete volume")
    require("mail" not in names(c, "volume"), "the volume still exists")
    b.press("Trash")
    b.change("Undelete: mail", {}, "Undelete")
    b.see("mail", "h1")
    t.compare(c.uri_of("mail"), "data")
    b.press("Protection")
    b.press("Backups")
    (backup,) = json.loads(run([QBD, "backup", "list", t.path("backups"), "--json"]).stdout)
    c.tool("schedule", "set", "--template", "silver", "--every", "1d", "--keep", 1)
    b.press(f"Restore: {backup['name']}")
    b.fill("Name of the new volume", "db")
    b.press("Restore")
    b.see("a volume has that name", "dialog")
    b.require_quiet_console("/v1/backup-jobs .* 409")
    b.fill("Name of the new volume", "restored")
    b.script("document.querySelector('dialog[open] [name=schedule]').value = 'silver'")
    b.confirm("Restore")
    wait_until("the restore ends", lambda: "restored" in names(c, "volume"), 60, 0.1)
    t.compare(c.uri_of("restored"), "data")
    require(c.json("schedule", "list")[0]["template"] == "silver", "the restore has no schedule")
    open_volume(b, "db")
    c.tool("volume", "delete", "mail", "restored", "--yes")
    b.press("Trash")
    b.see("restored", "tbody")
    b.press("Empty trash")
    for name in "copy", "guest-1", "guest-2", "mail", "restored":
        b.see(name, "dialog .chosen")
    b.fill('Type "destroy 5" to confirm', "destroy 5")
    b.confirm("Destroy all")
    b.see("The trash is empty")
    c.create("mail", "4M")  # A viewer finds it in the trash later.
    c.tool("volume", "delete", "mail", "--yes")
    open_volume(b, "db")
    b.require_quiet_console()


def test_hosts(c, b):
    b.press("Hosts")
    b.change("Maintenance: host-2", {}, "Start maintenance")
    require(c.json("host", "list")[1]["maintenance"], "the host is not under maintenance")
    b.change("End maintenance: host-2", {}, "End maintenance")
    b.change("Drain: replica-3", {}, "Drain")
    b.see("cannot move", "tbody")  # There is no fourth disk.
    b.change("Use again: replica-3", {}, "Use again")
    require(c.json("disk", "list")[2]["state"] == "up", "the disk still drains")
    b.press("Events")
    b.see("took snapshot db@monday", "tbody")
    b.see("alice", "tbody")


def test_new_hosts(c, b):
    b.press("Hosts")
    b.press("Add disk")
    b.see("qbd disk add /dev/DRIVE", "dialog")
    b.confirm("Close")
    b.press("Add host")
    b.press("Create token")
    b.see("qbd cluster join ", "dialog code")
    require(len(c.json("cluster", "token", "--list")) == 1, "the command has no real token")
    b.confirm("Close")


def test_event_filters(b):
    def wait_for_rows(what, condition):
        wait_until(what, lambda: condition(b.text("tbody")), 60, 0.1)

    b.press("Events")
    b.see("took snapshot", "tbody")
    b.fill("Search", "MAINTENANCE")
    wait_for_rows("the search filters", lambda rows: "host-2" in rows and "snapshot" not in rows)
    b.press("Errors")
    b.see("No event matches")


def test_addresses(b, page):
    """An address may have the name of a volume in place of its id."""
    b.driver.get(f"{page}#/volumes/db")
    b.see("3 of 3 replicas up to date")
    b.see("db", "h1")
    b.driver.get(f"{page}#/volumes/unknown")
    b.see("This volume does not exist")
    b.driver.get(f"{page}#/events?volume=db")
    b.see("took snapshot db@monday", "tbody")
    b.require_quiet_console()


def test_help(b):
    b.press("Help")
    b.see("qbd support-bundle", "main")
    b.see("Back up and restore", ".documents a")
    b.see("Glossary", ".documents a")
    broken = b.driver.execute_async_script(BROKEN_LINKS)
    require(not broken, f"the manager does not serve {broken}")


def test_settings(c, b):
    """The ways to connect depend on the volume's clients, and on the setting require-tls."""
    version = c.json("status")["versions"][0]
    c.tool("volume", "allow", "db", "plain:192.0.2.0/24")
    for value, offers_plain in ("on", False), ("off", True):
        b.press("Settings")
        b.see(version, ".facts")
        b.press("Change settings")
        b.see("require-tls", "dialog")
        b.script("document.querySelector('[name=require-tls]').value = arguments[0]", value)
        b.confirm("Save")
        b.see(f"require-tls\t{value}", "tbody")
        open_volume(b, "db")
        b.see("192.0.2.0/24" if offers_plain else "needs a certificate", ".connect")
    require("needs a certificate" not in b.text(".connect"), "a plain client needs none")
    b.press("Settings")
    defaults = re.findall(r"(?m)^(\S+) +(default \(.*\))$", c.tool("cluster", "get").stdout)
    require(len(defaults) == 2, defaults)
    for name, value in defaults:
        b.see(f"{name}\t{value}", "tbody")
    b.press("Hosts")
    b.see(f"version {version}", "tbody")


def test_config(c, b):
    def choose(text):
        b.script(
            """const chosen = new DataTransfer();
            chosen.items.add(new File(["\\ufeff", arguments[0]], "cluster.json"));
            document.querySelector("[name=file]").files = chosen.files;""",
            text,
        )
        b.press("Show changes")

    b.press("Settings")
    b.script("URL.createObjectURL = (b) => { b.text().then((s) => { window.saved = s; }); }")
    b.script("HTMLAnchorElement.prototype.click = () => {}")
    b.press("Download file")
    text = wait_until("the download", lambda: b.script("return window.saved"))
    b.script("delete HTMLAnchorElement.prototype.click")
    require(text == c.tool("config", "export").stdout, f"the page has saved {text}")

    b.press("Apply file")
    b.see("File", "dialog")
    choose('{"version": 1,\n"version": 1}')
    b.see("line 2", "dialog")
    choose('{"version": 1, "settings": {"heal-after": "3h"}}')
    b.see("only after 3", "dialog")
    b.confirm("Reduce protection and apply")
    require(c.json("cluster", "get")["heal-after"] == "3h", "the file was not applied")
    c.set("heal-after", "15m")
    b.require_quiet_console("/v1/config.* 400")


def test_charts(t, c, b):
    load = t.load(c.uri_of("db"), "--size", 4 * MIB, "--workload", "write", "--rate", 500)
    open_volume(b, "db")
    b.see("decides", ".trace")
    b.press("Load")
    b.see("Load", "h1")
    b.see("db", "tbody tr:first-child")
    b.press("Overview")
    writes = """return Object.values(Chart.instances).filter((chart) => chart.data.datasets.some(
        (series) => series.label === "Write" && series.data.some((point) => point.y > 0))).length"""
    wait_until("three charts show the writes", lambda: b.script(writes) == 3, 60, 0.1)
    load.finish()


def measure_notice_s(c, b):
    """Kills a replica just after a poll, which is the worst moment, and starts it again."""
    pid = c.pid("replica-2")
    b.see("The cluster is healthy")
    b.script(WATCH, "replica-2")
    b.wait_for_poll()
    killed_at = time.time()
    os.kill(pid, signal.SIGKILL)
    seen_at = wait_until("the page shows it", lambda: b.script("return window.seenAt"), 60, 0.1)
    require(seen_at > killed_at, "the page had the problem before the replica was killed")
    b.see("2 volumes are degraded")
    b.see("Next step: Check qbd-replica on host-2")
    c.restart("replica-2")
    b.see("The cluster is healthy")
    return seen_at - killed_at


def test_failure(c, b):
    """A busy machine can only add time, so one attempt in time proves the page's speed."""
    for _ in range(NOTICE_ATTEMPTS):
        notice_s = measure_notice_s(c, b)
        say(f"the page showed the killed replica after {notice_s:.2f} s, and then its return")
        if notice_s <= NOTICE_S:
            return
    raise Failure(f"the page needs more than {NOTICE_S} s to show a killed replica")


def test_layout(c, b):
    c.create("wide", "64G")
    n_parts = c.status("wide")["part_count"]
    open_volume(b, "wide")
    b.see(f"{n_parts} parts on 3 disks")
    b.see(f"{n_parts} parts", ".line.whole")
    b.see("3 disks", ".path li.ok")
    c.kill("replica-2")
    b.see("replica-2", ".path li.error")
    b.see("2 disks", ".path li.ok")
    wait_until(
        "only the replicas on the killed disk are red",
        lambda: [b.count(f".cells .{tone}") for tone in ("ok", "warning", "error")]
        == [2 * n_parts, n_parts, n_parts],
    )
    b.press("Volumes")
    b.see("2\u00a0of\u00a03", "tbody .flag.warning")
    open_volume(b, "wide")
    c.restart("replica-2")
    c.tool("volume", "resize", "wide", "65G")
    b.see("65 GiB", ".axis > :last-child")
    b.press("Overview")
    b.see("The cluster is healthy")
    c.tool("volume", "delete", "wide", "--now", "--yes")


def test_markup(c, b):
    def require_text(text, selector):
        b.see(text + MARKUP, selector)
        require(b.count(".injected") == 0, f"{selector} has turned a name into an element")

    # A client list really accepts markup, and the event of its change repeats it.
    c.tool("volume", "set", "db", "clients", MARKUP)
    b.script(ADD_MARKUP, MARKUP)
    b.press("Events")
    require_text("", "tbody")
    b.press("Hosts")
    require_text("host-1", ".host")
    require_text("replica-1", ".disk")
    b.press(f"Maintenance: host-1{MARKUP}")
    require_text("host-1", "dialog .notice")
    b.press("Cancel")
    open_volume(b, "db" + MARKUP)
    require_text("Admits ", ".facts")
    require_text("host-1", ".path")
    require_text("monday", ".tree")
    b.require_quiet_console()


def test_other_origin(c, b, page):
    """Another port is another origin but the same site, so the browser does send the cookie."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        b.driver.get(f"http://127.0.0.1:{server.server_port}/")
        try_to_create(b, page)
        server.shutdown()
    require(names(c, "volume") == ["db", "vol0"], "a page of another origin has created a volume")
    b.require_quiet_console("/v1/volumes .*(403|BLOCKED_BY)")
    b.driver.get(page)
    require(try_to_create(b, page) == 201, "the same request must work from the page's own origin")
    c.tool("volume", "delete", "intruder", "--yes")


def test_read_only(c, b, page):
    def require_no_actions():
        buttons = b.text("main button:not([aria-pressed])")
        require(not buttons, f"a read-only login sees the buttons {buttons}")
        require(b.count(".select") == 0, "a read-only login can select volumes")

    b.script("import('/assets/dialog.js').then((m) => m.toast('error', 'A secret has failed.'))")
    b.press("Volumes")
    b.see("A secret", "#toasts")
    b.press("Log out")
    b.see("Log in to qbd")
    require(
        not b.text("#toasts") and "#" not in b.driver.current_url, "the session has left traces"
    )
    log_in(b, "bob")
    texts = "healthy", "replica-3", "vol0", "mail", "restored", "heal-after"
    for section, text in zip(SECTIONS, texts, strict=True):
        b.press(section)
        b.see(section, "h1")
        b.see(text, "main")
        require_no_actions()
    open_volume(b, "db")
    b.see("monday", ".tree")
    require_no_actions()
    require(try_to_create(b, page) == 403, "a request of a read-only login was not refused")
    require(names(c, "volume") == ["db", "vol0"], "a refused request has created a volume")
    b.require_quiet_console("/v1/volumes .* 403|/v1/.* 401")  # A poll may meet the logout.


def test_outage(c, b):
    for name in "replica-1", "replica-2":
        c.kill(name)
    b.see("Outage since", "#stale")
    b.see("Outage", "#health")
    for name in "replica-1", "replica-2":
        c.restart(name)
    b.see("Healthy", "#health")


def test_together(c, b):
    def use_common(action, confirm, result):
        b.press("Common snapshots")
        b.see("both", "dialog")
        b.script("document.querySelector('[name=verb]').value = arguments[0]", action)
        b.press("Continue")
        b.press(confirm)
        b.see(result, "#toasts")

    b.press("Overview")
    b.press("Volumes")
    for name in "left", "right":
        c.create(name, "1M")
        b.use("input", f"Select {name}", None)
    b.see("2 volumes selected")
    b.press("Take snapshots")
    b.fill("Name", "both")
    b.press("Take snapshots")
    b.see("Took 2 snapshots", "#toasts")
    b.press("Clone")
    b.fill("Clone of right", "no name")
    b.press("Clone")
    b.see("not a valid name", "dialog")
    require("left-clone" not in names(c, "volume"), "an invalid name has left a clone")
    b.require_quiet_console("/v1/clones .* 400")
    b.fill("Clone of right", "right-clone")
    b.confirm("Clone")
    c.tool("volume", "delete", "left-clone", "right-clone", "--now", "--yes")
    use_common("Clone", "Clone", "Cloned 2 volumes")
    use_common("Roll back", "Roll back", "Rolled 2 volumes back")
    use_common("Delete", "Delete snapshots", "Deleted 2 snapshots")
    b.press("Add schedule")
    b.press("Save")
    b.see("The schedule daily was saved", "#toasts")
    c.tool("schedule", "delete", "left,right", "--name", "daily")
    c.tool("volume", "delete", "left-clone", "right-clone", "left", "right", "--now", "--yes")
    b.require_quiet_console()


def test_lost_manager(c, b):
    c.kill("manager-1")
    b.see("This is the state of", "#stale")
    b.see("Unknown", "#health")
    b.see("db", "main.stale h1")
    c.restart("manager-1")
    b.see("Your session has ended")
    b.require_quiet_console("/v1/.*(ERR_|401|503)")


def scenario(t):
    # The managers take this server for S3. It never answers.
    silent = socket.create_server(("127.0.0.1", 0))
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(AWS_ENDPOINT_URL=f"http://127.0.0.1:{silent.getsockname()[1]}", no_proxy="*")
    os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")

    c = t.cluster()
    c.start("--size", "64M", "--wal-size", "64M", "--extent-size", "64M", "--no-polling")
    add_user(c, "alice", PASSWORD)
    add_user(c, "bob", PASSWORD, "--read-only")
    page = c.json("status")["page"]
    with Chromium(t) as b:
        say("the cluster and the browser run")
        test_login(c, b, page)
        test_create(c, b)
        test_snapshots(c, b)
        test_search(b)
        test_together(c, b)
        test_hosts(c, b)
        test_new_hosts(c, b)
        test_event_filters(b)
        test_addresses(b, page)
        test_help(b)
        test_settings(c, b)
        test_config(c, b)
        test_properties(c, b)
        test_detach(c, b)
        test_selection(c, b)
        test_mishap(t, c, b)
        test_conflict(c, b)
        test_hidden(c, b)
        test_backups_follow(t, c, b)
        test_access(c, b)
        test_phone(c, b)
        test_hanging_target(c, b)
        say("the daily actions work")
        test_charts(t, c, b)
        test_failure(c, b)
        test_layout(c, b)
        test_markup(c, b)
        say("markup is shown as text")
        test_other_origin(c, b, page)
        test_read_only(c, b, page)
        say("another origin and a read-only login change nothing")
        test_outage(c, b)
        test_lost_manager(c, b)


if why_no_chromium():
    print(f"SKIP: {why_no_chromium()}")
    sys.exit(SKIPPED)
main(scenario)
