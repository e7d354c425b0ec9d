#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A host's record of an attachment is only a cache. The volumes differ in their sizes."""
import glob
import os

import nbd
from hosts import Host, next_token, refused
from qbdtest import BLOCK, Failure, main, require, say


def connect(uri):
    client = nbd.NBD()
    client.connect_uri(uri)
    return client


def require_size(uri, mib):
    """It only asks, because a process that has used a socket is fenced with it."""
    client = nbd.NBD()
    client.set_opt_mode(True)
    client.connect_uri(uri)
    client.opt_info()
    require(client.get_size() == mib << 20, f"{uri} has {client.get_size()} bytes")
    client.opt_abort()


def create(host, name, mib):
    host.qbd("volume", "create", name, f"{mib}M", "--replicas", 1)


def write(client):
    client.pwrite(bytes(BLOCK), 0)


def require_hosts(host, name, hosts):
    attached = host.json("volume", "show", name)["attached_hosts"]
    require(sorted(attached) == hosts, f"{name} is attached to {attached}")


def lost_and_damaged(a, b):
    create(a, "db", 8)
    user = connect(b.attach_socket("db"))
    (record,) = glob.glob(f"{b.dir}/attach/*.json")
    for harm in os.unlink, lambda path: os.truncate(path, 9):
        harm(record)
        refused(b.qbd("detach", "db", check=False), "is in use", status=3)
        write(user)
    user.shutdown()
    for command in ("attach", "db", "--socket"), ("detach", "db"):
        os.truncate(record, 9)
        os.unlink(f"{b.sockets}/.records/{os.path.basename(record)}")  # As after a reboot.
        b.qbd(*command)
    require(not b.json("attach", "--list"), "the record is left")
    require_hosts(a, "db", [])


def reused_names(a, b):
    create(a, "vm", 8)
    user = connect(b.attach_socket("vm"))
    a.qbd("snapshot", "create", "vm@s")
    b.attach_socket("vm@s")
    a.qbd("volume", "rename", "vm", "old")
    refused(b.qbd("attach", "vm", "--socket", check=False), "has no volume vm")
    create(a, "vm", 12)
    refused(b.qbd("attach", "vm", "--socket", check=False), "an earlier volume")
    refused(b.qbd("attach", "vm@s", "--socket", check=False), "renamed or deleted")
    refused(b.qbd("detach", "vm", "--force", check=False), "another volume")
    write(user)
    user.shutdown()
    require_size(b.attach_socket("vm"), 12)
    require_hosts(a, "old", [])
    a.qbd("snapshot", "create", "vm@s")
    require_size(b.attach_socket("vm@s"), 12)
    b.qbd("detach", f"{b.sockets}/vm@s.sock")
    a.qbd("detach", "vm", "--force")
    a.qbd("volume", "delete", "vm", "--yes")
    create(a, "vm", 16)
    require_size(b.attach_socket("vm"), 16)


def ended_token(a, b):
    a.qbd("detach", "vm", "--force")
    require("fenced" in b.qbd("attach", "--list").stdout, "the list does not show the fence")
    require("is fenced" in b.qbd("doctor", check=False).stdout, "the doctor misses the fence")
    require_size(b.attach_socket("vm"), 16)
    require_hosts(a, "vm", ["b"])


def migration(a, b):
    create(a, "guest", 8)
    source = connect(a.attach_socket("guest"))
    target = connect(b.attach_socket("guest", "--beside", "a"))
    write(target)
    a.attach_socket("guest", "--force")
    try:
        write(target)
        raise Failure("the target of the failed migration can write")
    except nbd.Error:
        pass
    for _ in range(2):
        b.attach_socket("guest", "--beside", "a")
    require_hosts(a, "guest", ["a", "b"])
    refused(b.qbd("attach", "guest", "--socket", check=False), "also attached to a")
    refused(a.qbd("detach", "guest", "--host", "b", check=False), "--force")
    a.qbd("detach", "guest", "--host", "b", "--force")
    write(source)
    b.attach_socket("db", "--shared")
    b.qbd("detach", "db")
    require_hosts(a, "db", [])


def without_managers(a, b, client):
    for name in "kept", "taken":
        create(a, name, 8)
        client.attach_socket(name)
    user = connect(client.attach_socket("taken"))
    a.qbd("volume", "rename", "taken", "former")
    create(a, "taken", 12)
    b.attach_socket("db", "--shared")
    for host in a, b:
        host.kill("*-manager")
    require_size(b.attach_socket("vm"), 16)
    b.qbd("detach", "db")
    require_size(client.attach_socket("kept"), 8)
    refused(client.qbd("attach", "taken", "--socket", check=False), "renamed to former")
    write(user)


def scenario(t):
    a, b, client = (Host(t, name).shorten_sockets() for name in "abc")
    b.join(next_token(a.init("--fixed-address")), "--fixed-address", b.disk())
    for step in lost_and_damaged, reused_names, ended_token, migration:
        say(step.__name__.replace("_", " "))
        step(a, b)
    say("without managers")
    client.join(a.token("--role", "client"))
    without_managers(a, b, client)


main(scenario)
