# SPDX-License-Identifier: Apache-2.0
"""Creates the image of a partitioned disk."""
import os

from qbdtest import MIB, run


def make_image(t):
    """Writes disk.raw and disk.qcow2, whose two partitions begin with their numbers."""
    with open(t.path("disk.raw"), "wb") as f:
        f.truncate(64 * MIB)
        for number, start in (1, MIB), (2, 33 * MIB):
            f.seek(start)
            f.write(b"partition %d" % number + os.urandom(2 * MIB))
    run(["sh", "-c", r"printf '1M,32M\n33M,16M\n' | sfdisk --label gpt $0", f.name])
    run(["qemu-img", "convert", "-O", "qcow2", f.name, t.path("disk.qcow2")])
    return t.path("disk.qcow2")
