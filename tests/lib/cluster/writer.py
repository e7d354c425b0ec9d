# SPDX-License-Identifier: Apache-2.0
"""Test helper: a client of the volume db, for TwoServers and CodedCluster."""
from qbdtest import BLOCK, MIB


class Writer:
    """Changes the start of the volume, and remembers its contents in each snapshot."""

    def __init__(self, t, c, mibs, trim_bytes=BLOCK):
        self.c, self.random, self.client = c, t.random, c.connect("db")
        self.image = bytearray(mibs * MIB)
        self.trim_bytes = trim_bytes
        self.views = {"db": self.image}

    def write(self, offset, length):
        self.image[offset : offset + length] = data = self.random.randbytes(length)
        self.client.pwrite(data, offset)

    def fill(self, mibs):
        for mib in mibs:
            self.write(mib * MIB, MIB)

    def scatter(self):
        for _ in range(20):
            self.write(self.random.randrange(0, len(self.image), BLOCK), BLOCK)
        for length in self.trim_bytes, 2 * MIB:
            offset = self.random.randrange(0, len(self.image) - length, self.trim_bytes)
            self.client.trim(length, offset)
            self.image[offset : offset + length] = bytes(length)

    def snapshot(self, name):
        self.c.qbd("snapshot", "create", f"db@{name}")
        self.views[f"db@{name}"] = bytes(self.image)

    def compare(self):
        for export, image in self.views.items():
            self.c.require_contents(export, image)
