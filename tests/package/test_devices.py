#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""No failure during a resize or a shutdown hangs a client host with systemd, or loses a file.

The volume db has a logical volume with a file system, to which a load adds synced files. The volume
raw has 32 writers that read each write back. Its IOPS limit makes the kernel wait during a resize.
"""
import os
import shlex
import signal

import deb
from hosts import Host
from machine import Machine
from qbdtest import BIN, main, require, run, say

ADDRESS, STORAGE = "192.0.2.11", "192.0.2.12"
FRONTEND, SERVICE = "qbd-nbdserver@app-frontend", "qbd-devices"
RESIZES = 20
FILES = """
while file=$(mktemp -p /srv); do
    echo $file | dd of=$file conv=fsync status=none
    echo $file >>/root/synced
    sleep 2
done
"""
# A resize waits for the queue in several children of the service, one after the other. This script
# returns when it has seen the Nth of them, or else when the resize is over.
AWAIT_FREEZE = """
declare -A seen
until read size </sys/block/nbd1/size; [ $size = {sectors} -o ${{#seen[@]}} -ge {nth} ]; do
    while read p; do
        read function </proc/$p/wchan || true
        [[ $function != *freeze_queue* ]] || seen[$p]=1
    done </sys/fs/cgroup/system.slice/qbd-devices.service/cgroup.procs 2>/dev/null || true
done
echo "${{#seen[@]}} children have waited, and the device has $size sectors"
"""


class Rig:
    def __init__(self, t):
        self.m = Machine(t, deb.build(), "app", ADDRESS, [STORAGE], [f"{BIN}/rewrite"])
        self.sh, self.until, self.size_mib = self.m.sh, self.m.until, 128
        self.storage = Host(t, "storage", STORAGE)
        self.storage.init("--fixed-address")
        self.storage.qbd("volume", "create", "db", "128M", "--replicas", 1)
        self.storage.qbd("volume", "create", "raw", "128M", "--replicas", 1, "--iops-limit", 40)
        self.m.boot()
        self.sh("dpkg -i qbd_*.deb")
        self.sh(f"qbd cluster join --name app {self.storage.token('--role', 'client')}")
        self.sh("systemctl enable --now qbd-attach@db; udevadm settle; vgcreate data /dev/qbd/db")
        self.sh("lvcreate -n lv -L 64M data; mkfs.ext4 -q /dev/data/lv; touch synced")
        self.mount()

    def mount(self):
        """Checks the synced files, and starts the load that adds more."""
        self.until("[ -e /dev/data/lv ]")  # After a boot, the host must activate it by itself.
        self.sh("mount /dev/data/lv /srv; xargs -r cat <synced | cmp - synced; wc -l synced")
        self.sh(f"systemd-run --unit=files bash -eo pipefail -c {shlex.quote(FILES)}")
        self.require_files()

    def require_files(self):
        self.until(f"[ $(wc -l <synced) -gt {self.sh('wc -l <synced')} ]")

    def start_writers(self):
        self.sh("qbd attach raw /dev/nbd1; systemd-run --unit=writers /root/rewrite /dev/nbd1")

    def require_failed_writers(self):
        self.until("systemctl -q is-failed writers")
        require("acknowledged" not in self.sh("journalctl -u writers -o cat"), "a write was lost")
        self.sh("systemctl reset-failed writers")

    def begin_resize(self, nth, then=""):
        self.size_mib += 4
        self.storage.qbd("volume", "resize", "raw", f"{self.size_mib}M")
        self.sh(AWAIT_FREEZE.format(sectors=self.size_mib * 2048, nth=nth) + then)

    def finish_resize(self):
        self.until(f"grep -qx {self.size_mib * 2048} /sys/block/nbd1/size")
        self.sh("dd if=/dev/nbd1 of=/dev/null bs=4k count=1 iflag=direct status=none")
        self.sh("systemctl is-active writers; systemctl is-active files")


def kill(unit):
    return f"kill -9 $(</sys/fs/cgroup/system.slice/{unit}.service/cgroup.procs) || true"


KILL_FRONTEND = kill(f"*/{FRONTEND}")


def front_end_is_killed(rig):
    rig.start_writers()
    for i in range(RESIZES):
        rig.begin_resize(1 + i % 3, KILL_FRONTEND)
        rig.finish_resize()


def service_is_killed(rig):
    for nth in 1, 2:
        rig.begin_resize(nth, kill(SERVICE))
        rig.finish_resize()
    rig.sh(f"systemctl restart qbd-shutdown qbd-encrypted {SERVICE}; qbd host restart")
    rig.finish_resize()


def majority_is_lost(rig):
    replica = next(rig.storage.pids("*-disk1"))
    rig.begin_resize(2)
    os.kill(replica, signal.SIGSTOP)
    rig.until("qbd attach --list | grep 'raw.*waiting'")
    require("nbd_genl" not in rig.sh("cat /proc/*/stack 2>&1 | grep nbd_ || true"), "it is locked")
    os.kill(replica, signal.SIGCONT)
    rig.finish_resize()


def host_is_fenced(rig):
    rig.begin_resize(1)
    rig.storage.qbd("detach", "--force", "raw")
    rig.require_failed_writers()
    rig.sh(f"qbd detach --force raw; {KILL_FRONTEND}")
    rig.require_files()


def device_is_detached_by_force(rig):
    rig.until(f"systemctl -q is-active {FRONTEND}")
    rig.start_writers()
    rig.begin_resize(1, "qbd detach --force raw")
    rig.require_failed_writers()
    rig.require_files()


def reboot_with_the_cluster(rig):
    rig.sh("echo /srv/unsynced | tee /srv/unsynced >>synced")
    require("qbd: volume" not in rig.m.shut_down(), "the shutdown has given up on a device")
    rig.m.boot()
    rig.mount()


def reboot_without_the_cluster(rig):
    """systemd unmounts the encrypted volume early, and the logical volume late."""
    rig.storage.qbd("volume", "create", "vault", "32M", "--replicas", 1)
    rig.sh("head -c 32 /dev/urandom >key")
    rig.sh("mkfs.ext4 -q $(qbd attach vault /dev/nbd2 --key-file key --format)")
    rig.sh("mount -o _netdev /dev/mapper/qbd-vault /mnt; echo lost | tee /mnt/lost >/srv/lost")
    run(["ip", "link", "set", rig.m.tap, "down"])
    console = rig.m.shut_down()
    require("writes that were not synced are lost" in console, console[-3000:])
    run(["ip", "link", "set", rig.m.tap, "up"])
    rig.m.boot()
    rig.mount()


def scenario(t):
    rig = Rig(t)
    for step in (
        reboot_with_the_cluster,
        reboot_without_the_cluster,
        front_end_is_killed,
        service_is_killed,
        majority_is_lost,
        host_is_fenced,
        device_is_detached_by_force,
    ):
        say(step.__name__.replace("_", " "))
        step(rig)


main(scenario)
