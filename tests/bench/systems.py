# SPDX-License-Identifier: Apache-2.0
"""The storage systems that tests/bench/compare measures.

Each takes an ExitStack, and registers its cleanup there. The hosts of a cluster share this
machine's network and disk, unless `hosts` gives a modelled machine and a drive for each.
"""
import collections
import json
import os
import re
import select
import signal
import subprocess
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import nbd

MIB = 1 << 20
START_S = 300
CONVERT = "qemu-img", "convert", "-f", "raw", "-O", "raw"


def call(*argv, **kw):
    """Runs a command and returns its output. A failure ends the comparison."""
    argv = [str(word) for word in argv]
    r = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, **kw)
    if r.returncode:
        raise SystemExit(f"{' '.join(argv):.500}: exit status {r.returncode}: {r.stderr[-2000:]}")
    return r.stdout


def temporary_dir(stack, parent=None):
    return stack.enter_context(tempfile.TemporaryDirectory(prefix="qbd-bench.", dir=parent))


def cpu_seconds(folder):
    """Returns the user and system time of the process or thread with this folder in /proc."""
    stat = Path(folder, "stat").read_text().rsplit(")", 1)[1].split()
    if stat[0] == "Z":
        raise SystemExit(f"the daemon {folder} has ended during the run")
    return (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")


def loopback_address():
    """A random address keeps the daemons from competing for their default ports."""
    return "127." + ".".join(str(1 + byte % 254) for byte in os.urandom(3))


def sparse_file(path, size_mib):
    with open(path, "wb") as f:
        f.truncate(size_mib * MIB)


class Loopback:
    """A host in this machine's own network."""

    prefix = ()

    def __init__(self):
        self.address = loopback_address()


class System:
    """create(name, size_mib) makes a volume, and returns the options with which fio reaches it."""

    depth_max = 1024  # The system handles this many requests of a connection at a time.
    client_prefix = ()  # This command runs fio on the client's machine.

    def __init__(self, stack, parent):
        self.stack, self.dir = stack, temporary_dir(stack, parent)
        self.run_dir = temporary_dir(stack)  # The path of a socket must be short.
        self.disks, self.pids, self.volumes = [], [], {}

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
        return sum(cpu_seconds(f"/proc/{pid}") for pid in self.pids)

    def drop_cache(self):
        for path in (p for disk in self.disks for p in Path(disk).rglob("*") if p.is_file()):
            with open(path, "rb") as f:
                os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def settle(self):
        """Waits up to 5 s until the daemons use less than an eighth of a core."""
        for _ in range(25):
            before = self.cpu_s()
            time.sleep(0.2)
            if self.cpu_s() - before < 0.025:
                return


class Qbd(System):
    """Three hosts with one disk each. The volumes are attached as sockets on the first host."""

    def __init__(self, stack, parent, bin_dir, disk_options, hosts=None):
        super().__init__(stack, parent)
        self.program, self.connections, self.daemons = f"{bin_dir}/qbd", {}, {}
        self.disk_options, self.machines = disk_options, collections.defaultdict(Loopback)
        for i, host in enumerate(("host1", "host2", "host3")):
            self.machines[host], disk = (
                hosts[i] if hosts else (Loopback(), f"{self.dir}/{host}-disk")
            )
            verb = ["join", self.qbd("cluster", "token")] if self.disks else ["init"]
            self.disks.append(disk)
            self.add_host(host, *verb, *disk_options, disk)

    def add_host(self, host, *command):
        run = Path(self.dir, host, "run")
        run.mkdir(parents=True)
        os.symlink(temporary_dir(self.stack), run / "volumes")
        stop = [self.program, "cluster", "stop", "--root", run.parent]
        self.stack.callback(subprocess.run, stop, capture_output=True)
        self.stack.callback(self.connections.clear)
        options = "--no-systemd", "--fixed-address", "--address", self.machines[host].address
        self.qbd("cluster", *command, *options, "--name", host, host=host)
        self.note_new_daemons(host)

    def note_new_daemons(self, host):
        """Returns their names."""
        paths = [p for p in Path(self.dir, host, "run").glob("*.pid") if p.stem not in self.daemons]
        for path in paths:
            pid = int(path.read_text().split()[0])
            self.pids.append(pid)
            self.daemons[path.stem] = pid, Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        return [path.stem for path in paths]

    def replace_disk(self, host, directory):
        """Adds a disk in place of the last one, which is lost. Returns the new disk's name."""
        self.disks[-1] = directory
        self.qbd("disk", "add", *self.disk_options, directory, host=host)
        (name,) = self.note_new_daemons(host)
        return name

    def argv(self, *args, host="host1"):
        return [*self.machines[host].prefix, self.program, *args, "--root", f"{self.dir}/{host}"]

    def qbd(self, *args, host="host1"):
        return call(*self.argv(*args, host=host)).strip()

    def create(self, name, size_mib, replicas=3, host="host1"):
        option = "--erasure" if replicas == "2+1" else "--replicas"
        self.qbd("volume", "create", name, f"{size_mib}M", option, replicas)
        self.qbd("volume", "set", name, "clients", host)
        socket = self.qbd("attach", name, "--socket", "--shared", host=host)
        # Like a device, this connection keeps the volume open between the rounds.
        self.connections[name] = nbd.NBD()
        self.connections[name].connect_unix(socket)
        return {"ioengine": "nbd", "uri": f"nbd+unix:///?socket={socket}", "size": f"{size_mib}M"}

    def create_unattached(self, name, size_mib):
        self.qbd("volume", "create", name, f"{size_mib}M", "--clients", "plain:127.0.0.0/8")
        uri = f"nbd://{self.machines['host1'].address}/{name}"
        return {"ioengine": "nbd", "uri": uri, "size": f"{size_mib}M"}

    def delete(self, name, host="host1"):
        self.connections.pop(name).shutdown()
        self.qbd("detach", name, host=host)
        self.qbd("volume", "delete", name, "--now", "--yes")

    def snapshot(self, name):
        self.qbd("snapshot", "create", f"{name}@bench")

    def import_image(self, image, name):
        self.qbd("volume", "import", image, name)

    def export_image(self, name, image):
        self.qbd("volume", "export", name, image)

    def delete_import(self, name):
        self.qbd("volume", "delete", name, "--now", "--yes")

    def wait_for_holder(self, volume, host):
        """A command may have opened the volume on another host. It then moves to its client."""
        end = time.monotonic() + START_S
        while self.show(volume)["holder"] != f"{host}-frontend":
            if time.monotonic() > end:
                raise SystemExit(f"{host} does not become the holder of {volume}")
            time.sleep(0.5)

    def show(self, volume):
        return json.loads(self.qbd("volume", "show", volume, "--json"))

    def require_local_copies(self, volume, host, expected):
        """All hosts share this machine, but only daemons of one host may use a local socket."""
        log = Path(self.dir, host, "logs", f"{host}-frontend.log").read_text()
        peers = dict(re.findall(r"connected to (\S+) \((.*)\)", log))
        n = sum(peers[disk].startswith("local") for disk in self.show(volume)["disks"])
        if n != expected:
            raise SystemExit(f"{volume} has {n} local copies on {host}, and not {expected}")

    def pid(self, daemon):
        return self.daemons[daemon][0]

    def kill(self, daemon):
        if (pid := self.pid(daemon)) in self.pids:
            self.pids.remove(pid)
            with open(os.pidfd_open(pid)) as end:
                os.kill(pid, signal.SIGKILL)
                select.select([end], [], [])

    def restart(self, daemon, *options, prefix=()):
        """Starts a daemon with further options. Returns its pid when the cluster is healthy."""
        self.kill(daemon)
        argv = self.daemons[daemon][1]
        self.daemons[daemon] = self.spawn(*prefix, *argv, *options).pid, argv
        self.wait_healthy()
        return self.pid(daemon)

    def wait_healthy(self):
        status = self.argv("status")
        end = time.monotonic() + START_S
        while (result := subprocess.run(status, capture_output=True, text=True)).returncode:
            if time.monotonic() > end:
                raise SystemExit(f"the cluster is not healthy: {result.stdout}{result.stderr}")
            time.sleep(0.2)


class QemuNbd(System):
    """One process and one file for each volume. It uses TCP, and makes each write durable."""

    depth_max = 16

    def create(self, name, size_mib):
        image, ready, address = f"{self.dir}/{name}", f"{self.run_dir}/{name}", loopback_address()
        sparse_file(image, size_mib)
        options = "--format=raw --cache=directsync --aio=io_uring --shared=0 --persistent".split()
        process = self.spawn("qemu-nbd", *options, "--bind", address, "--pid-file", ready, image)
        while not os.path.exists(ready):
            if process.poll() is not None:
                raise SystemExit(Path(self.dir, "log").read_text())
            time.sleep(0.02)
        return {"ioengine": "nbd", "uri": f"nbd://{address}", "size": f"{size_mib}M"}

    def delete(self, name):
        os.truncate(f"{self.dir}/{name}", 0)

    def import_image(self, image, name):
        if name not in self.volumes:
            self.volumes[name] = self.create(name, os.path.getsize(image) // MIB)
        call(*CONVERT, "-n", "--target-is-zero", image, self.volumes[name]["uri"])

    def export_image(self, name, image):
        call(*CONVERT, self.volumes[name]["uri"], image)

    def delete_import(self, name):
        """The server stays, and gets an empty file of the same size."""
        path = f"{self.dir}/{name}"
        sparse_file(path, os.path.getsize(path) // MIB)


class Bare(System):
    """One block device without a server. Each write is durable."""

    def __init__(self, stack, parent, device):
        super().__init__(stack, parent)
        self.device, self.used_mib = device, 0

    def create(self, name, size_mib):
        place = dict(filename=self.device, offset=f"{self.used_mib}M", size=f"{size_mib}M")
        self.used_mib += size_mib
        return dict(place, ioengine="io_uring", direct=1, sync="dsync")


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
bluestore debug enforce settings = {kind}
rbd cache = false
"""


class Ceph(System):
    """One monitor and three OSDs with three copies. It uses TCP without encryption.

    Without `hosts`, each OSD has a file of `file_mib`. `address` is that of the monitor.
    """

    def __init__(self, stack, parent, hosts=None, address=None, kind="ssd", file_mib=0):
        super().__init__(stack, parent)
        address = address or loopback_address()
        settings = dict(dir=self.dir, run_dir=self.run_dir, address=address, kind=kind)
        Path(self.dir, "ceph.conf").write_text(CEPH_CONF.format(fsid=uuid.uuid4(), **settings))
        os.environ["CEPH_CONF"] = f"{self.dir}/ceph.conf"  # fio has no option for this file.
        monitor = "ceph-mon", "--id", "a", "--public-addr", f"v2:{address}:3300"
        call(*monitor, "--mkfs")
        self.spawn(*monitor, "--foreground")
        hosts = hosts or [(Loopback(), None)] * 3
        self.client_prefix = hosts[0][0].prefix
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(lambda host: self.add_osd(*host, file_mib), hosts))
        self.wait_for_three_copies()
        call("ceph", "osd", "pool", "create", "rbd", 32, timeout=START_S)

    def add_osd(self, machine, device, file_mib):
        identity = uuid.uuid4()
        number = call("ceph", "osd", "new", identity, timeout=START_S).strip()
        osd, block = [*machine.prefix, "ceph-osd", "--id", number], f"{self.dir}/osd{number}/block"
        os.mkdir(os.path.dirname(block))
        if device:
            os.symlink(device, block)
            osd += ["--osd-memory-target", "1G"]  # Otherwise the caches would hold the volume.
        else:
            sparse_file(block, file_mib)
        call(*osd, "--mkfs", "--osd-uuid", identity, timeout=START_S)
        addresses = "--public-addr", machine.address, "--cluster-addr", machine.address
        self.spawn(*osd, *addresses, "--foreground")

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
        return {"ioengine": "rbd", "pool": "rbd", "rbdname": name, "size": f"{size_mib}M"}

    def delete(self, name):
        call("rbd", "remove", "--no-progress", name, timeout=START_S)

    def snapshot(self, name):
        call("rbd", "snap", "create", f"{name}@bench", timeout=START_S)

    def import_image(self, image, name):
        options = "--no-progress", "--image-feature", "layering"
        call("rbd", "import", *options, image, name, timeout=START_S)

    def export_image(self, name, image):
        call("rbd", "export", "--no-progress", name, image, timeout=START_S)

    delete_import = delete
