#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs tests/nbd/check_clients.py on a real volume, through the holder and through a standby.

It also tests features that need a real volume: the list of exports, CACHE and read-only access.
"""
import errno
import os
import sys

import nbd
from qbdtest import extents, main, require, run, say, socket_path

CHECK = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../nbd/check_clients.py")
EXPORT = "vol0"
MIB = 1 << 20


def connect(uri, name):
    h = nbd.NBD()
    h.set_opt_mode(True)
    h.set_full_info(True)
    h.add_meta_context("base:allocation")
    h.connect_unix(socket_path(uri))
    listed = []
    h.opt_list(lambda export, description: listed.append(export))
    h.set_export_name(name)
    h.opt_go()
    require(
        listed == [EXPORT] and h.get_canonical_export_name() == EXPORT,
        f"it lists {listed}, and calls it {h.get_canonical_export_name()}",
    )
    require(
        h.get_export_description().endswith(" vol0") and h.can_meta_context("base:allocation"),
        "it is described, and tells its allocation",
    )
    return h


def cache_brings_it_in(c, h):
    files = [f for i in (1, 2, 3) for f in extents(c, f"replica-{i}")]

    def cached():
        return sum(
            int(n)
            for n in run(
                ["fincore", "--bytes", "--noheadings", "--output=RES", *files]
            ).stdout.split()
        )

    for path in files:
        with open(path, "rb") as f:
            os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = cached()
    h.cache(8 * MIB, 0)
    require(
        cached() - before >= 8 * MIB,
        f"of 8 MiB {cached() - before} bytes are in the replicas' page cache",
    )


def is_only_read(h):
    require(
        h.is_read_only() and not h.can_trim() and not h.can_zero(),
        "its flags say that it is only read",
    )
    h.set_strict_mode(
        h.get_strict_mode() & 0x40
    )  # AUTO_FLAG stays: from 1.18 on, writes would lack PAYLOAD_LEN
    for change in (lambda: h.pwrite(b"x", 0), lambda: h.trim(MIB, 0), lambda: h.zero(MIB, 0)):
        try:
            change()
            require(False, "it was changed")
        except nbd.Error as e:
            require(e.errnum == errno.EPERM, f"a change fails with {e}")


def who_comes_early_is_served(c, uris):
    """After all daemons restart, the replicas grant no lease for a while.

    Clients wait during that time. They must not be told that another front end holds the volume.
    """
    for _ in range(3):
        c.qbd("stop")
        c.start()
        for uri in uris:
            connect(uri, EXPORT)
    require(
        not any("held by another" in c.log(f"nbdserver-{i}") for i in (1, 2)),
        "a front end took a lease that ran out for a holder's",
    )


def scenario(t):
    c = t.cluster()
    first = c.small("--size", "64M", "--nbdservers", 2).replace(
        "nbdserver-2", "nbdserver-1"
    )  # either may serve first
    uris = (first, first.replace("nbdserver-1", "nbdserver-2"))
    c.hold(first)  # so that the second front end stays a standby
    for uri in uris:
        r = run([sys.executable, CHECK, "--uri", uri], timeout=600, check=False)
        say(r.stdout + r.stderr)
        require(r.returncode == 0, f"a check of {uri} failed")
    data = os.urandom(8 * MIB)
    h = nbd.NBD()
    h.connect_uri(first)
    h.pwrite(data, 0)
    h.shutdown()
    c.tool("volume", "set", "vol0", "read-only", "on")
    who_comes_early_is_served(c, uris)
    c.hold(first)
    for uri in uris:
        for name in (EXPORT, EXPORT + "+ro", ""):
            h = connect(uri, name)
            is_only_read(h)
            require(h.pread(len(data), 0) == data, f"'{name}' has other data")
        cache_brings_it_in(c, h)


main(scenario)
