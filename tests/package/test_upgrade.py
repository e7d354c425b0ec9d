#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Upgrades three machines with systemd from the package of an earlier release to this build's.

    test_upgrade.py COMMIT

The upgrade follows the guide, host by host, and ends by raising the format level. Meanwhile, the
first host verifies its writes to a mounted file system. The second host has a raw device with a
writer that uses io_uring, whose writes a new kernel fails most easily.
"""
import os
import re
import shlex
import sys

import deb
from guide import guide
from machine import Machine
from qbdtest import BIN, main, require, run
from upgrades import build_baseline, highest_level

SMALL = "--wal-size 64M --extent-size 64M --capacity 4G"
# The commands of the earlier release are not those of the present guide.
MOUNT = """
systemctl enable --now qbd-attach@db
mkfs.ext4 -q -E nodiscard,lazy_journal_init -N 8192 /dev/qbd/db
echo '/dev/qbd/db /srv/db ext4 _netdev,nofail,x-systemd.device-timeout=infinity 0 2' >>/etc/fstab
systemctl daemon-reload
mount --mkdir /srv/db
"""
# It writes and reads past the page cache, and ends at the first error. /root/sums lists each file.
LOAD = """
for ((n = 0; ; n++)); do
    head -c 64K /dev/urandom >/run/block
    dd if=/run/block of=/srv/db/$n bs=64K oflag=direct conv=fsync status=none
    dd if=/srv/db/$n bs=64K iflag=direct status=none | cmp - /run/block
    sha256sum </run/block | sed "s|-|/srv/db/$n|" >>/root/sums
    [ ! -e /run/stop ] || exit 0
    sleep 1
done
"""
# A process whose program the package has replaced shows "(deleted)".
OLD_PROCESSES = "readlink /proc/[0-9]*/exe | grep -c '/qbd.*(deleted)' || true"
WRITES = "$(awk '{ print $5 }' /sys/block/nbd0/stat)"


def wait(m, condition):
    m.sh(f"timeout 500 bash -c {shlex.quote(f'until {condition}; do sleep 5; done')}")


def wait_healthy(m):
    wait(m, "qbd status --check")


def keeps_writing(m):
    before = m.sh(f"echo {WRITES}")
    wait(m, f"[ {WRITES} -gt {int(before) + 8} ] || ! systemctl -q is-active load")
    m.sh("systemctl is-active load")


def deploy(machines):
    first = machines[0]
    for number, m in enumerate(machines, 11):
        m.boot()
        m.sh("mkdir old; mv old.deb old; apt install ./old/old.deb; qbd --version")
        verb = "init" if m is first else f"join {first.sh('qbd cluster token 2>/dev/null')}"
        m.sh(f"qbd cluster {verb} --address 192.0.2.{number} {SMALL} /srv/qbd/disk1")
    wait_healthy(first)
    first.sh("qbd volume create db 1G; qbd volume create raw 64M")


def start_loads(a, b):
    a.sh(MOUNT)
    a.sh(f"systemd-run --unit=load --remain-after-exit bash -eo pipefail -c {shlex.quote(LOAD)}")
    b.sh("qbd attach raw")
    b.sh("systemd-run --unit=load /root/ring_rewrite /dev/nbd0")


def upgrade(m):
    m.sh("".join(guide("upgrade", "Upgrade each host")))
    require(m.sh(OLD_PROCESSES) == "0", f"{m.name} still runs a program of the earlier package")
    m.require_running()


def finish_loads(a, b):
    a.sh("touch /run/stop; while systemctl show -p SubState load | grep -q run; do sleep 1; done")
    require(a.sh("systemctl show --value -p SubState load") == "exited", "the load has failed")
    b.sh("systemctl stop load; journalctl -u load | grep 'each read back'")
    b.sh("grep -x 1024 /sys/block/nbd0/queue/max_sectors_kb; qbd detach raw")


def require_no_io_error(m):
    log = m.sh("journalctl -q _TRANSPORT=kernel --grep 'nbd|EXT4'")  # It covers all boots.
    require(not re.search("I/O error|EXT4-fs error|recovery complete", log), "the kernel complains")


def scenario(t):
    tree = build_baseline(t, sys.argv[1])
    built = run([tree / "tools/packaging/build-deb", tree / "build/release"], timeout=600)
    old = t.path("old.deb")
    os.symlink(built.stdout.split()[0], old)
    new, files = deb.build(), [old, f"{BIN}/ring_rewrite"]
    machines = [Machine(t, new, f"host-{n}", f"192.0.2.1{n}", [], files) for n in (1, 2, 3)]
    a, b, c = machines
    deploy(machines)
    start_loads(a, b)
    for m in machines:
        keeps_writing(a)
        keeps_writing(b)
        upgrade(m)
    together = "qbd snapshot create db,raw@both"
    if highest_level(tree / "build/release/bin") == 1:
        require("qbd cluster upgrade" in a.sh(together, status=1), "the refusal gives no advice")
    c.confirm("".join(guide("upgrade", "Raise the level")))
    a.sh(together)
    keeps_writing(a)
    keeps_writing(b)
    finish_loads(a, b)
    a.reboot()
    wait(a, "findmnt /srv/db")
    a.sh("sha256sum --quiet --check /root/sums; wc -l /root/sums")
    wait_healthy(a)
    for m in a, b:
        require_no_io_error(m)


main(scenario)
