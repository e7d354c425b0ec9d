# SPDX-License-Identifier: Apache-2.0
"""A virtual machine that boots Debian with systemd from a disk, and runs commands for the test.

The test moves into its own network namespace, in which a bridge connects it with its machines.
"""
import base64
import copy
import ctypes
import functools
import os
import shlex
import shutil
import subprocess

import deb
from qbdtest import SCALE, Failure, run, say
from vm import EXT4_MODULES, VM, Initramfs, Kernel

CLONE_NEWNET = 0x40000000
UNUSED = ["getty.target", "timers.target", "e2scrub_reap.service"]
INIT = """#!/bin/busybox sh
set -e
export PATH=/bin
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod $module || true; done
until [ -e /dev/vda ]; do usleep 50000; done
mount -t ext4 /dev/vda /root
exec switch_root /root /sbin/init
"""
# Each request is a script, and each reply is its exit status and its output. Both are in base64.
SHELL = """#!/bin/bash
until [ -e /dev/virtio-ports/control ]; do sleep 0.2; done
exec 3<>/dev/virtio-ports/control
echo booted >&3
read -r answer <&3
while read -r script <&3; do
    output=$(mktemp -p /run)
    bash -e -o pipefail -c "$(base64 -d <<<"$script")" </dev/null >"$output" 2>&1 3>&-
    echo "$? $(base64 -w0 "$output")" >&3
done
"""
SHELL_UNIT = """[Service]
ExecStart=/usr/local/bin/test-shell
WorkingDirectory=/root
Environment=HOME=/root DEBIAN_FRONTEND=noninteractive
"""
# By default, ext4 writes 220 MiB of zeros to the new volume, most of them after the mount. An
# emulated host needs minutes for that, and its replica is not up to date meanwhile.
SMALL_EXT4 = (
    r"sed -i 's/inode_ratio = 16384/inode_ratio = 4194304\nlazy_journal_init = true/'"
    " /etc/mke2fs.conf"
)


def drive(number):
    """Returns a path in the machine that leads to the same drive after each boot."""
    return f"/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_drive{number}"


@functools.cache
def create_network():
    bridge = ["ip", "link", "add", "name", "switch", "type", "bridge"]
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) or run(bridge, check=False).returncode:
        deb.skip("this test needs a network namespace and a bridge")
    for link in "lo", "switch":
        run(["ip", "link", "set", link, "up"])


class Machine(VM):
    # With random addresses, the emulator would translate each library again for each process.
    append = (
        "norandmaps",
        "systemd.show_status=yes",
        "systemd.wants=test-shell.service",
        *(f"systemd.mask={u}" for u in UNUSED),
    )
    boot_limit_s = script_limit_s = 600
    shutdown_limit_s = 400
    show_logs = "journalctl -b -n 150 --no-pager"  # It runs after a script has failed.

    def __init__(self, t, package, name, address, neighbors, files=(), system=None):
        """The package and `files` are in /root. `neighbors` are the addresses of the test. The
        disk is a copy of the directory `system`, which by default has the package's needs."""
        deb.need("qemu-system-x86_64", "busybox", "zstd", "ip", "mke2fs")
        system = system or deb.system(deb.dependencies(package))
        kernel = Kernel()
        t = copy.copy(t)  # The files of several machines have the same names.
        t.dir = t.path(name)
        os.mkdir(t.dir)
        super().__init__(t, kernel, t.path("initrd"), memory="1536M")
        self.name = name
        self.devices = ("-drive", f"file={t.path('disk')},format=raw,if=virtio,cache=unsafe")
        # On a busy host, a second processor would spend its time waiting for the first.
        self.devices += ("-smp", "1")
        self._without_drives = self.devices
        self._connect(address, neighbors)
        self._write_initrd()
        self._write_disk(system, [package, *files], name, address)

    def _connect(self, address, neighbors):
        create_network()
        number = int(address.rsplit(".", 1)[1])
        self.tap, self.mac = f"tap{number}", f"52:54:00:00:00:{number:02x}"
        self.netdev = f"tap,ifname={self.tap},script=no,downscript=no"
        if run(["ip", "tuntap", "add", self.tap, "mode", "tap"], check=False).returncode:
            deb.skip("this test needs a tap device")
        run(["ip", "link", "set", self.tap, "master", "switch", "up"])
        for neighbor in neighbors:
            run(["ip", "address", "add", f"{neighbor}/24", "dev", "switch"])

    def _write_initrd(self):
        a = Initramfs()
        a.directory("dev")
        a.directory("root")
        a.text("init", INIT)
        a.file("bin/busybox", shutil.which("busybox"))
        modules = self.kernel.with_dependencies(["virtio_pci", "virtio_blk", *EXT4_MODULES])
        for number, path in enumerate(modules):
            a.file(f"modules/{number:02}.ko", path)
        a.write(self.initrd)

    def _write_disk(self, system, files, name, address):
        root = self.test.path("root")
        run(["cp", "-a", system, root], 600)
        run(["cp", "-a", f"{self.kernel.cache}/root/lib/modules", f"{root}/lib/"], 600)
        for path in files:
            shutil.copy(path, f"{root}/root")
        network = f"[Match]\nType=ether\n[Network]\nAddress={address}/24\nLinkLocalAddressing=no\n"
        for path, text in {
            "etc/hostname": f"{name}\n",
            "etc/fstab": "",
            "etc/machine-id": os.urandom(16).hex() + "\n",
            "etc/apt/apt.conf.d/yes": 'APT::Get::Assume-Yes "true";\n',
            "etc/systemd/network/test.network": network,
            "etc/systemd/system/test-shell.service": SHELL_UNIT,
            "usr/local/bin/test-shell": SHELL,
        }.items():
            with open(f"{root}/{path}", "w") as f:
                f.write(text)
        os.chmod(f"{root}/usr/local/bin/test-shell", 0o755)
        self._add_files(root)
        run(["chroot", root, "depmod", self.kernel.version], 600)
        run(["chroot", root, "systemctl", "enable", "systemd-networkd"])
        run(["mke2fs", "-q", "-t", "ext4", "-d", root, self.test.path("disk"), "16G"], 600)
        shutil.rmtree(root)

    def _add_files(self, root):
        """A subclass may change the directory from which the disk is made."""

    def connect_drives(self, numbers):
        """From the next boot on, the machine has these SCSI drives. A new one is empty."""
        self.devices = (*self._without_drives, "-device", "virtio-scsi-pci")
        for name in (f"drive{number}" for number in numbers):
            path = self.test.path(name)
            run(["truncate", "--size=16G", path])
            options = f"file={path},id={name},format=raw,if=none,cache=unsafe,discard=unmap"
            self.devices += ("-drive", options, "-device", f"scsi-hd,drive={name},serial={name}")

    def boot(self, is_running=True):
        """With `is_running`, it also waits until all units have started."""
        self._boot()
        if is_running:
            self.require_running()

    def require_running(self):
        self.sh("systemctl is-system-running --wait || { systemctl --failed; false; }")

    def _send(self, script, quiet=False):
        if not quiet:
            say(f"{self.name}$ " + script.strip().replace("\n", "\n          $ "))
        self.answer(base64.b64encode(script.encode()).decode())

    def _result(self, quiet=False):
        status, _, output = self.request(self.script_limit_s * SCALE).partition(" ")
        output = base64.b64decode(output).decode(errors="replace")
        if status != "0" or not quiet:
            print(output, end="", flush=True)
        return int(status), output

    def sh(self, script, status=0, quiet=False):
        """Runs a script as root, which stops at its first failure. Returns its output. With
        `quiet`, only a failure is logged."""
        self._send(script, quiet)
        actual, output = self._result(quiet)
        if actual != status:
            self._send(self.show_logs)
            self._result()
            raise Failure(f"the exit status of this script is {actual}: {script}")
        return output.strip()

    def until(self, condition):
        self.sh(f"until {condition}; do [ $SECONDS -lt 300 ]; sleep 0.5; done")

    def confirm(self, command):
        """Runs a command on a terminal, and answers its question with yes."""
        return self.sh(f"script -qec {shlex.quote(command.strip())} /dev/null <<<y")

    def shut_down(self):
        """Returns the output of the console."""
        self._send("systemctl reboot")
        try:
            self.process.wait(self.shutdown_limit_s * SCALE)
        except subprocess.TimeoutExpired:
            raise Failure(f"the machine does not shut down:\n{self.console()[-3000:]}") from None
        console = self.console()
        self.end()
        return console

    def reboot(self):
        self.shut_down()
        self.boot()
