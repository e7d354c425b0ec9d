# SPDX-License-Identifier: Apache-2.0
"""The loads of tests/bench/compare, and the lines of its tables."""
import collections
import dataclasses
import json
import math
import resource
import subprocess
import time
from pathlib import Path
from statistics import mean

from systems import call

RATES, SHARES, CPU = "Rate", "Share of the rate that remains", "CPU time with the client, µs"
VARIANTS, COSTS, FIGURES = "Rate in other setups", "Feature or fault", "Figure"
FRONT_END = "CPU time of the volume's thread, µs"

Job = collections.namedtuple("Job", "rw bs depth volume", defaults=["main"])
WRITER = Job("randwrite", "4k", 1)
STREAM = Job("write", "1M", 32, "stream")


def divide(a, b):
    return a / b if b else math.nan


def run_until(argv, folder, is_over):
    """fio ends when its trigger file appears. A signal might arrive before it can handle it."""
    trigger = Path(folder, "trigger")
    trigger.unlink(missing_ok=True)
    argv = [*argv, f"--trigger-file={trigger}", f"--aux-path={folder}"]
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None and not is_over():
            pass
        trigger.touch()
    if process.returncode:
        raise SystemExit(f"{' '.join(argv):.500}: exit status {process.returncode}")


def fio(system, common, jobs, until=None):
    """Runs the jobs at the same time. Returns fio's figures for each job.

    The jobs end early if until() returns true. That function must pause.
    """
    report = Path(system.run_dir, "fio.json")
    argv = [*system.client_prefix, "fio", "--thread", "--output-format=json", f"--output={report}"]
    argv += [f"--{key}={value}" for key, value in common.items()]
    for job in jobs:
        argv += ["--name=job", "--new_group", "--group_reporting"]
        argv += [f"--{key}={value}" for key, value in job.items()]
    if until:
        run_until(argv, system.run_dir, until)
    else:
        call(*argv)
    text = report.read_text()  # The engines write their messages before the report.
    results = json.loads(text[text.index("{") :])["jobs"]
    return [figures_of(job, result) for job, result in zip(jobs, results)]


def figures_of(job, result):
    """A mixed job has only the sums of its reads and writes."""
    if job["rw"] == "randrw":
        return {key: result["read"][key] + result["write"][key] for key in ("iops", "total_ios")}
    return result[job["rw"].removeprefix("rand")]


def seconds(action, *args, **kw):
    began = time.monotonic()
    action(*args, **kw)
    return time.monotonic() - began


def children_cpu_s():
    """Returns the CPU time of the finished child processes. fio's report omits library threads."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def startup_cpu_s(system, volume):
    """Returns the CPU time that fio needs to start, connect and end."""
    before = children_cpu_s()
    fio(system, dict(bs="4k", io_size="4k"), [dict(system.volumes[volume], rw="read")])
    return children_cpu_s() - before


def take_turns(subjects, rounds, measure):
    """Calls measure(subject) in the order A B, B A. Returns a list of results for each subject."""
    results = {subject: [] for subject in subjects}
    for i in range(rounds):
        for subject in reversed(subjects) if i % 2 else subjects:
            results[subject].append(measure(subject))
    return list(results.values())


@dataclasses.dataclass
class Line:
    table: str
    title: str
    rounds: dict  # It has a list of figures for the name of each system.

    def value(self, name):
        """A median would hide the rounds in which a system stalls."""
        return mean(self.rounds.get(name, [math.nan]))


@dataclasses.dataclass
class Aim:
    title: str
    figure: float
    least: float = -math.inf
    most: float = math.inf

    def is_met(self):
        return self.least <= self.figure <= self.most
