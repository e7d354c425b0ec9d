# SPDX-License-Identifier: Apache-2.0
"""The storage systems that tests/bench/compare measures. None of them needs root.

Each takes an ExitStack, and registers its cleanup there.
"""
import glob
import os
import subprocess
import time
import uuid
from pathlib import Path

import nbd

from servers import MIB, Server, call, temporary_dir

START_S = 300


def loopback_address():
    """A random address keeps the daemons from competing for their default ports."""
    return "127." + ".".join(str(1 + byte % 254) for byte in os.urandom(3))


def sparse_file(path, size_mib):
    with open(path, "wb") as f:
        f.truncate(size_mib * MIB)


class System(Server):
    """create(name, size_mib) makes a volume, and returns the options with which fio reaches it."""

    depth_max = 1024  # The system handles this many requests of a connection at a time.
    is_cluster = True

    def __init__(self, stack, parent):
        self.stack, self.dir = stack, temporary_dir(stack, parent)
        self.run_dir = temporary_dir(stack)  # The path of a socket must be short.
        self.disks, self.pids = [], []

    def spawn(self, *argv):
        """The process has its own session, so that Ctrl-C does not end it before its clients."""
        with open(f"{self.dir}/log", "a") as log:
            process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.pids.append(process.pid)
        return process

    def cpu_s(self):
        """Returns the user and system time of all daemons."""
        stats = [Path(f"/proc/{p}/stat").read_text().rsplit(")", 1)[1].split() for p in self.pids]
        if any(stat[0] == "Z" for stat in stats):
            raise SystemExit(f"a daemon of {type(self).__name__} has ended during the run")
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def settle(self):
        """Waits up to 5 s until the daemons use less than an eighth of a core."""
        for _ in range(25):
            before = self.cpu_s()
            time.sleep(0.2)
            if self.cpu_s() - before < 0.025:
                return


class Qbd(System):
    """Three hosts with one disk each. The volumes are attached as sockets on the first host."""

    def __init__(self, stack, parent, bin_dir, disk_options):
        super().__init__(stack, parent)
        self.program, self.connections = f"{bin_dir}/qbd", []
        os.makedirs(f"{self.dir}/host1/run")
        os.symlink(self.run_dir, f"{self.dir}/host1/run/volumes")
        for host in "host1", "host2", "host3":
            verb = ["join", self.qbd("cluster", "token")] if self.disks else ["init"]
            self.disks.append(f"{self.dir}/{host}-disk")
            options = ["--no-systemd", "--fixed-address", "--address", loopback_address()]
            options += ["--name", host, *disk_options]
            stop = [self.program, "cluster", "stop", "--root", f"{self.dir}/{host}"]
            stack.callback(subprocess.run, stop, capture_output=True)
            self.qbd("cluster", *verb, *options, self.disks[-1], host=host)
        stack.callback(self.connections.clear)
        for path in glob.glob(f"{glob.escape(self.dir)}/host?/run/*.pid"):
            self.pids.append(int(Path(path).read_text().split()[0]))

    def qbd(self, *args, host="host1"):
        return call(self.program, *args, "--root", f"{self.dir}/{host}").strip()

    def create(self, name, size_mib):
        self.qbd("volume", "create", name, f"{size_mib}M", "--replicas", 3)
        socket = self.qbd("attach", name, "--socket")
        idle = nbd.NBD()  # Like a device, this connection keeps the volume open between the rounds.
        idle.connect_unix(socket)
        self.connections.append(idle)
        return {"ioengine": "nbd", "uri": f"nbd+unix:///?socket={socket}"}


class QemuNbd(System):
    """One process and one file for each volume. It uses TCP, and makes each write durable."""

    depth_max = 16
    is_cluster = False

    def create(self, name, size_mib):
        image, ready, address = f"{self.dir}/{name}", f"{self.run_dir}/{name}", loopback_address()
        sparse_file(image, size_mib)
        options = "--format=raw --cache=directsync --aio=io_uring --shared=0 --persistent".split()
        process = self.spawn("qemu-nbd", *options, "--bind", address, "--pid-file", ready, image)
        while not os.path.exists(ready):
            if process.poll() is not None:
                raise SystemExit(Path(self.dir, "log").read_text())
            time.sleep(0.02)
        return {"ioengine": "nbd", "uri": f"nbd://{address}"}


CEPH_CONF = """\
[global]
fsid = {fsid}
mon host = v2:{address}:3300
auth cluster required = none
auth service required = none
auth client required = none
run dir = {run_dir}
crash dir = {run_dir}
log to file = false
mon cluster log to file = false
mon data = {dir}/mon
mon data avail crit = 0
osd data = {dir}/osd$id
osd crush chooseleaf type = 0
bluestore debug enforce settings = ssd
rbd cache = false
[osd]
public addr = {address}
cluster addr = {address}
"""


class Ceph(System):
    """One monitor and three OSDs on files, with three copies. It uses TCP without encryption."""

    def __init__(self, stack, parent):
        super().__init__(stack, parent)
        settings = dict(dir=self.dir, run_dir=self.run_dir, address=loopback_address())
        Path(self.dir, "ceph.conf").write_text(CEPH_CONF.format(fsid=uuid.uuid4(), **settings))
        os.environ["CEPH_CONF"] = f"{self.dir}/ceph.conf"  # fio has no option for this file.
        monitor = "ceph-mon", "--id", "a", "--public-addr", f"v2:{settings['address']}:3300"
        call(*monitor, "--mkfs")
        self.spawn(*monitor, "--foreground")
        for _ in range(3):
            identity = uuid.uuid4()
            number = call("ceph", "osd", "new", identity, timeout=START_S).strip()
            os.mkdir(f"{self.dir}/osd{number}")
            sparse_file(f"{self.dir}/osd{number}/block", 8192)
            call("ceph-osd", "--id", number, "--mkfs", "--osd-uuid", identity, timeout=START_S)
            self.spawn("ceph-osd", "--id", number, "--foreground")
        call("ceph", "osd", "pool", "create", "rbd", 32, timeout=START_S)
        self.wait_for_three_copies()

    def wait_for_three_copies(self):
        end = time.monotonic() + START_S
        while " 3 up" not in call("ceph", "osd", "stat", timeout=START_S):
            if time.monotonic() > end:
                raise SystemExit(f"the OSDs do not start: {Path(self.dir, 'log').read_text()}")
            time.sleep(1)

    def create(self, name, size_mib):
        # With the feature exclusive-lock, the clients of one image would take turns.
        options = "--size", size_mib, "--image-feature", "layering"
        call("rbd", "create", name, *options, timeout=START_S)
        return {"ioengine": "rbd", "pool": "rbd", "rbdname": name}
