# SPDX-License-Identifier: Apache-2.0
"""The rows of tests/bench/compare that compare qbd with and without a feature or a fault.

Each row is a generator of Lines. It starts its own cluster, because it may change that cluster.
"""
import contextlib
import json
import os
import signal
import threading
import time
from pathlib import Path

from loads import COSTS, FIGURES, FRONT_END, STREAM, WRITER, Job, Line, fio, seconds, take_turns
from systems import call, cpu_seconds

REQUESTS = [
    Job(rw, bs, depth)
    for rw in ("randwrite", "randread")
    for bs, depth in (("4k", 1), ("4k", 32), ("1M", 8))
]
FRONT_END_REQUESTS = {
    "for a 4 KiB write, QD32": Job("randwrite", "4k", 32),
    "for a 4 KiB write, QD128": Job("randwrite", "4k", 128),
    "for a 1 MiB write, QD8": Job("write", "1M", 8),
}


def cost(run, title, measure, *variants):
    """Calls measure() in turns for the variant with the feature and for the one without it."""
    rounds = take_turns(variants, run.args.rounds, measure)
    return Line(COSTS, title, dict(zip(("with", "without"), rounds)))


def rates(run, qbd, feature, *volumes, jobs=REQUESTS):
    for job in jobs[:1] if run.args.smoke else jobs:

        def measure(volume):
            qbd.drop_cache()
            return run.load(qbd, [job._replace(volume=volume)])[0]["iops"]

        title = f"{feature}: {job.rw} {job.bs}, QD{job.depth}, per second"
        yield cost(run, title, measure, *volumes)


def longest_write(run, qbd, title, action, undo=lambda: None):
    """The action begins in the middle of a round."""

    def measure(acts):
        timer = threading.Timer(0.2 + run.args.seconds / 2, action if acts else lambda: None)
        timer.start()
        (result,) = run.load(qbd, [WRITER])
        timer.join()
        if acts:
            undo()
            qbd.wait_healthy()
        return result["clat_ns"]["max"] / 1e6

    return cost(run, f"{title}: longest write, ms", measure, True, False)


def witness(run, stack):
    qbd = run.new_cluster(stack)
    run.fill(qbd, main=qbd.create("main", 128, replicas=2), three=qbd.create("three", 128))
    yield from rates(run, qbd, "a witness in place of a copy", "main", "three")
    copy = qbd.pid(json.loads(qbd.qbd("volume", "show", "main", "--json"))["disks"][0])
    pause, resume = (lambda n=n: os.kill(copy, n) for n in (signal.SIGSTOP, signal.SIGCONT))
    yield longest_write(run, qbd, "one of two copies pauses", pause, resume)


def wide(run, stack):
    """The load covers the start of the volume, and so the first stripe set."""
    qbd = run.new_cluster(stack, "--capacity", "2G")
    for name, size_mib, n_parts in ("wide", 8192, 32), ("narrow", 1024, 1):
        run.fill(qbd, **{name: dict(qbd.create(name, size_mib), size="128M")})
        assert json.loads(qbd.qbd("volume", "show", name, "--json"))["part_count"] == n_parts
    yield from rates(run, qbd, "32 parts", "wide", "narrow")


def threads_cpu_s(pid, with_io_threads):
    """Returns the CPU time of a daemon's own threads, without the kernel's workers."""
    names = {t: (t / "comm").read_text().strip() for t in Path(f"/proc/{pid}/task").iterdir()}
    return sum(
        cpu_seconds(thread)
        for thread, name in names.items()
        if name.startswith("qbd-") and (with_io_threads or name != "qbd-io")
    )


def thread_us_per_request(run, qbd, host, job, with_io_threads=False):
    pid = qbd.pid(f"{host}-frontend")
    before = threads_cpu_s(pid, with_io_threads)
    (result,) = run.load(qbd, [job])
    return (threads_cpu_s(pid, with_io_threads) - before) * 1e6 / result["total_ios"]


def front_end(run, stack):
    """Large hosts have 4 shards on each disk. A volume with several parts then uses 8 connections
    to other hosts instead of 2, and each carries fewer requests at a time."""
    qbd = run.new_cluster(stack, "--shards", "4", "--capacity", "16G", "--wal-size", "64M")
    volumes = {"6 parts": "wide", "1 part": "narrow"}
    for name, size_mib, n_parts in ("wide", 2560, 6), ("narrow", 256, 1):
        run.fill(qbd, **{name: dict(qbd.create(name, size_mib), size=f"{run.main_mib // 4}M")})
        qbd.wait_for_holder(name, "host1")
        assert qbd.show(name)["part_count"] == n_parts

    for title, job in FRONT_END_REQUESTS.items():

        def measure(volume):
            return thread_us_per_request(run, qbd, "host1", job._replace(volume=volume))

        rounds = take_turns(list(volumes.values()), run.args.rounds, measure)
        yield Line(FRONT_END, title, dict(zip(volumes, rounds)))


def forwarding(run, stack):
    qbd = run.new_cluster(stack)
    qbd.add_host("client", "join", qbd.qbd("cluster", "token", "--role", "client"))
    run.fill(qbd, far=qbd.create("far", 64, host="client"), near=qbd.create("near", 64))
    yield from rates(run, qbd, "a client host", "far", "near")


def io_threads(run, stack):
    """A front end that starts with one core has no I/O threads. The other one is forced to use
    them, because a machine that runs the whole cluster may not be able to saturate a front end."""
    qbd, cores = run.new_cluster(stack), os.sched_getaffinity(0)
    pids = {
        "host1": qbd.restart("host1-frontend", "--inject", "saturation"),
        "host2": qbd.restart("host2-frontend", prefix=["taskset", "-c", str(min(cores))]),
    }
    run.fill(qbd, **{host: qbd.create(host, 64, host=host) for host in pids})
    call("taskset", "-acp", ",".join(map(str, cores)), pids["host2"])
    for title, with_io_threads in ("the volume's thread", False), ("the front end", True):

        def measure(host):
            job = STREAM._replace(volume=host)
            return thread_us_per_request(run, qbd, host, job, with_io_threads)

        yield cost(run, f"I/O threads: CPU time of {title}, µs per MiB", measure, *pids)


def blocks_signal(pid, number):
    with open(f"/proc/{pid}/status") as f:
        (mask,) = (line.split()[1] for line in f if line.startswith("SigBlk:"))
    return int(mask, 16) >> (number - 1) & 1


def slow_replica(run, stack):
    qbd, disk = run.new_cluster(stack), "host3-disk1"
    run.fill(qbd, main=qbd.create("main", run.main_mib // 2))
    pid = qbd.restart(disk, "--inject", "wal-slow=50")
    # The status can still describe the old process, and the signal would end the new one.
    while not blocks_signal(pid, signal.SIGUSR1):
        qbd.settle()
    os.kill(pid, signal.SIGUSR1)  # This signal turns the delay off and on.
    for fault, begin, end in (
        ("a paused replica", signal.SIGSTOP, signal.SIGCONT),
        ("a WAL that is 50 times slower", signal.SIGUSR1, signal.SIGUSR1),
    ):
        for job in REQUESTS[:2]:

            def measure(is_faulty):
                qbd.wait_healthy()
                with contextlib.ExitStack() as undo:
                    if is_faulty:
                        os.kill(pid, begin)
                        undo.callback(os.kill, pid, end)
                    return run.load(qbd, [job])[0]["iops"]

            yield cost(run, f"{fault}: writes, QD{job.depth}, per second", measure, True, False)
    qbd.restart(disk)
    yield longest_write(
        run, qbd, "a replica is killed", lambda: qbd.kill(disk), lambda: qbd.restart(disk)
    )


def take_snapshot(qbd, volume):
    name = f"{volume}@s{time.time_ns()}"
    qbd.qbd("snapshot", "create", name, "--no-freeze")
    return name


def overwrite(qbd, volume, bs, n_bytes):
    """Writes data that cannot be compressed, and no block twice. Returns the writes per second."""
    common = dict(bs=bs, iodepth=32, io_size=n_bytes, refill_buffers=1, randseed=time.time_ns())
    return fio(qbd, common, [dict(qbd.volumes[volume], rw="randwrite")])[0]["iops"]


def snapshots(run, stack):
    qbd, size_mib, n = run.new_cluster(stack), run.main_mib // 2, 3 if run.args.smoke else 200
    run.fill(qbd, **{name: qbd.create(name, size_mib) for name in ("main", "plain")})
    run.fill(qbd, thin=dict(qbd.create("thin", 1 << 20), size="64M"))
    for name, size in ("main", f"{size_mib} MiB"), ("thin", "1 TiB"):
        times = [1000 * seconds(take_snapshot, qbd, name) for _ in range(run.args.rounds)]
        yield Line(FIGURES, f"a snapshot of {size}, ms", {"qbd": times})
        took = seconds(qbd.qbd, "volume", "clone", take_snapshot(qbd, name), f"{name}-clone")
        yield Line(FIGURES, f"a clone of {size}, ms", {"qbd": [1000 * took]})
    yield longest_write(run, qbd, "a snapshot", lambda: take_snapshot(qbd, "main"))
    for i in range(n):
        for name in "main", "plain":
            for offset in range(i * 4096, size_mib << 20, (size_mib << 20) // 32):
                qbd.connections[name].pwrite(b"x" * 4096, offset)
        take_snapshot(qbd, "main")
    yield from rates(run, qbd, f"{n} snapshots", "main", "plain", jobs=[Job("randread", "4k", 32)])

    def first_writes(volume):
        if volume == "main":
            take_snapshot(qbd, volume)
        return overwrite(qbd, volume, "4k", (size_mib << 20) // 4)

    yield cost(run, f"{n} snapshots: first writes, QD32, per second", first_writes, "main", "plain")


def backups(run, stack):
    qbd, n_bytes = run.new_cluster(stack), 2 * run.main_mib << 20
    qbd.volumes["main"] = qbd.create("main", n_bytes >> 20)
    os.mkdir(target := f"{qbd.dir}/target")

    def back_up(bs, changed_bytes):
        overwrite(qbd, "main", bs, changed_bytes)
        qbd.settle()
        return [1000 * seconds(qbd.qbd, "backup", "create", "main", target, "--no-freeze")]

    full = back_up("1M", n_bytes)
    for bs in "1M", "4k":
        title = f"an earlier backup, and 1 % changed in pieces of {bs}: time of a backup, ms"
        yield Line(COSTS, title, {"with": back_up(bs, n_bytes // 100), "without": full})


def sustained(run, stack):
    """Unlike a short round, this load fills the WAL many times, and so includes all write-back."""
    qbd, length_s = run.new_cluster(stack), 1 if run.args.smoke else 300
    run.fill(qbd, main=qbd.create("main", 5 * run.main_mib))
    qbd.wait_for_holder("main", "host1")
    qbd.settle()
    common = dict(bs="4k", iodepth=32, time_based=1, runtime=length_s, norandommap=1)
    (result,) = fio(qbd, common, [dict(qbd.volumes["main"], rw="randwrite")])
    title = f"4 KiB writes to {5 * run.main_mib / 1024:g} GiB for {length_s} s, QD32"
    yield Line(FIGURES, f"{title}: per second", {"qbd": [result["iops"]]})
    for p in 50, 99, 99.9:
        ms = result["clat_ns"]["percentile"][f"{p:f}"] / 1e6
        yield Line(FIGURES, f"{title}: p{p}, ms", {"qbd": [ms]})
    yield Line(FIGURES, f"{title}: longest, ms", {"qbd": [result["clat_ns"]["max"] / 1e6]})


ROWS = witness, wide, front_end, forwarding, io_threads, slow_replica, snapshots, backups, sustained
