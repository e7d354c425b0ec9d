#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Other users of a host can neither hold the installer's lock nor read the token of a join."""
import pathlib
import shutil
import signal

from hosts import Host
from qbdtest import main, require, run, say, wait_until

SOURCE = pathlib.Path(__file__).resolve().parents[3]


def installer_lock(t):
    """The copy of the installer has no archive, so it stops after it has taken the lock."""
    if run(["unshare", "--mount", "true"], check=False).returncode:
        say("the installer is not tested, because a mount namespace needs root")
        return

    installer = shutil.copy(SOURCE / "tools/packaging/portable/install", t.path("install"))
    script = """mount -t tmpfs run /run || exit
        install -m 644 /dev/null /run/qbd-install.lock
        exec 8</run/qbd-install.lock && flock 8
        sh "$0" 8<&-
        stat -c %a /run/qbd-install.lock"""
    result = run(["unshare", "--mount", "sh", "-c", script, installer])
    require(result.stdout.split()[-1] == "600", result)
    require("another installation" not in result.stderr, result)


def join_token(t):
    a, b = Host(t, "a"), Host(t, "b")
    a.init()
    token = a.token("--role", "client")

    a.kill("*-manager", signal.SIGSTOP)
    join = t.popen(b.argv("cluster", "join", *b.options(), token))
    command_line = pathlib.Path(f"/proc/{join.pid}/cmdline")
    wait_until("the token is erased", lambda: "x" * len(token) in command_line.read_text())

    a.kill("*-manager", signal.SIGCONT)
    require(join.wait() == 0, "the join has failed")


def scenario(t):
    installer_lock(t)
    join_token(t)


main(scenario)
