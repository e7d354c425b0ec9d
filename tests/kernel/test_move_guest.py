#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A guest that writes and verifies files moves from a qcow2 file into a volume, as the guide says.
It never stops. A second boot, from the volume alone, must find every durable file.

    test_move_guest.py qemu|libvirt
"""
import os
import re
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "../lib/cluster"))

import disk_image  # noqa: E402
from guide import guide  # noqa: E402
from hosts import Host  # noqa: E402
from hypervisor import Hypervisor  # noqa: E402
from qbdtest import main, require, wait_until  # noqa: E402
from vm import Kernel, skip_without  # noqa: E402
from writing_guest import DOMAIN, Guest, skip_without_libvirt  # noqa: E402

(SOCKET_DISK,) = guide("virtual-machines", "Use a socket instead of a device", "xml")
FILE_DISK = """<disk type='file' device='disk'><driver name='qemu' type='qcow2'/>
<source file='{path}'/><target dev='vda' bus='virtio'/></disk>"""
QEMU = """qemu-system-x86_64 -accel tcg -cpu Westmere,+rdrand -m 192 -nodefaults -display none \
    -no-reboot -daemonize -drive file=image.qcow2,format=qcow2,if=virtio,id=disk \
    -monitor unix:/run/monitor,server,nowait -serial file:/run/shared/console \
    -chardev file,id=log,path=/run/shared/guest.log \
    -device virtio-serial-pci -device virtserialport,chardev=log,name=log"""


def commands_of(heading):
    (commands,) = guide("virtual-machines", heading)
    return commands.replace("20G", f"{disk_image.END} --replicas 1")


def define(hypervisor, disk):
    hypervisor.sh(f"virsh define /dev/stdin <<'END'\n{DOMAIN.format(disk=disk)}\nEND")


def move_with_qemu(t, host, hypervisor, guest):
    def monitor(command):
        return hypervisor.sh(f"socat -t 60 - UNIX:/run/monitor <<'END'\n{command.strip()}\nEND")

    def is_copied():
        found = re.search(r"Completed (\d+) of (\d+)", monitor("info block-jobs"))
        require(found, "the copy has ended")
        return found[1] == found[2] != "0" and "Error" not in monitor(switch)

    heading = "Move a running qemu guest"
    copy, switch = guide("virtual-machines", heading, "text")
    hypervisor.sh(QEMU)
    guest.wait_for_writes("to its file")
    require(str(disk_image.END) in monitor("info block -v"), "the monitor does not show the size")

    hypervisor.sh(commands_of(heading))
    said = monitor(copy)
    require("Error" not in said, said)
    guest.wait_for_writes("during the copy")
    wait_until("qemu has copied the disk", is_copied, 600, 0.5)
    wait_until("the guest uses the volume", lambda: "vm1.sock" in monitor("info block"), 120, 0.5)
    guest.wait_for_writes("to the volume")

    host.kill_frontend()
    host.qbd("cluster", "start")
    guest.wait_for_writes("after a restart of the front end")
    monitor("quit")
    define(hypervisor, SOCKET_DISK)


def move_with_libvirt(t, host, hypervisor, guest):
    define(hypervisor, FILE_DISK.format(path=t.path("image.qcow2")))
    hypervisor.sh("virsh start vm1")
    guest.wait_for_writes("to its file")

    with open(t.path("disk.xml"), "w") as f:
        f.write(SOCKET_DISK)
    hypervisor.sh(commands_of("Move a running libvirt guest"))
    guest.wait_for_writes("to the volume")
    hypervisor.sh("virsh destroy vm1")


def scenario(t):
    disk_image.build(t, t.path("image.qcow2"), Kernel(), os.path.join(HERE, "test_libvirt.sh"))
    host, guest = Host(t, "host-1").shorten_sockets(), Guest(t)
    host.init("--fixed-address", clients="")
    hypervisor = Hypervisor(t, host, [host])
    {"qemu": move_with_qemu, "libvirt": move_with_libvirt}[sys.argv[1]](t, host, hypervisor, guest)

    os.remove(t.path("image.qcow2"))
    hypervisor.sh("virsh start vm1")
    wait_until("the guest has read all files", lambda: "finished" in guest.log(), 600, 0.5)
    lost = guest.files("wrote") - guest.files("found")
    require(not lost, f"these files are lost or damaged: {lost}")


skip_without_libvirt()
skip_without("socat")
main(scenario)
