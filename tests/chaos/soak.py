# SPDX-License-Identifier: Apache-2.0
"""The soak: much live data, and the check that no resource keeps growing.

A restart would hide a leak. The daemons of the operator's host therefore run for the whole test.
Their load must be constant, so that host serves the bulk clients and no others. A client moves only
after a fault, so all of them would otherwise gather there during the run.
"""
import collections
import contextlib
import json
import os
import re
from pathlib import Path

from clients import Client
from lab import note
from qbdtest import MIB, require

ROUNDS_MIN = 8
GROWTH_MAX = 1.1
# Changes below these amounts are noise, whatever the ratio is.
NOISE = {"memory, MiB": 4, "descriptors": 8, "data disks, MiB": 64, "state, KiB": 64}
# The address book keeps each removed disk, and docs/reference/limits.md says what that costs.
COST_OF_ENTRY = {("manager", "memory, MiB"): 40 / 1024, ("host", "state, KiB"): 1}


def bulk_client(size_bytes):
    """Returns a kind of client that fills its volume first, and keeps all of it live."""

    class BulkClient(Client):
        zeroed_fraction = 0
        only_overwrites = True

        def choose_host(self, failed):
            return self.lab.desk

        def fill(self):
            for first in range(0, self.n_blocks, 256):
                self.write(range(first, first + 256), self.acked + 1)

    BulkClient.size_bytes = size_bytes
    return BulkClient


def used_bytes(path):
    space = os.statvfs(path)
    return (space.f_blocks - space.f_bfree) * space.f_frsize


def count_descriptors(pid):
    """The two descriptors of each extent file follow the amount of data, so they do not count."""
    targets = collections.Counter()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            targets[os.readlink(link)] += 1
    return sum(n - 2 * bool(re.search(r"/extents/\d+$", path)) for path, n in targets.items())


def count_removed_entries(host):
    book = Path(host.dir, "nodes", f"{host.name}-manager", "book.json")
    return sum(node["removed"] for node in json.loads(book.read_text())["nodes"])


def low_level(values):
    """Buffers and copies come and go with the faults. A leak also raises the lower quartile."""
    return sorted(values)[len(values) // 4]


class Usage:
    def __init__(self, lab):
        self.lab, self.samples = lab, collections.defaultdict(list)
        self.n_removed = []
        self.pids = {
            role: next(lab.desk.pids(f"*-{role}*")) for role in ("disk", "frontend", "manager")
        }

    def measure(self):
        for role, pid in self.pids.items():
            require(os.path.exists(f"/proc/{pid}"), f"the {role} of {self.lab.desk.name} has ended")
            status = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
            yield (role, "memory, MiB"), (int(status["RssAnon"]) + int(status["RssShmem"])) // 1024
            yield (role, "descriptors"), count_descriptors(pid)
        yield ("all", "data disks, MiB"), sum(used_bytes(h.disk()) for h in self.lab.hosts) // MIB
        yield ("host", "state, KiB"), used_bytes(self.lab.desk.dir) // 1024

    def sample(self):
        """Call it between rounds, when the cluster is healthy."""
        values = dict(self.measure())
        note("USAGE " + "; ".join(f"{' '.join(key)}: {value}" for key, value in values.items()))
        for key, value in values.items():
            self.samples[key].append(value)
        self.n_removed.append(count_removed_entries(self.lab.desk))

    def check(self):
        """Compares the last quarter with the second one. The caches fill during the first."""
        growing = []
        for (owner, resource), values in self.samples.items():
            require(len(values) >= ROUNDS_MIN, "the soak has too few rounds; raise --minutes")
            n = len(values) // 4
            early, late = low_level(values[n : 2 * n]), low_level(values[-n:])
            n_entries = low_level(self.n_removed[-n:]) - low_level(self.n_removed[n : 2 * n])

            # EXEMPT(removed_entries)
            book_cost = n_entries * COST_OF_ENTRY.get((owner, resource), 0)
            limit = max(early * GROWTH_MAX, early + NOISE[resource]) + book_cost

            text = f"{owner} {resource}: from {early:g} to {late:g}, with a limit of {limit:.1f}"
            note(text)
            if late > limit:
                growing.append(text)
        require(not growing, f"these resources keep growing: {'; '.join(growing)}")
