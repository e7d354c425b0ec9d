#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Running replicas whose storage disappears stop voting and report it.

The documented rescue of two deleted directories loses no data.
"""
import json
import os
import re
import sys

from qbdtest import MIB, main, require, run, say, wait_until

MANUAL = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../../docs/guide/recovery.md")


def expect_lost(c, name, text):
    wait_until(
        f"{name} logs '{text}'",
        lambda: any(
            "error: storage lost" in line and text in line for line in c.log(name).splitlines()
        ),
    )
    require(
        c.replica(name)["state"] == "storage lost",
        f"the status of {name} is {json.dumps(c.replica(name))}",
    )
    require(
        c.tool("status", "--check", check=False).returncode != 0, "--check says that all is well"
    )


def deleted_majority(t, c, uri):
    with open(MANUAL) as f:
        rescue = re.search(r"\n(kill -STOP \$pid\n.*?kill -KILL \$pid)", f.read(), re.S).group(1)
    lost = ("replica-1", "replica-2")
    c.kill("replica-3")  # the newest data is in the deleted files alone
    t.write_random(uri, "data", 4)
    for name in lost:
        run(["rm", "-r", f"{c.dir}/data/{name}"])
    for name in lost:
        expect_lost(c, name, f"/proc/{c.pid(name)}/fd")
        expect_lost(c, name, f"qbd rebuild {name}")
    for name in lost:
        run(
            ["sh", "-ec", rescue],
            env={
                **os.environ,
                "pid": str(c.pid(name)),
                "dir": os.path.realpath(f"{c.dir}/data/{name}"),
                "owner": str(os.getuid()),
            },
        )
        wait_until(f"{name} has ended", lambda: c.pid(name) is None)
        c.restart(name)
    c.restart("replica-3")  # The rescued files are copies, which need its answer.
    t.compare(uri, "data")
    c.wait_up_to_date()


def renamed_and_back(t, c, uri):
    wal = f"{c.dir}/data/replica-3/wal"
    os.rename(wal, wal + ".old")
    expect_lost(c, "replica-3", "wal no longer exists")
    t.write_random(uri, "data", 1)
    os.rename(wal + ".old", wal)
    c.wait_up_to_date()


def mounts(t, c):
    """Moves replica-3 onto its own ext4, which is then covered, detached, frozen and shut down."""
    data, image = f"{c.dir}/data/replica-3", t.path("image")
    c.kill("replica-3")
    os.rename(data, t.path("files"))
    os.mkdir(data)
    with open(image, "wb") as f:
        f.truncate(512 * MIB)
    run(["mkfs.ext4", "-q", "-d", t.path("files"), image])
    device = run(["losetup", "--find", "--show", image]).stdout.strip()
    try:
        run(["mount", device, data])
        c.restart("replica-3")
        for change, undo, text in (
            (["mount", "-t", "tmpfs", "none", data], ["umount", data], "no longer the directory"),
            (["umount", "--lazy", data], ["mount", device, data], "no longer the directory"),
        ):
            c.wait_up_to_date()
            run(change)
            wait_until(
                "replica-3 notices", lambda: c.replica("replica-3")["state"] == "storage lost"
            )
            expect_lost(c, "replica-3", text)
            run(undo)
        c.wait_up_to_date()
        run(["fsfreeze", "--freeze", data])  # reads still work, so the disk probe finds nothing
        try:
            wait_until(
                "the status shows the frozen file system",
                lambda: "fsfreeze -u" in c.tool("status").stdout,
                60,
                0.2,
            )
            require(c.status()["up_to_date"] == 2, "replica-3 still counts")
        finally:
            run(["fsfreeze", "--unfreeze", data])
        c.wait_up_to_date()
        run(
            [
                sys.executable,
                "-c",
                "import fcntl, os, sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), "
                "0x8004587d, bytes(4))",
                data,
            ]
        )  # FS_IOC_SHUTDOWN
        # A checkpoint may meet the error before the check does, and then the daemon exits.
        wait_until(
            "replica-3 notices the shutdown",
            lambda: re.search("was shut down|Input/output error; exiting", c.log("replica-3")),
        )
        require(c.status()["up_to_date"] == 2, "replica-3 still counts")
    finally:
        c.qbd("kill", "replica-3", check=False)
        while os.path.ismount(data):
            run(["umount", "--lazy", data])
        run(["losetup", "--detach", device])


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M")
    deleted_majority(t, c, uri)
    renamed_and_back(t, c, uri)
    if (
        os.geteuid() == 0
        and run(
            ["sh", "-c", "command -v mkfs.ext4 && losetup --find && unshare --mount true"],
            check=False,
        ).returncode
        == 0
    ):
        mounts(t, c)
    else:
        say("SKIP the mounts: they need root, a loop device and mkfs.ext4")


main(scenario)
