# SPDX-License-Identifier: Apache-2.0
"""The faults. To add one, write a subclass of Fault and list it in FAULTS."""
import os
import re
import signal
import time

import sandbox
from lab import FORMAT, note
from qbdtest import run
from watcher import text_of

NETWORK_ADVICE = r"network|connect to each other"


class Fault:
    """begin() causes the fault on self.host, and end() undoes it."""

    weight = 2  # How often it is drawn, relative to the others.
    remedy = None  # A regular expression for advice that leads an operator to this fault.
    must_show = True  # The health must not stay ok while it lasts.
    destroys = False  # It never ends by itself, and a round has at most one such fault.
    variants = ("",)

    def __init__(self, lab, host, random):
        self.lab, self.host, self.variant = lab, host, random.choice(self.variants)

    def __str__(self):
        return f"{type(self).__name__} {self.host.name} {self.variant}".strip()

    def hosts(self):
        return [self.host]

    def is_pointed_at(self, problem):
        is_named = any(host.name in text_of(problem) for host in self.hosts())
        return is_named and re.search(self.remedy, problem["advice"])

    def hides(self, host):
        """Returns whether it can keep the front end of `host` from answering the managers."""
        return False


class Kill(Fault):
    weight = 4
    remedy = r"qbd-(replica|nbdserver|manager)|daemon|qbd cluster start"
    variants = ("*", "*", "*-disk*", "*-frontend", "*-manager")

    def begin(self):
        self.must_show = any(self.host.pids(self.variant))
        self.stop()

    def stop(self):
        self.host.crash(self.variant)

    def end(self):
        self.host.insist("cluster", "start")

    def hides(self, host):
        return host is self.host and self.variant in ("*", "*-frontend")


class Pause(Kill):
    weight = 3

    def stop(self):
        self.host.signal(signal.SIGSTOP, self.variant)

    def end(self):
        self.host.signal(signal.SIGCONT, self.variant)


class Freeze(Fault):
    remedy = r"thaw|kernel log"
    must_show = False  # A disk without replicas does not write.

    def begin(self):
        sandbox.freeze(self.host.disk())

    def end(self):
        sandbox.thaw(self.host.disk())


class Fill(Fault):
    remedy = r"[Ff]ree space"
    must_show = False
    variants = ("data disk", "data disk", "system disk")

    def begin(self):
        # A replica may notice the free space only when the next round has begun.
        self.lab.may_be_full_through = self.lab.round + 1
        directory = self.host.disk() if self.variant == "data disk" else self.host.dir
        self.path, space = f"{directory}/filler", os.statvfs(directory)
        run(["fallocate", "-l", str(space.f_bavail * space.f_frsize), self.path], check=False)

    def end(self):
        run(["rm", "-f", self.path])

    def is_pointed_at(self, problem):
        return super().is_pointed_at(problem) or "file systems of the disks" in problem["advice"]


class Partition(Fault):
    """The host loses the packets of all other hosts. Its clients still reach it."""

    remedy = NETWORK_ADVICE + "|firewall"

    def peers(self):
        return [host for host in self.lab.hosts if host is not self.host]

    def begin(self):
        addresses = ", ".join(host.address for host in self.peers())
        rules = "add table cut"
        for hook, field in ("input", "saddr"), ("output", "daddr"):
            rules += f"; add chain cut {hook} {{ type filter hook {hook} priority 0; }}"
            rules += f"; add rule cut {hook} ip {field} {{ {addresses} }} drop"
        run([*self.host.network, "nft", rules])

    def end(self):
        run([*self.host.network, "nft", "delete table cut"])

    def hides(self, host):
        return host in self.hosts()


class PartialPartition(Partition):
    must_show = False

    def __init__(self, lab, host, random):
        super().__init__(lab, host, random)
        self.peer = random.choice([h for h in lab.hosts if h not in (host, lab.desk)])
        self.variant = f"from {self.peer.name}"

    def peers(self):
        return [self.peer]

    def hosts(self):
        return [self.host, self.peer]


class SlowLink(Fault):
    """The host's link has this rate in each direction, also for its clients."""

    remedy = NETWORK_ADVICE
    must_show = False
    variants = ("10mbit", "50mbit")

    def change(self, verb, *qdisc):
        for prefix, device in (self.host.network, "eth0"), ([], self.host.name):
            run([*prefix, "tc", "qdisc", verb, "dev", device, "root", *qdisc])

    def begin(self):
        self.change("add", "tbf", "rate", self.variant, "burst", "256k", "latency", "50ms")

    def end(self):
        self.change("delete")


class CpuLimit(Fault):
    """Some daemons of the host share a part of one core. They may seem to be down or slow."""

    remedy = f"CPU|{Kill.remedy}|{Freeze.remedy}"
    must_show = False
    variants = ("* 10%", "* 25%", "*-disk* 3%", "*-disk* 10%", "*-frontend 5%", "*-manager 3%")
    group = None

    def begin(self):
        pattern, percent = self.variant.rstrip("%").split()
        try:
            self.group = sandbox.CpuGroup()
        except OSError as e:
            note(f"SKIP {self}: this fault needs the CPU controller of cgroups: {e}")
            return
        self.group.limit(int(percent))
        for pid in self.host.pids(pattern):
            self.group.add(pid)

    def end(self):
        if self.group:
            self.group.lift_limit()

    def hides(self, host):
        return host is self.host and self.variant.split()[0] in ("*", "*-frontend")


class WrongClock(Fault):
    must_show = False
    variants = ("-400d", "-3h", "+3h", "+20d", "+1000d")  # The last is beyond the certificates.

    def begin(self):
        self.host.set_clock(self.variant)

    def end(self):
        self.host.set_clock("+0")

    def is_pointed_at(self, problem):
        """A host cannot know which of two clocks is wrong, so the operator checks all."""
        return "the clocks" in text_of(problem)

    def hides(self, host):
        return self.variant == "+1000d"


class Reinstall(Fault):
    """The host loses its system disk, and keeps its data disk."""

    weight = 3
    remedy = Kill.remedy
    destroys = True

    def begin(self):
        self.host.crash()
        self.host.new_system()

    def end(self):
        host = self.host
        while host.command("cluster", "join", *host.options(), self.lab.token(host)).returncode:
            time.sleep(2)
        host.insist("disk", "adopt", host.disk())

    def hides(self, host):
        return host is self.host


class DestroyDisk(Fault):
    weight = 3
    remedy = r"qbd rebuild "
    destroys = True

    def begin(self):
        self.lab.lost_disks.update(self.lab.disks(self.host))
        self.host.crash("*-disk*")
        self.host.new_disk()

    def end(self):
        self.host.insist("disk", "add", "--replace", self.host.disk(), *FORMAT)


FAULTS = [
    Kill,
    Pause,
    Freeze,
    Fill,
    Partition,
    PartialPartition,
    SlowLink,
    CpuLimit,
    WrongClock,
    Reinstall,
    DestroyDisk,
]
