"""Small requests in turns of a quarter second: for ratios that a machine with slow minutes cannot give in a few long turns.

All servers are stopped (SIGSTOP) but the one whose turn it is, and that one runs only while its load does. So what a server has put off, its write-back, waits for its own
next turn: it gets no time for free, and takes none from the others. The load is `qbd bench`, which starts in milliseconds; no request is under way across a stop."""
import collections
import contextlib
import json
import os
import random
import signal
import subprocess
import time

from compare_measure import bench_argv, disk_cost, process_cost, stolen_s

ROWS = ("w1", "w32", "r1", "r32", "w4v")  # those that a target is about
TURN_S = 0.25
WARM_UP_TURNS = 12  # of writes: a log takes the first ones faster than it can go on
STRETCH_TURNS = 4   # so many neighbours are drawn together for an interval: they are not independent
DRAWS = 1000


def send(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def load(server, row, a):
    """What qbd bench says of each volume."""
    uris = server.volumes() if row.volumes > 1 else [server.uri]
    running = [subprocess.Popen(bench_argv(server, row, uri, TURN_S, a.qbd), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) for uri in uris]
    said = [p.communicate()[0] for p in running]
    if any(p.returncode for p in running):
        raise SystemExit(f"qbd bench against {server.name} failed")
    return said


def one_turn(server, pids, row, a, disk):
    def costs():
        return {"cpu_s": sum(process_cost(p)["cpu_s"] for p in pids), "stolen_s": stolen_s(), **disk_cost(disk)}

    if row.reads:
        server.evict()
    before = costs()
    began = time.monotonic()
    send(pids, signal.SIGCONT)
    said = load(server, row, a)
    send(pids, signal.SIGSTOP)
    seconds = time.monotonic() - began
    sides = [json.loads(text)["write" if row.writes else "read"] for text in said]
    turn = {"seconds": seconds, "ops": sum(s["ops"] for s in sides), "latency_s": sum(s["ops"] * s["latency_us"]["mean"] for s in sides) / 1e6,
            **{k: v - before[k] for k, v in costs().items()}}
    return {k: round(v, 6) for k, v in turn.items()}, [bucket for s in sides for bucket in s["histogram_us"]]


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


def figures(turns):
    """Of all requests of these turns together."""
    total = {k: sum(t[k] for t in turns) for k in turns[0]}
    n = max(total["ops"], 1)
    return {"iops": total["ops"] / total["seconds"], "mean_us": total["latency_s"] / n * 1e6, "cpu_us_per_op": total["cpu_s"] / n * 1e6, "stolen": total["stolen_s"] / total["seconds"],
            **{f"{k}_per_op": total[k] / n for k in ("disk_reads", "disk_writes") if k in total}}


def interval(turns, others, figure):
    """Where the ratio of two servers' figure lies in 19 of 20 samples of their turns (the block bootstrap: Künsch, 1989). None: there are too few."""
    starts = range(len(turns) - STRETCH_TURNS + 1)
    if len(turns) < 4 * STRETCH_TURNS:
        return None
    rng, ratios = random.Random(0), []
    for _ in range(DRAWS):
        drawn = [i + j for i in rng.choices(starts, k=len(turns) // STRETCH_TURNS) for j in range(STRETCH_TURNS)]
        ratios.append(figures([turns[i] for i in drawn])[figure] / figures([others[i] for i in drawn])[figure])
    ratios.sort()
    return ratios[DRAWS // 40], ratios[-1 - DRAWS // 40]


def measure_row(servers, row, a, disk, rest, say):
    """{server: {"all": figures, "turns": [...]}}, in rounds of another order each: nobody always follows the same one."""
    pids = {s.key: list(s.pids().values()) for s in servers}
    everybody = [pid for own in pids.values() for pid in own]
    turns, histograms = ({s.key: [] for s in servers} for _ in range(2))
    for s in servers:
        s.settle()
    rest.take()
    try:
        send(everybody, signal.SIGSTOP)
        for i in range(-min(WARM_UP_TURNS, a.short_turns) if row.writes else 0, a.short_turns):
            for s in random.Random(i).sample(servers, len(servers)):
                turn, histogram = one_turn(s, pids[s.key], row, a, disk)
                if i >= 0:
                    turns[s.key].append(turn)
                    histograms[s.key].append(histogram)
    finally:
        send(everybody, signal.SIGCONT)
    got = {}
    for s in servers:
        tails = {f"p{p}_us": percentile(histograms[s.key], p) for p in (50, 99)}
        got[s.key] = {"all": {**figures(turns[s.key]), **tails}, "turns": turns[s.key]}
        say(f"  {row.title}: {a.short_turns} short turns, {s.name}: {got[s.key]['all']['iops']:.0f} /s")
    return got
