# SPDX-License-Identifier: Apache-2.0
"""Test helpers: a local cluster of real daemons, a write load, and waits with a time limit.

Every test works in its own directory and always stops, by pid, the processes that it started.

Environment:

  QBD_BIN     the directory of qbd and its daemons (default: the release build)
  QBD_KEEP=1  keeps the directory of a failed test
  QBD_ROUNDS  the number of rounds in tests that repeat a step
  QBD_SCALE   multiplies time limits, for sanitizer builds
  QBD_SEED    the seed for random choices
"""
import contextlib
import glob
import http.client
import json
import mmap
import os
import random
import re
import shutil
import signal
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import time
import traceback

import nbd

BIN = os.environ.get("QBD_BIN") or os.path.join(
    os.path.dirname(os.path.abspath(__file__)), "../../../build/release/bin"
)
QBD = os.path.join(BIN, "qbd")
SCALE = float(os.environ.get("QBD_SCALE", "1"))
SEED = int(os.environ.get("QBD_SEED", "0")) or int.from_bytes(os.urandom(4), "little")
MIB = 1 << 20
BLOCK = 4096
REPLICAS = ("replica-1", "replica-2", "replica-3")  # of a cluster that is started as it comes
SKIPPED = 77
os.environ["QBD_ALLOW_VOLATILE"] = "1"  # The test's directory may be on tmpfs or overlayfs.
WAIT_SCALE = 4 * SCALE  # Multiplies the limits of waits. Only a test that fails reaches them.
LONGEST_PAUSE_S = 0.4
# qbd says this about a daemon that has not replied within 1.5 s.
TIMED_OUT = re.compile("(it|connection but) does not (answer|complete the TLS)")


class Failure(Exception):
    pass


def require(condition, text):
    if not condition:
        raise Failure(text)


def say(text):
    print(f"[{time.monotonic() - STARTED:7.2f}] {text}", flush=True)


STARTED = time.monotonic()


def wait_until(what, condition, timeout=30.0, pause=0.02):
    """Waits for an event; returns what the condition returned.

    `timeout` is a generous limit for an idle machine. The pause grows during a long wait, because
    many conditions start a program. With pause=0, the condition itself must block.
    """
    began, limit = time.monotonic(), timeout * WAIT_SCALE
    while True:
        got = condition()
        if got:
            return got
        waited = time.monotonic() - began
        require(waited < limit, f"waited {limit:.0f} s in vain: {what}")
        time.sleep(pause and max(pause, min(waited / 4, LONGEST_PAUSE_S)))


def exchange(connect, method, path, body, headers, expected=None):
    """Sends a request to the API. Returns the response and its text.

    A stall of the disks leaves the cluster without a leader for a moment. A request that is refused
    for this reason has changed nothing, so it is repeated, unless `expected` is its status.
    """

    def send():
        with contextlib.closing(connect()) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            text = response.read().decode()

        is_leaderless = response.status == 503 and '"no_leader"' in text
        require(not is_leaderless or response.status == expected, f"{method} {path}: {text}")
        return response, text

    return eventually(send)


def eventually(check, timeout=30.0):
    """Repeats a check of a state that may need time. Returns its result, or its last failure."""
    until = time.monotonic() + timeout * WAIT_SCALE
    while True:
        try:
            return check()
        except Failure as e:
            if time.monotonic() > until:
                raise
            say(f"not yet: {str(e)[:200]}")
        time.sleep(LONGEST_PAUSE_S)


def debian_mirror():
    """Returns the Debian mirror that this machine's apt uses. Without one, the test is skipped."""
    uris = run(["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]).stdout
    if not uris:
        print("SKIP: apt knows no Debian mirror; run apt-get update")
        sys.exit(SKIPPED)
    return uris.split()[0]


def run(argv, timeout=120.0, check=True, **kw):
    r = subprocess.run(
        argv,
        stdin=None if "input" in kw else subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        timeout=timeout * SCALE,
        **kw,
    )
    # Whether a command announces that it waits for a manager depends on the machine's speed.
    r.stderr = re.sub(r"(?m)^qbd.*: waiting up to \d+ s for a leading manager.*\n", "", r.stderr)
    require(
        not check or r.returncode == 0,
        f"{' '.join(map(str, argv))}: exit status {r.returncode}: {r.stderr.strip()[-1500:]}",
    )
    return r


def reactor_threads(pid):
    """Counts the main thread and those named qbd-N, but no helper threads."""
    names = run(["sh", "-c", f"cat /proc/{pid}/task/*/comm"], check=False).stdout.split()
    return 1 + sum(name.removeprefix("qbd-").isdigit() for name in names)


def cpu_usage(pid):
    """Returns the main thread's CPU seconds, its sleeps, and its other context switches."""
    with open(f"/proc/{pid}/schedstat") as f:
        cpu_s = int(f.read().split()[0]) / 1e9
    with open(f"/proc/{pid}/status") as f:
        status = dict(line.split(":", 1) for line in f)
    return cpu_s, int(status["voluntary_ctxt_switches"]), int(status["nonvoluntary_ctxt_switches"])


def is_asleep(name, pid):
    """Observes a daemon for a second.

    On a busy machine, a polling daemon gets little CPU time. The context switches reveal it there,
    because it yields the processor instead of sleeping.
    """
    before = cpu_usage(pid)
    time.sleep(1)
    cpu_s, sleeps, others = (now - was for now, was in zip(cpu_usage(pid), before))
    say(f"{name}: {cpu_s * 1000:.1f} ms of CPU time, {sleeps} sleeps, {others} other switches")
    return cpu_s < 0.05 and others < sleeps < 200


def fio(uri, name, *args):
    """Returns the command line of fio.

    Without --thread, the job would run in its own session and survive when fio is killed.
    """
    return ["fio", f"--name={name}", "--thread", "--ioengine=nbd", f"--uri={uri}", *args]


def connect_tcp(address):
    s = socket.create_connection(tuple(address.rsplit(":", 1)), 60 * SCALE)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return s


def connect_tls(root, address):
    """Connects to a daemon with the credentials of the host or local cluster in `root`."""
    context = ssl.create_default_context(cafile=f"{root}/tls/ca-cert.pem")
    context.check_hostname = False
    context.load_cert_chain(f"{root}/tls/client-cert.pem", f"{root}/tls/client-key.pem")
    return context.wrap_socket(connect_tcp(address))


class Installation:
    """Daemons whose files are in `dir`. `tool(*arguments)` runs a command of qbd on them."""

    def json(self, *command):
        return json.loads(self.tool(*command, "--json").stdout)

    def wait_healthy(self, timeout=90):
        def is_healthy():
            return self.tool("status", "--check", check=False, timeout=timeout).returncode == 0

        wait_until("the cluster is healthy", is_healthy, timeout, 0.2)

    def log(self, name):
        with open(os.path.join(self.dir, "logs", name + ".log"), errors="replace") as f:
            return f.read()

    def check_logs(self):
        """Daemons that said something that they never should."""
        logs = os.path.join(self.dir, "logs")
        for name in sorted(os.listdir(logs)) if os.path.isdir(logs) else []:
            with open(os.path.join(logs, name), errors="replace") as f:
                for line in f:
                    bad = next(
                        (
                            w
                            for w in (
                                "Assertion",
                                "assertion failed",
                                "AddressSanitizer",
                                "runtime error:",
                                "LeakSanitizer",
                                "ThreadSanitizer",
                            )
                            if w in line
                        ),
                        None,
                    )
                    if bad:
                        raise Failure(f"{name}: {line}{f.read(4000)}")


class Cluster(Installation):
    """A cluster of `qbd local`."""

    def __init__(self, base, name="cluster"):
        self.dir = os.path.join(base, name)
        self.uri = None
        self.clients = []

    def qbd(self, command, *args, check=True, timeout=120.0):
        return run(
            [QBD, "local", command, "--dir", self.dir, *map(str, args)],
            check=check,
            timeout=timeout,
        )

    def tool(self, command, *args, check=True, timeout=120.0):
        """Any other command of qbd, on this cluster.

        A report for which a daemon was too late is taken again only on an overloaded machine.
        Elsewhere that would hide a daemon that has become slow.
        """
        argv = [QBD, command, *map(str, args), "--dir", self.dir]
        is_report = command in ("status", "metrics") or args[:1] in (("list",), ("show",))
        for _ in range(3):
            r = run(argv, check=check, timeout=timeout)
            was_late = is_report and TIMED_OUT.search(r.stdout) and not self.has_paused_daemon()
            if not was_late or os.getloadavg()[0] <= len(os.sched_getaffinity(0)):
                break
            say(f"a daemon was too late for qbd {command}")
        return r

    def has_paused_daemon(self):
        for path in glob.glob("run/*.pid", root_dir=self.dir):
            with contextlib.suppress(OSError), open(os.path.join(self.dir, path)) as pid_file:
                with open(f"/proc/{pid_file.read().split()[0]}/stat") as f:
                    if f.read().rsplit(")", 1)[1].split()[0] == "T":
                        return True
        return False

    def leader(self):
        def ask():
            status = self.tool("status", "--json", check=False).stdout
            return json.loads(status or "{}").get("leader")

        return wait_until("a manager leads", ask, 60, 0.1)

    def call(self, method, path, body=None):
        """Sends a request to the leader's API. Returns the status and the text of the reply."""

        def connect():
            connection = http.client.HTTPConnection("qbd")
            connection.sock = connect_tls(self.dir, self.node(self.leader())["client_address"])
            return connection

        body = None if body is None else json.dumps(body)
        response, text = exchange(connect, method, path, body, {"Content-Type": "application/json"})
        return response.status, text

    def create(self, volume, size="64M", *args):
        """Creates a volume and returns its URI."""
        self.tool("volume", "create", volume, size, *args)
        return self.uri_of(volume)

    def uri_of(self, volume):
        return self.qbd("uri", "--volume", volume).stdout.strip()

    def set(self, key, value):
        self.tool("cluster", "set", key, value)

    def hold(self, uri=None):
        """Connects an idle client, which keeps the volume open until its shutdown()."""
        client = nbd.NBD()
        client.set_uri_allow_local_file(True)
        client.connect_uri(uri or self.uri)
        self.clients.append(client)
        return client

    def await_given_up(self, *disks):
        """Waits until these disks are kept for writes that a recovery has lost. Returns the id."""

        def find():
            listed = self.tool("orphan", "list", "--json", check=False).stdout or "[]"
            kept = [o for o in json.loads(listed) if o.get("has_writes")]
            return next((o["id"] for o in kept if sorted(o["disks"]) == sorted(disks)), None)

        return wait_until(f"the writes of {disks} are reported", find, 90, 0.3)

    def discard_given_up(self, *disks):
        self.tool("orphan", "delete", self.await_given_up(*disks), "--yes")

    def follow(self, advice):
        """Runs the commands that a message quotes, and returns the output of the last one.

        A local cluster gets its new disks from `qbd local`, so the caller adds those.
        """
        commands = [c for c in advice.split("`")[1::2] if not c.startswith("qbd disk add DRIVE")]
        require(commands, f"there is no command in: {advice}")
        for command in commands:
            say(command)

            def attempt(command=command):
                r = run(
                    ["sh", "-c", command],
                    env={**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}"},
                    check=False,
                )
                require(
                    r.returncode == 0 or "lease" in r.stderr, f"{command}: {r.stdout} {r.stderr}"
                )
                return r.returncode == 0 and [r.stdout]

            output = wait_until("the old lease ends", attempt, 60.0, 0.3)[0]
        return output

    def advice(self, code):
        return next(
            p["advice"]
            for p in json.loads(self.tool("status", "--json").stdout)["problems"]
            if p["code"] == code
        )

    def start(self, *args, timeout=90.0):
        r = self.qbd("start", *args, timeout=timeout)
        last = r.stdout.strip().splitlines()[-1]
        require(last.startswith("ready nbd"), f"start ends with: {last}")
        self.uri = last.split(" ", 1)[1]
        return self.uri

    def small(self, *args):
        """A cluster with small disks.

        A format writes the whole log, and each start reads it, so larger logs make a test slow.
        These hold about 32 MiB. A replica that misses more than that needs a resync.
        """
        return self.start("--size", "256M", "--wal-size", "64M", "--extent-size", "64M", *args)

    def pid(self, name):
        r = self.qbd("pid", name, check=False)
        return int(r.stdout) if r.returncode == 0 else None

    def names(self):
        return [c["name"] for c in self.local_status()["components"]]

    def local_status(self):
        return json.loads(self.qbd("status", "--json").stdout)

    def component(self, name):
        """Describes a daemon. One that runs is asked until it has sent its status."""

        def ask():
            found = next(c for c in self.local_status()["components"] if c["name"] == name)
            return (found["state"] != "running" or found.get("status")) and found

        return wait_until(f"{name} answers", ask)

    def read(self, *path):
        """Returns the contents of a JSON file in the cluster's directory."""
        with open(os.path.join(self.dir, *path)) as f:
            return json.load(f)

    def node(self, name):
        return self.read("nodes", name, "node.json")["node"]

    def copy_root(self, root, change=lambda nodes: nodes):
        """Writes a root directory for commands. `change` edits the nodes of its address book."""
        shutil.copytree(f"{self.dir}/tls", f"{root}/tls", dirs_exist_ok=True)
        host, book = self.read("host.json"), self.read("nodes", "manager-1", "book.json")
        del host["directory"]
        for name, value in ("host", host), ("book", book | {"nodes": change(book["nodes"])}):
            with open(f"{root}/{name}.json", "w") as f:
                json.dump(value, f)
        return root

    def state_dir(self, name):
        return os.path.join(self.dir, "nodes", name)

    def status(self, volume=None):
        """Describes a volume, by default the first one. This needs no manager."""
        return self.json("volume", "show", volume or self.read("local.json")["volume"])

    def replica(self, name, volume=None):
        return next(m for m in self.status(volume)["members"] if m["disk"] == name)

    def kill(self, name):
        say(f"kill -9 {name}")
        self.qbd("kill", name)

    def take(self, name):
        """Ends it. Returns its command line: the test starts it in another way."""
        with open(f"/proc/{self.pid(name)}/cmdline") as f:
            argv = f.read().rstrip("\0").split("\0")
        self.kill(name)
        return argv

    def restart(self, name):
        say(f"restart {name}")
        self.qbd("restart", name)

    def wait_up_to_date(self, n=3, timeout=60.0):
        wait_until(
            f"{n} replicas up to date", lambda: self.status()["up_to_date"] >= n, timeout, 0.1
        )

    def wait_written_back(self, names=REPLICAS, running=REPLICAS):
        """Waits until these replicas have applied the first volume's log, and written it back.

        The overlay is also empty between a checkpoint and the next entry, so this compares slots.
        The log ends at the last slot of the replicas in `running`.
        """

        def is_written_back():
            found = {c["name"]: c.get("status") for c in self.local_status()["components"]}
            if not all(found[name] for name in running):
                return False
            last = max(found[name]["groups"][0]["last"] for name in running)
            return all(
                s["groups"][0]["applied"] == last
                and not (s["store"]["overlay_bytes"] or s["store"]["checkpointing"])
                for s in map(found.get, names)
            )

        wait_until(f"the writes are in the extents of {names}", is_written_back, 120, 0.2)

    def require_clean_scrub(self, volume):
        """The exit status is not enough, because it is 0 after a successful repair."""
        text = self.tool("scrub", "--now", "--volume", volume, timeout=300).stdout
        rows = [line.split() for line in text.splitlines()[1:]]
        clean = [["0"] * 4] * max(3, len(self.status(volume)["disks"]))
        require([row[-4:] for row in rows] == clean, f"the scrub reports:\n{text}")

    def end(self):
        """Stops the daemons that the pid files name.

        No daemon can still be forking, because run() waits for the start to finish.
        """
        if os.path.exists(os.path.join(self.dir, "local.json")):
            self.qbd("kill", "all", check=False)
            self.qbd(
                "stop"
            )  # fails when something runs still; takes the socket directory's link away


class FrontEnd:
    """Creates more volumes, and a further front end with two threads that the test controls."""

    def __init__(self, t, c, volumes):
        self.t, self.volumes = t, volumes
        for volume in volumes:
            c.tool("volume", "create", volume, "64M")
        self.name = c.qbd("add", "nbdserver").stdout.strip()
        self.sock = c.node(self.name)["client_address"].removeprefix("unix:")
        self.argv = [*c.take(self.name), "--threads", "2"]
        self.process = None

    def start(self):
        with open(self.t.path("many.log"), "a") as log:
            self.process = self.t.popen(self.argv, stderr=log)
        for n in self.volumes:
            wait_until(
                f"{n} is served",
                lambda: run(["nbdinfo", "--size", self.uri(n)], check=False).returncode == 0,
            )

    def uri(self, volume):
        return f"nbd+unix:///{volume}?socket={self.sock}"

    def threads(self):
        return reactor_threads(self.process.pid)

    def end(self, how):
        self.process.send_signal(how)
        return self.process.wait(60 * WAIT_SCALE)

    def check_log(self):
        with open(self.t.path("many.log"), errors="replace") as f:
            for line in f:
                require(
                    not any(w in line for w in ("Assertion", "Sanitizer", "runtime error:")),
                    line.strip(),
                )


class Load:
    """A verifying `qbd bench` in the background.

    It continues an existing journal. Without a journal, the range must be all zeroes.

    args are pairs of option and value for `qbd bench`, and override the defaults here. Note that
    --depth is per connection. With drain=False, finish() does not wait for requests in flight.
    """

    def __init__(self, test, uri, model, *args, seconds=600, drain=True, timeline=False):
        self.model, self.drain = model, drain
        self.out = open(os.path.join(test.dir, f"load-{len(test.loads)}.out"), "w+")
        options = {
            "--workload": "unaligned",
            "--connections": 2,
            "--size": 16 * MIB,
            "--seed": 1,
            "--runtime": seconds,
            "--reconnect": int(60 * WAIT_SCALE),
        }
        options.update(zip(args[::2], args[1::2], strict=True))
        if options["--workload"] == "unaligned":
            options.setdefault("--read-percent", 15)
            options.setdefault("--block-size", "16K")
        self.in_flight = int(options["--connections"]) * int(options.get("--depth", 32))
        argv = [
            QBD,
            "bench",
            uri,
            "--overwrite",
            "--verify",
            "--journal",
            model,
            "--resume" if os.path.exists(model) else "--zeroed",
            "--json",
            "--quiet",
            *(["--timeline"] if timeline else []),
            *(f"{k}={v}" for k, v in options.items()),
        ]
        self.process = subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=self.out, stderr=subprocess.STDOUT
        )
        test.loads.append(self)

    def _counter(self, at):
        try:
            with open(self.model, "rb") as f:
                f.seek(at)
                b = f.read(8)
                return struct.unpack("<Q", b)[0] if len(b) == 8 else 0
        except FileNotFoundError:
            return 0

    def acked(self):
        return self._counter(72)

    def connects(self):
        return self._counter(48)

    def alive(self):
        if self.process.poll() is not None:
            raise Failure(f"the load ended with {self.process.returncode}: {self.output()[-3000:]}")
        return True

    def output(self):
        self.out.flush()
        self.out.seek(0)
        return self.out.read()

    def wait_progress(self, more, timeout=40.0):
        """Until `more` further writes were acknowledged."""
        target = self.acked() + more
        wait_until(
            f"{more} more acknowledged writes",
            lambda: self.alive() and self.acked() >= target,
            timeout,
            0.005,
        )

    def require_stall(self, client, offset, seconds):
        """Requires that no new write is acknowledged. Returns a function that awaits one of them.

        Earlier writes may still be acknowledged, at any later time. The load therefore only has a
        bound, and `client` sends one new write to the unused `offset`.
        """
        most = self.acked() + self.in_flight
        cookie = client.aio_pwrite(nbd.Buffer.from_bytearray(bytearray(BLOCK)), offset)

        def is_answered():
            if client.aio_in_flight():
                client.poll(100)
            return client.aio_command_completed(cookie)  # It raises the write's error.

        until = time.monotonic() + seconds
        while time.monotonic() < until:
            require(not is_answered(), "a write was acknowledged without a majority")
        require(self.alive() and self.acked() <= most, "the load goes on without a majority")
        return lambda: wait_until("the write that waited is answered", is_answered, 60, 0)

    def finish(self, timeout=60.0):
        """Ends it as its time would; returns its report."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            if not self.drain:
                self.process.send_signal(signal.SIGINT)  # the second signal ends it at once
        try:
            self.process.wait(timeout * WAIT_SCALE)
        except subprocess.TimeoutExpired:
            raise Failure("the load does not end") from None
        text = self.output()
        require(
            self.process.returncode == 0,
            f"the load ended with {self.process.returncode}: {text[-3000:]}",
        )
        report = json.loads(text[text.index("{") :])
        sides = {
            side: report.get(side, {"ops": 0, "latency_us": {"max": 0}})
            for side in ("read", "write")
        }
        return report | {
            "reads": sides["read"]["ops"],
            "writes": sides["write"]["ops"],
            "longest_ms": max(side["latency_us"]["max"] for side in sides.values()) / 1000,
        }

    def kill(self):
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()


def verify(uri, model, timeout=120.0):
    r = run(
        [QBD, "bench", uri, "--check", "--journal", model, "--reconnect=60", "--json"],
        check=False,
        timeout=timeout,
    )
    require(r.returncode == 0, f"verification failed ({r.returncode}): {r.stderr.strip()[-3000:]}")
    report = json.loads(r.stdout)
    say(
        f"verified {report['blocks_read'] * BLOCK // MIB} MiB after "
        f"{report['acknowledged_writes']} acknowledged writes"
    )
    return report


def extents(c, name):
    folder = os.path.join(c.dir, "data", name, "extents")
    return [os.path.join(folder, f) for f in sorted(os.listdir(folder))]


def find(c, name, want):
    """Where it is in the extents of a replica's disk, or None."""
    for path in extents(c, name):
        with open(path, "rb") as f, mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ) as m:
            at = m.find(want)
            if at >= 0:
                return path, at
    return None


def rot(c, name, data, block):
    """Flips a bit of the block of the data, on one replica's disk."""
    path, at = find(c, name, data[block * BLOCK : (block + 1) * BLOCK])
    with open(path, "r+b") as f:
        f.seek(at + 77)
        old = f.read(1)
        f.seek(at + 77)
        f.write(bytes([old[0] ^ 4]))
        f.flush()
        os.fsync(f.fileno())


def socket_path(uri):
    return uri.split("socket=", 1)[1]


def nbd_go(path, export, timeout=10.0):
    """A bare handshake: (True, "") when GO succeeds, else (False, the server's own words)."""

    def take(s, n):
        b = b""
        while len(b) < n:
            more = s.recv(n - len(b))
            if not more:
                raise ConnectionError("closed")
            b += more
        return b

    with socket.socket(socket.AF_UNIX) as s:
        s.settimeout(timeout * SCALE)
        try:
            s.connect(path)
            magic, opt, _flags = struct.unpack(">QQH", take(s, 18))
            require(
                magic == 0x4E42444D41474943 and opt == 0x49484156454F5054,
                "no NBD server's greeting",
            )
            name = export.encode()
            s.sendall(
                struct.pack(">IQII", 3, opt, 7, 4 + len(name) + 2)
                + struct.pack(">I", len(name))
                + name
                + b"\0\0"
            )
            while True:
                _m, _o, kind, length = struct.unpack(">QIII", take(s, 20))
                text = take(s, length)
                if kind == 1:
                    return True, ""
                if kind & 0x80000000:
                    return False, text.decode(errors="replace")
        except (OSError, ConnectionError) as e:
            return False, str(e)


class Test:
    def __init__(self, name):
        self.name = name
        self.random = random.Random(SEED)
        self.clusters, self.loads, self.processes, self.mounts = [], [], [], []
        self.on_failure = []  # functions that print further logs
        # This path also tests long paths: a unix socket address has room for only 107 bytes.
        self.dir = tempfile.mkdtemp(
            prefix=f"qbd-{name}-", dir=os.environ.get("QBD_TEST_DIR", os.getcwd())
        )

    def cluster(self, name="cluster"):
        c = Cluster(self.dir, name)
        self.clusters.append(c)
        return c

    def load(self, uri, *args, model="model", **kw):
        return Load(self, uri, self.path(model), *args, **kw)

    def path(self, name):
        return os.path.join(self.dir, name)

    def mount(self, name, size, mkfs="mkfs.ext4 -q -F -m0"):
        """Mounts a new file system of `size` bytes until the test ends, and returns its path."""
        image, at = self.path(name + ".img"), self.path(name)
        run(["truncate", "-s", str(size), image])
        run([*mkfs.split(), image])
        os.mkdir(at)
        if os.geteuid() != 0 or run(["mount", "-o", "loop", image, at], check=False).returncode:
            print("SKIP: a loop mount needs root and a loop device")
            raise SystemExit(SKIPPED)
        self.mounts.append(at)
        return at

    def write_random(self, uri, name, mib):
        """Random bytes at the volume's start, which compare() looks for."""
        with open(self.path(name), "wb") as f:
            for _ in range(mib):
                f.write(os.urandom(MIB))
        run(["nbdcopy", "--requests=8", self.path(name), uri])

    def compare(self, uri, name):
        """The volume begins with what the file holds."""
        run(["nbdcopy", "--requests=8", uri, self.path("back")])
        run(
            [
                "cmp",
                f"--bytes={os.path.getsize(self.path(name))}",
                self.path(name),
                self.path("back"),
            ]
        )
        os.remove(self.path("back"))

    def popen(self, argv, **kw):
        # a session of its own: what it starts ends with it
        p = subprocess.Popen(argv, stdin=subprocess.DEVNULL, start_new_session=True, **kw)
        self.processes.append(p)
        return p

    def end(self, good):
        """Returns whether it is still good: nothing may be left running."""
        running = False
        for load in self.loads:
            load.kill()
        for p in self.processes:
            try:
                os.killpg(p.pid, signal.SIGKILL)
            except ProcessLookupError:
                pass  # nobody of it is left
            p.wait()
        for c in self.clusters:
            try:
                c.end()
            except Exception as e:  # the rest must be ended too
                say(f"FAILED to end {c.dir}: {e}")
                running = True
        for at in self.mounts:
            run(["umount", "--lazy", at], check=False)
        if running or (not good and os.environ.get("QBD_KEEP")):
            print(f"kept: {self.dir}", flush=True)
        else:
            shutil.rmtree(self.dir, ignore_errors=True)
        return good and not running

    def show_logs(self):
        for c in self.clusters:
            logs = os.path.join(c.dir, "logs")
            for name in sorted(os.listdir(logs)) if os.path.isdir(logs) else []:
                with open(os.path.join(logs, name), errors="replace") as f:
                    print(f"--- {name}, its end\n" + "".join(f.readlines()[-25:]), flush=True)
        for load in self.loads:
            print(f"--- load\n{load.output()[-2000:]}", flush=True)
        for show in self.on_failure:
            show()


def main(scenario):
    """Runs one scenario(test); exit status 0 or 1."""
    signal.signal(
        signal.SIGTERM, lambda *_: sys.exit(1)
    )  # so that `finally` runs when the time is over (tests/CMakeLists.txt)
    test = Test(os.path.basename(sys.argv[0]).removesuffix(".py").removeprefix("test_"))
    print(f"{test.name}: seed {SEED} (QBD_SEED={SEED} repeats its choices)", flush=True)
    good = False
    try:
        scenario(test)
        for c in test.clusters:
            c.check_logs()
        good = True
        say("good")
    except Exception as e:
        if not isinstance(e, Failure):
            traceback.print_exc()
        say(f"FAILED (seed {SEED}): {e}")
        test.show_logs()
    finally:
        signal.signal(signal.SIGTERM, lambda *_: None)  # it is ending already
        good = test.end(good)
    sys.exit(0 if good else 1)
