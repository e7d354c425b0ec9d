# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the Debian package of this build, and a minimal Debian system to install it in."""
import os
import re
import shutil

from qbdtest import BIN, SKIPPED, run, say

SOURCE = os.path.realpath(os.path.join(os.path.dirname(__file__), "..", ".."))
BUILD = os.path.realpath(os.path.join(BIN, ".."))
SUITE = "bookworm"
# What a host needs to boot, and to follow the guide. The dependencies of qbd are added.
SYSTEM = ["systemd", "systemd-sysv", "udev", "dbus", "e2fsprogs", "cryptsetup-bin"]


def skip(reason):
    print(f"SKIP: {reason}")
    raise SystemExit(SKIPPED)


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            skip(f"{program} is missing; run tools/install-packages full nightly deb")


def build():
    """Returns the path of the package."""
    need("dh", "dpkg-buildpackage")
    path = run([f"{SOURCE}/tools/packaging/build-deb", BUILD], timeout=600).stdout.strip()
    say(f"built {path}")
    return path


def dependencies(package):
    """The first alternative of each dependency."""
    return re.findall(r"(?:^|, )([^ ,\n]+)", run(["dpkg-deb", "-f", package, "Depends"]).stdout)


def system(names):
    """Returns a cached root directory with SYSTEM and these packages. Do not change it."""
    need("mmdebstrap")
    if os.geteuid() != 0:
        skip("creating a Debian system needs root")
    root, wanted = f"{BUILD}/tests/package/root", sorted({*SYSTEM, *names})
    query = ["dpkg-query", f"--admindir={root}/var/lib/dpkg", "--status", *wanted]
    if run(query, check=False).returncode == 0:
        return root
    say(f"downloading Debian {SUITE}")
    run(["rm", "-rf", "--one-file-system", root, f"{root}.new"])
    include = "--include=" + ",".join(wanted)
    run(["unshare", "--mount", "mmdebstrap", "--variant=apt", include, SUITE, f"{root}.new"], 1200)
    os.rename(f"{root}.new", root)
    return root
