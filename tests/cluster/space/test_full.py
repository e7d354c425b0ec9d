#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""On a full file system, writes fail with ENOSPC (P10) and no daemon dies or hangs.

Existing data stays readable and can be overwritten, a few small writes still succeed, and TRIM
frees space (docs/internals/full-volume.md).

A replica with a smaller disk than the others falls behind and reports that. If another replica then
dies, writes fail with ENOSPC: the free space that the dead replica last reported does not count.
"""
import concurrent.futures
import errno
import glob
import os
import random
import signal
import time

import nbd

import wire
from qbdtest import MIB, REPLICAS, SCALE, SEED, FrontEnd, main, require, run, say, wait_until

BLOCK = 4096
PIECE = 256 * 1024


class Client:
    """Sends many requests at a time, and knows what each block that it has written contains."""

    def __init__(self, uri):
        self.stamp = {}  # by block number; 0 after a trim
        self.n_writes = 0
        self.connect(uri)

    def connect(self, uri):
        self.h = nbd.NBD()
        self.h.connect_uri(uri)

    def submit(self, kind, at, length):
        if kind == "trim":
            return self.h.aio_trim(length, at), 0
        self.n_writes += 1
        data = bytearray(self.content(self.n_writes) * (length // BLOCK))
        return self.h.aio_pwrite(nbd.Buffer.from_bytearray(data), at), self.n_writes

    @staticmethod
    def content(stamp):
        return stamp.to_bytes(4, "little") * (BLOCK // 4)

    def succeeds(self, cookie, request):
        """Waits for the answer. Returns False for ENOSPC."""
        deadline = time.monotonic() + 60 * SCALE
        try:
            while not self.h.aio_command_completed(cookie):
                require(time.monotonic() < deadline, f"{request} is never answered")
                self.h.poll(100)
        except nbd.Error as e:
            if e.errnum != errno.ENOSPC:
                raise
            return False
        return True

    def send(self, requests):
        """Sends (kind, offset, length) tuples, 16 at a time. Returns those that got ENOSPC.

        Requests must not overlap, and a write must stay within one MiB, so that it is atomic.
        """
        refused = []
        for k in range(0, len(requests), 16):
            sent = [(request, *self.submit(*request)) for request in requests[k : k + 16]]
            for request, cookie, stamp in sent:
                _, at, length = request
                if self.succeeds(cookie, request):
                    blocks = range(at // BLOCK, (at + length) // BLOCK)
                    self.stamp.update(dict.fromkeys(blocks, stamp))
                else:
                    refused.append(request)
        return refused

    def write(self, at, length):
        return not self.send([("write", at, length)])

    def fill(self, at, end, length=PIECE):
        """Writes until ENOSPC. Returns the offset that it has reached."""
        while at < end and self.write(at, length):
            at += length
        return at

    def verify(self):
        for mib in sorted({block * BLOCK // MIB for block in self.stamp}):
            blocks = range(mib * MIB // BLOCK, (mib + 1) * MIB // BLOCK)
            expected = b"".join(self.content(self.stamp.get(block, 0)) for block in blocks)
            require(self.h.pread(MIB, mib * MIB) == expected, f"MiB {mib} has wrong data")


def fill(uri, limit):
    """Writes until ENOSPC and reads the data back. Returns the offset that it has reached."""
    client = Client(uri)
    at = client.fill(0, limit)
    client.verify()
    return at


def all_run(c, names):
    for name in names:
        require(c.component(name)["state"] == "running", f"{name} has ended: {c.log(name)[-400:]}")


def with_small_disks(t, name, replicas, size):
    """Starts a cluster in which these replicas have disks that are smaller than the volume."""
    c = t.cluster(name)
    c.start("--size", "1G", "--wal-size", "64M", "--extent-size", "64M")
    c.qbd("stop")
    for replica in replicas:
        home = os.path.join(t.mount(f"{name}-{replica}", size), replica)
        data = os.path.join(c.dir, "data", replica)
        run(["mv", data, home])
        os.symlink(home, data)
    return c, c.start()


def one_small_disk_one_dead(t):
    c, uri = with_small_disks(t, "dead", ["replica-2"], 335 * MIB)
    c.kill("replica-3")
    at = fill(uri, 1024 * MIB)
    require(at < 1024 * MIB, "replica-2 has no room for that")
    say(f"with replica-3 dead and replica-2 on a small disk: ENOSPC after {at // MIB} MiB")
    all_run(c, ["replica-1", "replica-2", "nbdserver-1"])
    c.qbd("kill", "all")


def one_small_disk(t):
    c, uri = with_small_disks(t, "behind", ["replica-2"], 335 * MIB)
    require(
        fill(uri, 400 * MIB) == 400 * MIB,
        "replica-1 and replica-3 have room for all, and are a majority",
    )
    all_run(c, c.names())
    wait_until(
        "replica-2 says why it falls behind", lambda: "no space is left" in c.log("replica-2")
    )
    say("with replica-2 on a small disk: the other two took all, it fell behind")
    c.qbd("kill", "all")


def overwrite(client, end):
    """Overwrites several times as much as the reserve can lend, between trims and new writes."""
    rng = random.Random(SEED)
    old = [("write", at, rng.choice([BLOCK, PIECE, MIB])) for at in range(0, end - MIB, MIB)] * 2
    old += [("write", at, MIB) for at in range(0, end - MIB, MIB)]
    requests = []
    for k, request in enumerate(old):
        requests.append(request)
        if k % 8 == 0:
            requests += [("write", (600 + k // 8) * MIB, MIB), ("trim", 1000 * MIB, MIB)]
    refused = client.send(requests)
    require(all(at >= end for _, at, _ in refused), f"overwrites got ENOSPC: {refused}")
    require(all(kind == "write" for kind, _, _ in refused), "a trim got ENOSPC")
    require(refused, "the volume is not full")


def write_small_beside_overwrites(client, end):
    """Overwrites borrow the same blocks as emergency writes, but must not make those fail."""
    time.sleep(2.5)  # The allowance is renewed after a pause of 2 s.
    requests = []
    for k, at in enumerate(range(0, min(end - MIB, 96 * MIB), MIB)):
        requests.append(("write", at, MIB))
        if k % 2 == 0:
            requests.append(("write", 900 * MIB + k * BLOCK, BLOCK))
    refused = client.send(requests)
    require(not refused, f"small writes got ENOSPC: {refused}")


def all_small(t):
    c, uri = with_small_disks(t, "all", ["replica-1", "replica-2", "replica-3"], 335 * MIB)
    client = Client(uri)
    end = client.fill(0, 300 * MIB)
    more = client.fill(end, end + 8 * MIB, BLOCK) - end
    require(more < 8 * MIB, "a writer that does not pause uses up the emergency space")
    say(f"ENOSPC after {end // MIB} MiB, and {more // 1024} KiB more in small writes")
    for name in REPLICAS:
        fs = os.statvfs(os.path.join(c.dir, "data", name))
        require(fs.f_bavail >= fs.f_blocks // 200, f"{name} has left no space for other files")
    end -= end % MIB
    overwrite(client, end)
    write_small_beside_overwrites(client, end)
    client.verify()
    all_run(c, c.names())
    say("overwrites, trims and small writes succeed")

    c.qbd("kill", "all")
    client.connect(c.start())
    c.wait_up_to_date()
    overwrite(client, min(end, 32 * MIB))
    say("they also succeed after a restart")

    require(not client.send([("trim", 0, 64 * MIB)]), "a trim got ENOSPC")
    require(client.fill(400 * MIB, 448 * MIB) == 448 * MIB, "the trimmed space cannot be used")
    client.verify()
    all_run(c, c.names())
    c.qbd("kill", "all")


def one_shared_disk(t):
    """The replicas compete for the space of one file system, so they are not equally full."""
    c = t.cluster(os.path.join(os.path.basename(t.mount("disk", 896 * MIB)), "cluster"))
    client = Client(c.start("--size", "1G", "--wal-size", "64M", "--extent-size", "64M"))
    end = client.fill(0, 900 * MIB)
    require(end < 900 * MIB, "three copies of that have no room")
    say(f"on a shared disk: ENOSPC after {end // MIB} MiB")
    require(not client.send([("trim", 0, end // 2)]), "a trim got ENOSPC")
    require(client.fill(0, end // 4) >= end // 4, "the trimmed space cannot be used")
    all_run(c, c.names())
    c.qbd("kill", "all")
    client.connect(c.start())
    c.wait_up_to_date()
    client.verify()
    all_run(c, c.names())
    c.qbd("kill", "all")


def outdated_credits(t):
    """A front end spends its credits after another volume has taken the space."""
    c, uri = with_small_disks(t, "outdated", REPLICAS, 335 * MIB)
    front = FrontEnd(t, c, ["a", "b"])
    front.start()
    clients, other = [Client(front.uri(name)) for name in front.volumes], Client(uri)
    for client in clients:
        require(client.write(0, MIB), "the disk is full too early")
    front.process.send_signal(signal.SIGSTOP)
    other.fill(0, 300 * MIB)

    # The stopped replicas cannot correct the credits before the writes have their slots.
    pids = [c.pid(name) for name in REPLICAS]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    front.process.send_signal(signal.SIGCONT)
    requests = [("write", k * MIB, MIB) for k in range(1, 17)]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        sent = [pool.submit(client.send, requests) for client in clients]
        time.sleep(0.7)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
        refused = sum(len(future.result()) for future in sent)
    say(f"with outdated credits, {refused} of {2 * len(requests)} writes got ENOSPC")
    require(refused, "the disk is not full")
    for client in clients:
        require(client.write(0, MIB), "an overwrite got ENOSPC")
        client.verify()
        require(not client.send([("trim", 0, 64 * MIB)]), "a trim got ENOSPC")
    front.check_log()
    front.end(signal.SIGKILL)
    c.qbd("kill", "all")


def space_is_gone_after_a_restart(t):
    """Write-back needs blocks that were provisioned, but another program has them now."""
    c, uri = with_small_disks(t, "gone", REPLICAS, 335 * MIB)
    client = Client(uri)
    require(client.fill(0, 8 * MIB, 2 * BLOCK) == 8 * MIB, "the disk is full too early")
    c.qbd("kill", "all")
    homes = [os.path.realpath(os.path.join(c.dir, "data", name)) for name in REPLICAS]
    for home in homes:
        for extent in glob.glob(f"{home}/extents/*"):
            run(["cp", "--sparse=always", extent, t.path("copy")])
            run(["cp", "--sparse=always", t.path("copy"), extent])
        run(["fallocate", "-l", "300M", f"{home}.other"], check=False)
    client.connect(c.start())
    for r in wire.replicas_of(c.dir):
        wait_until("write-back waits", lambda r=r: r.status()["store"]["checkpointing"], 60, 1)
    client.verify()
    require(not client.write(100 * MIB, MIB), "the disk is not full")
    for home in homes:
        os.remove(f"{home}.other")
    wait_until("the space is used", lambda: client.write(100 * MIB, MIB), 60, 0.5)
    client.verify()
    c.qbd("kill", "all")


def scenario(t):
    space_is_gone_after_a_restart(t)
    outdated_credits(t)
    all_small(t)
    one_shared_disk(t)
    one_small_disk_one_dead(t)
    one_small_disk(t)


main(scenario)
