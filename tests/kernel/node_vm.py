# SPDX-License-Identifier: Apache-2.0
"""A virtual machine with the kernel's nbd driver, which is a client host of a qbd cluster.

The test runs on this host, and sends shell commands to the guest. The guest sees 127.0.0.1 of this
host as 10.0.2.2, and all other loopback addresses unchanged. It therefore reaches the daemons of a
hosts.Host at the addresses in the cluster's address book.

To debug, connect to the shell port that boot() prints: socat - TCP:127.0.0.1:PORT
"""
import os
import re
import shutil
import socket
import subprocess
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.append(os.path.join(HERE, "../lib/cluster"))

from qbdtest import BIN, QBD, SCALE, Failure, require, run, say, wait_until  # noqa: E402
from vm import VM, Kernel, free_port, initramfs, skip_without  # noqa: E402

HOST_PROGRAMS = [QBD, os.path.join(BIN, "qbd-nbdserver")]
FILE_SYSTEM_PROGRAMS = ["mkfs.ext4", "e2fsck", "mkfs.xfs"]
# The node plugin and the programs that it runs.
DRIVER_PROGRAMS = [QBD, os.path.join(BIN, "qbd-csi"), *FILE_SYSTEM_PROGRAMS]
# Shell commands that print the process IDs of the device service, and of its closers.
SERVICE, CLOSERS = (
    f"for p in $(pidof qbd); do grep -qx {name} /proc/$p/comm && "
    "grep -q devices /proc/$p/cmdline && echo $p; done 2>/dev/null"
    for name in ("qbd", "qbd-closer")
)
# The processes restart each other, so they must all be killed at once.
KILL_SERVICE = f'while pids=$({SERVICE}); [ -n "$pids" ]; do kill -9 $pids; usleep 100000; done'
FORWARDS = 4  # the number of sockets that forward() can serve
END_OF_OUTPUT = b"\nthe exit status of the test's command is "


def write(root, path, text, mode=0o644):
    to = f"{root}/{path}"
    os.makedirs(os.path.dirname(to), exist_ok=True)
    with open(to, "w") as f:
        f.write(text)
    os.chmod(to, mode)


def copy(root, source, path):
    to = f"{root}/{path}"
    if not os.path.exists(to):
        os.makedirs(os.path.dirname(to), exist_ok=True)
        shutil.copy(source, to)
    return to


def install_libraries(root, program):
    for library in re.findall(r"(/\S+) \(0x", run(["ldd", program], check=False).stdout):
        copy(root, library, library)


def install(root, programs):
    """Copies programs of this host to /usr/bin or /usr/sbin of `root`, with their libraries."""
    for program in programs:
        source = shutil.which(program)
        folder = "usr/sbin" if os.path.dirname(source).endswith("sbin") else "usr/bin"
        to = copy(root, source, f"{folder}/{os.path.basename(program)}")
        if source.startswith(BIN) or os.path.basename(source).startswith("qbd"):
            run(["strip", to])
        install_libraries(root, source)
    if "mkfs.ext4" in programs:
        copy(root, "/etc/mke2fs.conf", "etc/mke2fs.conf")


def install_busybox(root):
    """Its shell prefers its own commands, such as dd or mount, to programs of the same name."""
    copy(root, shutil.which("busybox"), "bin/busybox")
    for name in set(run(["busybox", "--list"]).stdout.split()) - {"busybox"}:
        os.symlink("busybox", f"{root}/bin/{name}")


class NodeVm(VM):
    """`storage` is a hosts.Host with a running manager. `modules` are loaded in addition to nbd.

    The guest has busybox, socat, HOST_PROGRAMS and `programs`, and joins the cluster when it boots.
    The guest's disk is made from the directory `root` at the first boot. Until then, a test may add
    files there. When the test fails, the guest's /var/log/*.log and its kernel log are printed.
    """

    name = "node1"
    # With random addresses, the emulator would translate a program again at each start.
    append = ("init_on_alloc=0", "norandmaps")
    boot_limit_s = 180

    def __init__(self, t, storage, programs=(), modules=(), memory="2G"):
        programs = ["socat", *HOST_PROGRAMS, *programs]
        skip_without(*programs)
        kernel = Kernel()
        super().__init__(t, kernel, t.path("initrd"), memory)
        self.storage = storage
        self.root, self.disk, self.forwarded = t.path("guest"), t.path("guest.img"), []
        self.shell_port, *self.ports = (free_port() for _ in range(1 + FORWARDS))
        self.netdev = "user" + "".join(
            f",hostfwd=tcp:127.0.0.1:{port}-:{port}" for port in (self.shell_port, *self.ports)
        )
        # A second emulated processor would only spin while the first one waits for the host.
        self.devices = [
            "-smp",
            "1",
            "-drive",
            f"file={self.disk},if=virtio,format=raw,cache=unsafe",
        ]
        variables = {"NAME": self.name, "SHELL_PORT": self.shell_port}
        modules = ["virtio_blk", *modules]
        initramfs(self.initrd, kernel, f"{HERE}/node_vm.sh", [], variables, modules=modules)
        for directory in "dev proc sys run tmp mnt etc var/log".split():
            os.makedirs(f"{self.root}/{directory}")
        os.symlink("/proc/mounts", f"{self.root}/etc/mtab")
        install_busybox(self.root)
        install(self.root, programs)
        t.on_failure.append(self.show_logs)

    def boot(self, joins=True):
        """Cuts the power first, if the guest is running."""
        self.end()
        if not os.path.exists(self.disk):
            run(["mkfs.ext4", "-q", "-d", self.root, self.disk, "2G"])
            shutil.rmtree(self.root)
        self._boot()
        require(self.request(60 * SCALE) == "done", f"the guest does not start: {self.log()}")
        say(f"the guest's shell listens on 127.0.0.1:{self.shell_port}")
        for path, port in zip(self.forwarded, self.ports):
            self._relay(path, port)
        if joins:
            self.join(self.name)

    def join(self, name, options=""):
        token = self.storage.token("--role", "client")
        self.sh(f"qbd cluster join --no-systemd --name {name} {token} {options}", timeout=480)

    def holds(self, command):
        return self.sh(command, check=False).returncode == 0

    def expect(self, command):
        wait_until(command, lambda: self.holds(command), 120, 1)

    def require_failure(self, command, words):
        r = self.sh(command, check=False)
        require(r.returncode and words in r.stdout, f"expected '{words}': {r}")

    def spawn(self, name, script):
        """Runs a script in the background. finish() waits for it, and returns its output."""
        status = f"/run/{name}.status"
        self.sh(f"rm -f {status}; (({script}); echo $? >{status}) >/var/log/{name}.log 2>&1 &")

    def finish(self, name, status=0):
        wait_until(f"{name} ends", lambda: self.holds(f"test -s /run/{name}.status"), 300, 1)
        return self.sh(f"cat /var/log/{name}.log; grep -qx {status} /run/{name}.status").stdout

    def signal_frontend(self, signal):
        self.sh(f"kill -{signal} $(cut -d' ' -f1 /var/lib/qbd/run/*-frontend.pid)")

    def kill_frontend(self):
        self.signal_frontend("KILL")
        self.expect("! pidof qbd-nbdserver")

    def wait_for_requests(self, more):
        """Waits until /dev/nbd0 has completed `more` further requests."""
        count = "awk '{ print $1 + $5 }' /sys/block/nbd0/stat"
        self.expect(f"test $({count}) -ge {int(self.sh(count).stdout) + more}")

    def sh(self, script, check=True, timeout=120):
        """Returns the `returncode`, and in `stdout` both the output and the errors.

        Several threads may call it at once. A background job must redirect its output.
        """
        end = END_OF_OUTPUT.decode()
        received = b""
        try:
            with socket.create_connection(("127.0.0.1", self.shell_port), timeout * SCALE) as s:
                s.sendall(f'(\n{script}\n) </dev/null 2>&1; echo "{end}$?"; exit\n'.encode())
                while END_OF_OUTPUT not in received or not received.endswith(b"\n"):
                    more = s.recv(65536)
                    require(more, f"the guest's shell has ended in: {script}\n{received[-1500:]}")
                    received += more
        except OSError as e:
            raise Failure(f"{e} in the guest: {script}\n{received[-1500:]}") from e
        output, _, status = received.decode(errors="replace").rpartition(end)
        require(
            not check or int(status) == 0,
            f"in the guest: {script}: exit status {int(status)}: {output[-1500:]}",
        )
        return subprocess.CompletedProcess(script, int(status), output)

    def put(self, source, path):
        """Copies a file into the running guest. It may replace a running program."""
        with socket.create_server(("127.0.0.1", 0)) as server, open(source, "rb") as f:
            server.settimeout(60 * SCALE)
            port = server.getsockname()[1]
            self.sh(f"rm -f /run/put; (socat -u TCP:10.0.2.2:{port} - >{path}.new; : >/run/put) &")
            with server.accept()[0] as s:
                s.sendfile(f)
        wait_until("the copy ends", lambda: not self.sh("test -e /run/put", False).returncode)
        self.sh(f"chmod 755 {path}.new && mv {path}.new {path}")

    def forward(self, path):
        """Returns an address on this host that leads to a unix socket of the guest."""
        if path not in self.forwarded:
            self._relay(path, self.ports[len(self.forwarded)])
            self.forwarded.append(path)
        return f"127.0.0.1:{self.ports[self.forwarded.index(path)]}"

    def _relay(self, path, port):
        self.sh(
            f"socat TCP-LISTEN:{port},fork,nodelay UNIX-CONNECT:{path} >/dev/null 2>&1 &\n"
            f"until grep -q ':{port:04X} 00000000:0000 0A' /proc/net/tcp; do usleep 100000; done"
        )

    def show_logs(self, more=""):
        try:
            script = "dmesg | grep -v 'stuck request' >/var/log/kernel.log\n"
            script += f"tail -v -n 40 /var/log/*.log /var/lib/qbd/logs/* {more}"
            print(self.sh(script, check=False, timeout=30).stdout, flush=True)
        except Failure as e:
            print(f"{e}\n{self.log()[-2000:]}\n{self.console()[-2000:]}", flush=True)
