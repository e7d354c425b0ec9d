#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A real Chromium pairs a site, and adds, switches and removes a mirror on the web page."""
import subprocess
import sys

from chromium import Chromium, why_no_chromium
from qbdtest import QBD, SKIPPED, main, require
from sites import Site

PASSWORD = "correct horse"


def submit(browser, button, confirm, result, fields={}, choices={}):
    browser.press(button)
    for label, text in fields.items():
        browser.fill(label, text)
    for name, value in choices.items():
        browser.choose(name, value)
    browser.press(confirm)
    browser.see(result)


def remove(browser, name, reduction, result):
    submit(browser, f"Remove: {name}", "Remove", reduction)
    browser.press("Reduce protection")
    browser.see(result)


def scenario(t):
    a, b = Site(t, "a", 1), Site(t, "b", 1)
    token = a.hosts[0].token("--role", "site", "--name", "b")
    b.hosts[0].token("--role", "site", "--name", "a")  # A promotion would otherwise end the mirror.
    a.qbd("volume", "create", "db", "4M", "--replicas", 1)
    a.qbd("mirror", "add", "db", "--to", "b")
    add_user = [QBD, "user", "add", "ann", "--root", b.hosts[0].dir]
    subprocess.run(add_user, input=PASSWORD, text=True, check=True)
    with Chromium(t) as browser:
        browser.driver.get(f"https://{b.hosts[0].node('manager')['client_address']}/#/backups")
        browser.fill("Name", "ann")
        browser.fill("Password", PASSWORD)
        browser.press("Log in")
        browser.press("Mirrors")
        submit(browser, "Add site", "Add", "The site a was added", {"Name": "a", "Token": token})
        submit(browser, "Change: a", "Save", "The site a was saved", {"Limit per second": "50M"})
        require(b.json("site", "list")[0]["rate_bytes"] == 50 << 20, "the site has no limit")
        browser.see("50 MiB/s")
        browser.press("Change: a")
        require(browser.value("rate") == "50M", "the limit has another form than it was typed in")
        browser.press("Cancel")
        fields = {"Volumes": "db", "Other site": "a", "Interval": "5s"}
        choices = {"direction": "from", "replicas": "1"}
        submit(browser, "Add mirror", "Save", "Secondary", fields, choices)
        require(b.mirror()["every_seconds"] == 5, "the mirror has another interval")
        a.catch_up()
        a.qbd("mirror", "add", "db", "--to", "b", "--every", "9s", "--yes")
        browser.see("9s", "td.number")
        submit(browser, "Promote: db", "Promote", "site a is not demoted")
        a.qbd("mirror", "demote", "db")
        browser.press("Promote all")
        browser.see("The data of db is")
        browser.press("Promote")
        browser.see("Primary")
        submit(browser, "Demote: db", "Demote", "Demoted")
        submit(browser, "Call off: db", "Call off", "Primary")
        submit(browser, "Demote all", "Demote", "Demoted")
        remove(browser, "a", "stops the mirror with site a", "no token of another site")
        remove(browser, "db", "ends the way back", "a secondary without a mirror")
        require(b.mirror()["site"] is None, "the mirror remains")
        browser.require_quiet_console("/v1/session .* 401|accept=none.* 409")


if why_no_chromium():
    print(f"SKIP: {why_no_chromium()}")
    sys.exit(SKIPPED)
main(scenario)
