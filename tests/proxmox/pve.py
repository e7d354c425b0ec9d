# SPDX-License-Identifier: Apache-2.0
"""Test helper: the storage layer of a Proxmox node, which calls the plugin through driver.pl."""
import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import nbd
from qbdtest import QBD, SKIPPED, require, run, say

HERE = os.path.dirname(os.path.abspath(__file__))
PLUGIN_DIR = os.path.normpath(f"{HERE}/../../tools/proxmox")
PERL = ["perl", "-T", f"-I{HERE}", f"-I{PLUGIN_DIR}"]
DRIVER = f"{HERE}/driver.pl"
# The plugin runs this script as qbd. The file "fault" can replace a command.
WRAPPER = """#!/bin/sh
qbd() {{ {qbd} "$@" --root {root}; }}
. {root}/fault
qbd "$@"
"""


def need_perl():
    if run(["sh", "-c", "perl -MJSON -e1"], check=False).returncode:
        print("SKIP: the Perl module JSON is missing; run tools/install-packages full")
        sys.exit(SKIPPED)


def equal(found, expected):
    require(found == expected, f"expected {expected!r:.300}, but found {found!r:.300}")


def run_steps(steps, *args):
    """The test's arguments may select steps by their names."""
    for step in steps:
        if step.__name__ in sys.argv[1:] or not sys.argv[1:]:
            say(step.__name__.replace("_", " "))
            step(*args)


class Node:
    """A subclass provides `name`, `config_dir` and sh(), and calls connect()."""

    def connect(self, driver):
        self.driver = driver
        equal(driver.readline(), "ready\n")

    def send(self, method, subject, *args, **how):
        """`subject` is a storage or a volume id. driver.pl's answer() reads the keys of `how`."""
        call = [method, *subject.split(":"), *args]
        print(json.dumps({"call": call, **how}), file=self.driver, flush=True)

    def receive(self, fails=None):
        """With `fails`, the call must fail with these words."""
        line = self.driver.readline()
        require(line.startswith("{"), f"the driver of {self.name} says: {line}")
        reply = json.loads(line)
        require(not re.search(r"\.p[ml] line \d", line), f"Perl complains: {line}")
        if reply["log"] or reply["error"]:
            say(f"  {self.name}: {reply['log']}{reply['error']}".rstrip())
        is_expected = fails in reply["error"] if fails else not reply["error"]
        require(is_expected, f"expected {fails or 'success'} on {self.name}: {line}")
        return reply.get("result")

    def call(self, *args, fails=None, **how):
        self.send(*args, **how)
        return self.receive(fails)

    def alloc(self, guest, size_kib=4096, name=None, storage="tank", **how):
        return f"{storage}:{self.call('alloc_image', storage, guest, 'raw', name, size_kib, **how)}"

    def path(self, disk, snapshot=None):
        return self.call("path", disk, snapshot)[0]

    def volume(self, disk, snapshot=None):
        return os.path.basename(self.path(disk, snapshot))

    def size(self, disk):
        return int(self.call("volume_size_info", disk, 3)[0])

    def images(self, guest=None, storage="tank"):
        return sorted(image["volid"] for image in self.call("list_images", storage, guest))

    def activate(self, disk, snapshot=None, **how):
        path = self.path(disk, snapshot)
        self.call("activate_storage", disk.split(":")[0], {})
        self.call("activate_volume", disk, snapshot, {}, None, **how)
        return path

    def deactivate(self, disk, snapshot=None, **how):
        self.call("deactivate_volume", disk, snapshot, {}, **how)

    def roll_back(self, disk, snapshot):
        self.call("volume_rollback_is_possible", disk, snapshot)
        self.call("volume_snapshot_rollback", disk, snapshot)

    def configure(self, guest, *disks, more="", kind="qemu-server"):
        """Writes the configuration of a guest, and moves it to this node."""
        text = "".join(f"scsi{i}: {disk},size=4M\n" for i, disk in enumerate(disks)) + more
        self.sh(
            f"cd {self.config_dir}/nodes; rm -f */*/{guest}.conf; mkdir -p {self.name}/{kind}\n"
            f"echo '{text}' >{self.name}/{kind}/{guest}.conf"
        )


class LocalNode(Node):
    """A node without devices, on a host of the test's own machine."""

    def __init__(self, t, host, cluster="pve"):
        self.name, self.host, self.config_dir = host.name, host, t.path(cluster)
        os.makedirs(f"{self.config_dir}/nodes/{self.name}")
        Path(self.config_dir, "pve-root-ca.pem").write_text(cluster)
        wrapper = Path(host.dir, "qbd")
        wrapper.write_text(WRAPPER.format(qbd=QBD, root=host.dir))
        wrapper.chmod(0o755)
        self.ssh = Path(self.config_dir, "nodes", self.name, "qbd")
        self.ssh.symlink_to(wrapper)
        self.fault()
        ours, theirs = socket.socketpair()
        argv = [*PERL, DRIVER, self.name, wrapper, self.config_dir, host.dir]
        t.processes.append(
            subprocess.Popen(argv, stdin=theirs, stdout=theirs, start_new_session=True)
        )
        theirs.close()
        self.connect(ours.makefile("rw"))

    def sh(self, script):
        run(["sh", "-ec", script])

    def fault(self, command="none", script=""):
        Path(self.host.dir, "fault").write_text(f'case "$*" in "{command}"*) {script};; esac')

    def use_sockets(self):
        """Lets an activation attach a socket in place of the device."""
        self.fault(
            "attach", '[ "$3" != --guest ] || { v=$2; shift 3; set attach $v --socket "$@"; }'
        )

    def read(self, disk, n_bytes):
        """Reads from the socket that an activation has attached."""
        client = nbd.NBD()
        client.connect_unix(f"{self.host.sockets}/{self.volume(disk)}.sock")
        data = client.pread(n_bytes, 0)
        client.shutdown()
        return bytes(data)

    def leave_attached(self, disk):
        self.host.attach_socket(self.volume(disk))
