# SPDX-License-Identifier: Apache-2.0
"""The removal of a drained disk erases it, and no other disk is ever erased."""
import json
import os
import shutil
from pathlib import Path

from hosts import SMALL, Host, refused
from qbdtest import BIN, eventually, main, require, run, wait_until

TEXT = b"the payroll of the company "
REPLICA = f"{BIN}/qbd-replica"


def has_text(path):
    return run(["grep", "-qraF", TEXT.decode(), path], check=False).returncode == 0


def put_volume(t, host, volume, disk):
    host.qbd("volume", "import", t.path("payroll"), volume, "--format", "raw", "--replicas", 1)
    (present,) = host.json("volume", "show", volume)["disks"]
    if present != disk:
        host.qbd("volume", "move", volume, "--from", present, "--to", disk)


def erase(directory, identity=None):
    own = json.loads(run([REPLICA, "inspect", "--dir", directory]).stdout)["identity"]
    return run([REPLICA, "erase", "--dir", directory, "--identity", identity or own], check=False)


def expect_kept(host, directory):
    files = sorted(Path(directory).rglob("*"))
    output = host.qbd("cluster", "start").stdout
    require(sorted(Path(directory).rglob("*")) == files, f"{directory} has changed: {output}")
    return output


def drained_disk(t, a):
    """The test reads the raw drive, which also has the blocks that the disk has freed."""
    drive = t.mount("drive", 1 << 30)
    directory = f"{drive}/disk"
    a.qbd("disk", "add", *SMALL, directory)
    put_volume(t, a, "db", "a-disk2")
    Path(directory, "notes").write_text("a file of the operator")
    require(has_text(f"{drive}.img"), "the drive has no data")

    a.qbd("disk", "drain", "a-disk2")
    require("erases" in a.qbd("disk", "remove", "a-disk2").stdout, "the removal does not say so")
    a.qbd("cluster", "stop")
    output = a.qbd("cluster", "start").stdout
    require("is trimmed" in output and "encrypted" in output, output)
    require(not has_text(f"{drive}.img"), "the drive still has the volume's data")
    require(sorted(os.listdir(directory)) == ["erased", "notes", "superblock"], "wrong files")
    require("a-disk2" not in expect_kept(a, directory), "the second start erases again")
    t.compare(a.uri("db"), "payroll")

    # A tool that repeats its commands must not undo the removal.
    refused(a.qbd("disk", "add", *SMALL, directory, check=False), "and erased")
    output = a.qbd("disk", "adopt", directory).stdout
    require("empty disk" in output and "quarantined" not in output, output)
    put_volume(t, a, "again", "a-disk2")
    t.compare(a.uri("again"), "payroll")
    return directory


def disk_with_replica(t, a, directory):
    """The leader takes the disk for drained, but the drain has not reached the only copy."""
    a.kill("a-disk2")
    a.qbd("disk", "drain", "a-disk2", "--no-wait", "--yes")
    a.qbd("disk", "remove", "a-disk2", "--force", "--yes")
    require("still has replicas" in expect_kept(a, directory), "no warning")

    a.qbd("disk", "adopt", directory)
    a.kill("a-disk2")
    wait_until("the replica has ended", lambda: not any(a.pids("a-disk2")))
    result = erase(directory)
    require(result.returncode == 3, f"a quarantined replica does not protect its disk: {result}")
    a.qbd("cluster", "start")
    eventually(lambda: a.qbd("recover", "--from", "a-disk2", "--all", "--i-accept-data-loss"), 60)
    t.compare(a.uri("again"), "payroll")


def empty_disks(a):
    """None of these disks has a replica."""
    a.qbd("disk", "add", *SMALL, a.disk(3), a.disk(4), a.disk(5))
    require("not erased" in a.qbd("disk", "remove", "a-disk3").stdout, "the removal is silent")
    output = expect_kept(a, a.disk(3))
    require("not erased" in output and f"qbd-replica erase --dir {a.disk(3)}" in output, output)

    a.qbd("disk", "drain", "a-disk4")
    a.kill("a-disk4")
    wait_until(
        "the disk is down", lambda: a.tool("rebuild", "a-disk4", check=False).returncode == 0
    )
    expect_kept(a, a.disk(4))
    a.qbd("disk", "adopt", a.disk(4))

    # Another disk has taken the place of the drained one.
    a.qbd("disk", "drain", "a-disk5")
    a.qbd("disk", "remove", "a-disk5")
    a.qbd("cluster", "stop")
    os.rename(a.disk(5), a.disk(6))
    os.rename(a.disk(3), a.disk(5))
    expect_kept(a, a.disk(5))


def by_hand(a):
    refused(erase(a.disk(5), "1" * 8 + "-1111" * 3 + "-" + "1" * 12), "another identity")
    require("in use" in erase(a.disk(4)).stderr, "a running disk is not refused")

    # Damage could hide a replica.
    shutil.copytree(a.disk(5), a.disk(7))
    Path(a.disk(7), "meta").write_bytes(bytes(os.path.getsize(f"{a.disk(7)}/meta")))
    require(erase(a.disk(7)).returncode == 3, "a damaged disk was erased")

    # An erasure that was interrupted has left some files.
    require(erase(a.disk(5)).returncode == 0, "an empty disk is refused")
    Path(a.disk(5), "wal").write_bytes(TEXT)
    with open(f"{a.disk(5)}/wal", "rb") as wal:
        require(erase(a.disk(5)).returncode == 0, "the erasure does not continue")
        require(TEXT not in wal.read(), "the file was deleted, but not overwritten")


def links(a):
    other = Path(f"{a.dir}-other")
    other.mkdir()
    for name in "00000", "symbolic", "hard":
        (other / name).write_bytes(TEXT)
    os.symlink(other, f"{a.disk(6)}/extents.1")
    os.symlink(other / "symbolic", f"{a.disk(6)}/meta.1")
    os.link(other / "hard", f"{a.disk(6)}/wal.1")

    result = erase(a.disk(6))
    require(result.returncode == 4 and "3 in all" in result.stderr, result)
    require([p.read_bytes() for p in other.iterdir()] == [TEXT] * 3, "a link was followed")
    require(not os.path.exists(f"{a.disk(6)}/wal"), "the disk's own file stays")


def restored_disk(t, a):
    """A backup of the files returns to the erased directory, which still has the marker."""
    directory, backup = a.disk(8), t.path("backup")
    a.qbd("disk", "add", *SMALL, directory)
    name = json.loads(run([REPLICA, "inspect", "--dir", directory]).stdout)["name"]
    put_volume(t, a, "old", name)
    a.qbd("cluster", "stop")
    run(["cp", "-a", directory, backup])
    a.qbd("cluster", "start")
    a.qbd("disk", "drain", name)
    eventually(lambda: a.qbd("disk", "remove", name), 60)
    a.qbd("cluster", "start")

    os.rename(f"{backup}/extents", f"{directory}/extents")
    refused(a.qbd("disk", "adopt", directory, check=False), "restore all of its files")
    for file in os.listdir(backup):
        os.rename(f"{backup}/{file}", f"{directory}/{file}")
    require(erase(directory).returncode == 3, "the marker counts more than the files")
    require("quarantined" in a.qbd("disk", "adopt", directory).stdout, "the disk is empty")
    require(has_text(directory), "the adoption has destroyed the data")


def other_host(t, a):
    """The host is stopped during the removal of a disk, and is then removed itself."""
    b, c = Host(t, "b"), Host(t, "c")
    b.join(a.token(), b.disk(1), b.disk(2))
    c.join(a.token(), c.disk())
    b.qbd("disk", "drain", "b-disk2")
    b.qbd("cluster", "stop")
    eventually(lambda: a.qbd("disk", "remove", "b-disk2"), 60)
    output = b.qbd("cluster", "start").stdout
    require("Erasing the drained disk b-disk2" in output, f"the start has an old book: {output}")

    for host in a, b, c:
        host.qbd("cluster", "stop")
    require("not erased yet" in b.qbd("cluster", "start").stdout, "no leader, and no warning")
    a.qbd("cluster", "start")
    c.qbd("cluster", "start")

    d = Host(t, "d")
    d.join(a.token(), d.disk())
    a.qbd("disk", "drain", "d-disk1")
    require("qbd-replica erase" in a.qbd("host", "remove", "d").stdout, "the removal is silent")


def scenario(t):
    a = Host(t, "a")
    a.init()
    a.qbd("cluster", "set", "rebalance", "off")
    Path(t.path("payroll")).write_bytes((TEXT * (1 << 17))[: 2 << 20])

    directory = drained_disk(t, a)
    disk_with_replica(t, a, directory)
    empty_disks(a)
    by_hand(a)
    links(a)
    restored_disk(t, a)
    other_host(t, a)


main(scenario)
