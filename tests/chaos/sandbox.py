# SPDX-License-Identifier: Apache-2.0
"""Namespaces that end with the test, so that no process, mount or loop device outlives it.

The kernel does not release a frozen file system, nor end a process that waits for one. A detached
process therefore thaws the file systems when the test has ended, even by SIGKILL.
"""
import contextlib
import ctypes
import fcntl
import os
import signal

from qbdtest import run

CLONE_NEWNS, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x20000000, 0x40000000
FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
PR_SET_PDEATHSIG = 1
CRASHES = "/dev/shm/crashes"
libc = ctypes.CDLL(None, use_errno=True)
to_thaw = None  # The pipe to the detached process. It gets one path per line.


def control(path, request):
    fd = os.open(path, os.O_RDONLY)
    try:
        fcntl.ioctl(fd, request)
    finally:
        os.close(fd)


def freeze(path):
    """The pipe stays open during the call. With fsfreeze(8), the thaw could come first."""
    assert os.path.ismount(path)
    os.write(to_thaw, f"{path}\n".encode())
    control(path, FIFREEZE)


def thaw(path):
    with contextlib.suppress(OSError):  # It is not frozen.
        if os.path.ismount(path):
            control(path, FITHAW)


def start_thawing_process():
    """It leaves the session and the process tree, because test runners kill both."""
    reader, writer = os.pipe()
    if os.fork() == 0:
        os.setsid()
        if os.fork() == 0:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            os.close(writer)
            for path in set(os.fdopen(reader).read().splitlines()):
                thaw(path)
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
    os.close(to_thaw)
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
    global to_thaw
    unshare(CLONE_NEWNS | CLONE_NEWNET)
    run(["mount", "--make-rprivate", "/"])
    run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"])
    to_thaw = start_thawing_process()
    unshare(CLONE_NEWPID)
    continue_in_child()  # The child is the init process of the namespace.
    continue_in_child()
    run(["mount", "-t", "proc", "proc", "/proc"])
