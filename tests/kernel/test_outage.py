#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""An outage does not flood the kernel's log, and fails no request.

The driver logs each request in flight whenever its timer of 3 s fires.
"""
import os
import signal
import time

from node_vm import NodeVm

from hosts import Host
from qbdtest import BIN, main, require, say, wait_until

DEVICES = "nbd0", "nbd9"  # One of qbd attach, and one of nbd-client.
QUIET_S = 20  # It covers several timers, and a handshake that gives up.


def count_lines(vm):
    return int(vm.sh("dmesg | grep -c nbd", check=False).stdout)


def await_silence(vm):
    last = {"lines": count_lines(vm), "since": time.monotonic()}

    def is_quiet():
        lines = count_lines(vm)
        if lines != last["lines"]:
            last.update(lines=lines, since=time.monotonic())
        return time.monotonic() - last["since"] > QUIET_S

    wait_until("the kernel's log is quiet", is_quiet, 90, 1)
    say(f"the driver has logged {last['lines']} lines")
    vm.sh("dmesg -c | grep -q 'stuck request'")


def keeps_writing(vm):
    for device in DEVICES:
        writes = f"$(awk '{{ print $5 }}' /sys/block/{device}/stat)"
        goal = int(vm.sh(f"echo {writes}").stdout) + 100
        vm.expect(f"test {writes} -gt {goal}")


def states(storage):
    return [a["state"] for v in storage.json("volume", "list") for a in v["attachments"]]


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address")
    storage.qbd("cluster", "set", "encrypt-data", "off")  # TLS is slow under emulation.
    for name in "own", "stock":
        storage.qbd("volume", "create", name, "128M", "--replicas", 1)
    vm = NodeVm(t, storage, [os.path.join(BIN, "rewrite"), "nbd-client"])
    vm.boot()
    vm.sh("qbd attach own /dev/nbd0")
    vm.sh("nbd-client -u $(qbd attach stock --socket) /dev/nbd9 -N stock -b 4096 -t 120")
    vm.expect("grep -qx 3000 /sys/block/nbd9/queue/io_timeout")
    for device in DEVICES:
        vm.spawn(device, f"rewrite /dev/{device}")

    say("the front end is down")
    keeps_writing(vm)
    vm.kill_frontend()
    await_silence(vm)
    vm.sh("qbd cluster start")

    say("the volumes are unavailable")
    keeps_writing(vm)
    storage.kill("*-disk*", signal.SIGSTOP)
    await_silence(vm)
    require(vm.sh("qbd attach --list | grep -c waiting").stdout.strip() == "2", "they do not wait")
    storage.kill("*-disk*", signal.SIGCONT)

    keeps_writing(vm)
    wait_until("the devices are connected", lambda: states(storage) == ["connected"] * 2, 120, 1)
    vm.sh("kill $(pidof rewrite)")
    for device in DEVICES:
        vm.finish(device)


main(scenario)
