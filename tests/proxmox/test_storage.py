#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The calls of the Proxmox plugin that need no device, on two servers and a witness.

Sockets take the place of the devices that other tasks have left attached.
"""
import os
import socket
import struct
import uuid
from pathlib import Path

import nbd
from pve import LocalNode, equal, need_perl, run_steps
from qbdtest import MIB, main, require, wait_until
from two_servers import TwoServers, stop


def write(c, volume, byte):
    client = c.connect(volume)
    client.pwrite(byte * MIB, 0)
    client.shutdown()
    wait_until("the client has left", lambda: not c.json("volume", "show", volume)["connections"])


def trash(c):
    return [entry["name"] for entry in c.json("volume", "list", "--trash")]


def registration(c, a, b, stranger):
    equal([a.call("api", "", node={"api": n}) for n in (11, 15, 16)], [11, 15, 15])
    equal(a.call("shared", ""), "qbd")
    require(all(name.startswith("qbd-") for name in a.call("properties", "")), "a common name")
    a.call("activate_storage", "tank", node={"name": "b"}, fails="b in Proxmox but a in qbd")
    total, available, used, active = a.call("status", "tank")
    require(active and total == available + used, "the space does not add up")
    require(0 < total <= c.json("status")["capacity"]["capacity_bytes"] / 2, "it counts copies")
    a.call("add", "fast", {"qbd-class": "nvme", "qbd-replicas": "1"})
    a.call("status", "fast", fails="no disk of the class nvme")
    c.qbd("disk", "set", "a-disk1", "class", "nvme")
    require(a.call("status", "fast")[1] > 0, "the class has no space")
    disk = a.alloc(90, storage="fast")
    shown = c.json("volume", "show", a.volume(disk))
    equal((shown["class"], shown["replicas"], shown["sector_size_bytes"]), ("nvme", 1, 512))
    a.call("add", "both", {"qbd-erasure": "2+1", "qbd-replicas": "3"}, fails="give either")
    a.call("add", "coded", {"qbd-erasure": "2+1"})
    a.alloc(91, storage="coded", fails="erasure coding needs")


def prefixes(c, a, b, stranger):
    """No storage sees the disks of another one, however similar their names are."""
    stranger.call("add", "tank", {})
    disk = a.alloc(100)
    equal(stranger.images(), [])
    stranger.call("free_image", disk)
    prefix = a.volume(disk).split(".")[0]
    a.call("add", "twin", {"qbd-prefix": prefix}, fails="already has the qbd-prefix")
    a.call("add", "dotted", {"qbd-prefix": f"{prefix}.vm-100"}, fails="no valid qbd-prefix")
    a.call("add", "longer", {"qbd-prefix": f"{prefix}-vm-100"})
    a.alloc(100, storage="longer")
    equal(b.images(100), [disk])
    equal(a.call("add", "tank", {})["qbd-prefix"], prefix)
    long = [a.call("add", "a.very." * 9 + end, {})["qbd-prefix"] for end in "xy"]
    require(long[0] != long[1], long)


def names_and_sizes(c, a, b, stranger):
    equal([a.size(a.alloc(110, kib)) for kib in (528, 0.5, 1025)], [540672, 4096, MIB + 4096])
    equal(a.images(110), [f"tank:vm-110-disk-{i}" for i in range(3)])
    equal(len(a.call("list_images", "tank", None, ["tank:vm-110-disk-1"])), 1)
    a.alloc(110, 528, "vm-110-disk-0", fails="already exists")
    a.alloc(110, name="vm-110-" + "x" * 60, fails="more than 63 characters")
    for name in "vm-111-x", "base-110-x", "vm-110-a b", "vm-110-a@b", "vm-110-x/../y", "--now":
        a.alloc(110, name=name, fails="cannot be a")
    a.call("alloc_image", "tank", 110, "qcow2", None, 4, fails="choose raw")
    states = [a.alloc(999999999, name=f"vm-999999999-state-{'s' * 39}{end}") for end in "ab"]
    equal(a.images(999999999), sorted(states))
    a.call("volume_resize", "tank:vm-110-disk-2", 4096, 0, fails="nothing was changed")
    a.call("volume_resize", "tank:vm-110-disk-2", 2 * MIB, 0, "s", fails="read-only")


def reused_names(c, a, b, stranger):
    for byte in b"1", b"2":
        disk = a.alloc(120)
        volume = a.volume(disk)
        c.require_contents(volume, bytes(MIB))
        write(c, volume, byte)
        a.call("free_image", disk)
    a.call("free_image", disk)
    equal((trash(c).count(volume), a.images(120)), (2, []))
    a.activate(disk, fails="has no volume")
    disk = a.alloc(120, name="vm-120-fleece-0")
    a.call("free_image", disk)
    equal((trash(c).count(a.volume(disk)), a.images(120)), (0, []))
    for name in "vm-120-fleece-0", "vm-120-state-s":
        disk = a.alloc(120, name=name)
        c.qbd("volume", "delete", a.volume(disk), "--yes")
        a.alloc(120, name=name)
        for _ in range(2):
            a.call("free_image", disk)
            equal(trash(c).count(a.volume(disk)), 2)


def right_to_fence(c, a, b, stranger):
    disk = a.alloc(130)
    a.call("volume_snapshot", disk, "s")

    def is_refused(words, **how):
        a.call("activate_volume", disk, fails=words, **how)
        a.call("free_image", disk, fails=words, **how)

    b.leave_attached(disk)
    a.configure(130, disk)
    is_refused("no quorum", node={"quorum": 0})
    for name in disk, f"file={disk}", a.path(disk):
        b.configure(131, name)
        is_refused("guest 131 is on b")
    a.call("create_base", disk, fails="is on b")
    a.call("rename_volume", disk, 139, fails="is on b")
    for method in "volume_rollback_is_possible", "volume_snapshot_rollback":
        a.call(method, disk, "s", fails="is on b")
    a.deactivate(disk)
    equal(c.json("volume", "show", a.volume(disk))["attached_hosts"], ["b"])
    b.configure(131, disk + "0", more=f"#scsi1: {disk}\nunused0: {disk}\n[old]\nscsi0: {disk}")
    a.roll_back(disk, "s")
    stranger.host.attach_socket(a.volume(disk))
    is_refused("small is no node of this Proxmox cluster")
    stranger.host.qbd("detach", a.volume(disk))

    # The guest that uses a disk counts, and its owner does not.
    a.leave_attached(disk)
    a.configure(130)
    b.configure(131, disk, kind="lxc")
    equal(b.call("rename_volume", disk, 131), "tank:vm-131-disk-0")
    a.deactivate(disk)
    b.deactivate(disk)
    equal(a.host.json("attach", "--list") + b.host.json("attach", "--list"), [])


def disk_without_a_guest(c, a, b, stranger):
    """Kubernetes on Proxmox gives its disks an owner that does not exist, or that never runs."""
    disk = a.alloc(999999999, name=f"vm-999999999-pvc-{uuid.uuid4()}")
    volume = a.volume(disk)
    a.alloc(999999999, name=disk[5:] + "x", fails="more than 63 characters")
    for node in a, b:
        node.use_sockets()

    def is_refused(words):
        for method in "activate_volume", "free_image":
            a.call(method, disk, fails=words)
        equal(c.json("volume", "show", volume)["attached_hosts"], ["b"])

    copy = nbd.NBD()
    copy.connect_uri(b.host.attach_socket(volume))
    is_refused("is in use on b")
    a.configure(999999999)
    a.call("activate_volume", disk, fails="is in use on b")
    os.remove(f"{a.config_dir}/nodes/a/qemu-server/999999999.conf")
    copy.pwrite(b"k" * MIB, 0)
    copy.shutdown()
    b.configure(999999999, more="lock: migrate")
    is_refused("guest 999999999 is on b")
    os.remove(f"{a.config_dir}/nodes/b/qemu-server/999999999.conf")
    hidden = b.ssh.rename(b.ssh.with_name("hidden"))
    is_refused(f"run: qbd detach {volume} --host b --force")
    hidden.rename(b.ssh)
    a.call("free_image", disk, node={"unresolved": "b"}, fails="b has no known address. If it is")
    b.fault("detach", "exec sleep 1000")
    a.call("activate_volume", disk, limits={"release": 0.2}, fails="b does not answer")
    b.use_sockets()

    a.activate(disk)
    equal((a.read(disk, MIB), b.host.json("attach", "--list")), (b"k" * MIB, []))
    a.configure(999999999)
    b.call("free_image", disk)
    os.remove(f"{a.config_dir}/nodes/a/qemu-server/999999999.conf")
    equal((a.images(999999999).count(disk), a.host.json("attach", "--list")), (0, []))
    for node in a, b:
        node.fault()


def third_host_of_a_migration(c, a, b, stranger):
    """Guest 135 migrates from b to a. The disk is also attached to a third host."""
    disk, third = a.alloc(135), f"{a.config_dir}/nodes/{stranger.name}"
    b.configure(135, disk)
    b.leave_attached(disk)
    stranger.host.attach_socket(a.volume(disk), "--beside", "b")
    a.fault("attach", "exit 0")
    a.activate(disk, source="b", fails="small is no node")
    os.makedirs(f"{third}/qemu-server")
    for space in " ", "", "\t":  # Such a line is often written by hand.
        Path(third, "qemu-server/136.conf").write_text(f"scsi1:{space}{disk}\n")
        a.activate(disk, source="b", fails="guest 136 is on small")
    os.remove(f"{third}/qemu-server/136.conf")
    a.activate(disk, source="b")
    os.removedirs(f"{third}/qemu-server")
    a.fault()
    for node in b, stranger:
        node.host.qbd("detach", a.volume(disk))


def rollbacks(c, a, b, stranger):
    disk = a.alloc(140)
    volume = a.volume(disk)
    states = ("auto-1", b"1", 4 * MIB), ("template", b"2", 8 * MIB)
    for name, byte, size in states:
        a.call("volume_resize", disk, size, 0)
        write(c, volume, byte)
        a.call("volume_snapshot", disk, name)
    a.call("volume_snapshot", disk, "auto-1", fails="nothing was changed")
    a.call("volume_rollback_is_possible", disk, "none", fails="has no snapshot")
    for name, byte, size in states:
        a.leave_attached(disk)
        a.roll_back(disk, name)
        equal(a.size(disk), size)
        c.require_contents(volume, byte * MIB)
    for _ in range(2):
        a.call("volume_snapshot_delete", disk, "auto-1")
    equal([s["name"] for s in c.json("snapshot", "list", volume)], ["pve-template"])


def waiting_writes_of_a_container(c, a, b, stranger):
    """Only a guest that has stopped loses its waiting writes when its disk is deleted."""
    disk = a.alloc(145)
    a.configure(145, disk, kind="lxc")
    a.leave_attached(disk)
    listing = f'[{{"volume": "{a.volume(disk)}", "state": "waiting"}}]'
    Path(a.host.dir, "fault").write_text(
        f"""case "$*" in
        "attach --list"*) echo '{listing}'; exit;;
        "detach --force"*) echo it is forced >&2; exit 1;;
        detach*) echo it is in use >&2; exit 3;;
        esac"""
    )
    with socket.socket(socket.AF_UNIX) as monitor:
        monitor.bind("\0/var/lib/lxc/145/command")
        a.call("free_image", disk, limits={"closing": 0}, fails="it is in use")
    a.call("free_image", disk, fails="it is forced")
    a.fault()
    a.call("free_image", disk)


def template_without_snapshot(c, a, b, stranger):
    """A template arrives in this state from a mirror or a backup."""
    disk = a.alloc(155)
    write(c, a.volume(disk), b"m")
    template = "tank:" + a.call("create_base", disk)
    c.qbd("snapshot", "delete", a.volume(template), "--yes")
    clone = "tank:" + a.call("clone_image", template, 156)
    c.require_contents(a.volume(clone), b"m" * MIB)


def interrupted_template(c, a, b, stranger):
    disk, template = a.alloc(150), "tank:base-150-disk-0"
    a.fault("volume rename", "kill -9 $$")
    a.call("create_base", disk, fails="outcome is unknown")
    write(c, a.volume(disk), b"t")
    a.fault("volume rename", 'qbd "$@"; kill -ALRM $PPID; exec sleep 1000')
    a.call("create_base", disk, fails="aborted")
    equal("tank:" + a.call("create_base", disk), template)
    clone = "tank:" + b.call("clone_image", template, 151)
    equal(a.images(151), [f"{template}/vm-151-disk-0"])
    c.require_contents(a.volume(clone), b"t" * MIB)
    a.call("free_image", template, fails="clone")
    a.call("clone_image", clone, 152, fails="only a template")
    for name, can in (template, [1, None]), (clone, [None, 1]):
        equal([a.call("volume_has_feature", "tank", f, name[5:]) for f in ("clone", "rename")], can)

    a.fault("volume rename", 'qbd "$@"; kill -9 $$')
    clone = a.call("rename_volume", clone, 152)
    equal(a.images(152), [clone])
    a.fault()
    a.call("rename_volume", clone, None, a.alloc(153)[5:], fails="vm-153-disk-0")
    second = "tank:" + a.call("create_base", clone)
    equal(a.images(152), [second])
    for name in second, template:
        a.call("free_image", name)


def streams(c, a, b, stranger):
    path, data = Path(c.t.path("stream")), b"QFI\xfb" + os.urandom(MIB - 4) + bytes(MIB)
    stream = struct.pack("<Q", len(data)) + data
    path.write_bytes(stream)

    def receive(name, command="cat", may_rename=0, **how):
        arguments = f"{command} {path}", name, "raw+size", None, None, 0, may_rename
        return b.call("volume_import", "tank", *arguments, **how)

    receive("vm-160-disk-0", "head -c 5", fails="before its size")
    receive("vm-160-disk-0", f"head -c {MIB + 8}", fails="bytes instead of")
    equal(receive("base-9-disk-0/vm-160-disk-0"), "tank:vm-160-disk-0")
    receive("base-160-disk-0", fails="already exists")
    equal(receive("base-160-disk-0", may_rename=1), "tank:base-160-disk-1")
    for name in "vm-160-disk-0", "base-160-disk-1":
        a.call("volume_export", "tank", f"cat >{path}", name, "raw+size", None, None, 0)
        equal(path.read_bytes(), stream)
    formats = [a.call("volume_export_formats", "tank", name, None, None, n) for n in (0, 1)]
    equal(formats, ["raw+size", None])


def schedules(c, a, b, stranger):
    """Every way to a new disk gives it the storage's schedule."""
    a.call("add", "safe", {"qbd-schedule": "gold"})
    a.alloc(162, storage="safe", fails="no schedule template with the name gold")
    equal(a.images(storage="safe"), [])
    c.qbd("schedule", "set", "--template", "gold", "--every", "1d", "--keep", 1)
    a.alloc(162, name="vm-162-fleece-0", storage="safe")
    template = "safe:" + a.call("create_base", a.alloc(162, storage="safe"))
    clone = "safe:" + a.call("clone_image", template, 163)
    path = Path(c.t.path("stream"))
    path.write_bytes(struct.pack("<Q", MIB) + os.urandom(MIB))
    arguments = f"cat {path}", "vm-164-disk-0", "raw+size", None, None, 0, 0
    imported = a.call("volume_import", "safe", *arguments)
    wait_until(
        "the first runs", lambda: all(s["last_snapshot"] for s in c.json("schedule", "list"))
    )
    equal(
        [(s["volume"], s["template"], s["state"]) for s in c.json("schedule", "list")],
        [(a.volume(disk).split("@")[0], "gold", "ok") for disk in (template, clone, imported)],
    )
    c.qbd("schedule", "delete", "--template", "gold")


def hanging_commands(c, a, b, stranger):
    a.fault("status", "exec sleep 1000")
    a.call("status", "tank", limits={"status": 0.2}, fails="has not finished")
    pid = Path(c.t.path("pid"))
    a.fault("volume list", f"echo $$ >{pid}; sleep 0.2; kill -ALRM $PPID; exec sleep 1000")
    a.activate("tank:vm-1-disk-0", fails="aborted")
    wait_until("the command ends", lambda: not os.path.exists(f"/proc/{int(pid.read_text())}/cwd"))
    a.fault()


def start_before_the_disks(c, a, b, stranger):
    """The first reply is that of a manager to which no disk has reported the volume yet."""
    disk, fault = a.alloc(165), Path(a.host.dir, "fault")
    unreported = """echo '[{"size_bytes": 0, "health": "unavailable"}]'; exit"""
    a.fault("volume list", f"echo '[ $1 != attach ] || exit 0' >{fault}; {unreported}")
    a.activate(disk)
    a.fault("volume list", unreported)
    a.call("volume_size_info", disk, fails="no disk of qbd reports")
    a.fault()


def one_server_away(c, a, b, stranger):
    disk = a.alloc(170)
    b.leave_attached(disk)
    stop(c.b)
    c.wait_problem("one_copy_reachable")
    a.configure(170, disk)
    a.call("clone_image", "tank:" + a.call("create_base", disk), 171)
    a.call("free_image", a.alloc(171, name="vm-171-fleece-0"))
    require(a.call("status", "tank")[1] > 0, "the storage has no space")


def erasure_coding(c, a, b, stranger):
    """A third server joins while the second one is still away."""
    c.add_server("c")
    disk = a.alloc(180, storage="coded")
    write(c, a.volume(disk), b"e")
    clone = "coded:" + a.call("clone_image", "coded:" + a.call("create_base", disk), 181)
    equal(c.json("volume", "show", a.volume(clone))["erasure"], "2+1")
    c.require_contents(a.volume(clone), b"e" * MIB)


def scenario(t):
    need_perl()
    c = TwoServers(t, short_sockets=True)
    nodes = LocalNode(t, c.a), LocalNode(t, c.b), LocalNode(t, c.small, "other-pve")
    nodes[0].call("add", "tank", {})
    steps = (
        registration,
        prefixes,
        names_and_sizes,
        reused_names,
        right_to_fence,
        disk_without_a_guest,
        third_host_of_a_migration,
        rollbacks,
        waiting_writes_of_a_container,
        template_without_snapshot,
        interrupted_template,
        streams,
        schedules,
        hanging_commands,
        start_before_the_disks,
        one_server_away,
        erasure_coding,
    )
    run_steps(steps, c, *nodes)


main(scenario)
