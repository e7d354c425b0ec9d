#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Puts QBD_GIB (default 200) on each of three hosts, and takes it through the life of a volume.

The test takes a snapshot, kills all daemons under load, rebuilds a lost disk under load, deletes
the snapshot, and verifies every byte. The daemons must stay within the memory that
docs/reference/hardware.md gives. The drives are models without delays, and the hosts do not
encrypt.

A step may take any time, but must make progress.
"""
import contextlib
import ctypes
import os
import struct
import subprocess
import sys
import time
from pathlib import Path

import nbd
from hardware import Drive, enter_namespaces
from hosts import Host
from qbdtest import BLOCK, MIB, SCALE, SKIPPED, Failure, main, require, say, wait_until

GIB = int(os.environ.get("QBD_GIB", "200"))
DRIVE_GIB = 2 * GIB + 16
N_MIBS, BLOCKS_PER_MIB = GIB * 1024, MIB // BLOCK
BURST_WRITES = 1000 * GIB
STALL_S, COMMAND_S, REPORT_S = 600 * SCALE, 3600, 20
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3

# These are the defaults of a host with 8 GiB. Its map cache is too small for the map of 200 GiB.
MAP_CACHE_MIB, OVERLAY_MIB, PAYLOAD_MIB = 512, 256, 128
OPTIONS = {
    "REPLICA": f"--memory 2G --map-cache {MAP_CACHE_MIB}M --overlay {OVERLAY_MIB}M",
    "NBDSERVER": f"--threads 1 --payload-limit {PAYLOAD_MIB}M",
}
LIMITS_MIB = {
    "disk": 260 + MAP_CACHE_MIB + OVERLAY_MIB + 36 * DRIVE_GIB / 1024,
    "frontend": 80 + PAYLOAD_MIB + 64,
    "manager": 256,
}


class Progress:
    """Prints a growing figure from time to time, and fails if it stops growing."""

    def __init__(self, what, total):
        self.what, self.total, self.work = what, total, 0
        self.moved_at = self.said_at = time.monotonic()
        say(what)

    def note(self, done, other_work=0):
        now = time.monotonic()
        if done + other_work > self.work:
            self.work, self.moved_at = done + other_work, now
        require(now < self.moved_at + STALL_S, f"no progress for {STALL_S:.0f} s: {self.what}")
        if now > self.said_at + REPORT_S:
            self.said_at = now
            say(f"{self.what}: {100 * done / self.total:.0f} %")


def block_data(block, version):
    """Each version of each block repeats its own word, which the drive stores in little memory."""
    return struct.pack("<Q", (version + 1) << 36 | block) * (BLOCK // 8)


class Volume:
    """A client that knows the version of each block. The fill writes version 0."""

    def __init__(self, t):
        self.random, self.versions, self.n_writes = t.random, {}, 0
        self.in_flight = {}  # It has the function that completes each request.
        self.unanswered = {}  # It has the new version of each block that is being written.

    def connect(self, host, name="db"):
        self.client = nbd.NBD()
        self.client.set_pread_initialize(False)
        self.client.connect_uri(host.uri(name))

    def drain(self, depth=0):
        """Waits until at most `depth` requests are in flight."""
        while len(self.in_flight) > depth:
            if cookie := self.client.aio_peek_command_completed():
                self.client.aio_command_completed(cookie)  # It raises the request's error.
                self.in_flight.pop(cookie)()
            else:
                require(self.client.poll(int(STALL_S * 1000)), "a request gets no answer")

    def mib_data(self, mib):
        blocks = range(mib * BLOCKS_PER_MIB, (mib + 1) * BLOCKS_PER_MIB)
        return b"".join([block_data(block, self.versions.get(block, 0)) for block in blocks])

    def fill(self):
        progress = Progress(f"writing {GIB} GiB", N_MIBS)
        for mib in range(N_MIBS):
            self.in_flight[self.client.aio_pwrite(self.mib_data(mib), mib * MIB)] = lambda: None
            self.drain(16)
            progress.note(mib)
        self.drain()

    def write(self, block):
        def complete():
            self.versions[block] = self.unanswered.pop(block)

        self.n_writes += 1
        self.unanswered[block] = self.n_writes
        data = block_data(block, self.n_writes)
        self.in_flight[self.client.aio_pwrite(data, block * BLOCK)] = complete

    def write_randomly(self, n):
        """The last requests stay in flight."""
        for _ in range(n):
            self.drain(31)
            if (block := self.random.randrange(N_MIBS * BLOCKS_PER_MIB)) not in self.unanswered:
                self.write(block)

    def resolve_unanswered(self):
        """A write without an answer may have happened or not. Its block is written again."""
        self.in_flight.clear()
        for block, new in list(self.unanswered.items()):
            allowed = block_data(block, new), block_data(block, self.versions.get(block, 0))
            require(self.client.pread(BLOCK, block * BLOCK) in allowed, f"block {block} is wrong")
            self.write(block)
            self.drain()

    def expect(self, offset, expected):
        def complete():
            if data != expected:
                i = next(i for i, (a, b) in enumerate(zip(data, expected)) if a != b)
                raise Failure(f"byte {offset + i} is {data[i]:#x}, and not {expected[i]:#x}")

        data = bytearray(len(expected))
        self.in_flight[self.client.aio_pread(data, offset)] = complete

    def verify(self):
        progress = Progress(f"verifying {GIB} GiB", N_MIBS)
        for mib in range(N_MIBS):
            self.expect(mib * MIB, self.mib_data(mib))
            self.drain(8)
            progress.note(mib)
        self.drain()


class Memory:
    """The peak of each daemon. Call note() before a daemon ends."""

    def __init__(self, hosts):
        self.hosts, self.peaks_mib = hosts, dict.fromkeys(LIMITS_MIB, 0)

    def note(self):
        for kind in LIMITS_MIB:
            for pid in (pid for host in self.hosts for pid in host.pids(f"*-{kind}*")):
                peak_kib = Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]
                self.peaks_mib[kind] = max(self.peaks_mib[kind], int(peak_kib) / 1024)
        say(f"the peaks of memory, MiB: { {k: round(v) for k, v in self.peaks_mib.items()} }")

    def check(self):
        self.note()
        for kind, limit in LIMITS_MIB.items():
            peak = self.peaks_mib[kind]
            require(0 < peak <= limit, f"a {kind} daemon used {peak:.0f} MiB of {limit:.0f}")


def metric(host, name):
    """Returns the sum of its series, or None if no daemon has answered with it."""
    lines = host.qbd("metrics", check=False, timeout=COMMAND_S).stdout.splitlines()
    values = [float(x.split()[-1]) for x in lines if x.startswith((f"{name}{{", f"{name} "))]
    return sum(values) if values else None


def start_cluster(t, drives):
    for daemon, options in OPTIONS.items():
        os.environ[f"QBD_{daemon}_OPTIONS"] = f"{options} --no-polling"
    hosts = [Host(t, f"host{i}") for i in (1, 2, 3)]
    for host, drive in zip(hosts, drives):
        verb = ["init"] if host is hosts[0] else ["join", hosts[0].token()]
        options = "--no-systemd", "--name", host.name, "--address", host.address, "--shards", 1
        host.qbd("cluster", *verb, *options, "--fixed-address", drive.mount(), timeout=COMMAND_S)
        if host is hosts[0]:
            for setting in ("encrypt-data", "off"), ("default-clients", "plain:127.0.0.0/8"):
                host.qbd("cluster", "set", *setting)
    hosts[0].qbd("volume", "create", "db", f"{GIB}G", "--replicas", 3, timeout=COMMAND_S)
    return hosts


def kill_all_under_load(hosts, volume, memory):
    progress = Progress(f"{BURST_WRITES} random writes", BURST_WRITES)
    for done in range(0, BURST_WRITES, 100):
        volume.write_randomly(100)
        progress.note(done)
    memory.note()
    volume.write_randomly(100)
    say("killing all daemons")
    for host in hosts:
        host.kill()
    wait_until("the daemons have ended", lambda: not any(any(h.pids()) for h in hosts), STALL_S)
    for host in hosts:
        host.qbd("cluster", "start", timeout=COMMAND_S)
    hosts[0].wait_healthy(STALL_S)
    volume.connect(hosts[0])
    volume.resolve_unanswered()


def rebuild_under_load(t, hosts, volume, drives):
    lost, new = drives[2:]
    hosts[2].kill("*-disk1")
    lost.destroy()
    hosts[2].qbd("disk", "add", "--shards", 1, new.mount(), timeout=COMMAND_S)
    command = t.popen(hosts[0].argv("rebuild", "--quiet", "host3-disk1"))
    progress, writes_before = Progress("rebuilding", GIB << 30), volume.n_writes

    def n_writes():
        return volume.n_writes - writes_before

    while command.poll() is None:
        until = time.monotonic() + 5
        while time.monotonic() < until and command.poll() is None:
            volume.write_randomly(8)
            volume.drain()
            time.sleep(0.04)
        # At the end, the copies verify their data. The load causes few reads, all of the map.
        verified = sum(d.counts().read_bytes for d in drives) - n_writes() * 16 * BLOCK
        progress.note(metric(hosts[0], "qbd_replica_resynced_bytes_total") or 0, verified)
    require(command.returncode == 0, "the rebuild has failed")
    require(new.counts().written_bytes >= GIB << 30, "the new drive did not get all data")
    say(f"the rebuild has ended, beside {n_writes()} writes")


def verify_snapshot(t, host, volume):
    """The volume shares all other blocks with the snapshot, and is verified later."""
    snapshot = Volume(t)
    snapshot.connect(host, "db@before")
    progress = Progress("verifying the blocks that only the snapshot has", len(volume.versions))
    for i, block in enumerate(sorted(volume.versions)):
        snapshot.expect(block * BLOCK, block_data(block, 0))
        snapshot.drain(31)
        progress.note(i)
    snapshot.drain()
    snapshot.client.shutdown()


def delete_snapshot(host):
    name = "qbd_cluster_snapshot_bytes"
    held = wait_until("the snapshot holds space", lambda: metric(host, name), STALL_S, 1)
    progress = Progress(f"deleting the snapshot, which holds {held / MIB:.0f} MiB", held)
    host.qbd("snapshot", "delete", "db@before", "--yes", timeout=COMMAND_S)
    while (left := metric(host, name)) != 0:
        progress.note(held - (left or held))
        time.sleep(1)


def compare_copies(t, host, drives):
    """A client's read sees only one copy, so a scrub must show that all copies are the same."""
    before = [drive.counts().read_bytes for drive in drives]

    def read_bytes():
        return [drive.counts().read_bytes - start for drive, start in zip(drives, before)]

    progress = Progress("comparing the copies", 3 * GIB << 30)
    argv = host.argv("scrub", "--now", "--volume", "db")
    command = t.popen(argv, stdout=subprocess.PIPE, text=True)
    while command.poll() is None:
        progress.note(sum(read_bytes()))
        time.sleep(0.5)
    text = command.stdout.read()
    is_clean = [line.split()[-4:] for line in text.splitlines()[1:]] == [["0"] * 4] * 3
    require(command.returncode == 0 and is_clean, f"the scrub reports:\n{text}")
    require(min(read_bytes()) >= GIB << 30, f"the scrub has read only {read_bytes()} bytes")


def require_that_a_wrong_byte_fails(volume):
    offset = volume.random.randrange(GIB << 30)
    volume.client.pwrite(bytes([volume.client.pread(1, offset)[0] ^ 1]), offset)
    try:
        volume.expect(offset // MIB * MIB, volume.mib_data(offset // MIB))
        volume.drain()
    except Failure as e:
        require(str(e).startswith(f"byte {offset} "), e)
    else:
        raise Failure("the verification accepts a wrong byte")


def scenario(t):
    drives = [Drive(stack, DRIVE_GIB) for _ in range(4)]
    hosts = start_cluster(t, drives)
    volume, memory = Volume(t), Memory(hosts)
    volume.connect(hosts[0])
    volume.fill()
    memory.note()
    hosts[0].qbd("snapshot", "create", "db@before", timeout=COMMAND_S)
    kill_all_under_load(hosts, volume, memory)
    memory.note()
    rebuild_under_load(t, hosts, volume, drives)
    verify_snapshot(t, hosts[0], volume)
    delete_snapshot(hosts[0])
    memory.note()
    compare_copies(t, hosts[0], [*drives[:2], drives[3]])
    volume.verify()
    require_that_a_wrong_byte_fails(volume)
    hosts[0].wait_healthy(STALL_S)
    n_bad = metric(hosts[0], "qbd_replica_bad_blocks_total")
    require(n_bad == 0, f"the disks have found {n_bad} damaged blocks")
    memory.check()


def require_memory():
    """The drives keep the logs and the maps in memory, and 9 bytes for each block."""
    available_kib = int(Path("/proc/meminfo").read_text().split("MemAvailable:")[1].split()[0])
    if available_kib >> 20 < (needed_gib := 4 + GIB // 25):
        print(f"SKIP: the test needs {needed_gib} GiB of available memory")
        sys.exit(SKIPPED)


require_memory()
# Otherwise glibc returns each large buffer to the kernel, which doubles the client's CPU time.
for parameter in M_TRIM_THRESHOLD, M_MMAP_THRESHOLD:
    ctypes.CDLL(None).mallopt(parameter, 32 * MIB)
enter_namespaces()
with contextlib.ExitStack() as stack:
    main(scenario)
