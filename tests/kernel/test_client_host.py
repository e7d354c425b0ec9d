#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A client host writes and verifies a file that is larger than its memory, on an attached volume.

Meanwhile its connections become slow, the holder is killed, its own front end restarts, and the
volume loses its majority just after a resize. There must be no error, and fsck must find no damage.
"""
import os
import signal
import time

from node_vm import NodeVm

from hosts import Host
from qbdtest import BIN, main, require, say, wait_until

MEMORY_MIB, FILE_MIB = 128, 132
SLOW_S, OUTAGE_S = 6, 20
PROGRAMS = ["fio", "tc", "mkfs.ext4", "e2fsck", os.path.join(BIN, "rewrite")]
# The libraries of fio map more memory than the guest has.
FIO = f"""
echo 1 >/proc/sys/vm/overcommit_memory
until [ -e /run/stop ]; do
    fio --name=big --directory=/mnt --size={FILE_MIB}M --bs=256k --rw=randwrite --randrepeat=0 \\
        --end_fsync=1 --verify=xxhash --verify_fatal=1 --thread --max-jobs=1 || exit
done
"""
# Only the present connections to the cluster become slow, so a new one can overtake them.
SLOW_DOWN = """
set -e
tc=$(which tc)
$tc qdisc add dev eth0 root handle 1: htb
$tc class add dev eth0 parent 1: classid 1:1 htb rate 128kbit quantum 1514
until [ -n "$ports" ]; do
    ports=$(netstat -tn | awk '$5 !~ /^10[.]/ && /ESTABLISHED/ { sub(/.*:/, "", $4); print $4 }')
done
for port in $ports; do
    $tc filter add dev eth0 parent 1: protocol ip u32 match ip sport $port 0xffff flowid 1:1
done
"""
SPEED_UP = "$(which tc) class change dev eth0 parent 1: classid 1:1 htb rate 10gbit quantum 1514"


def holder(hosts):
    name = wait_until("a holder", lambda: hosts[0].json("volume", "show", "db")["holder"])
    return next(host for host in hosts if name == f"{host.name}-frontend")


def slow_flow(vm, hosts):
    """A write that arrives late shows only where blocks are overwritten."""
    vm.spawn("rewrite", "touch /mnt/small; rewrite /mnt/small")
    vm.expect("test -s /mnt/small")
    vm.sh(SLOW_DOWN)
    time.sleep(SLOW_S)
    vm.sh(SPEED_UP)
    vm.wait_for_requests(200)
    vm.sh("kill $(pidof rewrite)")
    vm.finish("rewrite")


def holder_killed(vm, hosts):
    holder(hosts).kill_frontend()


def own_front_end_killed(vm, hosts):
    vm.kill_frontend()
    vm.sh("qbd cluster start")


def majority_lost_after_resize(vm, hosts):
    replicas = [pid for host in hosts[1:] for pid in host.pids("*-disk1")]
    hosts[0].qbd("volume", "resize", "db", "512M")
    for pid in replicas:
        os.kill(pid, signal.SIGSTOP)
    time.sleep(OUTAGE_S)
    for pid in replicas:
        os.kill(pid, signal.SIGCONT)
    vm.expect("grep -qx 1048576 /sys/block/nbd0/size")


def scenario(t):
    hosts = [Host(t, name) for name in "abc"]
    hosts[0].init("--fixed-address")
    for host in hosts[1:]:
        host.join(hosts[0].token(), "--fixed-address", host.disk())
    hosts[0].qbd("cluster", "set", "require-tls", "on")
    hosts[0].qbd("volume", "create", "db", "256M")
    vm = NodeVm(t, hosts[0], PROGRAMS, ["sch_htb", "cls_u32"], f"{MEMORY_MIB}M")
    vm.boot()
    vm.sh("qbd attach db && mkfs.ext4 -q -N 64 /dev/qbd/db && mount -t ext4 /dev/qbd/db /mnt")
    vm.spawn("fio", FIO)
    vm.expect("test -e /mnt/big.0.0")
    for fault in slow_flow, holder_killed, own_front_end_killed, majority_lost_after_resize:
        vm.wait_for_requests(20)
        say(fault.__name__.replace("_", " "))
        fault(vm, hosts)
    vm.sh("touch /run/stop")
    say(vm.finish("fio").split("Run status")[-1])
    complaints = vm.sh("dmesg | grep -E 'I/O error|EXT4-fs error|Out of memory'", False).stdout
    require(not complaints, f"the kernel complains: {complaints}")
    vm.sh("umount /mnt && qbd detach db && qbd attach db && e2fsck -fn /dev/qbd/db")


main(scenario)
