#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The README's device of nbd-client fails no request when qbd restarts on its host.

    test_stock_client.py COMMIT

The client is a virtual machine with systemd. It connects and mounts the device with the package of
that earlier release. Under deep writes of 1 MiB to ext4, it upgrades to this build, loses its front
end ten times, and upgrades again. It then reboots with the file system in use.
"""
import os
import sys

import deb
from client_machine import ClientMachine, start_servers
from guide import guide
from qbdtest import BIN, main, require, run, say
from upgrades import build_baseline

_, ADMIT, _, CREATE, CONNECT, *_ = guide("../../README", "Use it")
RECONNECT = "".join(line for line in CONNECT.splitlines(True) if "only the first time" not in line)
INSTALL, RESTART = guide("upgrade", "Upgrade each host")[0].splitlines()
MOUNT = "/srv/logs"
FRONTEND = "qbd-nbdserver@app-frontend"
WRITES = "$(awk '{ print $5 }' /sys/block/nbd9/stat)"
KILLS = 10


def start_load(m):
    m.sh(
        f"fallocate -l 16M {MOUNT}/load; systemd-run -u load /root/ring_rewrite --deep {MOUNT}/load"
    )
    keeps_writing(m)


def keeps_writing(m):
    goal = int(m.sh(f"echo {WRITES}", quiet=True)) + 32
    m.until(f"[ {WRITES} -gt {goal} ] || ! systemctl -q is-active load")
    m.sh("systemctl is-active load")


def stop_load(m):
    m.sh("systemctl stop load; journalctl --sync; journalctl -b -u load | grep 'read back'")
    m.require_no_kernel_error()


def upgrade(m, install):
    m.sh(install)
    m.sh(RESTART)
    keeps_writing(m)
    m.until("grep -qx 1024 /sys/block/nbd9/queue/max_sectors_kb")


def require_safe_scheduler(m, *numbers):
    """On a kernel with the fault, no program can set a scheduler."""
    if not m.kernel.version.startswith("6.12."):
        return
    for file in (f"/sys/block/nbd{number}/queue/scheduler" for number in numbers):
        m.sh(f"! echo mq-deadline >{file} && grep -F '[none]' {file}")


def scenario(t):
    tree = build_baseline(t, sys.argv[1])
    built = run([tree / "tools/packaging/build-deb", tree / "build/release"], timeout=600)
    os.symlink(built.stdout.split()[0], t.path("old.deb"))
    m = ClientMachine(t, deb.build(), "app", files=[t.path("old.deb"), f"{BIN}/ring_rewrite"])
    servers = start_servers(t)
    servers[0].qbd("cluster", "set", "encrypt-data", "off")  # TLS is slow under emulation.
    m.first_boot()

    m.sh(f"apt install ./old.deb; qbd cluster join {servers[0].sh(ADMIT).split()[-1]}")
    servers[0].sh(CREATE)
    m.sh(CONNECT)

    # The changelog gives this line to the users of the earlier release.
    m.sh("echo none | tee /sys/block/nbd*/queue/scheduler")
    start_load(m)
    upgrade(m, INSTALL)
    require_safe_scheduler(m, 9)

    for kill in range(1, KILLS + 1):
        say(f"kill {kill}")
        m.sh(f"systemctl kill --signal=KILL {FRONTEND}")
        keeps_writing(m)
    upgrade(m, INSTALL.replace("install", "reinstall"))
    stop_load(m)

    say("a reboot flushes and disconnects the device")
    start_load(m)
    m.leave_unsynced(MOUNT)
    m.reboot_without_errors()
    m.sh("modprobe nbd; udevadm settle")
    require_safe_scheduler(m, 0, 9, 15)
    m.sh(RECONNECT)
    m.check_files()
    require("recovery complete" not in m.sh("dmesg | grep EXT4"), "it was not unmounted")

    start_load(m)
    m.sh(f"systemctl kill --signal=KILL {FRONTEND}")
    keeps_writing(m)
    stop_load(m)
    m.sh(f"umount {MOUNT}; nbd-client -d /dev/nbd9; qbd detach logs")
    m.until("[ ! -e /sys/block/nbd9/pid ]")

    say("a shutdown ends although the front end is gone")
    m.sh(RECONNECT)
    m.until("qbd attach --list | grep 'keeps it connected'")
    m.sh(f"touch {MOUNT}/late; systemctl stop {FRONTEND}")
    m.shut_down()


main(scenario)
