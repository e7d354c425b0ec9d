#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Two client hosts compete for a volume with qbd attach. They are root directories in one guest.

The second host is refused. After the first host is fenced, none of its writes takes effect. The
device also follows a new size, a limit and a new name. The second host freezes its file system for
a snapshot, which the first host attaches.
"""
from node_vm import SERVICE, NodeVm

from hosts import Host
from qbdtest import main, require, say

# This root directory is too long for the address of a socket.
SECOND = "--root /" + "second" * 20
QUEUE = "/sys/block/nbd1/queue"


def put(name, device):
    return f"dd if=/tmp/{name} of={device} bs=64k oflag=direct conv=notrunc"


def has(name, device):
    return f"dd if={device} bs=64k count=4 iflag=direct | cmp - /tmp/{name}"


def second_host_is_refused(vm, storage):
    vm.require_failure("qbd attach other", "has no volume")
    for _ in range(2):
        require(vm.sh("qbd attach vol0").stdout == "/dev/nbd0\n", "another device is printed")
    for option in "", "--shared":
        vm.require_failure(f"qbd attach vol0 {option} {SECOND}", f"exclusively to {vm.name}")


def first_host_is_fenced(vm, storage):
    opener = vm.sh("sleep 100000 <>/dev/nbd0 >/dev/null 2>&1 & echo $!").stdout
    vm.spawn("writer", f"while {put('old', '/dev/nbd0')}; do touch /run/wrote; done")
    vm.expect("test -e /run/wrote")
    vm.sh("test ! -e /run/writer.status")
    storage.qbd("detach", "--force", "vol0")
    vm.sh(f"qbd attach vol0 {SECOND} && {has('old', '/dev/nbd1')} && {put('new', '/dev/nbd1')}")
    vm.finish("writer")
    require(not vm.holds(put("old", "/dev/nbd0")), "the first host can still write")
    vm.sh(f"kill {opener}")
    vm.expect("test ! -e /sys/block/nbd0/pid")
    vm.expect("grep -q 'has lost its volume' /var/lib/qbd/logs/devices.log")
    vm.require_failure("qbd attach vol0", "exclusively to second")
    vm.require_failure("qbd attach vol0 --foreground", "stale token")  # The unit does this at boot.
    vm.sh(f"qbd detach vol0 && {has('new', '/dev/qbd/vol0')}")


def frozen_snapshot(vm, storage):
    """Only a frozen file system has the cached file, and needs no recovery when it is read-only."""
    vm.sh("mkfs.ext4 -q -F /dev/nbd1 16M && mount -t ext4 /dev/nbd1 /mnt && cp /tmp/old /mnt/file")
    said = vm.sh(f"qbd snapshot create vol0@s {SECOND} >/mnt/said 2>&1; cat /mnt/said").stdout
    require("froze and thawed /mnt" in said, said)
    vm.sh("cp /tmp/new /mnt/file && umount /mnt && qbd attach vol0@s && test -b /dev/qbd/vol0@s")
    require(not vm.holds(put("old", "/dev/qbd/vol0@s")), "the snapshot can be written")
    vm.sh("mount -t ext4 -o ro /dev/qbd/vol0@s /mnt && cmp /tmp/old /mnt/file && umount /mnt")
    vm.sh(f"qbd detach vol0@s && {put('new', '/dev/nbd1')}")
    vm.require_failure("qbd detach vol0@s", "not attached to this host")


def frozen_list(vm, storage):
    """The file systems of all volumes of a list are frozen."""
    for v in "data", "wal":
        storage.qbd("volume", "create", v, "16M", "--replicas", 1)
        vm.sh(f"qbd attach {v} && mkfs.ext4 -q /dev/qbd/{v} && mkdir /tmp/{v}")
        vm.sh(f"mount -t ext4 /dev/qbd/{v} /tmp/{v} && cp /tmp/old /tmp/{v}/file")
    said = vm.sh("qbd snapshot create data,wal@s").stdout
    for v in "data", "wal":
        require(f"froze and thawed /tmp/{v}" in said, said)
        vm.sh(f"cp /tmp/new /tmp/{v}/file && umount /tmp/{v} && qbd detach {v}")
        vm.sh(f"qbd attach {v}@s && mount -t ext4 -o ro /dev/qbd/{v}@s /mnt")
        vm.sh(f"cmp /tmp/old /mnt/file && umount /mnt && qbd detach {v}@s")


def size_and_limit(vm, storage):
    storage.qbd("volume", "resize", "vol0", "512M")
    vm.expect("grep -qx 1048576 /sys/block/nbd1/size")
    for limit, request_kib, depth in ("2M", 512, 6), ("none", 1024, 128):
        storage.qbd("volume", "set", "vol0", "bandwidth-limit", limit)
        vm.expect(f"grep -qx {request_kib} {QUEUE}/max_sectors_kb")
        vm.sh(f"grep -qx {depth} {QUEUE}/nr_requests")
        vm.sh("dd if=/dev/nbd1 of=/dev/null bs=2M count=1 iflag=direct")


def new_name(vm, storage):
    storage.qbd("volume", "rename", "vol0", "db")
    vm.sh(f"qbd host restart {SECOND} && {has('new', '/dev/nbd1')}")
    vm.sh(f"qbd detach db {SECOND} && test ! -e /sys/block/nbd1/pid")
    require(not storage.json("volume", "show", "db")["attached_to"], "the volume is still attached")


def host_is_removed(vm, storage):
    vm.sh(f"qbd attach db /dev/nbd1 --shared {SECOND}")
    storage.qbd("host", "remove", "second", "--yes")
    vm.expect("test ! -e /sys/block/nbd1/pid")


def volume_is_deleted(vm, storage):
    """The service is suspended meanwhile, so it never learns that the token is stale."""
    vm.spawn("attach", "qbd attach db --foreground")
    vm.expect("grep -q ^/dev/nbd /var/log/attach.log")
    vm.sh(f"kill -STOP $({SERVICE})")
    storage.qbd("detach", "--force", "db")
    storage.qbd("volume", "delete", "db", "--yes")
    vm.sh(f"kill -CONT $({SERVICE})")
    vm.finish("attach")
    vm.expect("test ! -e /sys/block/nbd0/pid")


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address")
    storage.qbd("volume", "create", "vol0", "256M", "--replicas", 1)
    vm = NodeVm(t, storage, ["mkfs.ext4"])
    vm.boot()
    vm.join("second", SECOND)
    vm.sh("for name in old new; do head -c 262144 /dev/urandom >/tmp/$name; done")
    for step in (
        second_host_is_refused,
        first_host_is_fenced,
        frozen_snapshot,
        frozen_list,
        size_and_limit,
        new_name,
        host_is_removed,
        volume_is_deleted,
    ):
        say(step.__name__.replace("_", " "))
        step(vm, storage)


main(scenario)
