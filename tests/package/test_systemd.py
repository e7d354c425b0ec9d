#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Follows the guide on a virtual machine with systemd and a real kernel.

The commands come from the code blocks of docs/guide, so this test fails if the guide is wrong. The
machine is the first host of the cluster. The two other hosts run outside it, without systemd.
"""
import re
import shlex

import deb
from guide import guide, session_commands
from hosts import Host
from machine import SMALL_EXT4, Machine
from qbdtest import SCALE, main, require

ADDRESS, NEIGHBORS = "192.0.2.11", ["192.0.2.12", "192.0.2.13"]  # The first one is in deploy.md.
UNITS = ["qbd-replica@host-1-disk1", "qbd-nbdserver@host-1-frontend", "qbd-manager@host-1-manager"]
UNITS += ["qbd-renew", "qbd-devices", "qbd-attach@db"]
# It writes and reads past the page cache until /run/stop exists, and ends at the first error.
LOAD = """
until [ -e /run/stop ]; do
    head -c 64K /dev/urandom >/run/block
    dd if=/run/block of=/srv/db/load bs=64K oflag=direct conv=fsync status=none
    dd if=/srv/db/load bs=64K iflag=direct status=none | cmp - /run/block
    sleep 0.3
done
"""


def follow(m, page, heading):
    return m.sh("".join(guide(page, heading)))


def pids(m):
    return m.sh(f"systemctl show --value -p MainPID {' '.join(UNITS)} | xargs").split()


def wait_mounted(m, device, path):
    m.sh(f"timeout 400 sh -c 'until findmnt -S {device} -M {path}; do sleep 3; done'")


def deploy(t, m):
    init, join, create = session_commands("deploy", "Set up the cluster")
    token = re.search(r"qbd cluster join (\S+)", m.confirm(init))[1]
    hosts = [Host(t, f"host-{2 + i}", address) for i, address in enumerate(NEIGHBORS)]
    for host in hosts:
        words = shlex.split(join.replace("TOKEN", token).replace("/dev/", f"{host.dir}-"))
        host.qbd(*words[1:], *host.options(), "--fixed-address", timeout=600)
        token = host.token()
    m.sh(create)
    return hosts


def upgrade(t, m, hosts):
    before = pids(m)
    m.sh(f"systemd-run --unit=load --remain-after-exit bash -eo pipefail -c {shlex.quote(LOAD)}")
    m.sh("dpkg -i qbd_*.deb")
    require(pids(m) == before and "0" not in before, "the package has restarted a daemon")
    others = [t.popen(host.argv("host", "restart")) for host in hosts]
    follow(m, "upgrade", "Upgrade each host")
    require(all(p.wait(600 * SCALE) == 0 for p in others), "another host has failed to restart")
    require(not {"0", *before} & set(pids(m)), "a daemon was not restarted")
    m.sh("touch /run/stop; while systemctl show -p SubState load | grep -q run; do sleep 1; done")
    require(m.sh("systemctl show --value -p SubState load") == "exited", "the load has failed")


def check_data(m):
    wait_mounted(m, "/dev/nbd0", "/srv/db")
    m.sh("udevadm info --query=symlink /dev/nbd0 | grep -w qbd/db")
    m.sh("sha256sum --check /root/sums")
    log = m.sh("journalctl -q _TRANSPORT=kernel --grep 'nbd|EXT4'")  # It covers all boots.
    require(not re.search("I/O error|EXT4-fs error|recovery complete", log), "the kernel complains")


def use_encrypted_volume(m):
    wait_mounted(m, "/dev/mapper/qbd-vault", "/srv/vault")
    m.sh("cmp /srv/db/first /srv/vault/first")
    m.sh("systemctl restart qbd-attach@vault qbd-encrypted")
    follow(m, "attach", "Grow it, and return free space")
    m.sh("touch /srv/vault/unsynced")  # Only a freeze brings this file into the snapshot.
    require("unsynced" in follow(m, "attach", "Read an encrypted snapshot"), "it was not frozen")
    follow(m, "attach", "Close it")
    m.sh("echo wrong >/etc/luks/vault.key; systemctl start qbd-attach@vault", status=1)
    m.sh("systemctl is-failed qbd-attach@vault; systemctl reset-failed qbd-attach@vault")
    require("vault" not in m.sh("qbd attach --list"), "a wrong key has left an attachment")


def purge(m, hosts):
    require("has attached db" in m.sh("apt remove qbd", status=100), "the removal gives no reason")
    check_data(m)
    follow(m, "attach", "Detach a volume")
    files = "find /srv/qbd-drives /var/lib/qbd -type f ! -name '*.new' | sort"
    before = m.sh(files).split()
    follow(m, "install", "Remove the package")
    require(not m.sh("grep -s ^qbd /proc/[0-9]*/comm || true"), "a daemon still runs")
    require(set(before) <= set(m.sh(files).split()), "the purge has deleted files")
    follow(m, "install", "Install the package")
    m.sh("qbd cluster start")
    hosts[0].wait_healthy(300)
    m.sh("qbd attach db; mount /dev/qbd/db /srv/db")
    check_data(m)


def scenario(t):
    m = Machine(t, deb.build(), "host-1", ADDRESS, NEIGHBORS)
    m.connect_drives([0, 1])
    m.boot()
    follow(m, "install", "Install the package")
    hosts = deploy(t, m)
    m.sh(SMALL_EXT4)
    follow(m, "attach", "Attach and mount a new volume")
    follow(m, "attach", "Mount it at boot")
    m.sh("head -c 4M /dev/urandom >/srv/db/first; sha256sum /srv/db/first >/root/sums")
    hosts[0].wait_healthy(300)
    upgrade(t, m, hosts)
    hosts[0].wait_healthy(300)
    follow(m, "attach", "Create an encrypted volume")
    follow(m, "attach", "Open and mount it at boot")
    m.sh("cp /srv/db/first /srv/vault")
    # Only an orderly shutdown writes this file to the volume.
    m.sh("head -c 4M /dev/urandom >/srv/db/unsynced; sha256sum /srv/db/unsynced >>/root/sums")
    m.reboot()
    check_data(m)
    hosts[0].wait_healthy(300)
    # An emulated host that has just booted may answer so slowly that doctor reports it.
    m.sh("timeout 400 sh -c 'until qbd doctor; do sleep 10; done'")
    use_encrypted_volume(m)
    purge(m, hosts)
    m.require_running()


main(scenario)
