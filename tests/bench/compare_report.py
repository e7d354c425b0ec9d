# SPDX-License-Identifier: Apache-2.0
"""What tests/bench/compare found, for people: tables, the targets, plots (gnuplot)."""
import collections
import os
import shutil
import subprocess

from compare_measure import ROWS
from compare_short import ROUNDS_LEAST, interval

QBD, QBD_TCP, QBD_TLS, QEMU, NBDKIT = "qbd", "qbd-tcp", "qbd-tls", "qemu-nbd", "nbdkit"
MIB = 1 << 20
FIGURES = {
    "iops": "rate",
    "mean_us": "mean latency",
    "p99_us": "p99",
    "cpu_us_per_op": "server CPU a request",
}
# A target for the ratio of a row's figure to that of another server. The limit is a minimum for
# rates and a maximum for all other figures.
Aim = collections.namedtuple("Aim", "target row figure of limit")
AIMS = (
    Aim("1", "w1", "mean_us", QEMU, 1.0),
    Aim("1", "w1", "p99_us", QEMU, 1.3),
    Aim("1 (stretch)", "w1", "mean_us", NBDKIT, 1.2),
    Aim("2", "w32", "iops", QEMU, 2.0),
    Aim("2", "w32", "cpu_us_per_op", QEMU, 0.8),
    Aim("3", "r1", "mean_us", QEMU, 0.7),
    Aim("3", "r32", "iops", QEMU, 2.0),
    Aim("4", "sw", "iops", QEMU, 0.45),
    Aim("4", "sr", "iops", QEMU, 1.0),
)
TLS_AIMS = (Aim("TLS", "w32", "iops", QBD_TCP, 0.85), Aim("TLS", "sw", "iops", QBD_TCP, 0.65))
THREADS_LEAST = 0.95  # of the rate with the fewest threads


def pick(results, row, server, *keys):
    """A median, or None where it was not measured."""
    v = results["rows"].get(row, {}).get(server, {}).get("median")
    for k in keys:
        v = v.get(k) if isinstance(v, dict) else None
    return v


def durable(results, row, server, which):
    return pick(results, row, server, "durable_write", "latency_us", which)


def ratio(a, b):
    return a / b if a is not None and b else None


def span(ends):
    return f"{ends[0]:.2f} to {ends[1]:.2f}" if ends else "–"


def worst_replica(results, who, row, key):
    replicas = results["rows"].get(row, {}).get(who, {}).get("replicas", {})
    return max((r[key] for r in replicas.values()), default=None)


def operations(results, who, row):
    rounds = results["rows"].get(row, {}).get(who, {}).get("rounds", [])
    return sum(t["write_payload_bytes"] for t in rounds) / (ROWS[row].kib * 1024)


def number(v, digits=0):
    return "–" if v is None else f"{v:,.{digits}f}"


# ---- targets ----


def verdict(value, limit, least, ends=None):
    """`ends`: of its interval, where it has one."""
    if value is None:
        return None
    met = {v >= limit if least else v <= limit for v in ends or [value]}
    return {
        "value": value,
        "interval": ends,
        "verdict": "too close to tell" if len(met) > 1 else "met" if met.pop() else "missed",
    }


def target(name, what, limit, value, least=False, short=None):
    return {
        "target": name,
        "what": what,
        "wanted": f"{'≥' if least else '≤'} {limit:.3g}",
        "long_rounds": verdict(value, limit, least),
        "short_rounds": short,
    }


def in_long_rounds(results, row, server, figure):
    if figure in ("mean_us", "p99_us"):
        return pick(
            results,
            row,
            server,
            "durable_write" if ROWS[row].writes else "read",
            "latency_us",
            figure.removesuffix("_us"),
        )
    return pick(results, row, server, figure)


def aimed(results, who, aim):
    least, short, servers = aim.figure == "iops", None, results["short"].get(aim.row, {})
    if aim.of in servers:
        ours, theirs = servers[who], servers[aim.of]
        ends = (
            interval(ours["rounds"], theirs["rounds"], aim.figure)
            if aim.figure != "p99_us"
            else None
        )
        short = verdict(
            ratio(ours["all"][aim.figure], theirs["all"][aim.figure]), aim.limit, least, ends
        )
    value = ratio(*(in_long_rounds(results, aim.row, s, aim.figure) for s in (who, aim.of)))
    return target(
        aim.target,
        f"{ROWS[aim.row].title}: {FIGURES[aim.figure]}, of {aim.of}'s",
        aim.limit,
        value,
        least,
        short,
    )


def disk_targets(results, who):
    first = max(r["write_bytes_per_payload_byte"] for r in results["first_fill"][who].values())
    yield target(
        "5",
        "the new volume, filled by writes of 1 MiB: bytes to disk per byte of payload, the worst "
        "replica",
        1.1,
        first,
    )
    for row in ("sw", "swu", "sw64", "sw64u"):
        yield target(
            "5",
            f"{ROWS[row].title}: bytes to disk per byte of payload, the worst replica",
            1.1,
            worst_replica(results, who, row, "write_bytes_per_payload_byte"),
        )
    for row, limit in (("w1", 1.0), ("w32", 0.2)):
        each = ratio(worst_replica(results, who, row, "log_writes"), operations(results, who, row))
        yield target(
            "5",
            f"{ROWS[row].title}: durable log writes per write, the worst replica",
            limit,
            each and round(each, 2),
        )  # 1.0003 are one: not all are a client's


def slow_replica_targets(results):
    for name, e in (results.get("slow_replica") or {}).items():
        for figure, what, limit in (
            ("p50", "p50", 1.2),
            ("p99", "p99", 1.2),
            ("iops", "rate", 1 / 1.2),
        ):
            rounds = (
                f"half of {len(e['rounds']['after'])} rounds of {e['seconds']:g} s: "
                f"{span(e['quartiles'][figure])}"
            )
            yield target(
                "6",
                f"{name}: {what} of writes, of before ({rounds})",
                limit,
                e["ratios"][figure],
                least=figure == "iops",
            )


def targets_of(results, who):
    if who == QBD_TLS:
        return [aimed(results, who, aim) for aim in TLS_AIMS]
    if who.removeprefix(QBD + "-").isdigit():
        return [
            aimed(results, who, Aim("threads", row, "iops", QBD, THREADS_LEAST))
            for row in results["rows"]
        ]
    return [
        *(aimed(results, who, aim) for aim in AIMS),
        *disk_targets(results, who),
        *(slow_replica_targets(results) if who == QBD else ()),
    ]


def targets(results):
    """Maps each qbd deployment to its measured targets of docs/guide/performance.md."""
    return {
        who: [t for t in targets_of(results, who) if t["long_rounds"] or t["short_rounds"]]
        for who in results["servers"]
        if who.startswith(QBD)
    }


def verdict_cell(v):
    if not v:
        return "–"
    figure = number(v["value"], 2) + (f" ({span(v['interval'])})" if v["interval"] else "")
    return f"{figure}, {'**missed**' if v['verdict'] == 'missed' else v['verdict']}"


def target_text(results):
    parts = [
        "*Long rounds*: the ratio of medians. *Short rounds*: of all their requests, and in "
        "brackets where it lies in 19 of 20 samples of them; a p99 has no such interval, "
        f"nor has anything in less than {ROUNDS_LEAST} rounds. A verdict without one is of a "
        "single figure, which the next run may overturn. What was not measured in this run is "
        "not listed."
    ]
    for who, found in results["targets"].items():
        lines = [
            f"| {t['target']} | {t['what']} | {t['wanted']} | {verdict_cell(t['long_rounds'])} | "
            f"{verdict_cell(t['short_rounds'])} |"
            for t in found
        ]
        if lines:
            parts.append(
                "\n".join(
                    [
                        f"| {results['servers'][who]} | what | wanted | long rounds | short "
                        "rounds |",
                        "|---|---|---:|---|---|",
                        *lines,
                    ]
                )
            )
    return "\n\n".join(parts)


# ---- tables ----


def short_table(results):
    lines = [
        "| | server | requests a second | mean, µs | p50 | p99 | CPU, µs a request | disk reads "
        "a request | disk writes a request | stolen, % |",
        "|---|---|" + "---:|" * 8,
    ]
    for key, servers in results["short"].items():
        for server, measured in servers.items():
            m = measured["all"]
            cells = (
                [number(m[k]) for k in ("iops", "mean_us", "p50_us", "p99_us")]
                + [number(m["cpu_us_per_op"], 1)]
                + [number(m.get(k), 2) for k in ("disk_reads_per_op", "disk_writes_per_op")]
            )
            lines.append(
                f"| {ROWS[key].title} | {results['servers'][server]} | "
                + " | ".join(cells)
                + f" | {number(100 * m['stolen'])} |"
            )
    return "\n".join(lines)


def short_text(results):
    return (
        f"{results['conditions']['short_rounds']} rounds of a quarter second for each, by `qbd "
        "bench`; a server is stopped but for its own rounds, so that all meet the same minutes "
        "of the machine. Small writes are measured when write-back has begun. Large requests "
        "begin at the volume's start in each round; of large writes nbdkit's alone are flushed, "
        "each. There is no rest between these rounds. "
        "Figures are of all requests together. An interval is what the rounds' own spread "
        "allows; another hour may give another.\n\n" + short_table(results)
    )


def rate_table(results):
    servers = results["servers"]
    lines = [
        "| | " + " | ".join(servers.values()) + " | qbd / qemu-nbd |",
        "|---|" + "---:|" * (len(servers) + 1),
    ]

    def line(title, unit, key, *keys):
        rates = {s: pick(results, key, s, *keys) for s in servers}
        lines.append(
            f"| {title} | "
            + " | ".join(f"{number(v)} {unit}" for v in rates.values())
            + f" | {number(ratio(rates.get(QBD), rates.get(QEMU)), 2)} |"
        )

    for key in results["rows"]:
        row = ROWS[key]
        unit, what = ("/s", "iops") if row.small else ("MiB/s", "mib_s")
        line(row.title, unit, key, what)
        if row.tool and not row.mixed:
            line("the same by `qbd bench`", unit, key, "durable_write", what)
    return "\n".join(lines)


def latencies_of(results, key, server):
    """Gives the (label, latencies) pairs of one cell.

    A durable write has the latencies of qbd bench, which include the flush, and those of fio.
    """
    row, flush = ROWS[key], pick(results, key, server, "flush_latency_us")
    by = " (fio)" if row.tool and not row.mixed else ""
    if row.tool:
        yield "durable write", pick(results, key, server, "durable_write", "latency_us")
    for side in ("read", "write"):
        yield side + by, pick(results, key, server, side, "latency_us")
    yield "flush" + by, flush


def latency_table(results):
    lines = [
        "| | server | | mean | p50 | p99 | p99.9 | max |",
        "|---|---|---|---:|---:|---:|---:|---:|",
    ]
    for key in results["rows"]:
        for server, name in results["servers"].items():
            for what, v in latencies_of(results, key, server):
                if v:
                    lines.append(
                        f"| {ROWS[key].title} | {name} | {what} | "
                        + " | ".join(
                            number(v.get(k)) for k in ("mean", "p50", "p99", "p99.9", "max")
                        )
                        + " |"
                    )
    return "\n".join(lines)


def cost_table(results):
    lines = [
        "| | server | CPU, µs a request | context switches a request | disk reads a request | "
        "disk writes a request | disk flushes a request | bytes to disk per byte written | "
        "stolen, % |",
        "|---|---|" + "---:|" * 7,
    ]
    for key in results["rows"]:
        for server, name in results["servers"].items():
            m = results["rows"][key][server]["median"]
            switches = None if server == NBDKIT else m["switches_per_op"]
            amplification = (
                None
                if server == NBDKIT
                else results["rows"][key][server].get("bytes_per_payload_byte")
            )
            lines.append(
                f"| {ROWS[key].title} | {name} | {number(m['cpu_us_per_op'], 1)} | "
                f"{number(switches, 2)} | {number(m.get('disk_reads_per_op'), 2)} | "
                f"{number(m.get('disk_writes_per_op'), 2)} | "
                f"{number(m.get('disk_flushes_per_op'), 2)} | {number(amplification, 2)} | "
                f"{number(100 * m['stolen'])} |"
            )
    return "\n".join(lines)


def replica_table(results):
    lines = [
        "| | replica | bytes to disk per byte written | of it log | of it write-back | new "
        "extent files, which get zeroes for small writes | log writes a write |",
        "|---|---|---:|---:|---:|---:|---:|",
    ]
    for key in results["rows"]:
        n = operations(results, QBD, key)
        for name, r in sorted(results["rows"][key].get(QBD, {}).get("replicas", {}).items()):
            writes = r["log_writes"] / n
            lines.append(
                f"| {ROWS[key].title} | {name} | {number(r['write_bytes_per_payload_byte'], 2)} | "
                f"{number(r['log_bytes_per_payload_byte'], 2)} | "
                f"{number(r['write_back_bytes_per_payload_byte'], 2)} | "
                f"{number(r['new_extent_bytes_per_payload_byte'], 2)} | {number(writes, 3)} |"
            )
    return "\n".join(lines) if lines[2:] else "Nothing was written to qbd in this run."


def memory_table(results):
    lines = ["| process | resident, MiB | at most, MiB |", "|---|---:|---:|"]
    last = list(results["rows"])[-1]
    for server in results["servers"]:
        for name, p in results["rows"][last][server]["rounds"][-1]["cost"]["processes"].items():
            lines.append(
                f"| {server}: {name} | {p['rss_bytes'] / MIB:.0f} | "
                f"{p['rss_peak_bytes'] / MIB:.0f} |"
            )
    return "\n".join(lines)


def conditions_text(c):
    disk = c["disk"]
    where = (
        f"disk {disk['name']} ({disk['write_cache']} cache, scheduler {disk['scheduler']})"
        if disk
        else "no disk of its own"
    )
    return (
        f"`{c['command']}`\n\n"
        f"{c['date']}, commit {c['commit'][:12]}{' with changes' if c['changed_since'] else ''}. "
        f"{c['cpus']} CPUs ({c['cpu']}), {c['memory_bytes'] / 2**30:.0f} GiB, Linux "
        f"{c['kernel']}, {c['file_system']} "
        f"on ONE {where}: all replicas, all other servers' files and the load share them. "
        f"{', '.join(str(v) for v in c['versions'].values() if v)}. Volume {c['size']}, "
        f"{c['rounds']} rounds of {c['runtime_s']:g} s each, in rounds; medians. Rests as for a "
        f"drain of {c['drain_mib_s']:g} MiB/s (0: none). "
        f"Not measured: {'; '.join(c['not_measured']) or 'nothing'}."
    )


def text(results):
    parts = [
        (
            "Conditions",
            conditions_text(results["conditions"]) + "\n\n"
            "Clients come over unix sockets, and so does qbd's front end to its replicas; with "
            "qbd-tcp and qbd-tls both come over TCP. GlusterFS (with its default options) and "
            "Ceph replicate over TCP, and wait for all three copies. Every write that qbd "
            "answers is durable on two disks' logs of three, and one that Ceph answers on three "
            "OSDs. The others (qemu-nbd with `--cache=none --aio=io_uring`) make 4 KiB writes "
            "durable by a flush after each (fio `--fsync=1`; "
            "at QD32 16 jobs of 2, since a flush delays its own job; the 70/30 row is "
            "measured by `qbd bench --flush`, as fio flushes after reads, too). Large writes of "
            "qemu-nbd and GlusterFS are not flushed at all, nbdkit's after every 8. Small writes "
            "are measured behind a warm-up, which goes on until write-back has begun. After each "
            "round of writes a server writes back what it put off before the next one's round, "
            "which waits until what was written can have left the disk's cache (`--drain`; "
            "`rest_before_s` in results.json). Before a round with reads a server's files leave "
            "the page cache (Ceph's own cache stays), but in the rows of what was read before: "
            "there nbdkit and qbd's replicas read from it, and qemu-nbd from its disk as ever.",
        ),
        ("Targets", target_text(results)),
        *([("In short rounds", short_text(results))] if results["short"] else []),
        ("Rates", rate_table(results)),
        (
            "Latency, µs",
            "*durable write*: as `qbd bench` measures it, from the write's start until its flush "
            "is answered (of qbd and Ceph: until the write is). All else is fio's, write and "
            "flush apart, but for the reads of the 70/30 row, which is a run of `qbd bench`.\n\n"
            + latency_table(results),
        ),
        (
            "What it costs the servers",
            "All processes of a server together; disk reads, writes and flushes are the whole "
            "disk's meanwhile. Bytes to disk: /proc/PID/io over the whole row, write-back "
            "afterwards included. nbdkit's threads end with their connections and take their "
            "context switches along, and what it writes is counted by pages of the cache and not "
            "by bytes: neither is told. *Stolen*: the part of the processors' time that a "
            "virtual machine's host kept from it.\n\n" + cost_table(results),
        ),
        (
            "Each replica",
            "Per byte and per write of the client's, over the whole row until nothing was left "
            "to write back.\n\n" + replica_table(results),
        ),
        ("Memory", "At the end of the last row.\n\n" + memory_table(results)),
    ]
    return (
        "# Comparison\n\nMade by tests/bench/compare; results.json has every round.\n\n"
        + "\n\n".join(f"## {title}\n\n{body}" for title, body in parts)
        + "\n"
    )


# ---- plots ----


def plot(path, title, unit, labels, series, log=False):
    """Grouped bars: series is {name: [value or None]}."""
    data = "".join(
        '"%s"\t%s\n'
        % (label, "\t".join("?" if v[i] is None else f"{v[i]:g}" for v in series.values()))
        for i, label in enumerate(labels)
    )
    bars = ", ".join(
        f"$d using {i + 2}{':xtic(1)' if i == 0 else ''} title '{name}'"
        for i, name in enumerate(series)
    )
    script = f"""set terminal svg size 900,420 font 'sans-serif,12' background '#ffffff'
set output '{path}'
set title '{title}'
set ylabel '{unit}'
set style data histogram
set style histogram clustered gap 1
set style fill solid 0.85 border -1
set boxwidth 0.9
set xtics rotate by -18 scale 0
set grid ytics
set key outside top center horizontal
set datafile missing '?'
{'set logscale y; set yrange [10:*]' if log else 'set yrange [0:*]'}
$d << END
{data}END
plot {bars}
"""
    subprocess.run(["gnuplot"], input=script, text=True, check=True)


def plots(results, out):
    """Says what it could not do."""
    if not shutil.which("gnuplot"):
        return "no plots: gnuplot is not installed (Debian: gnuplot-nox)"
    servers = results["servers"]
    small, large = [k for k in results["rows"] if ROWS[k].small], [
        k for k in results["rows"] if not ROWS[k].small
    ]
    if small:
        plot(
            os.path.join(out, "iops.svg"),
            "4 KiB requests a second (more is better)",
            "requests/s",
            [ROWS[k].label for k in small],
            {n: [pick(results, k, s, "iops") for k in small] for s, n in servers.items()},
        )
    if large:
        plot(
            os.path.join(out, "throughput.svg"),
            "Large requests in sequence (more is better)",
            "MiB/s",
            [ROWS[k].label for k in large],
            {n: [pick(results, k, s, "mib_s") for k in large] for s, n in servers.items()},
        )
    writes = [k for k in results["rows"] if ROWS[k].tool]
    if writes:
        which = ("p50", "p99", "p99.9", "max")
        plot(
            os.path.join(out, "durable-latency.svg"),
            "Durable 4 KiB write, flush included (less is better)",
            "microseconds",
            [f"{ROWS[k].label} {w}" for k in writes for w in which],
            {
                n: [durable(results, k, s, w) for k in writes for w in which]
                for s, n in servers.items()
            },
            log=True,
        )
    if small:
        plot(
            os.path.join(out, "cpu.svg"),
            "Server CPU for a 4 KiB request, all processes (less is better)",
            "microseconds",
            [ROWS[k].label for k in small],
            {n: [pick(results, k, s, "cpu_us_per_op") for k in small] for s, n in servers.items()},
        )
    return None
