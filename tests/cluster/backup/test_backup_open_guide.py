#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the guide's recipes for an open backup. The backup has an ext4 with 2 GiB of data, which was
mounted during the backup. One file comes back from it, and qemu moves it into a new volume."""
import contextlib
import os
import re
import shutil
import socket

from backups import Opened, connect
from guide import guide
from qbdtest import MIB, QBD, SKIPPED, main, require, run, say, wait_until

DATA_MIB = 2048
TEXT = "This file was synced just before the backup.\n"


@contextlib.contextmanager
def mounted(t, uri):
    disk, files = t.path("live-disk"), t.path("live-files")
    os.mkdir(disk)
    os.mkdir(files)
    t.mounts += [files, disk]

    t.popen(["nbdfuse", "--pidfile", t.path("live-ready"), disk, uri])
    wait_until("nbdfuse serves the volume", lambda: os.path.exists(t.path("live-ready")))
    run(["mount", "-o", "loop", f"{disk}/nbd", files])
    yield files
    run(["umount", files])
    run(["umount", "--lazy", disk])


def make_backup(t, c):
    os.makedirs(t.path("tree/etc"))
    for i in range(DATA_MIB // 8):
        with open(t.path(f"tree/data-{i}"), "wb") as f:
            f.write(os.urandom(8 * MIB))
    run(["mkfs.ext4", "-q", "-d", t.path("tree"), t.path("image"), "3G"], timeout=600)
    shutil.rmtree(t.path("tree"))

    uri = c.create("db", "3G", "--replicas", 1)
    run(["nbdcopy", "--destination-is-zero", t.path("image"), uri], timeout=600)
    os.remove(t.path("image"))
    c.tool("backup", "create", "db", t.path("target"), timeout=600)

    with mounted(t, uri) as files:
        with open(f"{files}/etc/app.conf", "w") as f:
            f.write(TEXT)
            f.flush()
            os.fsync(f.fileno())
        c.tool("backup", "create", "db", t.path("target"), "--no-freeze")


def bytes_read(pid):
    """This counts the reads from all files and sockets, and so is more than the target has sent."""
    with open(f"/proc/{pid}/io") as f:
        return int(re.search(r"rchar: (\d+)", f.read())[1])


def get_one_file_back(t):
    (recipe,) = guide("backup", "Get one file back")
    t.mounts += [t.path("files"), t.path("disk")]

    with Opened(t, t.path("target"), "db") as opened:
        run(["sh", "-ec", recipe], cwd=t.dir, env=os.environ | {"uri": opened.uri})
        fetched = bytes_read(opened.process.pid) + bytes_read(opened.server)

    with open(t.path("app.conf")) as f:
        require(f.read() == TEXT, "the file has another content")
    data_bytes = opened.backup["data_bytes"]
    say(f"one file has needed {fetched} of {data_bytes} bytes")
    require(data_bytes >= DATA_MIB * MIB and 0 < fetched < 0.02 * data_bytes, "that is too much")


class Qemu:
    """Runs the guide's command with a stopped processor. The monitor writes in place of a guest."""

    def __init__(self, t, recipe):
        self.monitor, other_end = socket.socketpair()
        options = f"-S -display none -chardev socket,id=m,fd={other_end.fileno()} -mon m"
        script = recipe.replace("-accel kvm -m 2G -monitor stdio", options)
        self.process = t.popen(
            ["sh", "-c", f"exec {script}"], cwd=t.dir, pass_fds=[other_end.fileno()]
        )
        other_end.close()
        self.read_reply()

    def read_reply(self):
        reply = b""
        while not reply.endswith(b"(qemu) "):
            more = self.monitor.recv(65536)
            require(more, f"qemu has ended: {reply}")
            reply += more
        return reply.decode().split("\r\n", 1)[1].removesuffix("(qemu) ")

    def ask(self, command):
        self.monitor.sendall(command.strip().encode() + b"\n")
        return self.read_reply()

    def write(self, mib, writes):
        writes[mib] = byte = len(writes) % 255 + 1
        self.ask(f'qemu-io disk "write -P {byte} {mib}M 64k"')
        self.ask('qemu-io disk "flush"')


def start_a_guest(t, c):
    prepare, start = guide("backup", "Start a guest from a backup")
    copy, switch = guide("backup", "Start a guest from a backup", "text")
    writes = {}

    def shell(script, uri):
        qbd = f'qbd() {{ {QBD} "$@" --dir {c.dir}; }}\n'
        return run(["sh", "-ec", qbd + script], cwd=t.dir, env=os.environ | {"uri": uri}).stdout

    with Opened(t, t.path("target"), "db") as opened:
        (path,) = re.findall(r"^/\S+$", shell(prepare, opened.uri), re.M)
        copy = copy.replace("SOCKET", path)
        qemu = Qemu(t, start)
        qemu.write(100, writes)
        require(qemu.ask(copy) == "", "the copy has not started")
        qemu.process.kill()
        qemu.process.wait()

    say("qemu and the open backup have ended during the copy")
    with Opened(t, t.path("target"), "db") as opened:
        shell('qemu-img rebase -u -F raw -b "$uri" overlay.qcow2', opened.uri)
        qemu = Qemu(t, start)
        require(qemu.ask(copy) == "", "the second copy has not started")

        def is_copied():
            qemu.write(t.random.randrange(3072), writes)
            done, total = re.search(
                r"Completed (\d+) of (\d+)", qemu.ask("info block-jobs")
            ).groups()
            return done == total and int(total) > 0 and qemu.ask(switch) == ""

        wait_until("qemu has copied the disk", is_copied, 600)
        wait_until("the guest uses the volume", lambda: path in qemu.ask("info block"))

    qemu.write(200, writes)
    qemu.process.terminate()
    qemu.process.wait()

    with Opened(t, t.path("target"), "db") as model:
        h = connect(model.uri)
        for mib, byte in writes.items():
            h.pwrite(bytes([byte]) * 65536, mib * MIB)
        volume = f"nbd+unix:///?socket={path}"
        run(["qemu-img", "compare", "-f", "raw", "-F", "raw", model.uri, volume], timeout=600)
    c.tool("detach", "vm2")


def scenario(t):
    if os.geteuid() != 0 or not os.path.exists("/dev/fuse"):
        print("SKIP: mounting a backup needs root and /dev/fuse")
        raise SystemExit(SKIPPED)

    c = t.cluster()
    c.start("--size", "16M")
    make_backup(t, c)
    get_one_file_back(t)
    start_a_guest(t, c)


main(scenario)
