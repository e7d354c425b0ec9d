# SPDX-License-Identifier: Apache-2.0
"""An emulated arm64 machine with pages of 16 KiB, which runs commands for the test.

Its root file system is an initramfs with only busybox and the kernel's modules. It has a drive with
ext4 at /data, and it sees the test's directory at /test.
"""
import copy
import os
import re
import shutil

import deb
from machine import Machine
from qbdtest import require, run
from vm import MODULES, VM, Initramfs, Kernel, attempt

# The requests and the replies have the format of machine.SHELL.
INIT = """#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/usr/local/bin:/bin
export QBD_NBDSERVER_OPTIONS=--no-polling QBD_REPLICA_OPTIONS=--no-polling
set -e
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module; done

ip link set lo up
ip link set eth0 up
ip address add $address/24 dev eth0

until [ -e /dev/vda ] && port=$(grep -l control /sys/class/virtio-ports/*/name); do sleep 0.1; done
mount -t ext4 /dev/vda /data
mount -t 9p -o trans=virtio,msize=262144 test /test
set +e

exec 3<>/dev/$(basename ${port%/name})
echo booted >&3
read -r answer <&3
while read -r script <&3; do
    output=$(mktemp)
    sh -e -o pipefail -c "$(echo $script | base64 -d)" </dev/null >$output 2>&1 3>&-
    echo "$? $(base64 -w0 $output)" >&3
done
"""
FURTHER_MODULES = ["virtio_blk", "9pnet_virtio", "9p"]


class Arm64Kernel(Kernel):
    """The kernel of Debian 13 with pages of 16 KiB, and a static busybox for it."""

    def __init__(self):
        super().__init__("arm64")
        self.busybox = f"{self.cache}/root/usr/bin/busybox"

    def find_package(self):
        depends = self.depends("linux-image-arm64-16k")
        package = re.search(r"Depends: (linux-image-\S+)", depends)
        require(package, f"apt knows no Linux for arm64: {depends}")
        return package[1]

    def fetch(self):
        """The base class unpacks every package that is in the cache."""
        download = ["apt-get", *self.apt_options, "-q", "download", "busybox-static"]
        attempt(download, "busybox-static cannot be downloaded", cwd=self.cache)
        return super().fetch()

    def uncompress(self, vmlinuz, version):
        """Debian does not compress this kernel."""
        return shutil.copy(vmlinuz, f"{self.cache}/vmlinux-{version}")


class Arm64Machine(Machine):
    show_logs = "dmesg | tail -n 30; tail -n 40 /var/lib/qbd/logs/*"

    def __init__(self, t, name, address):
        deb.need("qemu-system-aarch64", "ip", "mke2fs", "debugfs")
        kernel, shared = Arm64Kernel(), t.dir

        t = copy.copy(t)
        t.dir = t.path(f"{name}-machine")
        os.mkdir(t.dir)
        VM.__init__(self, t, kernel, t.path("initrd"), memory="2G")

        self.name = name
        self.append = ("console=ttyAMA0", "norandmaps", "nokaslr", f"address={address}")
        self.devices = (
            *("-drive", f"file={t.path('disk')},format=raw,if=virtio,cache=unsafe"),
            *("-virtfs", f"local,path={shared},mount_tag=test,security_model=none"),
            *("-smp", "1"),  # A second processor would take the time of the other hosts.
        )
        self._connect(address, [])
        self._write_initrd()
        run(["mke2fs", "-q", "-t", "ext4", "-E", "lazy_journal_init", t.path("disk"), "8G"], 600)

    def _emulator(self):
        # This processor has pages of 16 KiB. It lacks pointer authentication, which is slow here.
        return ["qemu-system-aarch64", "-M", "virt", "-accel", "tcg", "-cpu", "cortex-a76"]

    def _write_initrd(self):
        a = Initramfs()
        for directory in "proc", "sys", "dev", "tmp", "run", "data", "test", "usr/local":
            a.directory(directory)
        a.text("init", INIT)
        a.file("bin/busybox", self.kernel.busybox)

        modules = self.kernel.with_dependencies([*MODULES, *FURTHER_MODULES])
        for number, path in enumerate(modules):
            a.file(f"modules/{number:02}.ko", path)
        a.write(self.initrd)

    def boot(self):
        super().boot(is_running=False)

    def copy_from_drive(self, path, to):
        """Copies a directory of the drive into `to`. The machine must not have /data mounted."""
        run(["debugfs", "-R", f"rdump {path} {to}", self.test.path("disk")], 600)
