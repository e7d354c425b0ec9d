# SPDX-License-Identifier: Apache-2.0
"""The rows of tests/bench/compare --drives, on modelled drives and links.

Each system has its own drives and links, which limit it long before the CPU does. The systems
therefore run at the same time. Each row is a generator of (table, title, figure) for one system.
"""
import collections
import contextlib
import functools
import math
import queue
import re
import subprocess
import sys
import threading
import time

import hardware
from hardware import LINK_MIB_PER_S
from loads import STREAM, WRITER, Aim, Job, Line, divide, fio
from systems import START_S, Bare, Ceph, Qbd

TABLES = {"hdd": "Modelled hard disks", "ssd": "Modelled SSDs"}
COUNTS = "Work of a modelled drive"
DRIVE_GIB, VOLUME_MIB = 500, 100 << 10
# A modelled drive needs almost no memory for these blocks.
PATTERN = dict(verify="pattern", verify_pattern="%o", do_verify=0, verify_state_save=0)
# A hard disk completes only about 60 single writes in a second, so 50 would be no light load.
LIGHT_WRITES_PER_S = {"hdd": 10, "ssd": 50}
SATURATING = Job("randwrite", "4k", 32)
LARGE_READS = Job("read", "1M", 8)

WRITES_64K, FIRST_WRITES = "64 KiB writes per second, QD1", "1 MiB first writes, QD8, MiB/s"
SENT = "bytes that the holder sends for each byte of those"
LATER_READS = "1 MiB reads after those writes, QD8, MiB/s"
IDLE = "rebuild without clients"
LIGHT, BUSY = "rebuild beside the light client", "rebuild beside the saturating client"
P99 = "the light client's p99 {} it, ms"
BUSY_RATE = "the saturating client's writes per second {} it"


def mount_with_delays(drive):
    """A replica adapts to the flushes that it has seen, so it must never see a drive without its
    delays. Its format then takes longer."""
    directory = drive.mount()
    drive.start_delays()
    return directory


class Subject:
    """One system on its drives."""

    def __init__(self, stack, args, name):
        self.stack, self.args, self.name, self.table = stack, args, name, TABLES[args.drives]
        self.drives = [self.new_drive() for _ in range(1 if name == "bare" else 3)]
        if name == "bare":
            self.system = Bare(stack, None, self.drives[0].device)
        elif name == "Ceph":
            hosts = [(hardware.Machine(stack), drive.device) for drive in self.drives]
            self.system = Ceph(stack, None, hosts, hardware.SWITCH_ADDRESS, args.drives)
        else:
            hosts = [(hardware.Machine(stack), mount_with_delays(drive)) for drive in self.drives]
            self.holder = hosts[0][0]
            programs = args.bin if name == "qbd" else args.baseline
            self.system = Qbd(stack, None, programs, args.disk_options, hosts)
            self.system.qbd("cluster", "set", "rebalance", "off")
            # Otherwise the first scrub begins a minute after the start, in the middle of a row.
            self.system.qbd("scrub", "--now")
        for volume in WRITER.volume, STREAM.volume:
            options = self.system.create(volume, VOLUME_MIB)
            self.system.volumes[volume] = dict(options, size=f"{args.size}M")
            if isinstance(self.system, Qbd):
                self.system.wait_for_holder(volume, "host1")
        self.settle()
        if not isinstance(self.system, Qbd):
            for drive in self.drives:
                drive.start_delays()

    def new_drive(self):
        return hardware.Drive(self.stack, DRIVE_GIB, self.args.drives)

    def count(self, *fields):
        """Returns the sum of these counters over all drives."""
        return sum(getattr(drive.counts(), field) for drive in self.drives for field in fields)

    def settle(self):
        """Waits until the drives are almost idle. A checkpoint begins 5 s after the last write."""
        window = collections.deque(maxlen=2 if self.args.smoke or self.name == "bare" else 8)
        for _ in range(START_S):
            window.append(self.count("reads", "writes"))
            if len(window) == window.maxlen and window[-1] - window[0] < 200:
                return
            time.sleep(1)
        raise SystemExit(f"the drives of {self.name} do not become idle")

    def load(self, *jobs, until=None, **common):
        """Runs the jobs for a round, unless `common` sets another limit."""
        self.system.drop_cache()
        timed = dict(time_based=1, runtime=self.args.seconds, randrepeat=0, norandommap=1)
        options = [
            dict(self.system.volumes[job.volume], rw=job.rw, bs=job.bs, iodepth=job.depth)
            | (PATTERN if "write" in job.rw else {})
            for job in jobs
        ]
        return fio(self.system, timed | common, options, until)


def requests(title, job, s, **limit):
    """A write goes to all drives, and a read to one."""
    is_write = "write" in job.rw
    field, n_drives = ("flushes", len(s.drives)) if is_write else ("reads", 1)
    before = s.count(field)
    (result,) = s.load(job, **limit)
    each = divide(s.count(field) - before, result["total_ios"] * n_drives)
    yield s.table, title, result["bw_bytes"] / (1 << 20) if "MiB/s" in title else result["iops"]
    yield COUNTS, f"{field} for each of the {re.sub(' per second|, MiB/s', '', title)}", each
    if is_write:
        s.settle()


def fill(s):
    is_qbd = isinstance(s.system, Qbd)
    before = s.holder.sent_bytes() if is_qbd else 0
    yield from requests(FIRST_WRITES, Job("write", "1M", 8), s, time_based=0, runtime=0)
    if is_qbd:
        yield s.table, SENT, (s.holder.sent_bytes() - before) / (s.args.size << 20)


def neighbor(s):
    writer, _ = s.load(WRITER, STREAM._replace(depth=8), ramp_time=1)
    yield s.table, "4 KiB writes per second beside a stream, QD1", writer["iops"]
    s.settle()


def snapshot(s):
    """Each system gets one write for every tenth block, so that the reads are comparable."""
    limit = {}
    if s.name != "bare":
        s.system.snapshot(WRITER.volume)
        limit = dict(time_based=0, runtime=0, io_size=4096 * (s.args.size * 256 // 10))
    yield from requests("4 KiB writes per second after a snapshot, QD32", SATURATING, s, **limit)
    yield from requests(LATER_READS, LARGE_READS, s)


class Rebuild:
    """The third host loses its disk, and gets a new one."""

    def __init__(self, s):
        self.qbd = qbd = s.system
        self.lost = next(d for d in qbd.show(WRITER.volume)["disks"] if d.startswith("host3-"))
        qbd.kill(self.lost)
        s.drives[-1].destroy()
        s.drives[-1] = s.new_drive()
        self.new = qbd.replace_disk("host3", mount_with_delays(s.drives[-1]))
        self.samples = []  # It has the time and the copied MiB, whenever those have grown.
        s.settle()

    def start(self):
        """Returns when the first data has arrived."""
        self.qbd.drop_cache()
        argv = self.qbd.argv("rebuild", "--quiet", self.lost)
        self.command = subprocess.Popen(argv, stdout=subprocess.DEVNULL)
        self.qbd.stack.callback(self.command.kill)
        self.moved_at = time.monotonic()
        while not self.has_ended() and not self.samples:
            pass

    def has_ended(self):
        """Takes a sample, and pauses."""
        status = self.command.poll()
        pattern = rf'(?m)^qbd_replica_resynced_bytes_total{{.*"{self.new}".*}} (\S+)'
        mib = sum(map(float, re.findall(pattern, self.qbd.qbd("metrics")))) / (1 << 20)
        self.sampled_at = time.monotonic()
        if mib > (self.samples[-1][1] if self.samples else 0):
            self.moved_at = self.sampled_at
            self.samples.append((self.moved_at, mib))
        if status or time.monotonic() > self.moved_at + START_S:
            raise SystemExit(f"the rebuild of {self.lost} has failed or stalled")
        time.sleep(0.5)
        return status == 0

    def mib_per_s(self, until=None):
        if not self.samples:
            return math.nan
        (began, first), (ended, last) = self.samples[0], self.samples[-1]
        return divide(last - first, (until or ended) - began)

    def finish(self):
        while not self.has_ended():
            pass


def rebuild_idle(s):
    rebuild = Rebuild(s)
    rebuild.start()
    rebuild.finish()
    yield s.table, f"{IDLE}, MiB/s", rebuild.mib_per_s()


def rebuild_beside(s, title, job, **limit):
    """Returns fio's figures before and during the rebuild. The disk is lost in both cases."""
    rebuild = Rebuild(s)
    (before,) = s.load(job, **limit)
    s.settle()
    rebuild.start()
    (during,) = s.load(job, until=rebuild.has_ended, runtime=2 * s.args.seconds, **limit)
    # A rebuild that stalls beside the client takes no further sample, but that time counts.
    is_copying = rebuild.samples and rebuild.samples[-1][1] < s.args.size
    until = rebuild.sampled_at if is_copying else None
    yield s.table, f"{title}, MiB/s", rebuild.mib_per_s(until)
    rebuild.finish()
    return before, during


def rebuild_light(s):
    rate = LIGHT_WRITES_PER_S[s.args.drives]
    results = yield from rebuild_beside(s, LIGHT, WRITER, rate_iops=rate)
    for when, result in zip(("before", "during"), results):
        p99_ns = result["clat_ns"].get("percentile", {}).get("99.000000", math.nan)
        yield s.table, P99.format(when), p99_ns / 1e6


def rebuild_saturated(s):
    results = yield from rebuild_beside(s, BUSY, SATURATING)
    for when, result in zip(("before", "during"), results):
        yield s.table, BUSY_RATE.format(when), result["iops"]


def row(title, *job):
    return functools.partial(requests, title, Job(*job))


# The rows run in this order, after the volume has been filled.
READ_ROWS = {
    "read-large": row("1 MiB reads, QD8, MiB/s", *LARGE_READS),
    "read-32": row("4 KiB reads per second, QD32", "randread", "4k", 32),
}
WRITE_ROWS = {
    "write-1": row("4 KiB writes per second, QD1", *WRITER),
    "write-64k": row(WRITES_64K, "write", "64k", 1, STREAM.volume),
    "neighbor": neighbor,
    "snapshot": snapshot,
}
REBUILD_ROWS = {
    "rebuild-idle": rebuild_idle,
    "rebuild-light": rebuild_light,
    "rebuild-saturated": rebuild_saturated,
}
ROWS = {"write-large": fill, **READ_ROWS, **WRITE_ROWS, **REBUILD_ROWS}


def for_each(function, items):
    """Calls the function in one thread for each item. The first failure ends the comparison."""
    outcomes = queue.Queue()

    def work(item):
        try:
            function(item)
            outcomes.put(None)
        except BaseException as e:
            outcomes.put(e)

    for item in items:
        threading.Thread(target=work, args=[item], daemon=True).start()
    for _ in items:
        if failure := outcomes.get():
            raise failure


def measure_round(args, figures):
    """Adds one figure to each list in figures[system][table, title]."""
    names, subjects, began = list(figures), {}, time.monotonic()

    def measure(rows, name):
        s = subjects[name]
        for row in rows:
            is_possible = row not in REBUILD_ROWS or isinstance(s.system, Qbd)
            if row == "write-large" or (row in args.rows and is_possible):
                for table, title, figure in ROWS[row](s):
                    figures[name].setdefault((table, title), []).append(figure)
                    took_s = time.monotonic() - began
                    sys.stderr.write(f"[{took_s:3.0f} s] {name}: {title}: {figure:.2f}\n")

    def prepare(name):
        subjects[name] = Subject(stacks[name], args, name)

    with contextlib.ExitStack() as stack:
        stacks = {name: stack.enter_context(contextlib.ExitStack()) for name in names}
        for_each(prepare, names)

        # Large writes, and the reads of an SSD, need much of the CPU, so the systems take turns.
        for name in names:
            measure(["write-large"], name)
        for group in [[name] for name in names] if args.drives == "ssd" else [names]:
            for_each(functools.partial(measure, READ_ROWS), group)
        for_each(functools.partial(measure, WRITE_ROWS | REBUILD_ROWS), names)


def measure_rows(args):
    """Each round has new drives, because the rows depend on the order of the earlier writes."""
    names = ["qbd", *(["baseline"] if args.baseline else [])]
    names += [name for name in ("Ceph", "bare") if name.lower() in args.systems]
    figures = {name: {} for name in names}
    try:
        for _ in range(args.rounds):
            measure_round(args, figures)
    finally:  # An interrupted run still shows its complete rows.
        for key in list(figures["qbd"]):
            yield Line(*key, {n: figures[n][key] for n in names if key in figures[n]})


def judge(drives, tables):
    """Yields the aims. One whose rows or systems were not measured has the figure NaN."""
    lines = {line.title: line for line in tables[TABLES[drives]]}

    def value(title, name="qbd"):
        return lines[title].value(name) if title in lines else math.nan

    share_of_link = value(FIRST_WRITES) / LINK_MIB_PER_S
    yield Aim(f"{FIRST_WRITES}, against the link", share_of_link, 0.55 if drives == "hdd" else 0.85)
    if drives == "ssd":
        yield Aim(SENT, value(SENT), most=1.2)

    for title in lines:
        possible = min(value(title, "bare"), LINK_MIB_PER_S if title == FIRST_WRITES else math.inf)
        ceph = Aim(f"{title}, against Ceph", divide(value(title), value(title, "Ceph")), 1.5)
        limit = Aim(f"{title}, against the drive or link", divide(value(title), possible), 0.9)
        yield limit if limit.is_met() and not ceph.is_met() else ceph
    idle = value(f"{IDLE}, MiB/s")
    if drives == "hdd":
        for title, least in (WRITES_64K, 0.5), (LATER_READS, 0.3):
            ratio = divide(value(title), value(title, "bare"))
            yield Aim(f"{title}, against the bare drive", ratio, least)
        yield Aim(f"{IDLE}, against the link", idle / LINK_MIB_PER_S, 0.6)
    for title, least in (LIGHT, 0.6), (BUSY, 0.2):
        yield Aim(f"{title}, against idle", divide(value(f"{title}, MiB/s"), idle), least)
    kept = divide(value(BUSY_RATE.format("during")), value(BUSY_RATE.format("before")))
    yield Aim("saturating client during the rebuild, against before", kept, 0.5)
    rise_ms = value(P99.format("during")) - value(P99.format("before"))
    yield Aim("rise of the light client's p99, ms", rise_ms, most=100 if drives == "hdd" else 10)
