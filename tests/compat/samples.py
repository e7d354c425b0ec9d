# SPDX-License-Identifier: Apache-2.0
"""Shared by the generator of the stored samples and by their tests."""
import contextlib
import hashlib
import pathlib
import time

import nbd

from qbdtest import BIN, MIB, require, wait_until

HERE = pathlib.Path(__file__).resolve().parent
SOURCE = HERE.parents[1]
MESSAGES = f"{BIN}/compat-messages"
RULES = "see CONTRIBUTING.md#compatibility"


def releases():
    found = sorted(HERE.glob("[0-9]*/"), key=lambda path: [*map(int, path.name.split("."))])
    require(found, f"{HERE} has no folder with samples")
    return found


@contextlib.contextmanager
def connect(uri):
    client = nbd.NBD()
    client.connect_uri(uri)
    yield client
    client.shutdown()


def digest(data):
    return hashlib.sha256(data).hexdigest()[:16]


class Model:
    """Writes to a volume, and knows its contents without asking qbd."""

    def __init__(self, uri, origin=None):
        self.uri = uri
        self.chunks = dict(origin.chunks) if origin else {}

    def note(self, offset, data):
        number, at = divmod(offset, MIB)
        require(at + len(data) <= MIB, "a change must stay within one MiB")
        old = self.chunks.get(number, bytes(MIB))
        self.chunks[number] = old[:at] + data + old[at + len(data) :]

    def write(self, offset, length, text):
        """The data compresses well, but no two blocks are equal."""
        blocks = (f"{text} {at}".ljust(4096, ".") for at in range(offset, offset + length, 4096))
        data = "".join(blocks).encode()[:length]
        with connect(self.uri) as client:
            client.pwrite(data, offset)
        self.note(offset, data)

    def zero(self, offset, length, flags=0):
        with connect(self.uri) as client:
            client.zero(length, offset, flags)
        self.note(offset, bytes(length))

    def digests(self):
        """Covers each MiB that has changed, and the first ones in any case."""
        numbers = sorted({*range(4), *self.chunks})
        return {n: digest(self.chunks.get(n, bytes(MIB))) for n in numbers}


def require_contents(uri, digests):
    with connect(uri) as client:
        for number, wanted in digests.items():
            data = client.pread(MIB, int(number) * MIB)
            require(digest(data) == wanted, f"MiB {number} of {uri} has wrong data")


def connect_sites(here, there):
    """Tells two local clusters the present address of each other's manager."""
    for c, other, name in (here, there, "there"), (there, here, "here"):
        c.tool("site", "set", name, "address", other.node("manager-1")["client_address"])


def wait_for_round(secondary, volume):
    """Waits for the end of a round that begins after this call."""
    began = time.monotonic()

    def is_fresh():
        elapsed = time.monotonic() - began
        (mirror,) = (m for m in secondary.json("mirror", "list") if volume in m["volumes"])
        return mirror["state"] == "ok" and mirror["lag_seconds"] + 1 < elapsed

    wait_until(f"a round has fetched {volume}", is_fresh, 120)
