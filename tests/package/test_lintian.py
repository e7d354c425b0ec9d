#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""lintian finds no error and no warning in the packages, and Proxmox can find its plugin."""
import deb
from qbdtest import main, require, run


def scenario(t):
    deb.need("lintian")
    package, plugin = deb.build_all()
    r = run(["lintian", "--fail-on=error,warning", package, plugin], timeout=900, check=False)
    require(r.returncode == 0, f"lintian says:\n{r.stdout}{r.stderr}")
    files = run(["dpkg-deb", "--contents", plugin]).stdout
    require("/usr/share/perl5/PVE/Storage/Custom/QbdPlugin.pm" in files, files)
    control = run(["dpkg-deb", "--info", plugin, "triggers", "postinst"]).stdout
    for text in "activate-noawait pve-api-updates", "enable 'qbd-proxmox.service'":
        require(text in control, control)


main(scenario)
