#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""One disk of a coded volume is too full to catch up, and another one is lost.

`qbd recover` cannot help and says so. The export has all data.
"""
import os

from coded import CodedCluster
from qbdtest import QBD, REPLICAS, main, require, run, wait_until

REPLICA = os.path.join(os.path.dirname(QBD), "qbd-replica")
DATA_MIB = 100


def scenario(t):
    c = CodedCluster(t, f"{DATA_MIB}M", "--capacity", "192M")
    c.qbd("volume", "create", "filler", "130M", "--replicas=1")
    t.write_random(c.uri("filler"), "filler", 130)
    full = c.show("filler")["members"][0]["disk"]
    lost, survivor = (disk for disk in REPLICAS if disk != full)
    t.write_random(c.uri("db"), "data", 1)
    wait_until("no fragment is temporary", lambda: c.show()["temporary_bytes"] == 0, 60, 0.5)
    c.kill(full)
    t.write_random(c.uri("db"), "data", DATA_MIB)
    c.restart(full)

    def is_stalled():
        return any(p["code"] == "resync_stalled" for p in c.json("status")["problems"])

    wait_until(f"the resync of {full} waits for space", is_stalled, 90, 0.5)
    c.destroy(lost)
    for name in "manager-1", "nbdserver-1":
        c.kill(name)
    for options in ("--volume", "db"), ("--volume", "db", "--from", survivor), ("--all",):
        result = c.qbd("recover", *options, "--i-accept-data-loss", check=False)
        output = result.stdout + result.stderr
        require(result.returncode == 1 and "db: recovered" not in output, f"a success: {result}")
        for words in f"qbd disk grow {full}", "qbd-replica export":
            require(words in output, f"the refusal lacks '{words}': {result}")
    c.kill("all")
    dirs = [os.path.join(c.local.dir, "data", disk) for disk in (full, survivor)]
    run([REPLICA, "export", "db", t.path("image"), *dirs])
    run(["cmp", t.path("image"), t.path("data")])


main(scenario)
