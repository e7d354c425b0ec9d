#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the README's commands for nbd-client, mkfs, fio and qbd rebuild.

The three servers have the README's names and addresses, in network namespaces. The client is a
virtual machine with the kernel's nbd driver. Only the new drive is replaced, by a directory.
"""
import os
import re
import shutil

from node_vm import NodeVm, copy, write
from vm import Kernel, skip_without

from guide import guide
from hosts import SMALL, enter_network, ip, make_host, make_switch
from qbdtest import BIN, main, require, run, say, wait_until

PROGRAMS = ["bash", "mount", "nbd-client", "mkfs.ext4", "e2fsck"]
CLIENT_ADDRESS = "192.0.2.50"
_, FILE_SYSTEM, FIO, REBUILD = guide("../../README", "Use it")
CREATE, MOUNT = FILE_SYSTEM.split("\n", 1)


def on_server(host, script):
    environment = os.environ | {"QBD_ROOT": host.dir, "PATH": f"{BIN}:{os.environ['PATH']}"}
    r = run([*host.prefix, "bash", "-ec", script], env=environment, timeout=600)
    say(r.stdout)
    return r.stdout


def start_servers(t):
    ip("link set lo up")
    make_switch()
    # qemu connects on behalf of its guest, from this namespace.
    ip(f"address add {CLIENT_ADDRESS}/32 dev switch")
    ip(f"route replace 192.0.2.0/24 dev switch src {CLIENT_ADDRESS}")
    hosts = [make_host(t, number).shorten_sockets() for number in (1, 2, 3)]
    hosts[0].init(clients="")
    for host in hosts[1:]:
        host.join(hosts[0].token(), host.disk())
    return hosts


def start_client(t, server):
    vm = NodeVm(t, server, PROGRAMS, memory="512M")
    modules = f"lib/modules/{vm.kernel.version}"
    copy(vm.root, vm.kernel.modules["nbd"], f"{modules}/nbd.ko")
    write(vm.root, f"{modules}/modules.dep", "nbd.ko:\n")
    # The shell of busybox would use its own mount.
    write(vm.root, "mount.sh", MOUNT)
    vm.boot(joins=False)
    vm.sh("rmmod nbd")
    return vm


def follow_refusal(vm, server):
    """nbd-client shortens a refusal, and must still show the whole command."""
    name = "a-name-that-has-thirty-letters"
    server.qbd("volume", "create", name, "16M")
    connect = f"nbd-client {server.address} /dev/nbd1 -N {name}"
    refusal = vm.sh(connect, check=False)
    command = re.search("`(qbd .*)`", refusal.stdout)
    require(refusal.returncode and command, f"the refusal has no command: {refusal}")
    on_server(server, command[1])
    vm.sh(f"{connect} && nbd-client -d /dev/nbd1")


def lose_disk(host):
    host.kill("*-disk1")
    wait_until("the replica has ended", lambda: not any(host.pids("*-disk1")))
    shutil.rmtree(host.disk())


def scenario(t):
    hosts = start_servers(t)
    vm = start_client(t, hosts[0])
    on_server(hosts[0], CREATE)
    vm.sh("bash -e /mount.sh", timeout=600)
    device, directory = vm.sh("grep nbd /proc/mounts").stdout.split()[:2]
    write_file = f"head -c 8388608 /dev/urandom | tee /run/{{0}} >{directory}/{{0}} && sync"
    vm.sh(write_file.format("before"))
    follow_refusal(vm, hosts[0])

    report = on_server(hosts[1], FIO)
    require("err= 0" in report and "WRITE: bw=" in report, "fio has not written")

    lose_disk(hosts[2])
    vm.sh(write_file.format("degraded"))
    report = on_server(hosts[2], REBUILD.replace("/dev/sdc", " ".join([hosts[2].disk(2), *SMALL])))
    require("qbd cluster start on host3" in report, "the rebuild does not release the drive")
    on_server(hosts[2], "qbd cluster start")
    wait_until("health", lambda: hosts[0].json("status")["health"] == "ok", 60)

    # Every majority now includes the rebuilt disk.
    lose_disk(hosts[1])
    vm.sh(write_file.format("after"))
    vm.sh(
        f"umount {directory} && e2fsck -fn {device} && blockdev --flushbufs {device}", timeout=300
    )
    vm.sh(f"mount {device} {directory}")
    for name in "before", "degraded", "after":
        vm.sh(f"cmp /run/{name} {directory}/{name}")


skip_without(*PROGRAMS, "fio")
Kernel()  # The download needs this machine's network.
enter_network()
main(scenario)
