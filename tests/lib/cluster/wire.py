# SPDX-License-Identifier: Apache-2.0
"""A small client of the replicas' protocol (docs/internals/formats.md#wire).

It acts as a manager and as a front end, to create thousands of used volumes within seconds.
"""
import functools
import glob
import json
import os
import re
import struct
import uuid

from qbdtest import connect_tls

with open(os.path.join(os.path.dirname(__file__), "../../../base/util/version.h")) as f:
    VERSION = int(re.search(r"#define WIRE_VERSION (\d+)", f.read())[1])
HELLO, REFUSED, QUERY, QUERY_ACK = 1, 2, 16, 17
OPEN, ACCEPT, ACCEPTED, BEAT, BEAT_ACK, RELEASE = 23, 26, 27, 28, 29, 30
CREATE, CREATED, STATUS, STATUS_REPLY, DONE, MEMBER_ORDER = 80, 81, 82, 83, 86, 104
TRUST, ROLE_TOOL, SHARDS_MAX = 90, 3, 16
ROLE_MANAGER, ENTRY_WRITE, MEMBER_DROP, MEMBERS_MAX, LEVEL = 4, 1, 1, 7, 4
INVENTORY, INVENTORY_REPLY, ROW_LABEL_OFFSET = 98, 99, 408
HEADER = struct.Struct("<4sIHHIIIQQ16s24s")
BALLOT = struct.pack("<Q16s", 1, b"\1" * 16)  # In a HELLO, this counter is HELLO_CHAINS.
BLOCK = b"\x5a" * 4096
WINDOW = 200  # The number of groups whose requests are sent before the replies are read.


def crc_of_byte(crc):
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


@functools.lru_cache(maxsize=16)
def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def unpack(runs):
    body = b""
    while runs:
        end = 2 + 4 * runs[1]
        body, runs = body + bytes(4 * runs[0]) + runs[2:end], runs[end:]
    return body


def replicas_of(root):
    """Returns a Replica for each disk of the local cluster in this directory."""
    replicas = []
    for path in sorted(glob.glob(os.path.join(root, "nodes", "replica-*", "node.json"))):
        with open(path) as f:
            config = json.load(f)
        cluster, node = uuid.UUID(config["cluster"]).bytes, config["node"]
        replicas.append(Replica(cluster, uuid.UUID(node["id"]).bytes, node["address"], root))
    return replicas


def groups_of(root, name):
    """Returns the groups in the status of the disk replica-N."""
    return replicas_of(root)[int(name.removeprefix("replica-")) - 1].status()["groups"]


class Replica:
    """A replica with one shard. Every method uses its own connection."""

    def __init__(self, cluster, identity, address, root=None):
        self.root = root
        self.cluster, self.address = cluster, address
        self.identity = identity[:15] + b"\0"  # The last byte makes a member a full copy.

    def frame(self, kind, group=0, body=b"", payload=b""):
        fields = kind, 0, len(body), len(payload), crc32c(body), 0, group, self.identity, BALLOT
        crc = crc32c(HEADER.pack(b"QBD1", 0, *fields))
        return HEADER.pack(b"QBD1", crc, *fields) + body + payload

    def connect(self, role=ROLE_MANAGER):
        s = connect_tls(self.root, self.address)
        s.settimeout(120)
        with s:
            stream = s.makefile("rwb")
        hello = struct.pack(
            "<IIHHI16s16s64s", VERSION, role, LEVEL, LEVEL, 0, self.cluster, b"", b"test"
        )
        self.call(stream, [self.frame(HELLO, 0, hello)], HELLO)
        return stream

    def call(self, stream, requests, reply):
        """Sends the requests, and returns the bodies of as many replies of this type."""
        stream.write(b"".join(requests))
        stream.flush()
        bodies = []
        while len(bodies) < len(requests):
            magic, _, kind, _, body_len, *_ = HEADER.unpack(stream.read(HEADER.size))
            body = stream.read(body_len)
            if kind == REFUSED:
                raise ConnectionError(body.rstrip(b"\0").decode())
            if kind == reply:
                bodies.append(unpack(body) if magic == b"QBDP" else body)
        return bodies

    def for_each(self, groups, *steps):
        """Runs the steps for all groups. A step is a function that returns a request for a group,
        and the type of the reply."""
        with self.connect() as stream:
            for i in range(0, len(groups), WINDOW):
                for request, reply in steps:
                    bodies = self.call(stream, [request(g) for g in groups[i : i + WINDOW]], reply)
                    errors = {struct.unpack_from("<i", body)[0] for body in bodies}
                    if reply in (CREATED, DONE) and errors != {0}:
                        raise RuntimeError(f"{self.address} replies with the errors {errors}")

    def create_used_groups(self, groups, voters):
        """Creates groups of 1 GiB, and commits a write of one block in each."""
        members = b"".join(v.identity for v in voters).ljust(2 * MEMBERS_MAX * 16, b"\0")
        head = struct.pack("<QQB7x", 1 << 18, 0, len(voters)) + members
        beat = struct.pack("<QQQ24s8x", 0, 0, 1, BALLOT)

        def create(group):
            label = struct.pack("<128sQ14xBB2568x", b"idle-%d" % group, 1, len(voters), LEVEL)
            return self.frame(CREATE, group, head + label)

        def write(group):
            entry = struct.pack("<QQ24sQIB3xI", group, 1, BALLOT, 0, 1, ENTRY_WRITE, crc32c(BLOCK))
            stream = self.frame(OPEN, group, bytes(96))
            return stream + self.frame(ACCEPT, group, bytes(8) + entry, BLOCK)

        self.for_each(
            groups,
            (create, CREATED),
            (write, ACCEPTED),
            (lambda group: self.frame(BEAT, group, beat), BEAT_ACK),
        )

    def drop_groups(self, groups):
        order = struct.pack("<II16s", MEMBER_DROP, 0, self.identity)
        self.for_each(groups, (lambda group: self.frame(MEMBER_ORDER, group, order), DONE))

    def trust_copy(self):
        """Does what `qbd disk adopt --trust-copy` does on a host. The groups reach every shard."""
        with self.connect(ROLE_TOOL) as stream:
            for group in range(1, SHARDS_MAX + 1):
                self.call(stream, [self.frame(TRUST, group)], DONE)

    def inventory(self):
        with self.connect() as stream:
            return self.call(stream, [self.frame(INVENTORY, 0, bytes(64))], INVENTORY_REPLY)[0]

    def destroy(self, name):
        """Drops this disk's member of the group with this name."""
        rows, label = self.inventory(), name.encode().ljust(64, b"\0")
        row = rows.index(label) - ROW_LABEL_OFFSET
        group, member = struct.unpack_from("<Q16s", rows, row)
        # A disk confirms a command for an unknown member, so a wrong offset would go unnoticed.
        assert [g["name"] for g in self.status(group)["groups"]] == [name], "ROW_LABEL_OFFSET"
        order = struct.pack("<II16s", MEMBER_DROP, 0, member)
        self.for_each([group], (lambda group: self.frame(MEMBER_ORDER, group, order), DONE))
        if label in self.inventory():
            raise RuntimeError(f"{name} remains; does ROW_LABEL_OFFSET match struct member_row?")

    def status(self, group=0):
        with self.connect() as stream:
            return json.loads(self.call(stream, [self.frame(STATUS, group)], STATUS_REPLY)[0])


def create_idle_groups(root, groups):
    replicas = replicas_of(root)
    for replica in replicas:
        replica.create_used_groups(groups, replicas)
