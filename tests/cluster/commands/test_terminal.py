#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The tables and the status fit a terminal, with the long names of Kubernetes and Proxmox.

No name is shortened, and a pipe or --wide gets all columns. The cluster has two servers and a
witness, and its reports must also be clear after a server has died.
"""
import contextlib
import os
import re
import subprocess
import termios

from hosts import Host, refused
from qbdtest import MIB, main, require, say, wait_until

CLAIM = "pvc-0b6f3c1e-7d52-4a9b-8c34-5e1f2a7d9b60"
SNAPSHOT = f"{CLAIM}@snapshot-9d41c7aa-03be-4f6d-b1c2-77e0a5d3f218"
GUEST = "pve-vm-100-disk-0"
LONGEST = "x" * 63


def on_terminal(host, command, width=80):
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (24, width))
    output = b""
    with subprocess.Popen(host.argv(*command.split()), stdout=theirs) as process:
        os.close(theirs)
        with contextlib.suppress(OSError):  # A terminal ends with EIO.
            while data := os.read(ours, 65536):
                output += data
    os.close(ours)
    require(process.returncode == 0, f"qbd {command} has failed")
    return output.decode().replace("\r\n", "\n")


def require_fit(host, command, *texts, width=80):
    """Only a single word or quoted command may be longer than a line."""
    output = on_terminal(host, command, width)
    say(f"qbd {command}\n{output}")
    for line in re.sub(".*\r.*", "", output).splitlines():  # This skips the line of progress.
        words = re.sub("`.*?`", "command", line).split()
        require(len(line) <= width or len(words) == 1, f"this line is too long: {line}")
    for text in texts:
        require(text in output, f"qbd {command} lacks {text}")
    require("(--wide" not in on_terminal(host, f"{command} --wide"), "--wide hides columns")


def test_tables(t, a):
    # A narrow table has only the name of the entry, which begins like that of the volume.
    (deleted,) = a.json("trash", "list")
    require(LONGEST in on_terminal(a, "volume list --trash --wide"), "the trash lacks the name")
    for command, *texts in (
        ("volume list", CLAIM, GUEST, "HEALTH", "ATTACHED_TO", "(--wide shows"),
        ("volume list --trash", deleted["entry"]),
        (f"volume show {GUEST}", "STATE"),
        ("snapshot list", SNAPSHOT),
        ("schedule list", CLAIM, "STATE"),
        (f"backup list {t.path('backups')}", SNAPSHOT),
        ("attach --list", GUEST, "STATE"),
        ("disk list", "FILL"),
        (f"disk show {a.name}-disk1", CLAIM),
        (f"disk drain {a.name}-disk1 --dry-run", CLAIM, "BLOCKED_BY"),
        ("host list", "storage,manager", "witness,manager"),
        (f"host show {a.name}", "storage,manager"),
        ("client list", "KEY"),
        ("user list", "NAME"),
        ("orphan list", "NAME"),
        ("cluster token --list", "EXPIRES"),
        ("events", SNAPSHOT),
        ("top --once", CLAIM, "WRITE_IOPS"),
        ("top --once --sort latency", "WRITE_TIME"),
        ("status", "leads"),
    ):
        require_fit(a, command, *texts)
    a.qbd("volume", "undelete", LONGEST)
    for width in 30, 60, 80:
        require_fit(a, "volume list", LONGEST, CLAIM, "HEALTH", width=width)


def test_nothing_is_lost(a):
    piped = a.qbd("volume", "list").stdout
    rows = [line.split() for line in piped.splitlines()]
    require([len(row) for row in rows] == [13] * 4 and "CONNECTED" in rows[0], piped)
    require(all(row[-1] == "pve-node-01-disk1,pve-node-02-disk1" for row in rows[1:]), piped)
    for output in on_terminal(a, "volume list --wide"), on_terminal(a, "volume list", 300):
        require(output.splitlines()[0].split() == rows[0] and output.count("\n") == 4, output)
    events = a.qbd("events", GUEST).stdout
    require("now admits backup-server and pve-node-02\n" in events, events)


def test_dead_host(a, b):
    wait_until(
        "redundancy", lambda: not a.qbd("host", "ok-to-stop", b.name, check=False).returncode
    )
    b.kill()
    advice = f"`qbd detach VOLUME --host {b.name} --force"
    wait_until("the advice", lambda: advice in a.qbd("status").stdout, 120, 0.5)
    require_fit(a, "status", advice)
    require(" parts" not in a.qbd("status").stdout, "the status counts the parts of each volume")
    wait_until("a leader", lambda: a.qbd("host", "list", check=False).returncode == 0, 120)
    require_fit(a, f"volume show {CLAIM}", advice)
    require_fit(a, "volume list", CLAIM, f"{b.name}(host_down)")


def scenario(t):
    a, b, witness = (Host(t, f"pve-node-0{n}").shorten_sockets() for n in (1, 2, 3))
    a.init()
    b.join(a.token(), b.disk())
    witness.join(a.token(), witness.disk(), "--witness")
    refused(a.qbd("volume", "create", GUEST, "10", check=False), "10 bytes are not", 2)
    for name in CLAIM, GUEST, LONGEST:
        require(a.json("volume", "create", name, "2GB")["size_bytes"] == 2048 * MIB, "not 2 GiB")
    a.qbd("snapshot", "create", SNAPSHOT)
    require(" 0 in use" in a.qbd("status").stdout, "a volume without clients is in use")
    a.qbd("volume", "delete", LONGEST, "--yes")
    a.qbd("backup", "create", SNAPSHOT, t.path("backups"))
    a.qbd("schedule", "set", CLAIM, "--every", "1d", "--keep", 7)
    a.qbd("client", "add", "backup-server", t.path("client"))
    a.qbd("volume", "allow", GUEST, f"backup-server,{b.name}")
    b.attach_socket(CLAIM)
    load = t.load(a.attach_socket(GUEST), "--size", 4 * MIB, "--rate", 50)
    wait_until("the client counts", lambda: " 1 in use" in a.qbd("status").stdout, 60, 0.5)
    test_tables(t, a)
    require_fit(a, "scrub --now", "UNREPAIRED")
    load.finish()
    test_nothing_is_lost(a)
    test_dead_host(a, b)


main(scenario)
