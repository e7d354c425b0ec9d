#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Measures how one slow replica of three affects writes.

The replica is stopped with SIGSTOP, or its log takes 50 times as long (--inject wal-slow=50). The
target is that p50, p99 and throughput stay within a factor of 1.2. The load is qbd bench with
random 4 KiB writes at QD1 and QD32.

After a warm-up, healthy and slow phases alternate QBD_ROUNDS times (default 20), each for
QBD_SECONDS (default 1). A stop lasts four times as long, because the replica's backlog grows, and
has a quarter as many rounds. The stopped replica resumes and catches up before the next round. Each
reported ratio is the median of the rounds' ratios.

Prints the figures and a JSON line. As a test it fails only if requests are lost, or are not
answered while the replica is stopped. So the result does not depend on how busy the machine is.
"""
import json
import os
import signal
import statistics
import sys

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "cluster"))

from qbdtest import BIN, fio, main, require, run, say, wait_until  # noqa: E402

SECONDS = float(os.environ.get("QBD_SECONDS", "1"))
ROUNDS = int(os.environ.get("QBD_ROUNDS", "20"))
SLOWNESS = os.environ.get("QBD_INJECT", "wal-slow=50")
SLOW = "replica-3"


def bench(uri, depth, seconds):
    r = json.loads(
        run(
            [
                os.path.join(BIN, "qbd"),
                "bench",
                uri,
                "--workload",
                "write",
                "--overwrite",
                "--json",
                "--quiet",
                "--depth",
                str(depth),
                "--runtime",
                str(seconds),
            ],
            timeout=seconds + 60,
        ).stdout
    )
    w = r["write"]
    require(r["lost"] == 0 and r["unanswered"] == 0, f"requests were lost: {r['lost']}")
    return {
        "iops": w["iops"],
        **{k: w["latency_us"][k] for k in ("mean", "p50", "p99", "p99.9", "max")},
    }


class Stopped:
    name = "stopped by SIGSTOP"
    seconds, rounds = 4 * SECONDS, max(ROUNDS // 4, 1)

    def __init__(self, c):
        self.c = c

    def begin(self):
        self.c.qbd("pause", SLOW)

    def end(self):
        self.c.qbd("resume", SLOW)

    def close(self):
        pass


class SlowLog:
    """The same daemon, started again by hand with --inject, and switched by SIGUSR1."""

    name = f"log slowed ({SLOWNESS})"
    seconds, rounds = SECONDS, ROUNDS

    def __init__(self, t, c):
        self.c = c
        with open(f"/proc/{c.pid(SLOW)}/cmdline", "rb") as f:
            argv = [a.decode() for a in f.read().split(b"\0")[:-1]]
        c.kill(SLOW)
        self.log = t.path("slow.log")
        with open(self.log, "a") as f:
            self.process = t.popen([*argv, "--inject", SLOWNESS], cwd=c.dir, stderr=f, stdout=f)
        c.wait_up_to_date(3, 120)
        self.slow = True
        self.end()

    def switch(self, on, says):
        if self.slow != on:
            self.process.send_signal(signal.SIGUSR1)
            self.slow = on

            def said():
                with open(self.log) as f:
                    return [
                        line for line in f.read().splitlines() if "--inject: WAL writes are" in line
                    ][-1].endswith(says)

            wait_until(f"its log is {says}", said)

    def begin(self):
        self.switch(True, "slow from now on")

    def end(self):
        self.switch(False, "no longer slow")

    def close(self):
        self.process.terminate()
        self.process.wait()
        self.c.restart(SLOW)


def median(rounds):
    return {k: statistics.median(x[k] for x in rounds) for k in rounds[0]}


def measure(c, uri, trouble, depth):
    before, after = [], []
    for _ in range(trouble.rounds):
        bench(
            uri, depth, trouble.seconds
        )  # write-back is under way then, and no longer that of what the slow one had missed
        before.append(bench(uri, depth, trouble.seconds))
        trouble.begin()
        after.append(bench(uri, depth, trouble.seconds))
        trouble.end()
        c.wait_up_to_date(3, 120)
    b, a = median(before), median(after)
    pairs = [{k: y[k] / x[k] if x[k] else 0 for k in x} for x, y in zip(before, after)]
    ratios, quartiles = median(pairs), {
        k: [sorted(p[k] for p in pairs)[i] for i in (len(pairs) // 4, -1 - len(pairs) // 4)]
        for k in b
    }
    say(
        f"{trouble.name}, QD{depth}: p50 {b['p50']:.0f} -> {a['p50']:.0f} us "
        f"({ratios['p50']:.2f}), p99 {b['p99']:.0f} -> {a['p99']:.0f} us ({ratios['p99']:.2f}), "
        f"{b['iops']:.0f} -> {a['iops']:.0f} /s ({ratios['iops']:.2f}), longest "
        f"{b['max'] / 1000:.1f} -> {a['max'] / 1000:.1f} ms"
    )
    return {
        "seconds": trouble.seconds,
        "before": b,
        "after": a,
        "ratios": ratios,
        "quartiles": quartiles,
        "rounds": {"before": before, "after": after},
    }


def fill(uri, t):
    """Nothing grows any more while it is measured."""
    run(
        fio(
            uri,
            "fill",
            "--rw=write",
            "--bs=1M",
            "--iodepth=8",
            "--randrepeat=0",
            "--refill_buffers",
            "--size=512M",
        ),
        cwd=t.dir,
        timeout=300,
    )


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "512M", "--wal-size", "1G")
    fill(uri, t)
    figures = {}
    for make in (lambda: Stopped(c), lambda: SlowLog(t, c)):
        trouble = make()
        try:
            for depth in (1, 32):
                figures[f"{trouble.name}, QD{depth}"] = measure(c, uri, trouble, depth)
        finally:
            trouble.close()
    print(json.dumps({"slow_replica": figures}), flush=True)


if __name__ == "__main__":
    main(scenario)
