#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A claim stays thin when the real node plugin formats it or grows it, on a disk of 2 GiB."""
import os

from csitest import mount

from hosts import Host
from qbdtest import MIB, main, require, say
from test_node import Rig, Volume

GROWN_MIB, THIN_MIB = 100 << 10, 300


def written_mib(rig):
    sectors = rig.sh("awk '{ print $7 }' /sys/block/nbd*/stat").stdout.split()
    return sum(map(int, sectors)) * 512 / MIB


def require_thin(rig, volume, written_before_mib):
    """The kernel would begin to zero inode tables within five seconds, unless the option is off."""
    rig.sh(
        f"sleep 6; sync; grep -E '{volume.staging} (xfs|.*noinit_itable)' /proc/mounts", timeout=300
    )

    # The used space lags behind the writes, so the kernel's count is checked too.
    used_mib = rig.storage.json("volume", "show", volume.name)["used_bytes"] // MIB
    new_mib = written_mib(rig) - written_before_mib
    result = f"{volume.name} uses {used_mib} MiB after {new_mib:.0f} MiB of writes"
    require(used_mib < THIN_MIB and 0 < new_mib < THIN_MIB, result)
    say(result)


def claim_grows(rig, name, fs_type, size, old_options=None):
    """`old_options` are those with which an earlier version has mounted it."""
    before = written_mib(rig)
    volume = Volume(rig, name, mount(fs_type, flags=["discard"]), size).grant().up()
    rig.sh(f"cp /tmp/data {volume.target}/file")
    if old_options:
        rig.sh(f"mount -o remount,{old_options} {volume.staging}")

    rig.storage.qbd("volume", "resize", name, f"{GROWN_MIB}M")
    volume.expand(GROWN_MIB)
    require(volume.total_mib() > GROWN_MIB * 0.9, f"{name} has {volume.total_mib()} MiB")
    rig.sh(f"grep '{volume.staging} .*discard' /proc/mounts")
    require_thin(rig, volume, before)

    volume.down()
    volume.up()
    rig.sh(f"cmp /tmp/data {volume.target}/file")
    require_thin(rig, volume, before)
    volume.down()


def large_claim_is_formatted(rig, fs_type):
    before = written_mib(rig)
    volume = Volume(rig, f"large-{fs_type}", mount(fs_type), "1T").grant().up()
    require_thin(rig, volume, before)
    volume.down()


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--capacity", "2G")
    rig = Rig(t, storage=storage)
    os.remove(f"{rig.vm.root}/opt/mkfs.xfs")  # The log must have its real size.
    rig.vm.boot()
    rig.install_driver()
    rig.sh("head -c 262144 /dev/urandom >/tmp/data")

    claim_grows(rig, "ext4", "ext4", "64M")
    claim_grows(rig, "old", "ext4", "64M", "init_itable=10")
    claim_grows(rig, "xfs", "xfs", "300M")  # The controller gives a claim of XFS at least this.
    for fs_type in "ext4", "xfs":
        large_claim_is_formatted(rig, fs_type)


main(scenario)
