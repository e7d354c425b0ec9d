#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands of a host that has missed a removal believe no stolen manager, and only root can
override the rules (docs/internals/trust.md, R4 and R7)."""
import glob
import json
import pathlib
import uuid

from hosts import Host, refused
from qbdtest import SCALE, main, require, run, wait_until


def wait(what, condition):
    wait_until(what, condition, 90 * SCALE, 0.3)


def books(host):
    paths = glob.glob("nodes/*/book.json", root_dir=host.dir)
    return [json.loads(host.read(path))["nodes"] for path in ["book.json", *paths]]


def entries(host, name):
    return [n for book in books(host) for n in book if n["name"] == name]


def has_removal(host, name):
    return any(n["removed"] for n in entries(host, name))


def is_closed(host):
    return any(
        (p["code"], p["subject"]) == ("host_closed", host.name) and "needs half" in p["message"]
        for p in host.json("status")["problems"]
    )


def disks_up(host):
    return host.json("status")["disks"]["up"]


def control(verb, *hosts):
    for host in hosts:
        host.qbd("cluster", verb)


def add_user(host):
    argv = host.argv("user", "add", "anna")
    return run(["sh", "-c", 'echo a long password | "$@"', "-", *argv], check=False)


def steal(host):
    """The thief invents a storage host."""
    path = pathlib.Path(host.dir, f"nodes/{host.name}-manager/book.json")
    book, ghost = json.loads(path.read_text()), entries(host, host.name)[0]
    ghost |= {"id": str(uuid.UUID("7" * 32)), "name": "ghost", "host": "ghost"}
    ghost["principal"]["key_sha256"] = "7" * 64
    book["nodes"].append(ghost)
    path.write_text(json.dumps(book))
    host.qbd("cluster", "start")


def commands_believe_no_thief(a, b, late, thief, client):
    wait("the client knows all managers", lambda: entries(client, "b-manager"))
    control("stop", late, client, thief)
    require("): late" in a.qbd("host", "remove", "thief").stdout, "the late host is not named")
    steal(thief)
    control("stop", a, b)
    for host in late, client:
        host.qbd("scrub", check=False)
    refused(add_user(client), "password was not sent")
    late.qbd("cluster", "reconnect", thief.address)
    refused(client.qbd("cluster", "reconnect", thief.address, check=False), "--manager-key")
    control("start", a, b, late, client)
    for host in late, client:
        wait(f"{host.name} has the removal", lambda: has_removal(host, "thief"))
        require(not entries(host, "ghost"), f"{host.name} has taken a key from the thief")
    thief.end()
    wait("a password is sent", lambda: add_user(late).returncode == 0)


def minority(a, b, late):
    control("stop", a, b, late)
    control("start", late)
    wait("it is closed", lambda: is_closed(late))
    refused(add_user(late), "password was not sent")
    refused(late.qbd("recover", "--all", check=False), "--minority on late")
    late.qbd("cluster", "start", "--minority")
    wait("it serves", lambda: disks_up(late) == 1)
    control("stop", late)
    control("start", late)
    wait("it serves after a reboot", lambda: disks_up(late) == 1)
    control("start", a)
    wait("the order ends", lambda: glob.glob("nodes/*/minority.json", root_dir=late.dir))
    control("stop", a, late)
    control("start", late)
    wait("it is closed again", lambda: is_closed(late))


def scenario(t):
    hosts = a, thief, b, late, client = [Host(t, n) for n in ("a", "thief", "b", "late", "client")]
    a.init()
    for host in hosts[1:-1]:
        host.join(a.token(), host.disk())
    client.join(a.token("--role", "client"))
    a.qbd("volume", "create", "db", "1M")
    a.qbd("disk", "drain", "thief-disk1", "--quiet")
    commands_believe_no_thief(a, b, late, thief, client)
    join = Host(t, "new").join(a.token(), "--name", "thief", check=False)
    require(join.stderr.endswith("join with another --name\n"), join.stderr)
    minority(a, b, late)


main(scenario)
