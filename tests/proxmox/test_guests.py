#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The life of Proxmox guests and containers, with the nbd driver, qemu and swtpm.

Each step calls the plugin in the order of a Proxmox task, and omits the deactivations that Proxmox
omits.
"""
import nbd

from nodes import SLOT_BYTES, require_hosts, set_up
from pve import equal, run_steps
from qbdtest import MIB, main, require, wait_until

TPM_READ_CLOCK = "80010000000a00000181"


def new_guest(node, guest, **kw):
    disk = node.alloc(guest, **kw)
    node.configure(guest, disk)
    return disk, node.start(guest, disk)


def fill_cluster(c):
    """Returns a client that keeps the volume in use."""
    c.qbd("volume", "create", "filler", "1G", "--clients", "all,plain:0.0.0.0/0")
    client, end = c.connect("filler"), [0]

    def is_full():
        try:
            while True:
                client.pwrite(b"x" * MIB, end[0])
                end[0] += MIB
        except nbd.Error as e:
            equal(e.errno, "ENOSPC")
        return has_no_space(c)

    wait_until("the cluster is full", is_full, 300, 1)
    return client


def has_no_space(c):
    return any(p["code"] == "no_space" for p in c.json("status")["problems"])


def wait_until_writes_wait(node, disk):
    def waits():
        return {r["volume"]: r["state"] for r in node.attachments()}[node.volume(disk)] == "waiting"

    wait_until(f"the writes to {disk} wait", waits, 300, 1)


def full_cluster(c, a, b):
    doomed, qemu = new_guest(a, 170)
    patient, failing = a.alloc(171), a.alloc(172)
    a.sh(f"qbd attach {a.volume(failing)}")  # Without --guest, its writes do not wait.
    a.activate(patient)
    filler = fill_cluster(c)

    def copy_to(disk):
        """As in the move of a disk, the copy is never synced."""
        return f"yes $(printf %04095d 0) | dd bs=1M count=4 iflag=fullblock of={a.path(disk)}"

    a.sh(copy_to(failing))
    a.deactivate(failing, fails="cannot flush")
    a.deactivate(failing, fails="an earlier flush")

    qemu.send("human-monitor-command", command_line='qemu-io disk "write 0 4M"')
    wait_until_writes_wait(a, doomed)
    a.sh(f"kill -9 $(cat {a.run_dir}/qemu-server/170.pid)")
    a.deactivate(doomed, limits={"closing": 0}, fails="in use")
    a.call("free_image", doomed)
    qemu.monitor.read()
    a.call("free_image", failing)
    equal(a.images(), [patient])

    a.sh(f"({copy_to(patient)}; touch /run/copied) >/dev/null 2>&1 &")
    wait_until_writes_wait(a, patient)
    wait_until("the cluster is still full", lambda: has_no_space(c), 300, 1)
    filler.shutdown()
    c.qbd("volume", "delete", "filler", "--now", "--yes", "--force")
    a.vm.expect("test -e /run/copied")
    a.deactivate(patient)
    c.qbd("volume", "allow", a.volume(patient), "plain:0.0.0.0/0")
    reader = c.connect(a.volume(patient))
    require(reader.pread(4 * MIB, 0) == (b"0" * 4095 + b"\n") * 1024, "the copy is incomplete")
    reader.shutdown()
    a.call("free_image", patient)
    c.wait_healthy()


def snapshot_with_memory_and_growth(c, a, b):
    """The guest's number and the snapshot's name have the greatest length that Proxmox allows."""
    guest, name = 999999999, "s" * 40
    disk, qemu = new_guest(a, guest)
    qemu.write(0, 1)
    state = a.alloc(guest, name=f"vm-{guest}-state-{name}")
    path = a.activate(state)
    qemu.qmp("migrate", uri=f"exec:cat >{path}")
    qemu.wait("query-migrate", "completed")
    a.call("volume_snapshot", disk, name)
    a.sh(f"exec 3<{path}; sleep 6 >/dev/null 2>&1 &")  # Proxmox's qemu closes it only later.
    a.deactivate(state)
    qemu.qmp("cont")

    a.call("volume_resize", disk, 8 * MIB - 1024, 1)
    qemu.qmp("block_resize", device="disk", size=8 * MIB - 1024)
    qemu.write(100, 2)
    qemu.write(0, 2)
    a.call("volume_snapshot", disk, "newer")
    for call in ("free_image", disk), ("volume_snapshot_rollback", disk, name):
        a.call(*call, limits={"closing": 0}, fails="in use")
    a.activate(disk, name)  # A full clone of the snapshot leaves it active.
    qemu.quit()

    b.configure(guest, disk)
    b.roll_back(disk, name)
    qemu = b.start(guest, disk, f"-incoming 'exec:cat {b.activate(state)}'")
    qemu.wait("query-status", "running")
    qemu.verify({0: 1})
    equal(b.sh(f"blockdev --getsize64 {b.path(disk)}"), str(4 * MIB))
    qemu.stop()
    b.roll_back(disk, "newer")
    b.call("volume_snapshot_delete", disk, name)
    b.call("free_image", state)
    qemu = b.start(guest, disk)
    qemu.verify({0: 2, 100: 2})
    qemu.stop()


def rollback_of_a_linked_clone(c, a, b):
    disk, qemu = new_guest(a, 110)
    qemu.write(0, 1)
    qemu.quit()
    template = "tank:" + a.call("create_base", disk)
    a.configure(110, template)
    for node in a, b:
        equal(node.sh(f"xxd -l 1 -p {node.activate(template)}"), "01")
        require(not node.can_write(template), "the template can be written")
    clone = "tank:" + a.call("clone_image", template, 111)
    b.configure(111, clone)
    qemu = b.start(111, clone)
    qemu.write(1, 2)
    b.call("volume_snapshot", clone, "s")
    for slot in range(3):
        qemu.write(slot, 3)
    qemu.stop()
    b.roll_back(clone, "s")
    qemu = b.start(111, clone)
    qemu.verify({0: 1, 1: 2, 2: 0})
    qemu.stop()
    b.call("free_image", clone)
    a.call("free_image", template)

    # The second node still has a record of the old template.
    equal("tank:" + a.call("create_base", a.alloc(110)), template)
    equal(b.sh(f"xxd -l 1 -p {b.activate(template)}"), "00")


def move_between_storages(c, a, b):
    """The disk has the size of an EFI disk. A mirror job refuses a target of another size."""
    a.call("add", "other", {})
    disk, qemu = new_guest(a, 120, size_kib=528)
    qemu.write(0, 1)
    target = a.alloc(120, a.size(disk) // 1024, storage="other")
    a.sh("truncate -s 528K /tmp/local.raw")
    for step, path in enumerate(["/tmp/local.raw", a.activate(target)], 1):
        how = {"sync": "full", "mode": "existing", "format": "raw", "auto_dismiss": False}
        qemu.qmp("drive-mirror", device="disk", target=path, **how)
        qemu.wait("query-jobs", "ready")
        qemu.write(step, 2)
        qemu.qmp("job-complete", id="disk")
        qemu.wait("query-jobs", "concluded")
        qemu.qmp("job-dismiss", id="disk")
    a.deactivate(disk)
    a.call("free_image", disk)
    qemu.quit()

    a.call("volume_export", "other", "cat >/tmp/stream", "vm-120-disk-0", "raw+size")
    equal(b.call("volume_import", "tank", "cat /tmp/stream", "vm-120-disk-0", "raw+size"), disk)
    qemu = b.start(120, disk)
    qemu.verify({0: 1, 1: 2, 2: 2, 3: 0})
    qemu.stop()


def backup_with_fleecing(c, a, b):
    disk, qemu = new_guest(a, 130)
    qemu.write(0, 1)
    a.activate(disk)
    fleece = a.alloc(130, name="vm-130-fleece-0")
    qemu.add_node("fleece", a.activate(fleece))
    qemu.qmp("blockdev-backup", device="disk", target="fleece", sync="none", auto_dismiss=False)
    qemu.write(0, 2)
    qemu.qmp("job-cancel", id="disk")
    qemu.wait("query-jobs", "concluded")
    qemu.qmp("job-dismiss", id="disk")
    qemu.verify({0: 1}, "fleece")
    qemu.qmp("blockdev-del", node_name="fleece")
    a.call("free_image", fleece)
    qemu.verify({0: 2})
    qemu.stop()


def count_tpm_starts(node, path):
    """The TPM keeps the number of its starts in its state."""
    reply = node.sh(
        f"""swtpm socket --tpm2 --tpmstate backend-uri=file://{path} --daemon --pid file=/run/tpm \\
            --server type=unixio,path=/run/tpm.sock --flags not-need-init,startup-clear
        (echo {TPM_READ_CLOCK} | xxd -r -p; until [ -s /run/reply ]; do usleep 100000; done) |
            socat - UNIX-CONNECT:/run/tpm.sock >/run/reply
        xxd -p -c 64 /run/reply; rm /run/reply; kill $(cat /run/tpm)"""
    )
    return int(reply[-18:-10], 16)


def tpm_and_cloud_init(c, a, b):
    tpm, cloud_init = a.alloc(140), "tank:vm-140-cloudinit"
    a.activate(cloud_init, fails="has no volume")
    a.call("volume_size_info", cloud_init, fails="has no volume")
    a.alloc(140, name="vm-140-cloudinit")
    for count, node in enumerate([a, b, a], 1):
        node.configure(140, tpm, cloud_init)
        node.sh(f"echo -n {count} | dd of={node.activate(cloud_init)} bs=1 seek={count} conv=fsync")
        equal(count_tpm_starts(node, node.activate(tpm)), count)
        node.deactivate(tpm)
        if node is b:  # The first node has left it active, and now has a record of a fenced token.
            b.deactivate(cloud_init)
    equal(a.sh(f"xxd -l 4 -p {a.path(cloud_init)}"), "00313233")


def container_backup_after_a_killed_one(c, a, b):
    disk = a.alloc(150, 16384)
    a.configure(150, disk, kind="lxc")
    path = a.activate(disk)
    a.sh(f"mkfs.ext4 -q {path}; mkdir /ct /killed /complete; mount -t ext4 {path} /ct")
    equal(a.call("volume_snapshot_needs_fsfreeze", ""), 1)
    for backup in "killed", "complete":
        a.sh(f"echo {backup} >/ct/file; fsfreeze --freeze /ct")
        a.call("volume_snapshot", disk, "vzdump")
        a.sh("fsfreeze --unfreeze /ct; echo later >/ct/file")
        mount = f"mount -t ext4 -o ro,noload {a.activate(disk, 'vzdump')} /{backup}"
        equal(a.sh(f"{mount}; cat /{backup}/file"), backup)
    a.sh("umount /killed /complete")
    a.call("volume_snapshot_delete", disk, "vzdump")
    equal(c.json("snapshot", "list", a.volume(disk)), [])

    a.activate(disk)
    a.call("volume_resize", disk, 32 * MIB, 0)
    a.sh(f"resize2fs {path}; fallocate -l 18M /ct/large")
    a.deactivate(disk, limits={"closing": 0}, fails="in use")
    a.sh("umount /ct")
    a.deactivate(disk)
    b.configure(150, disk, kind="lxc")
    equal(b.sh(f"mount -t ext4 {b.activate(disk)} /ct; cat /ct/file; umount /ct"), "later")


def reused_guest_number(c, a, b):
    """The first node has left the old disk active. It must not see the new disk's partition."""
    disk, qemu = new_guest(a, 160)
    qemu.write(1, 1)
    qemu.quit()
    b.configure(160, disk)
    b.call("free_image", disk)
    equal(b.alloc(160), disk)
    table = "000000008e000000" + "0008000000080000" + "00" * 48 + "55aa"
    b.sh(f"echo {table} | xxd -r -p | dd of={b.activate(disk)} bs=1 seek=446 conv=fsync")
    a.configure(160, disk)
    qemu = a.start(160, disk)
    qemu.verify({1: 0})
    qemu.write(1, 2)
    require_hosts(c, disk, a)
    a.sh(f"test ! -e $(realpath {a.path(disk)})p1")
    require(all(row["guest"] for row in a.attachments()), "udev would look inside a disk")
    qemu.stop()
    c.qbd("volume", "undelete", a.volume(disk), "old")
    equal(a.sh(f"xxd -s {SLOT_BYTES} -l 1 -p $(qbd attach old)"), "01")


def disk_without_a_guest(c, a, b):
    """Proxmox does not deactivate a disk that it unplugs from a guest."""
    disk = a.alloc(9999)
    a.configure(180, disk)
    qemu = a.start(180, disk)
    qemu.write(0, 1)
    a.configure(180)
    b.activate(disk, fails="is in use on pve1")
    qemu.write(1, 2)
    qemu.quit()
    qemu = b.start(181, disk)
    qemu.verify({0: 1, 1: 2})
    require_hosts(c, disk, b)
    a.sh(f"test ! -b {a.path(disk)}")
    qemu.quit()
    a.call("free_image", disk)
    b.sh(f"test ! -b {b.path(disk)}")


def scenario(t):
    steps = (
        full_cluster,
        snapshot_with_memory_and_growth,
        rollback_of_a_linked_clone,
        move_between_storages,
        backup_with_fleecing,
        tpm_and_cloud_init,
        container_backup_after_a_killed_one,
        reused_guest_number,
        disk_without_a_guest,
    )
    programs = "swtpm", "mkfs.ext4", "resize2fs"
    run_steps(steps, *set_up(t, *programs, disk_options=["--capacity", "256M"]))


main(scenario)
