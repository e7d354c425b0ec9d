#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Drives the Node service in a virtual machine with the kernel's nbd driver.

The driver runs as process 1 of its own pid and mount namespaces, as it does in a pod. The test's
commands run outside of them, and so see what kubelet and the pods would see. The test takes the
controller's part through the manager's API.
"""
import concurrent.futures
import functools
import glob
import mmap
import os

from csitest import CallError, Client, block, enum_name, mount

import nbd
from hosts import Api, Host
from node_vm import DRIVER_PROGRAMS, KILL_SERVICE, SERVICE, NodeVm, write
from qbdtest import BLOCK, MIB, main, require, say, wait_until

SOCKET = "/csi/csi.sock"
START_DRIVER = f"""
/usr/bin/unshare -m -p -f --mount-proc --propagation unchanged /bin/sh -c '
    mount --bind /run/qbd /mnt; mount -t tmpfs run /run; mkdir /run/qbd; mount --move /mnt /run/qbd
    PATH=/opt:$PATH exec qbd-csi node --endpoint unix://{SOCKET}' >>/var/log/driver.log 2>&1 &
until netstat -lx | grep -q {SOCKET}; do usleep 500000; done
"""
# mkfs.xfs fills a log of 64 MiB with zeroes, which an emulated processor encrypts very slowly.
SMALL_LOG_MKFS = """#!/bin/sh
exec /usr/sbin/mkfs.xfs --unsupported -l size=8m "$@"
"""
# It stops the driver's next mkfs.ext4 just before the superblock would be written.
HANGING_MKFS = """#!/bin/sh
rm $0
/usr/sbin/mkfs.ext4 "$@" || exit
for device; do :; done
dd if=/dev/zero of=$device bs=4k count=1 conv=fsync
touch /tmp/formatting
sleep 100000
"""
# It creates /tmp/ended only if no write has failed.
WRITER = """
(
    until [ -e /tmp/stop ]; do
        dd if=/tmp/data of={}/load bs=64k count=1 conv=fsync || exit
        : >/tmp/wrote
        sleep 1
    done
    : >/tmp/ended
) >/dev/null 2>&1 &
"""


class Rig:
    def __init__(self, t, programs=(), modules=(), storage=None):
        self.storage = storage or Host(t, "storage")
        if not storage:
            self.storage.init("--capacity", "1T")
        self.api = Api(self.storage, self.storage)
        programs = ["unshare", *DRIVER_PROGRAMS, *programs]
        self.vm = NodeVm(t, self.storage, programs, modules=["xfs", *modules])
        write(self.vm.root, "opt/mkfs.xfs", SMALL_LOG_MKFS, 0o755)
        self.sh, self.holds, self.expect = self.vm.sh, self.vm.holds, self.vm.expect
        self.require_failure = self.vm.require_failure
        self.pool = concurrent.futures.ThreadPoolExecutor(16)

    def install_driver(self):
        self.sh("mkdir -p /k /csi; mount --bind /k /k; mount --make-shared /k; ln -s k /link")
        self.sh(START_DRIVER)
        self.csi = Client(self.vm.forward(SOCKET))

    def kill_driver(self):
        """The end of process 1 also kills the container's device service."""
        self.sh("kill -9 $(pidof qbd-csi)")
        self.expect(f'test -z "$(pidof qbd-csi; {SERVICE})"')

    def start_driver(self):
        self.sh(START_DRIVER)
        self.csi.reconnect()
        self.csi.NodeGetInfo(timeout=600)  # The socket exists before the service has started.

    def require_clean(self):
        left = self.sh("ls /sys/block/*/pid /var/lib/qbd/attach/* /dev/qbd/* 2>/dev/null; :").stdout
        left += self.sh("grep nbd /proc/self/mountinfo; grep -H 1 /sys/block/nbd*/ro; :").stdout
        require(not left, f"the driver has left behind: {left}")


class Volume:
    def __init__(self, rig, name, capability, size="64M", source=None, handle=None):
        """Creates the volume, unless `handle` is the id of an existing one."""
        self.rig, self.name, self.capability = rig, name, capability
        command = ["clone", source, name] if source else ["create", name, size, "--replicas", 1]
        self.id = handle or str(rig.storage.json("volume", *command)["id"])
        self.staging, self.target = f"/k/{name}/staging", f"/k/{name}/pod"
        self.context = {}

    def grant(self, shared=False):
        body = {"host": self.rig.vm.name, "shared": shared, "force": True}
        token = self.rig.api.expect(200, "POST", f"/v1/volumes/{self.id}/attachment", body)["token"]
        self.context = {"token": token} | ({"shared": "true"} if shared else {})
        self.rig.sh(f"mkdir -p {self.staging}")
        return self

    def fence(self):
        self.rig.storage.qbd("detach", "--force", self.name)

    def call(self, method, fields, refused=None, **changes):
        """Returns the reply, or the message of the code `refused`, which is then required.

        Like kubelet, it repeats a call when one of the driver's time limits has run out.
        """
        fields = {"timeout": 600, "volume_id": self.id, **fields, **changes}
        for tries_left in reversed(range(5)):
            try:
                reply = self.rig.csi.call(method, **fields)
                require(not refused, f"{method} should have failed with {refused}: {fields}")
                return reply
            except CallError as e:
                if e.code == refused:
                    return e.message
                if not (tries_left and e.code == "UNAVAILABLE" and e.message.startswith("volume")):
                    raise

    def staging_fields(self):
        return {
            "staging_target_path": self.staging,
            "volume_capability": self.capability,
            "publish_context": self.context,
        }

    def stage(self, *args, **kw):
        return self.call("NodeStageVolume", self.staging_fields(), *args, **kw)

    def unstage(self, *args, **kw):
        return self.call("NodeUnstageVolume", {"staging_target_path": self.staging}, *args, **kw)

    def publish(self, *args, **kw):
        fields = self.staging_fields() | {"target_path": self.target}
        return self.call("NodePublishVolume", fields, *args, **kw)

    def unpublish(self, *args, **kw):
        return self.call("NodeUnpublishVolume", {"target_path": self.target}, *args, **kw)

    def stats(self, *args, **kw):
        return self.call("NodeGetVolumeStats", {"volume_path": self.target}, *args, **kw)

    def expand(self, mib, *args, **kw):
        fields = {"volume_path": self.target, "capacity_range": {"required_bytes": mib * MIB}}
        return self.call("NodeExpandVolume", fields, *args, **kw)

    def up(self):
        self.stage()
        self.publish()
        return self

    def down(self):
        self.unpublish()
        self.unstage()

    def total_mib(self):
        return self.stats().usage[0].total // MIB

    def await_condition(self, abnormal, words):
        def has_it():
            condition = self.stats().volume_condition
            return condition.abnormal == abnormal and words in condition.message

        wait_until(f"the condition of {self.name} is '{words}'", has_it, 120, 1)

    def connect(self, options=""):
        client = nbd.NBD()
        client.connect_uri(self.rig.storage.uri(self.name + options))
        return client

    def write(self, offset, data):
        client = self.connect()
        client.pwrite(data, offset)
        client.shutdown()
        return self

    def read(self, offset, size):
        client = self.connect("+ro")
        data = client.pread(size, offset)
        client.shutdown()
        return data


def identity(rig):
    info = rig.csi.NodeGetInfo()
    require((info.node_id, info.max_volumes_per_node) == (rig.vm.name, 500), info)
    names = {enum_name(c.rpc, "type") for c in rig.csi.NodeGetCapabilities().capabilities}
    wanted = "STAGE_UNSTAGE_VOLUME GET_VOLUME_STATS EXPAND_VOLUME VOLUME_CONDITION"
    require(names == {*wanted.split(), "SINGLE_NODE_MULTI_WRITER"}, names)


def bad_arguments(rig, v):
    invalid = "INVALID_ARGUMENT"
    for call in v.stage, v.unstage, v.publish, v.unpublish, v.stats, functools.partial(v.expand, 1):
        call(invalid, volume_id="")
        call("NOT_FOUND", volume_id="../1")
    for path in "", "relative", "/", "/k/..", "/" + "x" * 5000:
        v.stage(invalid, staging_target_path=path)
        v.unstage(invalid, staging_target_path=path)
        v.publish(invalid, target_path=path)
        v.unpublish(invalid, target_path=path)
    for context in {}, {"token": ""}, {"token": "-1"}, {"token": "1" * 17}:
        v.stage(invalid, publish_context=context)
    for capability in None, {"block": {}}, mount(flags=["bind"]), mount(flags=["x" * 3000]):
        v.stage(invalid, volume_capability=capability)
        v.publish(invalid, volume_capability=capability)
    for capability in mount("btrfs"), mount(mode="MULTI_NODE_MULTI_WRITER"):
        v.stage("FAILED_PRECONDITION", volume_capability=capability)
    v.stage("FAILED_PRECONDITION", publish_context=v.context | {"shared": "true"})
    v.stage("FAILED_PRECONDITION", staging_target_path="/k/missing")
    v.stage("NOT_FOUND", volume_id="12345")
    v.publish("FAILED_PRECONDITION", publish_context={})
    v.publish("FAILED_PRECONDITION", staging_target_path="")
    v.stats(invalid, volume_path="")
    v.stats("NOT_FOUND")
    v.expand(-1, invalid)
    v.expand(1, invalid, volume_path="")
    v.expand(1, "NOT_FOUND")
    v.down()
    v.stage("FAILED_PRECONDITION", volume_capability=mount(mode="SINGLE_NODE_READER_ONLY"))
    rig.require_clean()


def at_once(rig, calls):
    """Requires that each call succeeds or is aborted. Returns the number of successes."""

    def attempt(call):
        try:
            call()
            return 1
        except CallError as e:
            require(e.code == "ABORTED", e)
            return 0

    return sum(rig.pool.map(attempt, calls))


def file_system(rig, v, fs_type, grown_mib):
    require(at_once(rig, [v.stage] * 4) >= 1, "all calls were aborted")
    v.stage()
    v.stage(staging_target_path=v.staging.replace("/k/", "/link/") + "/")
    v.stage("ALREADY_EXISTS", volume_capability=block())
    v.stage("ALREADY_EXISTS", volume_capability=mount("ext4" if fs_type == "xfs" else "xfs"))
    v.stage("ALREADY_EXISTS", volume_capability=mount(fs_type, flags=["ro"]))
    v.stage("FAILED_PRECONDITION", staging_target_path="/k")
    v.stage("FAILED_PRECONDITION", publish_context={"token": "1"})
    v.publish("FAILED_PRECONDITION", volume_capability=block())
    reader = v.target + " reader"  # The mount table escapes the space.
    for _ in range(2):
        v.publish()
        v.publish(target_path=reader, readonly=True)
    v.publish("ALREADY_EXISTS", readonly=True)
    only_one = mount(fs_type, "SINGLE_NODE_SINGLE_WRITER")
    v.publish("FAILED_PRECONDITION", target_path=v.target + "2", volume_capability=only_one)
    lines = rig.sh(f"grep {v.target} /proc/mounts").stdout.splitlines()
    require(len(lines) == 2 and all(f" {fs_type} " in x for x in lines), lines)
    require(all("noatime" in x and "discard" in x for x in lines), lines)
    rig.sh(f"cp /tmp/data {v.target}/file && sync && cmp /tmp/data '{reader}/file'")
    rig.require_failure(f"touch '{reader}/other'", "Read-only")

    stats = v.stats()
    size, inodes = stats.usage
    require(not stats.volume_condition.abnormal and stats.volume_condition.message, stats)
    require((enum_name(size, "unit"), enum_name(inodes, "unit")) == ("BYTES", "INODES"), stats)
    require(0 < size.used <= size.total - size.available and 0 < inodes.used < 20, stats)
    v.stats("NOT_FOUND", volume_path="/k")

    rig.storage.qbd("snapshot", "create", f"{v.name}@small")
    rig.storage.qbd("volume", "resize", v.name, f"{grown_mib}M")
    for path in reader, v.target:
        require(v.expand(grown_mib, volume_path=path).capacity_bytes == grown_mib * MIB, "size")
        require(v.total_mib() > 0.8 * grown_mib, f"{fs_type} has {v.total_mib()} MiB")
    v.expand(1, "INVALID_ARGUMENT", volume_capability=block())

    clone = Volume(rig, v.name + "-clone", mount(""), source=f"{v.name}@small")
    rig.storage.qbd("volume", "resize", clone.name, f"{grown_mib}M")
    clone.grant().stage()
    clone.publish("ALREADY_EXISTS", target_path=v.target)
    clone.unpublish(target_path=v.target)
    clone.publish(volume_capability=mount("", "SINGLE_NODE_SINGLE_WRITER"))
    rig.sh(f"cmp /tmp/data {clone.target}/file && cmp /tmp/data {v.target}/file")
    require(clone.total_mib() > 0.8 * grown_mib, f"the clone has {clone.total_mib()} MiB")
    clone.down()

    v.unstage("FAILED_PRECONDITION")
    v.unstage(staging_target_path="/k/elsewhere")
    # A monitoring agent that sees the host's files keeps private copies of the mounts.
    holder = rig.sh("unshare -m sleep 100000 >/dev/null 2>&1 & echo $!").stdout.strip()
    rig.expect(f"grep -q '^sleep' /proc/{holder}/cmdline")
    for _ in range(2):
        v.unpublish(target_path=reader)
        v.down()
    rig.sh(f'kill {holder}; test "$(ls /k/{v.name})" = staging')
    rig.require_clean()
    require(rig.storage.json("volume", "show", v.name)["attached_to"], "the node has released it")


def raw_block(rig, v):
    put = f"dd if=/tmp/data of={v.target} bs=64k oflag=direct conv=notrunc"
    has = f"dd if={v.target} bs=64k count=4 iflag=direct | cmp - /tmp/data"
    for _ in range(2):
        v.up()
    require(not any(v.read(0, MIB)), "a raw volume was formatted")
    rig.sh(f"test -b {v.target} && {put}")
    v.publish("FAILED_PRECONDITION", target_path=v.target + "2", readonly=True)
    v.unstage("FAILED_PRECONDITION")
    rig.storage.qbd("volume", "resize", v.name, "128M")
    require(v.expand(128).capacity_bytes == 128 * MIB and v.total_mib() == 128, v.stats())
    require(v.stats(volume_path=v.staging).usage[0].total == 128 * MIB, "no statistics")
    v.expand(256, "OUT_OF_RANGE")
    v.unpublish()
    v.expand(128, staging_target_path=v.staging)
    v.publish(readonly=True)
    rig.sh(has)
    rig.require_failure(put, "not permitted")
    rig.require_failure(f"qbd attach {v.name}", "qbd-csi has staged")
    v.down()
    rig.require_clean()

    say("a node that is removed from a shared volume's clients gets errors")
    rig.storage.qbd("volume", "set", v.name, "clients", f"{rig.vm.name},other")
    v.fence()
    v.capability = block("MULTI_NODE_MULTI_WRITER")
    v.grant(shared=True).up()
    device = rig.sh(f"{put} 2>/dev/null && stat -c %T {v.target}").stdout
    rig.storage.qbd("volume", "set", v.name, "clients", "other", "--yes")
    v.await_condition(True, "lost the volume")
    # The old pod's device must not lead to the next volume.
    following = Volume(rig, "following", block()).grant().up()
    require(rig.sh(f"stat -c %T {following.target}").stdout != device, "the number was reused")
    require(not rig.holds(put), "the fenced node can write")
    following.down()
    v.down()
    v.stage("FAILED_PRECONDITION")
    rig.require_clean()


def read_only_many(rig, fs_type, size):
    """A reader never writes, not even to replay the journal."""
    source = Volume(rig, f"source-{fs_type}", mount(fs_type), size).grant().up()
    rig.sh(f"cp /tmp/data {source.target}/file; sync")
    reader = mount(fs_type, "MULTI_NODE_READER_ONLY")
    dirty = Volume(rig, f"dirty-{fs_type}", reader, source=source.name).grant(shared=True)
    source.down()
    clean = Volume(rig, f"clean-{fs_type}", reader, source=source.name).grant(shared=True)
    require("not unmounted cleanly" in dirty.stage("INTERNAL"), "the message lacks the cause")
    clean.stage("FAILED_PRECONDITION", volume_capability=mount(fs_type))
    clean.up()
    rig.sh(f"cmp /tmp/data {clean.target}/file")
    require(not rig.holds(f"touch {clean.target}/new"), "a reader can write")
    clean.down()
    for v in dirty, clean:
        require(not rig.storage.json("volume", "show", v.name)["used_bytes"], f"{v.name} changed")
    rig.require_clean()


def damage(rig, data):
    """Flips a bit of the data on the only replica. Returns false if it is not in an extent yet."""
    for path in glob.glob(f"{rig.storage.disk()}/extents/*"):
        with open(path, "r+b") as f, mmap.mmap(f.fileno(), 0) as m:
            at = m.find(data)
            if at >= 0:
                m[at + 77] ^= 4
                m.flush()
                return True
    return False


def foreign_data(rig, unreadable):
    data = os.urandom(BLOCK)
    far = Volume(rig, "far", mount(), "16G").write(9001 * MIB, data)
    rig.storage.qbd("snapshot", "create", "far@s")
    for v in far, Volume(rig, "far-clone", mount("xfs"), source="far@s"):
        message = v.grant().stage("FAILED_PRECONDITION")
        require(f"holds data in the block at byte {9001 * MIB}" in message, message)
        require(v.read(9001 * MIB, BLOCK) == data and not any(v.read(0, MIB)), "it was written")
    for v, data in unreadable:
        wait_until("the replica has written its log back", lambda: damage(rig, data), 120, 1)
        message = v.grant().stage("INTERNAL")
        require("cannot read" in message and not any(v.read(BLOCK, MIB)), message)
    rig.require_clean()


def by_hand(rig, v):
    """Attaches a volume by hand, and ends the host's service. The driver must leave it alone."""
    rig.sh(f"qbd attach {v.name} /dev/nbd0 && mkdir -p {v.staging} && {KILL_SERVICE}")
    require("by hand" in v.stage("FAILED_PRECONDITION", publish_context={"token": "1"}), "text")
    v.down()


def outage(rig, ext4, xfs):
    hand = Volume(rig, "hand", block())
    by_hand(rig, hand)
    new = Volume(rig, "new", mount()).grant()
    rig.sh(f"cat >/opt/mkfs.ext4 <<'END'\n{HANGING_MKFS}END\nchmod +x /opt/mkfs.ext4")
    staging = rig.pool.submit(new.stage, timeout=3600)
    rig.expect("test -e /tmp/formatting")
    new.unstage("ABORTED")
    require(at_once(rig, [ext4.up, xfs.up]) == 2, "calls for different volumes are aborted")
    rig.sh(f"cmp /tmp/data {ext4.target}/file && cmp /tmp/data {xfs.target}/file")
    rig.sh(WRITER.format(ext4.target))

    def require_progress():
        rig.sh("rm -f /tmp/wrote")
        rig.expect("test -e /tmp/wrote")

    say("the driver dies during mkfs, and then the holder and the node's front end die")
    rig.storage.qbd("volume", "rename", ext4.name, "renamed")
    ext4.name = "renamed"
    require(not staging.done(), "the call has not waited for mkfs")
    rig.kill_driver()
    require(isinstance(staging.exception(), CallError), "the call has survived the driver")
    require_progress()
    rig.storage.kill_frontend()  # The loss of the holder needs no service.
    rig.storage.qbd("cluster", "start")
    require_progress()
    rig.sh(f"cp /tmp/data {xfs.target}/unsynced")
    rig.vm.kill_frontend()
    rig.start_driver()

    say("a call that waits for a dead device delays no other call, and no new service")
    for v in ext4, xfs:
        v.await_condition(True, "no front end serves")
    xfs.unpublish()
    unstaging = rig.pool.submit(xfs.unstage, timeout=3600)
    rig.expect(f"! grep -q {xfs.staging} /proc/mounts")
    xfs.unstage("ABORTED")
    ext4.publish(target_path=ext4.target + "2")
    ext4.unpublish(target_path=ext4.target + "2")
    rig.sh("echo damaged >/var/lib/qbd/attach/1.json")  # It must not affect other volumes.
    pids = rig.sh(f"pids=$({SERVICE}); kill -9 $pids 2>/dev/null; echo $pids").stdout.split()
    require(len(pids) >= 2 and all(map(str.isdigit, pids)), f"the processes are {pids}")
    rig.expect(" && ".join(f"test ! -e /proc/{pid}" for pid in pids))  # No zombie stays.
    ext4.await_condition(True, "no front end serves")  # Only a new service reports that.
    rig.sh("rm /var/lib/qbd/attach/1.json")
    require(not unstaging.done(), "a file system was unmounted without its device")
    rig.sh("qbd cluster start")  # The host's service takes over from that of the container.
    unstaging.result()
    rig.expect("! ps | grep -v qbd-closer | grep 'devices.*--stage[d]'")
    require_progress()
    rig.sh("touch /tmp/stop")
    rig.expect("test -e /tmp/ended")
    ext4.await_condition(False, "connected")
    new.up().down()
    xfs.up()
    rig.sh(f"cmp /tmp/data {xfs.target}/unsynced")
    rig.sh("test -e /sys/block/nbd0/pid")
    rig.sh(f"qbd detach --force {hand.name}; kill -9 $({SERVICE}); true")


def fenced(rig, v):
    v.fence()
    v.await_condition(True, "lost the volume")
    require(not rig.holds(f"dd if=/tmp/data of={v.target}/late conv=fsync"), "it can write")
    v.publish("FAILED_PRECONDITION", target_path=v.target + "2")
    stale = v.context
    v.grant().stage("FAILED_PRECONDITION")
    v.unpublish()
    require("no longer published" in v.stage("FAILED_PRECONDITION", publish_context=stale), "text")
    v.publish()  # kubelet does not stage again for a pod that replaces another on the same node.
    rig.sh(f"cmp /tmp/data {v.target}/file && test ! -e {v.target}/late")


def damaged_file_system(rig, v):
    name = f"$(basename $(grep {v.staging} /proc/mounts | cut -d' ' -f1))"
    rig.sh(f"echo test >/sys/fs/ext4/{name}/trigger_fs_error")
    v.await_condition(True, "has met an error")
    v.publish("FAILED_PRECONDITION", target_path=v.target + "2")
    v.unpublish()
    v.publish()
    v.await_condition(False, "connected")
    rig.sh(f"cmp /tmp/data {v.target}/file && touch {v.target}/new")


def lost_devices(rig, ext4, xfs):
    say("an administrator detaches a mounted volume by force")
    rig.sh(f"qbd detach --force {ext4.name}")
    ext4.down()
    say("after a reboot, only the attachments' files are left")
    rig.kill_driver()
    rig.sh(
        f"umount {xfs.target} {xfs.staging} && cp /var/lib/qbd/attach/{xfs.id}.json /tmp && "
        f"qbd detach {xfs.name} && cp /tmp/{xfs.id}.json /var/lib/qbd/attach"
    )
    rig.start_driver()
    rig.require_clean()
    rig.sh("sleep 100000 </dev/nbd0 >/dev/null 2>&1 &")  # The kernel cannot attach this device.
    xfs.up()
    rig.sh(f"cmp /tmp/data {xfs.target}/file")
    xfs.down()
    rig.require_clean()


def scenario(t):
    rig = Rig(t)
    unreadable = []
    for offset in 0, 300 * MIB:
        data = os.urandom(BLOCK)
        unreadable.append((Volume(rig, f"bad{offset}", mount(), "1G").write(offset, data), data))
    rig.vm.boot()
    rig.install_driver()
    rig.sh("head -c 262144 /dev/urandom >/tmp/data")
    flags = ["noatime", "discard"]
    ext4 = Volume(rig, "ext4", mount("ext4", flags=flags)).grant()
    xfs = Volume(rig, "xfs", mount("xfs", flags=flags), "300M").grant()
    steps = [
        (identity,),
        (bad_arguments, ext4),
        (file_system, ext4, "ext4", 128),
        (file_system, xfs, "xfs", 600),
        (raw_block, Volume(rig, "raw", block()).grant()),
        (read_only_many, "ext4", "64M"),
        (read_only_many, "xfs", "300M"),
        (foreign_data, unreadable),
        (outage, ext4, xfs),
        (fenced, ext4),
        (fenced, xfs),
        (damaged_file_system, ext4),
        (lost_devices, ext4, xfs),
    ]
    for step, *args in steps:
        say(step.__name__.replace("_", " "))
        step(rig, *args)


if __name__ == "__main__":
    main(scenario)
