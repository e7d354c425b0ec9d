#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Real daemons name the true cause of a failure.

Each table row provokes a failure and gives the words that the operator must see.
"""
import json
import os
import resource
import socket
import subprocess
import uuid

from qbdtest import BIN, MIB, extents, main, nbd_go, require, run, say, socket_path, wait_until

CLUSTER = str(uuid.uuid4())
FORMAT = f"qbd-replica format --name r1 --cluster {CLUSTER} --wal-size 64M --extent-size 64M"
REPLICA = "qbd-replica --state r1"
FRONTEND = "qbd-nbdserver --state fe"
SMALL = ("--wal-size", "64M", "--extent-size", "64M")

# Shell commands, run in a directory with a formatted replica.
COMMANDS = [
    (f"prlimit --fsize=1000000 {FORMAT} --dir new", "File too large", "ulimit -f"),
    (f"prlimit --fsize=1000000 {REPLICA}", "may only write the first 1000000", "ulimit -f"),
    (f"prlimit --nofile=8 {REPLICA}", "Too many open files", "ulimit -n"),
    (f"{FORMAT} --dir fe/node.json/x", "Not a directory"),
    (
        f"mkdir pipe && mkfifo pipe/superblock && {FORMAT} --dir pipe",
        "neither a regular file nor a block device",
    ),
    ("mkdir -p odd/node.json && qbd-replica --state odd", "Is a directory"),
    ("qbd-manager --state data", "data/node.json", "No such file"),
    (f"{FRONTEND} --listen unix:{'x' * 120}", "too long for a unix socket"),
    (f"{FRONTEND} --listen unix:missing/socket", "directory does not exist"),
    (f"{FRONTEND} --listen unix:fe/node.json", "a file that is not a socket"),
    (f"{FRONTEND} --listen unix:twice --listen unix:twice", "in use"),
    (f"{FRONTEND} --listen no-port", "not a valid address"),
]

# Wrong command lines, which exit with status 2.
WRONG_USAGE = [
    ("qbd", "Usage: qbd COMMAND"),
    ("qbd nonsense", "unknown command"),
    ("qbd help nonsense", 'unknown command "nonsense"'),
    ("qbd init", "use qbd cluster init"),
    ("qbd volumes", "use qbd volume list"),
    ("qbd node list", "qbd host list"),
    ("qbd stauts", "did you mean qbd status?"),
    ("qbd volme list", "did you mean qbd volume?"),
    ("qbd cluster status", "use qbd status"),
    ("qbd disk replace", "qbd disk add", "qbd rebuild"),
    ("qbd --dir missing status", "expected a command before --dir"),
    ("qbd snapshot rollback db@a", "use qbd volume rollback"),
    ("qbd snapshot create db a", "expected qbd snapshot create VOLUME[@NAME]"),
    ("qbd volume delete db@a", "'@' names a snapshot"),
    ("qbd backup create /mnt/backups db", "the volume comes before the target"),
    ("qbd cluster stop --dir missing", "use qbd local"),
    ("qbd cluster run --root missing --capacity 1G", "unrecognized option '--capacity'"),
    ("qbd cluster run --root missing --kubernetes", "must be the first option"),
    ("qbd cluster run --kubernetes --root missing --capacity 1G a", "needs --no-systemd"),
    ("qbd cluster run --kubernetes --root missing --no-systemd a b", "only one directory"),
    ("qbd-replica", "--state"),
    ("qbd-replica format --nonsense", "--nonsense"),
    (f"{FRONTEND} --nonsense", "--nonsense"),
    (f"{FRONTEND} --payload-limit 1K", "at least 34M, not '1K'"),
    ("qbd attach --dir missing vol0 /dev/sda", "not an NBD device"),
    ("qbd attach --dir missing vol0 --fail-after 500ms", "multiple of 1s"),
    ("qbd rebuild --dir missing", "specify one lost disk"),
    ("qbd rebuild --dir missing a --lost b", "specify one lost disk"),
    ("qbd rebuild --dir missing ../volumes", "not a valid name"),
    ("qbd detach /dev/sda", "not an NBD device"),
    ("qbd local start --dir new --log-level loud", "--log-level must be"),
    ("qbd volume resize --dir missing vol0 1000", "multiple of 4K"),
] + [
    (f"qbd {command} --nonsense", "--nonsense")
    for command in (
        "attach bench cluster detach disk host local metrics pki rebuild recover scrub status "
        "trace volume"
    ).split()
]

# For qbd status --check, 1 and 2 describe the cluster. A check that cannot run exits with 3.
WRONG_CHECKS = [
    ("qbd status --check --root missing", "not in a cluster"),
    ("qbd status --nonsense --dir missing --check", "--nonsense"),
]

# These run in mount and network namespaces of their own.
PRIVATE_COMMANDS = [
    (f"mount -t ramfs none mnt && {FORMAT} --dir mnt/r", "no direct I/O (O_DIRECT)"),
    (f"mount -t tmpfs -o nr_inodes=2 none mnt && {FORMAT} --dir mnt/r", "no free inode"),
    (f"mount --bind -o ro data data && {REPLICA}", "Read-only file system"),
    (
        f"ip link set lo up && {REPLICA}",
        "no network interface of this machine has that address",
    ),
    (f"{FRONTEND} --listen name.invalid:7000", "host name cannot be resolved"),
]

TMPFS_COMMAND = f"mount -t tmpfs none mnt && QBD_ALLOW_VOLATILE= {FORMAT} --dir mnt/r"


def shell(t, command, prefix=()):
    return run(
        [*prefix, "sh", "-c", command],
        check=False,
        cwd=t.dir,
        env={**os.environ, "PATH": f"{os.path.abspath(BIN)}:{os.environ['PATH']}"},
    )


def check_failures(t, rows, prefix=(), status=1):
    for command, *words in rows:
        r = shell(t, command, prefix)
        require(
            r.returncode == status and all(w in r.stderr for w in words),
            f"{command}: wanted {words}, got exit status {r.returncode} and: {r.stderr}",
        )
    say(f"{len(rows)} failures name their cause")


def check_file_systems(t):
    prefix = ["unshare", "--mount", "--net"]
    if shell(t, "mount -t tmpfs none mnt && ip link set lo up", prefix).returncode != 0:
        say(
            "SKIP the failures of file systems and addresses: "
            "they need root, namespaces and iproute2"
        )
        return
    check_failures(t, PRIVATE_COMMANDS, prefix)
    check_failures(t, [(TMPFS_COMMAND, "does not survive a reboot", "--allow-volatile")], prefix)


def write_state(t, role, name, identity, **addresses):
    node = {"id": identity, "role": role, "name": name, "host": "h", **addresses}
    os.mkdir(t.path(name))
    with open(t.path(f"{name}/node.json"), "w") as f:
        json.dump({"cluster": CLUSTER, "node": node, "data": "../data", "tls": "../cluster/tls"}, f)
    with open(t.path(f"{name}/book.json"), "w") as f:
        json.dump({**t.clusters[0].read("book.json"), "cluster": CLUSTER, "nodes": []}, f)


class Daemon:
    """A daemon of a local cluster that the test starts by itself."""

    def __init__(self, t, argv):
        self.path = t.path(os.path.basename(argv[0]) + ".log")
        with open(self.path, "w") as log:
            self.process = t.popen(argv, stderr=log)

    def log(self):
        with open(self.path) as f:
            return f.read()

    def expect(self, words):
        wait_until(f"'{words}' in {self.path}", lambda: words in self.log())

    def set_limit(self, kind, soft):
        """Returns the previous soft limit."""
        old, hard = resource.prlimit(self.process.pid, kind)
        resource.prlimit(self.process.pid, kind, (soft, hard))
        return old

    def end(self):
        self.process.kill()
        self.process.wait()


def misdirect(c, disk, address):
    """Puts a wrong address into the book of the stopped front end."""
    book = c.read("nodes", "nbdserver-1", "book.json")
    node = next(n for n in book["nodes"] if n["name"] == disk)
    node.update(address=address, version=node["version"] + 100)
    with open(os.path.join(c.state_dir("nbdserver-1"), "book.json"), "w") as f:
        json.dump(book, f)


def check_link_problems(t):
    c = t.cluster("links")
    c.start(*SMALL)
    c.kill("replica-3")
    argv = c.take("nbdserver-1")
    with socket.socket() as silent, socket.socket() as closed:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        closed.bind(("127.0.0.1", 0))
        for address, words in [
            (f"127.0.0.1:{closed.getsockname()[1]}", "Connection refused"),
            (f"127.0.0.1:{silent.getsockname()[1]}", "does not complete the TLS handshake"),
        ]:
            misdirect(c, "replica-3", address)
            frontend = Daemon(t, argv)
            frontend.expect("for NBD clients")
            c.hold()
            frontend.expect(words)
            frontend.end()


# Advice: cannot_accept
def check_running_replica(t, c):
    frontend_argv = c.take("nbdserver-1")
    replica = Daemon(t, [*c.take("replica-1"), "--threads", "4", "--no-polling"])
    for words in (
        "--threads 4: using only 1",
        "running with 1 thread,",
        "polling off",
        "ready, listening on",
    ):
        replica.expect(words)

    def status():
        return c.tool("status", "--json").stdout

    # With this limit the only descriptor that the replica can get is its reserve.
    descriptors = f"/proc/{replica.process.pid}/fd"
    c.kill("manager-1")
    wait_until(
        "only the two listening sockets are open",
        lambda: sum("socket:" in link for link in links(descriptors).values()) == 2,
    )
    used = links(descriptors)
    limit = replica.set_limit(resource.RLIMIT_NOFILE, min(set(range(len(used) + 1)) - set(used)))
    wait_until("the status has the problem", lambda: "cannot_accept" in status())
    frontend = Daemon(t, [*frontend_argv, "--listen", "127.0.0.1:0"])
    frontend.expect("for NBD clients")

    def is_refused():
        nbd_go(socket_path(c.uri), "vol0", 0.5)
        return "replica-1: Too many open files" in frontend.log()

    wait_until("the front end logs the cause", is_refused)
    replica.set_limit(resource.RLIMIT_NOFILE, limit)
    c.hold()
    frontend.expect("connected to replica-1")
    wait_until("the problem is gone", lambda: "cannot_accept" not in status())
    for line in ("cannot accept connections", "refused nbdserver-1"):
        require(
            replica.log().count(line) == 1, f"'{line}' is not logged exactly once: {replica.log()}"
        )

    extent = f"extents/{sum(not e.endswith('.tmp') for e in extents(c, 'replica-1')):05}"
    os.mkdir(os.path.join(c.dir, "data", "replica-1", extent + ".tmp"))
    port = frontend.log().split("listening on 127.0.0.1:")[1].split()[0]
    with open(t.path("image"), "wb") as f:
        f.write(os.urandom(MIB) * 128)
    t.popen(["nbdcopy", t.path("image"), f"nbd://127.0.0.1:{port}/vol0"], stderr=subprocess.DEVNULL)
    words = f"cannot create the extent file {extent}: Is a directory"
    replica.expect(words)
    wait_until("the status has the extent file's error", lambda: words in status())


def links(directory):
    found = {}
    for name in os.listdir(directory):
        try:
            found[int(name)] = os.readlink(os.path.join(directory, name))
        except FileNotFoundError:
            pass  # closed meanwhile
    return found


def scenario(t):
    os.mkdir(t.path("mnt"))
    r = shell(t, f"{FORMAT} --dir data")
    require(r.returncode == 0, r.stderr)
    c = t.cluster()
    c.start(*SMALL, "--replicas", 1)
    write_state(t, "replica", "r1", r.stdout.strip(), address="192.0.2.1:7000")
    write_state(t, "frontend", "fe", str(uuid.uuid4()), address="unix:s", client_address="unix:nbd")
    check_failures(t, COMMANDS)
    check_failures(t, WRONG_USAGE, status=2)
    check_failures(t, WRONG_CHECKS, status=3)
    check_file_systems(t)
    check_running_replica(t, c)
    check_link_problems(t)


main(scenario)
