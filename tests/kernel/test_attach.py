#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd attach, qbd detach and the device service with a real kernel on a client host."""
import json
import os
import signal

from node_vm import KILL_SERVICE, SERVICE, NodeVm

from hosts import Host, next_token
from qbdtest import BIN, main, require, say, wait_until
from vm import FIRST_FAULTY, FIRST_FIXED

PUT = "dd if=/dev/zero of=/dev/nbd0 bs=4k count=1 oflag=direct"
# A virtual machine opens a device without claiming it.
KEEP_OPEN = "sleep 100000 <>/dev/nbd0 >/dev/null 2>&1 & echo $! >/run/opener"
CLOSE = "kill $(cat /run/opener)"
READ_AHEAD = "/sys/block/nbd0/queue/read_ahead_kb"


def expect_state(vm, state):
    def states():
        return [
            a["state"] for a in json.loads(vm.sh("qbd attach --list --json 2>/dev/null").stdout)
        ]

    wait_until(f"the attachment is {state}", lambda: states() == [state], 120, 0.5)


def signal_replica(host, signo):
    os.kill(next(host.pids("*-disk1")), signo)


def device_settings(vm, hosts):
    """The driver creates a device with such a high number only when it is attached."""
    hosts[0].qbd("volume", "create", "old", "16M", "--replicas", 1, "--sector-size", 512)
    vm.require_failure("qbd detach /dev/nbd0", "is not attached")
    for volume, device, sector in ("db", "nbd0", "4096"), ("old", "nbd600", "512"):
        vm.sh(f"qbd attach {volume} /dev/{device} && test /dev/qbd/{volume} -ef /dev/{device}")
        queue = f"cd /sys/block/{device}/queue; cat logical_block_size io_timeout max_sectors_kb"
        vm.expect(f'test "$({queue} | xargs)" = "{sector} 3000 1024"')
    vm.sh("grep -qx 'write through' /sys/block/nbd0/queue/write_cache")
    vm.sh("qbd detach /dev/qbd/old && test ! -L /dev/qbd/old")
    vm.sh(KEEP_OPEN)
    vm.require_failure("qbd detach /dev/nbd0", "has it open")
    vm.sh(CLOSE)
    expect_state(vm, "connected")


def reads_ahead(vm, hosts):
    """The replica is stopped, so that all requests of the reader stay in flight."""
    vm.sh(f"grep -qx 8192 {READ_AHEAD}")
    # The kernel widens its window while the first 64 MiB are read.
    first, rest = (f"dd of=/dev/null bs=128k count={count}" for count in (512, 256))
    pause = "touch /run/paused; until test -e /run/resume; do usleep 100000; done"
    vm.spawn("reader", f"({first}; {pause}; {rest}) </dev/nbd0")
    vm.expect("test -e /run/paused && grep -q '^ *0 ' /sys/block/nbd0/inflight")
    signal_replica(hosts[0], signal.SIGSTOP)
    vm.sh("touch /run/resume")
    vm.expect("test $(awk '{ print $1 }' /sys/block/nbd0/inflight) -ge 8")
    signal_replica(hosts[0], signal.SIGCONT)
    vm.finish("reader")


def read_ahead_follows_limits_and_administrators(vm, hosts):
    def set_limit(limit, request_kib):
        hosts[0].qbd("volume", "set", "db", "bandwidth-limit", limit)
        vm.expect(f"grep -qx {request_kib} /sys/block/nbd0/queue/max_sectors_kb")

    set_limit("1M", 256)
    vm.expect(f"grep -qx 768 {READ_AHEAD}")

    # The next step shows that this value also outlives the service, and a resize.
    vm.sh(f"echo 64 >{READ_AHEAD}")
    set_limit("none", 1024)
    vm.expect(f"grep -qx 64 {READ_AHEAD}")

    say("a container with a read-only /sys")
    if FIRST_FAULTY <= vm.kernel.numbers < FIRST_FIXED:
        # Here the container can attach only a device whose scheduler the host has removed.
        vm.sh("qbd attach old /dev/nbd601")
        vm.expect("grep -qx 8192 /sys/block/nbd601/queue/read_ahead_kb")
        vm.expect("qbd detach old")
        vm.sh("echo 128 >/sys/block/nbd601/queue/read_ahead_kb")
    attach = "mount -o remount,bind,ro /sys && qbd attach old /dev/nbd601"
    require("Read-only" in vm.sh(f"unshare -m sh -c '{attach}'").stdout, "/sys is writable")
    vm.expect("grep -qx 8192 /sys/block/nbd601/queue/read_ahead_kb")
    vm.expect("qbd detach old")


def service_survives_kills(vm, hosts):
    """The oldest process is killed each time, which hits the main process and its successors."""
    for size_mib in 260, 264, 268:
        vm.expect(f"test $({SERVICE} | wc -l) = 3")
        vm.sh(f"kill -9 $({SERVICE} | sort -n | head -1)")
        hosts[0].qbd("volume", "resize", "db", f"{size_mib}M")
        vm.expect(f"test $(cat /sys/block/nbd0/size) = {size_mib * 2048} && {PUT}")
    vm.expect(f"grep -qx 64 {READ_AHEAD}")


def without_service_and_managers(vm, hosts):
    vm.spawn("rewrite", "rewrite /dev/nbd0")
    name = wait_until("a holder", lambda: hosts[0].json("volume", "show", "db")["holder"])
    (holder,) = (pid for host in hosts for pid in host.pids(name))
    for host in hosts:
        host.kill("*-manager")
    vm.sh(KILL_SERVICE)
    expect_state(vm, "no-agent")
    # When the holder resumes, the old requests are still in its sockets.
    for signo in signal.SIGSTOP, signal.SIGCONT:
        os.kill(holder, signo)
        vm.wait_for_requests(500)
    vm.sh("qbd host restart")
    vm.wait_for_requests(500)
    vm.sh("qbd host restart")
    vm.wait_for_requests(500)
    vm.sh("kill $(pidof rewrite)")
    vm.finish("rewrite")
    for host in hosts:
        host.qbd("cluster", "start")


def detaching_waits_for_a_connection(vm, hosts):
    """Only unwritten data makes it wait. The kernel writes it when the last user closes."""
    vm.sh(KILL_SERVICE)
    vm.kill_frontend()
    vm.spawn("put", "yes | dd of=/dev/nbd0 bs=4k count=1 iflag=fullblock")
    vm.expect("grep -q '^Writeback: *[1-9]' /proc/meminfo")
    vm.spawn("detach", "qbd detach /dev/nbd0")
    vm.expect("grep -q 'run qbd attach again' /var/log/detach.log")
    vm.sh("qbd cluster start")
    vm.finish("detach")
    vm.sh("test ! -e /sys/block/nbd0/pid")
    vm.sh("qbd attach db /dev/nbd0 && test $(head -c1 /dev/nbd0) = y")
    vm.sh(KILL_SERVICE)
    vm.kill_frontend()
    vm.sh("qbd detach /dev/nbd0 && test ! -e /sys/block/nbd0/pid && qbd cluster start")


def requests_fail_after_a_time(vm, hosts):
    vm.sh("qbd attach db && qbd attach db --fail-after 3")
    expect_state(vm, "connected")
    signal_replica(hosts[0], signal.SIGSTOP)
    vm.require_failure(PUT, "error")
    signal_replica(hosts[0], signal.SIGCONT)
    vm.expect(PUT)
    # This request is lost with the front end, which does not return in time.
    vm.signal_frontend("STOP")
    vm.spawn("put", PUT)
    vm.expect("grep -q 1 /sys/block/nbd0/inflight")
    vm.kill_frontend()
    vm.finish("put", 1)
    vm.sh("qbd cluster start && qbd detach --force db")


def detaching_by_force_during_an_outage(vm, hosts):
    wants = "/etc/systemd/system/multi-user.target.wants"
    vm.sh(
        f"mkdir -p {wants}; touch {wants}/qbd-attach@db.service; qbd attach db /dev/nbd0 --shared"
    )
    vm.sh(f"cp -r /var/lib/qbd/attach /run/stored; {KEEP_OPEN}")
    signal_replica(hosts[0], signal.SIGSTOP)
    vm.spawn("put", "dd if=/dev/zero of=/dev/nbd0 bs=128M count=1 oflag=direct")
    expect_state(vm, "waiting")
    said = vm.sh("qbd detach --force /dev/nbd0").stdout
    require("now get I/O errors" in said and "systemctl disable qbd-attach@db" in said, said)
    vm.finish("put", 1)
    signal_replica(hosts[0], signal.SIGCONT)
    vm.sh("cp /run/stored/* /var/lib/qbd/attach")
    # The reason depends on whether the detach could end the token during the outage.
    vm.require_failure("qbd attach db --shared", "unmount it or stop")
    require(not vm.holds(PUT), "the device can still be written")
    vm.sh(CLOSE)
    vm.expect("test ! -e /sys/block/nbd0/pid")
    vm.sh(f"qbd attach db --shared && {PUT} && qbd detach db")


def scenario(t):
    a, b = hosts = [Host(t, name) for name in "ab"]
    token = next_token(a.init("--fixed-address"))
    a.qbd("volume", "create", "db", "256M", "--replicas", 1)
    a.qbd("cluster", "set", "rebalance", "off")
    b.join(token, "--fixed-address", b.disk())
    vm = NodeVm(t, a, [os.path.join(BIN, "rewrite")])
    vm.boot()
    for step in (
        device_settings,
        reads_ahead,
        read_ahead_follows_limits_and_administrators,
        service_survives_kills,
        without_service_and_managers,
        detaching_waits_for_a_connection,
        requests_fail_after_a_time,
        detaching_by_force_during_an_outage,
    ):
        say(step.__name__.replace("_", " "))
        step(vm, hosts)


main(scenario)
