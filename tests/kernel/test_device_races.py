#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Commands, device services and a shutdown that overlap never cut off or revive a device."""
from node_vm import KILL_SERVICE, SERVICE, NodeVm

from hosts import Host
from qbdtest import main, require, say

RECORDS = "/var/lib/qbd/attach"
COPIES = "$(find /run /var/lib/qbd -name .records)"
PROGRAMS = ["cryptsetup", "dmsetup", "flock"]
MODULES = ["ecb", "xts", "aesni_intel", "algif_skcipher", "dm_crypt", "loop"]


def put(device):
    return f"dd if=/dev/zero of={device} bs=4k seek=1 count=1 oflag=direct conv=notrunc"


def detach_stops_waiting_unit(vm, storage):
    vm.sh("qbd attach a /dev/nbd0 && qbd detach --force /dev/nbd0 --root /nowhere")
    vm.kill_frontend()
    vm.spawn("unit", "NOTIFY_SOCKET=/nowhere qbd attach a --foreground")
    vm.expect('grep -q "POSIX.*:$(stat -c %i /run/qbd-attach-nbd0) " /proc/locks')
    vm.sh("qbd detach a && qbd cluster start")
    vm.finish("unit", status=3)


def two_commands_attach_one_volume(vm, storage):
    """The second command begins at various steps of the first one, and may name another device."""
    for turn in range(20):
        vm.sh(KILL_SERVICE)
        device = "/dev/nbd7" if turn % 2 else ""
        vm.sh(f"qbd attach a & usleep {turn * 15000}; qbd attach a {device}; wait")

        devices = vm.sh("ls /sys/block/nbd*/pid").stdout.split()
        require(len(devices) == 1, f"the volume has several devices: {devices}")
        vm.sh(f"{put('/dev/qbd/a')} && qbd detach a")


def encrypted_volume_follows_read_only_device(vm, storage):
    vm.sh("qbd attach a /dev/nbd1 && blockdev --setro /dev/nbd1 && qbd detach a")
    vm.sh("head -c 32 /dev/urandom >/key")
    vm.sh("qbd attach vault /dev/nbd1 --key-file /key --format", timeout=300)
    vm.sh(f"{put('/dev/mapper/qbd-vault')} && qbd detach vault")


def device_without_record_gets_no_new_token(vm, storage):
    vm.sh("qbd attach b /dev/nbd2")
    vm.sh(f"rm {COPIES}/*.json {RECORDS}/*.json")
    vm.expect("grep -q 'nbd2 has no connection' /var/lib/qbd/logs/devices.log")
    vm.spawn("old", put("/dev/nbd2"))
    storage.qbd("detach", "--force", "b")
    vm.sh("qbd attach b /dev/nbd3; qbd detach --force /dev/nbd3 --root /nowhere; true")
    vm.finish("old", status=1)
    vm.sh("qbd detach b")


def name_is_reused_before_the_device_notices(vm, storage):
    """The device service misses the fence, and finds only that its volume no longer exists."""
    storage.qbd("volume", "create", "reused", "8M", "--replicas", 1)
    vm.sh("qbd attach reused")
    vm.sh(f"kill -STOP $({SERVICE})")
    storage.qbd("detach", "--force", "reused")
    storage.qbd("volume", "delete", "reused", "--yes")
    storage.qbd("volume", "create", "reused", "8M", "--replicas", 1)

    vm.sh(f"kill -CONT $({SERVICE})")
    vm.sh(f"qbd attach reused && {put('/dev/qbd/reused')} && qbd detach reused")


def service_restores_lost_fallback(vm, storage):
    vm.sh(f"qbd attach a && rm {COPIES}/*.json && {KILL_SERVICE}; qbd cluster start")
    vm.expect(f"ls {COPIES}/*.json")
    vm.sh(f"rm {RECORDS}/*.json && qbd host restart && {put('/dev/qbd/a')} && qbd detach a")


def shutdown_flushes_all_devices_first(vm, storage):
    vm.sh("qbd attach a /dev/nbd4 && qbd attach vault /dev/nbd5")
    # The lock of a freeze delays the flush of one device by 10 s.
    lock = "/run/qbd-freeze-$(cat /sys/block/nbd5/dev)"
    vm.spawn("lock", f"flock {lock} sh -c 'touch /run/locked; exec sleep 100000'")
    vm.expect("test -e /run/locked")
    start = int(vm.sh("date +%s").stdout)
    vm.spawn("shutdown", "qbd devices --shutdown")
    vm.expect("test ! -e /sys/block/nbd4/pid")
    vm.sh(f"test $(date +%s) -ge {start + 10}")
    vm.finish("shutdown")
    vm.expect("test ! -e /sys/block/nbd5/pid")


def shutdown_tells_that_only_sync_hangs(vm, storage):
    """A suspended mapping with dirty pages stands for a file system that does not respond."""
    vm.sh("qbd attach b /dev/nbd6 && truncate -s 1M /run/file && losetup /dev/loop0 /run/file")
    vm.sh("dmsetup create stuck --noudevsync --table '0 2048 linear /dev/loop0 0'; dmsetup mknodes")
    vm.sh("sleep 100000 <>/dev/mapper/stuck >/dev/null 2>&1 &")
    vm.sh("dd if=/dev/zero of=/dev/mapper/stuck bs=4k count=1 conv=notrunc")
    vm.sh("dmsetup suspend --nolockfs --noudevsync stuck")
    vm.spawn("shutdown", "qbd devices --shutdown")
    said = vm.finish("shutdown", status=1)
    require("is flushed, but" in said and "could not be flushed" not in said, said)


STEPS = (
    detach_stops_waiting_unit,
    two_commands_attach_one_volume,
    encrypted_volume_follows_read_only_device,
    device_without_record_gets_no_new_token,
    name_is_reused_before_the_device_notices,
    service_restores_lost_fallback,
    shutdown_flushes_all_devices_first,
    shutdown_tells_that_only_sync_hangs,
)


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address")
    for name in "a", "b", "vault":
        storage.qbd("volume", "create", name, "32M", "--replicas", 1)
    vm = NodeVm(t, storage, PROGRAMS, MODULES)
    vm.boot()
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(vm, storage)


main(scenario)
