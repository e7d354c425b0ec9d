#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A healthy device returns the right data under the load of a busy qemu, and keeps its connection.

io_uring interrupts the driver while it sends a large write. On Linux 6.6 to 6.13, an I/O scheduler
then gives that write another tag, and the reply meets another request. The driver usually notices
that and drops the connection, but it can also complete the wrong request. qbd therefore removes the
scheduler there, and the further steps check that no device keeps or regains one.
"""
import os
import re

from node_vm import NodeVm

from hosts import Host
from qbdtest import BIN, main, require, say, wait_until
from vm import FIRST_FAULTY, FIRST_FIXED

# With a scheduler, Linux 6.12 drops the connection once in some hundred requests.
REQUESTS = 10000
DRIVER_FAULTS = (
    "(Unexpected|Double|Suspicious) reply|Wrong magic|(Receive|Send) (control|data) failed|"
    "Other side returned error|Dead connection|reconnected socket|shutting down sockets|"
    "I/O error|BUG:|WARNING:"
)


def scheduler_file(number):
    return f"/sys/block/nbd{number}/queue/scheduler"


def uses(number, scheduler):
    return f"grep -F '[{scheduler}]' {scheduler_file(number)}"


def require_no_driver_fault(vm):
    faults = [line for line in vm.sh("dmesg").stdout.splitlines() if re.search(DRIVER_FAULTS, line)]
    require(not faults, f"the kernel has logged: {faults}")


def load_is_verified(vm):
    def has_ended():
        require_no_driver_fault(vm)
        done = int(vm.sh("awk '{ print $1 + $5 }' /sys/block/nbd0/stat").stdout)
        return done >= REQUESTS or vm.holds("test -e /run/load.status")

    vm.sh("dmesg -c; qbd attach vm /dev/nbd0 --guest")
    say(f"the schedulers are: {vm.sh(f'cat {scheduler_file(0)}').stdout.strip()}")
    vm.spawn("load", "ring_rewrite --mixed /dev/nbd0")
    wait_until(f"{REQUESTS} requests", has_ended, 900, 3)

    vm.sh("kill $(pidof ring_rewrite)", check=False)  # After an error, it has already ended.
    say(vm.finish("load").strip())
    require_no_driver_fault(vm)


def scheduler_is_removed(vm):
    """The driver has created nbd1 in advance, and creates nbd40 only for this attachment."""
    vm.sh(f"{uses(1, 'mq-deadline')} && test ! -e /sys/block/nbd40")
    for number in 1, 40:
        vm.sh(f"qbd attach other /dev/nbd{number} && {uses(number, 'none')}")
        vm.require_failure(f"echo mq-deadline >{scheduler_file(number)}", "Permission denied")
        vm.sh(uses(number, "none"))
        vm.expect("qbd detach other")


def service_corrects_old_device(vm):
    """Version 0.4 has left its devices in this state."""
    file = scheduler_file(0)
    vm.expect(f"chmod u+w {file} && echo mq-deadline >{file}")
    vm.expect(f"{uses(0, 'none')} && test $(stat -c %a {file}) = 444")


def attachment_fails_with_scheduler(vm, storage):
    vm.sh(uses(2, "mq-deadline"))
    attach = "mount -o remount,bind,ro /sys && qbd attach other /dev/nbd2"
    vm.require_failure(f"unshare -m sh -c '{attach}'", "scheduler")

    vm.sh("test ! -e /sys/block/nbd2/pid && test ! -L /dev/qbd/other")
    require("other" not in vm.sh("qbd attach --list").stdout, "the host lists the attachment")
    volume = storage.json("volume", "show", "other")
    require(not volume["attachments"], f"the volume is still attached: {volume}")


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address")
    storage.qbd("cluster", "set", "encrypt-data", "off")  # TLS is slow under emulation.
    for name in "vm", "other":
        storage.qbd("volume", "create", name, "64M", "--replicas", 1)
    vm = NodeVm(t, storage, [os.path.join(BIN, "ring_rewrite")])
    vm.boot()

    load_is_verified(vm)
    if not FIRST_FAULTY <= vm.kernel.numbers < FIRST_FIXED:
        vm.sh(uses(0, "mq-deadline"))
        return

    scheduler_is_removed(vm)
    service_corrects_old_device(vm)
    attachment_fails_with_scheduler(vm, storage)


main(scenario)
