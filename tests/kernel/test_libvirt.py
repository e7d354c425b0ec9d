#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Follows docs/guide/virtual-machines.md with two libvirt hypervisors and three storage hosts.

A guest boots from a volume and writes files without end. It migrates live, survives the loss of
both its front ends, and is fenced. A second copy then boots, and must find every durable file.

The hypervisors run on this machine's kernel, so they use the guide's variant with sockets.
test_libvirt_hook.py covers devices.
"""
import ctypes
import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "../lib/cluster"))

import disk_image  # noqa: E402
from guide import guide  # noqa: E402
from hosts import Host  # noqa: E402
from hypervisor import Hypervisor  # noqa: E402
from qbdtest import main, require, run, say, wait_until  # noqa: E402
from vm import Kernel  # noqa: E402
from writing_guest import DOMAIN, Guest, skip_without_libvirt  # noqa: E402

PAGE = "virtual-machines"
CLONE_NEWNET = 0x40000000
PAUSED = "paused (I/O error)"


def socket_command(comment):
    (commands,) = guide(PAGE, "Use a socket instead of a device")
    return next(line for line in commands.splitlines() if comment in line) + "\n"


def state(hypervisor):
    return hypervisor.sh("virsh domstate --reason vm1")


def wait_paused(hypervisor):
    wait_until("the guest is paused", lambda: state(hypervisor) == PAUSED, 300, 1)


def start_cluster(t):
    """The hosts get a network of their own, in which the guide's port is free."""
    require(ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "cannot create a network namespace")
    run(["ip", "link", "set", "lo", "up"])
    hosts = [Host(t, f"host-{i}", f"127.0.1.{i}").shorten_sockets() for i in (1, 2, 3)]
    hosts[0].init("--fixed-address")
    for host in hosts[1:]:
        host.join(hosts[0].token(), "--fixed-address", host.disk())
    hosts[0].qbd("cluster", "set", "require-tls", "on")
    return hosts


def migrate(source, target, guest):
    commands = guide(PAGE, "Migrate it live")[0] + socket_command("on the host that")
    target.sh(socket_command("before a migration"))
    before = len(guest.files("wrote"))
    source.sh(commands.replace("qemu+ssh://host-2/system", f"'{target.uri}'"))
    say(f"the guest wrote {len(guest.files('wrote')) - before} files during the migration")
    require(state(target) == "running (migrated)", f"the guest is {state(target)}")
    require(not source.sh("virsh list --name"), "the first hypervisor still has the guest")
    guest.wait_for_writes("after the migration")


def restart_frontend(host, hypervisor, guest):
    """Kills the guest's own front end, or that of its previous hypervisor."""
    (resume,) = guide(PAGE, "Resume guests after a restart of qbd")
    is_own = host.name == hypervisor.name
    host.kill("*-frontend")
    if is_own and "reconnect" not in hypervisor.sh("virsh dumpxml vm1"):
        wait_paused(hypervisor)
    wait_until("the front end has ended", lambda: not any(host.pids("*-frontend")))
    host.qbd("cluster", "start")
    enough = len(guest.files("wrote")) + 10

    def has_resumed():
        if is_own:
            hypervisor.sh(resume)
        return len(guest.files("wrote")) >= enough

    wait_until("the guest writes again", has_resumed, 300, 1)
    say(f"the guest has survived the front end of {host.name}")


def fence(host, old, new, guest):
    """The old copy must be unable to write from the moment at which the guide starts a new one,
    even if its host attaches the volume again."""
    new.sh(socket_command("after a host has failed") + "qbd snapshot create vm1@fenced")
    wait_paused(old)
    old.sh(f"qbd attach vm1 --socket --beside {new.name} && virsh resume vm1")
    wait_paused(old)
    host.qbd("snapshot", "create", "vm1@later")
    changes = host.json("snapshot", "diff", "vm1@fenced", "vm1@later")
    require(not changes, f"the fenced guest has written {changes}")
    new.sh("virsh start vm1")
    wait_until("the second copy has read all files", lambda: "finished" in guest.log(), 600, 0.5)


def check_data(t, hypervisor, guest):
    wrote = guest.files("wrote")
    lost = wrote - guest.files("found")
    require(not lost, f"these files are lost or damaged: {lost}")
    hypervisor.sh("virsh destroy vm1; nbdcopy 'nbd+unix:///?socket=/run/qbd/volumes/vm1.sock' copy")
    run(["e2fsck", "-fn", f"{t.path('copy')}?offset={disk_image.ROOT_OFFSET}"])
    say(f"all {len(wrote)} files are intact, and the file system is clean")


def scenario(t):
    kernel = Kernel()
    disk_image.build(t, t.path("image.qcow2"), kernel, os.path.join(HERE, "test_libvirt.sh"))
    with open(t.path("vm1.xml"), "w") as f:
        f.write(DOMAIN.format(disk=guide(PAGE, "Use a socket instead of a device", "xml")[0]))
    hosts, guest = start_cluster(t), Guest(t)
    first, second = (Hypervisor(t, host, hosts) for host in hosts[:2])
    first.sh(socket_command("before the start").join(guide(PAGE, "Create a guest")))
    guest.wait_for_writes("after its boot")
    migrate(first, second, guest)
    for host in hosts[:2]:
        restart_frontend(host, second, guest)
    fence(hosts[0], second, first, guest)
    check_data(t, first, guest)


skip_without_libvirt()
main(scenario)
