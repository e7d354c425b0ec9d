#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""3,400 idle groups and as many idle connections cost a replica little memory and no processor
time. The tools still see every volume, and dropping the groups frees all their space.

The time of a restart is only printed, because it depends on the machine.
"""
import contextlib
import resource
import time

import wire
from qbdtest import BLOCK, is_asleep, main, require, say, wait_until

GROUPS = range(1000, 4400)  # A shard takes no new volume from 85 % of its 4,096 groups.
NAME = "replica-3"
# 16 KiB for each group. The comparison of histories after a start takes up to three more blocks of
# buffer memory, of 2 MiB each, if the peers answer late.
GROUPS_MIB = len(GROUPS) * 16 / 1024 + 3 * 2
CONNECTIONS = 500
CONNECTION_KIB = 80
BURST_KIB = 128 + 32  # A connection keeps the input buffer of TLS. The rest is a margin.


def memory_mib(c, field):
    with open(f"/proc/{c.pid(NAME)}/status") as f:
        return int(dict(line.split(":", 1) for line in f)[field].split()[0]) / 1024


def has_sanitizer(c):
    """A sanitizer multiplies the memory that a daemon uses."""
    with open(f"/proc/{c.pid(NAME)}/maps") as f:
        return "san.so" in f.read()


def is_written_back(replica):
    store = replica.status()["store"]
    return store["overlay_bytes"] == 0 and not store["checkpointing"]


def restart(c, replica, n_groups):
    """Returns the peak memory in MiB after a crash and a restart."""
    wait_until("the groups are idle", lambda: is_written_back(replica), 120, 0.2)
    c.kill(NAME)
    started = time.monotonic()
    c.restart(NAME)
    status = replica.status()
    say(f"with {n_groups} groups, the restart took {time.monotonic() - started:.2f} s")
    require(status["group_states"] == {"up to date": n_groups}, f"{status['group_states']}")
    # The replica compares the histories of its groups with its peers after 10 s.
    wait_until("the replica has run for 12 s", lambda: replica.status()["uptime_ms"] > 12000, 60, 1)
    peak = memory_mib(c, "VmHWM")
    say(f"with {n_groups} groups, the replica has needed {peak:.1f} MiB")
    say(f"it now uses {memory_mib(c, 'VmRSS'):.1f} MiB")
    return peak


def check_connections(c, replica):
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    n = min(CONNECTIONS, limit // 2)
    before = memory_mib(c, "VmRSS")
    with contextlib.ExitStack() as stack:
        streams = [stack.enter_context(replica.connect()) for _ in range(n)]

        def take_at_most(limit_kib):
            each_kib = (memory_mib(c, "VmRSS") - before) * 1024 / n
            say(f"each of {n} idle connections takes {each_kib:.1f} KiB")
            return has_sanitizer(c) or each_kib <= limit_kib

        require(take_at_most(CONNECTION_KIB), "that is too much memory")
        idle_kib = (memory_mib(c, "VmRSS") - before) * 1024 / n
        # A burst fills the receive windows. Later, small messages must make them shrink again.
        release = replica.frame(wire.RELEASE, GROUPS[0])
        query = replica.frame(wire.QUERY, GROUPS[0])
        busy = streams[: n // 8]
        for stream in busy:
            replica.call(stream, [release * 2000 + query], wire.QUERY_ACK)

        def have_shrunk():
            for stream in busy:
                replica.call(stream, [query], wire.QUERY_ACK)
            return take_at_most(idle_kib + BURST_KIB * len(busy) / n)

        wait_until("the connections return their memory", have_shrunk, 60, 2)


def check_tools(c, replica):
    """The manager adopts the volumes. Its polls must not keep the replica busy."""
    c.restart("manager-1")
    # The new record waits behind those of the adopted volumes, so the request may time out.
    wait_until(
        "a volume is created",
        lambda: c.tool("volume", "create", "late", "64M", check=False).returncode == 0,
        180,
        1,
    )
    status = replica.status()
    require(len(status["groups"]) + status["groups_omitted"] == len(GROUPS) + 3, "the sum differs")

    def all_are_healthy():
        return [v["health"] for v in c.json("volume", "list")] == ["healthy"] * (len(GROUPS) + 2)

    wait_until("the manager lists all volumes", all_are_healthy, 120, 1)
    wait_until(f"{NAME} sleeps", lambda: is_asleep(NAME, c.pid(NAME)), 120)
    c.kill("manager-1")


def check_drop(replica):
    def store():
        return replica.status()["store"]

    wait_until("the catalog is written back", lambda: is_written_back(replica), 120, 0.2)
    before = store()
    require(replica.status(GROUPS[-1])["groups"][0]["used_bytes"] == BLOCK, "a group has no data")
    replica.drop_groups(GROUPS)
    require(store()["groups"] == before["groups"] - len(GROUPS), "the store still has groups")
    wait_until("the groups' pages are free", lambda: store()["dropped_groups"] == 0, 60, 0.2)
    after = store()
    say(f"the drop has reduced the used bytes from {before['used_bytes']} to {after['used_bytes']}")
    catalog = next(g for g in replica.status()["groups"] if g["name"] == ".catalog")
    map_bytes = after["used_bytes"] - catalog["used_bytes"]  # The catalog has 64 chunks.
    require(after["regions"] == 1 and map_bytes <= 65 * BLOCK, f"the store still has {after}")


def scenario(t):
    c = t.cluster()
    c.small()
    c.kill("manager-1")
    replica = wire.replicas_of(c.dir)[2]
    alone = restart(c, replica, 2)  # the catalog and vol0
    wire.create_idle_groups(c.dir, GROUPS[:1])
    check_connections(c, replica)  # With many groups, other growth would distort the figures.
    wire.create_idle_groups(c.dir, GROUPS[1:])
    say("the groups exist")
    more = restart(c, replica, len(GROUPS) + 2) - alone
    require(has_sanitizer(c) or more <= GROUPS_MIB, f"the groups take {more:.0f} MiB")
    wait_until(f"{NAME} sleeps", lambda: is_asleep(NAME, c.pid(NAME)))
    check_tools(c, replica)
    check_drop(replica)
    replica.create_used_groups(GROUPS, wire.replicas_of(c.dir))
    c.tool("bench", "--volume", "vol0", "--workload", "mixed", "--overwrite", "--ops", 1000)


main(scenario)
