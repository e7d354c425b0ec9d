#!/usr/bin/python3
"""When a socket gives pages back differs from kernel to kernel: the unit tests of sends without a copy, on the distribution's."""
import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "../cluster"))

from qbdtest import main, require  # noqa: E402
from vm import Kernel, run_unit_tests  # noqa: E402


def scenario(t):
    kernel = Kernel(os.environ.get("QBD_KERNEL_CACHE", os.path.join(os.getcwd(), "kernel")))
    log = run_unit_tests(t, kernel, os.path.join(HERE, "test_loans.sh"), ["test_uring_loan", "test_uring_conn"], {})
    require("OK ] UNIX: loans_outlast" in log, "nothing was lent")


main(scenario)
