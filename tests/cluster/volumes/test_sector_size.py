#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume keeps its sector size, passes it on to its copies, and reports it to NBD clients."""
import re
import socket
import struct

import nbd
from qbdtest import REPLICAS, main, require, say, socket_path, wait_until

OPT_INFO, REP_INFO, INFO_QBD_SECTOR = 6, 3, 0x7164


def reported(c, export):
    """Returns the sector size that the front end reports, as `qbd attach` asks for it."""
    data = struct.pack(">I", len(export)) + export.encode() + struct.pack(">HH", 1, INFO_QBD_SECTOR)
    with socket.socket(socket.AF_UNIX) as s, s.makefile("rb") as replies:
        s.connect(socket_path(c.uri))
        replies.read(18)
        s.sendall(struct.pack(">I8sII", 1, b"IHAVEOPT", OPT_INFO, len(data)) + data)
        while True:
            kind, length = struct.unpack(">12xII", replies.read(20))
            item = replies.read(length)
            require(kind == REP_INFO, f"{export} has no sector size: {item}")
            if struct.unpack_from(">H", item)[0] == INFO_QBD_SECTOR:
                return struct.unpack(">2xI", item)[0]


def expect(c, volume, size):
    found = c.status(volume)["sector_size_bytes"], reported(c, volume)
    require(found == (size, size), f"{volume} has sectors of {found} instead of {size} bytes")


def connect(c, export):
    handle = nbd.NBD()
    handle.set_export_name(export)
    handle.connect_unix(socket_path(c.uri))
    return handle


def correct(c):
    """Gives "clone" sectors of 4096 bytes while the front end has it and its snapshot open."""
    c.tool("snapshot", "create", "clone@s")
    reader, snapshot_reader = connect(c, "clone+ro"), connect(c, "clone@s")
    r = c.tool("volume", "set", "clone", "sector-size", 4096, check=False)
    require(r.returncode == 1 and "in use by 1 connection" in r.stderr, r.stderr)
    expect(c, "clone", 512)

    reader.shutdown()
    r = c.tool("volume", "set", "clone", "sector-size", 4096)
    require("the data is not converted" in r.stderr, r.stderr)
    expect(c, "clone", 4096)
    require(reported(c, "clone@s") == 4096, "the snapshot does not follow its volume")
    snapshot_reader.shutdown()


def scenario(t):
    c = t.cluster()
    c.small()
    expect(c, "vol0", 4096)
    r = c.tool("volume", "create", "vm", "1M", "--sector-size", 1024, check=False)
    require(r.returncode == 2 and "512 or 4096" in r.stderr, r.stderr)
    c.create("vm", "1M", "--sector-size", 512)
    r = c.tool("volume", "create", "vm", "1M", check=False)
    require(r.returncode == 1 and "sector size 512" in r.stderr, r.stderr)
    shown = c.tool("volume", "show", "vm").stdout
    require(re.search(r"sector size: +512 ", shown), shown)

    say("snapshots and clones inherit it")
    c.tool("snapshot", "create", "vm@s")
    require(c.json("snapshot", "list")[0]["sector_size_bytes"] == 512, "the snapshot lacks it")
    require(reported(c, "vm@s") == 512, "the snapshot's export lacks it")
    c.tool("volume", "clone", "vm@s", "clone")
    c.tool("volume", "flatten", "clone")
    expect(c, "clone", 512)

    say("it can be corrected while no client is connected")
    correct(c)

    say("a backup keeps it")
    c.tool("backup", "create", "vm@s", t.path("backups"))
    c.tool("backup", "restore", t.path("backups"), "vm@s", "restored")
    expect(c, "restored", 512)

    say("other changes of the label and a recovery keep it")
    c.tool("volume", "rollback", "vm@s", "--yes")
    c.tool("volume", "set", "vm", "read-only", "on")
    expect(c, "vm", 512)
    wait_until("all replicas have vm", lambda: c.status("vm")["up_to_date"] == 3, pause=0.1)
    c.kill("all")
    c.restart(REPLICAS[0])
    c.tool("recover", "--from", REPLICAS[0], "--volume", "vm", "--i-accept-data-loss")
    require(c.status("vm")["sector_size_bytes"] == 512, "the recovered volume lacks it")


main(scenario)
