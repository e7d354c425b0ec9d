# SPDX-License-Identifier: Apache-2.0
"""Helpers of tests/bench/compare and tests/bench/snapshots, and the local cluster of the latter.

Every function or class that starts something takes an ExitStack, and registers its cleanup there.
"""
import contextlib
import glob
import json
import os
import signal
import subprocess
import tempfile
import time

MIB = 1 << 20


def call(*argv, **kw):
    """Runs a command and returns its output. A failure ends the comparison."""
    argv = [str(word) for word in argv]
    r = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, **kw)
    if r.returncode:
        raise SystemExit(f"{' '.join(argv):.500}: exit status {r.returncode}: {r.stderr[-2000:]}")
    return r.stdout


def temporary_dir(stack, parent=None):
    return stack.enter_context(tempfile.TemporaryDirectory(prefix="qbd-bench.", dir=parent))


def files_in(folder):
    return [os.path.join(at, name) for at, _, names in os.walk(folder) for name in names]


class Server:
    """`disks` lists the directories whose files the server may read through the page cache."""

    def running(self):
        """Returns a context in which the server answers requests."""
        return contextlib.nullcontext()

    def settle(self):
        """Waits until the server has finished the work that earlier writes caused."""

    def drop_cache(self):
        for path in (path for disk in self.disks for path in files_in(disk)):
            with open(path, "rb") as f:
                os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Qbd(Server):
    """A front end, a manager and three replicas with the default settings.

    The daemons are stopped with SIGSTOP outside of running(). So their deferred work, such as
    write-back, counts toward their own next round and does not slow down another server.
    """

    def __init__(self, stack, parent, size_mib, program):
        self.program, self.dir = program, os.path.join(temporary_dir(stack, parent), "cluster")
        stack.callback(self.end)
        self.uri = self.local("start", "--size", f"{size_mib}M").split()[-1]
        self.disks = glob.glob(f"{glob.escape(self.dir)}/data/replica-*")
        self.pids = [c["pid"] for c in json.loads(self.local("status", "--json"))["components"]]
        self.signal(signal.SIGSTOP)

    def local(self, command, *args):
        return call(self.program, "local", command, "--dir", self.dir, *args)

    def end(self):
        with contextlib.suppress(SystemExit):  # This fails if no daemon runs.
            self.local("kill", "all")
        if os.path.exists(self.dir):
            self.local("stop")

    def signal(self, number):
        self.stopped = number == signal.SIGSTOP
        for pid in self.pids:
            os.kill(pid, number)

    @contextlib.contextmanager
    def running(self):
        if not self.stopped:
            yield
            return
        self.signal(signal.SIGCONT)
        # The lease may have expired. This read waits for its renewal, so that the load does not.
        call(self.program, "bench", self.uri, "--ops", 1, "--quiet")
        yield
        self.signal(signal.SIGSTOP)

    def written_mib(self):
        total = 0
        for pid in self.pids:
            with open(f"/proc/{pid}/io") as f:
                total += int(dict(line.split(":") for line in f)["write_bytes"])
        return total / MIB

    def settle(self):
        with self.running():
            for _ in range(20):
                before = self.written_mib()
                time.sleep(6)  # A replica starts a checkpoint five seconds after the last write.
                if self.written_mib() - before < 1:
                    return
        raise SystemExit("qbd still writes to its disks two minutes after the last request")


def take_turns(servers, rounds, measure):
    """Calls measure(server) in the order A B, B A. Returns a list of results for each server."""
    results = {server: [] for server in servers}
    for i in range(rounds):
        for server in reversed(servers) if i % 2 else servers:
            with server.running():
                results[server].append(measure(server))
    return list(results.values())
