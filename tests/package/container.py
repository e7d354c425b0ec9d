# SPDX-License-Identifier: Apache-2.0
"""A container that boots Debian with systemd. It needs no emulation, but has no nbd driver."""
import atexit
import contextlib
import os
import shlex
import shutil
import signal
from pathlib import Path

from qbdtest import SCALE, require, run, say, wait_until

PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# A process whose program an upgrade has replaced shows "(deleted)".
OLD_PROCESSES = "readlink /proc/[0-9]*/exe | grep -c '/qbd.*(deleted)' || true"


def kill(pidfd):
    with contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(pidfd, signal.SIGKILL)


class Container:
    def __init__(self, t, system, name, files, address=None):
        """It runs a copy of the directory `system`, with `files` in /root. An address connects it
        to the bridge of machine.py."""
        self.t, self.root, self.name, self.address = t, t.path(name), name, address
        run(["cp", "-a", system, self.root], 600)
        for path in files:
            shutil.copy(path, f"{self.root}/root")
        Path(self.root, "etc/hostname").write_text(f"{name}\n")
        Path(self.root, "etc/apt/apt.conf.d/yes").write_text('APT::Get::Assume-Yes "true";\n')

    def boot(self):
        options = ["--register=no", "--keep-unit", "--link-journal=no", f"--machine={self.name}"]
        options += ["--network-bridge=switch" if self.address else "--private-network"]
        argv = ["systemd-nspawn", *options, "--console=pipe", "--boot", "-D", self.root]
        # The private /run keeps the locks of systemd-nspawn apart from those of other tests.
        script = 'mount -nt tmpfs run /run; exec "$@"'
        argv = ["unshare", "--mount", "sh", "-ec", script, "-", *argv]
        self.process = self.t.popen(argv)
        wait_until("systemd runs", self._find_systemd, 300)
        # After a failure, the test kills systemd-nspawn, and the container would outlive it.
        atexit.register(kill, os.pidfd_open(int(self.enter[-1])))
        if self.address:
            ip = ["nsenter", "--net", "--target", self.enter[-1], "ip"]
            run([*ip, "address", "add", f"{self.address}/24", "dev", "host0"])
            run([*ip, "link", "set", "host0", "up"])
        self.sh("systemctl is-system-running --wait || true")

    def _find_systemd(self):
        require(self.process.poll() is None, "systemd-nspawn has failed")
        pid = self.process.pid
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        self.enter = ["nsenter", "--all", "--root", "--wd", "--target", *children[-1:]]
        probe = ["test", "-d", "/run/systemd/system", "-a", "-S", "/run/systemd/private"]
        return children and run([*self.enter, *probe], check=False).returncode == 0

    def sh(self, script, status=0):
        say(f"{self.name}$ {script.strip()}")
        env = ["env", "-i", f"PATH={PATH}", "DEBIAN_FRONTEND=noninteractive"]
        env += ["QBD_ALLOW_VOLATILE=1"]
        shell = [*self.enter, *env, "bash", "-ec"]
        r = run([*shell, f"cd /root; exec 2>&1; {script}"], 900, check=False)
        if r.returncode != status:
            log = run([*shell, "journalctl -b -n 60"], check=False).stdout
            require(False, f"the exit status is {r.returncode}: {r.stdout}{r.stderr}\n{log}")
        return r.stdout.strip()

    def wait(self, condition):
        self.sh(f"timeout 500 bash -c {shlex.quote(f'until {condition}; do sleep 1; done')}")

    def shut_down(self):
        self.process.terminate()
        self.process.wait(300 * SCALE)
