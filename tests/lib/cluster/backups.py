# SPDX-License-Identifier: Apache-2.0
"""Test helpers for backups: a volume whose contents the test knows."""
import json
import os
import signal
import subprocess
import sys

import nbd
from qbdtest import BLOCK, MIB, QBD, require, run

REGION = 256 * MIB
SIZE = 2 * REGION + 5 * BLOCK  # The last region is short.
SMALL = ["--size", "16M", "--wal-size", "64M", "--extent-size", "64M", "--replicas", "1"]


def connect(uri):
    h = nbd.NBD()
    h.set_uri_allow_local_file(True)
    h.add_meta_context("base:allocation")
    h.connect_uri(uri)
    return h


def blocks_of(offset, data):
    pieces = ((offset + at, data[at : at + BLOCK]) for at in range(0, len(data), BLOCK))
    return {at: block for at, block in pieces if block != bytes(BLOCK)}


def volume_image(uri):
    """An image maps the offset of each block that is not zero to its bytes. Its key None has the
    size. Equal images thus mean that all bytes are equal."""
    h, at, extents = connect(uri), 0, []
    image = {None: h.get_size()}
    while at < image[None]:
        extents.clear()
        h.block_status(image[None] - at, at, lambda _c, _o, more, _e: extents.extend(more))
        for length, flags in zip(extents[::2], extents[1::2]):
            for start in range(at, at + length, MIB) if not flags & nbd.STATE_ZERO else ():
                image |= blocks_of(start, bytes(h.pread(min(MIB, at + length - start), start)))
            at += length
    h.shutdown()
    return image


def read_image(uri):
    """Like volume_image(), but reads every byte instead of trusting the block status."""
    h, zeroes = connect(uri), bytes(MIB)
    image = {None: h.get_size()}
    for at in range(0, image[None], MIB):
        if (data := h.pread(min(MIB, image[None] - at), at)) != zeroes:
            image |= blocks_of(at, bytes(data))
    h.shutdown()
    return image


def script_image(t, target, name, *key_file):
    """Restores a backup with the script that shares no code with qbd."""
    script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "restore_backup.py")
    run([sys.executable, script, target, name, t.path("image"), *key_file])
    with open(t.path("image"), "rb", buffering=0) as f:
        image, at = {None: os.path.getsize(f.name)}, 0
        while at < image[None]:
            try:
                start = f.seek(at, os.SEEK_DATA) // BLOCK * BLOCK
            except OSError:  # The rest is a hole.
                break
            at = -(-f.seek(f.tell(), os.SEEK_HOLE) // BLOCK) * BLOCK
            image |= blocks_of(start, os.pread(f.fileno(), at - start, start))
    return image


def require_equal(actual, expected, what):
    wrong = [at for at in actual.keys() | expected.keys() if actual.get(at) != expected.get(at)]
    require(not wrong, f"{what} differs in {len(wrong)} blocks, such as at {wrong[:5]}")


class Opened:
    """A running `qbd backup open`. As a context manager, it stops the command at the end."""

    def __init__(self, t, *args, **kw):
        self.log = t.path(f"open-{len(t.processes)}.log")
        with open(self.log, "w") as log:
            argv = [QBD, "backup", "open", *args, "--json"]
            self.process = t.popen(argv, stdout=subprocess.PIPE, stderr=log, text=True, **kw)

        text = ""
        while not text.endswith("\n}\n"):
            line = self.process.stdout.readline()
            require(line, f"qbd backup open has failed: {self.errors()}")
            text += line
        self.backup = json.loads(text)
        self.uri, self.socket = self.backup["uri"], self.backup["socket"]

        pid = self.process.pid
        with open(f"/proc/{pid}/task/{pid}/children") as f:
            self.server = int(f.read())

    def errors(self):
        with open(self.log) as f:
            return f.read()

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        self.process.send_signal(signal.SIGTERM)
        status = self.process.wait()
        require(kind or status == 0, f"qbd backup open has ended with {status}: {self.errors()}")


class Volume:
    """Starts with data at the borders of its regions, and with zeroes that are not a hole."""

    def __init__(self, t, uri):
        self.random, self.nbd = t.random, connect(uri)
        self.image = {None: self.nbd.get_size()}
        for mib in (0, 1, 2, 3, 4, 255, 256):
            self.write(mib * MIB, self.random.randbytes(MIB))
        self.write(SIZE - BLOCK, b"plain text here!" * (BLOCK // 16))
        self.write(MIB, bytes(16 * BLOCK))

    def forget(self, offset, length):
        for at in range(offset, offset + length, BLOCK):
            self.image.pop(at, None)

    def write(self, offset, data):
        self.nbd.pwrite(data, offset)
        self.forget(offset, len(data))
        self.image |= blocks_of(offset, data)

    def change(self, n=20):
        """Overwrites, trims and zeroes scattered blocks. Returns an upper bound for their bytes."""
        used = self.random.sample([at for at in self.image if at is not None], n)
        for at in used[2:] + [self.random.randrange(SIZE // BLOCK) * BLOCK]:
            self.write(at, self.random.randbytes(BLOCK))
        self.write(used[0], bytes(BLOCK))
        self.nbd.trim(BLOCK, used[1])
        self.forget(used[1], BLOCK)
        return (n + 1) * BLOCK
