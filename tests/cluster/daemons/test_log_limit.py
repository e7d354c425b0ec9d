#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Without systemd, a daemon drops the oldest lines of a log that has become too large."""
import os
import subprocess
from pathlib import Path

from hosts import Host
from qbdtest import BIN, MIB, main, require, wait_until

LIMIT, KEPT = 32 * MIB, 8 * MIB
OLD_LINE = "2026-01-31T12:00:00.000Z old warning: " + "x" * 961 + "\n"
NEWEST_LINE = "2026-01-31T12:00:01.000Z old info: the newest line\n"


def fill(log):
    with open(log, "a") as f:
        f.write(OLD_LINE * (LIMIT // len(OLD_LINE) + 1) + NEWEST_LINE)


def require_trimmed(log):
    """The daemon has continued behind the kept lines."""

    def is_trimmed():
        return log.stat().st_size < LIMIT and log.read_text().partition(NEWEST_LINE)[2]

    wait_until(f"{log} is trimmed", is_trimmed)
    text = log.read_text()
    require(text.startswith(OLD_LINE), f"{log} begins with a part of a line")
    require(KEPT - len(OLD_LINE) < len(text) < KEPT + MIB, f"{log} has {len(text)} bytes")


def a_users_file_stays_whole(t):
    log = t.path("redirected")
    fill(log)
    size = os.path.getsize(log)
    with open(log, "a") as f:
        subprocess.run([f"{BIN}/qbd-replica", "--state", t.path("missing")], stderr=f)
    require(os.path.getsize(log) > size, "the daemon has trimmed the file, or has not logged")


def scenario(t):
    a = Host(t, "a")
    a.init()
    logs = [Path(a.dir, "logs", f"a-{name}.log") for name in ("disk1", "frontend", "manager")]

    for log in logs:
        fill(log)
    a.qbd("cluster", "stop")  # Each running daemon logs that.
    for log in logs:
        require_trimmed(log)

    for log in logs:
        log.write_text("")
        fill(log)
    started = a.qbd("cluster", "start")
    require("xxx" not in started.stderr, "the command repeats the warnings of an earlier start")
    for log in logs:
        require_trimmed(log)

    a_users_file_stays_whole(t)


main(scenario)
