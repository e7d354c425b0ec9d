#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Follows the guide's recipes for stopped disks, for a real Ceph cluster, and for the way out."""
import contextlib
import os
import shutil
import sys

from gpt_image import make_image
from guide import guide
from hosts import Host
from qbdtest import SKIPPED, main, run
from transfers import shell

sys.path.append(os.path.join(os.path.dirname(__file__), "../../bench"))
from systems import Ceph  # noqa: E402


def follow(a, heading, replacements):
    (commands,) = guide("volumes", heading)
    for old, new in replacements.items():
        commands = commands.replace(old, new)
    shell(a, commands, timeout=300)


def require_copies(a, *volumes):
    for volume in volumes:
        shell(a, f"qbd volume export {volume} - | cmp - disk.raw")


def scenario(t):
    if os.geteuid() != 0 or not all(map(shutil.which, ("ceph-mon", "ceph-osd", "rbd"))):
        print("SKIP: this test needs root and Ceph; run tools/install-packages nightly")
        raise SystemExit(SKIPPED)

    a = Host(t, "a")
    a.init(clients="")
    make_image(t)
    one_copy = {"qbd volume import": "qbd volume import --replicas 1"}
    shell(a, "cp disk.qcow2 debian.qcow2; xz -0 -k disk.raw; cp disk.raw lv")

    with contextlib.ExitStack() as stack:
        device = run(["losetup", "--find", "--show", t.path("lv")]).stdout.strip()
        stack.callback(run, ["losetup", "--detach", device])
        follow(a, "Import a stopped disk or an image", one_copy | {"/dev/vg0/old": device})
        require_copies(a, "vm1", "vm2", "vm3")

        ceph = Ceph(stack, t.dir, file_mib=2048)
        shell(a, "qbd volume delete vm1 --now --yes; rbd import disk.raw rbd/vm1", timeout=300)
        follow(a, "Import a Ceph image", one_copy | {"/run/": f"{ceph.run_dir}/"})

        # The refusal of rbd:rbd/vm1 advises this command.
        shell(a, "rbd export rbd/vm1 - | qbd volume import - piped --size 64M --replicas 1")
        require_copies(a, "vm1", "piped")

        shell(a, f"qbd snapshot create vm1@monday; head -c 64M /dev/urandom >{device}")
        follow(a, "Export a volume", {"/dev/vg0/new": device})
        shell(a, f"qemu-img compare disk.raw vm1.qcow2; cmp disk.raw {device}")
        shell(a, "zstd -dc vm1.raw.zst | cmp - disk.raw; rbd export rbd/vm1-new - | cmp - disk.raw")


main(scenario)
