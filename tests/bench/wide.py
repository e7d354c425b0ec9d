#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Measures what the parts of a volume gain and cost (docs/reference/performance.md).

    QBD_BIN=build/release/bin tests/bench/wide.py [scaling] [rates] [huge]

scaling  Writes and rebuilds on disks that a cgroup limits to the same low rate. It needs root.
rates    Compares a volume of 32 parts with one of a single part, on the same three disks.
huge     Creates a thin volume of 100 TiB, takes a snapshot and kills its front end.
"""
import contextlib
import json
import os
import statistics
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "../cluster"))
from qbdtest import MIB, Cluster, fio, main, require, run, wait_until

DISK_MIB_PER_S = 4
DATA_MIB = 128
ROUNDS = 5
SIZE_MIB = {1: 1024, 32: 8192}  # By the number of parts, on disks of 2 GiB.
LOADS = [
    (rw, bs, depth)
    for rw in ("randwrite", "randread")
    for bs, depth in (("4K", 1), ("4K", 32), ("1M", 8))
]


def start(c, disks, *args):
    c.small("--replicas", disks, "--capacity", "2G", "--no-polling", *args)
    c.set("rebalance", "off")
    c.tool("volume", "delete", "vol0", "--now", "--yes")


def create(c, parts):
    uri = c.create(f"v{parts}", f"{SIZE_MIB[parts]}M")
    require(c.status(f"v{parts}")["part_count"] == parts, f"v{parts} has another number of parts")
    return uri


def rate(uri, parts, rw, block_size, depth, *args):
    """Returns MiB/s. Deep queues are divided among the quarters of the volume, and so its rows."""
    jobs = min(depth, 4)
    places = [
        f"--numjobs={jobs}",
        f"--size={DATA_MIB // 4}M",
        f"--offset_increment={SIZE_MIB[parts] // 4}M",
    ]
    load = [f"--rw={rw}", f"--bs={block_size}", f"--iodepth={depth // jobs}", *args]
    text = run(
        fio(uri, "load", *places, *load, "--group_reporting", "--output-format=json"), 600
    ).stdout
    job = json.loads(text[text.index("{") :])["jobs"][0]
    return (job["read"]["bw_bytes"] + job["write"]["bw_bytes"]) / MIB


def seconds(action, *args, **kw):
    began = time.monotonic()
    action(*args, **kw)
    return time.monotonic() - began


def put(path, text):
    with open(path, "w") as f:
        f.write(text)


def throttle(stack, directory, pid):
    number, limit = os.stat(directory).st_dev, DISK_MIB_PER_S * MIB
    device, is_v1 = f"{os.major(number)}:{os.minor(number)}", os.path.isdir("/sys/fs/cgroup/blkio")
    group = f"/sys/fs/cgroup/{'blkio/' if is_v1 else ''}qbd-wide-{pid}"
    os.mkdir(group)
    stack.callback(
        wait_until,
        "the cgroup is empty",
        lambda: run(["rmdir", group], check=False).returncode == 0,
    )
    if is_v1:
        put(f"{group}/blkio.throttle.read_bps_device", f"{device} {limit}")
        put(f"{group}/blkio.throttle.write_bps_device", f"{device} {limit}")
    else:
        put(f"{group}/io.max", f"{device} rbps={limit} wbps={limit}")
    put(f"{group}/cgroup.procs", str(pid))


def on_slow_disks(t, disks, parts):
    """Returns the rate of writes, and the seconds and MiB of the rebuild of the fullest disk."""
    with contextlib.ExitStack() as stack:
        directory = t.path(f"slow-{disks}-{parts}")
        run(["mkfs.ext4", "-q", directory + ".image", "32G"])
        run(["mount", "--mkdir", "-o", "loop,noinit_itable", directory + ".image", directory])
        stack.callback(run, ["umount", "--lazy", directory])
        cgroups, c = stack.enter_context(contextlib.ExitStack()), Cluster(directory)
        stack.callback(c.end)
        start(c, disks)
        uri = create(c, parts)
        for i in range(1, disks + 1):
            throttle(cgroups, directory, c.pid(f"replica-{i}"))
        writes = rate(uri, parts, "write", "1M", 32)
        if disks == 3:
            return writes, None, None
        time.sleep(
            16 * 3 / DISK_MIB_PER_S
        )  # The third copies may be 16 MiB behind, and then settle.
        copies = [disk for part in c.status(f"v{parts}")["parts"] for disk in part["disks"]]
        lost = max(copies, key=copies.count)
        c.kill(lost)
        took = seconds(c.tool, "rebuild", "--quiet", "--lost", lost, timeout=600)
        return writes, took, DATA_MIB * copies.count(lost) / parts


def scaling(t):
    for disks, parts in (3, 32), (12, 1), (12, 32):
        writes, took, mib = on_slow_disks(t, disks, parts)
        rebuild = f", rebuilds {mib:.0f} MiB in {took:.1f} s" if took else ""
        print(
            f"{disks} disks of {DISK_MIB_PER_S} MiB/s, {parts} parts: {writes:.1f} MiB/s{rebuild}"
        )


def rates(t):
    c = t.cluster("rates")
    start(c, 3)
    uris = {parts: create(c, parts) for parts in SIZE_MIB}
    clients = [c.hold(uri) for uri in uris.values()]
    for parts, uri in uris.items():
        rate(uri, parts, "write", "1M", 8)
    for load in LOADS:
        timed = [*load, "--time_based", "--runtime=1"]
        ratios = [rate(uris[32], 32, *timed) / rate(uris[1], 1, *timed) for _ in range(ROUNDS)]
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        print(
            *load, f"with 32 parts, divided by 1 part: {statistics.median(ratios):.2f} ({spread})"
        )
    for client in clients:
        client.shutdown()
    c.end()


def resident_mib(pid):
    with open(f"/proc/{pid}/statm") as f:
        return int(f.read().split()[1]) * os.sysconf("SC_PAGESIZE") / MIB


def huge(t):
    c = t.cluster("huge")
    start(c, 3, "--nbdservers", 2)
    before = resident_mib(c.pid("nbdserver-1"))
    took = seconds(c.tool, "volume", "create", "huge", "100T")
    print(f"100 TiB in {c.status('huge')['part_count']} parts are created in {took:.1f} s")
    uri = c.uri_of("huge").replace("nbdserver-2", "nbdserver-1")
    holder = c.hold(uri)
    holder.pwrite(b"x" * 4096, 70 << 40)
    for name in "first", "second":
        print(f"{name} snapshot: {seconds(c.tool, 'snapshot', 'create', f'huge@{name}'):.1f} s")
    time.sleep(5)
    print(f"the idle front end has grown by {resident_mib(c.pid('nbdserver-1')) - before:.0f} MiB")
    standby = c.hold(uri.replace("nbdserver-1", "nbdserver-2"))
    require(c.status("huge")["holder"] == "nbdserver-1", "another front end holds the volume")
    took = seconds(c.kill, "nbdserver-1") + seconds(standby.pwrite, b"y" * 4096, 70 << 40)
    print(f"a failover takes {took:.1f} s, with the default lease")
    c.end()


def scenario(t):
    for measure in scaling, rates, huge:
        if measure.__name__ in sys.argv[1:] or not sys.argv[1:]:
            measure(t)


main(scenario)
