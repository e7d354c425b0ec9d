#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Live migration and HA with the Proxmox plugin, the nbd driver and qemu.

Either node crashes after each step of a migration. Afterward exactly one node can write, and the
disk has every write that was acknowledged.
"""
import itertools
from pathlib import Path

from nodes import SLOT_BYTES, Qemu, require_hosts, set_up
from pve import equal, run_steps
from qbdtest import main, require, say, wait_until
from two_servers import stop

LOCK = "lock: migrate"


class Guest:
    """`slots` has the acknowledged writes. `other` is the node on which the guest does not run."""

    def __init__(self, c, a, b, number, owner=None):
        self.c, self.nodes, self.number = c, {a, b}, number
        self.disk, self.slots, self.counter = a.alloc(owner or number), {}, itertools.count(1)
        self.start(a)

    def start(self, node):
        """HA also moves the configuration, and then starts the guest as usual."""
        node.configure(self.number, self.disk)
        self.runs_in(node.start(self.number, self.disk))

    def runs_in(self, qemu):
        self.qemu, self.node, (self.other,) = qemu, qemu.node, self.nodes - {qemu.node}
        qemu.verify(self.slots)
        self.write()

    def write(self, slot=None):
        n = next(self.counter)
        slot, value = n % 8 if slot is None else slot, 1 + n % 250
        self.qemu.write(slot, value)
        self.slots[slot] = value

    def check(self):
        require_hosts(self.c, self.disk, self.node)
        require(not self.other.can_write(self.disk), "both nodes can write")
        self.write()
        self.qemu.verify(self.slots)
        image = Path(self.c.t.path("disk.raw"))
        self.c.qbd("volume", "export", self.node.volume(self.disk), image)
        expected = b"".join(bytes([self.slots.get(i, 0)]) * SLOT_BYTES for i in range(64))
        require(image.read_bytes() == expected, "the volume has other data than the guest wrote")
        image.unlink()

    def migrate(self):
        Migration(self, Migration.STEPS)
        self.check()


class Migration:
    def __init__(self, guest, steps):
        self.guest, self.source, self.target = guest, guest.node, guest.other
        self.old, self.new = guest.qemu, None
        self.uri = f"unix:{self.target.run_dir}/migration"
        self.source.configure(guest.number, guest.disk, more=LOCK)
        self.run(steps)

    def run(self, steps):
        for step in steps:
            step(self)

    def target_activates(self):
        self.path = self.target.activate(self.guest.disk, source=self.source.name)
        self.guest.write()

    def target_starts_qemu(self):
        g = self.guest
        self.new = Qemu(self.target, g.number, g.disk, self.path, f"-S -incoming {self.uri}")

    def memory_begins_to_move(self):
        pause = {"capability": "pause-before-switchover", "state": True}
        self.old.qmp("migrate-set-capabilities", capabilities=[pause])
        self.guest.write()
        self.old.qmp("migrate", uri=self.uri)
        self.old.wait("query-migrate", "pre-switchover")

    def memory_has_moved(self):
        self.old.qmp("migrate-continue", state="pre-switchover")
        self.old.wait("query-migrate", "completed")
        self.new.wait("query-status", "paused")

    def configuration_moves(self):
        self.target.configure(self.guest.number, self.guest.disk, more=LOCK)

    def target_resumes(self):
        self.new.qmp("cont")
        self.guest.runs_in(self.new)

    def source_stops_qemu(self):
        self.old.quit()

    def source_deactivates(self):
        self.source.deactivate(self.guest.disk)

    STEPS = [
        target_activates,
        target_starts_qemu,
        memory_begins_to_move,
        memory_has_moved,
        configuration_moves,
        target_resumes,
        source_stops_qemu,
        source_deactivates,
    ]

    def source_resumes(self):
        self.old.qmp("migrate_cancel")
        self.old.wait("query-migrate", None, "cancelled", "failed", "completed")
        self.old.wait("query-status", "running", "postmigrate", "paused")
        self.old.qmp("cont")
        self.guest.runs_in(self.old)


def lose_source(m, done):
    m.source.crash()
    if Migration.target_resumes not in done:
        if m.new:
            m.new.kill()
        m.guest.start(m.target)  # Its device is still attached beside that of the source.
        require_hosts(m.guest.c, m.guest.disk, m.target)


def lose_target(m, done):
    m.target.crash()
    if Migration.configuration_moves not in done:
        return m.source_resumes()
    m.run(step for step in Migration.STEPS[-2:] if step not in done)
    m.guest.start(m.source)
    require_hosts(m.guest.c, m.guest.disk, m.source)


def crashes_at_each_step(c, a, b):
    guest = Guest(c, a, b, 100)
    for n, lose in itertools.product(range(len(Migration.STEPS)), (lose_source, lose_target)):
        done = Migration.STEPS[: n + 1]
        say(f"{lose.__name__} after: {done[-1].__name__}".replace("_", " "))
        lose(Migration(guest, done), done)
        guest.write()
        guest.other.boot()
        guest.other.activate(guest.disk, fails="does not take it")  # It may still have a token.
        require(not guest.other.can_write(guest.disk), "the crashed node can write")
        guest.other.call("release_leftovers", "")
        guest.check()
    guest.node.call("release_leftovers", "")
    equal([len(node.attachments()) for node in (guest.node, guest.other)], [1, 0])
    guest.qemu.stop()


def other_tasks_during_a_migration(c, a, b):
    """No call fences either side, even after the migration has lost its lock."""
    guest = Guest(c, a, b, 110, owner=119)
    m = Migration(guest, Migration.STEPS[:2])
    copied = b.alloc(110)  # A disk of a local storage moves to this one.
    b.activate(copied, source=a.name)
    a.call("free_image", copied, fails="is migrating")
    a.configure(110, guest.disk)
    for node in a, b:
        node.activate(guest.disk)
    require_hosts(c, guest.disk, a, b)
    m.new.kill()
    b.activate(guest.disk, fails="guest 110 is on")
    b.deactivate(guest.disk)
    b.call("free_image", copied)
    guest.check()
    guest.qemu.stop()


def ha_beside_a_node_that_still_runs(c, a, b):
    """Two copies of the guest run, and a write of the old one waits in its kernel."""
    guest = Guest(c, a, b, 120)
    old = guest.qemu
    a.signal_frontend("STOP")
    old.begin_io("write", 0, 255)
    pending = f"cat /sys/block/$(basename $(realpath {a.path(guest.disk)}))/inflight"
    wait_until("the write waits", lambda: a.sh(pending).split()[1] != "0", 120)
    guest.start(b)
    guest.write(0)
    a.signal_frontend("CONT")
    require(not old.io_succeeds(), "the fenced guest has written")
    guest.check()

    # The old node has no quorum, and still sees the configuration as its own.
    a.configure(120, guest.disk)
    a.activate(guest.disk, node={"quorum": 0}, fails="no quorum")
    guest.qemu.stop()
    b.activate(guest.disk, source=a.name, fails="has no token")
    guest.start(b)
    a.activate(guest.disk, source=b.name, fails="was fenced")
    old.begin_io("write", 0, 255)
    require(not old.io_succeeds(), "the fenced guest has written")
    old.stop()
    guest.check()
    guest.migrate()
    guest.qemu.stop()


def there_and_back_while_degraded(c, a, b):
    guest = Guest(c, a, b, 130)
    stop(c.a)
    guest.migrate()
    guest.migrate()
    equal(c.json("volume", "show", a.volume(guest.disk))["health"], "degraded")
    c.a.qbd("cluster", "start")
    guest.qemu.stop()


def start_before_the_cluster(c, a, b):
    guest, disk = Guest(c, a, b, 140), b.alloc(141)
    for host in c.a, c.b, c.small:
        host.kill("*-manager")
    a.activate(guest.disk)
    guest.write()
    for host in c.a, c.b, c.small:
        stop(host)
    b.send("activate_volume", disk)
    a.call("status", "tank", fails="manager")
    for _ in range(2):  # The first attempt of the other node fails meanwhile.
        a.call("list_images", "tank", fails="manager")
    for start in [c.t.popen(h.argv("cluster", "start")) for h in (c.a, c.b, c.small)]:
        start.wait()
    b.receive()
    require(b.can_write(disk), "the disk is not active")
    guest.check()


def scenario(t):
    steps = (
        crashes_at_each_step,
        other_tasks_during_a_migration,
        ha_beside_a_node_that_still_runs,
        there_and_back_while_degraded,
        start_before_the_cluster,
    )
    run_steps(steps, *set_up(t))


main(scenario)
