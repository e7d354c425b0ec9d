# SPDX-License-Identifier: Apache-2.0
"""Test helpers for restarts and upgrades under load."""
import os

from qbdtest import require, say, verify, wait_until

PROGRAMS = ("qbd", "qbd-manager", "qbd-nbdserver", "qbd-replica")


def require_runs_from(pid, folder):
    """Compares files instead of paths, because an upgrade replaces a program under its name."""
    exe = f"/proc/{pid}/exe"
    require(
        any(os.path.samefile(exe, os.path.join(folder, name)) for name in PROGRAMS),
        f"process {pid} runs {os.readlink(exe)}, and not a program that is in {folder}",
    )


def wait_healthy(host):
    wait_until("the cluster is healthy", lambda: host.json("status")["health"] == "ok", 90, 0.2)


def start_load(t, uri, volume):
    """The default workload would tolerate EIO."""
    options = "--workload", "mixed", "--read-percent", 30, "--depth", 2, "--rate", 200
    return t.load(uri, *options, model=volume)


def finish_load(load, uri):
    load.wait_progress(20)
    report = load.finish()  # It fails after any error or wrong byte.
    say(f"{uri}: {report['writes']} writes, the longest took {report['longest_ms']:.0f} ms")
    verify(uri, load.model)
