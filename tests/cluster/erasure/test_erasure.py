#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A coded volume survives the loss of a disk that has writes which a second disk has missed."""
from coded import CodedCluster
from qbdtest import REPLICAS, main


def scenario(t):
    c = CodedCluster(t, "64M")
    c.start_work()
    c.lose_a_current_disk(*t.random.sample(REPLICAS, 2))
    c.finish_work()
    c.local.require_clean_scrub("db")


main(scenario)
