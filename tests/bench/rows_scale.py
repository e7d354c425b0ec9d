# SPDX-License-Identifier: Apache-2.0
"""The rows of tests/bench/compare with many disks, parts or volumes. They use `qbd local`."""
import contextlib
import ctypes
import json
import os
import signal
import time
from pathlib import Path

import qbdtest
import wire
from loads import FIGURES, Line, fio, seconds
from qbdtest import require, wait_until
from sessions import Browser, add_user
from systems import MIB, call, temporary_dir

DISKS = 12
DISK_MIB_PER_S = 4
MANAGERS = ("manager-1", "manager-2")


def figure(title, *values):
    return Line(FIGURES, title, {"qbd": values})


def start_cluster(run, stack, n_disks, *options, parent=None):
    qbdtest.QBD = f"{run.args.bin}/qbd"
    c = qbdtest.Cluster(temporary_dir(stack, parent or run.args.dir))
    c.run_dir, c.client_prefix = c.dir, ()
    stack.callback(c.end)
    c.small("--replicas", n_disks, *options)
    c.set("rebalance", "off")
    return c


def throttle(stack, directory, pid):
    number, limit = os.stat(directory).st_dev, DISK_MIB_PER_S * MIB
    device, is_v1 = f"{os.major(number)}:{os.minor(number)}", os.path.isdir("/sys/fs/cgroup/blkio")
    group = f"/sys/fs/cgroup/{'blkio/' if is_v1 else ''}qbd-wide-{pid}"
    os.mkdir(group)
    stack.callback(
        wait_until,
        "the cgroup is empty",
        lambda: qbdtest.run(["rmdir", group], check=False).returncode == 0,
    )
    if is_v1:
        Path(f"{group}/blkio.throttle.read_bps_device").write_text(f"{device} {limit}")
        Path(f"{group}/blkio.throttle.write_bps_device").write_text(f"{device} {limit}")
    else:
        Path(f"{group}/io.max").write_text(f"{device} rbps={limit} wbps={limit}")
    Path(f"{group}/cgroup.procs").write_text(str(pid))


def on_slow_disks(run, stack, n_disks, n_parts):
    directory = f"{temporary_dir(stack, run.args.dir)}/disks"
    call("mkfs.ext4", "-q", directory + ".image", "32G")
    call("mount", "--mkdir", "-o", "loop,noinit_itable", directory + ".image", directory)
    stack.callback(call, "umount", "--lazy", directory)
    cgroups = stack.enter_context(contextlib.ExitStack())
    c = start_cluster(run, stack, n_disks, "--capacity", "2G", "--no-polling", parent=directory)
    c.tool("volume", "delete", "vol0", "--now", "--yes")
    size_mib, title = {1: 1024, 32: 8192}[n_parts], f"{n_disks} slow disks, {n_parts} parts"
    job = dict(ioengine="nbd", uri=c.create("db", f"{size_mib}M"), rw="write", bs="1M", iodepth=8)
    require(c.status("db")["part_count"] == n_parts, "the volume has another number of parts")
    for i in range(1, n_disks + 1):
        throttle(cgroups, directory, c.pid(f"replica-{i}"))
    # Each quarter of the wide volume is one stripe set.
    (result,) = fio(c, dict(numjobs=4, size="32M", offset_increment=f"{size_mib // 4}M"), [job])
    yield figure(f"{title}: writes, MiB/s", result["iops"])
    if n_disks > 3:
        time.sleep(16 * 3 / DISK_MIB_PER_S)  # The third copies may be 16 MiB behind.
        copies = [disk for part in c.status("db")["parts"] for disk in part["disks"]]
        c.kill(lost := max(copies, key=copies.count))
        took = seconds(c.tool, "rebuild", "--quiet", "--lost", lost, timeout=600)
        yield figure(f"{title}: rebuild of {128 * copies.count(lost) // n_parts} MiB, s", took)


def scaling(run, stack):
    """A cgroup limits each disk to the same low rate. This row needs root."""
    for n_disks, n_parts in (3, 32), (DISKS, 1), (DISKS, 32):
        yield from on_slow_disks(run, stack, n_disks, n_parts)
        stack.close()


def resident_mib(pid):
    with open(f"/proc/{pid}/statm") as f:
        return int(f.read().split()[1]) * os.sysconf("SC_PAGESIZE") / MIB


def huge(run, stack):
    c = start_cluster(run, stack, 3, "--capacity", "2G", "--nbdservers", 2)
    before = resident_mib(c.pid("nbdserver-1"))
    yield figure("100 TiB: creation, ms", command_ms(c, "volume", "create", "huge", "100T"))
    uri = c.uri_of("huge").replace("nbdserver-2", "nbdserver-1")
    holder = c.hold(uri)
    holder.pwrite(b"x" * 4096, 70 << 40)
    for name in "first", "second":
        took = command_ms(c, "snapshot", "create", f"huge@{name}")
        yield figure(f"100 TiB: {name} snapshot, ms", took)
    time.sleep(5)
    yield figure("100 TiB: idle memory, MiB", resident_mib(c.pid("nbdserver-1")) - before)
    standby = c.hold(uri.replace("nbdserver-1", "nbdserver-2"))
    require(c.status("huge")["holder"] == "nbdserver-1", "another front end holds the volume")
    took = seconds(c.kill, "nbdserver-1") + seconds(standby.pwrite, b"y" * 4096, 70 << 40)
    yield figure("100 TiB: failover, s", took)


def wait_healthy(c, count):
    def all_are():
        r = c.tool("volume", "list", "--json", check=False)
        return count == sum(v["health"] == "healthy" for v in json.loads(r.stdout or "[]"))

    wait_until(f"{count} volumes are healthy", all_are, 300, 1)


def populate(c, n):
    """Adds volumes to vol0. The managers are stopped, so that they see no incomplete volume."""
    for name in MANAGERS:
        c.kill(name)
    disks = wire.replicas_of(c.dir)
    triples = [disks[i : i + 3] for i in range(0, DISKS, 3)]
    for i, voters in enumerate(triples):
        for disk in voters:
            disk.create_used_groups(range(1 + i, n, len(triples)), voters)
    for name in MANAGERS:
        c.restart(name)
    wait_healthy(c, n)


def command_ms(c, *command):
    return 1000 * seconds(c.tool, *command)


def takeover_ms(c, volume):
    leader = c.json("status")["leader"]
    os.kill(c.pid(leader), signal.SIGKILL)
    ms = command_ms(c, "volume", "create", volume, "1G")
    c.restart(leader)
    return ms


def cpu_seconds(pid):
    """Returns the CPU time of a process, including its threads that have ended."""
    clock = ctypes.c_int()
    require(ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)) == 0, f"{pid} is gone")
    return time.clock_gettime(clock.value)


def cluster_cpu_seconds(c, action):
    pids = list(map(c.pid, c.names()))
    before = sum(map(cpu_seconds, pids))
    action()
    return sum(map(cpu_seconds, pids)) - before


def page_cpu_ms(c, viewer):
    pid = c.pid(c.leader())
    before = cpu_seconds(pid)
    for path in "status", "history", "events?limit=10", "volumes?limit=50&poll=false":
        viewer.expect(200, "GET", f"/v1/{path}")
    return (cpu_seconds(pid) - before) * 1000


def many_volumes(run, stack):
    n, idle_s = (40, 1) if run.args.smoke else (10000, 30)
    c = start_cluster(run, stack, DISKS, "--wal-size", "128M", "--managers", len(MANAGERS))
    populate(c, n)

    def repeat(title, measure):
        return figure(f"{n:,} volumes: {title}", *map(measure, range(run.args.rounds)))

    # This pass replaces the one that begins soon after a disk's start.
    used = cluster_cpu_seconds(c, lambda: c.tool("scrub", "--now", timeout=600))
    yield figure(f"{n:,} volumes: CPU time of a scrub, s", used)
    time.sleep(idle_s / 2)  # The disks finish their checkpoints.
    used = cluster_cpu_seconds(c, lambda: time.sleep(idle_s))
    yield figure(f"{n:,} volumes: idle daemons, % of a core", 100 * used / idle_s)
    yield repeat("creation, ms", lambda i: command_ms(c, "volume", "create", f"new-{i}", "1G"))
    yield repeat("list, ms", lambda _: command_ms(c, "volume", "list"))
    yield repeat("status, ms", lambda _: command_ms(c, "status"))
    add_user(c, "viewer", "correct horse", "--read-only")
    viewer = Browser(c.json("status")["page"]).log_in("viewer", "correct horse")
    yield repeat("CPU time of a poll of the web page, ms", lambda _: page_cpu_ms(c, viewer))
    c.kill("replica-1")
    yield repeat("the same without one disk, ms", lambda _: page_cpu_ms(c, viewer))
    c.restart("replica-1")
    yield repeat("takeover by a manager, ms", lambda i: takeover_ms(c, f"takeover-{i}"))
    wait_healthy(c, n + 2 * run.args.rounds)


ROWS = scaling, huge, many_volumes
