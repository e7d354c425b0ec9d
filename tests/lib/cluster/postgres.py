# SPDX-License-Identifier: Apache-2.0
"""PostgreSQL on ext4 on a volume, through nbdfuse and a loop device.

Every function or class that starts something takes an ExitStack, and registers its cleanup there.
"""
import contextlib
import glob
import os
import shutil
import signal
import subprocess
import sys
import tempfile

from qbdtest import SKIPPED, require, run, wait_until

BIN = max(glob.glob("/usr/lib/postgresql/*/bin"), default="/usr/lib/postgresql/bin")
AS_POSTGRES = {"user": "postgres", "env": {"LC_ALL": "C"}}
CLIENTS = 4
INITDB = ["--data-checksums", "--wal-segsize=1"]
# With so few buffers, the server overwrites pages of its tables all the time.
SETTINGS = ["shared_buffers=1MB", "recovery_init_sync_method=syncfs"]
SUMS = """SELECT (SELECT sum(abalance) FROM pgbench_accounts),
    (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches),
    (SELECT sum(delta) FROM pgbench_history)"""


def why_no_postgres():
    """Returns the missing prerequisite, or None."""
    if not os.path.exists(f"{BIN}/initdb") or not shutil.which("nbdfuse"):
        return "it needs the packages postgresql and libnbd-bin"
    if os.geteuid() != 0 or not all(map(os.path.exists, ("/dev/fuse", "/dev/loop-control"))):
        return "it needs root, FUSE and loop devices"
    return None


def enter_namespace():
    """Restarts the test in a mount namespace of its own, or skips it."""
    if sys.argv[1:] != ["--in-namespace"]:
        why = why_no_postgres()
        if why or run(["unshare", "--mount", "true"], check=False).returncode:
            print(f"SKIP: {why or 'it needs a mount namespace'}")
            sys.exit(SKIPPED)
        os.execvp("unshare", ["unshare", "--mount", sys.executable, sys.argv[0], "--in-namespace"])


def temporary_dir(stack):
    return stack.enter_context(tempfile.TemporaryDirectory(prefix="qbd-postgres."))


def start(stack, argv, stop_signal, **kw):
    """The process has its own session, so that Ctrl-C does not end it before its users."""
    process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, start_new_session=True, **kw)
    stack.callback(process.wait)
    stack.callback(process.send_signal, stop_signal)
    return process


def attach(stack, uri):
    """Returns a block device for the volume."""
    fuse, pid_file = temporary_dir(stack), f"{temporary_dir(stack)}/pid"
    nbdfuse = start(stack, ["nbdfuse", "--pidfile", pid_file, f"{fuse}/nbd", uri], signal.SIGKILL)
    wait_until("nbdfuse starts", lambda: os.path.exists(pid_file) or nbdfuse.poll() is not None, 60)
    require(nbdfuse.poll() is None, f"nbdfuse has failed for {uri}")
    stack.callback(run, ["umount", "--lazy", fuse])
    device = run(["losetup", "--find", "--show", "--direct-io=on", f"{fuse}/nbd"]).stdout.strip()
    stack.callback(run, ["losetup", "--detach", device])
    is_direct = run(["losetup", "--noheadings", "--output", "DIO", device]).stdout.strip() == "1"
    require(is_direct, f"this kernel refuses direct I/O from {device} to nbdfuse")
    return device


def mount(stack, device, formats):
    path = temporary_dir(stack)
    if formats:  # Lazy initialization would write in the background.
        run(["mkfs.ext4", "-q", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", device])
    run(["mount", device, path])
    stack.callback(run, ["umount", path])
    shutil.chown(path, "postgres")
    return path


class Postgres:
    """A server with the files of a device. With `scale`, it formats the device for pgbench.

    With `wal_device`, the log is there. `mount_points` has the directories of both devices."""

    def __init__(self, stack, device, scale=None, initdb=(), settings=(), wal_device=None):
        self.mount_points = [mount(stack, d, scale) for d in (device, wal_device) if d]
        self.dir, self.run_dir = self.mount_points[0], temporary_dir(stack)
        wal_dir = f"{self.mount_points[-1]}/wal"
        shutil.chown(self.run_dir, "postgres")
        if scale:
            placement = ["--waldir", wal_dir] if wal_device else []
            self.run("initdb", "--no-sync", *initdb, *placement, "data")
            run(["sync", "--file-system", *self.mount_points])
        else:  # Another process may have the pid of the server that was copied.
            os.remove(f"{self.dir}/data/postmaster.pid")
            if wal_device:  # The link names the mount point of that server.
                os.remove(f"{self.dir}/data/pg_wal")
                os.symlink(wal_dir, f"{self.dir}/data/pg_wal")
        options = [f"--{s}" for s in ("listen_addresses=", *settings)]
        argv = [f"{BIN}/postgres", "-D", "data", "-k", self.run_dir, *options]
        with open(f"{self.run_dir}/log", "w") as log:
            self.server = start(
                stack, argv, signal.SIGQUIT, stderr=log, cwd=self.dir, **AS_POSTGRES
            )
        wait_until("PostgreSQL accepts connections", self.is_ready, 300, 0.1)
        if scale:
            self.run("pgbench", "--initialize", "--scale", scale)
            self.query("CHECKPOINT")

    def log(self):
        with open(f"{self.run_dir}/log", errors="replace") as f:
            return f.read()

    def is_ready(self):
        require(self.server.poll() is None, f"PostgreSQL has ended: {self.log()[-3000:]}")
        return self.run("pg_isready", check=False).returncode == 0

    def command(self, program, *args):
        """Returns the arguments and the options with which subprocess runs a client."""
        env = AS_POSTGRES["env"] | {"PGHOST": self.run_dir}
        return [f"{BIN}/{program}", *map(str, args)], AS_POSTGRES | {"cwd": self.dir, "env": env}

    def run(self, program, *args, check=True):
        argv, options = self.command(program, *args)
        return run(argv, timeout=600, check=check, **options)

    def query(self, sql):
        return self.run("psql", "--no-psqlrc", "-At", "-c", sql).stdout.strip()

    def transactions(self):
        return int(self.query("SELECT count(*) FROM pgbench_history"))

    def shut_down(self):
        self.server.send_signal(signal.SIGINT)
        wait_until("PostgreSQL shuts down", lambda: self.server.poll() is not None, 300)
        require(self.server.returncode == 0, self.log()[-3000:])


class BusyDatabase(Postgres):
    """A new database with data checksums, on which pgbench runs until the stack ends."""

    def __init__(self, stack, uri, wal_uri=None):
        wal_device = wal_uri and attach(stack, wal_uri)
        super().__init__(stack, attach(stack, uri), 1, INITDB, SETTINGS, wal_device)
        self.start_load(stack)

    def start_load(self, stack):
        argv, options = self.command("pgbench", "-n", "-c", CLIENTS, "-T", 3600, "--rate", 500)
        self.pgbench = start(stack, argv, signal.SIGKILL, **options)

    def progress(self):
        """Waits for 100 further transactions, and returns the number of all."""

        def has_progressed(target=self.transactions() + 100):
            require(self.pgbench.poll() is None, f"pgbench has ended: {self.log()[-3000:]}")
            return self.transactions() >= target

        wait_until("pgbench commits 100 transactions", has_progressed, 120, 0.1)
        return self.transactions()

    def bounds_of(self, take_snapshot):
        """Calls the function, and returns the bounds for the transactions in its snapshot."""
        before = self.progress()
        take_snapshot()
        # A commit is durable shortly before it is visible.
        return before, self.transactions() + CLIENTS


def check_copy(bounds, uri, wal_uri=None):
    """A copy of a BusyDatabase must recover, be consistent and take writes.

    Returns its number of transactions, which must be within the two bounds."""
    with contextlib.ExitStack() as stack:
        device, wal_device = attach(stack, uri), wal_uri and attach(stack, wal_uri)
        with contextlib.ExitStack() as mounted:
            db = Postgres(mounted, device, settings=SETTINGS[1:], wal_device=wal_device)
            require("automatic recovery in progress" in db.log(), f"{uri} needed no recovery")
            count, sums = db.transactions(), db.query(SUMS).split("|")
            require(bounds[0] <= count <= bounds[1], f"{uri}: {count} is not within {bounds}")
            require(len(set(sums)) == 1, f"{uri}: the balances differ: {sums}")
            db.run("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check")
            db.run("pgbench", "-n", "-t", 5)
            db.shut_down()
            db.run("pg_checksums", "--check", "data")
        for checked in filter(None, (device, wal_device)):
            run(["e2fsck", "-fn", checked])
    return count
