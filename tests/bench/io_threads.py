#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Measures how much CPU time the I/O threads take from a volume's thread.

    QBD_BIN=build/release/bin QBD_TEST_DIR=/dev/shm tests/bench/io_threads.py

A client writes requests of 1 MiB. Its connection and those to the three replicas use TLS. Two front
ends take turns for QBD_ROUNDS rounds (default 5) of QBD_SECONDS (default 2). One of them has no I/O
threads, because it starts with a single core. The other one always uses them, because a machine
that runs the whole cluster may not be able to saturate a front end.
"""
import json
import os
import re
import statistics
import sys

import nbd

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "cluster"))

from hosts import Host  # noqa: E402
from qbdtest import QBD, cpu_usage, main, require, run, say, wait_until  # noqa: E402

SECONDS = os.environ.get("QBD_SECONDS", "2")
ROUNDS = int(os.environ.get("QBD_ROUNDS", "5"))
LOAD = "--workload", "seq-write", "--overwrite", "--runtime", SECONDS
FIGURES = "volume's thread, ms per MiB", "all threads, ms per MiB", "MiB/s"


def restart_frontend(t, host, prefix=(), options=()):
    """Leaves the new process on all cores, with a client that keeps the host's volume there."""
    with open(f"/proc/{next(host.pids('*-frontend'))}/cmdline") as f:
        argv = f.read().rstrip("\0").split("\0")
    host.kill_frontend()
    with open(t.path(f"{host.name}.log"), "w") as log:
        host.frontend = t.popen([*prefix, *argv, *options], stderr=log)
    uri = host.uri(host.name)
    wait_until("it serves", lambda: run(["nbdinfo", "--size", uri], check=False).returncode == 0)
    for thread in threads_of(host):
        os.sched_setaffinity(thread, os.sched_getaffinity(0))
    host.client = nbd.NBD()
    host.client.connect_uri(uri)


def threads_of(host):
    """Returns the names of the reactors' threads and the I/O threads, by their ids."""
    table = run(["ps", "-L", "-o", "tid=,comm=", str(host.frontend.pid)]).stdout
    rows = (line.split() for line in table.splitlines())
    return {int(tid): name for tid, name in rows if re.fullmatch(r"qbd-(nbdserver|io|\d+)", name)}


def cpu_seconds(host):
    """Returns the CPU time of the front end's I/O threads, and that of its reactors."""
    seconds = {True: 0, False: 0}
    for thread, name in threads_of(host).items():
        seconds[name == "qbd-io"] += cpu_usage(thread)[0]
    return seconds[True], seconds[False]


def bench(host, *options):
    uri = host.uri(host.name).replace("nbd:", "nbds:") + f"?tls-certificates={host.dir}/tls"
    return json.loads(run([QBD, "bench", uri, "--json", "--quiet", *options]).stdout)


def measure(host):
    before = cpu_seconds(host)
    writes = bench(host, *LOAD)["write"]
    io, own = (1000 * (b - a) / writes["ops"] for a, b in zip(before, cpu_seconds(host)))
    return own, own + io, writes["iops"]


def scenario(t):
    first, *hosts = (Host(t, name) for name in ("first", "without", "with"))
    first.init()
    for host in hosts:
        host.join(first.token(), host.disk())
    for host in hosts:
        create = "volume", "create", host.name, "64M"
        wait_until("the volume exists", lambda: first.qbd(*create, check=False).returncode == 0)
    restart_frontend(t, hosts[0], prefix=["taskset", "-c", str(min(os.sched_getaffinity(0)))])
    restart_frontend(t, hosts[1], options=["--inject", "saturation"])
    for host in hosts:
        journal = "--journal", t.path(f"{host.name}.journal")
        bench(host, *LOAD, "--verify", *journal)
        bench(host, "--check", *journal)
    rounds = [[measure(host) for host in hosts] for _ in range(ROUNDS)]
    for i, figure in enumerate(FIGURES):
        columns = zip(*((a[i], b[i], b[i] / a[i]) for a, b in rounds))
        before, after, ratio = map(statistics.median, columns)
        say(f"{figure}: {before:.2f} without I/O threads, {after:.2f} with them; ratio {ratio:.2f}")
    for host in hosts:
        host.frontend.terminate()
        require(host.frontend.wait() == 0, f"the front end '{host.name}' has failed")


if __name__ == "__main__":
    main(scenario)
