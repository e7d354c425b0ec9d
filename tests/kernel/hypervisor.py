# SPDX-License-Identifier: Apache-2.0
"""Runs a libvirtd for a storage host, in namespaces in which it changes nothing on this machine.

There, `localhost` is the host's own address, and /var/lib/qbd is its directory. All hypervisors
share /run/shared, which holds their sockets.
"""
import os
import subprocess
import uuid

from qbdtest import BIN, run, wait_until

SETUP = """
hostname $NAME
for dir in /run /var/lib /var/log /var/cache; do mount -t tmpfs tmpfs $dir; done
mkdir /run/shared /run/etc /run/etc-work
mount --bind shared /run/shared
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work overlay /etc
ln -s "$ROOT" /var/lib/qbd
mkdir /run/qbd
ln -s "$ROOT/run/volumes" /run/qbd/volumes
rm -rf /etc/hosts /etc/libvirt
mkdir /etc/libvirt /run/shared/$NAME
echo "$HOSTS" >/etc/hosts
getent passwd libvirt-qemu || useradd --system --user-group libvirt-qemu
cat >/etc/libvirt/libvirtd.conf <<END
host_uuid = "$UUID"
unix_sock_dir = "/run/shared/$NAME"
auth_unix_rw = "none"
END
cat >/etc/libvirt/qemu.conf <<END
user = "root"
group = "root"
security_driver = "none"
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
END
# The shell stays the first process, because it must reap qemu.
libvirtd &
wait
"""


class Hypervisor:
    def __init__(self, t, host, hosts):
        self.test, self.name = t, host.name
        self.uri = f"qemu+unix:///system?socket=/run/shared/{host.name}/libvirt-sock"
        names = [f"{h.address} {h.name}{' localhost' * (h is host)}" for h in hosts]
        self.environment = os.environ | {
            "PATH": f"{BIN}:{os.environ['PATH']}:/usr/sbin:/sbin",
            "LC_ALL": "C",
            "LIBVIRT_DEFAULT_URI": self.uri,
            "NAME": host.name,
            "ROOT": host.dir,
            "HOSTS": "\n".join(names),
            "UUID": str(uuid.uuid4()),
        }
        os.makedirs(t.path("shared"), exist_ok=True)
        self.process = t.popen(
            "unshare --mount --uts --pid --kill-child --mount-proc bash -ec".split() + [SETUP],
            cwd=t.dir,
            env=self.environment,
            stderr=subprocess.STDOUT,
        )
        socket = t.path(f"shared/{host.name}/libvirt-sock")
        wait_until(f"libvirtd listens on {host.name}", lambda: os.path.exists(socket), 120, 0.1)

    def sh(self, script):
        """Runs commands on the hypervisor, and returns their output."""
        ns = f"/proc/{self.process.pid}/ns"
        enter = ["nsenter", f"--mount={ns}/mnt", f"--uts={ns}/uts", f"--pid={ns}/pid_for_children"]
        argv = [*enter, f"--wdns={self.test.dir}", "bash", "-ec", script]
        return run(argv, timeout=600, env=self.environment).stdout.strip()
