#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd detach cuts off no user of a device, and the device does not depend on its record."""
from node_vm import NodeVm

from gpt_image import make_image
from hosts import Host
from qbdtest import main, require, say

RECORDS = "/var/lib/qbd/attach"
SECOND = "--root /second"


def put(device):
    return f"dd if=/dev/zero of={device} bs=4k seek=1 count=1 oflag=direct conv=notrunc"


def lose_device(vm, number):
    """A reboot also leaves a record without a device."""
    vm.sh(f"qbd detach --force /dev/nbd{number} --root /nowhere")
    vm.expect(f"test ! -e /sys/block/nbd{number}/pid")


def require_device(vm, arguments, device):
    said = vm.sh(f"qbd attach {arguments}").stdout
    require(said.split()[-1] == device, said)


def hidden_users(vm, storage):
    vm.sh("qbd attach vm1 && losetup /dev/loop0 /dev/nbd0p1")
    vm.require_failure("qbd detach vm1", "in use by /dev/loop0")
    vm.sh(f"{put('/dev/loop0')} && losetup -d /dev/loop0")
    opener = vm.sh("exec 4</dev/nbd0; sleep 100000 >/dev/null 2>&1 & echo $!").stdout.strip()
    vm.require_failure("unshare -pf --mount-proc qbd detach vm1", "a container or the kernel")
    vm.sh(f"kill {opener}")
    vm.expect(f"test ! -e /proc/{opener}")
    vm.sh(f"{put('/dev/nbd0p1')} && blockdev --setro /dev/nbd0 && qbd detach vm1")


def disk_of_a_guest(vm, storage):
    hidden = "test -L /dev/qbd/.guest-nbd0 && test ! -e /sys/block/nbd0/nbd0p1"
    vm.sh(f"qbd attach vm1 --guest && {hidden}")
    lose_device(vm, 0)
    vm.sh(f"qbd attach vm1 && {hidden} && qbd detach vm1 && qbd attach vm1")
    vm.sh(f"test ! -L /dev/qbd/.guest-nbd0 && test -b /dev/nbd0p1 && {put('/dev/nbd0p1')}")
    vm.sh("qbd detach vm1")


def swap(vm, storage):
    vm.sh("qbd attach db && mkfs.ext4 -q /dev/nbd0 && mount -t ext4 /dev/nbd0 /mnt")
    vm.sh("for f in 'a b' c; do dd if=/dev/zero of=\"/mnt/$f\" bs=1M count=1; done")
    vm.sh("losetup /dev/loop0 /mnt/c")
    for path in "/mnt/a b", "/dev/loop0":
        vm.sh(f"mkswap '{path}' && swapon '{path}'")
        vm.require_failure("qbd doctor --timeout 2m", f"swapoff {path}")
        vm.require_failure("qbd detach db", "as swap")
        vm.sh(f"swapoff '{path}'")
    vm.sh("losetup -d /dev/loop0 && umount /mnt")


def lost_record(vm, storage):
    vm.sh(f"rm {RECORDS}/*.json")
    require_device(vm, "db", "/dev/nbd0")
    vm.sh(f"qbd host restart && {put('/dev/nbd0')}")


def taken_number_and_read_only_record(vm, storage):
    lose_device(vm, 0)
    vm.sh("qbd attach vm1 /dev/nbd0")
    vm.require_failure("qbd attach db /dev/nbd0", "in use by vm1")
    vm.sh(f"mount --bind {RECORDS} {RECORDS} && mount -o remount,bind,ro {RECORDS}")
    require_device(vm, "db", "/dev/nbd1")
    vm.sh(f"qbd host restart && {put('/dev/nbd1')} && qbd detach --force db && qbd detach vm1")
    require(not storage.json("volume", "show", "db")["attached_to"], "db is still attached")
    vm.sh(f"umount -l {RECORDS} && qbd detach db && qbd detach vm1")


def two_hosts_on_one_kernel(vm, storage):
    vm.join("second", SECOND)
    vm.sh("qbd attach db --guest")
    lose_device(vm, 0)
    require_device(vm, f"db --guest --beside {vm.name} {SECOND}", "/dev/nbd0")
    vm.sh(f"qbd detach db && {put('/dev/nbd0')} && qbd detach db {SECOND}")


def fenced_device(vm, storage):
    vm.sh("qbd attach db && losetup /dev/loop0 /dev/nbd0")
    storage.qbd("detach", "--force", "db")
    vm.require_failure("qbd attach db", "still in use")
    vm.sh("losetup -d /dev/loop0")
    vm.expect("test ! -e /sys/block/nbd0/pid")
    vm.sh("qbd attach db --foreground; test $? = 3")
    vm.sh(f"qbd attach db && {put('/dev/nbd0')}")


def reused_name(vm, storage):
    storage.qbd("volume", "rename", "db", "old")
    storage.qbd("volume", "create", "db", "8M", "--replicas", 1)
    vm.require_failure("exec 4</dev/nbd0; qbd attach db", "an earlier volume")
    vm.sh("qbd attach db && test $(blockdev --getsize64 /dev/qbd/db) = 8388608")


def scenario(t):
    storage, image = Host(t, "storage"), make_image(t)
    storage.init("--fixed-address")
    storage.qbd("volume", "create", "db", "32M", "--replicas", 1)
    storage.qbd("volume", "import", image, "vm1", "--replicas", 1)
    vm = NodeVm(t, storage, ["mkfs.ext4"], ["loop"])
    vm.boot()
    for step in (
        hidden_users,
        disk_of_a_guest,
        swap,
        lost_record,
        taken_number_and_read_only_record,
        two_hosts_on_one_kernel,
        fenced_device,
        reused_name,
    ):
        say(step.__name__.replace("_", " "))
        step(vm, storage)


main(scenario)
