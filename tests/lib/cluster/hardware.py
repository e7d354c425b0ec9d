# SPDX-License-Identifier: Apache-2.0
"""Test helpers: modelled drives of any size, and machines with links of 1 Gbit/s.

Call enter_namespaces() first. The kernel then removes all processes, mounts, loop devices and links
when the script ends, even by SIGKILL. Each class also registers its orderly end in an ExitStack.
"""
import collections
import ctypes
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from hosts import ip, make_switch, plug_in
from qbdtest import BIN, SKIPPED, require, run, wait_until

Model = collections.namedtuple("Model", "mb_per_s seek_us flush_us")
# The SSD has no protection against power loss, so its flushes are slow.
MODELS = {"hdd": Model(180, 5000, 8000), "ssd": Model(450, 0, 3000)}
LINK_MIB_PER_S = 112  # This much data fits through 1 Gbit/s with TCP and TLS.
SWITCH_ADDRESS = "192.0.2.1"

Counts = collections.namedtuple("Counts", "reads read_bytes writes written_bytes flushes")

CLONE_NEWNS, CLONE_NEWPID, CLONE_NEWNET, PR_SET_PDEATHSIG = 0x20000, 0x20000000, 0x40000000, 1


def continue_in_child():
    """The parent forwards signals, collects orphans, and exits with the status of the child."""
    if not (child := os.fork()):
        return
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # A terminal sends it to the child too.
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda number, _: os.kill(child, number))
    while (ended := os.wait())[0] != child:
        pass
    os._exit(os.waitstatus_to_exitcode(ended[1]) & 255)


def enter_namespaces(bin_dir=BIN):
    """Continues in new mount, PID and network namespaces, with a switch and an empty /run."""
    Drive.program, libc = f"{bin_dir}/pattern-drive", ctypes.CDLL(None)
    if not os.path.exists(Drive.program):
        print(f"SKIP: {Drive.program} is missing; install libfuse3-dev, and build again")
        sys.exit(SKIPPED)
    has_devices = all(os.access(f"/dev/{name}", os.W_OK) for name in ("fuse", "loop-control"))
    if not has_devices or libc.unshare(CLONE_NEWNS | CLONE_NEWPID | CLONE_NEWNET):
        print("SKIP: modelled drives need root, namespaces, FUSE and loop devices")
        sys.exit(SKIPPED)
    sys.stdout.flush()
    continue_in_child()
    libc.prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    continue_in_child()
    for arguments in "--make-rprivate /", "-t proc proc /proc", "-t tmpfs -o mode=755 run /run":
        run(["mount", *arguments.split()])
    tempfile.tempdir = "/run"
    ip("link set lo up")
    make_switch()


def spawn(stack, *argv):
    process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, start_new_session=True)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


class Drive:
    """The block device `device`. pattern_drive.c describes the model, and which data is cheap."""

    def __init__(self, stack, size_gib, kind="ssd", power_file=None):
        """With the file of a power.Power, the drive has a volatile write cache."""
        self.stack, self.dir = stack, tempfile.mkdtemp()
        self.file = file = Path(self.dir, "drive")
        file.touch()
        # The server has its own mount namespace. As the last process in ours, it would unmount the
        # file system of its own drive when it is killed, and wait for itself forever.
        argv = self.program, file, *map(str, (size_gib, *MODELS[kind]))
        self.server = spawn(stack, "unshare", "--mount", *argv, *filter(None, [power_file]))

        def is_served():
            require(self.server.poll() is None, f"{self.program} has ended")
            return os.path.getsize(f"/proc/{self.server.pid}/root{file}")

        wait_until("the drive is served", is_served)
        self.connect()

    def connect(self):
        """Gives the drive a new loop device."""
        losetup = "losetup --find --show --sector-size 4096 --direct-io=on".split()
        inside = "nsenter", f"--mount=/proc/{self.server.pid}/ns/mnt"
        self.device = run([*inside, *losetup, self.file]).stdout.strip()
        # The kernel detaches an open loop device only when its last user closes it.
        self.handle = self.stack.enter_context(open(self.device, "rb"))
        run(["losetup", "--detach", self.device])

    def mount(self):
        """Makes the file system that qbd makes on an empty drive, and returns its directory."""
        path = f"{self.dir}/mount"
        run(["mkfs.ext4", "-q", "-b4096", "-i4194304", "-m0", self.device], timeout=600)
        # Otherwise the kernel would keep the drive busy with its inode tables for a while.
        run(["mount", "--mkdir", "-o", "noinit_itable", self.device, path])
        self.stack.callback(run, ["umount", "--lazy", path], timeout=600)
        return path

    def start_delays(self):
        """A new drive has no delays, so that its format takes little time."""
        self.server.send_signal(signal.SIGUSR1)

    def destroy(self):
        """Frees the drive's memory. All further requests fail."""
        self.server.kill()
        self.server.wait()

    def counts(self):
        stat = Path("/sys/block", os.path.basename(self.device), "stat").read_text()
        fields = list(map(int, stat.split()))
        return Counts(fields[0], fields[2] * 512, fields[4], fields[6] * 512, fields[15])


class Machine:
    """A network namespace with a link of 1 Gbit/s to the switch. `prefix` runs a command in it."""

    numbers = itertools.count(1)

    def __init__(self, stack):
        number = next(self.numbers)
        pid = spawn(stack, "unshare", "--net", "sleep", "infinity").pid
        port, self.address, self.prefix = plug_in(pid, number)
        limit = "root tbf rate 1gbit burst 256k latency 10ms".split()
        run(["tc", "qdisc", "add", "dev", port, *limit])
        run([*self.prefix, "tc", "qdisc", "add", "dev", "eth0", *limit])

    def sent_bytes(self):
        (link,) = json.loads(run([*self.prefix, *"ip -json -stats link show eth0".split()]).stdout)
        return link["stats64"]["tx"]["bytes"]
