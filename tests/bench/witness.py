#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Compares two copies and a witness with three copies (docs/reference/performance.md).

    QBD_BIN=build/release/bin tests/bench/witness.py

Both volumes are on the same three hosts, which use TCP and TLS.
"""
import json
import os
import re
import signal
import statistics
import sys

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "../cluster"))
from hosts import Host
from qbdtest import fio, main, run

ROUNDS = 3
WAL = ("--wal-size", "256M")
LOADS = [
    (rw, bs, depth)
    for rw in ("randwrite", "randread")
    for bs, depth in (("4K", 1), ("4K", 32), ("1M", 8))
]


def run_load(uri, rw, block_size, depth, *args):
    """Returns the number of bytes, and the bytes per second."""
    load = [f"--rw={rw}", f"--bs={block_size}", f"--iodepth={depth}", *args]
    text = run(fio(uri, "load", *load, "--output-format=json")).stdout
    side = json.loads(text[text.index("{") :])["jobs"][0][rw.removeprefix("rand")]
    return side["io_bytes"], side["bw_bytes"]


def received_bytes(host):
    """What the kernel has received for the host's replica, including the overhead of TLS."""
    text = run(["ss", "-tinH", "src", host.node("disk1")["address"]]).stdout
    return sum(map(int, re.findall(r"bytes_received:(\d+)", text)))


def compare(front, witness, load):
    timed, ratios, received, moved = [*load, "--time_based", "--runtime=2"], [], 0, 0
    for _ in range(ROUNDS):
        _, three = run_load(front.uri("three"), *timed)
        run_load(front.uri("two"), "read", "1M", 1)  # The third copy catches up meanwhile.
        before = received_bytes(witness)
        n_bytes, two = run_load(front.uri("two"), *timed)
        received, moved = received + received_bytes(witness) - before, moved + n_bytes
        ratios.append(two / three)
    print(
        *load,
        f"with two copies, divided by three: {statistics.median(ratios):.2f}",
        f"({min(ratios):.2f} to {max(ratios):.2f}); the witness receives {received / moved:.1%}",
    )


def pause(t, front, host):
    options = ("--workload", "write", "--block-size", "4K", "--connections", 1, "--depth", 1)
    load, pid = t.load(front.uri("two"), *options), next(host.pids("*-disk*"))
    for _ in range(ROUNDS):
        for number in signal.SIGSTOP, signal.SIGCONT:
            load.wait_progress(300)
            os.kill(pid, number)
    load.wait_progress(300)
    print(f"the longest write while a copy pauses: {load.finish()['longest_ms']:.0f} ms")


def scenario(t):
    hosts = {f"{name}-disk1": Host(t, name) for name in "abc"}
    front, *others = hosts.values()
    front.init(*WAL)
    for host in others:
        host.join(front.token(), host.disk(), *WAL)
    for name, copies in ("two", 2), ("three", 3):
        front.qbd("volume", "create", name, "128M", "--replicas", copies)
    shown = front.json("volume", "show", "two")
    pause(t, front, hosts[shown["disks"][0]])
    for name in "two", "three":
        run_load(front.uri(name), "write", "1M", 8)
    for load in LOADS:
        compare(front, hosts[shown["witnesses"][0]], load)


main(scenario)
