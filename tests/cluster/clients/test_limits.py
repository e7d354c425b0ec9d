#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume's limits on IOPS and bandwidth hold for clients at two front ends, and without the
manager and the first holder. Only upper bounds on the rates are checked, so a slow machine passes.
"""
import re
import time

import nbd

from qbdtest import BLOCK, MIB, main, require, say, wait_until

IOPS, BANDWIDTH = 20, 2 * MIB
BURST_S = 0.3  # The burst of 0.1 s, and a margin for the front end's coarse view of the time.


def transfer(clients, count, size):
    """Each client sends its reads and writes at once. Returns the seconds until the last reply."""
    began = time.monotonic()
    sent = [
        (h, (h.aio_pwrite if i % 2 else h.aio_pread)(nbd.Buffer(size), 0))
        for h in clients
        for i in range(count)
    ]
    while any(h.aio_in_flight() for h in clients):
        for h in clients:
            if h.aio_in_flight():
                h.poll(5)
    for h, cookie in sent:
        h.aio_command_completed(cookie)  # It raises the error of a request.
    return time.monotonic() - began


def require_limit(clients, count, size):
    """The last request passes when the others are paid for."""
    n = len(clients) * count
    least = (n - 1) * max(1 / IOPS, size / BANDWIDTH) - BURST_S
    took = transfer(clients, count, size)
    say(f"{n} requests of {size} bytes took {took:.2f} s, and must take {least:.2f} s")
    require(took >= least, "the clients exceed the limit")


def limits(c, volume):
    described = c.status(volume)
    return described["iops_limit"], described["bandwidth_limit_bytes"]


def check_commands(c):
    for key, value, status, text in (
        ("iops-limit", "0", 2, "or none"),
        ("iops-limit", "5K", 2, "or none"),
        ("iops-limit", "9", 1, "from 10"),
        ("iops-limit", str(2**32 + 50), 1, "from 10"),
        ("bandwidth-limit", "100", 1, "from 1M"),
        ("bandwidth-limit", "4T", 1, "to 1T"),
    ):
        r = c.tool("volume", "set", "vol0", key, value, check=False)
        require(r.returncode == status and text in r.stderr, f"{key} {value}: {r}")
    shown = c.tool("volume", "show", "vol0").stdout
    require(re.search(r"IOPS: +at most 20\nbandwidth: +at most 2 MiB/s\n", shown), shown)
    c.tool("snapshot", "create", "vol0@s")
    c.tool("volume", "clone", "vol0@s", "clone")
    c.tool("volume", "set", "clone", "iops-limit", "none")
    require(limits(c, "clone") == (0, BANDWIDTH), "the clone has other limits")
    require(limits(c, "vol0") == (IOPS, BANDWIDTH), "the origin has other limits")


def scenario(t):
    c = t.cluster()
    c.small("--nbdservers", 2)
    names = "nbdserver-1", "nbdserver-2"
    addresses = [c.read("nodes", name, "node.json")["node"]["client_address"] for name in names]
    uris = [f"nbd+unix:///vol0?socket={a.removeprefix('unix:')}" for a in addresses]
    clients = [c.hold(uri) for uri in uris * 2]
    c.tool("volume", "set", "vol0", "iops-limit", IOPS)
    c.tool("volume", "set", "vol0", "bandwidth-limit", "2M")
    require_limit(clients, 6, BLOCK)
    require_limit(clients, 3, MIB // 4)
    check_commands(c)

    page = c.tool("metrics").stdout
    waited = re.findall(r'^qbd_frontend_volume_throttled_seconds_total.*"vol0"} (.*)', page, re.M)
    require(any(float(s) > 0 for s in waited), f"throttled: {waited}")
    require(re.search(r'^qbd_volume_iops_limit.*"vol0"} 20$', page, re.M), "no limit in metrics")

    holder = wait_until("the volume has a holder", lambda: c.status()["holder"])
    for name in c.names():
        if name.startswith("manager") or name == holder:
            c.kill(name)
    survivors = clients[1 - names.index(holder) :: 2]
    transfer(survivors, 1, BLOCK)
    require_limit(survivors, 12, BLOCK)


main(scenario)
