#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A holder with a local copy sends a large write once while its link is the limit, and otherwise
twice (docs/internals/chained-writes.md). The simulator has no TCP, so this test also covers the
detection of that limit."""
import re
import signal

import nbd
from chains import STREAM, require_sent, slow_down
from hosts import enter_network, make_host, make_switch
from qbdtest import eventually, main, require, verify, wait_until


def read_counter(host, name):
    text = host.qbd("metrics").stdout
    values = re.findall(rf'(?m)^qbd_frontend_volume_{name}_total{{.*volume="db".*}} (\d+)', text)
    require(values, f"the metrics lack {name}")
    return sum(map(int, values))


def require_no_chain(t, holder, mib, *options):
    load = t.load(holder.uri("db"), *STREAM, *options)
    load.wait_progress(mib, timeout=120)
    load.finish()
    n_bytes = eventually(lambda: read_counter(holder, "chained_bytes"))
    require(n_bytes == 0, f"{n_bytes} bytes are chained on a link that is not the limit")


def scenario(t):
    make_switch()
    hosts = a, b, c = [make_host(t, number) for number in (1, 2, 3)]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    a.qbd("volume", "create", "db", "64M")
    idle = nbd.NBD()  # It keeps the volume and its counters at this holder.
    idle.connect_uri(a.uri("db"))

    # The limit is first the processor or the disks, and then the client.
    require_no_chain(t, a, 256)
    slow_down(a)
    require_no_chain(t, a, 8, "--block-size", "512K", "--rate", 1)

    load = t.load(a.uri("db"), *STREAM)
    eventually(lambda: require_sent(a, load, 0.8, 1.2))
    wait_until("the metrics show chained bytes", lambda: read_counter(a, "chained_bytes"))

    # One of the two is the passing voter.
    for host in b, c:
        host.kill("*-disk1", signal.SIGSTOP)
        load.wait_progress(16, timeout=120)
        host.kill("*-disk1", signal.SIGCONT)
        eventually(lambda: require_sent(a, load, 0.8, 1.2))
    load.finish()

    a.wait_healthy()
    verify(a.uri("db"), load.model)
    report = a.qbd("scrub", "--now", "--volume", "db", timeout=300).stdout
    rows = [line.split()[-4:] for line in report.splitlines()[1:]]
    require(rows == [["0"] * 4] * len(hosts), f"the copies differ:\n{report}")


enter_network()
main(scenario)
