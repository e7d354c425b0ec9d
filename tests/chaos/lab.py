# SPDX-License-Identifier: Apache-2.0
"""A cluster whose hosts each have a network namespace, wall clock, system disk and data disk."""
import contextlib
import glob
import json
import os
import signal
import sys
import threading
import time

import qbdtest
import sandbox
from hosts import Host, make_host
from qbdtest import MIB, Failure, require, run, say, wait_until

FAKETIME = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
FORMAT = ["--wal-size", "64M", "--extent-size", "64M"]
VOLUME_BYTES = 32 * MIB
MEMORY_DISK_BYTES_MAX = 2048 * MIB
PROBE = """unshare --net --mount --pid --fork --mount-proc sh -ec '
ip link add type veth; ip link add type bridge
tc qdisc add dev lo root tbf rate 1mbit burst 256k latency 50ms
nft "add table t; add chain t c { type filter hook input priority 0; }"
mount -t tmpfs tmpfs /dev/shm; cd /dev/shm; mkfs.ext4 -q image 8M
mount --mkdir -o loop image at'"""
ended = threading.Event()


def enter_sandbox(seed):
    if not FAKETIME or run(["sh", "-c", PROBE], check=False).returncode:
        print("SKIP: it needs root, namespaces, veth, bridges, tbf, loop devices, nft, faketime")
        sys.exit(qbdtest.SKIPPED)
    qbdtest.SEED, os.environ["QBD_KEEP"] = seed, "1"
    sandbox.enter()


def note(text):
    """The time of day helps to find the event in the daemons' logs."""
    if ended.is_set():
        raise SystemExit  # This ends the calling thread, so that the report comes last.
    say(f"{time.strftime('%T', time.gmtime())} {text}")


class Machine(Host):
    def install(self, disk_bytes):
        self.disk_bytes, self.clock = disk_bytes, f"{self.dir}-clock"
        self.complaints = []  # The errors of commands, until the operator has read them.
        self.set_clock("+0")
        self.network = self.prefix
        self.prefix = [
            *self.network,
            "env",
            f"LD_PRELOAD={FAKETIME[0]}",
            f"FAKETIME_TIMESTAMP_FILE={self.clock}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            "FAKETIME_FORCE_MONOTONIC_FIX=0",
            "NO_FAKE_STAT=1",
            "QBD_REPLICA_OPTIONS=--no-polling",
            "QBD_NBDSERVER_OPTIONS=--no-polling",
        ]
        os.mkdir(f"{self.dir}-logs")
        self.new_system()
        self.new_disk()

    def options(self):
        return ["--no-systemd", "--name", self.name, "--address", self.address, *FORMAT]

    def set_clock(self, offset):
        with open(f"{self.clock}.new", "w") as f:
            print(offset, file=f)
        os.replace(f.name, self.clock)

    def new_system(self):
        """The logs are outside of it, so that they survive a reinstallation and the test."""
        unmount(self.dir)
        run(["mount", "--mkdir", "-t", "tmpfs", "-o", "size=16M,mode=755", "tmpfs", self.dir])
        run(["mount", "--mkdir", "--bind", f"{self.dir}-logs", f"{self.dir}/logs"])

    def new_disk(self):
        """A small image is in memory, so that other tests cannot make the disk slow."""
        unmount(self.disk())
        is_small = self.disk_bytes <= MEMORY_DISK_BYTES_MAX
        image = f"/dev/shm/{self.name}.img" if is_small else f"{self.dir}.img"
        run(["mkfs.ext4", "-q", "-b4096", "-m0", image, f"{self.disk_bytes // MIB}M"])
        run(["mount", "--mkdir", "-o", "loop", image, self.disk()])
        os.remove(image)

    def signal(self, number, pattern="*"):
        for pid in self.pids(pattern):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def crash(self, pattern="*"):
        self.signal(signal.SIGKILL, pattern)
        wait_until(f"the daemons of {self.name} end", lambda: not any(self.pids(pattern)))

    def command(self, *args):
        """Runs and logs a command that may fail. Returns its result."""
        result = self.qbd(*args, check=False, timeout=3600)
        words = " ".join(os.path.basename(str(word))[:40] for word in args)
        error = result.stderr.strip().rpartition("\n")[2]
        note(f"{self.name}: qbd {words}: {error if result.returncode else 'done'}")
        if result.returncode < 0 or result.returncode == 2:
            raise Failure(f"qbd {words} has ended with {result.returncode}: {result.stderr}")
        if result.returncode:
            self.complaints.append(error)
        return result

    def insist(self, *args, unless=None):
        """Repeats a command until it succeeds, or until its error has the text `unless`."""
        while (result := self.command(*args)).returncode:
            if unless and unless in result.stderr:
                break
            time.sleep(2)
        return result.stdout.strip()

    def end(self):
        self.signal(signal.SIGKILL)
        unmount(self.disk())
        unmount(self.dir)


def unmount(path):
    if os.path.ismount(path):
        sandbox.thaw(path)
        run(["umount", "--lazy", path])


class Lab:
    def __init__(self, t, volumes_bytes, bulk_bytes, numbers=range(1, 6)):
        """Each disk has room for all volumes. The bulk data gets no snapshots or copies."""
        self.t, self.clients, self.errors = t, [], []
        self.round, self.may_be_full_through = 0, -1  # Both are numbers of rounds.
        self.faults = []  # These have begun, and have not ended.
        self.is_copying = False  # A backup, a restore or a comparison is a client too.
        self.lost_disks = set()
        self.copy_s = bulk_bytes / (25 * MIB)  # Any wait may include a copy of the bulk data.
        self.hosts = [make_host(t, number, Machine) for number in numbers]
        self.certificates = t.path(f"app{numbers[0]}")
        self.desk = self.hosts[0]  # The operator works on this host, which has no fault.
        self.client_hosts = self.hosts[1:] if bulk_bytes else self.hosts  # See soak.py.
        for host in self.hosts:
            host.install(640 * MIB + 3 * volumes_bytes + bulk_bytes * 3 // 2)

    def set_up(self):
        self.desk.init(clients="all")
        for host in self.hosts[1:]:
            host.insist("cluster", "join", *host.options(), self.token(host), host.disk())
        self.desk.insist("client", "add", "app", self.certificates)

    def token(self, host):
        return self.desk.insist("cluster", "token", "--name", host.name)

    def disks(self, host):
        """Returns the names of the host's disks."""
        while (result := self.desk.qbd("disk", "list", "--json", check=False)).returncode:
            time.sleep(1)
        return [d["name"] for d in json.loads(result.stdout) if d["host"] == host.name]

    def uri(self, host, export):
        return f"nbds://{host.address}/{export}?tls-certificates={self.certificates}"

    def spawn(self, function, *args):
        """Runs a function in a thread. check() raises its exception."""

        def guarded():
            try:
                function(*args)
            except Exception as e:
                self.errors.append(e)

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def check(self):
        if self.errors:
            raise self.errors[0]
        require(not sandbox.crashes(), f"a daemon has crashed: {sandbox.crashes()}")

    def wait(self, what, condition, timeout=75):
        wait_until(what, lambda: self.check() or condition(), timeout + self.copy_s, 0.2)
        self.check()

    def sleep(self, seconds):
        until = time.monotonic() + seconds
        self.wait("the time passes", lambda: time.monotonic() >= until, seconds + 60)

    def finish(self, what, function, *args):
        """Runs a function with a time limit."""
        thread = self.spawn(function, *args)
        self.wait(what, lambda: not thread.is_alive())
