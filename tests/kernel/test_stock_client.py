#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The device service keeps a device of stock nbd-client, and never connects it to another volume.

Each volume begins with its own name. package/stock_client follows the README under systemd.
"""
import json
import os

from node_vm import CLOSERS, KILL_SERVICE, SERVICE, NodeVm

from hosts import Host
from qbdtest import BIN, main, require, say, wait_until

DEVICE = "/dev/nbd9"
PUT = f"dd if=/dev/zero of={DEVICE} bs=4k seek=1 count=1 oflag=direct"
WRITES = "$(awk '{ print $5 }' /sys/block/nbd9/stat)"
KEEP_OPEN = f"sleep 100000 <{DEVICE} >/dev/null 2>&1 & echo $! >/run/opener"
CLOSE = "kill $(cat /run/opener)"
KERNEL_FAULTS = "I/O error|EXT4-fs error|BUG:|WARNING:"


def attachment(vm, volume):
    rows = json.loads(vm.sh("qbd attach --list --json 2>/dev/null", check=False).stdout)
    return next(row for row in rows if row["volume"] == volume)


def connect(vm, volume, options="", device=DEVICE):
    socket = f"/run/{volume}.sock"
    vm.sh(f"nbd-client -u {socket} {device} -N {volume} -b 4096 -t 120 {options} >/dev/null 2>&1")


def expect_kept(vm, volume, devices=(DEVICE,)):
    def is_kept():
        return sorted(attachment(vm, volume)["kept_devices"]) == list(devices)

    wait_until(f"{volume} has the kept devices {devices}", is_kept, 120, 0.5)
    vm.expect(f"test $({CLOSERS} | wc -l) -ge {len(devices)}")


def connect_kept(vm, volume):
    connect(vm, volume)
    expect_kept(vm, volume)


def disconnect(vm, device=DEVICE):
    vm.sh(f"nbd-client -d {device}")
    vm.expect(f"test ! -e /sys/block/{os.path.basename(device)}/pid")


def shows(volume, device=DEVICE):
    return f"dd if={device} bs=4k count=1 iflag=direct 2>/dev/null | grep -qax volume-{volume}"


def restart_frontend(vm):
    vm.kill_frontend()
    vm.sh("qbd cluster start")


def expect_state(storage, volume, state):
    def has_state():
        return [a["state"] for a in storage.json("volume", "show", volume)["attachments"]] == [
            state
        ]

    wait_until(f"{volume} is {state}", has_state, 120, 1)


def keeps_writing(vm):
    goal = int(vm.sh(f"echo {WRITES}").stdout) + 20
    has_ended = "test -s /run/writer.status"
    vm.sh(f"until [ {WRITES} -gt {goal} ] || {has_ended}; do usleep 300000; done", timeout=300)
    vm.sh(f"! {has_ended} || {{ cat /var/log/writer.log; false; }}")


def file_system_survives(vm, storage):
    connect(vm, "fs")
    vm.sh(f"mkfs.ext4 -q {DEVICE} && mount {DEVICE} /mnt && fallocate -l 16M /mnt/file")
    expect_kept(vm, "fs")
    expect_state(storage, "fs", "connected")
    vm.spawn("writer", "ring_rewrite --deep /mnt/file")
    for step in restart_frontend, lambda vm: vm.sh("qbd host restart", timeout=300):
        keeps_writing(vm)
        step(vm)

    say("the service and the front end die together")
    keeps_writing(vm)
    vm.sh(KILL_SERVICE)
    restart_frontend(vm)
    keeps_writing(vm)

    vm.sh("kill $(pidof ring_rewrite)")
    vm.finish("writer")

    say("a snapshot freezes the file system")
    storage.qbd("host", "manage-volumes", vm.name, "on")
    require("/mnt" in vm.sh("qbd snapshot create fs@frozen").stdout, "nothing was frozen")

    say("the record of a paused device is lost")
    vm.kill_frontend()
    vm.sh(f"{KILL_SERVICE}; rm /run/qbd-stock-nbd9; touch /mnt/file; qbd cluster start; sync")
    vm.require_failure("qbd detach fs", f"run nbd-client -d {DEVICE}")
    vm.sh(f"umount /mnt && e2fsck -fn {DEVICE} && ! dmesg | grep -E '{KERNEL_FAULTS}'")
    disconnect(vm)
    vm.sh("qbd detach fs")
    vm.expect(f'test -z "$({CLOSERS})"')


def paused_device_keeps_its_place(vm, storage):
    """A second device can only read, and stays a reader after the first one has ended."""
    connect_kept(vm, "a")
    vm.sh(f"kill -STOP $({SERVICE})")
    vm.kill_frontend()
    start_frontend_alone(vm)
    connect(vm, "a", device="/dev/nbd8")
    vm.sh("grep -qx 1 /sys/block/nbd8/ro")
    vm.require_failure("qbd detach a", "in use")

    vm.sh(f"kill -CONT $({SERVICE}); {PUT}")
    expect_kept(vm, "a", ["/dev/nbd8", DEVICE])
    restart_frontend(vm)
    vm.sh(f"{PUT} && {shows('a', '/dev/nbd8')}")
    disconnect(vm)
    connect(vm, "a")
    vm.sh(PUT)
    for device in DEVICE, "/dev/nbd8":
        disconnect(vm, device)


def start_frontend_alone(vm):
    """The command starts no device service if it does not see the driver."""
    vm.sh("unshare -m sh -c 'mount -t tmpfs none /sys/module && qbd cluster start'")


def number_is_reused(vm, storage):
    """The old worker finds a device whose socket is dead, and must not give it a connection."""
    for stop, resume in (
        (f"kill -STOP $({SERVICE})", f"kill -CONT $({SERVICE})"),
        (KILL_SERVICE, "true"),
    ):
        connect_kept(vm, "a")
        vm.sh(stop)
        vm.kill_frontend()
        disconnect(vm)

        start_frontend_alone(vm)
        connect(vm, "b")
        vm.sh(shows("b"))
        vm.sh(KEEP_OPEN)
        vm.kill_frontend()
        vm.sh(f"{resume}; qbd cluster start")
        require(not vm.holds(shows("a")), "the device has reached the earlier volume")
        require(not attachment(vm, "a")["kept_devices"], "the service keeps the wrong device")
        vm.sh(CLOSE)
        disconnect(vm)

    say("a live device with a reused number is adopted for its own volume")
    connect_kept(vm, "a")
    vm.sh(f"kill -STOP $({SERVICE})")
    disconnect(vm)
    connect(vm, "b")
    vm.sh(f"kill -CONT $({SERVICE})")
    expect_kept(vm, "b")
    restart_frontend(vm)
    vm.sh(shows("b"))
    disconnect(vm)


def disconnect_is_final(vm, storage):
    for is_paused in False, True:
        connect_kept(vm, "a")
        vm.sh(KEEP_OPEN)
        if is_paused:
            vm.kill_frontend()
            vm.spawn("put", PUT)
        vm.sh(f"nbd-client -d {DEVICE} && qbd cluster start")
        if is_paused:
            vm.finish("put", 1)

        connect(vm, "a", device="/dev/nbd8")
        require(not vm.holds(PUT), "a disconnected device can be written")
        vm.sh(CLOSE)
        vm.expect("test ! -e /sys/block/nbd9/pid")
        disconnect(vm, "/dev/nbd8")


def fence_is_final(vm, storage):
    """The write waits in the kernel while the host loses the volume and gets it again."""
    connect_kept(vm, "a")
    vm.sh(f"{KEEP_OPEN}; {KILL_SERVICE}")
    vm.kill_frontend()
    vm.spawn("put", f"echo late | dd of={DEVICE} bs=4k conv=sync oflag=direct")
    storage.qbd("detach", "a", "--force")
    start_frontend_alone(vm)
    vm.sh("qbd attach a --socket")
    vm.finish("put", 1)

    connect(vm, "a", device="/dev/nbd8")
    vm.sh(f"{shows('a', '/dev/nbd8')} && grep -qx 0 /sys/block/nbd8/ro && {CLOSE}")
    disconnect(vm, "/dev/nbd8")
    vm.expect("test ! -e /sys/block/nbd9/pid")

    say("a forced detach needs no front end")
    connect_kept(vm, "a")
    vm.kill_frontend()
    vm.spawn("put", PUT)
    vm.sh("qbd detach a --force")
    vm.finish("put", 1)
    vm.expect("test ! -e /sys/block/nbd9/pid")
    vm.sh("qbd cluster start && qbd attach a --socket")


def failed_device_is_named(vm, storage):
    """The device stays open after its time limit, and must not keep the place of the writer."""
    vm.sh("qbd detach b && qbd attach b --socket --fail-after 2")
    connect_kept(vm, "b")
    vm.sh(KEEP_OPEN)
    vm.signal_frontend("STOP")
    vm.spawn("put", PUT)
    # If the adoption was still replacing the socket, the write reaches its time limit at once.
    vm.expect("grep -q 1 /sys/block/nbd9/inflight || test -s /run/put.status")
    vm.kill_frontend()
    vm.finish("put", 1)

    vm.sh("qbd cluster start")
    expect_state(storage, "b", "fenced")
    require(attachment(vm, "b")["failed_devices"] == [DEVICE], "the list lacks the device")
    connect(vm, "b", device="/dev/nbd8")
    vm.sh(f"grep -qx 0 /sys/block/nbd8/ro && {CLOSE}")
    disconnect(vm, "/dev/nbd8")
    vm.expect("test ! -e /sys/block/nbd9/pid")


def other_devices_are_named(vm, storage):
    for options in "-C 2", "-nonetlink":
        connect(vm, "a", options)
        expect_state(storage, "a", "not_kept")
        require(attachment(vm, "a")["unkept_devices"] == [DEVICE], "the list lacks the device")
        problems = storage.json("status")["problems"]
        refusal = vm.sh("qbd host restart", check=False)
        require(refusal.returncode == 3 and "cut off a writer" in refusal.stdout, refusal)
        require([p["code"] for p in problems] == ["attachment_stuck"], problems)
        vm.sh(f"nbd-client -d {DEVICE} {options if options == '-nonetlink' else ''}")
        vm.expect("test ! -e /sys/block/nbd9/pid")

        connect_kept(vm, "a")
        expect_state(storage, "a", "connected")
        disconnect(vm)


def proxy_is_not_bypassed(vm, storage):
    """Each read of this device reaches the socket unchanged, but through another program."""
    socket = attachment(vm, "a")["path"]
    vm.sh(f"socat UNIX-LISTEN:/run/proxy UNIX-CONNECT:{socket} >/dev/null 2>&1 &")
    vm.expect(f"nbd-client -u /run/proxy {DEVICE} -N a")
    vm.sh(f"{shows('a')} && qbd cluster start")
    require(not attachment(vm, "a")["kept_devices"], "the service has adopted the device")
    disconnect(vm)


def scenario(t):
    storage = Host(t, "storage")
    storage.init("--fixed-address")
    storage.qbd("cluster", "set", "encrypt-data", "off")  # TLS is slow under emulation.
    for name in "fs", "a", "b":
        storage.qbd("volume", "create", name, "64M", "--replicas", 1)
    programs = [os.path.join(BIN, "ring_rewrite"), "nbd-client", "mkfs.ext4", "e2fsck"]
    vm = NodeVm(t, storage, programs)
    vm.boot()
    for name in "a", "b":
        vm.sh(f"echo volume-{name} >$(qbd attach {name}) && qbd detach {name}")
    for name in "fs", "a", "b":
        vm.sh(f"ln -s $(qbd attach {name} --socket) /run/{name}.sock")

    for step in (
        file_system_survives,
        paused_device_keeps_its_place,
        number_is_reused,
        disconnect_is_final,
        fence_is_final,
        failed_device_is_named,
        other_devices_are_named,
        proxy_is_not_bypassed,
    ):
        say(step.__name__.replace("_", " "))
        step(vm, storage)


main(scenario)
