# SPDX-License-Identifier: Apache-2.0
"""Makes a local cluster reachable for qbd in the guest, which sees this host as 10.0.2.2."""
import json
import os
import shutil
import signal
import sys
import time

from qbdtest import QBD, SKIPPED, run, say, wait_until
from vm import VM, Kernel, free_port, initramfs

# The guest's entries must outrank those of the manager, whose addresses the guest cannot reach.
VERSION = 1 << 62


class Frontends:
    """The cluster's two front ends, with TCP ports. The test owns their processes."""

    def __init__(self, test, cluster):
        self.test, self.cluster = test, cluster
        self.ports = {name: free_port() for name in ("nbdserver-1", "nbdserver-2")}
        self.argv = {name: cluster.take(name) for name in self.ports}
        self.processes = {name: self.start(name) for name in self.ports}
        self.takeover_ms = 0  # the last one's

    def start(self, name):
        with open(f"{self.cluster.dir}/logs/{name}.log", "a") as log:
            return self.test.popen(
                [*self.argv[name], "--listen", f"127.0.0.1:{self.ports[name]}"], stderr=log
            )

    def holder(self):
        return self.cluster.status()["holder"]

    def end_holder(self, signo, has_agent=True):
        """Waits until the other one has taken over, which it does only for a client."""
        name = wait_until("a front end holds the volume", self.holder)
        say(f"{signo.name} {name}")
        began = time.monotonic()
        self.processes[name].send_signal(signo)
        if has_agent:
            wait_until(
                "the other one takes over", lambda: self.holder() in set(self.ports) - {name}
            )
        self.takeover_ms = (time.monotonic() - began) * 1000
        return name

    def restart_holder(self, signo, has_agent=True):
        name = self.end_holder(signo, has_agent)
        self.processes[name].wait()
        self.processes[name] = self.start(name)

    def move(self, ports):
        self.ports = ports
        for name, process in self.processes.items():
            process.send_signal(signal.SIGKILL)
            process.wait()
            self.processes[name] = self.start(name)

    def book(self, ports, version=VERSION):
        book = self.cluster.read("book.json")
        book["nodes"] = [
            self.cluster.read("nodes", name, "node.json")["node"] for name in (*ports, "manager-1")
        ]
        for node in book["nodes"]:
            node["version"] = version
            if node["name"] in ports:
                node["client_address"] = f"10.0.2.2:{ports[node['name']]}"
            else:
                node["client_address"] = node["client_address"].replace("127.0.0.1", "10.0.2.2")
        return json.dumps(book)

    def root(self, path, host, credentials):
        """Returns the files of a host's root directory. `credentials` is None without TLS."""
        cluster_id = self.cluster.read("host.json")["cluster"]
        files = {
            f"{path}/host.json": json.dumps({"cluster": cluster_id, "host": host}),
            f"{path}/book.json": self.book(self.ports),
        }
        for name in ("ca-cert", "client-cert", "client-key") if credentials else ():
            with open(f"{self.cluster.dir}/{credentials}/{name}.pem") as f:
                files[f"{path}/tls/{name}.pem"] = f.read()
        return files


def guest_with_qbd(test, script, programs, variables, files):
    kernel = Kernel(os.environ.get("QBD_KERNEL_CACHE", os.path.join(os.getcwd(), "kernel")))
    run(["strip", "-o", test.path("qbd"), QBD])
    script = os.path.join(os.path.dirname(os.path.abspath(__file__)), script)
    initramfs(test.path("initrd"), kernel, script, [test.path("qbd"), *programs], variables, files)
    return VM(test, kernel, test.path("initrd"), "1G")


def skip_without(*programs):
    for program in [*programs, "strip", "qemu-system-x86_64", "lz4", "busybox"]:
        if not shutil.which(program):
            print(f"SKIP: {program} is not installed")
            sys.exit(SKIPPED)
