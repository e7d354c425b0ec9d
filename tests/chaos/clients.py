# SPDX-License-Identifier: Apache-2.0
"""The check of the data: a client that knows what its volume held after each write.

It is the volume's only writer, and has one request in flight. Like qemu, it repeats a request until
it succeeds. It changes to another host if its connection fails or stays silent.
"""
import errno
import itertools
import random
import struct
import time

import nbd
from lab import VOLUME_BYTES, note
from qbdtest import BLOCK, MIB, Failure, require

STAMP = struct.Struct("<16sQQ")  # The volume, the block, and the number of the write.
SLOW_S = 2


class Connection:
    def __init__(self, uri, patience_s):
        self.nbd, self.patience_s = nbd.NBD(), patience_s
        self.nbd.set_uri_allow_local_file(True)
        self.nbd.aio_connect_uri(uri)
        self.wait(lambda: not self.nbd.aio_is_connecting())

    def wait(self, is_done):
        until = time.monotonic() + self.patience_s
        while not is_done():
            if time.monotonic() > until:
                raise TimeoutError(f"no answer for {self.patience_s} s")
            self.nbd.poll(500)

    def complete(self, cookie):
        self.wait(lambda: self.nbd.aio_command_completed(cookie))

    def read(self, offset, length):
        buffer = bytearray(length)  # With nbd.Buffer, libnbd 1.14 leaks the data of each request.
        self.complete(self.nbd.aio_pread(buffer, offset))
        return buffer

    def write(self, offset, data):
        self.complete(self.nbd.aio_pwrite(data, offset))

    def zero(self, offset, length):
        self.complete(self.nbd.aio_zero(length, offset))


def read_export(lab, export):
    while True:
        try:
            connection = Connection(lab.uri(lab.desk, export), 30)
            return b"".join(connection.read(at, MIB) for at in range(0, VOLUME_BYTES, MIB))
        except (nbd.Error, TimeoutError) as e:
            note(f"reading {export}: {e}")
            time.sleep(2)


class Client:
    size_bytes = VOLUME_BYTES
    request_blocks = (1, 1, 2, 4, 16, 128)
    pause_s = 0.25
    zeroed_fraction = 0.1
    only_overwrites = False  # Such a client needs no new space.

    def __init__(self, lab, volume, seed, part_offsets=()):
        """`part_offsets` has an offset in each part of a volume that has several parts."""
        self.lab, self.volume, self.n_blocks = lab, volume, self.size_bytes // BLOCK
        self.part_offsets = itertools.cycle(part_offsets)
        self.random = random.Random(f"{seed} {volume}")
        self.host, self.connection = self.choose_host(None), None
        self.versions = [0] * self.n_blocks  # The version 0 is all zeroes.
        self.writes = []  # Each is a range of blocks and its new version.
        self.acked = 0
        self.snapshot = None  # The name and the bounds of the newest snapshot.
        self.waiting_since = None  # When the present request was first tried at self.host.
        self.troubled_at = 0  # When a request last failed, or ended late.
        self.stopping = False
        self.fill()
        self.thread = lab.spawn(self.run)

    def choose_host(self, failed):
        return self.random.choice([h for h in self.lab.client_hosts if h is not failed])

    def fill(self):
        """Writes the data that the volume has before the first round."""

    def contents(self, block, version):
        stamp = STAMP.pack(self.volume.encode(), block, version) if version else bytes(STAMP.size)
        return stamp * (BLOCK // STAMP.size)

    def decode(self, what, first, data):
        """Returns the version of each block."""
        versions = []
        for block, at in enumerate(range(0, len(data), BLOCK), first):
            stamp = STAMP.unpack_from(data, at)
            if data[at : at + BLOCK] != self.contents(block, stamp[2]):
                raise Failure(f"wrong data: block {block} of {what} is torn or foreign: {stamp}")
            versions.append(stamp[2])
        return versions

    def request(self, method, *args):
        self.waiting_since = time.monotonic()
        while True:
            try:
                if not self.connection:
                    uri = self.lab.uri(self.host, f"{self.volume}+single")
                    self.connection = Connection(uri, self.random.choice((5, 30)))
                result = method(self.connection, *args)
                break
            except (nbd.Error, TimeoutError) as e:
                self.handle(e)
            time.sleep(0.5)
        if self.waited_s() > SLOW_S:
            self.troubled_at = time.monotonic()
        self.waiting_since = None
        return result

    def handle(self, error):
        self.troubled_at = time.monotonic()
        code = getattr(error, "errnum", None)
        # EXEMPT(full_disk)
        if code == errno.ENOSPC and self.lab.round <= self.lab.may_be_full_through:
            return
        text = f"the client of {self.volume} at {self.host.name}: {error}"
        is_reply = code and self.connection and self.connection.nbd.aio_is_ready()
        # EXEMPT(waiting_and_retrying)
        require(not is_reply or code == errno.ESHUTDOWN, text)
        note(text)
        self.connection, self.waiting_since = None, time.monotonic()
        self.host = self.choose_host(self.host)

    def waited_s(self):
        since = self.waiting_since
        return time.monotonic() - since if since else 0

    def served_s(self):
        """Returns for how long all requests have succeeded promptly."""
        return 0 if self.waited_s() > SLOW_S else time.monotonic() - self.troubled_at

    def write(self, blocks, version):
        self.writes.append((blocks, version))
        if version:
            data = b"".join(self.contents(block, version) for block in blocks)
            self.request(Connection.write, blocks.start * BLOCK, data)
        else:
            self.request(Connection.zero, blocks.start * BLOCK, len(blocks) * BLOCK)
        self.versions[blocks.start : blocks.stop] = [version] * len(blocks)
        self.acked += 1

    def verify(self, blocks):
        data = self.request(Connection.read, blocks.start * BLOCK, len(blocks) * BLOCK)
        for block, found in zip(blocks, self.decode(self.volume, blocks.start, data), strict=True):
            require(
                found == self.versions[block],
                f"wrong data: block {block} of {self.volume} has write {found} instead of "
                f"{self.versions[block]}",
            )

    def draw_blocks(self):
        count = self.random.choice(self.request_blocks)
        first = self.random.randrange(self.n_blocks - count + 1)
        return range(first, first + count)

    def use_part(self, block):
        """Writes a block again, so that the watcher takes no outage of its part for a false alarm.

        A read would not do, because a disk whose writes hang can still serve reads.
        """
        version = self.versions[block] if block < self.n_blocks else 0
        self.request(Connection.write, block * BLOCK, self.contents(block, version))

    def run(self):
        while not self.stopping:
            blocks, is_zero = self.draw_blocks(), self.random.random() < self.zeroed_fraction
            self.write(blocks, 0 if is_zero else self.acked + 1)
            recent, _ = self.random.choice(self.writes[-10:])
            self.verify(self.random.choice((recent, self.draw_blocks())))
            for offset in itertools.islice(self.part_offsets, 2):
                self.use_part(offset // BLOCK)
            time.sleep(self.pause_s)
        for first in range(0, self.n_blocks, 256):
            self.verify(range(first, first + 256))

    def verify_snapshot(self, name, data, least, most):
        """It must have exactly the first N writes, for an N from `least` to `most`.

        Of the last of these writes, it may have a part unless that write was acknowledged before.
        """
        found, image = self.decode(name, 0, data), [0] * self.n_blocks
        for blocks, version in self.writes[:least]:
            image[blocks.start : blocks.stop] = [version] * len(blocks)
        for blocks, version in self.writes[least:most]:
            for block in blocks:
                if found[block] == version:
                    image[block] = version
            if image == found:
                return
            image[blocks.start : blocks.stop] = [version] * len(blocks)
        require(image == found, f"wrong data: {name} is no state from write {least} to {most}")


class IdleClient(Client):
    size_bytes = MIB
    request_blocks = (1, 1, 2)
    pause_s = 4  # It must notice an outage before the watcher takes the status for a false alarm.
