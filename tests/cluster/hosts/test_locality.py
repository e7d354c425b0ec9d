#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The data follows its user, on five hosts.

Ten migrations move no data. A volume whose use has lasted becomes local under a verifying load,
with an exclusive or a shared attachment, unless its locality is off. The test lets a
use count as lasting by lowering heal-after.
"""
from hosts import Host, next_token
from qbdtest import MIB, SCALE, main, require, say, verify, wait_until

LOAD = ("--size", 8 * MIB, "--connections", 1, "--depth", 4, "--rate", 100)


def show(host, name):
    return host.json("volume", "show", name)


def members(host, name):
    """A replica that has left and returned has a new id."""
    return {member["id"] for member in show(host, name)["members"]}


def create(hosts, name):
    """Returns the two hosts without a replica."""
    hosts[0].qbd("volume", "create", name, "16M")
    used = {member["host"] for member in show(hosts[0], name)["members"]}
    return [h for h in hosts if h.name not in used]


def progress(load):
    target = load.acked() + 50
    wait_until("the load writes", lambda: load.alive() and load.acked() >= target, 60)


def wait_state(host, name, state):
    wait_until(f"{name} is {state}", lambda: show(host, name)["locality_state"] == state, 120, 0.3)


def migrate(t, source, target):
    """Returns the URI of the last attachment, which is on the first source."""
    before = members(source, "guest")
    uri = source.attach_socket("guest")
    for _ in range(10):
        load = t.load(uri, *LOAD, model="guest")
        progress(load)
        wait_state(source, "guest", "waiting")
        uri = target.attach_socket("guest", "--beside", source.name)
        load.finish()
        source.qbd("detach", "guest")
        source, target = target, source
    require(members(source, "guest") == before, "a migration has moved data")
    require(show(source, "guest")["local_share"] == 0, "the local share is not 0")
    say("ten migrations have moved no data")
    return uri


def scenario(t):
    hosts = [Host(t, name).shorten_sockets() for name in "abcde"]
    admin = hosts[0]
    token = next_token(admin.init())
    for h in hosts[1:]:
        h.join(token, h.disk())
        token = admin.token()
    admin.qbd("cluster", "set", "heal-after", "1d")

    fixed = create(hosts, "fixed")[0]
    admin.qbd("volume", "set", "fixed", "locality", "off")
    fixed.attach_socket("fixed")
    user, other = create(hosts, "guest")
    uris = {"guest": migrate(t, user, other)}
    for h in create(hosts, "shared"):  # Only the last of the two hosts writes.
        uris["shared"] = h.attach_socket("shared", "--shared")
    loads = {name: t.load(uri, *LOAD, model=name) for name, uri in uris.items()}
    for load in loads.values():
        progress(load)
    connects = {name: load.connects() for name, load in loads.items()}

    admin.qbd("cluster", "set", "heal-after", f"{10 * SCALE:.0f}s")
    for name, load in loads.items():
        wait_state(admin, name, "local")
        progress(load)
        require(load.connects() == connects[name], f"the client of {name} lost its connection")
        load.finish()
        verify(uris[name], t.path(name))
    disks = show(admin, "guest")["disks"]
    require(len(disks) == 3 and f"{user.name}-disk1" in disks, disks)
    require(f"100 % on {user.name}" in admin.qbd("volume", "show", "guest").stdout, "no share")
    require(f"moves to host {user.name}" in admin.qbd("events", "guest").stdout, "no event")

    require(show(admin, "fixed")["local_share"] == 0, "a volume without locality has moved")
    admin.qbd("volume", "set", "fixed", "locality", "on")
    wait_state(admin, "fixed", "local")
    require("local:     100 %" in admin.qbd("status", check=False).stdout, "no share in the status")


main(scenario)
