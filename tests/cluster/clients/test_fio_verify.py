#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""fio verifies random 4 KiB writes (crc32c) while each replica is killed and restarted in turn.

QBD_FIO_SIZE sets the amount to write (default 64M).
"""
import os

from qbdtest import REPLICAS, Failure, fio, main, say, wait_until

SIZE = os.environ.get("QBD_FIO_SIZE", "64M")
RATE = os.environ.get(
    "QBD_FIO_RATE", "1500"
)  # writes a second: long enough for every replica to die under it


def verified_load(t, c, uri, killed):
    """Runs one fio job. Returns how many replicas have been killed during the jobs so far."""
    with open(t.path("fio.out"), "w+") as out:
        job = t.popen(
            fio(
                uri,
                "verify",
                "--rw=randwrite",
                "--bs=4k",
                "--iodepth=16",
                f"--size={SIZE}",
                f"--rate_iops={RATE}",
                "--verify=crc32c",
                "--do_verify=1",
                "--verify_fatal=1",
                "--randrepeat=0",
                "--group_reporting",
            ),
            stdout=out,
            stderr=out,
            cwd=t.dir,
        )
        while job.poll() is None:
            name = REPLICAS[killed % len(REPLICAS)]
            c.kill(name)
            at = c.status()["commit"]
            wait_until(
                "writes go on", lambda: job.poll() is not None or c.status()["commit"] > at + 50, 30
            )
            killed += job.poll() is None
            c.restart(name)
            c.wait_up_to_date()
        out.seek(0)
        text = out.read()
    if job.returncode != 0:
        raise Failure(f"fio ended with {job.returncode}: {text[-3000:]}")
    say(
        f"fio verified {SIZE} of 4k random writes; {killed} replicas were killed and restarted by "
        "now"
    )
    return killed


def scenario(t):
    c = t.cluster()
    uri, killed = c.small(), 0
    while killed < len(REPLICAS):  # a fast disk has taken everything before each of them died
        killed = verified_load(t, c, uri, killed)


main(scenario)
