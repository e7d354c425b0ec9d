# SPDX-License-Identifier: Apache-2.0
"""Three servers in network namespaces, and a virtual machine with systemd that is their client.

The servers have the names and addresses of the README and the guide.
"""
import base64
import re
import shlex
from pathlib import Path

from hosts import ip, make_host
from machine import SMALL_EXT4, Machine
from qbdtest import require, run, say, wait_until

# ifupdown is Debian's default. It takes the link down in a shutdown, and systemd-networkd does not.
INTERFACES = "auto eth0\niface eth0 inet static\naddress 192.0.2.50/24\n"
# It adds synced files to the directory $1, reads each one back, and ends at the first error.
WRITER = """
until [ -e /run/stop ]; do
    file=$(mktemp -p $1)
    head -c 64K /dev/urandom >/run/$$
    dd if=/run/$$ of=$file bs=64K oflag=direct conv=fsync status=none
    dd if=$file bs=64K iflag=direct status=none | cmp - /run/$$
    sha256sum $file >>/root/sums
    sleep 1
done
"""
# This service is not ordered after any mount, and saves its state late in a shutdown.
LATE_SAVER = "trap 'sleep 5; cp /root/state .; exit' TERM; while sleep 1; do :; done"
KERNEL_ERRORS = "I/O error|EXT4-fs error"
# At the very end of a shutdown, LVM reads all disks, also those whose connection has ended.
SHUTDOWN_ERRORS = "I/O error.*WRITE|EXT4-fs error|could not be flushed"


class ClientMachine(Machine):
    append = (*Machine.append, "net.ifnames=0", "systemd.mask=systemd-networkd-wait-online.service")

    def __init__(self, t, package, name, system=None, files=()):
        super().__init__(t, package, name, "192.0.2.50", ["192.0.2.1"], files, system)
        self.written = []  # The directories that have a writer.

    def _add_files(self, root):
        Path(root, "etc/systemd/network/test.network").unlink()
        Path(root, "etc/network/interfaces").write_text(INTERFACES)

    def first_boot(self):
        self.boot()
        self.sh(f"{SMALL_EXT4}; touch sums; head -c 1M /dev/urandom >state")

    def start_writers(self, *directories):
        self.written = directories
        self.sh("rm -f /run/stop")
        for n, directory in enumerate(directories):
            script = shlex.quote(WRITER.replace("$", "$$"))
            self.sh(f"systemd-run -u writer{n} bash -eo pipefail -c {script} bash {directory}")
        self.require_progress()

    def require_progress(self):
        """Each writer must finish a file that it has begun after this call."""
        for n, directory in enumerate(self.written):
            count = f"$(grep -c {directory}/ sums)"
            self.sh(
                f"before={count} || true\n" + self._until(f"[ {count} -gt $((before + 1)) ]", n)
            )

    @staticmethod
    def _until(condition, writer):
        is_running = f"systemctl -q is-active writer{writer}"
        return f"until {condition}; do {is_running}; [ $SECONDS -lt 400 ]; sleep 1; done"

    def stop_writers(self):
        self.require_progress()
        self.sh("touch /run/stop")
        self.until("! systemctl -q is-active 'writer*'")
        self.require_running()

    def require_no_kernel_error(self):
        errors = re.findall(f".*(?:{KERNEL_ERRORS}).*", self.sh("dmesg --level=err,crit,warn"))
        require(not errors, f"a request has failed: {errors}")

    def leave_unsynced(self, *directories):
        """Only an orderly shutdown brings these files to their volumes."""
        self.sh("echo 360000 >/proc/sys/vm/dirty_expire_centisecs")
        for directory in directories:
            self.sh(f"f=$(mktemp -p {directory}); head -c 2M /dev/urandom >$f; sha256sum $f >>sums")

    def start_late_savers(self, *directories):
        for directory in directories:
            script = shlex.quote(f"cd {directory}; {LATE_SAVER}")
            self.sh(f"systemd-run -p KillMode=mixed bash -c {script}")
            self.sh(f"sha256sum state | sed 's|state|{directory}/&|' >>sums")

    def reboot_without_errors(self):
        console = self.shut_down()
        require(not re.search(SHUTDOWN_ERRORS, console), f"the shutdown has failed:\n{console}")
        self.boot()

    def check_files(self):
        self.sh("sync; echo 3 >/proc/sys/vm/drop_caches; sha256sum --quiet -c sums; wc -l sums")


def copy_certificates(t, m):
    """Copies what `qbd client add` has written for app-1 to the machine."""
    run(["tar", "-czf", t.path("app-1.tgz"), "-C", t.path("pki"), "app-1"])
    archive = base64.b64encode(Path(t.path("app-1.tgz")).read_bytes()).decode()
    m.sh(f"mkdir -p /etc/pki; base64 -d <<<{archive} | tar -xzm -C /etc/pki")


def start_servers(t):
    """The machine must exist already, because it creates the switch."""
    servers = [make_host(t, number) for number in (1, 2, 3)]
    servers[0].init(clients="")
    for server in servers[1:]:
        server.join(servers[0].token(), server.disk())
    return servers


def cut_power(server):
    """Its clients get no reset of their connections."""
    say(f"{server.name} dies")
    ip(f"link set dev {server.name} down")
    server.kill()
    wait_until("its daemons have ended", lambda: not any(server.pids()))


def restore_power(*servers):
    for server in servers:
        ip(f"link set dev {server.name} up")
    for server in servers:
        server.qbd("cluster", "start")
    servers[0].wait_healthy(180)
