#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Machines without qbd take turns on one volume with stock tools, but never write together."""
import os
import sys

from hosts import enter_network, make_host, make_switch, refused
from qbdtest import MIB, main, require, run, wait_until

# It writes, says so, and then stays connected.
GUEST = """
import nbd, sys, time
handle = nbd.NBD()
handle.connect_uri(sys.argv[1])
handle.pwrite(b"g" * 4096, 0)
open(sys.argv[2], "w").close()
time.sleep(600)
"""
# Like fio, it closes without DISC.
TLS_WRITER = """
import nbd, sys
handle = nbd.NBD()
handle.set_uri_allow_local_file(True)
handle.connect_uri(sys.argv[1])
handle.pwrite(b"t" * 4096, 0)
"""


def write(machine, uri, **kw):
    return run([*machine.prefix, "qemu-io", "-f", "raw", "-c", "write 0 4k", uri], **kw)


def tools_take_turns(t, hosts, machines):
    image = t.path("image")
    with open(image, "wb") as f:
        f.write(os.urandom(8 * MIB))
    hosts[0].qbd("client", "add", "app", t.path("app"))

    fio = "fio --name=t --ioengine=nbd --rw=randwrite --size=1M --offset_increment=1M --numjobs=3"
    tools = [
        lambda uri: ["qemu-io", "-f", "raw", "-c", "write 0 64k", uri + "+single"],
        lambda uri: ["nbdcopy", "--connections=4", image, uri],
        lambda uri: [*fio.split(), "--verify=crc32c", "--verify_state_save=0", f"--uri={uri}"],
        lambda uri: ["qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", image, uri],
        lambda uri: [
            sys.executable,
            "-c",
            TLS_WRITER,
            uri.replace("nbd:", "nbds:") + f"?tls-certificates={t.path('app')}",
        ],
    ]
    for i, tool in enumerate(tools * 2):
        run([*machines[i % 2].prefix, *tool(hosts[i % 3].uri("db"))])

    # The release comes soon enough for a command that needs the volume to be unused.
    hosts[0].qbd("volume", "resize", "db", "32M", "--shrink", "--yes")


def a_storage_host_is_one_writer(t, a, b):
    guest = start_guest(t, a, "nbd://127.0.0.1/db")
    write(a, b.uri("db"))
    require(write(b, "nbd://127.0.0.1/db", check=False).returncode, "two hosts write")

    guest.kill()
    guest.wait()
    write(b, "nbd://127.0.0.1/db")


def start_guest(t, machine, uri):
    ready = t.path(f"ready-{machine.name}")
    guest = t.popen([*machine.prefix, sys.executable, "-c", GUEST, uri, ready])
    wait_until("the guest has written", lambda: os.path.exists(ready))
    return guest


def a_dead_writer_is_fenced(t, a, b, first, second):
    guest = start_guest(t, first, a.uri("db+single"))
    guest.kill()
    a.kill_frontend()
    require(write(second, b.uri("db"), check=False).returncode, "the second machine writes")
    run([*second.prefix, "qemu-img", "info", b.uri("db")])

    a.qbd("cluster", "start")
    expected = f"{first.address}(not_connected)"
    wait_until("the writer is named", lambda: expected in b.qbd("volume", "list").stdout)
    refused(b.qbd("volume", "delete", "db", "--yes", check=False), "`qbd detach db --force`")

    advice = b.qbd("detach", "db", "--force").stdout.split("run: qbd ")[1].split()
    write(second, b.uri("db"))
    result = write(first, a.uri("db+single"), check=False)
    require(result.returncode and " ".join(advice) in result.stderr, result)

    b.qbd(*advice)
    write(first, a.uri("db+single"))


def multi_writer_admits_both(t, a, first, second):
    a.qbd("volume", "create", "gfs", "4M", "--multi-writer")
    start_guest(t, second, a.uri("gfs+single"))
    write(first, a.uri("gfs+single"))


def scenario(t):
    make_switch()
    a, b, c, first, second = (make_host(t, number) for number in range(1, 6))
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    a.qbd("volume", "create", "db", "64M")

    tools_take_turns(t, [a, b, c], [first, second])
    a_storage_host_is_one_writer(t, a, b)
    a_dead_writer_is_fenced(t, a, b, first, second)
    multi_writer_admits_both(t, a, first, second)


enter_network()
main(scenario)
