# SPDX-License-Identifier: Apache-2.0
"""Test helpers for chained writes: a slow link, and a stream of large writes that fills it."""
import json

from qbdtest import MIB, require, run, say

# Even a busy machine fills this link, so the results do not depend on its speed.
SLOW_LINK = "tbf rate 80mbit burst 64k latency 50ms"
STREAM = "--workload", "seq-write", "--connections", 1, "--depth", 8, "--size", 32 * MIB


def slow_down(host):
    """Limits the direction in which the host sends."""
    run([*host.prefix, *f"tc qdisc add dev eth0 root {SLOW_LINK}".split()])


def count_sent_bytes(host):
    (link,) = json.loads(run([*host.prefix, *"ip -s -j link show eth0".split()]).stdout)
    return link["stats64"]["tx"]["bytes"]


def require_sent(host, load, least, most, mib=64):
    """Requires so many bytes on the host's link for each byte that the load writes."""
    sent, written = count_sent_bytes(host), load.acked()
    load.wait_progress(mib, timeout=120)
    ratio = (count_sent_bytes(host) - sent) / ((load.acked() - written) * MIB)
    say(f"{host.name} sends {ratio:.2f} bytes for each byte written")
    require(least <= ratio <= most, f"{host.name} sends {ratio:.2f}, not {least} to {most}")
