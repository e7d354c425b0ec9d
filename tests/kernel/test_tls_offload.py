#!/usr/bin/python3
"""What base/io.h promises of connections holds when the kernel seals their records: the unit tests of connections, on a kernel that has TLS.

Before Linux 6.14 the daemons must not use it, as it takes no second key. There they run once as they are, and once more with that hidden from them."""
import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "../cluster"))

from qbdtest import main, require  # noqa: E402
from vm import Kernel, run_unit_tests  # noqa: E402


def scenario(t):
    kernel = Kernel(os.environ.get("QBD_KERNEL_CACHE", os.path.join(os.getcwd(), "kernel")))
    updates_keys = [int(n) for n in kernel.version.split(".")[:2]] >= [6, 14]
    log = run_unit_tests(t, kernel, os.path.join(HERE, "test_tls_offload.sh"), ["test_uring_conn"], {"UPDATES_KEYS": int(updates_keys)})
    require("sealed by the kernel" in log, "the kernel sealed nothing")


main(scenario)
