#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Large local reads arrive in shared memory, and do not tie the front end to the drive."""
import os
import re
from pathlib import Path

import nbd

from hosts import Host, enter_network, ip, next_token
from qbdtest import MIB, eventually, main, require, run, wait_until

SIZE = 32 * MIB


def counters(host):
    text = host.qbd("metrics").stdout
    pattern = r'^qbd_replica_{}_reads_total{{.*"a-disk1".*}} (\d+)'
    found = [re.search(pattern.format(name), text, re.M) for name in ("large_local", "shared")]
    return [int(match[1]) if match else 0 for match in found]


def read_all(client, data):
    for at in range(0, SIZE, MIB):
        require(client.pread(MIB, at) == data[at : at + MIB], f"wrong data at {at}")


def expect_shared(host, client, data):
    def has_read_locally():
        read_all(client, data)
        return counters(host)[0] >= 100

    wait_until("the local replica answers reads", has_read_locally, 120)
    large, shared = counters(host)
    require(shared > 0.9 * large, f"only {shared} of {large} large local reads are shared")


def shared_kib(pid):
    return int(re.search(r"RssShmem:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1])


def mount_drive(image, directory):
    run(["mount", "--mkdir", "-o", "loop", image, directory])


def read_through_failure(a, b, c, image):
    drive = a.disk()
    b.join(next_token(a.init()), b.disk())
    c.join(a.token(), c.disk())
    a.qbd("volume", "create", "db", f"{SIZE}")
    uri = a.attach_socket("db", "--shared")
    client, stalled = nbd.NBD(), nbd.NBD()
    client.connect_uri(uri)
    stalled.connect_uri(uri)

    # A hole in each MiB must read as zeroes, whatever its slot has held before.
    data = bytearray(os.urandom(SIZE))
    for at in range(0, SIZE, MIB):
        hole = at + at // MIB * 7 * 4096
        client.pwrite(data[at : at + MIB], at)
        client.trim(8192, hole)
        data[hole : hole + 8192] = bytes(8192)
    expect_shared(a, client, data)
    (frontend,) = a.pids("*-frontend")
    wait_until("idle memory returns", lambda: shared_kib(frontend) < 1024, 60)

    # The front end keeps the replies of a stalled client, while their replica dies.
    buffers = [nbd.Buffer(MIB) for _ in range(16)]
    for i, buffer in enumerate(buffers):
        stalled.aio_pread(buffer, i * MIB)
    read_all(client, data)
    a.kill("*-disk1")
    eventually(lambda: run(["umount", drive]))

    mount_drive(image, drive)
    a.qbd("cluster", "start")
    while stalled.aio_in_flight():
        stalled.poll(-1)
    require(b"".join(x.to_bytearray() for x in buffers) == data[: 16 * MIB], "a reply has changed")
    expect_shared(a, client, data)
    require(frontend in a.pids("*-frontend"), "the front end has restarted")


def scenario(t):
    ip("link set lo up")
    a, b, c = Host(t, "a").shorten_sockets(), Host(t, "b"), Host(t, "c")
    image = f"{t.dir}/drive.img"
    run(["mkfs.ext4", "-q", image, "1G"])
    mount_drive(image, a.disk())
    try:
        os.rmdir(f"{a.disk()}/lost+found")
        read_through_failure(a, b, c, image)
    finally:
        run(["umount", "--lazy", a.disk()], check=False)


enter_network()
main(scenario)
