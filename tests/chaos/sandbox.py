# SPDX-License-Identifier: Apache-2.0
"""Namespaces that end with the test, so that no process, mount or loop device outlives it.

The kernel does not release a frozen file system, nor end a process that waits for one. A detached
process therefore thaws the file systems when the test has ended, even by SIGKILL. It also removes
the test's cgroups.
"""
import contextlib
import ctypes
import fcntl
import os
import signal
import time
import uuid

from qbdtest import run

CLONE_NEWNS, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x20000000, 0x40000000
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
PR_SET_PDEATHSIG = 1
CRASHES = "/dev/shm/crashes"
CGROUPS = "/sys/fs/cgroup"
libc = ctypes.CDLL(None, use_errno=True)
to_release = None  # The pipe to the detached process. It gets one path per line.


def control(path, request):
    fd = os.open(path, os.O_RDONLY)
    try:
        fcntl.ioctl(fd, request)
    finally:
        os.close(fd)


def freeze(path):
    """The pipe stays open during the call. With fsfreeze(8), the thaw could come first."""
    assert os.path.ismount(path)
    os.write(to_release, f"{path}\n".encode())
    control(path, FIFREEZE)


def thaw(path):
    with contextlib.suppress(OSError):  # It is not frozen.
        if os.path.ismount(path):
            control(path, FITHAW)


def write_file(path, value):
    with open(path, "w") as f:
        print(value, file=f)


class CpuGroup:
    """A cgroup of version 1 or 2. Raises OSError if the CPU controller is not available."""

    def __init__(self):
        self.is_v2 = os.path.exists(f"{CGROUPS}/cgroup.controllers")
        self.path = f"{CGROUPS}{'' if self.is_v2 else '/cpu'}/qbd-chaos-{uuid.uuid4()}"
        os.write(to_release, f"{self.path}\n".encode())
        os.mkdir(self.path)
        self.lift_limit()

    def add(self, pid):
        with contextlib.suppress(ProcessLookupError):
            write_file(f"{self.path}/cgroup.procs", pid)

    def set_quota(self, quota_us):
        write_file(f"{self.path}/cpu.{'max' if self.is_v2 else 'cfs_quota_us'}", quota_us)

    def limit(self, percent):
        self.set_quota(1000 * percent)  # The default period is 100 ms.

    def lift_limit(self):
        self.set_quota("max" if self.is_v2 else -1)


def remove_cgroup(path):
    """This fails until the kernel has ended all of its processes."""
    for _ in range(600):
        with contextlib.suppress(OSError):
            os.rmdir(path)
        if not os.path.exists(path):
            return
        time.sleep(0.1)


def start_releasing_process():
    """It leaves the session and the process tree, because test runners kill both."""
    reader, writer = os.pipe()
    if os.fork() == 0:
        os.setsid()
        if os.fork() == 0:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            os.close(writer)
            paths = set(os.fdopen(reader).read().splitlines())
            cgroups = {path for path in paths if path.startswith(CGROUPS)}
            for path in paths - cgroups:
                thaw(path)
            for path in cgroups:
                remove_cgroup(path)
        os._exit(0)
    os.wait()
    os.close(reader)
    return writer


def continue_in_child():
    """The parent forwards SIGTERM, records crashes of orphans, and exits as the child does."""
    child = os.fork()
    if child == 0:
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        return
    os.close(to_release)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
    while True:
        pid, status = os.wait()
        code = os.waitstatus_to_exitcode(status)
        if pid == child:
            os._exit(code if code >= 0 else 1)
        if code < 0 and -code not in (signal.SIGKILL, signal.SIGTERM):
            with open(CRASHES, "a") as f:
                print(f"process {pid}: {signal.strsignal(-code)}", file=f)


def crashes():
    with contextlib.suppress(FileNotFoundError), open(CRASHES) as f:
        return f.read()


def unshare(flags):
    if libc.unshare(flags):
        raise OSError(ctypes.get_errno(), "cannot create a namespace")


def enter():
    global to_release
    unshare(CLONE_NEWNS | CLONE_NEWNET)
    run(["mount", "--make-rprivate", "/"])
    run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"])
    to_release = start_releasing_process()
    unshare(CLONE_NEWPID)
    continue_in_child()  # The child is the init process of the namespace.
    continue_in_child()
    run(["mount", "-t", "proc", "proc", "/proc"])
