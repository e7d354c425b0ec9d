"""What tests/bench/compare found, for people: tables, the targets, plots (gnuplot)."""
import os
import shutil
import subprocess

from compare_measure import ROWS
from compare_short import interval

QBD, QBD_BESIDE, QBD_SPIN, QBD_TCP, QBD_TLS, QEMU, NBDKIT = "qbd", "qbd-beside", "qbd-spin", "qbd-tcp", "qbd-tls", "qemu-nbd", "nbdkit"
MIB = 1 << 20
FIGURES = {"iops": "rate", "mean_us": "mean latency", "p99_us": "p99", "cpu_us_per_op": "server CPU a request"}  # of short turns
# Targets that short turns can tell: number, row, figure, of whose, and the limit, which is a least for rates and a most for all else.
SHORT_TARGETS = (("1", "w1", "mean_us", QEMU, 1.0), ("1", "w1", "p99_us", QEMU, 1.3), ("1 (stretch)", "w1", "mean_us", NBDKIT, 1.2), ("2", "w32", "iops", QEMU, 2.0),
                 ("2", "w32", "cpu_us_per_op", QEMU, 0.8), ("3", "r1", "mean_us", QEMU, 0.7), ("3", "r32", "iops", QEMU, 2.0))
THREADS_LEAST = 0.95    # of the rate with fewer
TLS_SMALL_LEAST = 0.85  # of the rate without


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
    turns = results["rows"].get(row, {}).get(who, {}).get("turns", [])
    return sum(t["write_payload_bytes"] for t in turns) / (ROWS[row].kib * 1024)


def targets(results, who):
    """[(number, what, wanted, measured or None, met)] for one of qbd's deployments: the ratios of issue "Three durable copies at the price of one"."""
    got = []

    # As they are printed, to two digits: 1.0003 log writes a write are one.
    def at_most(number, what, limit, value):
        got.append((number, what, f"≤ {limit:.3g}", value, None if value is None else round(value, 2) <= round(limit, 2)))

    def at_least(number, what, limit, value):
        got.append((number, what, f"≥ {limit:.3g}", value, None if value is None else round(value, 2) >= round(limit, 2)))

    def against(server, row, *keys):
        return ratio(pick(results, row, who, *keys), pick(results, row, server, *keys))

    def durable_against(server, row, which):
        return ratio(durable(results, row, who, which), durable(results, row, server, which))

    at_most("1", "durable 4k QD1 write: mean latency, of qemu-nbd's write + flush", 1.0, durable_against(QEMU, "w1", "mean"))
    at_most("1", "the same, p99", 1.3, durable_against(QEMU, "w1", "p99"))
    at_most("1 (stretch)", "durable 4k QD1 write: mean latency, of nbdkit's write + flush", 1.2, durable_against(NBDKIT, "w1", "mean"))
    at_least("2", "durable 4k QD32 write: IOPS, of qemu-nbd's with fsync, 16 jobs", 2.0, against(QEMU, "w32", "iops"))
    at_most("2", "server CPU per durable 4k QD32 write, all daemons, of qemu-nbd's", 0.8, against(QEMU, "w32", "cpu_us_per_op"))
    at_most("3", "4k read QD1: mean latency, of qemu-nbd's", 0.7, against(QEMU, "r1", "read", "latency_us", "mean"))
    at_least("3", "4k read QD32: IOPS, of qemu-nbd's", 2.0, against(QEMU, "r32", "iops"))
    at_least("4", "1 MiB sequential write: MiB/s, of qemu-nbd's", 0.45, against(QEMU, "sw", "mib_s"))
    at_least("4", "1 MiB sequential read: MiB/s, of qemu-nbd's", 1.0, against(QEMU, "sr", "mib_s"))
    for row in ("sw", "swu", "sw64", "sw64u"):
        at_most("5", f"{ROWS[row].title}: bytes to disk per byte of payload, the worst replica", 1.1, worst_replica(results, who, row, "write_bytes_per_payload_byte"))
    for row, limit in (("w1", 1.0), ("w32", 0.2)):
        n = operations(results, who, row)
        log_writes = worst_replica(results, who, row, "log_writes")
        at_most("5", f"{ROWS[row].title}: durable log writes per write, the worst replica", limit, log_writes / n if n and log_writes is not None else None)
    if who != QBD:
        return got
    for name, e in (results.get("slow_replica") or {}).items():
        for judge, limit, figure, what in ((at_most, 1.2, "p50", "p50"), (at_most, 1.2, "p99", "p99"), (at_least, 1 / 1.2, "iops", "throughput")):
            judge("6", f"{name}: {what} of writes, of before (half of {len(e['turns']['after'])} turns of {e['seconds']:g} s: {span(e['quartiles'][figure])})", limit, e["ratios"][figure])
    if QBD_TLS in results["servers"]:
        at_least("TLS", "1 MiB sequential write: MiB/s, of qbd's without", 0.65, ratio(pick(results, "sw", QBD_TLS, "mib_s"), pick(results, "sw", QBD_TCP, "mib_s")))
        at_least("TLS", "4k QD32 write: IOPS, of qbd's without", TLS_SMALL_LEAST, ratio(pick(results, "w32", QBD_TLS, "iops"), pick(results, "w32", QBD_TCP, "iops")))
    if not results.get("slow_replica"):
        got.append(("6", "one replica stopped, or its log slowed 50 times: p50, p99, throughput", "≤ 1.2", None, None))
    return got


def number(v, digits=0):
    return "–" if v is None else f"{v:,.{digits}f}"


def all_targets(results):
    """The same of all that were measured."""
    return {who: targets(results, who) for who in (QBD, QBD_BESIDE, QBD_SPIN) if who in results["servers"]} or {QBD: targets(results, QBD)}


def target_table(results):
    tables = []
    for who, found in all_targets(results).items():
        lines = [f"| {results['servers'].get(who, who)} | what | wanted | measured | |", "|---|---|---:|---:|---|"]
        for n, what, wanted, value, met in found:
            lines.append(f"| {n} | {what} | {wanted} | {number(value, 2)} | {'not measured' if met is None else 'met' if met else '**missed**'} |")
        tables.append("\n".join(lines))
    return "\n\n".join(tables)


def short_aims(results):
    """(number, row, figure, whose, of whose, limit)"""
    for who in results["servers"]:
        if who.removeprefix(QBD + "-").isdigit():
            yield from (("threads", row, "iops", who, QBD, THREADS_LEAST) for row in results["short"])
        elif who == QBD_TLS:
            yield "TLS", "w32", "iops", who, QBD_TCP, TLS_SMALL_LEAST
        elif who in (QBD, QBD_BESIDE, QBD_SPIN, QBD_TCP):
            yield from ((n, row, figure, who, other, limit) for n, row, figure, other, limit in SHORT_TARGETS)


def short_targets(results):
    """Of those that were measured. `met` is None where the limit lies within the interval. A p99 has no interval, nor has anything in few turns."""
    for n, row, figure, who, other, limit in short_aims(results):
        if other not in results["short"].get(row, {}):
            continue
        ours, theirs = (results["short"][row][s] for s in (who, other))
        value, least = ours["all"][figure] / theirs["all"][figure], figure == "iops"
        ends = interval(ours["turns"], theirs["turns"], figure) if figure != "p99_us" else None
        met = {round(v, 2) >= limit if least else round(v, 2) <= limit for v in ends or [value]}
        yield {"target": n, "what": f"{ROWS[row].title}: {FIGURES[figure]}", "whose": who, "of": other, "wanted": f"{'≥' if least else '≤'} {limit:.3g}", "measured": value, "interval": ends,
               "met": met.pop() if len(met) == 1 else None}


def short_target_table(results):
    lines = []
    for t in short_targets(results):
        verdict = {True: "met", False: "**missed**", None: "too close to tell"}[t["met"]] + ("" if t["interval"] else ", by one figure")
        lines.append("| " + " | ".join([*(t[k] for k in ("target", "what", "whose", "of", "wanted")), number(t["measured"], 2), span(t["interval"]), verdict]) + " |\n")
    return "| | what | whose | of | wanted | measured | in 19 of 20 samples | |\n|---|---|---|---|---:|---:|---:|---|\n" + "".join(lines) + "\n" if lines else ""


def short_table(results):
    lines = ["| | server | requests a second | mean, µs | p50 | p99 | CPU, µs a request | disk reads a request | disk writes a request | stolen, % |", "|---|---|" + "---:|" * 8]
    for key, servers in results["short"].items():
        for server, measured in servers.items():
            m = measured["all"]
            cells = [number(m[k]) for k in ("iops", "mean_us", "p50_us", "p99_us")] + [number(m["cpu_us_per_op"], 1)] + [number(m.get(k), 2) for k in ("disk_reads_per_op", "disk_writes_per_op")]
            lines.append(f"| {ROWS[key].title} | {results['servers'][server]} | " + " | ".join(cells) + f" | {number(100 * m['stolen'])} |")
    return "\n".join(lines)


def short_text(results):
    return (f"{results['conditions']['short_turns']} turns of a quarter second for each, by `qbd bench`; a server is stopped but for its own turns, so that all meet the same minutes of the machine. Writes are measured when write-back has begun; there is no rest between these turns. "
            "Figures are of all requests together. An interval is what the turns' own spread allows; another hour may give another.\n\n" + short_target_table(results) + short_table(results))


def rate_table(results):
    servers = results["servers"]
    lines = ["| | " + " | ".join(servers.values()) + " | qbd / qemu-nbd |", "|---|" + "---:|" * (len(servers) + 1)]
    for key in results["rows"]:
        row = ROWS[key]
        unit, what = ("/s", "iops") if row.small else ("MiB/s", "mib_s")
        cells = [f"{number(pick(results, key, s, what))} {unit}" for s in servers]
        lines.append(f"| {row.title} | " + " | ".join(cells) + f" | {number(ratio(pick(results, key, QBD, what), pick(results, key, QEMU, what)), 2)} |")
    return "\n".join(lines)


def latencies_of(results, key, server):
    """(what, its latencies) of one cell; a durable write's are those of qbd bench, which counts the flush, and fio's beside it."""
    row, flush = ROWS[key], pick(results, key, server, "flush_latency_us")
    by = " (fio)" if row.tool and not row.mixed else ""
    if row.tool:
        yield "durable write", pick(results, key, server, "durable_write", "latency_us")
    for side in ("read", "write"):
        yield side + by, pick(results, key, server, side, "latency_us")
    yield "flush" + by, flush


def latency_table(results):
    lines = ["| | server | | mean | p50 | p99 | p99.9 | max |", "|---|---|---|---:|---:|---:|---:|---:|"]
    for key in results["rows"]:
        for server, name in results["servers"].items():
            for what, v in latencies_of(results, key, server):
                if v:
                    lines.append(f"| {ROWS[key].title} | {name} | {what} | " + " | ".join(number(v.get(k)) for k in ("mean", "p50", "p99", "p99.9", "max")) + " |")
    return "\n".join(lines)


def cost_table(results):
    lines = ["| | server | CPU, µs a request | context switches a request | disk reads a request | disk writes a request | disk flushes a request | bytes to disk per byte written | stolen, % |",
             "|---|---|" + "---:|" * 7]
    for key in results["rows"]:
        for server, name in results["servers"].items():
            m = results["rows"][key][server]["median"]
            switches = None if server == NBDKIT else m["switches_per_op"]
            amplification = None if server == NBDKIT else results["rows"][key][server].get("bytes_per_payload_byte")
            lines.append(f"| {ROWS[key].title} | {name} | {number(m['cpu_us_per_op'], 1)} | {number(switches, 2)} | {number(m.get('disk_reads_per_op'), 2)} | "
                         f"{number(m.get('disk_writes_per_op'), 2)} | {number(m.get('disk_flushes_per_op'), 2)} | {number(amplification, 2)} | {number(100 * m['stolen'])} |")
    return "\n".join(lines)


def replica_table(results):
    lines = ["| | replica | bytes to disk per byte written | of it log | of it write-back | of it zeroes for new extent files | log writes a write |", "|---|---|---:|---:|---:|---:|---:|"]
    for key in results["rows"]:
        n = operations(results, QBD, key)
        for name, r in sorted(results["rows"][key].get(QBD, {}).get("replicas", {}).items()):
            writes = r["log_writes"] / n
            lines.append(f"| {ROWS[key].title} | {name} | {number(r['write_bytes_per_payload_byte'], 2)} | {number(r['log_bytes_per_payload_byte'], 2)} | "
                         f"{number(r['write_back_bytes_per_payload_byte'], 2)} | {number(r['new_extent_bytes_per_payload_byte'], 2)} | {number(writes, 3)} |")
    return "\n".join(lines)


def memory_table(results):
    lines = ["| process | resident, MiB | at most, MiB |", "|---|---:|---:|"]
    last = list(results["rows"])[-1]
    for server in results["servers"]:
        for name, p in results["rows"][last][server]["turns"][-1]["cost"]["processes"].items():
            lines.append(f"| {server}: {name} | {p['rss_bytes'] / MIB:.0f} | {p['rss_peak_bytes'] / MIB:.0f} |")
    return "\n".join(lines)


def conditions_text(c):
    disk = c["disk"]
    where = f"disk {disk['name']} ({disk['write_cache']} cache, scheduler {disk['scheduler']})" if disk else "no disk of its own"
    return (f"`{c['command']}`\n\n{c['date']}, commit {c['commit'][:12]}{' with changes' if c['changed_since'] else ''}. {c['cpus']} CPUs ({c['cpu']}), {c['memory_bytes'] / 2**30:.0f} GiB, Linux {c['kernel']}, {c['file_system']} "
            f"on ONE {where}: all replicas, all other servers' files and the load share them. {', '.join(str(v) for v in c['versions'].values() if v)}. Volume {c['size']}, {c['turns']} turns of {c['runtime_s']:g} s each, in turns; medians. Rests as for a drain of {c['drain_mib_s']:g} MiB/s (0: none). "
            f"Not measured: {'; '.join(c['not_measured']) or 'nothing'}.")


def text(results):
    parts = [("Conditions", conditions_text(results["conditions"]) + "\n\nClients come over unix sockets, and so does qbd's front end to its replicas; with qbd-tcp and qbd-tls both come over TCP. GlusterFS (with its default options) and Ceph replicate over TCP, and wait for all three copies. Every write that qbd answers is durable on two disks' logs of three, and one that Ceph answers on three OSDs. The others (qemu-nbd with `--cache=none --aio=io_uring`) make 4 KiB writes durable by a flush after each (fio `--fsync=1`; "
              "at QD32 16 jobs of 2, since a flush holds back its own job; the 70/30 row is measured by `qbd bench --flush`, as fio flushes after reads, too). Large writes of qemu-nbd and GlusterFS are not flushed at all, nbdkit's after every 8. Small writes are measured behind a warm-up, which goes on until write-back has begun. After each turn of writes a server writes back what it put off before the next one's turn, which waits until what was written can have left the disk's cache (`--drain`; `rest_before_s` in results.json). Before a turn with reads a server's files leave the page cache (Ceph's own cache stays), but in the rows of what was read before: there nbdkit and qbd's replicas read from it, and qemu-nbd from its disk as ever."),
             ("Targets", target_table(results)), *([("In short turns", short_text(results))] if results["short"] else []), ("Rates", rate_table(results)),
             ("Latency, µs", "*durable write*: as `qbd bench` measures it, from the write's start until its flush is answered (of qbd and Ceph: until the write is). All else is fio's, write and flush apart, but for the reads of the 70/30 row, which is a run of `qbd bench`.\n\n" + latency_table(results)),
             ("What it costs the servers", "All processes of a server together; disk reads, writes and flushes are the whole disk's meanwhile. Bytes to disk: /proc/PID/io over the whole row, write-back afterwards included. nbdkit's threads end with their connections and take their context switches along, and what it writes is counted by pages of the cache and not by bytes: neither is told. *Stolen*: the part of the processors' time that a virtual machine's host kept from it.\n\n" + cost_table(results)),
             ("Each replica", "Per byte and per write of the client's, over the whole row until nothing was left to write back.\n\n" + replica_table(results)),
             ("Memory", "At the end of the last row.\n\n" + memory_table(results))]
    return "# Comparison\n\nMade by tests/bench/compare; results.json has every turn.\n\n" + "\n\n".join(f"## {title}\n\n{body}" for title, body in parts) + "\n"


# ---- plots ----

def plot(path, title, unit, labels, series, log=False):
    """Grouped bars: series is {name: [value or None]}."""
    data = "".join('"%s"\t%s\n' % (label, "\t".join("?" if v[i] is None else f"{v[i]:g}" for v in series.values())) for i, label in enumerate(labels))
    bars = ", ".join(f"$d using {i + 2}{':xtic(1)' if i == 0 else ''} title '{name}'" for i, name in enumerate(series))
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
    small, large = [k for k in results["rows"] if ROWS[k].small], [k for k in results["rows"] if not ROWS[k].small]
    if small:
        plot(os.path.join(out, "iops.svg"), "4 KiB requests a second (more is better)", "requests/s", [ROWS[k].label for k in small],
             {n: [pick(results, k, s, "iops") for k in small] for s, n in servers.items()})
    if large:
        plot(os.path.join(out, "throughput.svg"), "Large requests in sequence (more is better)", "MiB/s", [ROWS[k].label for k in large],
             {n: [pick(results, k, s, "mib_s") for k in large] for s, n in servers.items()})
    writes = [k for k in results["rows"] if ROWS[k].tool]
    if writes:
        which = ("p50", "p99", "p99.9", "max")
        plot(os.path.join(out, "durable-latency.svg"), "Durable 4 KiB write, flush included (less is better)", "microseconds", [f"{ROWS[k].label} {w}" for k in writes for w in which],
             {n: [durable(results, k, s, w) for k in writes for w in which] for s, n in servers.items()}, log=True)
    if small:
        plot(os.path.join(out, "cpu.svg"), "Server CPU for a 4 KiB request, all processes (less is better)", "microseconds", [ROWS[k].label for k in small],
             {n: [pick(results, k, s, "cpu_us_per_op") for k in small] for s, n in servers.items()})
    return None
