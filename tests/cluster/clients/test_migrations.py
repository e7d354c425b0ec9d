#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Idle and writing guests of real qemu migrate between machines that have joined or not, with the
steps of the guide. After a finished or a canceled migration, only the guest can write."""
import itertools

from guests import Guest
from hosts import enter_network, make_host, make_switch
from qbdtest import eventually, main, require, say

PORTS = itertools.count(4000)


class Hypervisor:
    """It uses the sockets of its own front end, or else a certificate and a storage host."""

    def __init__(self, t, machine, server=None):
        self.t, self.machine, self.server, self.name = t, machine, server, machine.name
        if server:
            server.qbd("client", "add", self.name, t.path(f"pki-{self.name}"))

    def start(self, volume, *options, incoming=None):
        """Returns None if the volume cannot be attached."""
        name = f"{volume}-{next(PORTS)}"
        if self.server:
            pki = self.t.path(f"pki-{self.name}")
            return Guest(self.t, name, self.machine, self.server, f"{volume}+single", pki, incoming)

        result = self.machine.qbd("attach", volume, "--socket", *options, check=False)
        path = result.stdout.strip()
        return Guest(self.t, name, self.machine, path, incoming=incoming) if path else None


def begin(desk, volume, source, target, port):
    """Returns the guest's process on the target."""
    if not target.server:
        return target.start(volume, "--beside", source.name, incoming=port)
    if source.server:
        desk.qbd("volume", "set", volume, "multi-writer", "on")
    else:
        source.machine.qbd("attach", volume, "--socket", "--migrate-to", target.name)
    return target.start(volume, incoming=port)


def end(desk, volume, stays, leaves):
    if not leaves.server:
        leaves.machine.qbd("detach", volume)
    elif stays.server:
        eventually(lambda: desk.qbd("volume", "set", volume, "multi-writer", "off"))
    else:
        eventually(lambda: stays.machine.qbd("detach", volume, "--host", leaves.name))


def migrate(desk, source, target, is_idle, is_canceled):
    volume, port = f"vm{next(PORTS)}", next(PORTS)
    say(f"{volume}: {source.name} to {target.name}, {is_idle=}, {is_canceled=}")
    desk.qbd("volume", "create", volume, "16M", "--replicas", "1")

    old = source.start(volume)
    require(is_idle or old.writes(), "the source cannot write")
    new = begin(desk, volume, source, target, port)
    require(new and not new.refusal, f"the target cannot open the volume: {new and new.refusal}")
    require(is_idle or old.writes(), "the source cannot write beside the target")

    old.migrate(new, port, is_canceled)
    guest, stays, leaves = (old, source, target) if is_canceled else (new, target, source)
    require(is_idle or guest.writes(), "the guest cannot write at the end of the migration")
    if is_canceled:
        new.kill()
    else:
        old.quit()
    end(desk, volume, stays, leaves)

    copy = leaves.start(volume)
    require(not copy or copy.refusal, "a second copy has the volume")
    require(guest.writes(), "the guest cannot write")
    guest.quit()


def there_and_back(desk, client, host):
    say(f"a guest returns to {client.name}")
    desk.qbd("volume", "create", "back", "16M", "--replicas", "1")
    guest = client.start("back")
    for source, target in (client, host), (host, client):
        port = next(PORTS)
        require(guest.writes(), "the source cannot write")
        new = begin(desk, "back", source, target, port)
        require(not new.refusal, f"the target cannot open the volume: {new.refusal}")
        guest.migrate(new, port, False)
        guest.quit()
        end(desk, "back", target, source)
        guest = new
    require(guest.writes(), "the guest cannot write")
    guest.quit()


def scenario(t):
    make_switch()
    a, b, c, d = (make_host(t, number) for number in range(1, 5))
    a.shorten_sockets().init(clients="all")
    b.shorten_sockets().join(a.token(), b.disk())

    sources = Hypervisor(t, a), Hypervisor(t, c, a)
    targets = Hypervisor(t, b), Hypervisor(t, d, b)
    for case in itertools.product(sources, targets, (True, False), (True, False)):
        migrate(a, *case)
    there_and_back(a, sources[1], sources[0])


enter_network()
main(scenario)
