#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""lintian finds no error and no warning in the package."""
import deb
from qbdtest import main, require, run


def scenario(t):
    deb.need("lintian")
    r = run(["lintian", "--fail-on=error,warning", deb.build()], timeout=900, check=False)
    require(r.returncode == 0, f"lintian says:\n{r.stdout}{r.stderr}")


main(scenario)
