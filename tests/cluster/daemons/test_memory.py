#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Checks the memory of all daemons during QBD_MINUTES (default 10) of mixed load.

A 70/30 mix of 4 KiB reads and writes runs all the time at depth 32. From time to time the script
adds large writes (whole and partial slabs), sequential reads and short-lived connections.

A front end may use 64 MiB plus its payload window (128 MiB by default). A replica may use 128 MiB
plus its caches (overlay and leaves). The peaks are high-water marks, so a peak between two samples
is not missed. These limits are always enforced.

The caches and the free buffers follow the load. All other memory must be flat: the median of the
last quarter of the samples may exceed that of the second quarter by at most 3% or 4 MiB. Flatness
is enforced only in runs of 10 minutes or more. The index of a log grows until the WAL is full, so
the WAL is small enough to fill during the first quarter.
"""
import os
import statistics
import subprocess
import time

from qbdtest import MIB, QBD, main, require, run, say

MINUTES = float(os.environ.get("QBD_MINUTES", "10"))
SAMPLES = 240
BURSTS = 20  # of large requests, spread over the run
BURST_KINDS = (
    ["seq-write", "--overwrite"],
    ["seq-read"],
    ["seq-write", "--overwrite", "--block-size", "1000K"],
    ["seq-write", "--overwrite", "--depth", "48"],
)  # more than the payload window
SIZE = os.environ.get("QBD_SIZE", "256M")
FRONTEND_MIB, PAYLOAD_MIB, REPLICA_MIB = 64, 128, 128


def resident(pid):
    with open(f"/proc/{pid}/status") as f:
        s = dict(line.split(":", 1) for line in f)
    return {
        ours: int(s[theirs].split()[0]) * 1024
        for ours, theirs in (("rss", "VmRSS"), ("rss_peak", "VmHWM"))
    }


def metrics(c):
    """{(name, replica or front end): value} without the volumes' own."""
    got = {}
    for line in run([QBD, "metrics", "--dir", c.dir]).stdout.splitlines():
        if line.startswith("#") or "{" not in line or 'volume="' in line:
            continue
        name, rest = line.split("{", 1)
        labels, value = rest.rsplit("} ", 1)
        who = [
            x.split('"')[1] for x in labels.split(",") if x.startswith(("replica=", "frontend="))
        ]
        if who:
            got[name, who[0]] = float(value)
    return got


def sample(c, pids, began):
    m, got = metrics(c), {}
    for name, pid in pids.items():
        role = "replica" if name.startswith("replica") else "frontend"
        overlay, peak, leaves = (
            m.get((f"qbd_replica_{what}_bytes", name), 0)
            for what in ("overlay", "overlay_peak", "map_cache")
        )
        got[name] = {
            **resident(pid),
            "caches": overlay + leaves,
            "caches_peak": peak + leaves,
            "buffers": m[f"qbd_{role}_memory_bytes", name],
            "buffers_reserved": m[f"qbd_{role}_memory_reserved_bytes", name],
        }
    return {"s": round(time.monotonic() - began, 1), "daemons": got}


def burst(t, uri, k, seconds):
    return t.popen(
        [
            QBD,
            "bench",
            uri,
            "--workload",
            *BURST_KINDS[k % len(BURST_KINDS)],
            "--connections",
            "4",
            "--runtime",
            f"{seconds:.2f}",
            "--json",
            "--quiet",
        ],
        stdout=subprocess.DEVNULL,
    )


def watch(t, c, uri):
    seconds = MINUTES * 60
    pids = {n: c.pid(n) for n in c.names() if not n.startswith("manager")}
    load = t.popen(
        [
            QBD,
            "bench",
            uri,
            "--workload",
            "mixed",
            "--overwrite",
            "--runtime",
            f"{seconds:.1f}",
            "--json",
            "--quiet",
        ],
        stdout=subprocess.PIPE,
        text=True,
    )
    began, samples, bursts, last = time.monotonic(), [], [], None
    while time.monotonic() - began < seconds:
        samples.append(sample(c, pids, began))
        part = int((time.monotonic() - began) / seconds * BURSTS)
        if part >= len(bursts) + 1:
            if last:
                require(last.wait() == 0, "a burst failed")
            last = burst(t, uri, len(bursts), min(5.0, seconds / BURSTS / 4))
            bursts.append(part)
        time.sleep(seconds / SAMPLES)
    out, _ = load.communicate(timeout=120)
    require(load.returncode == 0, f"the load failed: {out[-500:]}")
    if last:
        last.wait()
    require(pids == {n: c.pid(n) for n in pids}, "a daemon was replaced meanwhile")
    return samples


def fixed_bytes(daemon):
    free_buffers = daemon["buffers_reserved"] - daemon["buffers"]
    return daemon["rss"] - free_buffers - daemon["caches"]


def check_growth(samples, name):
    fixed = [fixed_bytes(s["daemons"][name]) / MIB for s in samples]
    quarter = max(1, len(fixed) // 4)
    early = statistics.median(fixed[quarter : 2 * quarter] or fixed)
    late = statistics.median(fixed[-quarter:])
    most, caches = (
        max(s["daemons"][name][k] for s in samples) / MIB for k in ("rss_peak", "caches_peak")
    )
    limit = REPLICA_MIB + caches if name.startswith("replica") else FRONTEND_MIB + PAYLOAD_MIB
    return {
        "first_mib": fixed[0],
        "most_mib": most,
        "second_quarter_mib": early,
        "last_quarter_mib": late,
        "caches_mib": caches,
        "limit_mib": limit,
        "within": most <= limit,
        "flat": late <= max(early * 1.03, early + 4),
    }


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", SIZE, "--wal-size", "128M")
    samples = watch(t, c, uri)
    names = list(samples[0]["daemons"])
    figures = {n: check_growth(samples, n) for n in names}
    for n, f in figures.items():
        say(
            f"{n}: {f['first_mib']:.0f} MiB at first, {f['second_quarter_mib']:.0f} in the second "
            f"quarter, {f['last_quarter_mib']:.0f} in the last, at most {f['most_mib']:.0f} of "
            f"{f['limit_mib']:.0f}"
            + (f" (its caches held {f['caches_mib']:.0f})" if f["caches_mib"] else "")
            + f": {'within' if f['within'] else 'TOO MUCH'}, {'flat' if f['flat'] else 'GROWS'}"
        )
    require(MINUTES < 10 or all(f["flat"] for f in figures.values()), "memory grows")
    for name, f in figures.items():
        require(
            f["within"],
            f"{name} used {f['most_mib']:.0f} MiB, more than its limit of {f['limit_mib']:.0f} MiB",
        )


main(scenario)
