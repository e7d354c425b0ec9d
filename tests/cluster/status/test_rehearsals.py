#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The status reports the faults that only a later restart or renewal would reveal."""
import json
import os
import signal
import subprocess

from hosts import SMALL, enter_network, expect_finding, ip, make_host, make_switch
from qbdtest import main, require, run, wait_until

CODES = "path_broken", "state_unwritable", "renewal_fails", "address_changed"


def expect(host, *wanted):
    def found():
        problems = host.json("status")["problems"]
        return {(p["code"], p["subject"]) for p in problems if p["code"] in CODES}

    wait_until(f"the problems are {wanted}", lambda: found() == set(wanted), 150, 1)


def doctor(host):
    return json.loads(host.qbd("doctor", "--json", check=False).stdout)["checks"]


# Advice: path_broken, state_unwritable
def hidden_faults(a, b, c, client):
    rule = f"to {b.address} ipproto tcp dport 10809 prohibit"
    ip(f"rule add {rule}", client.prefix)
    state = f"{c.dir}/nodes/{c.name}-disk1"
    run(["mount", "--bind", "-o", "ro", state, state])
    try:
        expect(a, ("path_broken", b.name), ("state_unwritable", c.name))
        expect_finding(doctor(c), "rehearsal", "warning", "Read-only")
        require(c.qbd("host", "ok-to-stop", c.name, check=False).returncode, "it may stop")
    finally:
        run(["umount", "--lazy", state])
    ip(f"rule del {rule}", client.prefix)
    expect(a)


def hung_disk(a, c):
    state, image = f"{c.dir}/nodes/{c.name}-disk1", f"{c.dir}.img"
    run(["mkfs.ext4", "-q", "-d", state, image, "8M"])
    owner = os.stat(state)
    if subprocess.call(["mount", "-o", "loop", image, state]):
        print("a hung disk is not tested, because there is no loop device")
        return
    os.chown(state, owner.st_uid, owner.st_gid)
    run(["fsfreeze", "--freeze", state])
    try:
        expect(a, ("state_unwritable", c.name))
    finally:
        run(["fsfreeze", "--unfreeze", state])
        run(["umount", "--lazy", state])
    expect(a)


def dead_drive(a, c):
    """The file system of a disk first becomes read-only, and then its drive fails."""
    disk, image = c.disk(2), f"{c.dir}-drive.img"
    os.mkdir(disk)
    run(["mkfs.ext4", "-q", "-b", "4096", image, "1G"])
    if subprocess.call(["mount", "-o", "loop", image, disk]):
        print("a dead drive is not tested, because there is no loop device")
        return

    def expect_cause(words):
        def is_named():
            problems = a.json("status")["problems"]
            return any(p["code"] == "disk_down" and words in p["message"] for p in problems)

        wait_until(f"the status says '{words}'", is_named, 150, 1)

    try:
        c.qbd("disk", "add", disk, *SMALL)
        os.kill(next(c.pids("*-disk2")), signal.SIGKILL)
        wait_until("read-only", lambda: not subprocess.call(["mount", "-o", "remount,ro", disk]))
        expect_cause("is read-only")
        os.truncate(image, 0)
        run(["losetup", "-c", run(["findmnt", "-no", "SOURCE", disk]).stdout.strip()])
        expect_cause("its drive has failed")
    finally:
        run(["umount", "--lazy", disk])
    expect_cause("its drive is not mounted")
    wait_until("an event has the cause", lambda: "drive_unusable" in str(a.json("events")), 60, 1)
    down = [e["message"] for e in a.json("events") if e["code"] == "disk_down"]
    require(down and "firewall" not in str(down), down)
    a.qbd("rebuild", f"{c.name}-disk2")
    wait_until("the host knows it", lambda: "stays down" not in c.qbd("cluster", "start").stderr)


# Advice: renewal_fails
def lost_authority(a, client):
    key, certificate = f"{a.dir}/ca/ca-key.pem", client.read("tls/client-cert.pem")
    for old, new, hosts in (key, key + "~", [a, client]), (key + "~", key, []):
        a.qbd("cluster", "stop")
        os.rename(old, new)
        a.qbd("cluster", "start")
        expect(a, *[("renewal_fails", host.name) for host in hosts])
    require(client.read("tls/client-cert.pem") == certificate, "a rehearsal has renewed it")


def move(host, address, observer):
    ip("address flush dev eth0", host.prefix)
    ip(f"address add {address}/24 dev eth0", host.prefix)
    wait_until("the new address", lambda: address in observer.qbd("host", "list").stdout, 60, 0.5)


# Advice: address_changed
def flapping_address(a, c):
    for address in "192.0.2.99", c.address, "192.0.2.99":
        move(c, address, a)
    expect(a, ("address_changed", c.name))
    require("host_cloned" not in a.qbd("events", "--json").stdout, "it was called a clone")
    c.qbd("cluster", "reconnect", a.address, "--address", "192.0.2.99")
    a.wait_healthy()


def scenario(t):
    make_switch()
    a, b, c, client = [make_host(t, number) for number in range(1, 5)]
    a.init()
    client.join(a.token("--role", "client"))
    lost_authority(a, client)
    for host in b, c:
        host.join(a.token(), host.disk())
    hidden_faults(a, b, c, client)
    hung_disk(a, c)
    dead_drive(a, c)
    flapping_address(a, c)


enter_network()
main(scenario)
