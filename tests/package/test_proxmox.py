#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Installs, starts and removes the package qbd-proxmox in a container with systemd.

Two small packages stand in for those of Proxmox VE. They have the documented behavior, and none of
Proxmox's code. The container has only the packages on which qbd and qbd-proxmox depend.
"""
import json
from pathlib import Path

import deb
from container import Container
from guide import guide
from qbdtest import main, require, run, wait_until

PLUGIN = "/usr/share/perl5/PVE/Storage/Custom/QbdPlugin.pm"
STORAGE_PM = r"""package PVE::Storage;
use strict;
use warnings;
use StandIns;
use Sys::Hostname;

@StandIns::node{qw(name config_dir)} = (hostname(), '/etc/pve');
our %plugins;
for (glob('/usr/share/perl5/PVE/Storage/Custom/*.pm')) {
    my ($name) = /(\w+)\.pm$/;
    require "PVE/Storage/Custom/$name.pm";
    my $class = "PVE::Storage::Custom::$name";
    die "$class is no plugin\n" if !$class->isa('PVE::Storage::Plugin') || $class->api() > APIVER();
    $plugins{ $class->type() } = $class;
}
1;
"""
PVESM = r"""#!/usr/bin/perl -T
use PVE::Storage;
my (undef, $type, $name) = @ARGV;
my ($class, $options) = ($PVE::Storage::plugins{$type}, { type => $type });
$class->on_add_hook($name, $options);
$class->activate_storage($name, $options, {});
StandIns::save_storages({ $name => $options });
print $options->{'qbd-prefix'}, "\n";
"""
# It lists the files of its plugins, and then keeps running as a daemon.
PVEDAEMON = r"""#!/usr/bin/perl -T
use PVE::Storage;
open(my $list, '>', '/run/plugins') or die $!;
print $list grep { /Custom/ } values %INC;
close($list);
sleep if !fork();
"""
STAND_INS = {
    "libpve-storage-perl": {
        "usr/share/perl5/StandIns.pm": Path(deb.SOURCE, "tests/proxmox/StandIns.pm").read_text(),
        "usr/share/perl5/PVE/Storage.pm": STORAGE_PM,
        "usr/sbin/pvesm": PVESM,
    },
    "pve-manager": {
        "usr/bin/pvedaemon": PVEDAEMON,
        "lib/systemd/system/pvedaemon.service": "[Service]\nType=forking\nExecStart=pvedaemon\n",
        "DEBIAN/triggers": "interest-noawait pve-api-updates\n",
        "DEBIAN/postinst": "#!/bin/sh\nsystemctl restart pvedaemon\n",
    },
}


def build_stand_in(t, name):
    control = f"Package: {name}\nVersion: 9\nArchitecture: all\nMaintainer: a <a@example.org>\n"
    for path, text in {**STAND_INS[name], "DEBIAN/control": control + "Description: a\n"}.items():
        file = Path(t.path(name), path)
        file.parent.mkdir(0o755, parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755 if text.startswith("#!") else 0o644)
    run(["dpkg-deb", "--build", t.path(name)])
    return t.path(name) + ".deb"


class Node(Container):
    def __init__(self, t, packages):
        names = {name.split(":")[0] for p in packages for name in deb.dependencies(p)}
        names = [*deb.SYSTEM, *names - {"qbd", *STAND_INS}]
        system = deb.bootstrap(f"{deb.BUILD}/tests/package/proxmox", deb.SUITE, "apt", names)
        files = [*packages, *(build_stand_in(t, name) for name in STAND_INS)]
        super().__init__(t, system, "pve1", files)

    def unit(self, name):
        return self.sh(f"systemctl show --value -p {name} qbd-proxmox")

    def wait_for_unit(self, name, value):
        wait_until(f"the unit's {name} is {value}", lambda: self.unit(name) == value, 300, 1)


def install(c):
    command = guide("proxmox", "Set it up")[0]
    require("libpve-storage-perl" in c.sh(command, status=100), "apt names no missing package")
    c.sh("apt install ./libpve-storage-perl.deb; apt install ./pve-manager.deb")
    require("Depends: qbd" in c.sh("apt install ./qbd-proxmox_*.deb", status=100), "it lacks qbd")
    require(c.sh("cat /run/plugins") == "", "the daemon already has a plugin")
    c.sh(command)
    require(c.sh("cat /run/plugins") == PLUGIN, "the daemon has not loaded the plugin")
    c.sh("systemctl is-enabled qbd-proxmox; systemd-analyze verify qbd-proxmox.service")
    c.sh("test -e $(systemctl cat qbd-proxmox | sed -n 's/^Documentation=file://p')")
    c.sh("journalctl --sync; journalctl -u qbd-proxmox | grep host.json")  # It has not joined.


def release_at_boot(c):
    c.sh("qbd cluster init --address 127.0.0.1 /srv/disk --wal-size 64M --extent-size 64M")
    c.sh("mkdir /etc/pve; echo CA >/etc/pve/pve-root-ca.pem")
    volume = c.sh(guide("proxmox", "Set it up")[2]) + ".vm-100-disk-0"
    for name in volume, "other":
        c.sh(f"qbd volume create {name} 4M --replicas 1; qbd attach {name} --socket")
    c.shut_down()
    # The container has no nbd driver. These become the records of devices from before a crash.
    for i, path in enumerate(Path(c.root, "var/lib/qbd/attach").glob("*.json")):
        path.write_text(json.dumps({**json.loads(path.read_text()), "device": f"/dev/nbd99{i}"}))
    c.boot()
    c.wait_for_unit("SubState", "dead")
    require(c.unit("ExecMainCode") == "1" and c.unit("Result") == "success", "the unit has not run")
    for name, hosts in (volume, []), ("other", ["pve1"]):
        found = json.loads(c.sh(f"qbd volume show {name} --json 2>/dev/null"))["attached_hosts"]
        require(found == hosts, f"{name} is attached to {found}")
    c.sh("qbd detach other")


def upgrade_and_remove(c):
    """The unit keeps trying after an upgrade, but not without its plugin."""
    c.sh("systemctl start pvedaemon; echo damaged >/etc/pve/storage.json")
    c.sh("systemctl start qbd-proxmox")
    c.wait_for_unit("SubState", "auto-restart")
    c.sh("dpkg --install qbd-proxmox_*.deb")
    c.wait_for_unit("SubState", "auto-restart")
    require(c.sh("cat /run/plugins") == PLUGIN, "the daemon has not loaded the plugin")
    c.sh("apt remove qbd-proxmox")
    require(c.sh("cat /run/plugins") == "", "the daemon still has the plugin")
    require(c.unit("SubState") in ("dead", "failed"), "the unit still runs")
    c.sh("apt purge qbd-proxmox; qbd volume show other")
    left = c.sh("find /etc /usr /var/lib/systemd -name '*qbd-proxmox*' -o -name 'QbdPlugin*'")
    require(not left, f"the purge has left {left}")


def scenario(t):
    deb.need("systemd-nspawn")
    c = Node(t, deb.build_all())
    try:
        c.boot()
        for step in install, release_at_boot, upgrade_and_remove:
            step(c)
    finally:
        c.shut_down()


main(scenario)
