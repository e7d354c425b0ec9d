# SPDX-License-Identifier: Apache-2.0
"""The real clients of the recipes for Pacemaker. Each of them writes numbered records in a guest.

A writer appends a number to GROUP.acknowledged after its commit or flush has returned. Only the
client of PostgreSQL may get an error. Any other writer ends at its first error. The writers pause
for seconds, so that the emulated guest has time for Pacemaker's agents.
"""
import shlex

from pacemaker import replace, steps
from qbdtest import require, say

# It keeps the file open and locked. For NFS, a lock that is lost in a failover makes writes fail.
# Direct reads bypass the client's cache.
BLOCKS = """
import fcntl, itertools, mmap, os, sys, time
action, path, log = sys.argv[1:]
def record(n): return b"%15d\\n" % n * 256
if action == "write":
    fd = os.open(path, os.O_RDWR | (0 if path.startswith("/dev/") else os.O_CREAT))
    fcntl.lockf(fd, fcntl.LOCK_EX)
    with open(log, "a", buffering=1) as acknowledged:
        for n in itertools.count(1):
            assert os.pwrite(fd, record(n), n * 4096) == 4096
            os.fsync(fd)
            print(n, file=acknowledged)
            time.sleep(5)
fd, block = os.open(path, os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 4096)
for n in map(int, open(log)):
    assert os.preadv(fd, [block], n * 4096) == 4096 and block[:] == record(n), f"{n} is lost"
"""


class Client:
    """A subclass sets the guide's `heading`, its `group`, and the `path` to write."""

    def __init__(self, guest):
        self.guest, self.log = guest, f"/root/{self.group}.acknowledged"
        self.connect = steps(self.heading)[2]

    def command(self, action):
        return shlex.join(["python3", "-c", BLOCKS, action, self.path, self.log])

    def start(self):
        self.guest.follow(self.connect)
        if self.path.startswith("/dev/"):
            self.guest.until(f"test -b {self.path}")
        self.start_writer(self.command("write"))

    def start_writer(self, script):
        unit = f"{self.group}-writer"
        self.guest.sh(f"echo {shlex.quote(script)} >{unit}; touch {self.log}", quiet=True)
        self.guest.sh(f"systemd-run --unit {unit} bash /root/{unit}")

    def wait_for_writes(self):
        self.guest.sh(
            f"""target=$(($(wc -l <{self.log}) + 3))
            until [ $(wc -l <{self.log}) -ge $target ]; do
                systemctl is-active --quiet {self.group}-writer
                [ $SECONDS -lt 400 ]
                sleep 2
            done"""
        )

    def stop_writer(self):
        unit = f"{self.group}-writer"
        self.guest.sh(f"systemctl is-active {unit}; systemctl stop {unit}")
        count = self.guest.sh(f"wc -l <{self.log}")
        say(f"{self.heading} has acknowledged {count} writes")

    def verify(self):
        self.stop_writer()
        self.guest.sh(self.command("verify"), quiet=True)

    def refused(self, guest, script, reason):
        output = guest.follow(f"(set +e; (set -e\n{script}\n); [ $? != 0 ] || echo admitted)")
        require(reason in output and "admitted" not in output, f"a stranger gets: {output}")

    def grow(self, server, script):
        server.sh(replace(script, "db", self.group))
        size = server.sh(f"df --output=size --block-size=1M /srv/{self.group} | tail -n 1")
        require(int(size) > 900, f"the file system has {size} MiB")


class Postgres(Client):
    heading, group = "Run PostgreSQL", "db"

    def psql(self, options):
        return f"{self.connect.strip()} -v ON_ERROR_STOP=1 -qAt {options}"

    def require_refusal(self, stranger):
        self.refused(stranger, self.psql("-c 'SELECT 1'"), "no pg_hba.conf entry")

    def start(self):
        self.guest.sh(self.psql("-c 'CREATE TABLE t (n bigint PRIMARY KEY)'"))
        insert = 'echo "INSERT INTO t VALUES (${EPOCHREALTIME/./}) RETURNING n;"'
        session = f"while {insert}; do sleep 5; done | ({self.psql(f'>>{self.log}')})"
        self.start_writer(f"while :; do {session}; sleep 30; done")

    def verify(self):
        self.stop_writer()
        self.guest.sh(self.psql("-c 'SELECT n FROM t' >found"))
        lost = self.guest.sh(f"comm -23 <(sort {self.log}) <(sort found)")
        require(not lost, f"these commits are lost: {lost}")


class Nfs(Client):
    heading, group, path = "Export files with NFS", "files", "/mnt/files/records"

    def require_refusal(self, stranger):
        self.refused(stranger, self.connect, "mount.nfs4:")


class BlockClient(Client):
    """A subclass has a file with the client's name, and the guide's command for a new size."""

    def require_refusal(self, _):
        self.set_name("stranger")
        self.refused(self.guest, self.connect, self.refusal)
        self.set_name("client")

    def grow(self, server, script):
        server.sh(replace(script.splitlines()[0], "db", self.group))
        self.guest.until(f"{self.rescan}; [ $(blockdev --getsize64 {self.path}) = {2**30} ]")


class Iscsi(BlockClient):
    heading, group, refusal = "Export a disk with iSCSI", "lun", "authorization failure"
    path = "/dev/disk/by-path/ip-192.0.2.103:3260-iscsi-iqn.2026-01.org.example:lun-lun-0"
    rescan = "iscsiadm --mode session --rescan"

    def set_name(self, name):
        self.guest.sh(
            f"""echo InitiatorName=iqn.2026-01.org.example:{name} >/etc/iscsi/initiatorname.iscsi
            systemctl restart iscsid"""
        )


class Nvme(BlockClient):
    heading, group, refusal = "Export a disk with NVMe/TCP", "fast", "/dev/nvme-fabrics"
    path, rescan = "/dev/disk/by-id/nvme-Linux_fast", "nvme ns-rescan /dev/nvme0"

    def set_name(self, name):
        self.guest.sh(f"echo nqn.2026-01.org.example:{name} >/etc/nvme/hostnqn")


CLIENTS = {client.group: client for client in (Postgres, Nfs, Iscsi, Nvme)}
