# SPDX-License-Identifier: Apache-2.0
"""Test helper: two Proxmox nodes without disks, in one virtual machine with the nbd driver.

Each node has a mount namespace with its own /dev/qbd. Its guests are real qemu processes without a
guest system, whose monitor reads and writes their disks. Two servers and a witness run outside.
"""
import glob
import json
import socket

from node_vm import NodeVm, copy
from pve import DRIVER, PERL, Node, equal, need_perl
from qbdtest import SCALE, require, run, wait_until
from two_servers import TwoServers

QEMU = "qemu-system-x86_64"
SLOT_BYTES = 65536  # A guest fills one slot of its disk with one byte value at a time.


class GuestNode(Node):
    config_dir = "/etc/pve"

    def __init__(self, c, vm, name):
        self.vm, self.name, self.run_dir = vm, name, f"/run/{name}"
        vm.sh(f"mkdir -p /dev/qbd /etc/pve/nodes/{name}; echo CA >/etc/pve/pve-root-ca.pem")
        self.boot(f"join --no-systemd --name {name} {c.small.token('--role', 'client')}")
        c.qbd("host", "manage-volumes", name, "on")

    def boot(self, verb="start"):
        self.vm.sh(f"rm -rf {self.run_dir}; mkdir -p {self.run_dir}/qemu-server")
        random, boot_id = "/proc/sys/kernel/random", f"{self.run_dir}/boot_id"
        script = f"cat {random}/uuid >{boot_id} && mount --bind {boot_id} {random}/boot_id && "
        script += "mount -t tmpfs qbd /dev/qbd && echo $$ && exec sleep 1000000"
        self.pid = int(self.talk(f"unshare -m sh -c '{script}'", enters=False).readline())
        self.enter = f"env QBD_ROOT=/{self.name} nsenter -m -t {self.pid} -- "
        ssh = f"{self.config_dir}/nodes/{self.name}/qbd"
        self.vm.sh(f"""printf '#!/bin/sh\\nexec {self.enter}qbd "$@"' >{ssh}; chmod +x {ssh}""")
        # The regular TLS handshakes of qbd-renew would take much of the emulated processor.
        self.sh(f"qbd cluster {verb}; kill -9 $(cut -d' ' -f1 $QBD_ROOT/run/renew.pid)")
        argv = [*PERL, DRIVER, self.name, "/usr/bin/qbd", self.config_dir, self.run_dir]
        self.connect(self.talk(" ".join(argv)))

    def talk(self, command, enters=True):
        """Starts a program, and returns its input and output. Read a line before you write."""
        s = socket.create_connection(("127.0.0.1", self.vm.shell_port), 900 * SCALE)
        s.sendall(f"exec {self.enter if enters else ''}{command} 2>&1\n".encode())
        return s.makefile("rw")

    def sh(self, script, **kw):
        script = f"{self.enter}sh -e <<'END'\n{script}\nEND"
        return self.vm.sh(script, timeout=600, **kw).stdout.strip()

    def signal_frontend(self, signal):
        self.sh(f"kill -{signal} $(cut -d' ' -f1 $QBD_ROOT/run/*-frontend.pid)")

    def crash(self):
        """Kills all processes, and then removes the devices without telling the cluster."""
        devices = self.sh("for link in /dev/qbd/*; do [ ! -b $link ] || realpath $link; done")
        self.vm.sh(
            f"""while pids=$(grep -ls QBD_ROOT=/{self.name} /proc/[0-9]*/environ | cut -d/ -f3)
                [ -n "$pids" ]; do kill -STOP $pids; kill -9 $pids; done
            kill {self.pid}
            for device in {' '.join(devices.split())}; do
                qbd detach --force $device --root /none
            done""",
            timeout=600,
        )

    def attachments(self):
        return json.loads(self.sh("qbd attach --list --json"))

    def can_write(self, disk):
        """It tries slot 63, which no guest uses."""
        path = self.path(disk)
        dd = f"dd if=/dev/zero of={path} bs={SLOT_BYTES} seek=63 count=1 oflag=direct conv=notrunc"
        return self.sh(f"test -b {path} && {dd} && echo yes", check=False).endswith("yes")

    def start(self, guest, disk, options=""):
        return Qemu(self, guest, disk, self.activate(disk), options)


class Qemu:
    def __init__(self, node, guest, disk, path, options=""):
        self.node, self.guest, self.disk = node, guest, disk
        self.monitor = node.talk(
            f"{QEMU} -M none -m 2 -accel tcg,tb-size=1 -nodefaults -display none -qmp stdio "
            f"-pidfile {node.run_dir}/qemu-server/{guest}.pid {options} "
            f"-drive if=none,id=disk,node-name=top,format=raw,cache=none,file={path}"
        )
        greeting = self.monitor.readline()
        require("QMP" in greeting, greeting)
        self.qmp("qmp_capabilities")

    def send(self, command, **arguments):
        arguments = {key.replace("_", "-"): value for key, value in arguments.items()}
        request = json.dumps({"execute": command, "arguments": arguments})
        print(request, file=self.monitor, flush=True)

    def receive(self):
        """qemu-io prints its results between the monitor's lines. They go to `self.said`."""
        self.said = ""
        while not (line := self.monitor.readline()).startswith('{"return"'):
            require(line and not line.startswith('{"error"'), f"qemu says: {self.said}{line}")
            self.said += "" if line.startswith("{") else line
        return json.loads(line)["return"]

    def qmp(self, command, **arguments):
        self.send(command, **arguments)
        return self.receive()

    def begin_io(self, verb, slot, value, drive="disk"):
        command = f"{verb} -P {value} {slot * SLOT_BYTES} {SLOT_BYTES}"
        self.send("human-monitor-command", command_line=f'qemu-io {drive} "{command}"')

    def io_succeeds(self):
        self.said = self.receive() + self.said
        return f"{SLOT_BYTES}/{SLOT_BYTES} bytes" in self.said and "failed" not in self.said

    def write(self, slot, value):
        self.begin_io("write", slot, value)
        require(self.io_succeeds(), f"{self.node.name} cannot write: {self.said}")

    def verify(self, slots, drive="disk"):
        for slot, value in slots.items():
            self.begin_io("read", slot, value, drive)
            require(self.io_succeeds(), f"slot {slot} does not have {value}: {self.said}")

    def add_node(self, name, path):
        file = {"driver": "host_device", "filename": path, "cache": {"direct": True}}
        self.qmp("blockdev-add", driver="raw", node_name=name, file=file)

    def wait(self, query, *states):
        def has_state():
            reply = self.qmp(query)
            return (reply[0] if isinstance(reply, list) else reply).get("status") in states

        wait_until(f"{query} shows {states}", has_state, 300, 0.1)

    def quit(self):
        self.send("quit")
        self.monitor.read()

    def kill(self):
        """The process may have ended already."""
        self.node.sh(f"kill -9 $(cat {self.node.run_dir}/qemu-server/{self.guest}.pid) || true")
        self.monitor.read()

    def stop(self):
        self.quit()
        self.node.deactivate(self.disk)


def require_hosts(c, disk, *nodes):
    """Exactly these nodes have a token."""
    hosts = c.json("volume", "show", nodes[0].volume(disk))["attached_hosts"]
    equal(sorted(hosts), sorted(node.name for node in nodes))


def perl_files():
    script = 'print join("\\n", values %INC, @DynaLoader::dl_shared_objects)'
    modules = "-MStandIns", "-MQbdPlugin", "-MFile::Glob", "-MScalar::Util", "-MIO::File"
    return [path for path in run([*PERL, *modules, "-e", script]).stdout.split() if path[0] == "/"]


def set_up(t, *programs, disk_options=()):
    """Returns the servers and the two nodes, which have the storage "tank"."""
    need_perl()
    c = TwoServers(t, "--fixed-address", disk_options=["--fixed-address", *disk_options])
    c.qbd("cluster", "set", "default-clients", "")
    vm = NodeVm(t, c.small, ["perl", QEMU, *programs])
    for path in DRIVER, *perl_files(), *glob.glob("/usr/lib/*/qemu/accel-tcg-x86_64.so"):
        copy(vm.root, path, path)
    t.on_failure.append(lambda: vm.show_logs("/pve?/logs/*"))
    vm.boot(joins=False)
    nodes = [GuestNode(c, vm, name) for name in ("pve1", "pve2")]
    nodes[0].call("add", "tank", {})
    require(nodes[1].call("status", "tank")[1] > 0, "a node without disks sees no space")
    return c, *nodes
