#!/usr/bin/python3
"""What of a request's time at depth 1 is the disk's and what is the way: 4 KiB writes and reads of qbd (three replicas) and of qemu-nbd (one file, a flush after each write), in turns, on a disk and on tmpfs,
where the way is all; and the disk's own durable appends of 8 KiB, as a replica's log makes them: one, two and three at once; a bare round trip between two processes; and how many random writes it takes of three copies, in place and as logs, and large ones in sequence, beside qemu-nbd's one.

  tests/bench/split.py [--seconds 3] [--turns 3] [--bin DIR] [--dir DIR]

Prints medians of p50, in us. `qbd trace` shows a write's parts inside of the daemons. Needs fio, qemu-utils, libnbd-bin."""
import argparse
import contextlib
import json
import os
import signal
import socket
import statistics
import sys
import tempfile
import time

sys.dont_write_bytecode = True
HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, HERE)

from compare_measure import ROWS, fill, fio  # noqa: E402
from compare_servers import QemuNbd, Qbd, call  # noqa: E402

TMPFS = "/dev/shm"


class QemuNbdOnTmpfs(QemuNbd):
    options = ["--aio=threads"]  # and through the page cache, which is all that there is


def bench(a, server, workload):
    writes = workload == "write"
    server.evict()
    r = json.loads(call([a.qbd, "bench", server.uri, "--workload", workload, "--depth", "1", "--runtime", str(a.seconds), "--json", "--quiet",
                         *(["--overwrite"] if writes else []), *(["--flush"] if writes and server.flush else [])]))
    server.settle()
    return r[workload]["latency_us"]["p50"]


def on(a, where, make_qemu):
    """{server: {workload: us}}"""
    with tempfile.TemporaryDirectory(prefix="split.", dir=where) as base, contextlib.ExitStack() as running:
        servers = []
        for make in (lambda: Qbd(base, "256M", "64M", a.bin), lambda: make_qemu(base, "256M", "64M")):
            servers.append(make())
            running.callback(servers[-1].end)
        for s in servers:
            call([a.qbd, "bench", s.uri, "--workload", "seq-write", "--overwrite", "--ops", "256", "--quiet"])
            s.settle()
        turns = [{s.key: {w: bench(a, s, w) for w in ("write", "read")} for s in servers} for _ in range(a.turns)]
        return {s.key: {w: statistics.median(t[s.key][w] for t in turns) for w in ("write", "read")} for s in servers}


def disk_alone(a, *options):
    with tempfile.TemporaryDirectory(prefix="split.", dir=a.dir) as d:
        out = call(["fio", "--name=disk", "--ioengine=io_uring", "--direct=1", "--overwrite=1", "--time_based", f"--runtime={int(a.seconds * 1000)}ms", "--group_reporting", "--output-format=json", *options], cwd=d)
    return json.loads(out[out.index("{"):])["jobs"][0]["write"]


def appends(a, writers):
    return disk_alone(a, "--rw=write", "--bs=8k", "--sync=dsync", "--size=64m", "--lat_percentiles=1", f"--numjobs={writers}")["lat_ns"]["percentile"]["50.000000"] / 1000


def round_trip(a):
    """us for 4 KiB there and a few bytes back over a unix socket, each end asleep on a processor of its own meanwhile, with Python's own few."""
    here, there = socket.socketpair()
    cpus, block, times = sorted(os.sched_getaffinity(0)), bytes(4096), []
    pid = os.fork()
    if pid == 0:
        here.close()
        os.sched_setaffinity(0, cpus[-1:])
        while there.recv(len(block), socket.MSG_WAITALL):
            there.send(b"ok")
        os._exit(0)
    there.close()
    os.sched_setaffinity(0, cpus[:1])
    with here:
        while len(times) < 3000 * a.seconds:
            time.sleep(0.0002)  # as long as a disk takes: the other processor halts
            began = time.perf_counter()
            here.send(block)
            here.recv(2)
            times.append(time.perf_counter() - began)
    os.waitpid(pid, 0)
    os.sched_setaffinity(0, cpus)
    return statistics.median(times) * 1e6


def three_copies(a):
    """Writes a second that three files can each take in place, 32 at a time with a flush behind them: no server, no log."""
    return disk_alone(a, "--rw=randwrite", "--bs=4k", "--iodepth=32", "--fdatasync=32", f"--size={max(16, int(a.seconds * 170))}m", "--numjobs=3")["iops"] / 3


def three_logs(a):
    """Writes a second that three logs take with 32 under way, as two batches of a header and 16 blocks: no server, and nothing is ever written back."""
    return disk_alone(a, "--rw=write", "--bs=68k", "--iodepth=2", "--sync=dsync", "--size=68m", "--numjobs=3")["iops"] * 16 / 3


def three_streams(a):
    """MiB/s that three files can each take in sequence, durably, 1 MiB and eight at a time: no server."""
    return disk_alone(a, "--rw=write", "--bs=1m", "--iodepth=8", "--sync=dsync", f"--size={max(16, int(a.seconds * 340))}m", "--numjobs=3")["iops"] / 3


def one_copy(a, row="w32"):
    """Writes a second of qemu-nbd as the comparison has them: small ones by 16 jobs with a flush after each, large ones not flushed."""
    size = f"{max(16, int(a.seconds * 170))}M"
    with tempfile.TemporaryDirectory(prefix="split.", dir=a.dir) as base:
        server = QemuNbd(base, size, "64M")
        try:
            fill(server, size, [server.uri])
            return fio(server, ROWS[row], a.seconds, size)["iops"]
        finally:
            server.end()


def arguments(description):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the servers end, too
    p = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    p.add_argument("--seconds", type=float, default=3)
    p.add_argument("--turns", type=int, default=3)
    p.add_argument("--bin", default=os.path.join(HERE, "../../build/release/bin"))
    p.add_argument("--dir", default=os.path.join(HERE, "../../build"), help="the disk to measure on")
    a = p.parse_args()
    a.bin, a.dir = os.path.realpath(a.bin), os.path.realpath(a.dir)
    a.qbd = os.path.join(a.bin, "qbd")
    return a


def main():
    a = arguments(__doc__)
    got = {"disk": on(a, a.dir, QemuNbd), "tmpfs": on(a, TMPFS, QemuNbdOnTmpfs)}
    print("| p50, us | qbd, 3 copies | qemu-nbd, 1 copy |\n|---|---:|---:|")
    for workload, title in (("write", "durable write"), ("read", "read")):
        for where, name in (("disk", "on the disk"), ("tmpfs", "without one")):
            print(f"| {title}, {name} | {got[where]['qbd'][workload]:.0f} | {got[where]['qemu-nbd'][workload]:.0f} |")
    print(f"\nDurable appends of 8 KiB, one, two and three at once: {', '.join(f'{appends(a, n):.0f}' for n in (1, 2, 3))} us")
    print(f"A bare round trip: {round_trip(a):.0f} us")
    print("\n| durable 4 KiB writes at QD32, /s | qemu-nbd, 1 copy | no server: 3 copies in place | no server: 3 logs alone |\n|---|---:|---:|---:|")
    for turn in range(a.turns):
        print(f"| turn {turn + 1} | {one_copy(a):,.0f} | {three_copies(a):,.0f} | {three_logs(a):,.0f} |")
    print("\n| 1 MiB writes at QD8, MiB/s | qemu-nbd, 1 copy, not flushed | no server: 3 durable copies |\n|---|---:|---:|")
    for turn in range(a.turns):
        print(f"| turn {turn + 1} | {one_copy(a, 'sw'):,.0f} | {three_streams(a):,.0f} |")


if __name__ == "__main__":
    main()
