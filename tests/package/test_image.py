#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""containerd imports the image of this build, and runs a local cluster from it.

The containers see only the image and one directory for data. The test runs in its own namespaces,
so no container or mount outlives it.
"""
import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

sys.path.append(os.path.join(os.path.dirname(__file__), "..", "csi"))

import deb  # noqa: E402
import portable  # noqa: E402
from kube import unpack  # noqa: E402
from qbdtest import MIB, main, require, run, say, wait_until  # noqa: E402

PACKAGING = f"{deb.SOURCE}/tools/packaging"
CONTAINERD = 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n'

HELPERS = """
for program in qbd qbd-csi qbd-manager qbd-nbdserver qbd-replica bash cryptsetup fsck mount \
    qemu-img qemu-nbd /sbin/modprobe tar umount; do
    $program --version
done
dmsetup --help
awk 'BEGIN { exit 0 }'
truncate -s 300M ext4 xfs
mkfs.ext4 -q ext4
e2fsck -fp ext4
mkfs.xfs -q xfs
xfs_repair -n xfs
rm ext4 xfs
"""

# The data enters and leaves through qcow2, for which qbd runs the tools of qemu in its sandbox.
CLUSTER = """
export QBD_DIR=/data/cluster
qbd local start --size 64M --wal-size 64M --extent-size 64M
qemu-img convert -n -f raw -O raw written "$(qbd local uri)"
qbd local kill replica-1
qbd volume export vol0 exported.qcow2
qbd local restart replica-1
qbd volume import exported.qcow2 copy
qemu-img convert -f raw -O raw "$(qbd local uri --volume copy)" imported
mkdir backups
qbd backup create vol0 /data/backups
qbd local stop
"""

OPEN_BACKUP = """
export TMPDIR=/tmp
qbd backup open /data/backups vol0 >open.log &
until uri=$(grep -o 'nbd+unix:[^ ]*' open.log); do kill -0 $!; sleep 0.1; done
qemu-img convert -f raw -O raw "$uri" opened
kill $!
wait $!
"""


# The server of a ReadWriteMany claim must answer a call of the procedure NULL of NFS version 4.
# The relay answers that call itself, so both are asked.
NFS_CALL = struct.pack(">11I", 1 << 31 | 40, 1, 0, 2, 100003, 4, 0, 0, 0, 0, 0)
NFS_REPLY = struct.pack(">7I", 1 << 31 | 24, 1, 1, 0, 0, 0, 0)
NFS_SERVER = """
mkdir -p /run/share
touch /run/share/nodes
HOSTNAME=server bash nfs-server.sh >nfs.log 2>&1 &
for port in 2050 7449; do
    until (exec 3<>/dev/tcp/127.0.0.1/$port && cat call >&3 && head -c 28 <&3) >reply$port &&
        [ -s reply$port ]; do
        kill -0 $! || { cat nfs.log >&2; exit 1; }
        sleep 0.1
    done
done
"""


def enter_namespaces():
    if os.getpid() == 1:
        run(["mount", "-t", "tmpfs", "run", "/run"])
        return

    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0 or run([*unshare, "true"], check=False).returncode != 0:
        deb.skip("containerd needs root and namespaces")
    os.execvp("unshare", [*unshare, sys.executable, *sys.argv])


def build_image(t):
    deb.need("mmdebstrap")
    package = portable.build().deb
    return run([f"{PACKAGING}/build-image", "--output", t.dir, package], 1800).stdout.strip()


class Containerd:
    """Its containers run the image of `archive`, in the directory `data`."""

    def __init__(self, t, archive):
        unpack("containerd")
        unpack("runc")
        self.data = Path(t.path("data"))
        self.data.mkdir()

        # The native snapshotter also works if the test's directory is on an overlay.
        os.environ["CONTAINERD_SNAPSHOTTER"] = "native"
        Path(t.path("containerd.toml")).write_text(CONTAINERD)
        options = ["--config", t.path("containerd.toml"), "--root", t.path("containerd")]
        log = Path(t.path("containerd.log"))
        t.on_failure.append(lambda: print(f"--- containerd\n{log.read_text()[-3000:]}"))
        with log.open("w") as output:
            t.popen(["containerd", *options], stdout=output, stderr=output)
        wait_until(
            "containerd answers", lambda: not run(["ctr", "version"], check=False).returncode
        )

        run(["ctr", "images", "import", archive], 600)
        version = os.path.basename(archive).removeprefix("qbd-").removesuffix("-image.tar")
        self.image = f"localhost/qbd:{version}"

    def run(self, *command, more_options=()):
        # The chart also makes the root read-only.
        options = ["--rm", "--read-only", "--cwd", "/data"]
        options += ["--mount", f"type=bind,src={self.data},dst=/data,options=rbind:rw"]
        options += ["--mount", "type=tmpfs,src=tmpfs,dst=/tmp", *more_options]

        # The name becomes that of a cgroup, which the whole machine shares.
        name = f"qbd-{os.urandom(8).hex()}"
        return run(["ctr", "run", *options, self.image, name, *command], 900).stdout

    def sh(self, script):
        return self.run("sh", "-exc", script)


def check_accounts(containerd):
    """The image has the accounts that the package would create."""
    for line in Path(PACKAGING, "systemd/sysusers.conf").read_text().splitlines():
        kind, name, third = line.split()[:3]
        if kind == "u":
            containerd.sh(f'[ "$(id -gn {name})" = {name} ]')
        elif kind == "m":
            containerd.sh(f"id -Gn {name} | grep -w {third}")


def check_system_files(containerd):
    containerd.sh("grep -q 'BEGIN CERTIFICATE' /etc/ssl/certs/ca-certificates.crt")
    containerd.sh("dpkg-query --show qbd libssl3 qemu-utils")


def low_port_network(t):
    """Returns a network namespace in which each client gets a low port, as the server demands.
    Like a pod, it has an address of its own, without which the server resolves no address."""
    script = """ip link set lo up
        ip address add 192.0.2.1/32 dev lo
        echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start
        echo 600 1023 >/proc/sys/net/ipv4/ip_local_port_range
        echo ready; exec sleep infinity"""
    holder = t.popen(["unshare", "--net", "sh", "-ec", script], stdout=subprocess.PIPE)
    require(holder.stdout.readline(), "cannot create a network namespace")
    return f"/proc/{holder.pid}/ns/net"


def check_nfs_server(t, containerd):
    """csi/shared_files tests the server with clients, but not in this image."""
    shutil.copy(f"{PACKAGING}/helm/qbd-csi/files/nfs-server.sh", containerd.data)
    (containerd.data / "call").write_bytes(NFS_CALL)
    options = ["--cap-add", "CAP_DAC_READ_SEARCH", "--with-ns", f"network:{low_port_network(t)}"]
    options += [
        "--mount",
        f"type=bind,src={t.mount('export', 16 * MIB)},dst=/tmp/export,options=rbind:rw",
    ]
    containerd.run("bash", "-ec", NFS_SERVER, more_options=options)

    for port in 2050, 7449:
        reply = (containerd.data / f"reply{port}").read_bytes()
        require(reply == NFS_REPLY, f"the NFS server has refused the call at the port {port}")
    log = (containerd.data / "nfs.log").read_text()
    require(":CRIT :" not in log, f"the NFS server has no export, or no locks: {log}")
    say("the NFS server answers")


def check_cluster(containerd):
    written = os.urandom(8 * MIB) + bytes(56 * MIB)
    (containerd.data / "written").write_bytes(written)

    containerd.sh(CLUSTER)
    require((containerd.data / "imported").read_bytes() == written, "the imported volume differs")
    say("the data has passed through a cluster, an export and an import")

    containerd.sh(OPEN_BACKUP)
    require((containerd.data / "opened").read_bytes() == written, "the open backup differs")
    say("a second container has opened the backup")


def scenario(t):
    archive = build_image(t)
    say(f"built {archive}")
    containerd = Containerd(t, archive)

    require("Usage: qbd" in containerd.run(), "the default command does not print the help")
    containerd.sh(HELPERS)
    check_accounts(containerd)
    check_system_files(containerd)
    say("the programs start")

    check_nfs_server(t, containerd)
    check_cluster(containerd)


enter_namespaces()
main(scenario)
