#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""An import reads from NBD servers, and leaves no volume if its source dies or changes."""
import os
import re
import signal
import subprocess
import time

import nbd
from gpt_image import make_image
from guide import guide
from hosts import Host
from qbdtest import MIB, SCALE, main, require, wait_until
from transfers import IMPORT, refuses, shell

URI = "nbd+unix:///?socket=server"


def serve(t, *arguments):
    """The path of the socket is relative, because the test's directory may be too long."""
    for name in "server", "ready":
        if os.path.exists(t.path(name)):
            os.remove(t.path(name))
    options = "--foreground --read-only --unix /proc/self/cwd/server --pidfile ready"
    server = t.popen(
        ["nbdkit", *options.replace("--read-only", "-r").split(), *arguments], cwd=t.dir
    )
    wait_until("nbdkit listens", lambda: os.path.exists(t.path("ready")))
    return server


def start_import(t, a, uri, *options):
    argv = a.argv("volume", "import", uri, "bad", "--replicas", 1, "--quiet", *options)
    command = t.popen(argv, cwd=t.dir, stderr=subprocess.PIPE, text=True)
    wait_until("the draft exists", lambda: a.json("volume", "list"))
    return command


def require_failure(a, command, text):
    said = command.communicate(timeout=120 * SCALE)[1]
    require(command.returncode and text in said, f"expected '{text}': {said}")
    require(not a.json("volume", "list"), "a volume is left")


def bad_servers(t, a):
    refuses(a, f"{IMPORT} '{URI}' bad", "cannot open")
    serve(t, "file", "disk.qcow2")
    refuses(a, f"{IMPORT} '{URI}' bad", "has the format qcow2")
    serve(t, "--filter=truncate", "file", "disk.raw", "truncate=32M")
    refuses(a, f"{IMPORT} '{URI}' bad", "incomplete")
    serve(t, "--filter=error", "file", "disk.raw", "error-pread-rate=1")
    refuses(a, f"{IMPORT} '{URI}' bad", "Input/output error")

    slow = "--filter=delay", "pattern", "1G", "rdelay=200ms"
    for number, text in (signal.SIGKILL, "has ended"), (signal.SIGSTOP, "has not answered"):
        server = serve(t, *slow)
        command = start_import(t, a, URI)
        server.send_signal(number)
        require_failure(a, command, text)

    server = serve(t, *slow)
    command = start_import(t, a, URI)
    server.send_signal(signal.SIGSTOP)
    command.terminate()
    require_failure(a, command, "interrupted")


def good_servers(t, a):
    strict = "--filter=blocksize-policy", "file", "disk.raw", "blocksize-error-policy=error"
    for arguments in (
        ("file", "disk.raw"),
        ("--no-sr", "file", "disk.raw"),  # It has no map.
        (*strict, "blocksize-minimum=4096", "blocksize-preferred=4096", "blocksize-maximum=64K"),
        (*strict, "blocksize-minimum=64K", "blocksize-preferred=64K"),
    ):
        serve(t, *arguments)
        shell(a, f"{IMPORT} '{URI}' good; qbd volume export good - | cmp - disk.raw")
        shell(a, "qbd volume delete good --now --yes")

    serve(
        t, "--filter=log", "data", "1 @0x1000000000 2 @0x3000000000 3", "size=200G", "logfile=log"
    )
    shell(a, f"{IMPORT} '{URI}' sparse; qbd volume export sparse sparse.qcow2")
    with open(t.path("log")) as f:
        read_bytes = sum(int(n, 16) for n in re.findall(r" Read .* count=(\w+)", f.read()))
    require(0 < read_bytes < MIB, f"the import has read {read_bytes} bytes")
    shell(a, f"qemu-img compare sparse.qcow2 '{URI}'; qbd volume delete sparse --now --yes")


def other_cluster(t, a):
    old = Host(t, "old")
    old.init("--fixed-address")
    shell(old, f"{IMPORT} disk.raw db")

    # The writer has the lock of the machine on which the import runs, so no flag shows it.
    writer = nbd.NBD()
    writer.connect_uri(old.uri("db"))
    command = start_import(t, a, old.uri("db"), "--bandwidth-limit", "1M")
    while command.poll() is None:
        writer.pwrite(os.urandom(4096), 2 * MIB)
        time.sleep(0.05)
    writer.shutdown()
    require_failure(a, command, "written during the import")

    argv = a.argv("volume", "import", old.uri("db+ro"), "bad")
    require_failure(a, t.popen(argv, stderr=subprocess.PIPE, text=True), "another machine may be")

    shell(old, "qbd volume export db now.raw")
    shell(a, f"{IMPORT} {old.uri('db')} idle; qbd volume export idle - | cmp - now.raw")

    old.qbd("cluster", "set", "require-tls", "on")
    there, here = (
        text.replace("/etc/pki/mover", t.path("mover")).replace("192.0.2.11", old.address)
        for text in guide("volumes", "Import from an NBD server")
    )
    shell(old, there)
    shell(a, f"{here.strip()} --replicas 1; qbd volume export db - | cmp - now.raw")


def scenario(t):
    a = Host(t, "a")
    a.init(clients="")
    make_image(t)
    bad_servers(t, a)
    good_servers(t, a)
    other_cluster(t, a)


main(scenario)
