#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A guest starts at the second site as the guide describes, and finds its data.

The test does the work of scp, pvesm and qm. The node at the second site has no disks, and its
cluster admits no client by default. Sockets take the place of the devices.
"""
import os
import re
from pathlib import Path

import nbd
from guide import guide
from hosts import Host
from pve import LocalNode, equal, need_perl
from qbdtest import MIB, main, require, run
from sites import Site, follow_commands, follow_guide


def write(node, disk, data):
    node.activate(disk)
    client = nbd.NBD()
    client.connect_unix(f"{node.host.sockets}/{node.volume(disk)}.sock")
    client.pwrite(data, 0)
    client.shutdown()


def create_guest(node):
    """Guest 100 has a linked clone, an ordinary disk and a snapshot. Returns the disks' data."""
    base, old, new = node.alloc(90), os.urandom(2 * MIB), os.urandom(MIB)
    write(node, base, old)
    clone = "tank:" + node.call("clone_image", "tank:" + node.call("create_base", base), 100)
    disks = {clone: new + old[MIB:], node.alloc(100): new + bytes(MIB)}
    node.configure(100, *disks, more=f"parent: monday\n\n[monday]\nscsi0: {clone}")
    for disk in disks:
        node.call("volume_snapshot", disk, "monday")
        write(node, disk, new)
    return disks


def scenario(t):
    need_perl()
    a, b = Site(t, "a", 1, short_sockets=True), Site(t, "b", 1)
    b.qbd("cluster", "set", "default-clients", "")
    host = Host(t, "pve-b1").shorten_sockets()
    host.join(b.hosts[0].token("--role", "client"))
    b.qbd("host", "manage-volumes", host.name, "on")
    first, second = LocalNode(t, a.hosts[0], "pve-a"), LocalNode(t, host, "pve-b")
    first.use_sockets()
    second.use_sockets()
    prefix = first.call("add", "tank", {"qbd-replicas": "1"})["qbd-prefix"]
    disks = create_guest(first)

    def localize(text, node):
        text = text.replace("/etc/pve/", f"{node.config_dir}/nodes/{node.name}/")
        return re.sub("(pve-b1:)?/root/site-a", t.dir, text).replace("pve3f9a2c", prefix)

    before, after = guide("proxmox", "Start a guest at the second site")
    *mirror, copy = localize(before, first).splitlines()
    follow_guide("Pair the sites", a, b)
    follow_commands("\n".join(mirror).replace("--from a", "--from a --every 5s --replicas 1"), a, b)
    first.sh(copy.replace("scp ", "cp "))
    b.catch_up()
    a.kill()

    path = Path(second.config_dir, "nodes", second.name, "qemu-server/100.conf")
    path.parent.mkdir()
    promote, add, *edit, start = localize(after, second).splitlines()
    b.qbd(*promote.split()[1:], "--yes")
    storage, option, value = re.fullmatch(r"pvesm add qbd (\S+) --(\S+) (\S+)", add).groups()
    second.call("add", storage, {option: value})
    run(["sh", "-ec", "\n".join(edit)])
    equal(start, "qm start 100")
    require("monday" not in path.read_text(), "the guest has a snapshot that its disks lack")
    equal(re.findall(r"^scsi\d: ([^,]+)", path.read_text(), re.M), list(disks))
    for disk, data in disks.items():
        second.activate(disk)
        require(second.read(disk, len(data)) == data, f"{disk} has other data")
        write(second, disk, b"b" * MIB)
        second.call("volume_snapshot", disk, "monday")
        equal(b.json("volume", "show", second.volume(disk))["sector_size_bytes"], 512)


main(scenario)
