#!/usr/bin/python3
"""When a socket gives pages back differs from kernel to kernel: the unit tests of sends without a copy, on the distribution's."""
import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "../cluster"))

from qbdtest import BIN, main, require, say  # noqa: E402
from vm import VM, Kernel, initramfs  # noqa: E402


def scenario(t):
    kernel = Kernel(os.environ.get("QBD_KERNEL_CACHE", os.path.join(os.getcwd(), "kernel")))
    initramfs(t.path("initrd"), kernel, os.path.join(HERE, "test_loans.sh"), [os.path.join(BIN, name) for name in ("test_uring_loan", "test_uring_conn")], {})
    vm = VM(t, kernel, t.path("initrd"), "1G")
    try:
        vm.boot()
        vm.run(say, 480)
    finally:
        vm.end()
        print(vm.log(), flush=True)
    require("OK ] UNIX: loans_outlast" in vm.log(), "nothing was lent")


main(scenario)
