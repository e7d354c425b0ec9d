# SPDX-License-Identifier: Apache-2.0
"""The rows of tests/bench/compare that compare the erasure code with two and three copies."""
import contextlib
import json
import os
import signal
import time

from loads import COSTS, FIGURES, Job, Line, fio, seconds, take_turns
from rows_costs import REQUESTS
from rows_mirror import sampling

CODED = "2+1"
LAYOUTS = {"coded": CODED, "two": 2, "three": 3}
JOBS = [*REQUESTS[3:], *REQUESTS[:2], Job("randwrite", "8k", 32), REQUESTS[2]]


def prepare(run, stack, *names):
    qbd = run.new_cluster(stack)
    run.fill(qbd, **{name: qbd.create(name, run.main_mib, LAYOUTS[name]) for name in names})
    for name in names:
        qbd.wait_for_holder(name, "host1")
    time.sleep(0 if run.args.smoke else 12)  # Checkpoints follow the last write.
    return qbd


def compare_rates(run, qbd):
    for job in JOBS[:1] if run.args.smoke else JOBS:

        def measure(volume):
            qbd.drop_cache()
            return run.load(qbd, [job._replace(volume=volume)])[0]["iops"]

        coded, *copies = take_turns(list(LAYOUTS), run.args.rounds, measure)
        for n, rounds in enumerate(copies, 2):
            title = f"2+1 in place of {n} copies: {job.rw} {job.bs}, QD{job.depth}, per second"
            yield Line(COSTS, title, {"with": coded, "without": rounds})


def read_beside_paused_members(run, qbd):
    def measure(disk):
        qbd.wait_healthy()
        qbd.drop_cache()
        with contextlib.ExitStack() as undo:
            if disk:
                os.kill(qbd.pid(disk), signal.SIGSTOP)
                undo.callback(os.kill, qbd.pid(disk), signal.SIGCONT)
            return run.load(qbd, [Job("randread", "4k", 32, "coded")])[0]

    pairs = [(measure(disk), measure(None)) for disk in qbd.show("coded")["disks"]]
    rates = {
        name: [pair[i]["iops"] for pair in pairs] for i, name in enumerate(("with", "without"))
    }
    yield Line(COSTS, "each member of 2+1 is paused in turn: reads, QD32, per second", rates)
    longest_ms = max(paused["clat_ns"]["max"] for paused, _ in pairs) / 1e6
    yield Line(FIGURES, "the longest read meanwhile, ms", {"qbd": [longest_ms]})


def rebuild_mib_per_s(run, name):
    with contextlib.ExitStack() as stack:
        qbd = prepare(run, stack, name)
        lost = qbd.show(name)["disks"][0]
        qbd.qbd("cluster", "set", "rebalance", "off")
        qbd.qbd("disk", "add", f"{qbd.dir}/spare", *run.disk_options, host=lost.split("-")[0])
        qbd.kill(lost)
        lost_mib = run.main_mib / (2 if LAYOUTS[name] == CODED else 1)
        return [lost_mib / seconds(qbd.qbd, "rebuild", "--quiet", "--lost", lost)]


def erasure(run, stack):
    qbd = prepare(run, stack, *LAYOUTS)
    yield from compare_rates(run, qbd)
    yield from read_beside_paused_members(run, qbd)
    stack.close()
    rates = {"with": rebuild_mib_per_s(run, "coded"), "without": rebuild_mib_per_s(run, "two")}
    yield Line(COSTS, "2+1 in place of 2 copies: rebuilt MiB per second", rates)


def erasure_space(run, stack):
    """The figures include the maps and the catalog, but not the WAL."""
    qbd, samples = prepare(run, stack, "coded"), []
    length_s = 1 if run.args.smoke else 600

    def ratio():
        disks = json.loads(qbd.qbd("disk", "list", "--json"))
        return sum(disk["used_bytes"] for disk in disks) / (run.main_mib << 20)

    yield Line(FIGURES, "bytes on the disks for a byte of data, at rest", {"qbd": [ratio()]})
    common = dict(bs="4k", iodepth=32, time_based=1, runtime=length_s, norandommap=1)
    with sampling(samples, ratio):
        fio(qbd, common, [dict(qbd.volumes["coded"], rw="randwrite")])
    yield Line(FIGURES, f"at most, under {length_s} s of 4 KiB writes", {"qbd": [max(samples)]})


ROWS = erasure, erasure_space
