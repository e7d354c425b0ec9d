#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd doctor finds real faults of a host that has not joined, and changes nothing."""
import json
import os
import shutil
import subprocess
import sys

from hosts import expect_finding, forbid_io_uring
from qbdtest import BIN, MIB, QBD, SCALE, SKIPPED, main, require, run, say

PATIENT = ("--timeout", f"{120 * SCALE:.0f}s")


def doctor(t, *args, prefix=(), program=QBD, **kw):
    argv = [*prefix, program, "doctor", "--root", t.path("root"), "--json", *PATIENT, *args]
    r = run(argv, check=False, timeout=180, **kw)
    report = json.loads(r.stdout)
    require(r.returncode == (report["health"] == "error"), r)
    return report["checks"]


def mount(t, name, *args):
    os.mkdir(t.path(name))
    run(["mount", *args, t.path(name)])
    t.mounts.append(t.path(name))
    return t.path(name)


def healthy_host(t, good):
    before = os.stat(good).st_mtime_ns, os.listdir(good), os.listdir(t.dir)
    checks = doctor(t, f"{good}/new/disk")
    disk = [c for c in checks if c["check"] == "disk"]
    require([c["level"] for c in disk] == ["ok", "ok"], disk)
    expect_finding(checks, "disk", "ok", f"is on ext4 at {good}")
    expect_finding(checks, "encryption", "ok", "encryption is optional")
    expect_finding(checks, "io_uring", "ok", "works")
    expect_finding(checks, "version", "ok", "protocol")
    expect_finding(checks, "cluster", "ok", "has not joined")
    nbd_is_loaded = os.path.exists("/sys/module/nbd")
    expect_finding(checks, "nbd", "ok" if nbd_is_loaded else "warning", "nbd")
    require((os.stat(good).st_mtime_ns, os.listdir(good), os.listdir(t.dir)) == before, "changed")
    text = run([QBD, "doctor", "--root", t.path("root"), *PATIENT, good]).stdout
    require("Found 0 errors" in text, text)


def faulty_host(t):
    os.mkdir(t.path("sysctl"))
    with open(t.path("sysctl/wmem_max"), "w") as f:
        f.write("212992\n")
    run(["mount", "--bind", t.path("sysctl"), "/proc/sys/net/core"])
    os.mkdir(t.path("bin"))
    shutil.copy(QBD, t.path("bin"))
    os.symlink(f"{BIN}/qbd-manager", t.path("bin/qbd-manager"))
    os.symlink(shutil.which("tar"), t.path("bin/qbd-replica"))
    checks = doctor(
        t,
        prefix=["setarch", "--uname-2.6", "prlimit", "--nofile=500", f"--fsize={MIB}"],
        program=t.path("bin/qbd"),
        preexec_fn=forbid_io_uring,
    )
    expect_finding(checks, "kernel", "warning", "Linux 2.6")
    expect_finding(checks, "io_uring", "error", "seccomp")
    expect_finding(checks, "socket_buffers", "warning", "208")
    expect_finding(checks, "limits", "warning", "500 for open files")
    expect_finding(checks, "limits", "warning", "ulimit -f")
    expect_finding(checks, "version", "error", "GNU tar", "qbd-replica")
    expect_finding(checks, "version", "error", "No such file", "qbd-nbdserver")
    require(sum(c["check"] == "version" for c in checks) == 2, checks)


def faulty_disks(t, good):
    old, unsafe, read_only = t.path("old.img"), t.mount("unsafe", 16 * MIB), t.mount("ro", 16 * MIB)
    run(["mkfs.ext2", "-q", "-F", old, "8M"])
    run(["mount", "-o", "remount,nobarrier", unsafe])
    run(["mount", "-o", "remount,ro", read_only])
    os.makedirs(f"{good}/used/files")
    damaged = t.path("damaged.img")
    run(["mkfs.ext4", "-q", "-F", damaged, "8M"])
    run(["debugfs", "-w", "-R", "zap_block -f / 0", damaged])
    faults = [
        (mount(t, "tmpfs", "-t", "tmpfs", "none"), "warning", "does not survive a reboot"),
        (mount(t, "ramfs", "-t", "ramfs", "none"), "error", "no direct I/O"),
        (mount(t, "ext2", "-o", "loop", old), "error", "fallocate"),
        (mount(t, "damaged", "-o", "loop", damaged), "error", "cannot read the directory"),
        (unsafe, "error", "nobarrier"),
        (unsafe, "error", "larger file system"),
        (read_only, "error", "Read-only"),
        (f"{good}/used", "error", "is not empty"),
        (f"{good}/second", "warning", f"same file system as {good}/used"),
        (old, "error", "not a directory"),
    ]
    checks = doctor(t, *(path for path, _, _ in faults))
    for path, level, text in faults:
        expect_finding(checks, "disk", level, text, path)


def unmounted_disks(t, good):
    os.makedirs(t.path("mnt/linked"))
    os.symlink("mnt", t.path("link"))
    points = [f"{t.dir}/{p}" for p in ("mnt/plain", "link/linked", "link/absent", "mnt//slashes/")]
    with open(t.path("fstab"), "w") as f:
        f.writelines(f"/dev/none {p} ext4 defaults 0 2\n" for p in [*points, good])
    run(["mount", "--bind", t.path("fstab"), "/etc/fstab"])
    disks = [f"{os.path.realpath(p)}/disk" for p in points]
    checks = doctor(t, *disks, f"{good}/new")
    run(["umount", "/etc/fstab"])
    require({c["subject"] for c in checks if "not mounted" in str(c)} == set(disks), checks)


def hung_disk(t, good):
    """The thaw comes from a process of its own, so that it also follows a killed test."""
    script = 'fsfreeze --freeze "$0" && echo && read -r _; fsfreeze --unfreeze "$0"'
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "start_new_session": True}
    with subprocess.Popen(["sh", "-c", script, good], **pipes) as freezer:
        require(freezer.stdout.readline(), "cannot freeze")
        checks = doctor(t, good, "--timeout", "3s")
    expect_finding(checks, "disk", "error", "does not answer", good)


def scenario(t):
    good = t.mount("good", 2048 * MIB)
    healthy_host(t, good)
    say("faults of the host")
    faulty_host(t)
    say("faults of disks")
    faulty_disks(t, good)
    if os.path.exists("/etc/fstab"):
        unmounted_disks(t, good)
    hung_disk(t, good)


if sys.argv[1:] != ["--in-namespace"]:
    if run(["unshare", "--mount", "true"], check=False).returncode:
        print("SKIP: a mount namespace needs root")
        sys.exit(SKIPPED)
    os.execvp("unshare", ["unshare", "--mount", sys.executable, sys.argv[0], "--in-namespace"])
main(scenario)
