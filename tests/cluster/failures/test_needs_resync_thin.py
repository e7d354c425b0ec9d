#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The cost of a resync depends on the amount of changed data, not on the volume's size.

A replica misses 100 MiB of random 4 KiB writes to a thin volume of 100 GiB. Some writes hit chunks
that are full of data. The replica must copy only the changed blocks.
Afterwards a scrub compares it with its peers, and the volume survives the death of another replica.
"""
import os
import random
import signal

import nbd
from qbdtest import BLOCK, MIB, SEED, main, require, say, wait_until

SIZE = 100 << 30
WRITES = 100 * MIB // BLOCK
FULL = 64  # MiB of data at the start of the volume
IN_FULL = 200  # of the writes
DEPTH = 64


class Pipe:
    """Requests in flight, each of which must succeed."""

    def __init__(self, uri):
        self.h = nbd.NBD()
        self.h.connect_uri(uri)
        self.n = 0

    def _done(self, error):
        require(error.value == 0, f"a request failed: {error.value}")
        self.n -= 1
        return 1

    def _room(self, most):
        wait_until(
            "requests are answered",
            lambda: self.n <= most or (self.h.poll(100), self.n <= most)[1],
            60,
            0,
        )

    def write(self, data, at):
        self._room(DEPTH)
        self.n += 1
        self.h.aio_pwrite(nbd.Buffer.from_bytearray(bytearray(data)), at, completion=self._done)

    def read(self, want, at):
        self._room(DEPTH)
        self.n += 1
        buf = nbd.Buffer(BLOCK)

        def check(error):
            require(buf.to_bytearray() == want, f"wrong bytes at {at}")
            return self._done(error)

        self.h.aio_pread(buf, at, completion=check)

    def end(self):
        self._room(0)
        self.h.shutdown()


def content(block, version):
    return (block * 2 + version).to_bytes(8, "little") * (BLOCK // 8)


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", SIZE, "--wal-size", "64M", "--extent-size", "256M")
    # A replica counts the resynced bytes of all its groups. The manager would write events into the
    # catalog while replica-3 is away, and the catalog would then need a resync too.
    os.kill(c.pid("manager-1"), signal.SIGTERM)
    wait_until("the manager ends", lambda: c.pid("manager-1") is None)
    p = Pipe(uri)
    full = FULL * MIB // BLOCK
    for mib in range(FULL):
        p.write(b"".join(content(b, 0) for b in range(mib * 256, mib * 256 + 256)), mib * MIB)
    p.end()
    c.wait_up_to_date()
    # Otherwise it does not know after the kill that its last entries are committed.
    c.wait_written_back(["replica-3"])
    c.kill("replica-3")
    rnd = random.Random(SEED)
    blocks = [rnd.randrange(full) for _ in range(IN_FULL)] + [
        rnd.randrange(full, SIZE // BLOCK) for _ in range(WRITES - IN_FULL)
    ]
    p = Pipe(uri)
    for b in blocks:
        p.write(content(b, 1), b * BLOCK)
    p.end()
    changed = set(blocks)
    say(f"{len(changed)} blocks changed")
    c.restart("replica-3")
    c.wait_up_to_date(3, 120)
    resynced = c.component("replica-3")["status"]["counters"]["bytes_resynced"]
    say(f"replica-3 is complete; it resynced {resynced // BLOCK} blocks")
    require(".catalog: resync started" not in c.log("replica-3"), "the catalog has changed")
    # The last few writes may come from the log.
    require(len(changed) * 0.9 <= resynced / BLOCK <= len(changed), "not the changed blocks")
    c.tool("scrub", "--now", timeout=300)
    c.kill("replica-1")
    p = Pipe(uri)
    for b in changed:
        p.read(content(b, 1), b * BLOCK)
    for b in range(0, full, 7):
        p.read(content(b, b in changed), b * BLOCK)
    p.end()


main(scenario)
