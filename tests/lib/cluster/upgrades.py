# SPDX-License-Identifier: Apache-2.0
"""Test helpers for restarts and upgrades under load."""
import os
import re
import shutil
import sys
from pathlib import Path

from hosts import Host
from qbdtest import BIN, QBD, SKIPPED, require, run, say, verify

PROGRAMS = ("qbd", "qbd-manager", "qbd-nbdserver", "qbd-replica")
SOURCE = Path(__file__).resolve().parents[3]


def last_release():
    """Returns its commit."""
    return (SOURCE / "tests/compat/baseline").read_text().split()[-1]


def build_baseline(t, commit):
    """Returns the source tree, built. It stays in the build directory for the next run."""
    if not (SOURCE / ".git").exists():
        print(f"SKIP: the test builds the commit {commit}, so run it in a git clone")
        sys.exit(SKIPPED)
    git = ["git", "-C", SOURCE]
    require(
        run([*git, "cat-file", "-e", commit], check=False).returncode == 0,
        f"this clone lacks a commit of tests/compat/baseline; run `git fetch origin {commit}`",
    )
    tree = Path(BIN).resolve().parent / f"baseline-{commit[:12]}"
    tree.mkdir(exist_ok=True)
    say(f"building {commit} in {tree}")
    run([*git, "archive", "--output", t.path("baseline.tar"), commit])
    run(["tar", "-xf", t.path("baseline.tar"), "-C", tree])
    launcher = "ccache" if shutil.which("ccache") else ""
    for argv in (
        ["cmake", "--preset", "release", f"-DCMAKE_C_COMPILER_LAUNCHER={launcher}"],
        ["cmake", "--build", "--preset", "release", "--target", "product"],
    ):
        r = run(argv, cwd=tree, timeout=2400, check=False)
        require(r.returncode == 0, f"cannot build {tree}:\n{r.stdout[-3000:]}{r.stderr}")
    return tree


def highest_level(build):
    return int(re.search(r"levels \d+ to (\d+)", run([f"{build}/qbd", "--version"]).stdout)[1])


def require_runs_from(pid, folder):
    """Compares files instead of paths, because an upgrade replaces a program under its name."""
    exe = f"/proc/{pid}/exe"
    require(
        any(os.path.samefile(exe, os.path.join(folder, name)) for name in PROGRAMS),
        f"process {pid} runs {os.readlink(exe)}, and not a program that is in {folder}",
    )


class InstalledHost(Host):
    """A host with its own copy of the programs, which install() gives it."""

    def __init__(self, t, name, *args):
        super().__init__(t, name, *args)
        self.bin = t.path(f"{name}-bin")
        os.mkdir(self.bin)

    def argv(self, *args):
        return [f"{self.bin}/qbd" if word == QBD else word for word in super().argv(*args)]

    def install(self, build):
        """Replaces the files under the running daemons, as a package manager does."""
        for name in PROGRAMS:
            os.replace(shutil.copy(f"{build}/{name}", f"{self.bin}/new"), f"{self.bin}/{name}")
        return self

    def count_daemons(self):
        """Requires that each of them runs the installed program."""
        pids = list(self.pids())
        for pid in pids:
            require_runs_from(pid, self.bin)
        return len(pids)

    def change_to(self, build):
        say(f"{self.name} changes to {build}")
        before = self.count_daemons()
        self.install(build)
        self.qbd("host", "restart", "--yes", timeout=600)  # The loads connect again by themselves.
        require(self.count_daemons() == before > 0, f"{self.name} has lost a daemon")


def start_load(t, uri, volume):
    """The default workload would tolerate EIO."""
    options = "--workload", "mixed", "--read-percent", 30, "--depth", 2, "--rate", 200
    return t.load(uri, *options, model=volume)


def finish_load(load, uri):
    load.wait_progress(20)
    report = load.finish()  # It fails after any error or wrong byte.
    say(f"{uri}: {report['writes']} writes, the longest took {report['longest_ms']:.0f} ms")
    verify(uri, load.model)
