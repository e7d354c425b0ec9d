# SPDX-License-Identifier: Apache-2.0
"""Rows in rounds of a quarter second: for ratios that a machine with slow minutes cannot give in a few long rounds.

All servers are stopped (SIGSTOP) but the one whose round it is, and that one runs only while its load does. So what a server has put off, its write-back, waits for its own
next round. The load is `qbd bench`; no request is under way across a stop.

What this leaves: a stopped server's clock goes on, so what qbd paces by it comes in fewer rounds, and after a stop of seconds it has a lease to renew. Connecting is in no round's
time, but in its CPU. The disk gets no rest between rounds. Large requests begin at the volume's start in each round, so they go over the same few hundred MiB: a cache below
the file system takes them all, where long rounds may fill it."""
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
STRETCHES = 10  # an interval is drawn from tenths of a run: neighbours are not independent, and write-back has its cycles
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
    """Where the ratio of two servers' figure lies in 19 of 20 samples of their rounds (the circular block bootstrap: Politis and Romano, 1992). None: there are too few."""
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
    """Until write-back has begun everywhere, as for long rounds; but for no more rounds than are to be measured."""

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
    """{server: {"all": figures, "rounds": [...]}}, in rounds of another order each: nobody always follows the same one."""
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
            f"  {row.title}: {a.short_rounds} short rounds, {s.name}: {got[s.key]['all']['iops']:.0f} /s"
        )
    return got
