#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Every acknowledged write survives real power cuts, on ext4 and XFS, also when the disks are full.

A single host is the sharpest test of the store, because no other replica can hide a loss. Three
hosts also test how a whole cluster returns. test_power_cuts_planted.py shows that this can fail.
"""
import contextlib

from hardware import enter_namespaces
from power import Site
from qbdtest import main, require, say

# The number of hosts, of cuts with free space, and of cuts with full disks.
SITES = [(1, 7, 3), (3, 4, 2)]


def cut_repeatedly(site, n_cuts, n_full_cuts):
    for cut in range(n_cuts + n_full_cuts):
        is_full = cut >= n_cuts
        if is_full:
            site.fill_disks()
        site.cut_under_load()
        site.check()
        say(f"{site.name}: cut {cut + 1} is good{', on full disks' if is_full else ''}")

    require(site.power.lost_blocks > 0, "no cut has lost the contents of a cache")


def scenario(t):
    for kind in "ext4", "xfs":
        for n_hosts, n_cuts, n_full_cuts in SITES:
            with contextlib.ExitStack() as stack:
                cut_repeatedly(Site(t, stack, kind, n_hosts), n_cuts, n_full_cuts)


enter_namespaces()
main(scenario)
