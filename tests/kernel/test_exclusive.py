#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Two hosts compete for a volume with qbd attach. They are two root directories in one guest.

The second host is refused. After --force, no write of the first host takes effect. The device also
follows a new size, a limit, a new name and new addresses of the front ends. The second host freezes
its file system for a snapshot, which the first host attaches.
"""
import os
import shutil
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "cluster"))

from guest import VERSION, Frontends, guest_with_qbd, skip_without  # noqa: E402
from qbdtest import main, require  # noqa: E402
from vm import free_port  # noqa: E402


def scenario(t):
    c = t.cluster()
    c.small("--nbdservers", 2, "--tls")
    frontends = Frontends(t, c)
    new_ports = {name: free_port() for name in frontends.ports}
    files = {
        **frontends.root("first", "client", "pki/client"),
        **frontends.root("second", c.read("host.json")["host"], "tls"),
        "moved.json": frontends.book(new_ports, VERSION + 1),
    }

    def on_request(line):
        if line == "move the front ends":
            frontends.move(new_ports)
        else:
            c.tool(*line.split())

    guest_with_qbd(t, "test_exclusive.sh", [shutil.which("mkfs.ext4")], {}, files).run(
        on_request, 300
    )
    require(not c.status("db")["attached_to"], "the volume is still attached")


skip_without("mkfs.ext4")
main(scenario)
