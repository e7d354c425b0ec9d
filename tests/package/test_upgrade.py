#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Upgrades three hosts with systemd from the package of an earlier release to this build's.

    test_upgrade.py COMMIT

The upgrade follows the guide, host by host, and ends by raising the format level. The second host
is a virtual machine, and the others are containers. The machine verifies its writes to a mounted
file system meanwhile. It also has a raw device with a writer that uses io_uring, whose writes a new
kernel fails most easily.
"""
import os
import re
import shlex
import sys

import deb
from container import OLD_PROCESSES, Container
from guide import guide
from hosts import SMALL
from machine import Machine
from qbdtest import BIN, main, require, run, say
from upgrades import build_baseline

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


def wait(host, condition):
    host.sh(f"timeout 500 bash -c {shlex.quote(f'until {condition}; do sleep 5; done')}")


def wait_healthy(host):
    wait(host, "qbd status --check")


def deploy(hosts):
    first = hosts[0]
    for number, host in enumerate(hosts, 11):
        host.boot()
        host.sh("apt install ./old.deb; qbd --version")
        verb = "init" if host is first else f"join {first.sh('qbd cluster token 2>/dev/null')}"
        host.sh(f"qbd cluster {verb} --address 192.0.2.{number} {shlex.join(SMALL)} /srv/qbd/disk1")
    wait_healthy(first)
    first.sh("qbd volume create db 1G; qbd volume create raw 64M")


def start_loads(m):
    m.sh(MOUNT)
    # After a reload, systemd 252 cannot read a transient unit whose command has several lines.
    m.sh(f"echo {shlex.quote(LOAD)} >load")
    m.sh("systemd-run --unit=load-nbd0 --remain-after-exit bash -eo pipefail /root/load")
    m.sh("qbd attach raw /dev/nbd1; systemd-run --unit=load-nbd1 /root/ring_rewrite /dev/nbd1")


def keeps_writing(m):
    for device in "nbd0", "nbd1":
        writes = f"$(awk '{{ print $5 }}' /sys/block/{device}/stat)"
        is_running = f"systemctl is-active load-{device}"
        wait(m, f"[ {writes} -gt {int(m.sh(f'echo {writes}')) + 8} ] || ! {is_running} -q")
        m.sh(is_running)


def upgrade(host):
    require(host.sh(OLD_PROCESSES) == "0", "a program was replaced before the upgrade")
    install, restart = guide("upgrade", "Upgrade each host")[0].splitlines()
    host.sh(install)
    require(host.sh(OLD_PROCESSES) != "0", "the package has restarted the daemons")
    host.sh(restart)
    require(host.sh(OLD_PROCESSES) == "0", f"{host.name} still runs a program of the old package")
    host.sh("! systemctl --failed | grep qbd")


def finish_loads(m):
    state = "systemctl show --value -p SubState load-nbd0"
    m.sh(f"touch /run/stop; while {state} | grep -q running; do sleep 1; done")
    require(m.sh(state) == "exited", "the load has failed")
    m.sh("systemctl stop load-nbd1; journalctl --sync; journalctl -u load-nbd1 | grep 'read back'")
    m.sh("grep -x 1024 /sys/block/nbd1/queue/max_sectors_kb")
    # udev opens the device after the writer has closed it, and qbd detach refuses an open device.
    m.sh("udevadm settle --timeout=500; qbd detach raw")


def scenario(t):
    tree = build_baseline(t, sys.argv[1])
    built = run([tree / "tools/packaging/build-deb", tree / "build/release"], timeout=600)
    old, new = t.path("old.deb"), deb.build()
    os.symlink(built.stdout.split()[0], old)
    m = Machine(t, new, "host-2", "192.0.2.12", [], [old, f"{BIN}/ring_rewrite"])
    system = deb.system(deb.dependencies(new))
    first, last = (Container(t, system, f"host-{n}", [old, new], f"192.0.2.1{n}") for n in (1, 3))
    deploy([first, m, last])
    start_loads(m)
    for host in first, m, last:
        keeps_writing(m)
        upgrade(host)
    together = "qbd snapshot create db,raw@both"
    say(last.sh(guide("upgrade", "Raise the level")[0]))
    keeps_writing(m)
    finish_loads(m)
    # The emulated front end can be too slow for a snapshot, so the command is repeated. A failed
    # attempt may leave a snapshot, so each attempt uses a new name. compat/upgrade_* needs no
    # emulator, and requires that the first attempt succeeds under load.
    wait(first, f"{together}-$SECONDS")
    m.reboot()
    wait(m, "findmnt /srv/db")
    m.sh("sha256sum --quiet --check /root/sums; wc -l /root/sums")
    wait_healthy(first)
    log = m.sh("journalctl -q _TRANSPORT=kernel --grep 'nbd|EXT4'")  # It covers all boots.
    require(not re.search("I/O error|EXT4-fs error|recovery complete", log), "the kernel complains")
    for container in first, last:
        container.shut_down()


main(scenario)
