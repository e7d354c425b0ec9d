#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Large writes fill a holder's link while one host runs a commit of the file `baseline`.

    test_chain_baseline.py COMMIT

Such a host would close a connection at any message of chained writes, so it must get none.
"""
import glob
import sys

from chains import STREAM, require_sent, slow_down
from hosts import enter_network, make_host, make_switch
from qbdtest import BIN, eventually, main, require, verify
from upgrades import InstalledHost, build_baseline, wait_healthy

DIRECT, CHAINED = (1.7, 2.5), (0.8, 1.2)  # The bytes on the link for each byte written.


def check_stream(t, holder, volume, least, most):
    load = t.load(holder.uri(volume), *STREAM, model=volume)
    load.wait_progress(24, timeout=120)  # A chain would have begun by now.
    eventually(lambda: require_sent(holder, load, least, most, mib=32))
    load.finish()
    wait_healthy(holder)
    verify(holder.uri(volume), load.model)


def require_no_violation(hosts):
    paths = [path for host in hosts for path in glob.glob(f"{host.dir}/logs/*.log")]
    require(paths, "the hosts have no logs")
    for path in paths:
        with open(path, errors="replace") as log:
            require("unknown type" not in log.read(), f"{path} reports a message of a new type")


def scenario(t):
    old = build_baseline(t, sys.argv[1]) / "build/release/bin"
    make_switch()
    hosts = a, b, c = [make_host(t, number, InstalledHost).install(old) for number in (1, 2, 3)]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    for volume in "new", "old":
        a.qbd("volume", "create", volume, "64M")
    for host in a, b:
        host.change_to(BIN)
    for host in a, c:
        slow_down(host)

    # Neither an old holder nor a new one with an old voter chains anything.
    check_stream(t, c, "old", *DIRECT)
    check_stream(t, a, "new", *DIRECT)
    # The holder follows the voter's build in both directions.
    for build, bounds in (BIN, CHAINED), (old, DIRECT):
        c.change_to(build)
        check_stream(t, a, "new", *bounds)
    require_no_violation(hosts)


enter_network()
main(scenario)
