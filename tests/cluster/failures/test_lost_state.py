#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A replica whose files show a loss of durable state keeps running but does not vote.

It reports the reason, and can be replaced as that report describes. The only replica of a volume
cannot be replaced, so it is recovered if its log is damaged.
"""
import mmap
import os

from qbdtest import BLOCK, main, require, run, say, verify, wait_until


def copy(source, target):
    run(["cp", "--sparse=always", source, target])


def write(t, uri):
    load = t.load(uri, "--depth", 2, "--rate", 400)
    load.wait_progress(50)
    load.finish()


def codes(c):
    return {p["code"] for p in c.json("status")["problems"]}


def require_lost(c, evidence):
    before = len(c.log("replica-2"))
    r = c.qbd("restart", "replica-2", check=False)
    say(r.stderr.strip())
    status = c.component("replica-2")["status"]
    require(
        r.returncode == 1 and status["state"] == "failed", f"exit status {r.returncode}, {status}"
    )
    wait_until("it logs the loss", lambda: "state lost" in c.log("replica-2")[before:])
    for where, text in (
        ("qbd local restart", r.stderr),
        ("the status", status["reason"]),
        ("the log", c.log("replica-2")[before:]),
    ):
        for words in ("state lost, does not vote", evidence, "qbd rebuild replica-2"):
            require(words in text, f"{where} does not say '{words}': {text}")


def only_replica_with_a_damaged_log(t):
    c = t.cluster("single")
    c.small("--replicas", 1)

    def damage_second_write():
        """Returns the first write, or None if a checkpoint has saved the second one in time."""
        blocks, client = [os.urandom(BLOCK) for _ in range(4)], c.hold()
        for block in blocks:
            client.pwrite(block, 0)
        c.kill("all")
        with open(os.path.join(c.dir, "data", "replica-1", "wal"), "r+b") as f:
            with mmap.mmap(f.fileno(), 0) as wal:
                at = wal.find(blocks[1])
                require(at >= 0, "the write is not in the log")
                wal[at] ^= 1
        c.qbd("start", "--timeout", 1, check=False)
        status = wait_until("it answers", lambda: c.component("replica-1").get("status"))
        return blocks[0] if any(g["lost_slots"] for g in status["groups"]) else None

    kept = wait_until("an entry is lost", damage_second_write)
    wait_until("the loss is reported", lambda: "majority_lost" in codes(c))
    require("replica_not_up_to_date" not in codes(c), "the operator is told to wait")

    c.kill("nbdserver-1")
    preview = c.follow(c.advice("majority_lost"))
    require("the next entry of that log is damaged" in preview, preview)
    c.follow(preview)
    require(c.hold(c.start()).pread(BLOCK, 0) == kept, "the write before the damage is lost")
    wait_until("the problems end", lambda: not codes(c) & {"majority_lost", "replica_lost"})
    c.kill("all")


# Advice: replica_failed, majority_lost
def scenario(t):
    only_replica_with_a_damaged_log(t)
    c = t.cluster()
    uri = c.start("--size", "64M", "--wal-size", "64M", "--extent-size", "64M")
    write(t, uri)
    c.qbd("stop")
    data, others = (os.path.join(c.dir, "data", name) for name in ("replica-2", "replica-1"))
    for name, damage, evidence in (
        ("wal", lambda f: os.truncate(f, 1 << 20), "shorter"),
        ("extents/00000", os.remove, "is missing"),
        ("meta", lambda f: copy(os.path.join(others, "meta"), f), "another replica"),
    ):
        file = os.path.join(data, name)
        copy(file, t.path("saved"))
        damage(file)
        require_lost(c, evidence)
        c.kill("replica-2")
        copy(t.path("saved"), file)

    os.truncate(os.path.join(data, "wal"), 0)
    os.truncate(os.path.join(data, "wal"), 64 << 20)
    require_lost(c, "were durable at the last checkpoint")
    c.qbd("start", check=False)
    c.wait_up_to_date(2)
    require(c.replica("replica-2")["state"] == "failed", f"{c.replica('replica-2')}")

    advice = c.advice("replica_failed")
    c.kill("replica-2")
    c.qbd("wipe", "replica-2")
    c.restart("replica-2")
    c.follow(advice)
    c.wait_up_to_date()
    left = codes(c)
    require(not left & {"replica_failed", "majority_lost"}, left)
    verify(uri, t.path("model"))

    c.qbd("stop")
    for name in ("replica-2", "replica-3"):
        for size in (0, 64 << 20):
            os.truncate(os.path.join(c.dir, "data", name, "wal"), size)
    c.qbd("start", "--timeout", 1, check=False)
    wait_until(
        "both report the loss",
        lambda: [m["state"] for m in c.status()["members"]].count("failed") == 2,
    )
    require(
        "qbd recover" in c.advice("majority_lost")
        and "qbd rebuild" not in c.advice("replica_failed"),
        "a rebuild is advised without a majority",
    )
    for code in ("majority_lost", "catalog_unavailable"):
        next_step = c.follow(c.follow(c.advice(code)))
    for name in ("replica-2", "replica-3"):
        c.kill(name)
        c.qbd("wipe", name)
    c.follow(next_step)
    c.wait_up_to_date()
    left = codes(c)
    require(not left & {"replica_failed", "majority_lost"}, left)
    verify(uri, t.path("model"))


main(scenario)
