# SPDX-License-Identifier: Apache-2.0
"""Runs fio or qbd bench against one server, and measures its processes and the disk."""
import json
import os
import platform
import re
import statistics
import subprocess
import time

from compare_servers import call

TICKS = os.sysconf("SC_CLK_TCK")
WARM_UP_RUNS = 5  # at most
PERCENTILES = {"p50": "50.000000", "p99": "99.000000", "p99.9": "99.900000"}


class Row:
    """One row of the table.

    `flushed` holds the fio options for servers that need a flush to make a write durable. `tool`
    gives the connections and depth for qbd bench, which times a write and its flush together.

    The rate of the mixed row also comes from qbd bench, because fio 3.33 flushes after reads too.
    """

    def __init__(
        self,
        title,
        label,
        rw,
        kib,
        depth,
        jobs=1,
        extra=(),
        flushed=None,
        buffered=(),
        tool=None,
        volumes=1,
        again=False,
    ):
        self.title, self.label, self.rw, self.kib, self.depth, self.jobs = (
            title,
            label,
            rw,
            kib,
            depth,
            jobs,
        )
        self.extra, self.flushed, self.buffered, self.tool, self.volumes = (
            list(extra),
            flushed,
            list(buffered),
            tool,
            volumes,
        )
        # If set, the row stays within --volume-size, which was read before. Otherwise the page
        # cache starts empty.
        self.again = again
        self.small = kib == 4
        self.mixed = rw == "randrw"
        self.writes, self.reads = "write" in rw or self.mixed, "read" in rw or self.mixed

    def options(self, server):
        flushed = self.flushed if server.flush and self.flushed else []
        return self.extra + flushed + (self.buffered if server.buffered else [])


SPREAD = ["--fsync=1", "--numjobs=16", "--iodepth=2"]  # an fsync delays only its own job
ROWS = {
    "w1": Row(
        "4k random write, QD1", "write QD1", "randwrite", 4, 1, flushed=["--fsync=1"], tool=(1, 1)
    ),
    "w32": Row(
        "4k random write, QD32", "write QD32", "randwrite", 4, 32, flushed=SPREAD, tool=(16, 2)
    ),
    "w32h": Row(
        "4k random write, QD32, within 32 MiB",
        "write QD32 hot",
        "randwrite",
        4,
        32,
        extra=["--size=32m"],
        flushed=SPREAD,
    ),
    "mixed": Row("4k random 70/30, QD32", "70/30 QD32", "randrw", 4, 32, tool=(16, 2)),
    "r1": Row("4k random read, QD1", "read QD1", "randread", 4, 1),
    "r32": Row("4k random read, QD32", "read QD32", "randread", 4, 32),
    "r1a": Row(
        "4k random read, QD1, of what was read before",
        "read QD1 again",
        "randread",
        4,
        1,
        again=True,
    ),
    "r32a": Row(
        "4k random read, QD32, of what was read before",
        "read QD32 again",
        "randread",
        4,
        32,
        again=True,
    ),
    "sw": Row(
        "1 MiB sequential write, QD8", "write 1 MiB", "write", 1024, 8, buffered=["--fsync=8"]
    ),
    "swu": Row(
        "1 MiB sequential write, QD8, 4 KiB off",
        "write 1 MiB, off",
        "write",
        1024,
        8,
        extra=["--offset=4k"],
        buffered=["--fsync=8"],
    ),
    "sw64": Row(
        "64 KiB sequential write, QD8", "write 64 KiB", "write", 64, 8, buffered=["--fsync=8"]
    ),
    "sw64u": Row(
        "64 KiB sequential write, QD8, 4 KiB off",
        "write 64 KiB, off",
        "write",
        64,
        8,
        extra=["--offset=4k"],
        buffered=["--fsync=8"],
    ),
    "sr": Row("1 MiB sequential read, QD8", "read 1 MiB", "read", 1024, 8),
    "w4c": Row(
        "4k random write, 4 connections, QD8 each",
        "write 4 conn.",
        "randwrite",
        4,
        8,
        jobs=4,
        flushed=["--fsync=1"],
    ),
    "r4c": Row("4k random read, 4 connections, QD8 each", "read 4 conn.", "randread", 4, 8, jobs=4),
    "w4v": Row(
        "4k random write, 4 volumes, QD8 each",
        "write 4 vol.",
        "randwrite",
        4,
        8,
        flushed=["--fsync=1"],
        volumes=4,
    ),
}


# ---- what processes and the disk did ----


def process_cost(pid):
    with open(f"/proc/{pid}/stat") as f:
        fields = f.read().rsplit(")", 1)[1].split()
    switches = 0
    for task in os.listdir(f"/proc/{pid}/task"):
        try:
            with open(f"/proc/{pid}/task/{task}/status") as f:
                switches += sum(int(line.split()[1]) for line in f if "ctxt_switches" in line)
        except FileNotFoundError:
            pass  # a worker that ended
    with open(f"/proc/{pid}/io") as f:
        io = {k: int(v) for k, v in (line.split(": ") for line in f)}
    with open(f"/proc/{pid}/status") as f:
        status = dict(line.split(":", 1) for line in f)
    return {
        "cpu_s": (int(fields[11]) + int(fields[12])) / TICKS,
        "switches": switches,
        "write_bytes": io["write_bytes"],
        "read_bytes": io["read_bytes"],
        "rss_bytes": int(status["VmRSS"].split()[0]) * 1024,
        "rss_peak_bytes": int(status["VmHWM"].split()[0]) * 1024,
    }


def disk_of(path):
    """The whole disk's directory in /sys, or None (overlay, tmpfs)."""
    dev = os.stat(path).st_dev
    at = os.path.realpath(f"/sys/dev/block/{os.major(dev)}:{os.minor(dev)}")
    if os.path.exists(os.path.join(at, "partition")):
        at = os.path.dirname(at)
    return at if os.path.exists(os.path.join(at, "stat")) else None


def disk_cost(disk):
    """Of the whole disk, whoever used it."""
    if not disk:
        return {}
    with open(os.path.join(disk, "stat")) as f:
        x = [int(n) for n in f.read().split()]
    return {
        "disk_reads": x[0],
        "disk_writes": x[4],
        "disk_write_bytes": x[6] * 512,
        "disk_flushes": x[15] if len(x) > 15 else 0,
    }


def stolen_s():
    """Returns the average steal time per processor, in seconds (see proc(5))."""
    with open("/proc/stat") as f:
        return int(f.readline().split()[8]) / TICKS / os.cpu_count()


class Meter:
    """Differences over a time, per process and of the disk, and the server's own counters."""

    def __init__(self, server, disk):
        self.server, self.disk = server, disk
        self.before = self.take()

    def take(self):
        return (
            {n: process_cost(p) for n, p in self.server.pids().items()},
            disk_cost(self.disk),
            self.server.counters(),
        )

    def read(self):
        processes, disk, counters = self.take()
        was_processes, was_disk, was_counters = self.before
        grown = ("cpu_s", "switches", "write_bytes", "read_bytes")
        return {
            "processes": {
                n: {
                    k: v - was_processes.get(n, {}).get(k, 0) if k in grown else v
                    for k, v in c.items()
                }
                for n, c in processes.items()
            },
            "disk": {k: v - was_disk[k] for k, v in disk.items()},
            "counters": {
                r: {
                    k: v - was_counters.get(r, {}).get(k, 0)
                    for k, v in c.items()
                    if k.endswith("_total") or k == "store_size_bytes"
                }
                for r, c in counters.items()
            },
        }


class Rest:
    """Pauses between rounds, so that one server's writes do not slow down the next server.

    A disk with a cache (a virtual machine's host, an SSD's fast cells) absorbs a burst and stalls
    writers when the cache is full. A short probe cannot show how full the cache is. So this class
    counts the written bytes and gives them time to drain.
    """

    CACHE_MIB = 10 << 10  # more than this is not thought to wait there
    LEFT_MIB = 1 << 10  # so much may be there when a round begins

    def __init__(self, disk, drain_mib_s):
        self.disk, self.drain_mib_s = disk, drain_mib_s
        self.backlog_mib, self.written_mib, self.at = 0, self.written(), time.monotonic()

    def written(self):
        return disk_cost(self.disk).get("disk_write_bytes", 0) / 2**20

    def count(self):
        """Counts the bytes written since the last call, and assumes that they drained since then.

        So call it before a burst that follows a pause.
        """
        written, now = self.written(), time.monotonic()
        backlog = self.backlog_mib + written - self.written_mib - (now - self.at) * self.drain_mib_s
        self.backlog_mib, self.written_mib, self.at = (
            min(max(backlog, 0), self.CACHE_MIB),
            written,
            now,
        )

    def take(self):
        """Returns the seconds that it waited."""
        self.count()
        seconds = (
            max(self.backlog_mib - self.LEFT_MIB, 0) / self.drain_mib_s if self.drain_mib_s else 0
        )
        time.sleep(seconds)
        return seconds


# ---- fio, and qbd bench for what fio cannot tell ----


def latency(side):
    lat, clat = side["lat_ns"], side["clat_ns"]
    got = {"mean": lat["mean"] / 1000, "max": lat["max"] / 1000}
    got.update({k: clat.get("percentile", {}).get(v, 0) / 1000 for k, v in PERCENTILES.items()})
    return got


def sync_latency(job):
    lat = job.get("sync", {}).get("lat_ns", {})
    if not lat.get("N", 0) and not job.get("sync", {}).get("total_ios"):
        return None
    return {
        "mean": lat["mean"] / 1000,
        "max": lat["max"] / 1000,
        **{k: lat.get("percentile", {}).get(v, 0) / 1000 for k, v in PERCENTILES.items()},
    }


def fio(server, row, runtime, size):
    uris = server.volumes() if row.volumes > 1 else [server.uri]
    size = server.volume_size if row.volumes > 1 else size
    argv = [
        "fio",
        "--name=global",
        "--ioengine=nbd",
        f"--rw={row.rw}",
        f"--bs={row.kib}k",
        f"--iodepth={row.depth}",
        f"--numjobs={row.jobs}",
        f"--size={size}",
        "--time_based",
        f"--runtime={int(runtime * 1000)}ms",
        "--randrepeat=0",
        "--group_reporting",
        "--output-format=json",
        *row.options(server),
    ]
    if row.writes or row.again:
        argv.append("--norandommap")  # else a job reads no block twice before it has read all
    for i, uri in enumerate(uris):
        argv += [f"--name=job{i}", f"--uri={uri}"]
    out = call(argv, env=server.environment)
    job = json.loads(out[out.index("{") :])["jobs"][0]
    if job["error"]:
        raise SystemExit(f"fio against {server.name}: error {job['error']}")
    got = {"iops": 0, "mib_s": 0, "ops": 0, "write_payload_bytes": job["write"]["io_bytes"]}
    for side in ("read", "write"):
        if job[side]["total_ios"]:
            got[side] = {
                "iops": job[side]["iops"],
                "mib_s": job[side]["bw_bytes"] / 2**20,
                "latency_us": latency(job[side]),
            }
            got["iops"] += job[side]["iops"]
            got["mib_s"] += job[side]["bw_bytes"] / 2**20
            got["ops"] += job[side]["total_ios"]
    sync = sync_latency(job)
    if sync:
        got["flush_latency_us"] = sync
    return got


def bench_argv(server, row, uri, runtime, qbd):
    """Returns the qbd bench command for a row.

    A small write is timed until it is durable, including its flush if it needs one. A large write
    is flushed only if the server writes to the page cache.
    """
    flush = row.writes and (server.flush if row.small else server.buffered)
    connections, depth = row.tool if flush and row.tool else (row.jobs, row.depth)
    workload = "mixed" if row.mixed else "write" if row.writes else "read"
    return [
        qbd,
        "bench",
        uri,
        "--workload",
        workload if row.small else f"seq-{workload}",
        "--block-size",
        f"{row.kib}K",
        "--json",
        "--quiet",
        "--runtime",
        str(runtime),
        "--connections",
        str(connections),
        "--depth",
        str(depth),
        *(["--overwrite"] if row.writes else []),
        *(["--flush"] if flush else []),
    ]


def bench(server, row, runtime, qbd):
    report = json.loads(call(bench_argv(server, row, server.uri, runtime, qbd)))
    return {
        side: {k: report[side][k] for k in ("ops", "bytes", "iops", "mib_s", "latency_us")}
        for side in ("read", "write")
        if side in report
    }


def mixed(server, row, runtime, qbd):
    """As fio() has it."""
    sides = bench(server, row, runtime, qbd)
    return {
        **{k: sum(s[k] for s in sides.values()) for k in ("iops", "mib_s", "ops")},
        "write_payload_bytes": sides["write"]["bytes"],
        "read": sides["read"],
        "durable_write": sides["write"],
    }


def read_before(server, size):
    """Reads the data three times, one request at a time, to fill the caches.

    Each replica has its own cache, and a read goes to another replica if the first one is slow.
    """
    call(
        [
            "fio",
            "--name=read",
            "--ioengine=nbd",
            f"--uri={server.uri}",
            "--rw=read",
            "--bs=64k",
            "--iodepth=1",
            f"--size={size}",
            "--loops=3",
        ],
        env=server.environment,
    )


def warm_up(server, load):
    """Writes until write-back has begun, and returns the runs that this took.

    An empty log accepts small writes faster than the server can sustain.
    """
    before, runs = server.written_back(), [load()]
    while len(runs) < WARM_UP_RUNS and any(
        now == was for now, was in zip(server.written_back(), before)
    ):
        runs.append(load())
    return runs


def one_round(server, row, a, disk, rest):
    size = a.volume_size if row.again else a.size

    def load():
        return (
            mixed(server, row, a.runtime, a.qbd) if row.mixed else fio(server, row, a.runtime, size)
        )

    rested = rest.take()
    warm = warm_up(server, load) if row.writes and row.small else []
    if row.again:
        read_before(
            server, size
        )  # before each round: some hosts take back pages that were not used for a minute
    elif row.reads:
        server.evict()
    meter = Meter(server, disk)
    began, stolen = time.monotonic(), stolen_s()
    got = load()
    got["stolen"] = (stolen_s() - stolen) / (time.monotonic() - began)
    cost = meter.read()
    got["rest_before_s"] = rested
    if warm:
        got["warm_up_iops"] = warm[0]["iops"]
        got["write_payload_bytes"] += sum(w["write_payload_bytes"] for w in warm)
    n = max(1, got["ops"])
    got["cpu_us_per_op"] = sum(p["cpu_s"] for p in cost["processes"].values()) / n * 1e6
    got["switches_per_op"] = sum(p["switches"] for p in cost["processes"].values()) / n
    got["disk_flushes_per_op"] = cost["disk"].get("disk_flushes", 0) / n
    got["disk_writes_per_op"] = cost["disk"].get("disk_writes", 0) / n
    got["disk_reads_per_op"] = cost["disk"].get("disk_reads", 0) / n
    got["cost"] = cost
    if cost["counters"]:
        got["log_writes_per_op"] = (
            max(c["wal_batches_total"] for c in cost["counters"].values()) / n
        )
    if row.tool and not row.mixed:
        got["durable_write"] = bench(server, row, a.runtime, a.qbd)["write"]
        got["write_payload_bytes"] += got["durable_write"]["bytes"]
    return got


def fill(server, size, uris):
    for uri in uris:
        call(
            [
                "fio",
                "--name=fill",
                "--ioengine=nbd",
                f"--uri={uri}",
                "--rw=write",
                "--bs=1m",
                "--iodepth=8",
                f"--size={size}",
                "--randrepeat=0",
                "--refill_buffers",
                "--end_fsync=1",
            ],
            env=server.environment,
        )


def median_of(rounds):
    """Of dictionaries of numbers of the same shape; what not all of them have is left out."""
    got = {}
    for k, v in rounds[0].items():
        if any(k not in t for t in rounds):
            continue
        if isinstance(v, dict):
            got[k] = median_of([t[k] for t in rounds])
        elif isinstance(v, (int, float)):
            got[k] = statistics.median(t[k] for t in rounds)
    return got


def per_replica(cost, payload):
    """Bytes to disk per byte of payload over a whole row, what was written back later included."""
    got = {}
    for name, c in cost["counters"].items():
        got[name] = {
            "write_bytes_per_payload_byte": cost["processes"][name]["write_bytes"] / payload,
            "log_bytes_per_payload_byte": c["wal_written_bytes_total"] / payload,
            "write_back_bytes_per_payload_byte": c["write_back_bytes_total"] / payload,
            "new_extent_bytes_per_payload_byte": c["store_size_bytes"] / payload,
            "log_writes": c["wal_batches_total"],
            "checkpoints": c["checkpoints_total"],
        }
    return got


def first_fill(server, size_mib, disk):
    """Of a new, thin volume, for which the store has to grow: no row shows that."""
    meter = Meter(server, disk)
    fill(server, f"{size_mib}M", [server.uri])
    server.settle()
    return per_replica(meter.read(), size_mib << 20)


def measure_row(servers, row, a, disk, rest, say):
    """All rounds of one row, A B C, C B A: nobody always follows the same one."""
    meters = {}
    for s in servers:
        s.settle()
    for s in servers:
        if row.writes:
            meters[s.key] = Meter(s, disk)
    rounds = {s.key: [] for s in servers}
    for i in range(a.rounds):
        for s in reversed(servers) if i % 2 else servers:
            rounds[s.key].append(one_round(s, row, a, disk, rest))
            if row.writes:
                s.settle()
            say(f"  {row.title}: round {i + 1}, {s.name}: {rounds[s.key][-1]['iops']:.0f} /s")
    got = {}
    for s in servers:
        got[s.key] = {"median": median_of(rounds[s.key]), "rounds": rounds[s.key]}
        payload = sum(t["write_payload_bytes"] for t in rounds[s.key])
        if s.key in meters and payload:
            cost = meters[s.key].read()
            got[s.key]["bytes_per_payload_byte"] = (
                sum(p["write_bytes"] for p in cost["processes"].values()) / payload
            )
            got[s.key]["replicas"] = per_replica(cost, payload)
    return got


# ---- where it was measured ----


def read_line(path, default="?"):
    try:
        with open(path) as f:
            return f.readline().strip()
    except OSError:
        return default


def first_line(argv):
    try:
        r = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        return r.stdout.splitlines()[0].strip() if r.stdout else "?"
    except FileNotFoundError:
        return None


def conditions(a, base, disk, left_out):
    with open("/proc/cpuinfo") as f:
        model = next(
            (line.split(":", 1)[1].strip() for line in f if line.startswith("model name")), "?"
        )
    with open("/proc/meminfo") as f:
        memory = int(f.readline().split()[1]) * 1024
    here = os.path.dirname(os.path.abspath(__file__))
    git = ["git", "-C", here]
    queue = os.path.join(disk, "queue") if disk else ""
    return {
        "date": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "command": a.command,
        "commit": first_line([*git, "rev-parse", "HEAD"]) or "?",
        "changed_since": first_line([*git, "status", "--porcelain", "-uno"]) not in ("?", None),
        "kernel": platform.release(),
        "cpus": os.cpu_count(),
        "cpu": model,
        "memory_bytes": memory,
        "file_system": call(["df", "--output=fstype", base]).split()[-1],
        "disk": {
            "name": os.path.basename(disk),
            "rotational": read_line(os.path.join(queue, "rotational")),
            "write_cache": read_line(os.path.join(queue, "write_cache")),
            "scheduler": (
                re.findall(r"\[(.*?)\]", read_line(os.path.join(queue, "scheduler"))) or ["?"]
            )[0],
        }
        if disk
        else None,
        "versions": {
            "fio": first_line(["fio", "--version"]),
            "qemu-nbd": first_line(["qemu-nbd", "--version"]),
            "nbdkit": first_line(["nbdkit", "--version"]),
            "glusterfs": first_line(["glusterd", "--version"]),
            "ceph": first_line(["ceph-osd", "--version"]),
        },
        "runtime_s": a.runtime,
        "rounds": a.rounds,
        "short_rounds": a.short_rounds,
        "size": a.size,
        "drain_mib_s": a.drain,
        "not_measured": left_out,
    }
