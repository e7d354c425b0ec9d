#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A restore or an import that does not fit is refused, and leaves no volume behind."""
import json
import subprocess

from hosts import refused
from qbdtest import MIB, QBD, main, require, wait_until

DATA_MIB = 40  # The disks have about 223 MiB, so the limit of 85 % is at 190 MiB.


def write(c, uri, n_mib):
    client = c.hold(uri)
    for mib in range(n_mib):
        client.pwrite(b"x" * MIB, mib * MIB)
    client.shutdown()


def expect_volumes(c, *names):
    found = sorted(v["name"] for v in c.json("volume", "list"))
    require(found == sorted(["vol0", "db", "wal", "ballast", *names]), f"the volumes are {found}")


def import_images(t, c):
    with open(t.path("full.raw"), "wb") as f:
        f.write(b"y" * 2 * DATA_MIB * MIB)
    with open(t.path("zeroes.raw"), "wb") as f:
        f.write(b"y" * MIB + bytes(2 * DATA_MIB * MIB))

    result = c.tool("volume", "import", t.path("full.raw"), "image", "--quiet", check=False)
    refused(result, "there is no room for the 80 MiB of data of image")
    c.tool("volume", "import", t.path("zeroes.raw"), "image", "--quiet")
    expect_volumes(c, "image")


def import_stream(t, c):
    with open(t.path("full.raw"), "rb") as stream:
        argv = [QBD, "volume", "import", "-", "stream", "--quiet", "--dir", c.dir]
        result = subprocess.run(argv, stdin=stream, capture_output=True, text=True, check=False)
    refused(result, "at least 85 % full")


def restore_as_job(c, target, **members):
    request = {"action": "restore", "target": target, "backup": "wal@s", "name": "wal2", **members}
    status, text = c.call("POST", "/v1/backup-jobs", request)
    require(status // 100 == 2, text)
    path = f"/v1/backup-jobs/{json.loads(text)['id']}"

    def ended():
        job = json.loads(c.call("GET", path)[1])
        return job if job["state"] not in ("waiting", "running") else None

    return wait_until("the job has ended", ended, 120, 0.2)


def scenario(t):
    c = t.cluster()
    c.start("--size", "64M", "--wal-size", "64M", "--capacity", "256M")
    target = t.path("target")
    for name in ("db", "wal", "ballast"):
        write(c, c.create(name), DATA_MIB)
    c.tool("snapshot", "create", "db,wal@s")
    c.tool("backup", "create", "db,wal@s", target, "--quiet")

    # Each of the two volumes would fit alone.
    result = c.tool("backup", "restore", target, "db,wal@s", "db2,wal2", "--quiet", check=False)
    refused(result, "nothing was restored")
    require(" lacks " in result.stderr and "--force" in result.stderr, result.stderr)
    expect_volumes(c)
    import_images(t, c)

    c.tool("backup", "restore", target, "db@s", "db2", "--quiet")
    job = restore_as_job(c, target)
    require(job["state"] == "failed" and "85 % full" in job["error"], job)
    job = restore_as_job(c, target, force=True)
    require(job["state"] == "done", job)

    c.tool("volume", "delete", "wal2", "--now", "--yes")
    wait_until(
        "the space is free",
        lambda: all(d["fill_percent"] < 80 for d in c.json("disk", "list")),
        120,
        0.3,
    )
    import_stream(t, c)
    expect_volumes(c, "image", "db2")


main(scenario)
