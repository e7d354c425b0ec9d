#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Hosts join with tokens. Bad input changes nothing, and an interrupted command can be repeated."""
import base64
import json
import os
import shutil
import struct

from hosts import SMALL, Api, Host, next_token, refused
from qbdtest import main, require, run, wait_until
from wire import crc32c

SECRET_OFFSET, ADDRESSES_OFFSET = 56, 72


def forge(token, offset, data, cut=False):
    """Replaces bytes of a token, and corrects its checksum."""
    raw = base64.urlsafe_b64decode(token.removeprefix("qbd1-"))
    raw = raw[:offset] + data + (b"" if cut else raw[offset + len(data) :])
    raw = raw[4:] + bytes(-len(raw) % 3)
    return "qbd1-" + base64.urlsafe_b64encode(struct.pack("<I", crc32c(raw)) + raw).decode()


def names(host, noun):
    return [row["name"] for row in host.json(noun, "list")]


def role(host):
    name = json.loads(host.read("host.json"))["role"]
    require(os.path.exists(f"{host.dir}/ca") == (name == "manager"), "only managers have the CA")
    require(any(host.pids("*-manager")) == (name == "manager"), "only managers run a manager")
    return name


def bad_input(t, a, token):
    x, other = Host(t, "x"), Host(t, "other")
    expired, revoked = a.json("cluster", "token", "--life", "1s"), a.json("cluster", "token")
    a.qbd("cluster", "token", "--revoke", revoked["id"])
    foreign = next_token(other.init())
    wait_until("the token expires", lambda: expired["id"] not in a.token("--list"), pause=0.2)
    managers = base64.urlsafe_b64decode(foreign.removeprefix("qbd1-"))[ADDRESSES_OFFSET:]
    elsewhere = forge(token, ADDRESSES_OFFSET, managers, cut=True)
    without_keys = forge(token, ADDRESSES_OFFSET, Api(a).address.encode() + b"\0", cut=True)
    for args, text, status in [
        (["nonsense"], "does not begin with", 1),
        ([token[:-4]], "incomplete", 1),
        ([without_keys], "no key of a manager", 1),
        ([forge(token, SECRET_OFFSET, bytes(16))], "does not know this token", 1),
        ([elsewhere], "the token was not sent", 1),
        ([expired["token"]], "has expired", 1),
        ([revoked["token"]], "revoked", 1),
        ([a.token("--role", "client")], "token for a client", 1),
        ([forge(a.token("--role", "client"), 4, b"\1")], "token for a client", 1),
        ([token, "--name", "a"], "already has a host named a", 1),
        ([token, "--name", "../x"], "not a valid name", 2),
        ([token, "--name", "x" * 60], "at most 54", 1),
        ([token, "--name", "qbd-manager"], "cannot be the name", 1),
        ([token, "--address", "192.0.2.99"], "address of this host", 1),
        ([token, other.disk()], "disk of another cluster", 1),
        ([token, t.dir], "is not empty", 1),
        ([token, "/dev/null"], "Not a directory", 1),
    ]:
        refused(x.join(*args, x.disk(), check=False), text, status)
        require(not os.path.exists(x.dir) and not os.path.exists(x.disk()), f"{text}: files remain")
    refused(a.join(foreign, check=False), "another cluster")
    refused(a.init(a.disk(9), check=False), "already belongs to a cluster")
    refused(a.qbd("disk", "add", other.disk(), check=False), "disk of another cluster")
    refused(x.qbd("disk", "add", x.disk(), check=False), "belongs to no cluster")
    for mistyped in "dev/sdz", "sdz", "ata-MODEL_123", "mapper/vg-lv":
        refused(a.qbd("disk", "add", mistyped, check=False), "write a drive's whole path")
    require(names(a, "host") == ["a"] and names(a, "disk") == ["a-disk1"], "the cluster changed")
    other.end()
    refused(x.join(foreign, check=False), "can reach them")


def interrupted_join(t, b, token):
    """The join fails after the token was used, and then during the format."""
    os.makedirs(f"{b.dir}/book.json")
    args = (token, b.disk(), "--rack", "r2")
    refused(b.join(*args, check=False), "run the same command again")
    os.rmdir(f"{b.dir}/book.json")
    for name in "x", "b":
        refused(Host(t, "x").join(token, "--name", name, check=False), "used by the host b")
    refused(b.join(*args, "--wal-size", "1T", check=False), "run the same command again")
    b.join(*args)
    pids = sorted(b.pids())
    b.join(*args)
    require(sorted(b.pids()) == pids, "a repeated join has started a daemon")
    return b.token()


def disks(d):
    def add(*args, **kw):
        return d.qbd("disk", "add", d.disk(2), *SMALL, *args, **kw)

    add()
    wait_until("the replica counts the disks", lambda: "the host has 2 disks" in d.log("d-disk2"))
    identity = d.node("disk2")["id"]
    # This is the state after an interruption at the end of the format.
    d.qbd("cluster", "stop")
    require(not any(d.pids()), "a daemon still runs")
    os.rename(f"{d.dir}/nodes/d-disk2", f"{d.dir}/new-disk")
    add()
    require(d.node("disk2")["id"] == identity, "the disk was formatted twice")
    d.kill()
    shutil.rmtree(d.disk(2))
    refused(add(check=False), "--replace")
    require("qbd rebuild d-disk2" in add("--replace").stdout, "the next step is missing")
    d.qbd("cluster", "start")
    d.qbd("rebuild", "--lost", "d-disk2", "--yes")
    require(names(d, "disk")[-2:] == ["d-disk1", "d-disk3"], names(d, "disk"))


def replace_manager(t, a, c):
    c.end()
    a.qbd("rebuild", "--lost", "c-disk1", "--yes")
    a.qbd("host", "remove", "c")
    Api(a, c).expect(403, "GET", "/v1/book")
    c.qbd("cluster", "start")
    wait_until("a disk refuses the removed host", lambda: "was removed" in a.log("a-disk1"))
    c.end()
    e = Host(t, "e")
    refused(e.join(a.token(), "--name", "c", check=False), "was removed")
    e.join(a.token(), e.disk())
    require(role(e) == "manager", "the removed manager was not replaced")
    return e


def promote(a, d, lost):
    refused(d.qbd("host", "promote", check=False), "already has three managers")
    require(not os.path.exists(f"{d.dir}/ca"), "a storage host has the CA")
    lost.end()
    a.qbd("rebuild", "--lost", f"{lost.name}-disk1", "--yes")
    require("qbd host promote" in a.qbd("host", "remove", lost.name).stdout, "no next step")
    before = d.read("host.json")
    state = json.loads(d.read("host.json")) | {"of_a_later_version": 1}
    with open(f"{d.dir}/host.json", "w") as f:
        json.dump(state, f)
    d.qbd("host", "promote")
    require(json.loads(d.read("host.json")) == state | {"role": "manager"}, d.read("host.json"))
    # This is the state after an interruption that follows the manager's answer.
    with open(f"{d.dir}/host.json", "w") as f:
        f.write(before)
    for _ in range(2):
        d.qbd("host", "promote")
    require(role(d) == "manager" and d.read("ca/ca-key.pem") == a.read("ca/ca-key.pem"), "no CA")
    wait_until("three managers", lambda: a.json("status")["managers"] == {"total": 3, "up": 3})


def client_becomes_storage_host(t, a):
    f = Host(t, "f")
    require("no drive was given" in f.join(a.token()).stdout, "the join does not explain the role")
    refused(f.qbd("disk", "add", f.disk(), check=False), "qbd cluster token --name f")
    f.qbd("cluster", "stop")
    os.rename(f.dir, f"{f.dir}-old")
    joined = f.join(a.token("--name", "f"), f.disk()).stdout
    require("former key of f is revoked" in joined and "f-disk1" in names(a, "disk"), joined)


def scenario(t):
    a, c, d, client = (Host(t, name) for name in ("a", "c", "d", "client"))
    b = Host(t, "b", a.address)  # It must choose other ports.
    refused(a.init("--wal-size", "1T", check=False), "run the same command again")
    token = next_token(a.init())
    a.qbd("cluster", "set", "rebalance", "off")
    bad_input(t, a, token)
    token = interrupted_join(t, b, token)
    c.join(token, c.disk())
    c.qbd("volume", "create", "db", "16M")
    t.write_random(c.uri("db"), "image", 2)
    d.join(c.token(), d.disk())
    argv = client.argv("cluster", "join", "-", *client.options())
    run(["sh", "-c", 'echo "$0" | "$@"', d.token("--role", "client"), *argv])
    roles = [role(host) for host in (a, b, c, d, client)]
    require(roles == ["manager"] * 3 + ["storage", "client"], roles)
    require(Api(a, a).expect(200, "GET", "/v1/hosts/b")["rack"] == "r2", "the rack is lost")
    require(names(client, "volume") == ["db"], "the client does not see the volume")
    refused(client.qbd("disk", "add", client.disk(), check=False), "is a client host")
    disks(d)
    refused(client.qbd("host", "promote", check=False), "is a client host")
    promote(a, d, replace_manager(t, a, c))
    secure = d.uri("db").replace("nbd:", "nbds:")
    t.compare(f"{secure}?tls-certificates={client.dir}/tls", "image")
    client_becomes_storage_host(t, a)


main(scenario)
