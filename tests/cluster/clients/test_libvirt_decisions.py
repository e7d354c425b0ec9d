#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The decisions of the libvirt hook, with a real cluster but without libvirt and the nbd driver.

Files in a private /sys/block pretend a device. Scripts take the place of virsh, and of the qbd that
the hook runs to attach and detach. tests/kernel/test_libvirt_hook.py has the real ones."""
import itertools
import json
import os
import shutil
import sys
import uuid
from pathlib import Path

from hosts import SMALL, Host, refused
from qbdtest import QBD, SKIPPED, eventually, main, require, run, say, wait_until

HOOK = Path(__file__).resolve().parents[3] / "tools/packaging/libvirt-hook"
DOMAIN = """<domain><name>guest</name><uuid>{uuid}</uuid>
<metadata><q:guest xmlns:q='urn:qbd:guest:1' host='{host}'/></metadata>
<devices><disk>{source}{more}</disk></devices></domain>"""
DEVICE, MAPPING = "<source dev='/dev/qbd/{}'/>", "<source dev='/dev/mapper/qbd-{}'/>"
PARTITION = "<source dev='/dev/qbd/{}+part1'/>"
SOCKET = "<source protocol='nbd'><host socket='/run/qbd/volumes/{}.sock'/></source>"
OUT_OF_DATE = "its copy of guest is out of date"


class Hypervisor(Host):
    def __init__(self, t):
        super().__init__(t, "target")
        self.shorten_sockets().init()
        self.source = Host(t, "source").shorten_sockets()
        self.source.join(self.token("--role", "client"))
        self.bin, self.xml = Path(t.path("bin")), Path(t.path("guest.xml"))
        self.bin.mkdir()
        shutil.copy(QBD, self.bin / "real-qbd")
        self.script("virsh", f"cat {self.xml}")
        self.script("qbd", f'echo "$1 $2" >{self.bin}/last')

    def script(self, name, text):
        (self.bin / name).write_text(f"#!/bin/sh\n{text}\n")
        (self.bin / name).chmod(0o755)

    def define(self, volume, more="", source=DEVICE, host="source"):
        source = source.format(volume)
        self.xml.write_text(DOMAIN.format(uuid=uuid.uuid4(), host=host, source=source, more=more))

    def sh(self, command, **kw):
        return run(["sh", "-c", f"PATH={self.bin}:$PATH; exec {command} <{self.xml}"], **kw)

    def libvirt(self, words, **kw):
        return self.sh(f"real-qbd libvirt {words} --root {self.dir}", **kw)

    def pretend_device(self, volume, *options, guest=True):
        self.attach_socket(volume, *options)
        path = Path(self.dir, "attach", self.json("volume", "show", volume)["id"] + ".json")
        record = json.loads(path.read_text())
        path.write_text(json.dumps({**record, "device": "/dev/nbd999", "guest": guest}))
        device, cluster = Path("/sys/block/nbd999"), json.loads(self.read("host.json"))["cluster"]
        device.mkdir(exist_ok=True)
        (device / "pid").touch()
        (device / "backend").write_text(f"qbd {cluster} {volume}\n")
        self.define(volume)

    def receive_migration(self, volume, *how, **kw):
        self.define(volume, *how)
        self.xml.write_text(self.libvirt("hook migrate").stdout)
        return self.libvirt("hook prepare", **kw)

    def require_last(self, command):
        require((self.bin / "last").read_text().strip() == command, f"no qbd {command}")


def migration_to_the_host_that_has_fenced_the_source(t, h):
    for volume in "used", "empty":
        h.qbd("volume", "create", volume, "4M", "--replicas", 1)
    run(["qemu-io", "-f", "raw", "-c", "write 0 1M", h.attach_socket("used")])
    h.qbd("snapshot", "create", "used@1")
    h.qbd("volume", "clone", "used@1", "clone")
    wait_until("the data is counted", lambda: h.json("volume", "show", "used")["used_bytes"])
    for volume in "used", "clone":
        h.pretend_device(volume)
        for host in "source", "":
            refused(h.receive_migration(volume, "", DEVICE, host, check=False), OUT_OF_DATE)
    h.pretend_device("empty")
    h.receive_migration("empty")
    h.require_last("attach empty")


def migration_with_a_shareable_disk(t, h):
    h.qbd("volume", "clone", "used@1", "gfs")
    h.source.attach_socket("gfs", "--shared")
    h.receive_migration("gfs", "<shareable/>")
    h.require_last("attach gfs")
    refused(h.receive_migration("gfs", "<shareable/>", DEVICE, "", check=False), "--guest --shared")
    h.qbd("detach", "gfs", "--host", "source", "--force")
    refused(h.receive_migration("gfs", "<shareable/>", check=False), OUT_OF_DATE)
    h.pretend_device("gfs", "--shared")  # Another guest uses it here.
    refused(h.receive_migration("gfs", "<shareable/>", check=False), OUT_OF_DATE)
    h.receive_migration("gfs", "<readonly/>")


def migration_with_disks_that_an_operator_has_attached(t, h):
    for volume, sources, options in [
        ("device", [DEVICE, PARTITION, MAPPING], ["--beside", "source"]),
        ("socket.1", [SOCKET], ["--beside", "source"]),
        ("shared", [SOCKET], ["--shared"]),
    ]:
        h.qbd("volume", "clone", "used@1", volume)
        h.source.attach_socket(volume, *{"--shared"} & set(options))
        if SOCKET in sources:
            h.attach_socket(volume, *options)
        else:
            h.pretend_device(volume, *options, guest=False)
        cases = list(itertools.product(sources, ["source", ""]))
        for source, host in cases:
            h.receive_migration(volume, "", source, host)
        h.qbd("detach", volume, "--host", "source", "--force")
        for source, host in cases:
            refused(h.receive_migration(volume, "", source, host, check=False), OUT_OF_DATE)
            h.define(volume, "", source)
            for operation in "prepare", "release":
                h.libvirt(f"hook {operation}")
    h.receive_migration("root", "", MAPPING)  # It is a logical volume in a group named qbd.
    h.require_last("attach gfs")


def take_over_without_an_exclusive_volume(t, h):
    h.qbd("volume", "create", "common", "4M", "--replicas", 1)
    for more in "<shareable/>", "<readonly/>":
        h.define("common", more)
        refused(h.libvirt("take-over guest", check=False), "cannot fence it")


def release_beside_a_dead_file_server(t, h):
    h.qbd("volume", "create", "ended", "4M", "--replicas", 1)
    h.pretend_device("ended")
    os.mkdir("/run/dead")
    with open("/dev/fuse", "r+b", buffering=0) as server:
        options = f"fd={server.fileno()},rootmode=40000,user_id=0,group_id=0"
        run(["mount", "-nict", "fuse", "-o", options, "x", "/run/dead"], pass_fds=[server.fileno()])
        file = os.open("/run/dead", os.O_PATH)
        h.libvirt("hook release", timeout=60)
        os.close(file)
    h.require_last("detach ended")


def volume_that_no_disk_reports(t, h):
    h.qbd("disk", "add", h.disk(2), "--class", "late", *SMALL)
    eventually(lambda: h.qbd("volume", "create", "late", "4M", "--replicas", 1, "--class", "late"))
    h.qbd("cluster", "stop")
    shutil.rmtree(f"{h.dir}/nodes/{h.name}-disk2")
    h.qbd("cluster", "start")
    eventually(lambda: h.qbd("volume", "list", "late"))
    h.define("late")
    h.xml.write_text(h.libvirt("hook migrate").stdout)
    # The hook would wait on a machine that has just booted.
    command = f"unshare --time --boottime 600 --fork real-qbd libvirt hook prepare --root {h.dir}"
    refused(h.sh(command, check=False), "no disk reports volume late")


def hook_handles_each_kind_of_disk(t, h):
    h.script("qbd", "exit 1")
    for source in DEVICE, MAPPING, SOCKET:
        h.define("any", "", source)
        result = h.sh(f"sh {HOOK} guest prepare begin -", check=False)
        require(result.returncode == 1, result)


def copies_of_the_hook(t, h):
    h.define("any", "", DEVICE)
    h.script("qbd", "exit 1")
    for name in "qbd", "qbd.dpkg-dist", "qbd.dpkg-old", "qbd.rpmnew", "qbd.rpmsave":
        copy = shutil.copy(HOOK, t.path(name))
        result = h.sh(f"sh {copy} guest prepare begin -", check=False)
        require(result.returncode == (1 if name == "qbd" else 0), result)


def scenario(t):
    for path in "/run", "/sys/block":
        run(["mount", "-nt", "tmpfs", "none", path])
    h = Hypervisor(t)
    for step in (
        migration_to_the_host_that_has_fenced_the_source,
        migration_with_a_shareable_disk,
        migration_with_disks_that_an_operator_has_attached,
        take_over_without_an_exclusive_volume,
        release_beside_a_dead_file_server,
        volume_that_no_disk_reports,
        hook_handles_each_kind_of_disk,
        copies_of_the_hook,
    ):
        say(step.__name__.replace("_", " "))
        step(t, h)


if sys.argv[1:] != ["--in-namespace"]:
    if run(["unshare", "--mount", "--time", "sh", "-c", ": </dev/fuse"], check=False).returncode:
        print("SKIP: this test needs root, mount and time namespaces, and /dev/fuse")
        sys.exit(SKIPPED)
    os.execvp("unshare", ["unshare", "--mount", sys.executable, sys.argv[0], "--in-namespace"])
main(scenario)
