#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Two copies take twice the space of their data, and a witness gives its space back."""
import os

from qbdtest import MIB, main, require, say, wait_until
from two_servers import TwoServers, allocated_bytes, stop

DATA_MIB, CHANGED_MIB = 1024, 256


def write(c, mibs):
    client, data = c.connect("db"), os.urandom(MIB)
    for mib in range(mibs):
        client.pwrite(data, mib * MIB)
    client.shutdown()
    return data


def scenario(t):
    c = TwoServers(t)
    empty = {host: allocated_bytes(host) for host in (c.a, c.b, c.small)}

    def grown_mib(*hosts):
        return sum(allocated_bytes(host) - empty[host] for host in hosts) / MIB

    def wait_for_space():
        c.wait_witness_empty()
        wait_until("the witness returns its space", lambda: grown_mib(c.small) < 64, 60, 0.5)
        wait_until("only two copies take space", lambda: grown_mib(*empty) <= 2.2 * DATA_MIB, 60)
        say(f"{DATA_MIB} MiB of data take {grown_mib(*empty):.0f} MiB")

    c.qbd("volume", "create", "db", "2G", "--replicas", 2)
    write(c, DATA_MIB)
    wait_for_space()

    stop(c.b)
    data = write(c, CHANGED_MIB)
    require(grown_mib(c.small) > CHANGED_MIB / 2, "the witness has not taken the writes")
    # No client opens the volume again, so the manager must do so (T11).
    wait_until("db is closed", lambda: not c.json("volume", "show", "db")["holder"], 60, 0.5)
    c.b.qbd("cluster", "start")
    c.wait_healthy()
    wait_for_space()
    stop(c.a)
    c.require_contents("db", data * CHANGED_MIB)


main(scenario)
