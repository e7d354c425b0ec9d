#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The power cuts of test_power_cuts.py find a missing flush.

Each bug is a mutant of tests/mutants. The test links it into qbd-replica, and requires that a cut
then loses acknowledged data.
"""
import contextlib
import json
import pathlib
import runpy
import sys

from hardware import enter_namespaces
from power import Site
from qbdtest import BIN, Failure, main, run, say

MUTANTS_DIR = pathlib.Path(__file__).resolve().parents[2] / "mutants"
# The name of each mutant, and the file system on which it runs.
BUGS = {"wal-write-not-durable": "ext4", "slabs-not-flushed": "xfs"}
MOST_CUTS = 15  # The first or the second cut usually finds the bug.


def link_replica(t, name):
    """Returns the path of a qbd-replica with this mutant."""
    sys.path.append(str(MUTANTS_DIR))
    runner = runpy.run_path(str(MUTANTS_DIR / "run"))
    mutant, build = runner["mutant"], runner["Build"](pathlib.Path(BIN).parent)

    (bug,) = [m for m in mutant.read_all() if m.name == name]
    work = pathlib.Path(t.path(name))
    work.mkdir()
    return build.link("qbd-replica", mutant.apply(bug), work)


def replica_has_lost_data(site):
    """The only replica has no peer that could be ahead of it, so these problems prove a loss."""
    status = json.loads(site.first.qbd("status", "--json", check=False).stdout)
    codes = {problem["code"] for problem in status["problems"]}
    return bool(codes & {"replica_failed", "replica_lost", "replica_not_up_to_date"})


def require_loss(site):
    """Only the check of the data counts. Any other failure is one of the test."""
    for cut in range(1, MOST_CUTS + 1):
        site.cut_under_load()
        try:
            site.check_data()
        except Failure as e:
            # A replica that notices its loss does not serve the volume.
            if "cannot connect" in str(e) and not replica_has_lost_data(site):
                raise
            say(f"cut {cut} has found the bug: {e}")
            return
    raise Failure(f"{MOST_CUTS} cuts have not found the bug")


def scenario(t):
    for name, kind in BUGS.items():
        say(f"planting {name}")
        replica = link_replica(t, name)
        with contextlib.ExitStack() as stack:
            # Only the processes of this test see the mount.
            run(["mount", "--bind", replica, f"{BIN}/qbd-replica"])
            stack.callback(run, ["umount", "--lazy", f"{BIN}/qbd-replica"])
            require_loss(Site(t, stack, kind, 1))


enter_namespaces()
main(scenario)
