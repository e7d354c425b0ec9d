# SPDX-License-Identifier: Apache-2.0
"""Measures rows in rounds of a quarter second.

A few long rounds give unreliable ratios on a machine whose speed changes from minute to minute.

A server runs only while its own load runs, and is stopped with SIGSTOP otherwise. So its deferred
work, such as write-back, waits for its own next round. The load is `qbd bench`. No request is in
flight during a stop.

The method has limits. A stopped server's clock keeps running, so qbd's timed work falls into fewer
rounds, and qbd must renew its lease after a stop of some seconds. Connecting counts toward a
round's CPU time, but not toward its duration. The disk gets no rest between rounds. Large requests
begin at the start of the volume in each round, so they cover the same few hundred MiB. A cache
below the file system can absorb them all, whereas long rounds may fill it.
"""
import collections
import contextlib
import json
import os
import random
import signal
import subprocess
import time

from compare_measure import bench_argv, disk_cost, process_cost, stolen_s

ROWS = ("w1", "w32", "r1", "r32", "sw", "sr", "w4v")  # those that a target is about
ROUND_S = 0.25
START_S = 0.02  # the load is started so long before its server goes on, and waits for it
WARM_UP_ROUNDS = 80  # at most
# The bootstrap samples tenths of a run, because neighboring rounds are not independent and
# write-back runs in cycles.
STRETCHES = 10
ROUNDS_LEAST = 40  # for an interval
DRAWS = 1000


def send(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


@contextlib.contextmanager
def running(pids):
    send(pids, signal.SIGCONT)
    yield
    send(pids, signal.SIGSTOP)


def load(server, pids, row, a):
    """What qbd bench says of each volume."""
    uris = server.volumes() if row.volumes > 1 else [server.uri]
    benches = [
        subprocess.Popen(
            bench_argv(server, row, uri, ROUND_S, a.qbd),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        )
        for uri in uris
    ]
    time.sleep(START_S * len(uris))
    with running(pids):
        said = [p.communicate()[0] for p in benches]
    if any(p.returncode for p in benches):
        raise SystemExit(f"qbd bench against {server.name} failed")
    return [json.loads(text) for text in said]


def one_round(server, pids, row, a, disk):
    def costs():
        server.require_alive()
        return {
            "cpu_s": sum(process_cost(p)["cpu_s"] for p in pids),
            "stolen_s": stolen_s(),
            **disk_cost(disk),
        }

    if row.reads:
        server.evict()
    before = costs()
    reports = load(server, pids, row, a)
    sides = [r["write" if row.writes else "read"] for r in reports]
    measured = {
        "seconds": max(r["seconds"] for r in reports),
        "ops": sum(s["ops"] for s in sides),
        "latency_s": sum(s["ops"] * s["latency_us"]["mean"] for s in sides) / 1e6,
        **{k: v - before[k] for k, v in costs().items()},
    }
    return {k: round(v, 6) for k, v in measured.items()}, [
        bucket for s in sides for bucket in s["histogram_us"]
    ]


def percentile(histograms, percent):
    counts = collections.Counter()
    for histogram in histograms:
        for end_us, n in histogram:
            counts[end_us] += n
    left = sum(counts.values()) * percent / 100
    for end_us in sorted(counts):
        left -= counts[end_us]
        if left <= 0:
            return end_us
    return None


def figures(rounds):
    """Of all requests of these rounds together."""
    total = {k: sum(t[k] for t in rounds) for k in rounds[0]}
    n = max(total["ops"], 1)
    return {
        "iops": total["ops"] / total["seconds"],
        "mean_us": total["latency_s"] / n * 1e6,
        "cpu_us_per_op": total["cpu_s"] / n * 1e6,
        "stolen": total["stolen_s"] / total["seconds"],
        **{f"{k}_per_op": total[k] / n for k in ("disk_reads", "disk_writes") if k in total},
    }


def interval(rounds, others, figure):
    """Returns the 95% confidence interval for the ratio of two servers' figures.

    The method is the circular block bootstrap (Politis and Romano, 1992). Returns None if there are
    too few rounds.
    """
    if len(rounds) < ROUNDS_LEAST:
        return None
    stretch, rng, ratios = len(rounds) // STRETCHES, random.Random(0), []
    for _ in range(DRAWS):
        drawn = [
            (i + j) % len(rounds)
            for i in rng.choices(range(len(rounds)), k=STRETCHES)
            for j in range(stretch)
        ]
        ratios.append(
            figures([rounds[i] for i in drawn])[figure]
            / figures([others[i] for i in drawn])[figure]
        )
    ratios.sort()
    return ratios[DRAWS // 40], ratios[-1 - DRAWS // 40]


def warm_up(servers, pids, row, a):
    """Writes until write-back has begun on all servers, for at most the measured round count."""

    def written_back(s):
        with running(pids[s.key]):
            return s.written_back()

    before = {s.key: written_back(s) for s in servers}
    for _ in range(min(WARM_UP_ROUNDS, a.short_rounds)):
        for s in servers:
            load(s, pids[s.key], row, a)
        if all(now > was for s in servers for now, was in zip(written_back(s), before[s.key])):
            return


def measure_row(servers, row, a, disk, rest, say):
    """Returns {server: {"all": figures, "rounds": [...]}}.

    The order changes in each round, so that no server always follows the same server.
    """
    pids = {s.key: list(s.pids().values()) for s in servers}
    everybody = [pid for own in pids.values() for pid in own]
    rounds, histograms = ({s.key: [] for s in servers} for _ in range(2))
    for s in servers:
        s.settle()
    rest.take()
    try:
        send(everybody, signal.SIGSTOP)
        if row.writes and row.small:
            warm_up(servers, pids, row, a)
        for i in range(a.short_rounds):
            for s in random.Random(i).sample(servers, len(servers)):
                measured, histogram = one_round(s, pids[s.key], row, a, disk)
                rounds[s.key].append(measured)
                histograms[s.key].append(histogram)
    finally:
        send(everybody, signal.SIGCONT)
    got = {}
    for s in servers:
        tails = {f"p{p}_us": percentile(histograms[s.key], p) for p in (50, 99)}
        got[s.key] = {"all": {**figures(rounds[s.key]), **tails}, "rounds": rounds[s.key]}
        say(
            f"  {row.title}: {a.short_rounds} short rounds, {s.name}: "
            f"{got[s.key]['all']['iops']:.0f} /s"
        )
    return got
