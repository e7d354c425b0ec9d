# SPDX-License-Identifier: Apache-2.0
"""Test helpers: hosts that `qbd cluster init` and `qbd cluster join` set up on this machine."""
import ctypes
import glob
import http.client
import json
import os
import re
import shutil
import signal
import ssl
import struct
import subprocess
import sys
import tempfile
import uuid

from qbdtest import BIN, QBD, SCALE, SKIPPED, Installation, exchange, require, run, say, wait_until

SMALL = ["--wal-size", "64M", "--extent-size", "64M", "--capacity", "4G"]
# On a slow machine, a command can print "verified 1 MiB of 5 MiB, 1 MiB/s" before its error.
PROGRESS_LINE = re.compile(
    r"^([a-z ]+ \d.*, [\d.]+ \w+/s(, .* left)?|waiting; received [\d.]+ \w+)\n", re.MULTILINE
)


def loopback_address():
    """A random address keeps parallel tests from competing for the default ports."""
    return "127." + ".".join(str(1 + byte % 254) for byte in os.urandom(3))


def refused(result, text, status=1):
    message = PROGRESS_LINE.sub("", result.stderr)
    require(
        result.returncode == status and text in message and message.count("\n") == 1,
        f"expected one line with '{text}' and status {status}: {result}",
    )


class Host(Installation):
    def __init__(self, t, name, address=None, prefix=()):
        """`prefix` is a command that runs its arguments on the host."""
        self.name, self.dir, self.prefix = name, t.path(name), prefix
        self.address = address or loopback_address()
        self.sockets = None
        self.test, self.network = t, prefix
        t.clusters.append(self)

    def change_boot_id(self):
        """Later commands run in a new boot. Returns the command that gives a namespace its id."""
        boot_id = str(uuid.uuid4())
        with open(self.test.path(boot_id), "w") as f:
            f.write(f"{boot_id}\n")
        bind = f"mount --bind {f.name} /proc/sys/kernel/random/boot_id"
        script = f'{bind} && exec "$@"'
        self.prefix = [*self.network, "unshare", "--mount", "sh", "-c", script, "sh"]
        return bind

    def shorten_sockets(self):
        """Call it before the host joins. The test's directory may be too long for --socket."""
        self.sockets = tempfile.mkdtemp(prefix="qbd-sockets-", dir="/tmp")
        os.makedirs(f"{self.dir}/run")
        os.symlink(self.sockets, f"{self.dir}/run/volumes")
        return self

    def attach_socket(self, volume, *args):
        """Returns the URI of the socket."""
        path = self.qbd("attach", volume, "--socket", *args).stdout.strip()
        return f"nbd+unix:///?socket={path}"

    def kill_frontend(self):
        self.kill("*-frontend")
        wait_until("the front end has ended", lambda: not any(self.pids("*-frontend")))

    def argv(self, *args):
        return [*self.prefix, QBD, *map(str, args), "--root", self.dir]

    def qbd(self, *args, **kw):
        return run(self.argv(*args), **kw)

    def tool(self, *args, **kw):
        return self.qbd(*args, **kw)

    def on_terminal(self, answer, *args):
        """Runs qbd with a terminal as its input, on which `answer` has been typed."""
        keyboard, terminal = os.openpty()
        with open(keyboard, "w") as typed, open(terminal) as stdin:
            print(answer, end="", file=typed, flush=True)
            return subprocess.run(
                self.argv(*args), stdin=stdin, capture_output=True, text=True, timeout=180 * SCALE
            )

    def sh(self, script):
        """Runs commands of the documents on this host. Returns their output."""
        environment = os.environ | {"QBD_ROOT": self.dir, "PATH": f"{BIN}:{os.environ['PATH']}"}
        output = run([*self.prefix, "bash", "-ec", script], env=environment, timeout=600).stdout
        say(output)
        return output

    def disk(self, number=1):
        return f"{self.dir}-disk{number}"

    def options(self):
        return ["--no-systemd", "--name", self.name, "--address", self.address, *SMALL]

    def init(self, *args, clients="all,plain:0.0.0.0/0", **kw):
        """`clients` becomes the setting default-clients. With "", the cluster stays closed."""
        result = self.qbd("cluster", "init", *self.options(), self.disk(), *args, **kw)
        if clients and result.returncode == 0:
            self.qbd("cluster", "set", "default-clients", clients)
        return result

    def join(self, token, *args, **kw):
        return self.qbd("cluster", "join", *self.options(), token, *args, **kw)

    def token(self, *args):
        return self.qbd("cluster", "token", *args).stdout.strip()

    def read(self, path):
        with open(f"{self.dir}/{path}") as f:
            return f.read()

    def node(self, suffix):
        return json.loads(self.read(f"nodes/{self.name}-{suffix}/node.json"))["node"]

    def uri(self, volume):
        return f"nbd://{self.node('frontend')['client_address']}/{volume}"

    def pids(self, pattern="*"):
        """The running processes. The start time reveals a process ID that was used again."""
        for path in glob.glob(f"run/{pattern}.pid", root_dir=self.dir):
            pid, started, _ = self.read(path).split()
            try:
                with open(f"/proc/{pid}/stat") as f:
                    stat = f.read().rsplit(")", 1)[1].split()
            except (FileNotFoundError, ProcessLookupError):
                continue
            if stat[0] != "Z" and stat[19] == started:
                yield int(pid)

    def kill(self, pattern="*", number=signal.SIGKILL):
        for pid in self.pids(pattern):
            os.kill(pid, number)

    def end(self):
        if any(self.pids()):
            self.kill()
            run([QBD, "cluster", "stop", "--root", self.dir])
        if self.sockets:
            shutil.rmtree(self.sockets, ignore_errors=True)


def enter_network():
    """Runs the test again in a network namespace of its own, unless it is there already."""
    if sys.argv[-1] != "--in-namespace":
        probe = "unshare --net sh -c 'ip link add type veth && ip link add type bridge'"
        if run(["sh", "-c", probe], check=False).returncode:
            print("SKIP: network namespaces need root, ip(8), and the veth and bridge drivers")
            sys.exit(SKIPPED)
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--in-namespace"])


def ip(command, prefix=()):
    run([*prefix, "ip", *command.split()])


def plug_in(pid, number):
    """Connects the new network namespace of a process to the switch.

    Returns the name of its port, its address, and the prefix that runs a command in it.
    """
    name, address = f"host{number}", f"192.0.2.{10 + number}"
    namespace = f"/proc/{pid}/ns/net"
    wait_until("a namespace", lambda: not os.path.samefile(namespace, "/proc/self/ns/net"))
    prefix = ["nsenter", f"--net={namespace}"]
    ip(f"link add name {name} type veth peer name eth0 netns {pid}")
    ip(f"link set dev {name} master switch up")
    for command in "link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up":
        ip(command, prefix)
    return name, address, prefix


def make_host(t, number, kind=Host):
    return kind(t, *plug_in(t.popen(["unshare", "--net", "sleep", "infinity"]).pid, number))


def make_switch():
    """Each host gets a port with its name on this switch."""
    ip("link add name switch type bridge")
    ip("address add 192.0.2.1/24 dev switch")
    ip("link set dev switch up")


def expect_finding(checks, check, level, text, subject=None):
    """Requires a finding of qbd doctor that has the text in its message or its advice."""
    require(
        any(
            (c["check"], c["level"]) == (check, level)
            and subject in (None, c["subject"])
            and text in c["message"] + c["advice"]
            and bool(c["advice"]) == (level != "ok")
            for c in checks
        ),
        f"no {level} of {check} {subject} with '{text}': {json.dumps(checks, indent=1)}",
    )


def forbid_io_uring():
    """A seccomp filter, as in a container: io_uring_setup fails with EPERM."""
    rules = [(0x20, 0, 0, 0), (0x15, 0, 1, 425), (0x06, 0, 0, 0x50001), (0x06, 0, 0, 0x7FFF0000)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    program = struct.pack("HP", len(rules), ctypes.addressof(code))
    assert ctypes.CDLL(None).prctl(22, ctypes.c_ulong(2), program, 0, 0) == 0


def next_token(result):
    """The token of the command that init has printed."""
    say(result.stdout.split("To add a host")[0].strip().splitlines()[-1])
    return result.stdout.split("qbd cluster join ")[1].split()[0]


class Api:
    """A caller of the manager on `server`, with the certificate of `caller` or without one."""

    def __init__(self, server, caller=None, bearer=None):
        self.address = server.node("manager")["client_address"]
        self.headers = {"Authorization": f"Bearer {bearer}"} if bearer else {}
        self.context = ssl.create_default_context(cadata=server.read("tls/ca-cert.pem"))
        if caller:
            tls = f"{caller.dir}/tls"
            self.context.load_cert_chain(f"{tls}/client-cert.pem", f"{tls}/client-key.pem")

    def connect(self):
        c = http.client.HTTPSConnection(self.address, context=self.context, timeout=60 * SCALE)
        c.connect()
        return c

    def call(self, method, path, body=None, expected=None):
        """Returns the response and its decoded body."""
        body = json.dumps(body) if isinstance(body, dict) else body
        response, text = exchange(self.connect, method, path, body, self.headers, expected)
        is_json = response.getheader("Content-Type") == "application/json"
        return response, json.loads(text) if is_json else text

    def expect(self, status, method, path, body=None, code=None):
        response, reply = self.call(method, path, body, status)
        what = f"{method} {path[:80]} {str(body)[:200]}: {response.status} {reply}"
        require(response.status == status, f"expected {status}: {what}")
        require(status < 400 or reply["error"]["message"], what)
        require(not code or reply["error"]["code"] == code, what)
        return reply
