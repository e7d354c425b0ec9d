#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Like test_erasure.py, for each of the six pairs of an absent and a destroyed disk."""
import itertools

from coded import CodedCluster
from qbdtest import REPLICAS, main


def scenario(t):
    c = CodedCluster(t, "64M")
    c.start_work()
    for absent, lost in itertools.permutations(REPLICAS, 2):
        c.lose_a_current_disk(absent, lost)
    c.finish_work()
    c.local.require_clean_scrub("db")


main(scenario)
