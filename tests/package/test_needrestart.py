#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The package exempts each of its units from needrestart, and no other unit."""
from pathlib import Path

import deb
from qbdtest import main, require, run

# The configuration is Perl code. This prints the units whose restart it switches off.
EXEMPT = """
defined(do(shift)) or die $@ || $!;
my %rules = %{$nrconf{override_rc}};
for my $unit (@ARGV) { print "$unit\\n" if grep { $unit =~ /$_/ && !$rules{$_} } keys %rules }
"""


def scenario(t):
    root = Path(t.path("root"))
    run(["dpkg-deb", "--extract", deb.build(), str(root)])
    units = [path.name.replace("@", "@name") for path in root.rglob("*.service")]
    config = f"{root}/etc/needrestart/conf.d/qbd.conf"
    exempt = run(["perl", "-e", EXEMPT, config, "ssh.service", *units]).stdout.split()
    require(units and exempt == units, f"the units are {units}, and these are exempt: {exempt}")


main(scenario)
