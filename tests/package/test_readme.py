#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The README's two kinds of device survive the death of each server, and a reboot.

The commands come from the README. The client is a virtual machine with systemd, the package and the
kernel's nbd driver. cluster/readme runs the commands that need no client.
"""
import deb
from client_machine import ClientMachine, cut_power, restore_power, start_servers
from guide import guide
from qbdtest import main

_, ADMIT, ATTACH, CREATE, CONNECT, *_ = guide("../../README", "Use it")
RECONNECT = "".join(line for line in CONNECT.splitlines(True) if "only the first time" not in line)
ATTACHED, STOCK = "/srv/db", "/srv/logs"
FRONTEND = "qbd-nbdserver@app-frontend"


def follow_readme(m, server):
    token = server.sh(ADMIT).split()[-1]
    m.sh(ATTACH.replace("TOKEN", token))
    server.sh(CREATE)
    m.sh(CONNECT)


def kill_each_server(m, servers):
    m.start_writers(ATTACHED, STOCK)
    for server in servers:
        cut_power(server)
        m.require_progress()
        restore_power(server)
    m.stop_writers()
    m.require_no_kernel_error()


def mount_after_boot(m):
    m.until(f"mountpoint -q {ATTACHED}")
    m.sh(RECONNECT)
    m.check_files()


def reboot_with_unsynced_data(m):
    m.leave_unsynced(ATTACHED, STOCK)
    m.reboot_without_errors()
    mount_after_boot(m)


def reboot_with_busy_file_systems(m):
    m.start_late_savers(ATTACHED, STOCK)
    m.reboot()
    mount_after_boot(m)


def restart_own_frontend(m):
    m.start_writers(ATTACHED, STOCK)
    for command in "qbd host restart", f"systemctl kill --signal=KILL {FRONTEND}":
        m.sh(command)
        m.require_progress()
    m.stop_writers()
    m.check_files()
    m.require_no_kernel_error()


def scenario(t):
    m = ClientMachine(t, deb.build(), "app")
    servers = start_servers(t)
    m.first_boot()

    follow_readme(m, servers[0])
    kill_each_server(m, servers)
    reboot_with_unsynced_data(m)
    restart_own_frontend(m)
    reboot_with_busy_file_systems(m)


main(scenario)
