# SPDX-License-Identifier: Apache-2.0
"""Test helper: two servers, a and b, and a small machine that takes only witnesses."""
import glob
import os

import nbd
from hosts import Host
from qbdtest import MIB, require, say, wait_until

QUIET = ["env", "QBD_REPLICA_OPTIONS=--no-polling", "QBD_NBDSERVER_OPTIONS=--no-polling"]


def allocated_bytes(host):
    """The blocks that the extents take from the host's file system."""
    return sum(os.stat(path).st_blocks * 512 for path in glob.glob(f"{host.disk()}/extents*/*"))


def stop(host):
    say(f"kill -9 all daemons of {host.name}")
    host.kill()
    wait_until(f"the daemons of {host.name} end", lambda: not any(host.pids()))


class TwoServers:
    """Commands and clients use the small machine, which stays up while the servers fail."""

    def __init__(self, t, *witness_options, disk_options=(), short_sockets=False):
        self.t = t
        self.a, self.b, self.small = (Host(t, name, prefix=QUIET) for name in ("a", "b", "small"))
        if short_sockets:
            for host in self.a, self.b, self.small:
                host.shorten_sockets()
        self.a.init(*disk_options)
        self.b.join(self.a.token(), self.b.disk(), *disk_options)
        self.small.join(self.a.token(), self.small.disk(), "--witness", *witness_options)
        self.qbd, self.json, self.uri = self.small.qbd, self.small.json, self.small.uri
        self.wait_healthy()

    def add_server(self, name):
        host = Host(self.t, name, prefix=QUIET)
        host.join(self.small.token(), host.disk())
        return host

    def connect(self, export):
        client = nbd.NBD()
        client.connect_uri(self.uri(export))
        return client

    def wait_healthy(self):
        self.small.wait_healthy()

    def wait_problem(self, code):
        def find():
            return next((p for p in self.json("status")["problems"] if p["code"] == code), None)

        problem = wait_until(f"the status has {code}", find, 60, 0.3)
        say(f"{code}: {problem['message']}. {problem['advice']}")
        return problem

    def layout(self, volume):
        """Returns the hosts of the copies and those of the witnesses."""
        shown = self.json("volume", "show", volume)
        return [sorted(d.split("-")[0] for d in shown[key]) for key in ("disks", "witnesses")]

    def wait_layout(self, volume, *layout):
        wait_until(f"{volume} is on {layout}", lambda: self.layout(volume) == [*layout], 90, 0.3)

    def wait_parts(self, volume, copies, witnesses):
        def is_converted(part):
            hosts = [disk.split("-")[0] for disk in part["witnesses"]]
            return len(part["disks"]) == copies and hosts == witnesses

        def are_converted():
            parts = self.json("volume", "show", volume)["parts"]
            return all(map(is_converted, parts))

        wait_until(f"each part of {volume} has {copies} copies", are_converted, 90, 0.3)

    def witness_bytes(self):
        return next(d["used_bytes"] for d in self.json("disk", "list") if d["host"] == "small")

    def wait_witness_empty(self):
        """Its disk also has the catalog."""
        wait_until("the witness is empty", lambda: self.witness_bytes() < 4 * MIB, 60, 0.5)

    def require_contents(self, export, image, offset=0):
        client = self.connect(export)
        for at in range(0, len(image), MIB):
            found = client.pread(MIB, offset + at)
            require(found == image[at : at + MIB], f"{export} has wrong data at {offset + at}")
        client.shutdown()
