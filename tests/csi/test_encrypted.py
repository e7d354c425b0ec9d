#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Uses encrypted volumes in a guest, through qbd attach and through both services of qbd-csi.

At the end, neither their text nor their keys may be on a disk, in a backup, in a log or in a
support bundle. The guest keeps its copies in /run, so the search includes the guest's own disk. The
text of a plain volume must be found, which shows that the search works.
"""
import gzip
import json
import os
import subprocess
from pathlib import Path

from csitest import CallError, block, mount

from controller import start_controller
from qbdtest import BLOCK, MIB, main, require, say, wait_until
from test_node import HANGING_MKFS, SERVICE, Rig, Volume

KEY, WRONG, SECRET, PLAIN = (os.urandom(24).hex() for _ in range(4))
HEADER = 2 * MIB
ATTACH = "qbd attach --key-file /run/key"
VAULT = "/dev/mapper/qbd-vault"
UNFINISHED = b"qbd is writing a LUKS header\n".ljust(BLOCK, b"\0")


def write_files(rig):
    rig.sh(f"printf {KEY} >/run/key; printf {WRONG} >/run/wrong; printf short >/run/short")
    for name, text in ("secret", SECRET), ("plain", PLAIN):
        rig.sh(f"printf '{text}%16d' $(seq 1024) >/run/{name}")  # These are 64 KiB.


def require_clean(rig):
    rig.require_clean()
    rig.sh("! ls -d /sys/block/dm-*")


def require_refused(rig, v, options, words):
    before = v.read(0, HEADER)
    r = rig.sh(f"qbd attach {v.name} --key-file {options}", check=False)
    require(r.returncode == 3 and words in r.stdout, r)
    require(v.read(0, HEADER) == before, f"{v.name} was written")
    require(not rig.storage.json("volume", "show", v.name).get("attached_to"), "it is exclusive")
    require_clean(rig)


# ---- qbd attach ----


def formatting(rig, vault):
    rig.require_failure("qbd attach vault --key-file /run/missing", "cannot read /run/missing")
    require_refused(rig, vault, "/run/key", "has no LUKS header")
    require_refused(rig, vault, "/run/short --format", "fewer than 32 bytes")
    used = Volume(rig, "used", None, "1G").write(900 * MIB, os.urandom(BLOCK))
    require_refused(rig, used, "/run/key --format", "holds data")
    require_refused(rig, used.write(0, UNFINISHED), "/run/key --format", "holds data")

    say("the formatting is interrupted before its last write, and begins again with another key")
    rig.sh("qbd attach vault --key-file /run/wrong --format && qbd detach vault")
    require_refused(rig, vault.write(0, UNFINISHED), "/run/wrong", "has no LUKS header")
    require(rig.sh(f"{ATTACH} vault --format").stdout.strip() == VAULT, "the path")


def reboot(rig, vault):
    rig.sh(f"mkfs.ext4 -q {VAULT} && mount {VAULT} /mnt && cp /run/secret /mnt && sync")
    rig.require_failure("qbd detach vault", "is in use")
    rig.require_failure("qbd attach vault --key-file /run/wrong", "does not open")
    rig.vm.boot()
    write_files(rig)
    rig.require_failure("qbd attach vault", "add --key-file")
    require_refused(rig, vault, "/run/wrong --format", "does not open")
    require_refused(rig, vault, "/run/wrong --foreground", "does not open")
    rig.vm.spawn("attach", f"{ATTACH} vault --format --foreground")
    rig.expect(f"grep -qx {VAULT} /var/log/attach.log")
    rig.sh(f"mount {VAULT} /mnt && cmp /run/secret /mnt/secret")
    (row,) = json.loads(rig.sh("qbd attach --list --json").stdout)
    require(row["path"] == VAULT and row["encrypted"], row)


def growth(rig, vault):
    rig.storage.qbd("volume", "resize", "vault", "128M")
    rig.expect(f"test $(blockdev --getsize64 {VAULT}) = {128 * MIB - HEADER}")
    rig.sh(f"resize2fs {VAULT} && cp /run/secret /mnt/later && sync")
    report = rig.sh("qbd doctor --timeout 100s /mnt", check=False).stdout
    require("/mnt is encrypted" in report and "/var/lib/qbd is not on LUKS" in report, report)
    rig.sh("umount /mnt")
    rig.storage.qbd("snapshot", "create", "vault@s")
    rig.sh(f"mount -o ro $({ATTACH} vault@s) /mnt && cmp /run/secret /mnt/later")
    rig.sh(f"test $(blockdev --getro {VAULT}@s) = 1 && qbd detach --force vault@s && umount /mnt")
    rig.expect("test ! -e /sys/block/nbd1/pid")


# ---- qbd-csi ----


class Claim(Volume):
    """An encrypted volume that the Controller service has made."""

    def __init__(self, rig, name, capability, mib=32, encrypted="true", **more):
        self.rig, self.capability = rig, capability
        made = rig.controller.CreateVolume(
            name=name,
            capacity_range={"required_bytes": mib * MIB},
            volume_capabilities=[capability],
            parameters={"replicas": "1", "encrypted": encrypted},
            **more,
        ).volume
        require(made.capacity_bytes == mib * MIB, made)
        self.id, self.attributes = made.volume_id, dict(made.volume_context)
        self.name = rig.api.expect(200, "GET", f"/v1/volumes/{self.id}")["name"]
        self.staging, self.target = f"/k/{name}/staging", f"/k/{name}/pod"
        self.grant()

    def staging_fields(self):
        more = {"volume_context": self.attributes, "secrets": {"key": KEY}}
        return super().staging_fields() | more

    def grow(self, mib):
        size = {"required_bytes": mib * MIB}
        reply = self.rig.controller.ControllerExpandVolume(volume_id=self.id, capacity_range=size)
        require(reply.capacity_bytes == self.expand(mib).capacity_bytes == mib * MIB, reply)


def require_no_claim(rig, words, *args, **kw):
    try:
        Claim(rig, "refused", *args, **kw)
        require(False, f"expected '{words}'")
    except CallError as e:
        require(e.code == "INVALID_ARGUMENT" and words in e.message, e)


def file_system_claim(rig):
    v = Claim(rig, "ext4", mount("ext4"))
    v.stage("INVALID_ARGUMENT", secrets={})
    v.stage("INVALID_ARGUMENT", volume_context={})
    failing = HANGING_MKFS.replace("sleep 100000", "exit 1")
    rig.sh(f"cat >/opt/mkfs.ext4 <<'END'\n{failing}END\nchmod +x /opt/mkfs.ext4")
    require("mkfs.ext4 exited" in v.stage("INTERNAL"), "the reason")
    require("does not open" in v.stage("FAILED_PRECONDITION", secrets={"key": WRONG}), "the reason")
    message = v.stage("FAILED_PRECONDITION", secrets={}, volume_context={})
    require("is encrypted" in message, message)
    require_clean(rig)
    v.up().up()
    rig.sh(f"cp /run/secret {v.target} && sync")
    snapshot = rig.controller.CreateSnapshot(name="s", source_volume_id=v.id).snapshot
    require(snapshot.size_bytes == 32 * MIB, snapshot)
    rig.kill_driver()
    rig.start_driver()
    v.grow(96)
    require(v.total_mib() > 80, v.stats())

    source = {"volume_content_source": {"snapshot": {"snapshot_id": snapshot.snapshot_id}}}
    require_no_claim(rig, "is encrypted", mount(), encrypted="false", **source)
    restored = Claim(rig, "restored", mount(), **source).up()
    rig.sh(f"cmp /run/secret {restored.target}/secret")
    restored.down()

    say("a fenced node opens the volume again for the next pod")
    v.fence()
    v.await_condition(True, "lost the volume")
    v.unpublish()
    v.grant().publish()
    rig.sh(f"cmp /run/secret {v.target}/secret")
    v.down()
    Claim(rig, "xfs", mount("xfs"), 300).up().down()


def block_claim(rig):
    require_no_claim(rig, "true or false", block(), encrypted="yes")
    require_no_claim(rig, "cannot be shared", block("MULTI_NODE_MULTI_WRITER"))
    v = Claim(rig, "raw", block()).up()
    v.unstage("FAILED_PRECONDITION")
    v.grow(300)
    put = f"dd if=/run/secret of={v.target} bs=64k seek={300 * 16 - 1} oflag=direct conv=notrunc"
    rig.sh(put)
    v.unpublish()
    v.publish(readonly=True)
    rig.require_failure(put, "not permitted")
    rig.sh(f"dd if={v.target} bs=64k skip={300 * 16 - 1} | cmp - /run/secret")
    v.grow(301)
    v.unpublish()
    v.publish()
    rig.sh(put)
    # The old pod's device must not lead to the next volume.
    rig.sh(f"qbd detach --force csi-{v.id} && test -e /sys/block/dm-0")
    v.down()
    message = v.stage("FAILED_PRECONDITION", volume_capability=mount())
    require(f"holds data in the block at byte {300 * MIB - 65536}" in message, message)


# ---- the search ----


def contents(path):
    """Yields overlapping pieces of a file without its holes, and then its decompressed form."""
    with open(path, "rb") as f:
        magic, at = f.read(4), 0
        while True:
            try:
                at = os.lseek(f.fileno(), at, os.SEEK_DATA)
            except OSError:
                break
            yield os.pread(f.fileno(), MIB + BLOCK, at)
            at += MIB
    if magic == b"\x28\xb5\x2f\xfd":
        yield subprocess.check_output(["zstd", "-dc", path])
    if path.suffix == ".gz":
        yield gzip.decompress(path.read_bytes())


def search(top, *texts):
    """Returns the files that contain one of the texts."""
    files = [p for p in [Path(top), *Path(top).rglob("*")] if p.is_file()]
    return [p for p in files if any(text in piece for piece in contents(p) for text in texts)]


def require_no_trace(t, rig, volume_key):
    os.mkdir(t.path("backups"))
    for volume in rig.storage.json("volume", "list"):
        rig.storage.qbd("backup", "create", volume["name"], t.path("backups"))
    rig.storage.qbd("support-bundle", t.path("bundle.tar.gz"))
    rig.sh("dmesg >/var/log/kernel.log; sync")
    rig.vm.end()
    rig.storage.kill()
    wait_until("the daemons have ended", lambda: not any(rig.storage.pids()))
    for place, text in [
        (rig.storage.disk(), PLAIN),
        (t.path("backups"), PLAIN),
        (t.path("bundle.tar.gz"), "vault"),
        (rig.vm.disk, "volume vault is attached as"),
    ]:
        require(search(place, text.encode()), f"the search does not find {text} in {place}")
    texts = (text.encode() for text in (SECRET, KEY, WRONG, volume_key))
    found = search(t.dir, bytes.fromhex(volume_key), *texts)
    require(not found, f"these files contain the text or a key: {found}")


def scenario(t):
    programs = ["cryptsetup", "dmsetup", "resize2fs"]
    rig = Rig(t, programs, ["ecb", "xts", "aesni_intel", "algif_skcipher", "dm_crypt"])
    vault = Volume(rig, "vault", None, "32M")
    Volume(rig, "plain", None)
    rig.controller = start_controller(t, rig.storage)
    rig.vm.boot()
    write_files(rig)
    for step in formatting, reboot, growth:
        say(step.__name__)
        step(rig, vault)
    volume_key = rig.sh("dmsetup table --showkeys qbd-vault").stdout.split()[4][:64]
    rig.sh("qbd support-bundle /run/bundle.tar.gz && zcat /run/bundle.tar.gz >/var/bundle.tar")
    rig.sh("dmsetup remove qbd-vault && qbd attach --list | grep locked")
    rig.sh(f"qbd detach $({ATTACH} vault)")
    rig.vm.finish("attach")
    # This also resets the device that the snapshot has made read-only.
    rig.sh("dd if=/run/plain of=$(qbd attach plain /dev/nbd1) conv=fsync && qbd detach plain")
    rig.sh(f"kill -9 $({SERVICE}); :")  # The driver must use the service of its container.
    rig.install_driver()
    for step in file_system_claim, block_claim:
        say(step.__name__.replace("_", " "))
        step(rig)
        require_clean(rig)
    require_no_trace(t, rig, volume_key)


main(scenario)
