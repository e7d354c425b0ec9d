#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Replaces a lost disk while the volume serves a verified load.

The test wipes a replica, runs `qbd rebuild` onto a new one, and then loses another original
replica. No data may be lost.

It runs QBD_ROUNDS rounds (default 2) on one cluster. In every round except the first, the target,
its sources, the front end, the manager and the command are killed at random moments and restarted.
"""
import os
import subprocess
import time

from qbdtest import BIN, MIB, REPLICAS, SCALE, Failure, fio, main, require, say, verify, wait_until

ROUNDS = int(os.environ.get("QBD_ROUNDS", "2"))


class Rebuild:
    """Runs qbd rebuild in the background, and repeats it if it is killed or times out."""

    def __init__(self, t, c, *args):
        self.t, self.args = t, [os.path.join(BIN, "qbd"), "rebuild", "--dir", c.dir, *args]
        self.out = t.path("rebuild.out")
        self.begin()

    def begin(self):
        with open(self.out, "a") as f:
            self.process = self.t.popen(self.args, stdout=f, stderr=f)

    def text(self):
        with open(self.out) as f:
            return f.read()

    def over(self):
        return self.process.poll() is not None

    def kill(self):
        self.process.kill()
        self.process.wait()

    def finish(self):
        for _ in range(5):
            try:
                self.process.wait(120 * SCALE)
            except subprocess.TimeoutExpired:
                raise Failure(f"the rebuild does not end: {self.text()[-1500:]}") from None
            # A command that was killed may have finished the work, and the name is the new disk's.
            if self.process.returncode == 0 or " is running" in self.text().splitlines()[-1]:
                return
            say(f"again: {self.text().strip().splitlines()[-1]}")
            self.begin()
        raise Failure(f"the rebuild fails: {self.text()[-1500:]}")


def trouble(t, c, rebuild, names):
    """One random blow while the rebuild runs, and its mending."""
    what = t.random.choice(names + ["nbdserver-1", "manager-1", "command"])
    if what == "command":
        say("kill -9 qbd rebuild")
        rebuild.kill()
        rebuild.begin()
        return
    c.kill(what)
    if t.random.random() < 0.5:
        time.sleep(t.random.random())
    c.restart(what)


def replace(t, c, lost, blows):
    old = c.component(lost)["status"]["identity"]
    member = c.replica(lost)["id"]
    c.kill(lost)
    c.qbd("wipe", lost)
    t.load_now.wait_progress(50)
    c.restart(lost)
    wait_until("the old replica counts as lost", lambda: c.replica(lost)["state"] == "lost")
    plan = c.tool("rebuild", "--lost", lost, "--dry-run").stdout
    require(old in plan and "vol0" in plan, f"the plan names the lost identity: {plan}")
    require(not any(row.split()[2:] == ["-", "-"] for row in plan.splitlines()), plan)
    members = [m["id"] for m in c.status()["members"]]
    require(len(members) == 3 and member in members, "a dry run changes nothing")
    rebuild = Rebuild(t, c, "--lost", lost)
    others = [n for n in REPLICAS if n != lost]
    for _ in range(blows):
        if rebuild.over() and rebuild.process.returncode == 0:
            break
        time.sleep(t.random.random() * 0.3)
        trouble(t, c, rebuild, [lost, t.random.choice(others)])
        c.wait_up_to_date(2)
    rebuild.finish()
    c.wait_up_to_date(3)

    # The last report of a front end that was killed during the rebuild may still name the lost disk
    # as stalled.
    def membership():
        return [
            {k: v for k, v in r.get("detail", {}).items() if k != "frontends"}
            for r in c.status()["members"]
        ]

    wait_until("no replica names the lost identity", lambda: member not in str(membership()))
    require(old not in c.tool("disk", "list").stdout, "the lost disk was not removed")
    say(f"{lost} was replaced")


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "512M", "--wal-size", "64M", "--extent-size", "64M")
    t.write_random(uri, "bulk", 96)
    t.load_now = t.load(
        uri,
        "--depth",
        4,
        "--block-size",
        "256K",
        "--rate",
        50,
        "--offset",
        256 * MIB,
        "--size",
        16 * MIB,
        seconds=600 + 60 * ROUNDS,
    )
    job = (
        t.popen(
            fio(
                uri,
                "verify",
                "--rw=randwrite",
                "--bs=4k",
                "--iodepth=8",
                "--offset=384M",
                "--size=16M",
                f"--rate_iops={400 if ROUNDS <= 2 else 40}",
                "--verify=crc32c",
                "--do_verify=1",
                "--verify_fatal=1",
                "--group_reporting",
            ),
            stdout=open(t.path("fio.out"), "w"),
            stderr=subprocess.STDOUT,
            cwd=t.dir,
        )
        if ROUNDS <= 2
        else None
    )
    t.load_now.wait_progress(100)
    for n in range(ROUNDS):
        lost = REPLICAS[n % 3]
        say(f"round {n + 1} of {ROUNDS}: {lost}")
        # fio does not connect again: the front end is left alone as long as it runs
        replace(t, c, lost, t.random.randrange(1, 4) if n and not job else 0)
        other = REPLICAS[(n + 1) % 3]
        c.kill(other)
        t.load_now.wait_progress(50)
        if job:
            job.wait(120 * SCALE)
            with open(t.path("fio.out")) as f:
                require(job.returncode == 0, f"fio's verification failed: {f.read()[-2000:]}")
            say("fio verified what it wrote")
            job = None
        t.compare(uri, "bulk")
        c.restart(other)
        c.wait_up_to_date(3)
    t.load_now.finish()
    verify(uri, t.path("model"))
    c.kill("all")
    uri = c.start()
    verify(uri, t.path("model"))


main(scenario)
