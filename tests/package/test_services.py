#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The recipes of the guide for Pacemaker lose nothing when their host is cut off.

    test_services.py [GROUP...]    GROUP is db, files, lun or fast (default: all)

host-1 and host-2 are emulated, and have the package and the real nbd driver. host-3 only votes.
The services start on host-1, and their clients run on host-2. host-1 is cut off and returns, the
services move back to it, and it reboots. Each client must then find all that was acknowledged.
"""
import os
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import deb
from hosts import SMALL, Host, ip, make_host
from machine import SMALL_EXT4, Machine
from pacemaker import IS_IDLE, Node, Status, need, replace, steps
from qbdtest import main, require, say, wait_until
from service_clients import CLIENTS

PACKAGES = """pacemaker corosync crmsh resource-agents jq psmisc postgresql nfs-kernel-server
    targetcli-fb open-iscsi nvme-cli libxml2-utils""".split()
STORAGE = ["192.0.2.31", "192.0.2.32", "192.0.2.33"]
TOKEN_MS = 20000  # A busy emulated host can be silent for longer than the guide allows.
KEY = os.urandom(128).hex()
AGENT = "/usr/lib/ocf/resource.d/qbd/volume"
OCF_ERR_GENERIC = 1
LOGS = """crm_mon -1rf || true; qbd attach --list || true; dmesg | tail -n 30
    journalctl -b -n 150 --no-pager | cut -c 8-250"""


def on_both(guests, step):
    with ThreadPoolExecutor() as pool:
        list(pool.map(step, guests))


class Guest(Machine):
    show_logs = LOGS
    shutdown_limit_s = 1200  # Pacemaker first moves all services.
    # Each of these takes a long time to start in the emulator, and no recipe needs it.
    append = Machine.append + tuple(
        f"systemd.mask={unit}.service" for unit in ("networking", "systemd-logind", "logd")
    )
    append += ("tsc=reliable",)  # After a long pause, Linux would choose a much slower clock.

    def follow(self, script):
        """The guest has no mirror, so `apt install` only checks that it has the packages."""
        apt = 'apt() { dpkg --status "${@:2}" >/dev/null; }\n'
        return self.sh(apt + script)

    def status(self):
        return Status(self.sh("crm_mon --output-as xml --inactive || true", quiet=True))


class Rig:
    def __init__(self, t, groups):
        package = deb.build()
        packages = [*deb.SYSTEM, *deb.dependencies(package), *PACKAGES]
        system = deb.bootstrap(
            f"{deb.BUILD}/tests/package/services-root", deb.SUITE, "apt", packages
        )
        self.first = Guest(t, package, "host-1", "192.0.2.11", STORAGE, system=system)
        self.second = Guest(t, package, "host-2", "192.0.2.12", [], system=system)
        self.test, self.guests = t, [self.first, self.second]
        self.clients = [CLIENTS[group](self.second) for group in groups]
        self.has_database = "db" in groups
        t.on_failure.append(lambda: [guest.sh(LOGS) for guest in self.guests])

    def wait_for_services(self, *guests, online=("host-1", "host-2")):
        """Each service must run on one of these guests."""
        names = {guest.name for guest in guests}

        def have_settled():
            status = self.second.status()
            hosts = {status.host_of(client.group) for client in self.clients}
            are_running = status.online == set(online) and hosts <= names
            return are_running and self.second.sh(f"{IS_IDLE} || true", quiet=True)

        wait_until(f"the services run on {' or '.join(sorted(names))}", have_settled, 300, pause=15)

    def wait_for_clients(self):
        for client in self.clients:
            client.wait_for_writes()


def hosts_join(rig):
    """Three native hosts have the managers and the data, because emulated ones are slow."""
    storage = [Host(rig.test, f"storage-{n}", address) for n, address in enumerate(STORAGE)]
    storage[0].init("--fixed-address", clients="")
    for host in storage[1:]:
        host.join(storage[0].token(), host.disk(), "--fixed-address")
    wait_until("three managers", lambda: storage[0].json("status")["managers"]["up"] == 3)

    def join(guest):
        guest.boot(is_running=False)
        guest.sh("systemctl stop pacemaker corosync")
        guest.sh(f"dpkg -i qbd_*.deb; {SMALL_EXT4}; test -x {AGENT}")
        # A daemon that polls would take the guest's only processor.
        files = f"/etc/qbd/{guest.name}-{{frontend,disk1}}.env"
        guest.sh(f"mkdir -p /etc/qbd; echo OPTIONS=--no-polling | tee {files}")
        options = " ".join(SMALL)
        guest.sh(f"qbd cluster join {storage[0].token()} {options} --witness /var/lib/disk")

    on_both(rig.guests, join)


def pacemaker_starts(rig):
    describe, start, settings = steps("Set up Pacemaker")
    Node(rig.test, "host-3", make_host(rig.test, 3).prefix, KEY, TOKEN_MS).boot()

    def set_up(guest):
        guest.follow(replace(describe, "token: 5000", f"token: {TOKEN_MS}"))
        for client in rig.clients:
            guest.follow(steps(client.heading)[0])
        guest.sh(f"echo {KEY} >/etc/corosync/authkey\n{start}")

    on_both(rig.guests, set_up)
    wait_until("both hosts are online", lambda: len(rig.second.status().online) == 2, 100, 5)

    # Each step takes about ten times as long in the emulator.
    settings = replace(settings, "failure-timeout=60s", "failure-timeout=5m")
    rig.first.sh(replace(settings, "op_defaults timeout=5m", "op_defaults timeout=20m"))


def agent_passes_ocf_tester(rig):
    rig.first.sh(f"qbd volume create trial 64M; ocf-tester -n trial -o volume=trial {AGENT}")


def failed_database_start_ends_at_once(rig):
    """Such a start would otherwise last for an hour, and delay the start on another host."""
    if rig.has_database:
        pgctl = re.search(r"pgctl=(\S+)", steps("Run PostgreSQL")[1])[1]
        rig.second.sh(
            f"""install -d -o postgres -m 700 /tmp/damaged; touch /tmp/damaged/postgresql.conf
            export OCF_ROOT=/usr/lib/ocf OCF_RESKEY_pgctl={pgctl} OCF_RESKEY_pgdata=/tmp/damaged
            $OCF_ROOT/resource.d/heartbeat/pgsql start""",
            status=OCF_ERR_GENERIC,
        )


def services_start(rig):
    rig.second.sh(replace(steps("Reboot or upgrade a host")[0], "host-1", "host-2"))
    for client in rig.clients:
        script = replace(steps(client.heading)[1], " 10G", " 512M")
        script = script.replace("mkfs.ext4", "mkfs.ext4 -N 4096")  # SMALL_EXT4 gives too few files.
        # A monitor takes up to 15 s in the emulator, so the guide's intervals would leave no time.
        script = re.sub(r"interval=\d+s", "interval=15m", script)
        rig.first.follow(script.replace("192.0.2.21", "192.0.2.12"))
    rig.wait_for_services(rig.first)
    rig.second.sh("crm_standby --node host-2 --delete")
    rig.wait_for_services(rig.first)
    require(not rig.second.status().failures, "an action has failed")


def only_named_clients_are_admitted(rig):
    for client in rig.clients:
        client.require_refusal(rig.first)
        client.start()
    rig.wait_for_clients()


def host_is_cut_off(rig):
    ip(f"link set {rig.first.tap} down")
    cut_at = time.monotonic()
    rig.wait_for_services(rig.second, online=["host-2"])
    rig.wait_for_clients()
    say(f"all clients write {time.monotonic() - cut_at:.0f} s after the cut")
    require("192.0.2.10" not in rig.first.sh("ip -brief address"), "host-1 keeps an address")


def host_returns(rig):
    """A service that host-1 could not stop restarts on either host."""
    ip(f"link set {rig.first.tap} up")
    rig.wait_for_services(*rig.guests)
    attachments = rig.first.sh("qbd attach --list")
    require("fenced" not in attachments, f"host-1 keeps a fenced device: {attachments}")
    rig.wait_for_clients()


def services_move_back(rig):
    """An administrator's shell is in a mount point, and ignores SIGTERM."""
    rig.second.sh("""cd /srv/db && systemd-run --same-dir sh -c 'trap "" TERM; sleep 1d' || true""")
    status = rig.second.status()
    for client in rig.clients:
        if status.host_of(client.group) != rig.first.name:
            rig.second.sh(replace(steps("Move a service")[0], " db", f" {client.group}"))
    rig.wait_for_services(rig.first)
    rig.wait_for_clients()


def volumes_grow(rig):
    for client in rig.clients:
        client.grow(rig.first, replace(steps("Grow a volume")[0], "20G", "1G"))


def host_reboots_without_a_move(rig):
    earlier = rig.first.console()  # It has the errors of the fenced devices.
    console = rig.first.shut_down().removeprefix(earlier)
    require("I/O error" not in console, f"a service has outlived its device: {console}")
    rig.wait_for_services(rig.second, online=["host-2"])
    rig.wait_for_clients()


def clients_find_their_data(rig):
    for client in rig.clients:
        client.verify()


def database_is_removed(rig):
    if rig.has_database:
        rig.second.sh(steps("Remove a service")[0])
        rig.second.sh("cibadmin -Q -o configuration >cib; ! grep -E '\"(qbd-)?db[-\"]' cib")
        rig.second.sh("qbd volume delete db --yes")


STEPS = [
    hosts_join,
    pacemaker_starts,
    agent_passes_ocf_tester,
    failed_database_start_ends_at_once,
    services_start,
    only_named_clients_are_admitted,
    host_is_cut_off,
    host_returns,
    services_move_back,
    volumes_grow,
    host_reboots_without_a_move,
    clients_find_their_data,
    database_is_removed,
]


def scenario(t):
    rig = Rig(t, sys.argv[1:] or CLIENTS)
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(rig)


if __name__ == "__main__":
    need("corosync")
    main(scenario)
