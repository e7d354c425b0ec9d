# SPDX-License-Identifier: Apache-2.0
"""PostgreSQL on ext4 on a volume, through nbdfuse and a loop device.

Every function or class that starts something takes an ExitStack, and registers its cleanup there.
"""
import glob
import os
import shutil
import signal
import subprocess
import tempfile

from qbdtest import require, run, wait_until

BIN = max(glob.glob("/usr/lib/postgresql/*/bin"), default="/usr/lib/postgresql/bin")
AS_POSTGRES = {"user": "postgres", "env": {"LC_ALL": "C"}}


def why_no_postgres():
    """Returns the missing prerequisite, or None."""
    if not os.path.exists(f"{BIN}/initdb") or not shutil.which("nbdfuse"):
        return "it needs the packages postgresql and libnbd-bin"
    if os.geteuid() != 0 or not all(map(os.path.exists, ("/dev/fuse", "/dev/loop-control"))):
        return "it needs root, FUSE and loop devices"
    return None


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


class Postgres:
    """A server with the files of a device. With `scale`, it formats the device for pgbench."""

    def __init__(self, stack, device, scale=None, initdb=(), settings=()):
        self.dir, self.run_dir = temporary_dir(stack), temporary_dir(stack)
        if scale:
            # Lazy initialization would write in the background.
            run(
                [
                    "mkfs.ext4",
                    "-q",
                    "-E",
                    "nodiscard,lazy_itable_init=0,lazy_journal_init=0",
                    device,
                ]
            )
        run(["mount", device, self.dir])
        stack.callback(run, ["umount", self.dir])
        for path in self.dir, self.run_dir:
            shutil.chown(path, "postgres")
        if scale:
            self.run("initdb", "--no-sync", *initdb, "data")
            run(["sync", "--file-system", self.dir])
        else:  # Another process may have the pid of the server that was copied.
            os.remove(f"{self.dir}/data/postmaster.pid")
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

    def shut_down(self):
        self.server.send_signal(signal.SIGINT)
        wait_until("PostgreSQL shuts down", lambda: self.server.poll() is not None, 300)
        require(self.server.returncode == 0, self.log()[-3000:])
