# SPDX-License-Identifier: Apache-2.0
"""The servers that tests/bench/compare measures.

Each server starts its processes in one directory, reports its URIs and processes, and stops the
processes that it started.

A server's `flush` attribute says whether a write needs a flush to be durable. qbd needs none.
"""
import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time

VOLUMES = 4


def call(argv, **kw):
    r = subprocess.run(
        argv,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        **kw,
    )
    if r.returncode:
        raise SystemExit(
            f"{' '.join(argv)}: exit status {r.returncode}: {r.stderr.strip()[-2000:]}"
        )
    return r.stdout


def wait_for(path):
    for _ in range(500):
        if os.path.exists(path):
            return
        time.sleep(0.02)
    raise SystemExit(f"{path} does not appear")


def free_ports(n):
    with contextlib.ExitStack() as held:
        return [
            held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            for _ in range(n)
        ]


def stop(processes):
    for p in processes:
        p.terminate()
    for p in processes:
        try:
            p.wait(10)
        except subprocess.TimeoutExpired:  # qemu-nbd misses a SIGTERM that comes while it starts
            p.kill()
            p.wait()


class Server:
    flush = True  # its writes need a flush to be durable
    buffered = False  # its writes and reads go through the page cache
    copies = 1
    stoppable = True  # it bears SIGSTOP of all its processes for some seconds (compare_short.py)
    environment = None  # of the clients, or this process's

    def __init__(self, base, size, volume_size):
        self.size, self.volume_size = size, volume_size
        self.dir = os.path.join(base, self.key)
        os.makedirs(self.dir)
        self.sockets = tempfile.mkdtemp(
            prefix="qbd-bench-"
        )  # a socket's path has room for 107 bytes
        self.processes = []
        try:
            self.uri = self.start()
        except BaseException:  # nobody else knows yet that something runs
            self.end()
            raise

    def start(self):
        """Starts all that it needs; returns the URI of its export."""
        raise NotImplementedError

    def popen(self, argv):
        """Starts a process in its own session.

        A process group with a stopped member gets SIGHUP when the shell that started it exits.
        """
        p = subprocess.Popen(argv, stdin=subprocess.DEVNULL, start_new_session=True)
        self.processes.append(p)
        return p

    def require_alive(self):
        for p in self.processes:
            if p.poll() is not None:
                raise SystemExit(
                    f"{self.name}: {p.args[0]} has ended by itself, with status {p.returncode}"
                )

    def pids(self):
        """{name: pid} of all its processes."""
        return {f"{self.key}-{i}": p.pid for i, p in enumerate(self.processes)}

    def settle(self):
        """Waits until write-back is complete, so that it does not disturb the next server."""
        os.sync()

    def evict(self):
        """Its files leave the page cache."""
        for folder, _, names in os.walk(self.dir):
            for path in filter(os.path.isfile, (os.path.join(folder, n) for n in names)):
                with contextlib.suppress(FileNotFoundError), open(path, "rb") as f:
                    os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def counters(self):
        """{replica: {counter: value}} of its own."""
        return {}

    def written_back(self):
        """Bytes, of each replica that has a log."""
        return [c["write_back_bytes_total"] for c in self.counters().values()]

    def end(self):
        stop(self.processes)
        shutil.rmtree(self.sockets, ignore_errors=True)
        shutil.rmtree(self.dir, ignore_errors=True)


class Qbd(Server):
    key, name = "qbd", "qbd, 3 copies"
    flush, copies = False, 3
    address = None  # None: a unix socket
    options = []  # of qbd local start
    many = None

    def __init__(self, base, size, volume_size, bin_dir, threads=1, first=True):
        """If several instances differ in their threads, the first is the baseline."""
        if not first:
            self.key = f"qbd-{threads}"
        if not first or threads > 1:
            self.name = f"{self.name}, {threads} thread{'s' if threads > 1 else ''}"
        self.threads = str(threads)
        self.bin, self.qbd = bin_dir, os.path.join(bin_dir, "qbd")
        super().__init__(base, size, volume_size)

    def start(self):
        self.cluster = os.path.join(self.dir, "cluster")
        return self.local_start(
            "--size",
            self.size,
            "--threads",
            self.threads,
            "--listen",
            self.address or f"unix:{self.sockets}/first",
            *self.options,
        )

    def local_start(self, *options):
        """Returns the URI."""
        return (
            call([self.qbd, "local", "start", "--dir", self.cluster, *options])
            .strip()
            .splitlines()[-1]
            .split(" ", 1)[1]
        )

    def volumes(self):
        """More volumes on the same replicas, served by one more front end."""
        if self.many:
            return self.many
        conf, sock = os.path.join(self.dir, "many.conf"), os.path.join(self.sockets, "many")
        with open(os.path.join(self.cluster, "cluster.conf")) as f:
            text = f.read().replace("tls = pki", f"tls = {self.cluster}/pki")
        names = [f"many{i}" for i in range(VOLUMES)]
        replicas = text.split("replicas = ", 1)[1].splitlines()[0]
        with open(conf, "w") as f:
            f.write(
                text
                + "".join(
                    f"\n[volume {n}]\ngroup = {100 + i}\nsize = {self.volume_size}\n"
                    f"replicas = {replicas}\n"
                    for i, n in enumerate(names)
                )
            )
        tls = self.prepare("many")
        for n in names:
            call([self.qbd, "volume", "create", "--cluster", conf, n])
        self.popen(
            [
                os.path.join(self.bin, "qbd-nbdserver"),
                "--config",
                conf,
                "--name",
                "many",
                "--listen",
                f"unix:{sock}",
                "--log-level",
                "error",
                "--threads",
                self.threads,
                *tls,
                *[x for n in names for x in ("--volume", n)],
            ]
        )
        wait_for(sock)
        self.many = [self.at(n, sock) for n in names]
        for uri in self.many:  # its session has begun when it serves
            self.serves(uri)
        return self.many

    def prepare(self, name):
        """What one more front end has to be told."""
        return []

    def at(self, volume, sock):
        return f"nbd+unix:///{volume}?socket={sock}"

    @staticmethod
    def serves(uri):
        for _ in range(500):
            if (
                subprocess.run(
                    ["nbdinfo", "--size", uri],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    check=False,
                ).returncode
                == 0
            ):
                return
            time.sleep(0.02)
        raise SystemExit(f"{uri} does not serve")

    def pids(self):
        components = json.loads(
            call([self.qbd, "local", "status", "--dir", self.cluster, "--json"])
        )["components"]
        return {**{c["name"]: c["pid"] for c in components if c["pid"]}, **super().pids()}

    def counters(self):
        got = {}
        for line in call(
            [self.qbd, "metrics", "--cluster", f"{self.cluster}/cluster.conf", "--once"]
        ).splitlines():
            if line.startswith("qbd_replica_") and 'volume="' not in line:
                name, rest = line.split("{", 1)
                labels, value = rest.rsplit("} ", 1)
                replica = next(
                    x.split('"')[1] for x in labels.split(",") if x.startswith("replica=")
                )
                got.setdefault(replica, {})[name.removeprefix("qbd_replica_")] = float(value)
        return got

    def settle(self):
        """Waits until all replicas have finished write-back.

        A replica writes a checkpoint five seconds after the last write.
        """
        for _ in range(300):
            if all(
                c["overlay_bytes"] == 0 and c["checkpoint_running"] == 0
                for c in self.counters().values()
            ):
                return
            time.sleep(0.1)

    def end(self):
        subprocess.run([self.qbd, "local", "stop", "--dir", self.cluster], check=False)
        super().end()


class QbdSpin(Qbd):
    """Every daemon polls before it sleeps."""

    key, name = "qbd-spin", "qbd, --spin-us 300, 3 copies"
    options = ["--spin-us", "300"]


class QbdTcp(Qbd):
    """Uses TCP from the client and to the replicas, as between hosts.

    The front end that serves several volumes still listens on a unix socket.
    """

    key, name = "qbd-tcp", "qbd over TCP, 3 copies"
    address = "127.0.0.1:0"

    def start(self):
        """qbd local first assigns unix sockets, but restarts replicas at the configured address."""
        super().start()
        call([self.qbd, "local", "stop", "--dir", self.cluster])
        conf, ports = os.path.join(self.cluster, "cluster.conf"), free_ports(self.copies)
        with open(conf) as f:
            text, n = re.subn(
                r"(?m)^address = unix:.*/replica-\d+\.sock$",
                lambda _: f"address = 127.0.0.1:{ports.pop()}",
                f.read(),
            )
        if n != self.copies:
            raise SystemExit(f"{conf}: the replicas' addresses are not as expected")
        with open(conf, "w") as f:
            f.write(text)
        return self.local_start()


class QbdTls(QbdTcp):
    """The same with TLS everywhere: towards the client, between the front end and each replica."""

    key, name = "qbd-tls", "qbd over TLS, 3 copies"
    options = ["--tls"]

    def __init__(self, base, size, volume_size, bin_dir):
        super().__init__(base, size, volume_size, bin_dir)
        self.environment = {**os.environ, "LD_PRELOAD": os.path.join(bin_dir, "libfio_tls.so")}

    def prepare(self, name):
        call([self.qbd, "pki", "issue", "--pki", f"{self.cluster}/pki", "frontend", name])
        return ["--tls", "required"]

    def at(self, volume, sock):
        return f"nbds+unix:///{volume}?socket={sock}&tls-certificates={self.cluster}/pki/client"


class ThroughQemu(Server):
    """Each of its files or images is served by a qemu-nbd of its own."""

    options = []  # of qemu-nbd
    many = None

    def start(self):
        self.begin()
        return self.serve("raw", self.size)

    def begin(self):
        """Starts what has the files or images."""

    def image(self, name):
        """As qemu names it."""
        return os.path.join(self.dir, name)

    def make(self, name, size):
        call(["qemu-img", "create", "-q", "-f", "raw", self.image(name), size])

    def serve(self, name, size):
        sock = os.path.join(self.sockets, name)
        self.make(name, size)
        self.popen(
            [
                "qemu-nbd",
                "-f",
                "raw",
                "--cache=none",
                *self.options,
                "-e",
                "32",
                "-t",
                "-k",
                sock,
                "-x",
                "v",
                self.image(name),
            ]
        )
        wait_for(sock)
        return f"nbd+unix:///v?socket={sock}"

    def volumes(self):
        if not self.many:
            self.many = [self.serve(f"many{i}", self.volume_size) for i in range(VOLUMES)]
        return self.many


class QemuNbd(ThroughQemu):
    key, name = "qemu-nbd", "qemu-nbd, 1 copy"
    options = ["--aio=io_uring"]


class Nbdkit(Server):
    key, name = "nbdkit", "nbdkit file, 1 copy"
    buffered = True

    def start(self):
        self.sock = os.path.join(self.sockets, "s")
        uri = self.make("raw", self.size)
        self.popen(["nbdkit", "-f", "-U", self.sock, "file", f"dir={self.dir}"])
        wait_for(self.sock)
        return uri

    def make(self, name, size):
        call(["qemu-img", "create", "-q", "-f", "raw", os.path.join(self.dir, name), size])
        return f"nbd+unix:///{name}?socket={self.sock}"

    def volumes(self):
        return [
            self.make(f"many{i}", self.volume_size)
            if not os.path.exists(os.path.join(self.dir, f"many{i}"))
            else f"nbd+unix:///many{i}?socket={self.sock}"
            for i in range(VOLUMES)
        ]
