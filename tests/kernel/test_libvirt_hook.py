#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs real libvirt with the hook on two hypervisors, which are virtual machines without disks.

Their guest, counting_guest.S, verifies its writes. No volume lists a hypervisor as its client."""
import copy
import glob
import os
import uuid

import node_vm
from node_vm import HERE, NodeVm

from guide import guide
from hosts import Host
from qbdtest import main, require, run, say, wait_until
from vm import skip_without

PAGE = "virtual-machines"
PROGRAMS = ["libvirtd", "virsh", "qemu-system-x86_64"]
FILES = [
    "/usr/lib/*/libvirt/connection-driver/libvirt_driver_qemu.so",
    "/usr/lib/libvirt/libvirt_iohelper",
    "/usr/lib/*/qemu/accel-tcg-x86_64.so",
    "/usr/share/libvirt/cpu_map/*",
    "/usr/share/seabios/bios-256k.bin",
    "/usr/share/qemu/kvmvapic.bin",
]
QEMU_CONF = """
user = "root"
group = "root"
security_driver = "none"
cgroup_controllers = []
stdio_handler = "file"
remember_owner = 0
"""
DOMAIN = """
<domain type='qemu'>
  <name>{name}</name>
  <uuid>{uuid}</uuid>
  <memory unit='MiB'>8</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>
    {disks}
    <serial type='file'><source path='/run/{name}.numbers'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
"""
VOLUMES = "vm1", "data"
SLOW_S = 900


def definition(name, *volumes):
    disks = ""
    for i, volume in enumerate(volumes):
        disk = guide(PAGE, "Create a guest", "xml")[0].replace("vm1", volume)
        more = "<readonly/>" * ("@" in volume) + f"<boot order='{i + 1}'/>"  # for the BIOS
        disks += disk.replace("<target dev='vda'", f"{more}<target dev='vd{'abc'[i]}'")
    return DOMAIN.format(name=name, uuid=uuid.uuid5(uuid.NAMESPACE_DNS, name), disks=disks)


class Hypervisor(NodeVm):
    def __init__(self, t, storage, name):
        own = copy.copy(t)
        own.path = lambda file: t.path(f"{name}-{file}")
        self.name = name
        super().__init__(own, storage, PROGRAMS, memory="1500M")
        for path in (path for pattern in FILES for path in glob.glob(pattern)):
            node_vm.copy(self.root, path, path)
            if path.startswith("/usr/lib"):
                node_vm.install_libraries(self.root, path)
        hook = f"{HERE}/../../tools/packaging/libvirt-hook"
        node_vm.copy(self.root, hook, "etc/libvirt/hooks/qemu.d/qbd")
        daemon = f'host_uuid = "{uuid.uuid4()}"\nauth_unix_rw = "none"\nkeepalive_interval = -1\n'
        for path, text in {
            "etc/passwd": "root:x:0:0::/:/bin/sh\nlibvirt-qemu:x:9:9::/:\ntss:x:8:8::/:\n",
            "etc/group": "root:x:0:\nlibvirt-qemu:x:9:\ntss:x:8:\n",
            "etc/hosts": f"127.0.0.1 localhost\n10.0.2.15 {name}\n",
            "etc/libvirt/libvirtd.conf": daemon,
            "etc/libvirt/qemu.conf": QEMU_CONF,
            "vm1.xml": definition("vm1", *VOLUMES, "tools@1"),
            "twin.xml": definition("twin", "tools@1", "data"),
        }.items():
            node_vm.write(self.root, path, text)
        self.boot()
        storage.qbd("host", "manage-volumes", name, "on")
        self.sh("ln -s /run /var/run")
        self.start_libvirtd()
        self.sh("virsh define /vm1.xml")
        port = self.forward("/run/libvirt/libvirt-sock").split(":")[1]
        self.uri = f"qemu+tcp://10.0.2.2:{port}/system"

    def sh(self, script, check=True, timeout=SLOW_S):
        return super().sh(f'virsh() {{ /usr/bin/virsh -k 0 "$@"; }}\n{script}', check, timeout)

    def start_libvirtd(self):
        self.sh("libvirtd >>/var/log/libvirtd.log 2>&1 &")
        wait_until("libvirtd answers", lambda: self.holds("virsh list"), SLOW_S, 2)

    def numbers(self):
        data = bytes.fromhex(self.sh("xxd -p /run/vm1.numbers").stdout)
        numbers = [int.from_bytes(data[i - 4 : i], "little") for i in range(4, len(data) + 1, 4)]
        require(0 not in numbers, f"the guest on {self.name} has read wrong data: {numbers[-9:]}")
        return numbers

    def wait_for_writes(self):
        """The guest goes around its ring twice, and so verifies each sector."""
        enough = len(self.numbers()) + 16
        wait_until("the guest writes", lambda: len(self.numbers()) >= enough, SLOW_S, 1)

    def migration(self, target):
        (command,) = guide(PAGE, "Migrate it live")
        return command.replace(
            "qemu+ssh://host-2/system",
            f"{target.uri} --migrateuri tcp://10.0.2.2:{target.ports[1]}",
        )

    def require_no_devices(self):
        self.expect("! ls /sys/block/nbd*/pid && ! ls /var/lib/qbd/attach/*.json")


def require_hosts(storage, *hosts):
    for volume in VOLUMES:
        found = storage.json("volume", "show", volume)["attached_hosts"]
        require(found == [h.name for h in hosts], f"{volume} is attached to {found}")


def start(storage, a, b):
    a.sh("virsh start vm1")
    a.wait_for_writes()
    require_hosts(storage, a)


def refuse_second_copies(storage, a, b):
    """The failed start of the twin must not detach the disks of the running guest."""
    a.sh(f"virsh migrate --offline --persistent vm1 {b.uri}")
    b.require_failure("virsh start vm1", "qbd libvirt take-over vm1")
    a.require_failure("virsh create /twin.xml", "data is in use on this host by qemu")
    a.sh("test -b /dev/qbd/tools@1")
    require_hosts(storage, a)


def fail_a_migration(storage, a, b):
    """The target starts qemu, but the source cannot reach it."""
    a.require_failure(a.migration(b).replace("i tcp://10.0.2.2", "i tcp://127.0.0.1"), "refused")
    b.require_no_devices()
    require_hosts(storage, a)
    a.wait_for_writes()


def migrate_there_and_back(storage, a, b):
    for source, target in (a, b), (b, a):
        source.sh(source.migration(target))
        source.require_no_devices()
        require_hosts(storage, target)
        target.wait_for_writes()


def take_over_from_a_host_that_is_cut_off(storage, a, b):
    a.sh(f"ip route add blackhole {storage.address}")
    # The guest waits for one request, which may be a read. This write also waits in the kernel.
    a.spawn("late", "dd if=/dev/urandom of=/dev/qbd/data bs=4k count=1 oflag=direct")
    a.expect("cat /sys/block/nbd*/inflight | awk '$2 > 0' | grep -q .")
    b.sh(guide(PAGE, "Take over from a failed hypervisor")[0])
    b.wait_for_writes()
    b.sh("virsh suspend vm1; qbd snapshot create vm1@fenced && qbd snapshot create data@fenced")
    a.sh(f"ip route del blackhole {storage.address}")
    a.finish("late", status=1)
    a.expect("virsh domstate --reason vm1 | grep -q 'I/O error'")
    for volume in VOLUMES:
        storage.qbd("snapshot", "create", f"{volume}@later")
        changes = storage.json("snapshot", "diff", f"{volume}@fenced", f"{volume}@later")
        require(not changes, f"the fenced host has written to {volume}: {changes}")
    require(b.numbers()[0] > a.numbers()[-1], "the new copy lacks a write of the old one")
    b.sh("virsh resume vm1")
    b.wait_for_writes()


def refuse_the_migration_of_a_fenced_copy(storage, a, b):
    b.sh("virsh destroy vm1")
    a.require_failure(a.migration(b), "its copy of vm1 is out of date")
    a.sh("virsh destroy vm1")
    for host in a, b:
        host.require_no_devices()
    require_hosts(storage)


def refuse_memory_that_is_older_than_the_disks(storage, a, b):
    a.sh("virsh start vm1 && virsh managedsave vm1 && virsh start vm1")
    a.wait_for_writes()
    a.sh("virsh managedsave vm1")
    b.require_failure("virsh start vm1", "running or saved")
    b.sh("qbd libvirt take-over vm1 && virsh destroy vm1")
    a.require_failure("virsh start vm1", "virsh managedsave-remove vm1")
    a.sh(" && ".join(f"qbd attach {volume} --guest" for volume in VOLUMES))
    a.require_failure("virsh start vm1", "virsh managedsave-remove vm1")
    a.sh("virsh managedsave-remove vm1")
    a.sh("dd if=/dev/qbd/data of=/first bs=4k count=1")
    a.sh("busybox mkswap /dev/qbd/data && busybox swapon /dev/qbd/data")
    a.require_failure("virsh start vm1", "data is mounted on this host")
    a.sh("busybox swapoff /dev/qbd/data && dd if=/first of=/dev/qbd/data conv=fsync")
    start(storage, a, b)


def restart_libvirtd(storage, a, b):
    """Without its element, the guest is like one that was started before the hook existed."""
    a.sh("virsh metadata vm1 --live --uri urn:qbd:guest:1 --remove")
    a.require_failure(a.migration(b), "its host is not known")
    a.sh("kill -9 $(cat /run/libvirtd.pid)")
    a.expect("! pidof libvirtd")
    a.start_libvirtd()
    a.expect("virsh dumpxml vm1 | grep -q qbd:guest")
    a.sh(a.migration(b))
    b.wait_for_writes()


def scenario(t):
    storage, image = Host(t, "storage"), t.path("guest.raw")
    run(["as", "-o", image, f"{HERE}/counting_guest.S"])
    run(["objcopy", "-O", "binary", "-j", ".text", image])
    os.truncate(image, 8 << 20)
    storage.init("--fixed-address", clients="")
    for volume in *VOLUMES, "tools":
        storage.qbd("volume", "import", image, volume, "--replicas", 1, "--sector-size", 512)
    storage.qbd("snapshot", "create", "tools@1")
    hypervisors = [Hypervisor(t, storage, name) for name in ("host-1", "host-2")]
    for step in (
        start,
        refuse_second_copies,
        fail_a_migration,
        migrate_there_and_back,
        take_over_from_a_host_that_is_cut_off,
        refuse_the_migration_of_a_fenced_copy,
        refuse_memory_that_is_older_than_the_disks,
        restart_libvirtd,
    ):
        say(step.__name__.replace("_", " "))
        step(storage, *hypervisors)


skip_without(*PROGRAMS, "as", "objcopy")
main(scenario)
