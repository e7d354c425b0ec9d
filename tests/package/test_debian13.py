#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Builds qbd in a Debian 13 system that has only the packages that the project's scripts install.

    test_debian13.py build_deb    creates a minimal system, and builds and installs the package
    test_debian13.py readme       runs the demo and the quick tier in that system

The system stays in the build directory, so that a repeated `readme` compiles only the changes.
"""
import os
import sys

import deb
from qbdtest import main, run

ROOT = f"{deb.BUILD}/tests/package/debian13"


def prepare():
    """Copies the source tree into the system, and returns the prefix for commands in it."""
    deb.bootstrap(ROOT, deb.DEBIAN_13, "apt")
    os.makedirs(f"{ROOT}/src", exist_ok=True)
    names = set(os.listdir(deb.SOURCE)) - {"build", ".git"}
    deb.remove(*(f"{ROOT}/src/{name}" for name in names))
    run(["cp", "--archive", *names, f"{ROOT}/src"], cwd=deb.SOURCE)
    return deb.enter(ROOT, "--chdir", "/src")


def build_deb(t):
    deb.remove(ROOT)
    inside = prepare()
    deb.show([*inside, "tools/packaging/build-deb"])
    install = "apt-get install --yes --no-install-recommends ./build/release/deb/qbd_*.deb"
    deb.show([*inside, "sh", "-c", f"{install} && qbd --version && dpkg --purge qbd"])


def readme(t):
    inside = prepare()
    deb.show([*inside, "tools/demo"])
    deb.show([*inside, "tools/check"])


main({"build_deb": build_deb, "readme": readme}[sys.argv[1]])
