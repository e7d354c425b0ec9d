# SPDX-License-Identifier: Apache-2.0
"""Routine work that overlaps with the faults. Commands are repeated until they succeed."""
from clients import read_export
from lab import note
from qbdtest import require


def drain(lab, host):
    while disks := lab.disks(host):
        lab.desk.insist("disk", "drain", disks[0], unless="there is no disk")
        lab.desk.command("disk", "remove", disks[0])


def restart(lab, host):
    host.insist("host", "restart", "--yes")


def back_up(lab, client, number):
    """Checks a snapshot against the client's writes, and its restored backup against it."""
    desk, target = lab.desk, lab.t.path("backups")
    snapshot, copy = f"{client.volume}@round{number}", f"restored{number}"
    least = client.acked
    desk.insist("snapshot", "create", snapshot, unless="already")
    most = len(client.writes)
    lab.is_copying = True
    desk.insist("backup", "create", snapshot, target)
    desk.insist("backup", "restore", target, snapshot, copy, unless="already exists")
    data = read_export(lab, snapshot)
    client.verify_snapshot(snapshot, data, least, most)
    require(read_export(lab, copy) == data, f"wrong data: {copy} differs from {snapshot}")
    note(f"{snapshot} and its restored backup are correct")
    # A snapshot stays until the next one, so that it takes part in resyncs.
    if client.snapshot:
        name, *bounds = client.snapshot
        client.verify_snapshot(name, read_export(lab, name), *bounds)
        desk.insist("snapshot", "delete", name, "--yes", unless="no snapshot")
    client.snapshot, lab.is_copying = (snapshot, least, most), False
    desk.insist("volume", "delete", copy, "--now", "--yes", unless="no volume")
    desk.insist("backup", "prune", target, "--keep", 2, "--yes")


ACTIONS = [drain, restart]
