#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Compares the sockets of attachments with a direct TLS connection to the holder.

The cluster has three storage hosts and a client host. The load is qbd bench with random 4 KiB
requests at depth 32. The three paths take turns for QBD_ROUNDS rounds (default 7) of QBD_SECONDS
(default 1). Each ratio is the median of the rounds' ratios.
"""
import json
import os
import statistics
import sys

import nbd

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "cluster"))

from hosts import Host  # noqa: E402
from qbdtest import QBD, main, run, say, wait_until  # noqa: E402

SECONDS = os.environ.get("QBD_SECONDS", "1")
ROUNDS = int(os.environ.get("QBD_ROUNDS", "7"))


def rate(uri, workload, *options):
    argv = [QBD, "bench", uri, "--workload", workload, "--json", "--quiet", *options]
    report = json.loads(run(argv + ["--overwrite"] * (workload != "read")).stdout)
    return report[workload.removeprefix("seq-")]["iops"]


def scenario(t):
    holder, *others, client = (Host(t, name).shorten_sockets() for name in ("a", "b", "c", "app"))
    holder.init()
    for host in others:
        host.join(holder.token(), host.disk())
    client.join(holder.token("--role", "client"))
    create = "volume", "create", "db", "64M"
    wait_until("the volume exists", lambda: holder.qbd(*create, check=False).returncode == 0)
    holder.qbd("volume", "set", "db", "clients", "a,app")
    sockets = {"storage host": holder.attach_socket("db", "--shared")}
    idle = nbd.NBD()  # This connection keeps the volume at its holder.
    idle.connect_uri(sockets["storage host"])
    sockets["client host"] = client.attach_socket("db", "--shared")
    direct = holder.uri("db+holder").replace("nbd:", "nbds:")
    direct += f"?tls-certificates={client.dir}/tls"
    rate(direct, "seq-write", "--ops", "64")
    for workload in "read", "write":
        rounds = [
            {uri: rate(uri, workload, "--runtime", SECONDS) for uri in (direct, *sockets.values())}
            for _ in range(ROUNDS)
        ]
        say(f"{workload}, direct: {statistics.median(r[direct] for r in rounds):.0f} per second")
        for name, uri in sockets.items():
            say(f"{workload}, {name}: {statistics.median(r[uri] / r[direct] for r in rounds):.2f}")


if __name__ == "__main__":
    main(scenario)
