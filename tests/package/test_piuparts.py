#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""piuparts installs and purges the package, and finds nothing that is left behind or changed."""
import deb
from qbdtest import main, require, run


def scenario(t):
    deb.need("piuparts")
    package = deb.build()
    root = deb.system(deb.dependencies(package))
    # There is no earlier version in Debian from which to upgrade.
    options = ["-d", deb.SUITE, "-e", root, "--keep-sources-list", "--no-upgrade-test"]
    # The namespace removes the mounts of a run that is killed.
    r = run(["unshare", "--mount", "piuparts", *options, "-t", t.dir, package], 1200, check=False)
    passed = r.returncode == 0 and "PASS: All tests" in r.stdout
    require(passed, f"piuparts says:\n{r.stdout[-6000:]}{r.stderr}")


main(scenario)
