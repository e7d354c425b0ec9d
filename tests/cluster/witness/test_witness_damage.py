#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A block of a wide volume is damaged on the only copy that runs. A read of several blocks waits
for the other copy, and the status names the block's offset in the volume. Healing replaces the
absent copy, which repairs the block when it returns."""
import glob
import os

import nbd
from qbdtest import MIB, main, require, wait_until
from two_servers import TwoServers, stop

BLOCK = 4096
OFFSET = 3001 * MIB
# A new replica would replay a shorter log, which can still have the intact block.
LONG_LOG_ENTRIES = 300


def damage(host, block):
    """Returns false if the block is not in an extent yet."""
    for path in glob.glob(f"{host.disk()}/extents*/*"):
        with open(path, "r+b") as f:
            at = f.read().find(block)
            if at >= 0:
                os.pwrite(f.fileno(), b"rot", at)
                os.fsync(f.fileno())
                return True
    return False


def leave_a_damaged_copy(c, data):
    c.a.qbd("cluster", "stop")
    require(damage(c.a, data[5 * BLOCK : 6 * BLOCK]), "the block is in no extent")
    c.a.qbd("cluster", "start")
    c.wait_healthy()
    stop(c.b)


def healing_keeps_the_intact_copy(c, data):
    def count_parts_on_b():
        return sum("b-disk1" in part["disks"] for part in c.json("volume", "show", "db")["parts"])

    client = c.connect("db")
    for _ in range(LONG_LOG_ENTRIES):
        client.pwrite(data[:BLOCK], OFFSET)
    client.shutdown()
    leave_a_damaged_copy(c, data)
    running = c.a, c.small, c.add_server("spare")
    c.qbd("cluster", "set", "heal-after", "10s")
    wait_until("all parts are healed", lambda: count_parts_on_b() == 0, 120, 1)
    c.wait_problem("blocks_missing")
    for verb in "stop", "start":
        for host in running:
            host.qbd("cluster", verb)
    c.wait_problem("blocks_missing")
    c.b.qbd("cluster", "start")
    c.wait_healthy()
    require(c.connect("db").pread(len(data), OFFSET) == data, "the block is lost")


def scenario(t):
    c = TwoServers(t)
    c.qbd("volume", "create", "db", "64G")
    require(c.json("volume", "show", "db")["part_count"] > 1, "the volume is not wide")
    data = os.urandom(16 * BLOCK)
    client = c.connect("db")
    client.pwrite(data, OFFSET)

    def is_only_on_copies():
        shown = c.json("volume", "show", "db")
        return shown["used_bytes"] == len(data) and shown["witness_bytes"] == 0

    wait_until("only the copies have the data", is_only_on_copies, 60, 0.5)
    leave_a_damaged_copy(c, data)

    found = nbd.Buffer(len(data))
    cookie = client.aio_pread(found, OFFSET)
    message = c.wait_problem("data_unreadable")["message"]
    require(f"at byte {OFFSET + 5 * BLOCK} of db" in message, message)

    c.b.qbd("cluster", "start")
    while not client.aio_command_completed(cookie):
        client.poll(-1)
    require(found.to_bytearray() == data, "the read has returned wrong data")
    wait_until("the block is repaired", lambda: " repaired" in c.a.read("logs/a-disk1.log"))
    c.wait_healthy()
    stop(c.b)
    require(client.pread(len(data), OFFSET) == data, "the block was not repaired")
    client.shutdown()
    c.b.qbd("cluster", "start")
    healing_keeps_the_intact_copy(c, data)


main(scenario)
