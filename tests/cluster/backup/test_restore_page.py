#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A real Chromium restores a cluster, resumes its backups, and restores a newest backup."""
import sys

import lost_cluster as lost
from chromium import Chromium, why_no_chromium
from qbdtest import SKIPPED, main, require, wait_until
from sessions import add_user

PASSWORD = "correct horse"


def scenario(t):
    c, target = lost.start_empty(t, "cluster"), t.path("backups")
    add_user(c, "alice", PASSWORD)
    c.create("db", "4M")
    c.create("scratch", "4M")
    image = lost.fill(t, c, "db")
    c.tool("backup", "create", "db", target)
    c.tool("volume", "delete", "db", "scratch", "--now", "--yes")

    with Chromium(t) as b:
        b.driver.get(c.json("status")["page"])
        b.fill("Name", "alice")
        b.fill("Password", PASSWORD)
        b.press("Log in")
        b.press("Protection")
        b.press("Backups")
        b.change("Open a target", {"Target": target}, "Open")

        b.press("Restore cluster")
        b.press("Show the plan")
        b.see("scratch has no backup")
        require(not lost.is_paused(c), "the plan has changed the cluster")
        b.confirm("Restore")
        wait_until("the restore ends", lambda: lost.volume_names(c) == ["db"])
        b.see("All backups and prunes are paused")
        wait_until("the job ends", lambda: '"running"' not in c.call("GET", "/v1/backup-jobs")[1])

        b.change("Resume backups", {}, "Resume")
        require(not lost.is_paused(c), "the pause stays")
        b.change("Restore newest", {"Volume": "db", "Name of the new volume": "copy"}, "Restore")
        wait_until("the restore ends", lambda: lost.volume_names(c) == ["copy", "db"])
        lost.require_images(c, {"db": image, "copy": image})
        b.require_quiet_console("/v1/session .* 401")


if why_no_chromium():
    print(f"SKIP: {why_no_chromium()}")
    sys.exit(SKIPPED)
main(scenario)
