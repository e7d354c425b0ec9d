#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Real daemons name the true cause of a failure.

Each table row provokes a failure and gives the words that the operator must see.
"""
import os
import resource
import shlex
import socket
import subprocess
import uuid

from qbdtest import BIN, MIB, main, require, run, say, wait_until

CLUSTER = str(uuid.uuid4())
FORMAT = f"qbd-replica format --name r1 --cluster {CLUSTER} --wal-size 64M --extent-size 64M"
REPLICA = "qbd-replica --config conf --dir data --name r1"
FRONTEND = "qbd-nbdserver --config conf --name fe"

# Shell commands, run in a directory with a formatted replica.
COMMANDS = [
    (f"prlimit --fsize=1000000 {FORMAT} --dir new", "File too large", "ulimit -f"),
    (f"prlimit --fsize=1000000 {REPLICA}", "may only write the first 1000000", "ulimit -f"),
    (f"prlimit --nofile=8 {REPLICA}", "Too many open files", "ulimit -n"),
    (f"{FORMAT} --dir conf/x", "Not a directory"),
    (
        f"mkdir pipe && mkfifo pipe/superblock && {FORMAT} --dir pipe",
        "neither a regular file nor a block device",
    ),
    ("qbd-replica --config data --dir data --name r1", "Is a directory"),
    (f"{FRONTEND} --listen unix:{'x' * 120}", "too long for a unix socket"),
    (f"{FRONTEND} --listen unix:missing/socket", "directory does not exist"),
    (f"{FRONTEND} --listen unix:conf", "a file that is not a socket"),
    (f"{FRONTEND} --listen unix:twice --status unix:twice", "in use"),
    (f"{FRONTEND} --listen no-port", "not a valid address"),
]

# Wrong command lines, which exit with status 2.
WRONG_USAGE = [
    ("qbd", "Usage: qbd COMMAND"),
    ("qbd nonsense", "unknown command"),
    ("qbd-replica --dir data", "--name"),
    (f"{REPLICA} --listen unix:{'x' * 120}", "too long for a unix socket"),
    ("qbd-replica format --nonsense", "--nonsense"),
    (f"{FRONTEND} --nonsense", "--nonsense"),
    (f"{FRONTEND} --payload-limit 1K", "at least 34M, not '1K'"),
    ("qbd attach --cluster conf vol0 /dev/sda", "not an NBD device"),
    ("qbd detach /dev/sda", "not an NBD device"),
    ("qbd local start --dir new --log-level loud", "--log-level must be"),
    ("qbd volume resize --cluster conf vol0 1000", "multiple of 4K"),
] + [
    (f"qbd {command} --nonsense", "--nonsense")
    for command in (
        "attach bench detach local metrics pki rebuild recover scrub status trace volume"
    ).split()
]

# For qbd status --check, 2 means a warning. A check that cannot run must report an error instead.
WRONG_CHECKS = [
    ("qbd status --check", "specify the cluster"),
    ("qbd status --nonsense --cluster conf --check", "--nonsense"),
]

# These run in mount and network namespaces of their own.
PRIVATE_COMMANDS = [
    (f"mount -t ramfs none mnt && {FORMAT} --dir mnt/r", "no direct I/O (O_DIRECT)"),
    (f"mount -t tmpfs -o nr_inodes=2 none mnt && {FORMAT} --dir mnt/r", "no free inode"),
    (f"mount --bind -o ro data mnt && {REPLICA} --dir mnt", "Read-only file system"),
    (
        f"ip link set lo up && {REPLICA} --listen 192.0.2.1:7000",
        "no network interface of this machine has that address",
    ),
    (f"{FRONTEND} --listen name.invalid:7000", "host name cannot be resolved"),
]

# tmpfs has direct I/O since Linux 6.6.
TMPFS_COMMAND = f"mount -t tmpfs none mnt && {FORMAT} --dir mnt/r"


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
    r = shell(t, TMPFS_COMMAND, prefix)
    require(
        ("does not survive a reboot" if r.returncode == 0 else "O_DIRECT") in r.stderr,
        f"format on tmpfs: {r.stderr}",
    )


def write_config(t, identity, address):
    with open(t.path("conf"), "w") as f:
        f.write(
            f"[cluster]\nid = {CLUSTER}\n[replica r1]\nidentity = {identity}\n"
            f"address = {address}\n[volume vol0]\ngroup = 1\nsize = 1G\nreplicas = r1\n"
        )


class Daemon:
    def __init__(self, t, command):
        program, *arguments = shlex.split(command)
        self.path = t.path(program + ".log")
        with open(self.path, "w") as log:
            self.process = t.popen(
                [os.path.join(os.path.abspath(BIN), program), *arguments], cwd=t.dir, stderr=log
            )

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


def check_link_problems(t, identity):
    with socket.socket() as silent, socket.socket() as closed:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        closed.bind(("127.0.0.1", 0))
        for address, words in [
            ("unix:/nonexistent/socket", "the socket does not exist"),
            (f"127.0.0.1:{closed.getsockname()[1]}", "Connection refused"),
            (f"127.0.0.1:{silent.getsockname()[1]}", "accepts the connection but does not answer"),
        ]:
            write_config(t, identity, address)
            frontend = Daemon(t, f"{FRONTEND} --listen unix:nbd")
            frontend.expect(words)
            frontend.end()


def check_running_replica(t, identity):
    replica = Daemon(t, f"{REPLICA} --listen 127.0.0.1:0 --threads 4 --no-polling")
    for words in (
        "--threads 4: using only 1",
        "running with 1 thread,",
        "polling off",
        "cluster TLS off",
        "ready, listening on",
    ):
        replica.expect(words)
    address = replica.log().split("ready, listening on ")[1].split()[0]
    write_config(t, identity, address)  # the rest works only if the log has the real port
    require(
        shell(t, "qbd volume create --cluster conf vol0").returncode == 0,
        f"the replica does not answer at {address}",
    )

    def status():
        return shell(t, "qbd status --cluster conf --json").stdout

    # With this limit the only descriptor that the replica can get is its reserve.
    descriptors = f"/proc/{replica.process.pid}/fd"
    wait_until(
        "the tool's connections are closed",
        lambda: sum("socket:" in link for link in links(descriptors).values()) == 1,
    )
    used = links(descriptors)
    limit = replica.set_limit(resource.RLIMIT_NOFILE, min(set(range(len(used) + 1)) - set(used)))
    wait_until("the status has the problem", lambda: "cannot_accept" in status())
    frontend = Daemon(t, f"{FRONTEND} --listen 127.0.0.1:0")
    frontend.expect("refused: r1: Too many open files")
    replica.set_limit(resource.RLIMIT_NOFILE, limit)
    frontend.expect("connected to r1")
    wait_until("the problem is gone", lambda: "cannot_accept" not in status())
    for line in ("cannot accept connections", "refused fe"):
        require(
            replica.log().count(line) == 1, f"'{line}' is not logged exactly once: {replica.log()}"
        )

    # An empty store has three extents of 64 MiB for its reserve and for the next writes.
    os.mkdir(t.path("data/extents/00003.tmp"))
    port = frontend.log().split("listening on 127.0.0.1:")[1].split()[0]
    with open(t.path("image"), "wb") as f:
        f.write(os.urandom(MIB) * 64)
    t.popen(["nbdcopy", t.path("image"), f"nbd://127.0.0.1:{port}/vol0"], stderr=subprocess.DEVNULL)
    words = "cannot create the extent file extents/00003: Is a directory"
    replica.expect(words)
    require(words in status(), f"the status lacks the extent file's error: {status()}")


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
    identity = r.stdout.strip()
    write_config(t, identity, "127.0.0.1:1")
    check_failures(t, COMMANDS)
    check_failures(t, WRONG_USAGE, status=2)
    check_failures(t, WRONG_CHECKS)
    check_file_systems(t)
    check_link_problems(t, identity)
    check_running_replica(t, identity)


main(scenario)
