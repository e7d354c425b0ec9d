#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd recover of a wide coded volume: from older images of two disks, and without a pair."""
import os
import re
import shutil
import time
from pathlib import Path

import nbd
from coded import STRIPE, CodedCluster
from qbdtest import MIB, QBD, REPLICAS, eventually, main, require, run, say, wait_until

HOLDERS = "manager-1", "nbdserver-1"


def wait_until_stable(c):
    """The status is not enough, because it counts temporary fragments only after write-back."""

    def is_stable():
        parts = [g for disk in REPLICAS for g in c.local.component(disk)["status"]["groups"]]
        parts = [g for g in parts if g["name"] not in ("vol0", ".catalog")]
        return all(g["stable_slot"] == g["last"] for g in parts)

    wait_until("all entries are stable", is_stable, 60, 0.3)
    c.wait_at_rest()


def take_image(t, c, disk):
    wait_until_stable(c)
    c.kill(disk)
    run(["cp", "-a", "--sparse=always", f"{c.local.dir}/data/{disk}", t.path(disk)])
    c.restart(disk)


def restore_images(t, c, disks):
    wait_until_stable(c)
    for disk in disks:
        c.kill(disk)
        shutil.rmtree(f"{c.local.dir}/data/{disk}")
        os.rename(t.path(disk), f"{c.local.dir}/data/{disk}")
    for disk in disks:
        c.restart(disk)
        wait_until(f"{disk} is caught", lambda: "WENT BACK" in c.local.log(disk))

    def count_quarantined():
        return sum(p["code"] == "went_back" for p in c.json("status")["problems"])

    wait_until("both disks have new identities", lambda: count_quarantined() == 2, 60, 0.3)


def interrupt(c, args):
    """Kills the command soon after a disk has done a step for db."""

    def count_steps():
        logs = "".join(map(c.local.log, REPLICAS))
        return len(re.findall(r"volume db[^:]*: (RECOVERED|created)", logs))

    before, command = count_steps(), c.t.popen([QBD, *args, "--dir", c.local.dir])
    while count_steps() == before and command.poll() is None:
        time.sleep(0.001)
    command.kill()
    command.wait()
    say(f"the command was killed after {count_steps() - before} steps")


def recover(c, *options):
    """The other volumes have copies, and follow with --all."""
    args = ("recover", "--volume", "db", *options, "--i-accept-data-loss")
    for name in HOLDERS:
        c.kill(name)
    for _ in range(3):
        interrupt(c, args)
    result = c.qbd(*args, check=False)
    require(result.returncode == 0 or "no recovery is needed" in result.stderr, str(result))
    c.qbd("recover", "--all", "--i-accept-data-loss")
    for name in HOLDERS:
        c.restart(name)


def find_unreadable(c, image):
    """Returns the offsets of the stripes that fail. All others must have the right data."""

    def read_all():
        client, failed = c.connect("db"), set()
        for at in range(0, len(image), STRIPE):
            try:
                require(client.pread(STRIPE, at) == image[at : at + STRIPE], f"wrong data at {at}")
            except nbd.Error as e:
                if e.errno != "EIO":
                    raise
                failed.add(at)
        client.shutdown()
        return [failed]

    def attempt():
        try:
            return read_all()
        except nbd.Error:  # Each recovered part that the holder finds ends the connections.
            return None

    return wait_until("the volume can be read", attempt, 60, 0.2)[0]


def require_listed(c, offsets):
    text = c.qbd("scrub", "--now", "--volume", "db", check=False, timeout=300).stdout
    listed = set()
    for blocks, first in re.findall(r": (\d+) blocks at byte (\d+)", text):
        listed.update(range(int(first), int(first) + int(blocks) // 2 * STRIPE, STRIPE))
    require(listed == offsets, f"the scrub does not list {offsets}:\n{text}")


def copy_state(t, c):
    """Returns a directory for commands, whose address books get no more news."""

    def data_and_sockets(folder, names):
        return [name for name in names if name == "data" or Path(folder, name).is_socket()]

    copy = shutil.copytree(c.local.dir, t.path("outdated"), ignore=data_and_sockets)
    for path in Path(copy).glob("*.json"):
        path.write_text(path.read_text().replace(c.local.dir, copy))
    return copy


def two_disks_go_back(t, c):
    take_image(t, c, "replica-2")
    c.writer.scatter()
    c.writer.write(0, STRIPE)  # The images must differ in the first part.
    take_image(t, c, "replica-3")
    newer = {0, STRIPE, MIB + 4 * STRIPE}
    for at in newer:
        c.writer.write(at, STRIPE)
    c.wrap_logs()
    outdated = copy_state(t, c)
    restore_images(t, c, ["replica-2", "replica-3"])
    output = c.qbd("recover", "--volume", "db").stdout
    require("db: warning: replica-3 is outdated" in output, f"the partner is wrong:\n{output}")
    result = run([QBD, "recover", "--volume", "db", "--dir", outdated], check=False)
    require("this host does not know" in result.stderr, f"running disks are given up: {result}")
    recover(c)
    failed = find_unreadable(c, c.writer.image)
    require(failed == newer, f"the stripes at {failed} fail, instead of {newer}")
    say("only the newer stripes fail")
    eventually(lambda: require_listed(c, newer))
    c.writer.client = c.connect("db")
    for at in newer:
        c.writer.write(at, STRIPE)
    c.writer.compare()
    say("they are overwritten, and the volume heals")
    eventually(lambda: c.qbd("scrub", "--now", "--volume", "db", timeout=300))
    c.wait_healthy()
    c.kill("replica-1")
    c.writer.compare()
    c.restart("replica-1")


def two_disks_are_destroyed(t, c):
    for disk in "replica-1", "replica-2":
        c.destroy(disk)
    for disk in "replica-1", "replica-2":
        c.restart(disk)
    result = c.qbd("recover", "--volume", "db", "--i-accept-data-loss", check=False)
    require(result.returncode == 1 and "--zero-lost" in result.stdout, f"no advice: {result}")
    recover(c, "--zero-lost")
    require(not find_unreadable(c, bytes(2 * MIB)), "the new parts cannot be read")
    t.write_random(c.uri("db"), "new", 4)
    c.local.discard_given_up("replica-3")  # The manager cannot know that its partners are gone.
    wait_until("all positions exist", lambda: c.show()["up_to_date"] == 3, 90, 0.5)
    c.kill("replica-1")
    t.compare(c.uri("db"), "new")


def scenario(t):
    c = CodedCluster(t, "1025M", "--capacity", "1G")
    require(c.show()["part_count"] > 1, "the volume is not wide")
    c.write_image()
    two_disks_go_back(t, c)
    two_disks_are_destroyed(t, c)


main(scenario)
