#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""From three empty drives to a mounted volume, by the guide, on a virtual machine with systemd.

The drives then change their names, are missing at boot, appear late, and are copied and removed.
No test may give qbd a block device outside a virtual machine.
"""
import shlex

import deb
from guide import guide, session_commands
from machine import Machine, drive
from qbdtest import main, require

ADDRESS = "192.0.2.11"  # It is in deploy.md.
SPARE, FIRST, SECOND, THIRD = map(drive, range(4))
SMALL = "--wal-size 64M --extent-size 64M"
DISKS = ["host-1-disk1", "host-1-disk2", "host-1-disk3"]
OTHER_LINES = "# A comment\nnone   /mnt   tmpfs   noauto   0 0"


class LoneMachine(Machine):
    """Its clock counts instructions, so a busy host does not make the daemons miss timeouts."""

    script_limit_s = 1800

    def _accel(self):
        options = super()._accel()
        return options if "kvm" in options else ["-icount", "shift=1", *options[2:]]

    def require_running(self):
        """The job that mounts a volume may outlast the boot."""
        self.sh("until systemctl -q is-active multi-user.target; do sleep 2; done")


def refused(m, command, text):
    require(text in m.sh(command, status=1), f"the refusal lacks '{text}'")


def require_warning(m, command, text):
    output = m.sh(command)
    require("stays down" in output and text in output, f"the warning lacks '{text}'")


def require_empty(m, path):
    m.sh(f"cmp -n 1M {path} /dev/zero")


def wait_status(m, text):
    status = "(qbd status || true) >/run/status"
    loop = f"until {status}; grep -qE {shlex.quote(text)} /run/status; do sleep 5; done"
    m.sh(f"trap 'cat /run/status' EXIT; timeout 200 sh -c {shlex.quote(loop)}")


def wait_healthy(m):
    wait_status(m, "^health: +ok")


def wait_problem(m, code, disk, text):
    wait_status(m, f"{disk}: .*{text}")
    m.sh(f"(qbd status --json || true) | grep -c {code}")


def unplug(m, path):
    m.sh(f"echo 1 >/sys/block/$(basename $(realpath {path}))/device/delete; udevadm settle")


def plug_all(m):
    m.sh("echo '- - -' | tee /sys/class/scsi_host/*/scan; sleep 1; udevadm settle")
    m.sh(f"udevadm wait {SPARE} {FIRST} {SECOND} {THIRD}")


def unsuitable_drives_are_refused(m):
    init = f"qbd cluster init --address {ADDRESS} {FIRST}"
    wipe, linear = f"blkdiscard -f {SPARE}", f"dmsetup create top --table '0 8192 linear {SPARE} 0'"
    table = rf"printf '\x55\xaa' | dd of={SPARE} bs=1 seek=510"
    reader = f"systemd-run -u reader -p Type=exec -p StandardInput=file:{SPARE} sleep 1h"
    for prepare, path, text, undo in [
        ("", "/dev/sdx", "has no drive /dev/sdx", ""),
        ("", "sda", "write a drive's whole path", ""),
        ("", "/dev/vda", "mounted at /;", ""),
        ("", f"$(realpath {FIRST})", "are the same drive", ""),
        (f"mkswap -L old {SPARE}", SPARE, "of the type swap with the label old", ""),
        (f"swapon {SPARE}", SPARE, "in use as swap", f"swapoff {SPARE}; {wipe}"),
        (table, SPARE, "partition table of the type", wipe),
        (linear, SPARE, "in use by /dev/mapper/top", ""),
        ("", "/dev/mapper/top", "has only 4", "dmsetup remove --retry top"),
        (f"blockdev --setro {SPARE}", SPARE, "read-only", f"blockdev --setrw {SPARE}"),
        (reader, SPARE, "in use by sleep", "systemctl stop reader"),
    ]:
        m.sh(f"{prepare}\nudevadm settle")
        refused(m, f"{init} {path} --yes", text)
        m.sh(f"{undo}\nudevadm settle")
    refused(m, init, "add --yes")
    refused(m, f"script -qec '{init}' /dev/null <<<n", "not confirmed")
    refused(m, f"qbd cluster init --address 192.0.2.99 {FIRST} --yes", "192.0.2.99")
    require("can become a disk" in m.sh(f"qbd doctor --timeout 5m {FIRST}"), "doctor is silent")
    require_empty(m, FIRST)
    m.sh("test ! -e /var/lib/qbd/host.json -a ! -e /srv/qbd-drives")


def create_cluster(m):
    init = session_commands("deploy", "Set up the cluster")[0]
    m.sh(f"printf '{OTHER_LINES}' >/etc/fstab")
    output = m.confirm(init.replace("/dev/sdb", f"{FIRST} {SECOND} {SMALL}"))
    require("qbd cluster join" in output, "the command for the next host is missing")


def change_during_the_question_is_noticed(m):
    script = f"""{{
        until grep -qs Continue /run/screen; do sleep 1; done
        mkswap {THIRD} >&2 || echo data | dd of={THIRD} conv=fsync
        udevadm settle; echo y
    }} | script -qfec 'qbd disk add {THIRD}' /run/screen"""
    refused(m, script, "has changed since")
    refused(m, f"qbd disk add {THIRD}", "data of an unknown kind")


def killed_command_continues(m):
    wrapper, add = "/usr/local/sbin/mkfs.ext4", f"qbd disk add {THIRD} {SMALL}"
    m.sh(f"""printf '#!/bin/sh\n/sbin/mkfs.ext4 "$@"; kill -9 $PPID' >{wrapper}""")
    m.sh(f"chmod +x {wrapper}; {add} --yes || exit $?", status=137)
    m.sh(f"rm {wrapper}; udevadm settle")
    for _ in range(2):
        require("host-1-disk3 is in the cluster" in m.sh(add), "the disk has another name")
    require(m.sh("grep -c x-qbd /etc/fstab") == "3", "a drive has no line, or two")
    require(m.sh("grep -v x-qbd /etc/fstab") == OTHER_LINES, "another line has changed")


def use_volume(m):
    create = session_commands("deploy", "Set up the cluster")[2].strip()
    refused(m, create, "--replicas")
    m.sh(f"{create} --replicas 1")
    (mount,) = guide("attach", "Attach and mount a new volume")
    m.sh(mount.replace("mkfs.ext4", "mkfs.ext4 -E assume_storage_prezeroed=1"))
    m.sh("".join(guide("attach", "Mount it at boot")))
    refused(m, "qbd disk add /dev/qbd/db --yes", "network block device")


def check_data(m):
    m.sh("timeout 400 sh -c 'until mountpoint -q /srv/db; do sleep 3; done'; sha256sum -c sums")


def reboot_with_other_names(m):
    """The last file reaches the volume only if the shutdown keeps the drives long enough."""
    m.sh("head -c 1M /dev/urandom >/srv/db/unsynced; sha256sum /srv/db/unsynced >sums")
    m.shut_down()
    m.connect_drives([3, 2, 1, 0])
    m.boot()
    check_data(m)
    wait_healthy(m)
    require("recover" not in m.sh("journalctl -q -t kernel -t systemd-fsck"), "an unclean unmount")


def drive_is_pulled_and_returns(m):
    unplug(m, THIRD)
    wait_problem(m, "disk_down", DISKS[2], "is missing")
    require_warning(m, "qbd cluster start", "cannot start host-1-disk3: its drive")
    plug_all(m)
    wait_healthy(m)


def busy_drive_is_pulled_and_returns(m):
    """systemd cannot unmount a directory that is in use, so the dead mount stays."""
    directory = m.sh(f"findmnt -no TARGET -S {THIRD}")
    m.sh(f"systemd-run -u holder -p Type=exec sh -c 'cd {directory}; exec sleep 1h'")
    unplug(m, THIRD)
    wait_problem(m, "disk_down", DISKS[2], "has vanished")
    plug_all(m)
    wait_healthy(m)
    m.sh(f"findmnt -S {THIRD}; systemctl stop holder")


def drive_keeps_its_mount_with_new_names(m):
    """The rules are first cut to those of version 0.3, which have only one name."""
    m.sh("sed -i '/^# These rules recognize/,$d' /etc/udev/rules.d/90-qbd-*")
    m.sh("/var/lib/dpkg/info/qbd.postinst configure 0.3.0")
    require(m.sh("grep -l ID_SERIAL /etc/udev/rules.d/90-qbd-* | wc -l") == "3", "an old rule")

    # For udev, it makes no difference whether the name changes in the rule or at the device.
    m.sh("sed -i '/SYMLINK==/s/QEMU_HARDDISK/FORMER_MODEL/' /etc/udev/rules.d/90-qbd-*")
    m.reboot()
    check_data(m)
    wait_healthy(m)
    m.sh("sed -i s/FORMER_MODEL/QEMU_HARDDISK/ /etc/udev/rules.d/90-qbd-*")


def copy_start(m, original, copy):
    """The first MiB has the superblock."""
    m.sh(f"dd if={original} of={copy} bs=1M count=1 conv=fsync; udevadm trigger --settle {copy}")


def erase_spare(m):
    m.sh(f"wipefs --all {SPARE}; blkdiscard {SPARE}; udevadm settle")


def boot_beside_a_copy(m):
    """The copy appears first, and the original only after the boot."""
    copy_start(m, SECOND, SPARE)
    refused(m, f"qbd disk adopt {SPARE}", "have the same file system")
    m.append += ("scsi_mod.scan=manual",)
    m.reboot()
    require(not m.sh("find /srv/qbd-drives -mindepth 2 -o ! -user root"), "a mount point is used")
    m.sh("for id in 0 2 3; do echo 0 $id 0 | tee /sys/class/scsi_host/*/scan || true; done")
    wait_problem(m, "disk_down", DISKS[1], "may be an old copy")
    require_warning(m, "qbd cluster start", "run qbd disk adopt /dev/sd")
    refused(m, f"qbd disk add {SPARE}", "may be an old copy")
    m.sh(f"test ! -e {SECOND}; test -z $(lsblk -no MOUNTPOINT {SPARE})")
    plug_all(m)
    check_data(m)
    wait_healthy(m)
    m.sh(f"findmnt -S {SECOND}")


# Advice: drive_cloned
def copy_with_the_same_name_is_reported(m):
    rule = f'ENV{{ID_SERIAL}}=="*drive0", SYMLINK+="{SECOND[len("/dev/"):]}"'
    trigger = f"udevadm control --reload; udevadm trigger --settle {SPARE}"
    m.sh(f"echo '{rule}' >/etc/udev/rules.d/80-twin.rules; {trigger}")
    wait_problem(m, "drive_cloned", DISKS[1], "is mounted")
    m.sh("rm /etc/udev/rules.d/80-twin.rules; udevadm control --reload")
    erase_spare(m)
    wait_healthy(m)


def drive_with_a_new_serial_number_is_adopted(m):
    m.sh("sed -i s/drive3/former/ /etc/udev/rules.d/90-qbd-*; udevadm control --reload")
    unplug(m, THIRD)
    plug_all(m)
    wait_problem(m, "disk_down", DISKS[2], "may be an old copy")
    require("host-1-disk3 is in the cluster" in m.sh(f"qbd disk adopt {THIRD}"), "no adoption")
    wait_healthy(m)


def copy_of_an_encrypted_drive_gets_no_link(m):
    """The copy is opened under the same name, so it has the same UUID as a device too."""
    key, links = "--key-file /etc/hostname", "udevadm settle; ls /dev/disk/by-qbd | wc -l"
    fast = "--pbkdf pbkdf2 --pbkdf-force-iterations 1000"
    m.sh(f"cryptsetup -q luksFormat {fast} {key} {SPARE}; cryptsetup open {key} {SPARE} secret")
    m.sh(f"qbd disk add /dev/mapper/secret {SMALL} --yes")
    m.sh("systemctl stop qbd-replica@host-1-disk4; umount /dev/mapper/secret; udevadm settle")
    m.sh(f"cryptsetup close secret; dmsetup create copy --table '0 33554432 linear {SPARE} 0'")
    m.sh(f"cryptsetup open {key} /dev/mapper/copy secret")
    require(m.sh(links) == "3", "the copy has the link")
    m.sh("cryptsetup close secret; dmsetup remove --retry copy")
    m.sh(f"cryptsetup open {key} {SPARE} secret")
    require(m.sh(links) == "4", "the original has no link")
    wait_healthy(m)
    m.sh("".join(guide("maintenance", "Remove a drive")).replace("DISK", "host-1-disk4"))
    m.sh("udevadm settle; cryptsetup close secret")
    erase_spare(m)


def removed_drive_is_released_and_adopted(m):
    m.sh("".join(guide("maintenance", "Remove a drive")).replace("DISK", DISKS[2]))
    require(m.sh("grep -c x-qbd /etc/fstab") == "2", "the line of the drive has stayed")
    require(m.sh("ls /etc/udev/rules.d | grep -c qbd-drive") == "2", "its rule has stayed")
    m.sh(f"findmnt -S {THIRD}", status=1)
    refused(m, f"qbd disk add {THIRD} --yes", f"run qbd disk adopt {THIRD}")
    require("host-1-disk3 is in the cluster" in m.sh(f"qbd disk adopt {THIRD}"), "no adoption")


def join_without_systemd(m):
    """In this mount namespace, neither systemd nor udev seems to run."""

    def qbd(words):
        return f"unshare --mount sh -c 'mount -t tmpfs run /run; qbd {words} --root /srv/b'"

    token = m.sh("qbd cluster token 2>/dev/null")
    join = f"cluster join {token} {SPARE} {SMALL} --no-systemd --yes --name"
    refused(m, qbd(f"{join} host-1"), "needs a token of its own")
    require_empty(m, SPARE)
    require("no stable name" in m.sh(qbd(f"{join} b")), "the join does not warn")
    m.sh(qbd("cluster stop"))
    loop = m.sh(f"head -c 2M {SPARE} >/root/copy; losetup --find --show /root/copy")
    require_warning(m, qbd("cluster start"), "have the same file system")
    m.sh(f"losetup --detach {loop}")
    m.sh(qbd("cluster start"))


def scenario(t):
    m = LoneMachine(t, deb.build(), "host-1", ADDRESS, [])
    m.connect_drives([0, 1, 2, 3])
    m.boot()
    m.sh("".join(guide("install", "Install the package")))
    unsuitable_drives_are_refused(m)
    create_cluster(m)
    change_during_the_question_is_noticed(m)
    killed_command_continues(m)
    use_volume(m)
    reboot_with_other_names(m)
    drive_keeps_its_mount_with_new_names(m)
    boot_beside_a_copy(m)
    copy_with_the_same_name_is_reported(m)
    drive_is_pulled_and_returns(m)
    busy_drive_is_pulled_and_returns(m)
    drive_with_a_new_serial_number_is_adopted(m)
    copy_of_an_encrypted_drive_gets_no_link(m)
    removed_drive_is_released_and_adopted(m)
    join_without_systemd(m)


main(scenario)
