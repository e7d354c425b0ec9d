# SPDX-License-Identifier: Apache-2.0
"""The guest of test_libvirt.sh, which writes and verifies files without end."""
import os
import re
import sys

import disk_image
from qbdtest import SKIPPED, require, run, say, wait_until
from vm import skip_without

DOMAIN = """
<domain type='qemu'>
  <name>vm1</name>
  <memory unit='MiB'>192</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type><boot dev='hd'/></os>
  <features><acpi/></features>
  <cpu check='none'><model>Westmere</model><feature policy='require' name='rdrand'/></cpu>
  <on_reboot>destroy</on_reboot>
  <devices>
    {disk}
    <serial type='file'><source path='/run/shared/console' append='on'/></serial>
    <channel type='file'>
      <source path='/run/shared/guest.log' append='on'/>
      <target type='virtio' name='log'/>
    </channel>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
"""


class Guest:
    """The reports of test_libvirt.sh."""

    def __init__(self, t):
        self.test = t

    def read(self, name):
        with open(self.test.path(f"shared/{name}"), errors="replace") as f:
            return f.read()

    def log(self):
        log, console = self.read("guest.log"), self.read("console")
        require(
            "FAILED" not in log and not re.search("I/O error|panic", console),
            f"the guest has seen an error:\n{log[-1000:]}\n{console[-3000:]}",
        )
        return log

    def files(self, verb):
        return set(re.findall(rf"{verb} (\w{{32}}) (\w+)\.", self.log()))

    def wait_for_writes(self, when):
        enough = len(self.files("wrote")) + 10
        wait_until(f"the guest writes {when}", lambda: len(self.files("wrote")) >= enough, 600, 0.5)
        say(f"the guest writes {when} ({enough} files)")


def skip_without_libvirt():
    skip_without(
        "libvirtd", "virsh", "syslinux", "mformat", "mkfs.ext4", "nbdcopy", "qemu-img", "ip"
    )
    if not os.path.exists(disk_image.MBR):
        print("SKIP: syslinux-common is not installed")
        sys.exit(SKIPPED)
    if run(["unshare", "--mount", "--net", "--pid", "--fork", "true"], check=False).returncode:
        print("SKIP: this test needs root, and the permission to create namespaces")
        sys.exit(SKIPPED)
