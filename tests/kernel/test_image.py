#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A kernel finds the partitions of an image that one command has imported into a closed cluster."""
from node_vm import NodeVm

from gpt_image import make_image
from hosts import Host
from qbdtest import main, run


def scenario(t):
    storage, image = Host(t, "storage"), make_image(t)
    storage.init("--fixed-address", clients="")
    vm = NodeVm(t, storage, [])
    vm.boot()
    storage.qbd("volume", "import", image, "vm1", "--replicas", 1, "--clients", vm.name)
    vm.sh("qbd attach vm1")
    for number in 1, 2:
        vm.sh(f"head -c 11 /dev/nbd0p{number} | grep -q 'partition {number}'")
    storage.qbd("volume", "export", "vm1", t.path("out.qcow2"))
    run(["qemu-img", "compare", image, t.path("out.qcow2")])


main(scenario)
