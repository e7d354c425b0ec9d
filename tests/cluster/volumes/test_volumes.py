#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The life of a volume through the qbd command, and the answers to bad input."""
import os
import pty
import subprocess

from qbdtest import BIN, MIB, main, require, run, wait_until


def names(c):
    return [v["name"] for v in c.json("volume", "list")]


def fails(c, status, phrase, *words):
    r = c.tool(*words, check=False)
    require(
        r.returncode == status and phrase in r.stderr and r.stderr.count("\n") == 1,
        f"{words}: exit status {r.returncode}: {r.stderr}",
    )


def bad_input(c):
    for name in ("a/b", "a@b", "a+ro", ".catalog", "", "x" * 64, "a\nb"):
        fails(c, 2, "not a valid name", "volume", "create", name, "1M")
    sizes = {"0": "positive", "1000": "multiple of 4K", "1X": "G or T", "99999999999T": "large"}
    for size, reason in sizes.items():
        fails(c, 2, reason, "volume", "create", "x", size)
    fails(c, 2, "1, 2, 3 or 5", "volume", "create", "x", "1M", "--replicas", 4)
    fails(c, 2, "missing", "volume", "create", "x")
    fails(c, 2, "unexpected argument", "volume", "list", "x", "y")
    fails(c, 2, "unknown verb", "volume", "make")
    fails(c, 2, "unknown key", "volume", "set", "vol0", "color", "red")
    fails(c, 1, "hosts", "volume", "create", "x", "1M", "--replicas", 5)
    fails(c, 1, "exists", "volume", "create", "vol0", "16M")
    fails(c, 1, "nothing was changed", "volume", "create", "vol0", "32M")
    fails(c, 1, "no volume x", "volume", "show", "x")
    fails(c, 1, "no disk", "disk", "drain", "x")
    fails(c, 1, "no host", "host", "ok-to-stop", "x")
    fails(c, 1, "heal-after", "cluster", "set", "heal-after", "soon")
    fails(c, 1, "no setting", "cluster", "get", "color")
    require(names(c) == ["vol0"], f"bad input has changed the volumes: {names(c)}")
    require(c.tool("cluster", "get", "heal-after").stdout == "15m\n", "a setting has changed")


def create_and_change(t, c):
    c.tool("volume", "create", "db", "1G")
    t.write_random(c.uri_of("db"), "data", 16)
    wait_until("the use is shown", lambda: c.status("db")["used_bytes"] >= 16 * MIB)
    c.tool("volume", "resize", "db", "32M", "--shrink", "--yes")
    fails(c, 1, "vol0", "volume", "rename", "db", "vol0")
    c.tool("volume", "rename", "db", "orders")
    require(names(c) == ["orders", "vol0"], f"after the rename: {names(c)}")

    disks = c.status("orders")["disks"]
    (spare,) = {d["name"] for d in c.json("disk", "list")} - set(disks)
    fails(c, 1, "nothing was changed", "volume", "move", "orders", "--from", spare)
    c.tool("volume", "move", "orders", "--from", disks[0], "--to", spare)
    moved = c.status("orders")["disks"]
    require(set(moved) == {spare, *disks[1:]}, f"after the move: {moved}")
    t.compare(c.uri_of("orders"), "data")

    c.tool("volume", "set", "orders", "read-only", "on")
    run(["nbdinfo", "--is", "read-only", c.uri_of("orders")])
    c.tool("volume", "set", "orders", "read-only", "off")
    for words in (["volume", "list"], ["volume", "show", "orders"], ["disk", "list"]):
        require(spare in c.tool(*words).stdout, f"the table of {words} lacks {spare}")


def host_properties(c):
    def properties():
        host = next(h for h in c.json("host", "list") if h["name"] == "host-2")
        return host["maintenance"], host["rack"] or ""

    for maintenance, rack in (("on", "row-7"), ("off", "")):
        c.tool("host", "maintenance", "host-2", maintenance)
        c.tool("host", "rack", "host-2", rack)
        require(properties() == (maintenance == "on", rack), f"host-2 has {properties()}")
    c.tool("disk", "drain", "replica-2", "--no-wait")
    require(c.json("status")["disks"]["draining"] == 1, "the status does not show the drain")
    c.tool("disk", "drain", "replica-2", "--cancel")
    require(c.json("status")["disks"]["draining"] == 0, "the drain was not canceled")


def client_rates(t, c):
    load = t.load(c.uri, "--depth", 1, "--rate", 100, "--size", 8 * MIB)
    wait_until(
        "the status shows the writes",
        lambda: c.json("status")["clients"].get("write_bytes_per_second"),
        pause=0.2,
    )
    load.finish()


def delete_on_terminal(c, answer):
    master, terminal = pty.openpty()
    os.write(master, answer)
    command = [os.path.join(BIN, "qbd"), "volume", "delete", "orders", "--now", "--dir", c.dir]
    r = run(["sh", "-c", f'exec "$@" <{os.ttyname(terminal)}', "sh", *command], check=False)
    os.close(master)
    os.close(terminal)
    require("destroys the volume orders" in r.stderr, r.stderr)
    return r.returncode


def changes_during_a_command(c):
    def start(*words, **options):
        return subprocess.Popen([os.path.join(BIN, "qbd"), *words, "--dir", c.dir], **options)

    def is_refused(question, *changes):
        master, terminal = pty.openpty()
        command = start(*question.split(), stdin=terminal, stderr=subprocess.PIPE)
        require(b"Continue?" in os.read(command.stderr.fileno(), 4096), f"{question} did not ask")
        for change in changes:
            c.tool(*change.split())
        os.write(master, b"y\n")
        error = str(command.communicate()[1])
        require(command.returncode == 1 and "changed meanwhile" in error, f"{question}: {error}")
        os.close(master)
        os.close(terminal)

    c.tool("volume", "create", "a", "4M")
    is_refused("volume resize a 1M --shrink", "volume resize a +4M")
    is_refused("volume delete a --force", "snapshot create a@s")
    is_refused("volume delete a --now", "snapshot delete a@s --yes", "snapshot create a@s")
    is_refused("volume rollback a@s", "volume rename a b")
    c.tool("volume", "delete", "b", "--yes")
    is_refused("volume delete b --now", "volume undelete b")
    commands = [start("volume", "resize", "b", "+1M") for _ in range(6)]
    require(not any(command.wait() for command in commands), "a resize has failed")
    require(c.json("volume", "show", "b")["size_bytes"] == 14 * MIB, "a resize was lost")


def delete_while_a_disk_is_away(c):
    def used():
        return next(d["used_bytes"] for d in c.json("disk", "list") if d["name"] == away)

    away = c.status("orders")["disks"][0]
    before = wait_until("the disk has the data", lambda: (n := used()) >= 16 * MIB and n)
    fails(c, 1, "--yes", "volume", "delete", "orders")
    require(delete_on_terminal(c, b"\n") == 1, "an empty answer has confirmed the deletion")
    client = c.hold(c.uri_of("orders"))
    fails(c, 1, "nothing was changed", "volume", "delete", "orders", "--yes")
    client.shutdown()

    c.kill(away)
    require(delete_on_terminal(c, b"y\n") == 0 and names(c) == ["vol0"], "the volume remains")
    c.tool("volume", "create", "orders", "32M")
    client = c.hold(c.uri_of("orders"))
    require(not any(client.pread(MIB, 0)), "the new volume has the data of the deleted volume")
    client.shutdown()
    c.restart(away)
    wait_until(f"{away} has freed the space", lambda: used() <= before - 15 * MIB, 90, 0.3)
    require(c.json("orphan", "list") == [], "the deleted volume has left an orphan")


def scenario(t):
    c = t.cluster()
    c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M", "--replicas", 4)
    c.tool("cluster", "set", "rebalance", "off")
    bad_input(c)
    create_and_change(t, c)
    delete_while_a_disk_is_away(c)
    client_rates(t, c)
    host_properties(c)
    changes_during_a_command(c)


main(scenario)
