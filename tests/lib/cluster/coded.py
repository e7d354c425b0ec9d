# SPDX-License-Identifier: Apache-2.0
"""Test helper: a local cluster of three disks with the coded volume db."""
import os

from qbdtest import BLOCK, MIB, REPLICAS, extents, require, say, verify, wait_until
from two_servers import TwoServers
from writer import Writer

STRIPE = 2 * BLOCK
CODE = "--erasure=2+1"
IMAGE_MIB = 8
USED_MIB = IMAGE_MIB + 2  # The load follows the image.
LOAD = ("--offset", IMAGE_MIB * MIB, "--size", "2M", "--depth", 2, "--rate", 40)


class CodedCluster:
    connect, require_contents = TwoServers.connect, TwoServers.require_contents
    wait_problem = TwoServers.wait_problem

    def __init__(self, t, size, *options):
        self.t, self.local = t, t.cluster()
        self.qbd, self.json, self.uri = self.local.tool, self.local.json, self.local.uri_of
        self.kill, self.wait_healthy = self.local.kill, self.local.wait_healthy
        self.local.small("--no-polling", *options)
        self.qbd("volume", "create", "db", size, CODE)
        t.on_failure.append(lambda: print(self.qbd("status", check=False).stdout))
        self.writer = self.load = None

    def restart(self, name):
        say(f"restart {name}")
        self.local.qbd("restart", name, "--no-polling")

    def show(self, volume="db"):
        return self.json("volume", "show", volume)

    def write_image(self):
        self.writer = Writer(self.t, self, IMAGE_MIB, STRIPE)
        self.writer.fill(range(IMAGE_MIB))
        self.writer.snapshot("first")

    def start_work(self):
        self.write_image()
        self.load = self.t.load(self.uri("db"), *LOAD, seconds=3600)

    def work(self, snapshot):
        self.writer.scatter()
        self.writer.snapshot(snapshot)
        self.load.wait_progress(20, 90)

    def finish_work(self):
        require(self.load.finish()["lost"] == 0, "requests of the client have failed")
        verify(self.uri("db"), self.t.path("model"))
        self.writer.compare()

    def wrap_logs(self, volume="vol0"):
        """Pushes all earlier entries out of the disks' logs, and out of the volume's holder."""
        client, data = self.connect(volume), os.urandom(7 * STRIPE)
        for _ in range(66 * MIB // len(data)):
            client.pwrite(data, USED_MIB * MIB)
        client.shutdown()

    def wait_at_rest(self):
        self.wait_healthy()
        wait_until("no fragment is temporary", lambda: self.show()["temporary_bytes"] == 0, 60, 0.5)

    def allocated_mib(self, disks=REPLICAS):
        """The blocks that the extents take from the file system."""
        paths = [path for disk in disks for path in extents(self.local, disk)]
        return sum(os.stat(path).st_blocks * 512 for path in paths) / MIB

    def destroy(self, disk):
        self.kill(disk)
        self.local.qbd("wipe", disk)

    def rebuild(self, disk):
        self.restart(disk)
        self.qbd("rebuild", "--lost", disk, "--quiet", timeout=600)
        self.wait_healthy()

    def lose_a_current_disk(self, absent, lost):
        """Only the temporary fragments on the third disk can save the newest writes."""

        def count_resyncs():
            return self.local.log(absent).count("volume db: resync complete")

        say(f"{absent} stops, {lost} is destroyed, and {absent} returns")
        self.kill(absent)
        n_resyncs = count_resyncs()
        self.work(f"{absent}-{lost}")
        self.wrap_logs("db")
        self.writer.scatter()
        self.destroy(lost)
        self.restart(absent)
        self.load.wait_progress(20, 90)
        self.writer.compare()
        require(count_resyncs() > n_resyncs, f"{absent} has needed no resync")
        self.rebuild(lost)
