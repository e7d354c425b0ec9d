#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands and the limits that qbd prints work when an operator pastes them into a shell."""
import os
import re
import urllib.parse

from hosts import Host
from qbdtest import BLOCK, main, require, run

NAME = "a b, it's $(touch ran) `touch ran`"


def words_of(t, text):
    output = run(["bash", "-c", f"printf '%s\\0' {text}"], cwd=t.dir).stdout
    require(not os.path.exists(t.path("ran")), f"the shell has run a part of: {text}")
    return output.split("\0")[:-1]


def find(pattern, result):
    match = re.search(pattern, result.stdout + result.stderr, re.MULTILINE)
    require(match, f"'{pattern}' is not in {result}")
    return match[1]


def the_directory_of_a_disk(t, a):
    b, disk = Host(t, "b"), t.path(f"disk {NAME}")
    b.qbd("cluster", "init", *b.options(), disk)
    b.end()

    advice = find(
        "run (qbd cluster recover-manager .*) if", a.qbd("disk", "add", disk, check=False)
    )
    require(words_of(t, advice) == ["qbd", "cluster", "recover-manager", disk], advice)


def the_directory_of_a_client(t, a):
    keys = t.path(f"keys {NAME}")
    added = a.qbd("client", "add", "app", keys)

    qemu = words_of(t, find("^qemu +(.*)", added))
    require(len(qemu) == 4 and qemu[1].endswith(",dir=" + keys.replace(",", ",,")), qemu)
    (uri,) = words_of(t, find("^libnbd +(.*)", added))
    query = urllib.parse.parse_qs(urllib.parse.urlsplit(uri).query)
    require(query == {"tls-certificates": [keys]}, uri)


def a_limit_is_exact(a):
    def create(size):
        return a.qbd("volume", "create", "big", size, "--replicas", 1, check=False)

    limit = find(r"from 4K to (\d+G);", create("256T"))
    find(f"from 4K to ({limit})", create((int(limit[:-1]) << 30) + BLOCK))

    # The size passes, and so the wrong number of replicas is the reason of this refusal.
    largest = a.qbd("volume", "create", "big", limit, "--replicas", 3, check=False)
    require(largest.returncode == 1 and "from 4K" not in largest.stderr, largest)


def scenario(t):
    a = Host(t, "a")
    a.init()
    the_directory_of_a_disk(t, a)
    the_directory_of_a_client(t, a)
    a_limit_is_exact(a)


main(scenario)
