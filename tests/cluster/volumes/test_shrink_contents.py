# SPDX-License-Identifier: Apache-2.0
"""A shrink cuts neither a file system nor a partition, unless the operator insists."""
from hosts import Host, refused
from qbdtest import MIB, main, run


def shrink(a, name, size, *options):
    return a.qbd("volume", "resize", name, size, "--shrink", "--yes", *options, check=False)


def scenario(t):
    a, image = Host(t, "a"), t.path("image")
    a.init()

    run(["truncate", "-s", str(64 * MIB), image])
    run(["mkfs.ext4", "-q", image, "32M"])
    a.qbd("volume", "import", image, "plain", "--replicas", 1)
    refused(shrink(a, "plain", "31M"), "ext4 header of plain describes 32 MiB")
    shrink(a, "plain", "32M").check_returncode()
    shrink(a, "plain", "16M", "--allow-short").check_returncode()

    # The backup table of a GPT is at the end of every disk, so only the partitions count.
    run(["sfdisk", "--wipe", "always", image], input="label: gpt\nstart=1MiB,size=39MiB\n")
    a.qbd("volume", "import", image, "parted", "--replicas", 1)
    refused(shrink(a, "parted", "39M"), "partition table of parted describes 40 MiB")
    shrink(a, "parted", "41M").check_returncode()


main(scenario)
