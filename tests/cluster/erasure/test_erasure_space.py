#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A coded volume takes 1.5 times its data, and gives the space of temporary fragments back."""
import os

from coded import CodedCluster
from qbdtest import MIB, eventually, main, require, say, wait_until

DATA_MIB, CHANGED_MIB = 1024, 256


def write(c, mibs):
    client, data = c.connect("db"), os.urandom(MIB)
    for mib in range(mibs):
        client.pwrite(data, mib * MIB)
    client.shutdown()
    return data


def scenario(t):
    c = CodedCluster(t, "2G")
    empty_mib = c.allocated_mib()

    def ratio():
        return (c.allocated_mib() - empty_mib) / DATA_MIB

    def wait_for_space():
        c.wait_at_rest()
        eventually(lambda: require(ratio() <= 1.6, f"it takes {ratio():.3f} times the data"), 60)
        say(f"the extents have grown from {empty_mib:.0f} MiB by {ratio():.3f} times the data")
        require(c.show()["raw_bytes"] == 1.5 * DATA_MIB * MIB, f"wrong space: {c.show()}")

    write(c, DATA_MIB)
    wait_for_space()

    c.kill("replica-2")
    data = write(c, CHANGED_MIB)
    wait_until("fragments are temporary", lambda: c.show()["temporary_bytes"] >= CHANGED_MIB * MIB)
    require(ratio() > 1.6, "the temporary fragments take no space")
    # No client opens the volume again, so the manager must do so.
    wait_until("db is closed", lambda: not c.show()["holder"], 60, 0.5)
    c.restart("replica-2")
    wait_for_space()
    c.kill("replica-1")
    c.require_contents("db", data * CHANGED_MIB)


main(scenario)
