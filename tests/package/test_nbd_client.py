#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A machine without qbd follows docs/guide/attach.md for its whole life.

It has systemd, the kernel's nbd driver and Debian's nbd-client, which uses TLS. Its kernel must be
Linux 6.12, on which the unit must remove the device's I/O scheduler.
"""
import re

import deb
from client_machine import ClientMachine, copy_certificates, cut_power, restore_power, start_servers
from guide import guide
from qbdtest import main, require

MOUNT = "/srv/db"
PKI = "/etc/pki"
SWAP_DEVICES = """umount /srv/db /srv/web-1
systemctl stop qbd-nbd@db qbd-nbd@web-1
systemctl start qbd-nbd@web-1
systemctl start qbd-nbd@db
systemctl start /srv/db /srv/web-1
[ $before != $(readlink /dev/qbd-nbd/db) ]
ls /srv/db/db /srv/web-1/web
"""


def section(heading):
    return guide("attach", heading)


def without_comments(script):
    return re.sub(r" *#.*", "", script)


def admit_and_mount(t, m, server):
    server.qbd("volume", "create", "db", "1G")
    printed = server.sh(section("Admit the machine")[0].replace(PKI, t.path("pki")))
    (recipe,) = section("Connect and mount")
    require(recipe in without_comments(printed).replace("VOLUME", "db"), "the guide differs")

    copy_certificates(t, m)

    # A shutdown ends the scope of a login before it unmounts the file systems.
    m.sh(f"cat >recipe <<'END'\n{recipe}END")
    m.sh("systemd-run --scope -p After=systemd-user-sessions.service bash -e recipe")


def require_no_scheduler(m, volume):
    """The write stands for udev or tuned, which may set a scheduler at any time."""
    file = f"/sys/block/$(basename $(readlink /dev/qbd-nbd/{volume}))/queue/scheduler"
    require("Permission denied" in m.sh(f"echo mq-deadline >{file}", status=1), "it is writable")
    m.sh(f"grep -F '[none]' {file}")


def refuse_device_with_scheduler(m, server):
    """The unit sees a read-only /sys, and gets a device that it has not used before."""
    unit = "qbd-nbd@unsafe"
    settings = f"/run/systemd/system/{unit}.service.d"
    server.qbd("volume", "create", "unsafe", "16M", "--clients", "app-1")
    m.sh(
        f"mkdir {settings}\n"
        f"printf '%s\\n' '[Service]' ReadOnlyPaths=/sys Restart=no >{settings}/test.conf\n"
        "systemctl daemon-reload"
    )

    m.sh(f"systemctl start {unit}", status=1)
    m.until(f"journalctl -u {unit} | grep 'cannot set the I/O scheduler of volume unsafe'")
    m.until("[ $(ls /sys/block/nbd*/pid | wc -l) = 1 ]")
    m.sh("udevadm settle; [ $(ls /dev/qbd-nbd) = db ]")

    m.sh(f"rm -r {settings}; systemctl daemon-reload; systemctl start {unit}")
    require_no_scheduler(m, "unsafe")
    m.sh(f"systemctl stop {unit}")


def follow_refusal(m, server):
    """nbd-client shortens a refusal, and must still show the whole command."""
    name = "a-name-that-has-thirty-letters"
    server.qbd("volume", "create", name, "16M")
    connect = f"nbd-client {server.address} /dev/nbd9 -N {name}"
    command = re.search("`(qbd .*)`", m.sh(connect, status=1))
    require(command, "the refusal has no command")

    server.sh(command[1])
    m.sh(f"{connect}; nbd-client -d /dev/nbd9")


def add_second_volume(m, server):
    """Each volume must keep its mount point, whichever device it gets."""
    server.qbd("volume", "create", "web-1", "32M", "--clients", "app-1")
    m.sh(re.sub(r"\bdb\b", "web-1", *section("Connect and mount")))
    m.sh(f"touch /srv/web-1/web {MOUNT}/db; before=$(readlink /dev/qbd-nbd/db)\n" + SWAP_DEVICES)


def restart_while_mounted(m):
    """needrestart does this after an upgrade of the TLS library."""
    m.start_writers(MOUNT)
    m.sh("systemctl restart qbd-nbd@db")
    m.stop_writers()
    m.require_no_kernel_error()


def check_after_boot(m):
    m.until(f"mountpoint -q {MOUNT}")
    require_no_scheduler(m, "db")
    m.check_files()
    require("recovery complete" not in m.sh("dmesg | grep EXT4"), "it was not unmounted")


def reboot_with_unsynced_data(m):
    m.leave_unsynced(MOUNT)
    m.start_late_savers(MOUNT)
    m.reboot_without_errors()
    check_after_boot(m)


def grow(m, server):
    resize, reconnect = section("Grow the file system")
    server.sh(resize)
    m.sh(reconnect)
    require(int(m.sh(f"df --output=size -BM {MOUNT} | tr -dc 0-9")) > 1900, "it has not grown")


def lose_server(m, server):
    m.start_writers(MOUNT)
    cut_power(server)
    m.until("systemctl -q is-failed writer0")
    m.sh("systemctl reset-failed writer0")

    m.sh(*section("Reconnect after the server has died"))
    m.check_files()
    m.start_writers(MOUNT)
    m.stop_writers()


def reboot_without_servers(m, servers):
    """The shutdown and the boot must end, and the file system must return with the servers."""
    for server in servers[1:]:
        cut_power(server)
    m.shut_down()
    m.boot(is_running=False)
    m.until("systemctl -q is-active multi-user.target")

    restore_power(*servers)
    m.until(f"mountpoint -q {MOUNT}")
    m.check_files()


def scenario(t):
    m = ClientMachine(t, deb.build(), "app-1")
    servers = start_servers(t)
    m.first_boot()

    admit_and_mount(t, m, servers[0])
    require_no_scheduler(m, "db")
    refuse_device_with_scheduler(m, servers[0])
    restart_while_mounted(m)
    add_second_volume(m, servers[0])
    follow_refusal(m, servers[0])
    reboot_with_unsynced_data(m)
    grow(m, servers[0])
    lose_server(m, servers[0])
    reboot_without_servers(m, servers)

    m.sh(*section("Disconnect"))
    m.sh(f"! grep {MOUNT} /etc/fstab /proc/mounts && [ ! -e /dev/qbd-nbd/db ]")


main(scenario)
