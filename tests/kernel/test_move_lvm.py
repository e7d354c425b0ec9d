#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A mounted logical volume moves into qbd as the guide says, while a program writes and verifies.

The guest has no systemd, so `qbd attach` stands for the unit. package/devices covers that unit with
LVM.
"""
from node_vm import NodeVm, write

from guide import guide
from hosts import Host
from qbdtest import main, require, run

# It replaces 50 files in turn, and reads each one back past the page cache.
WRITER = """
cd /mnt; i=0
until [ -e /run/stop ]; do
    i=$((i + 1)); name=file$((i % 50))
    head -c 65536 /dev/urandom >/run/data
    dd if=/run/data of=$name bs=64k conv=fsync,notrunc status=none || exit 1
    dd if=$name bs=64k iflag=direct status=none | cmp - /run/data || exit 1
    echo "$(md5sum </run/data | cut -c1-32)  $name" >/run/sums/$name
    echo $i >/run/count.new; mv /run/count.new /run/count
done
"""
WITHOUT_UDEV = """
activation { udev_sync = 0 udev_rules = 0 monitoring = 0 }
devices { obtain_device_list_from_udev = 0 }
"""


def n_writes(vm):
    return int(vm.sh("cat /run/count 2>/dev/null || echo 0").stdout)


def await_writes(vm):
    vm.expect(f"test $(cat /run/count) -ge {n_writes(vm) + 10}")


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address", clients="")
    vm = NodeVm(t, storage, ["lvm", "mkfs.ext4", "e2fsck"], ["dm-mod", "dm-mirror"])
    write(vm.root, "etc/lvm/lvm.conf", WITHOUT_UDEV)
    for name in "pvcreate vgcreate lvcreate vgextend pvmove vgreduce vgchange".split():
        run(["ln", "-s", "lvm", f"{vm.root}/usr/sbin/{name}"])
    run(["truncate", "-s", "128M", t.path("old.img")])
    vm.devices += ["-drive", f"file={t.path('old.img')},if=virtio,format=raw"]
    vm.boot()

    vm.sh("vgcreate vg0 /dev/vdb && lvcreate -n db -l 100%FREE vg0 && mkfs.ext4 -q /dev/vg0/db")
    vm.sh("mkdir /run/sums; mount -t ext4 /dev/vg0/db /mnt && cd /mnt && cp /usr/bin/qbd old")
    vm.sh("cd /mnt && md5sum old >/run/sums/old")
    vm.spawn("writer", WRITER)
    await_writes(vm)

    prepare, move = (
        text.replace("/dev/sdb", "/dev/vdb")
        for text in guide("volumes", "Move a mounted logical volume")
    )
    create, enable = prepare.replace("101G", "132M").splitlines()
    storage.qbd(*vm.sh(f"echo {create}").stdout.split()[1:], "--replicas", 1, "--clients", vm.name)
    vm.sh(enable.replace("systemctl enable --now qbd-attach@", "qbd attach "))
    before = n_writes(vm)
    vm.sh(f"set -e\n{move}", timeout=900)
    require(n_writes(vm) > before, "the writer has not written during the move")

    vm.sh("blkdiscard /dev/vdb; dd if=/dev/zero of=/dev/vdb bs=1M count=128 oflag=direct")
    await_writes(vm)
    vm.sh("touch /run/stop")
    vm.finish("writer")

    # After a new attachment, all data comes from the volume.
    vm.sh("umount /mnt && vgchange -an vg0 && qbd detach data && qbd attach data")
    vm.sh("vgchange -ay vg0 && e2fsck -fn /dev/vg0/db && mount -t ext4 /dev/vg0/db /mnt")
    vm.sh("cd /mnt && cat /run/sums/* | md5sum -c")


main(scenario)
