# SPDX-License-Identifier: Apache-2.0
"""Test helpers: two clusters that follow docs/guide/mirror.md."""
import json
import time
from concurrent.futures import ThreadPoolExecutor

from guide import guide
from hosts import Host
from qbdtest import eventually, wait_until


def catch_up(site):
    """Waits for a round that begins after this call."""
    began = time.monotonic()

    def has_caught_up():
        waited, lag = time.monotonic() - began, site.mirror()["lag_seconds"]
        return lag is not None and lag + 1 < waited

    wait_until("a round ends", has_caught_up, 120, 0.5)


class Site:
    def __init__(self, t, name, n_hosts=3, short_sockets=False):
        self.hosts = [Host(t, f"{name}{i + 1}") for i in range(n_hosts)]
        first = self.hosts[0].shorten_sockets() if short_sockets else self.hosts[0]
        self.qbd, self.json, self.uri = first.qbd, first.json, first.uri
        first.init("--fixed-address")
        for host in self.hosts[1:]:
            host.join(first.token(), "--fixed-address", host.disk())

    def mirror(self):
        return self.json("mirror", "list")[0]

    def problems(self):
        output = self.qbd("status", "--json", check=False).stdout
        return {problem["code"] for problem in json.loads(output)["problems"]}

    catch_up = catch_up

    def kill(self):
        for host in self.hosts:
            host.kill()
        wait_until("the site has ended", lambda: not any(any(h.pids()) for h in self.hosts))

    def start(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.qbd("cluster", "start"), self.hosts))
        eventually(self.mirror)


def follow_guide(heading, a, b):
    follow_commands(guide("mirror", heading)[0], a, b)


def follow_commands(text, a, b):
    """Runs each command at the site that its comment names."""
    output = ""
    for line in text.splitlines():
        command, comment = line.split("# at ")
        site = {"a": a, "b": b}[comment[0]]
        words = command.replace("TOKEN", output).split()[1:] + ["--yes"] * ("--force" in command)
        output = site.qbd(*words, timeout=300).stdout.strip()
