#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd trace with real daemons.

The stage times must add up. The output must name a replica with a slow disk and a replica that does
not answer. The command needs a reply only from the front end.
"""
import json
import os
import subprocess

from qbdtest import BIN, eventually, main, require, run, say, wait_until

QBD = os.path.join(BIN, "qbd")


def trace(c, interval_ms=1500, which=None):
    r = run([QBD, "trace", *(which or ["--dir", c.dir]), "--json", "--interval", str(interval_ms)])
    v = json.loads(r.stdout)["volumes"][0]
    return v, {r["name"]: r for r in v["replicas"]}


def check_sums(v, replicas):
    require(v["writes"] > 0 and v["quorum_us"] > 0, f"no sampled write: {v}")
    for name, r in replicas.items():
        if r["acks"] == 0:
            continue
        own = sum(r[k] for k in ("receive_us", "wait_us", "disk_us", "answer_us"))
        # The samples of the two ends are the same but for those that one look separates.
        require(own <= r["ack_us"] * 2 + 5000, f"{name}: parts of {own} us in {r['ack_us']} us")
    # This holds in every trace, so it is no Failure that eventually() would forgive.
    decided = sum(r["decided"] for r in replicas.values())
    assert abs(decided - v["writes"]) <= 1, f"every write is decided by one replica: {v}"


def tells_all_stages(v):
    """Not every trace shows all stages.

    Sums are whole microseconds, and a replica may take eight more samples between the front end's
    reply and its own.
    """
    told = [r for r in v["replicas"] if r["fan_out_us"] is not None]
    longest = max(us for s in v["samples"] for us in s[5].values())
    require(
        all(r["fan_out_us"] + r["way_back_us"] < longest for r in told),
        f"both ways lie within an acknowledgement's time: {v}",
    )
    return (
        v["checksum_us"]
        and v["receive_us"]
        and any(r["fan_out_us"] and r["way_back_us"] for r in told)
    )


def with_slow_log(t, c, name, delay_us):
    """The replica again, with a log that answers late."""
    with open(f"/proc/{c.pid(name)}/cmdline") as f:
        argv = f.read().split("\0")[:-1]
    c.kill(name)
    with open(os.path.join(c.dir, "logs", name + ".log"), "a") as log:
        return t.popen([*argv, "--inject", f"wal-delay={delay_us}us"], stdout=log, stderr=log)


def text_of_trace(c, interval_ms):
    return run([QBD, "trace", "--dir", c.dir, "--count=1", f"--interval={interval_ms}"]).stdout


def all_acknowledge(c):
    """Returns the time of the slowest disk."""
    v, replicas = trace(c)
    check_sums(v, replicas)
    require(
        len(replicas) == 3 and all(r["acks"] > 0 and r["disk_us"] for r in replicas.values()),
        f"three replicas acknowledge: {replicas}",
    )
    say(f"{v['writes']} sampled writes, {v['quorum_us']:.0f} us to a majority")
    text = text_of_trace(c, 500)
    require("replica-2" in text and "sampled writes" in text, f"for people: {text}")
    return max(r["disk_us"] for r in replicas.values())


def one_is_slow(c, delay_us):
    # With --root, the command does not assume that all daemons share a clock.
    v, replicas = trace(c, which=["--root", c.dir])
    check_sums(v, replicas)
    r = replicas["replica-2"]
    require(all(x["acks"] and x["disk_us"] for x in replicas.values()), f"a sample is missing: {v}")
    require(min(r["disk_us"], r["ack_us"]) >= delay_us, f"replica-2's log answers late: {r}")
    require(
        all(x["fan_out_us"] is None for x in replicas.values()),
        f"clocks that may be two machines' are not compared: {replicas}",
    )
    require(
        max(replicas[n]["disk_us"] for n in ("replica-1", "replica-3")) < r["disk_us"],
        f"the others' do not: {replicas}",
    )
    require(
        r["decided"] * 2 <= v["writes"] and v["quorum_us"] < r["ack_us"],
        f"the writes wait for it: {v}",
    )
    say(f"slow log: {r['disk_us']:.0f} us there, {v['quorum_us']:.0f} us to a majority")


def one_is_missing(c):
    v, replicas = trace(c)
    check_sums(v, replicas)
    r = replicas["replica-2"]
    require(
        r["acks"] == 0 and r["decided"] == 0 and r["disk_us"] is None and r["ack_us"] is None,
        f"it is not there: {r}",
    )
    text = text_of_trace(c, 1500)
    require(
        [line.split()[0] for line in text.splitlines() if "no acknowledgements" in line]
        == ["replica-2"],
        f"it is named: {text}",
    )


def scenario(t):
    """A trace is a measurement. A stall of the machine can spoil one, so it is repeated."""
    c = t.cluster()
    load = t.load(c.small(), "--depth", 4, "--block-size", 4096, "--rate", 1000)
    load.wait_progress(100)
    disk_us = eventually(lambda: all_acknowledge(c))
    wait_until("a look that tells all stages", lambda: tells_all_stages(trace(c, 500)[0]))

    delay_us = 20000 + 10 * round(min(disk_us, 20000))
    slow = with_slow_log(t, c, "replica-2", delay_us)
    c.wait_up_to_date()
    eventually(lambda: one_is_slow(c, delay_us))
    slow.kill()
    slow.wait()
    load.wait_progress(100)
    eventually(lambda: one_is_missing(c))

    c.qbd("pause", "replica-3")
    wait_until(
        "a stall is not told as a volume that is idle",
        lambda: "wait for a majority" in text_of_trace(c, 100),
    )
    c.qbd("resume", "replica-3")
    load.finish()

    wrong = subprocess.run(
        [QBD, "trace", "--dir", c.dir, "--count", "1", "--interval", "10", "no-such-volume"],
        capture_output=True,
        text=True,
    )
    require(wrong.returncode == 1, "a volume that is not there is no success")
    for bad in (["--interval", "0"], ["--count", "x"], ["--count", "-1"], ["a", "b"]):
        r = subprocess.run([QBD, "trace", "--dir", c.dir, *bad], capture_output=True, text=True)
        require(r.returncode == 2 and r.stderr, f"{bad}: {r}")


main(scenario)
