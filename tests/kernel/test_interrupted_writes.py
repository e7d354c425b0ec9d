#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""No write fails when a device's connection ends while a writer with io_uring is interrupted.

Only Linux 6.14 and newer would fail it (docs/internals/attach.md#ending-a-connection).

With --short-of-memory, the guest has 512 MiB, of which little is free, and a second writer uses
the page cache.
"""
import os
import sys

from node_vm import CLOSERS, KILL_SERVICE, NodeVm

from hosts import Host
from qbdtest import BIN, main, require, say

IS_SHORT = "--short-of-memory" in sys.argv
ROUNDS = 20
SIZE_MIB = 64
AVAILABLE_MIB = 64
WRITES = "$(awk '{ print $5 }' /sys/block/nbd0/stat)"
PUT = "dd if=/dev/zero of=/dev/nbd0 bs=1M seek=4 count=1 oflag=direct"
INTERRUPT = "sleep 2; kill -STOP $!; sleep 1; kill -CONT $!"
HAS_ENDED = "grep -q . /run/*writer.status 2>/dev/null"
KERNEL_FAULTS = "I/O error|allocation failure|Out of memory|result -(12|105)|BUG:|WARNING:"


def await_or_end(vm, condition):
    """Also returns if a writer has ended, which keeps_writing() reports."""
    vm.sh(f"until {condition} || {HAS_ENDED}; do usleep 300000; done", timeout=300)


def keeps_writing(vm):
    await_or_end(vm, f"[ {WRITES} -gt {int(vm.sh(f'echo {WRITES}').stdout) + 8} ]")
    vm.sh(f"! {HAS_ENDED} || {{ cat /var/log/*writer.log; false; }}")


def use_up_memory(vm):
    vm.sh(
        "mount -t tmpfs -o size=100% ballast /mnt\n"
        "kib=$(awk '/MemAvailable/ { print $2 }' /proc/meminfo)\n"
        f"fallocate -l $((kib - {AVAILABLE_MIB * 1024}))K /mnt/ballast"
    )
    fill = "dd if=/dev/zero of=/dev/nbd0 bs=1M seek=8 count=16 conv=fsync 2>/run/dd"
    vm.spawn("cached_writer", f"until [ -e /run/stop ]; do {fill} || ! cat /run/dd || exit; done")


def grow(vm, storage, size_mib):
    storage.qbd("volume", "resize", "vm", f"{size_mib}M")
    await_or_end(vm, f"[ $(cat /sys/block/nbd0/size) = {size_mib * 2048} ]")
    keeps_writing(vm)


def kill_frontend(vm, hangs_first):
    """The ring may have no write to send while the front end hangs, so dd is interrupted too."""
    if hangs_first:
        vm.signal_frontend("STOP")
        vm.spawn("put", f"{PUT} & {INTERRUPT}; : >/stopped; wait $!")
        vm.expect("rm /stopped")
    vm.kill_frontend()
    vm.sh("qbd cluster start")
    if hangs_first:
        vm.finish("put")
    keeps_writing(vm)


def closer_outlives_service(vm):
    vm.sh(KILL_SERVICE)
    kill_frontend(vm, hangs_first=True)


def service_replaces_closer(vm):
    vm.expect(f"test $({CLOSERS} | wc -l) = 1")
    old = vm.sh(f"{CLOSERS}; true").stdout.strip()
    vm.sh(f"kill -9 {old}")
    vm.expect(f"{CLOSERS} | grep -qvx {old}")
    kill_frontend(vm, hangs_first=True)


def frontend_stops(vm):
    vm.sh("qbd host restart", timeout=300)
    keeps_writing(vm)


def upgrade_finds_no_closer(vm):
    """The lock keeps the service away from the device until the front end has restarted."""
    vm.sh(f"{KILL_SERVICE}; kill -9 $({CLOSERS})")
    vm.sh("socat -u PIPE OPEN:/run/qbd-attach-nbd0,setlk >/dev/null 2>&1 & echo $! >/holder")
    vm.expect('grep -q "POSIX.*:$(stat -c %i /run/qbd-attach-nbd0) " /proc/locks')
    vm.spawn("restart", "qbd host restart")
    vm.finish("restart")
    vm.sh("grep -qx 32 /sys/block/nbd0/queue/max_sectors_kb && kill $(cat /holder)")
    vm.expect("grep -qx 1024 /sys/block/nbd0/queue/max_sectors_kb")
    keeps_writing(vm)


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address")
    storage.qbd("cluster", "set", "encrypt-data", "off")  # TLS is slow under emulation.
    storage.qbd("volume", "create", "vm", f"{SIZE_MIB}M", "--replicas", 1)
    programs = [os.path.join(BIN, "ring_rewrite")]
    vm = NodeVm(t, storage, programs, memory="512M" if IS_SHORT else "2G")
    vm.boot()
    vm.sh("qbd attach vm /dev/nbd0 --guest")
    vm.spawn("ring_writer", "ring_rewrite /dev/nbd0")
    keeps_writing(vm)
    if IS_SHORT:
        use_up_memory(vm)
    for step in (
        closer_outlives_service,
        service_replaces_closer,
        frontend_stops,
        upgrade_finds_no_closer,
    ):
        say(step.__name__.replace("_", " "))
        step(vm)
    for n in range(1, ROUNDS + 1):
        say(f"growth and kill {n}")
        grow(vm, storage, SIZE_MIB + n)
        kill_frontend(vm, hangs_first=n % 2)
    vm.sh("touch /run/stop; kill $(pidof ring_rewrite)")
    say(vm.finish("ring_writer"))
    if IS_SHORT:
        vm.finish("cached_writer")
    faults = vm.sh(f"dmesg | grep -E '{KERNEL_FAULTS}'", check=False).stdout
    require(not faults, f"the kernel has logged: {faults}")
    vm.sh("qbd detach vm")
    vm.expect(f'test -z "$({CLOSERS})"')


main(scenario)
