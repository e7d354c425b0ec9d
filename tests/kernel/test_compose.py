#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""With the guide's compose.yaml, Docker starts a container only while the volume is mounted.

Docker runs in a guest without systemd, so the guide's drop-in for its unit is not tested. The image
has only busybox.
"""
import os
import shutil
import sys
import tarfile

from node_vm import HERE, NodeVm, write

from guide import guide
from hosts import Host
from qbdtest import main

sys.path.append(os.path.join(HERE, "../csi"))
from kube import unpack  # noqa: E402

HEADING = "Give a volume to Docker Compose"
PROGRAMS = ["dockerd", "containerd", "containerd-shim-runc-v2", "runc", "docker-compose"]
DOCKERD = "dockerd --bridge none --iptables=false --storage-driver vfs"
# The guest has no client of Docker except for Compose.
IMPORT_IMAGE = r"""
{ printf 'POST /images/create?fromSrc=-&repo=postgres&tag=17 HTTP/1.0\r\n'
  printf 'Content-Length: %s\r\n\r\n' $(stat -c %s /image.tar); cat /image.tar
} | socat -t 120 - UNIX:/run/docker.sock,shut-none | grep sha256
"""
OVERRIDE = """
services:
  db:
    network_mode: none
    command: [/busybox, sh, -c, "echo ran >/var/lib/postgresql/data/mark; exec /busybox sleep 9999"]
    stop_signal: SIGKILL
"""
UP = "cd /app && docker-compose up --detach"


def scenario(t):
    for package in "docker.io", "containerd", "runc":
        unpack(package)
    storage = Host(t, "storage")
    storage.init("--fixed-address", clients="")
    vm = NodeVm(t, storage, [*PROGRAMS, "mkfs.ext4"])
    write(vm.root, "app/compose.yaml", guide("attach", HEADING, "yaml")[0])
    write(vm.root, "app/compose.override.yaml", OVERRIDE)
    with tarfile.open(f"{vm.root}/image.tar", "w") as image:
        image.add(os.path.realpath(shutil.which("busybox")), "busybox")
    vm.boot()

    vm.sh("mkdir -p /var /srv/db; ln -s /run /var/run; mount -t cgroup2 none /sys/fs/cgroup")
    vm.spawn("dockerd", DOCKERD)
    vm.expect("grep -q 'API listen' /var/log/dockerd.log")
    vm.sh(IMPORT_IMAGE, timeout=300)

    storage.qbd("volume", "create", "db", "64M", "--replicas", 1, "--clients", vm.name)
    vm.sh("qbd attach db && mkfs.ext4 -q /dev/qbd/db && mount -t ext4 /dev/qbd/db /srv/db")
    vm.sh(guide("attach", HEADING)[0])
    vm.sh(UP, timeout=600)
    vm.expect("test -e /srv/db/data/mark")

    # Neither the existing container nor a new one may start without the mount.
    vm.sh("cd /app && docker-compose stop && umount /srv/db", timeout=600)
    vm.require_failure("cd /app && docker-compose start", "/srv/db/data")
    vm.sh("cd /app && docker-compose down")
    vm.require_failure(UP, "/srv/db/data")
    vm.sh("test ! -e /srv/db/data")


main(scenario)
