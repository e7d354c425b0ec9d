# SPDX-License-Identifier: Apache-2.0
"""Test helpers: hosts on real file systems whose power can fail.

docs/internals/testing.md#power-cuts describes the set-up. Call enter_namespaces() first.
"""
import concurrent.futures
import contextlib
import ctypes
import errno
import mmap
import os
import pathlib
import shutil
import signal
import sys
import tempfile

import nbd
from hardware import Drive
from hosts import Host
from qbdtest import BLOCK, MIB, SKIPPED, eventually, require, run, say, verify, wait_until

MKFS = {
    "ext4": "mkfs.ext4 -q -b4096 -N4096 -m0 -eremount-ro -Enodiscard,lazy_itable_init=0",
    "xfs": "mkfs.xfs -q -K",
}
RANGE_MIB = 32
# Each size of requests has its own writer, journal and range of the volume db. The store writes
# small and large requests in different ways.
REQUEST_SIZES = BLOCK, MIB // 16, MIB // 4
# A writer never overwrites an unanswered write, so each cut takes this many positions of its range.
DEPTH = 8


class Power(ctypes.Structure):
    """The power supply of all drives. pattern_drive.c describes the fields."""

    _fields_ = [
        (name, ctypes.c_uint64)
        for name in ("is_on", "cut_at_blocks", "peak_blocks", "keep_percent", "lost_blocks")
    ]

    @classmethod
    def create(cls):
        fd, path = tempfile.mkstemp()
        os.ftruncate(fd, ctypes.sizeof(cls))
        power = cls.from_buffer(mmap.mmap(fd, 0))
        power.path, power.is_on = path, True
        return power


class FileSystem:
    """A new file system on a drive of its own. Its mount point is `path`."""

    def __init__(self, stack, power, kind):
        self.kind, self.drive = kind, Drive(stack, 1, power_file=power.path)
        self.path = f"{self.drive.dir}/mount"
        run([*MKFS[kind].split(), self.drive.device])
        stack.callback(run, ["umount", "--lazy", self.path], check=False)

    def mount(self):
        """Checks and mounts the file system, as a boot does."""
        if self.kind == "ext4":
            check = run(["e2fsck", "-p", self.drive.device], check=False)
            require(check.returncode <= 1, f"e2fsck fails: {check.stdout}{check.stderr}")
        run(["mount", "--mkdir", "-t", self.kind, "-o", "noatime", self.drive.device, self.path])

    def unmount(self):
        """The kernel may need a moment to close the files of a killed process."""
        eventually(lambda: run(["umount", self.path]))
        self.drive.handle.close()

    def fill(self):
        """Takes nearly all free space."""
        free_bytes = shutil.disk_usage(self.path).free
        run(["fallocate", "--length", str(free_bytes - 16 * MIB), f"{self.path}/ballast"])
        run(["sync", "--file-system", self.path])

    def make_room(self):
        pathlib.Path(self.path, "ballast").unlink(missing_ok=True)


class PoweredHost(Host):
    """A host with one file system for its state, and one for its disk."""

    def __init__(self, t, name, system, data):
        super().__init__(t, name)
        self.system, self.data = system, data
        self.dir = f"{system.path}/qbd"
        self.change_boot_id()

    def boot(self):
        self.change_boot_id()
        warnings = self.qbd("cluster", "start").stderr
        require("stays down" not in warnings, warnings)

    def disk(self, number=1):
        return f"{self.data.path}/disk"

    def split_disk(self, wal):
        """Puts the WAL, meta and the extents on three drives.

        A loop device has no FUA, so each durable write flushes its whole drive. On a single drive,
        that would hide a missing flush of another file.
        """
        self.qbd("cluster", "stop")
        for name, file_system in ("wal", wal), ("meta", self.system):
            old, new = f"{self.disk()}/{name}", f"{file_system.path}/{name}"
            run(["cp", "--sparse=never", old, new])
            run(["ln", "--symbolic", "--force", new, old])
        run(["sync", "--file-system", wal.path, self.system.path, self.data.path])
        self.qbd("cluster", "start")


class Site:
    """A cluster whose hosts share one power supply. Each host has a replica of the volume db."""

    def __init__(self, t, stack, kind, n_hosts):
        if not shutil.which(f"mkfs.{kind}"):
            print(f"SKIP: mkfs.{kind} is missing")
            sys.exit(SKIPPED)
        self.t, self.name, self.power = t, f"{kind}-{n_hosts}", Power.create()
        self.filled_mib = 0

        # The server of a drive would keep a copy of each mount that is older than itself.
        n_drives = 3 if n_hosts == 1 else 2 * n_hosts
        self.file_systems = [FileSystem(stack, self.power, kind) for _ in range(n_drives)]
        for file_system in self.file_systems:
            file_system.mount()

        unused = iter(self.file_systems)
        self.hosts = [PoweredHost(t, f"h{i}", next(unused), next(unused)) for i in range(n_hosts)]
        self.first = self.hosts[0]
        stack.push(self.end)

        self.first.init()
        for host in self.hosts[1:]:
            host.join(self.first.token(), host.disk())
        if n_hosts == 1:
            self.first.split_disk(next(unused))

        for volume, size in ("db", f"{len(REQUEST_SIZES) * RANGE_MIB}M"), ("filler", "1G"):
            self.first.qbd("volume", "create", volume, size, "--replicas", n_hosts)
        self.uri = self.first.uri("db")

    def end(self, failure, *_):
        """The logs disappear with the file systems, so this uses them now."""
        if failure:
            with contextlib.suppress(OSError):  # They cannot be read without power.
                self.t.show_logs()
        for host in self.hosts:
            self.t.clusters.remove(host)
            with contextlib.suppress(OSError, ValueError):
                host.kill()

    # ---- the load ----

    def journal(self, size):
        return f"{self.name}-{size}"

    def start_writer(self, size, *options):
        offset = REQUEST_SIZES.index(size) * RANGE_MIB * MIB
        where = "--offset", offset, "--size", RANGE_MIB * MIB
        how = "--connections", 1, "--depth", DEPTH, "--seed", self.t.random.randrange(1, 1 << 30)
        return self.t.load(self.uri, *where, *how, *options, model=self.journal(size))

    def start_load(self):
        """Starts some of the writers, and returns them when each has made progress."""
        sizes = self.t.random.sample(REQUEST_SIZES, self.t.random.choice([1, 2, 3, 3]))
        loads = [self.start_writer(n, "--workload", "write", "--block-size", n) for n in sizes]
        for load in loads:
            load.wait_progress(self.t.random.choice([20, 60, 200]), 120)
        return loads

    def write_all_blocks(self):
        """Begins new journals, because the old ones forbid writes to some positions."""
        for size in REQUEST_SIZES:
            pathlib.Path(self.t.path(self.journal(size))).unlink(missing_ok=True)
            load = self.start_writer(size, "--workload", "seq-write", "--ops", RANGE_MIB)
            wait_until("the range is written", lambda: load.process.poll() is not None, 120)
            load.finish()

    def fill_disks(self):
        """Writes to the volume filler until the disks have no space left."""
        if self.filled_mib == 0:
            self.write_all_blocks()  # A full volume accepts only overwrites.
        for host in self.hosts:
            host.data.fill()

        client = nbd.NBD()
        client.connect_uri(self.first.uri("filler"))
        try:
            while True:
                client.pwrite(b"f" * MIB, self.filled_mib * MIB)
                self.filled_mib += 1
        except nbd.Error as e:
            require(e.errnum == errno.ENOSPC, f"the volume filler fails: {e}")
        client.shutdown()

    # ---- the power ----

    def cut_under_load(self):
        """Cuts the power during a flush of busy hosts, and boots them again."""
        pids = [pid for host in self.hosts for pid in host.pids()]
        self.power.peak_blocks = 0
        loads = self.start_load()

        self.await_cut(loads[0])
        for load in loads:
            load.kill()
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):  # A replica exits when its drive fails.
                os.kill(pid, signal.SIGKILL)
        wait_until("the daemons end", lambda: not any(os.path.exists(f"/proc/{p}") for p in pids))
        for file_system in self.file_systems:
            file_system.unmount()

        self.boot()

    def await_cut(self, load):
        """Waits for a large flush. If none comes within some writes, any flush will do."""
        percent = self.t.random.choice([0, 25, 50, 75])
        self.power.cut_at_blocks = 1 + self.power.peak_blocks * percent // 100
        last_write = load.acked() + 200

        def is_cut():
            if load.acked() > last_write or load.process.poll() is not None:
                require(not self.power.is_on or load.alive(), "the load has ended")
                self.power.cut_at_blocks = 1
            return not self.power.is_on

        wait_until("a flush cuts the power", is_cut, 120, 0.005)

    def boot(self):
        self.power.keep_percent = self.t.random.choice([0, 0, 30, 70, 95])
        self.power.cut_at_blocks, self.power.is_on = 0, True
        for file_system in self.file_systems:
            file_system.drive.connect()
            file_system.mount()

        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(PoweredHost.boot, self.hosts))
        say(f"{self.name}: booted; the drives have lost {self.power.lost_blocks} blocks so far")

    # ---- the checks ----

    def require_healthy(self):
        """The repeated cuts can make a disk unreliable."""
        status = self.first.json("status")
        problems = [p for p in status["problems"] if p["code"] != "disk_unreliable"]
        require(status["leader"] and not problems, f"the cluster is not healthy: {problems}")

    def check_data(self):
        for size in REQUEST_SIZES:
            journal = self.t.path(self.journal(size))
            if os.path.exists(journal):
                verify(self.uri, journal)

    def check(self):
        """A scrub also finds the damage of a single replica, which the others would hide."""
        self.check_data()

        # A replica that is behind may need space to catch up.
        for host in self.hosts:
            host.data.make_room()
        eventually(self.require_healthy, 60)

        report = self.first.qbd("scrub", "--now", timeout=300).stdout
        findings = [line.split()[-4:] for line in report.splitlines()[1:]]
        require(findings == [["0"] * 4] * len(self.hosts), f"the scrub reports:\n{report}")
        for host in self.hosts:
            host.check_logs()
