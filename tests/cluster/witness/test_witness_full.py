#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The witness fills while a server is away. Each of the three ways out makes writes work again."""
import errno

import nbd
from qbdtest import MIB, Failure, main, require, say, wait_until
from two_servers import TwoServers, stop

WITNESS_MIB, SIZE_MIB = 64, 96


# Advice: witness_full
def scenario(t):
    c = TwoServers(t, "--capacity", f"{WITNESS_MIB}M")
    c.qbd("volume", "create", "db", f"{SIZE_MIB}M")
    client, image = c.connect("db"), bytearray(SIZE_MIB * MIB)

    def write(mib):
        data = t.random.randbytes(MIB)
        try:
            client.pwrite(data, mib * MIB)
        except nbd.Error as e:
            require(e.errnum == errno.ENOSPC, f"a write has failed with {e}")
            data = None
        # A write that has failed may have changed some of its blocks.
        image[mib * MIB : (mib + 1) * MIB] = data or client.pread(MIB, mib * MIB)
        return bool(data)

    def fill_witness(absent):
        layout = c.layout("db")
        stop(absent)
        if all(write(mib) for mib in range(SIZE_MIB)):
            raise Failure("the witness has taken more than its capacity")
        advice = c.wait_problem("witness_full")["advice"]
        require("replicas 1" in advice, f"the advice lacks a way out: {advice}")
        c.require_contents("db", image)
        require(c.layout("db") == layout, "qbd has given up a copy by itself")

    def require_writes():
        c.require_contents("db", image)
        c.wait_witness_empty()
        wait_until("a write succeeds", lambda: write(0), 60, 0.3)
        require(all(write(mib) for mib in range(SIZE_MIB)), "the volume is full again")

    fill_witness(c.b)
    say("the server returns")
    c.b.qbd("cluster", "start")
    c.wait_healthy()
    require_writes()

    fill_witness(c.b)
    say("another server takes its place")
    third = c.add_server("c")
    c.qbd("rebuild", "--lost", "b-disk1", "--quiet", timeout=600)
    c.wait_layout("db", ["a", "c"], ["small"])
    require_writes()

    fill_witness(third)
    say("the operator accepts one copy")
    c.qbd("volume", "set", "db", "replicas", 1)
    c.wait_layout("db", ["a"], [])
    require_writes()
    c.require_contents("db", image)


main(scenario)
