# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the Debian package of this build, and minimal Debian systems."""
import os
import platform
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from qbdtest import BIN, SKIPPED, debian_mirror, require, run, say

SOURCE = os.path.realpath(os.path.join(os.path.dirname(__file__), "..", ".."))
BUILD = os.path.realpath(os.path.join(BIN, ".."))
# The package needs the libraries of the release on which it was built.
SUITE = platform.freedesktop_os_release().get("VERSION_CODENAME")
DEBIAN_13 = "trixie"
# What a host needs to boot, and to follow the guide. The dependencies of qbd are added.
SYSTEM = ["systemd", "systemd-sysv", "udev", "dbus", "e2fsprogs", "lvm2", "ifupdown", "nbd-client"]
SYSTEM += ["ca-certificates", "tzdata"]


def skip(reason):
    print(f"SKIP: {reason}")
    raise SystemExit(SKIPPED)


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            skip(f"{program} is missing; run tools/install-packages full nightly deb")


def build_all():
    """Returns the paths of the packages qbd and qbd-proxmox."""
    need("dh", "dpkg-buildpackage")
    paths = run([f"{SOURCE}/tools/packaging/build-deb", BUILD], timeout=600).stdout.splitlines()
    say(f"built {' and '.join(paths)}")
    return paths


def build():
    """Returns the path of the package qbd."""
    return build_all()[0]


def dependencies(package):
    """The first alternative of each dependency."""
    return re.findall(r"(?:^|, )([^ ,\n]+)", run(["dpkg-deb", "-f", package, "Depends"]).stdout)


def remove(*roots):
    run(["rm", "-rf", "--one-file-system", *roots], 1200)


def bootstrap(root, suite, variant, packages=()):
    """Creates a Debian system in `root`, unless an earlier call has created the same one."""
    need("mmdebstrap")
    if os.geteuid() != 0:
        skip("creating a Debian system needs root")
    options = [f"--variant={variant}", *(f"--include={p}" for p in sorted(set(packages))), suite]
    stamp = Path(root, ".options")
    if not stamp.exists() or stamp.read_text() != repr(options):
        say(f"downloading Debian {suite}")
        remove(root)
        apt = run(["apt-config", "dump", "--no-empty", "Acquire::http", "Acquire::https"]).stdout
        setup = [f"--aptopt={line}" for line in apt.splitlines()] + ["--dpkgopt=force-unsafe-io"]
        run(["unshare", "--mount", "mmdebstrap", *setup, *options, root, debian_mirror()], 1200)
        stamp.write_text(repr(options))
    return root


def system(names):
    """Returns a cached root directory with SYSTEM and these packages. Do not change it."""
    return bootstrap(f"{BUILD}/tests/package/root", SUITE, "apt", [*SYSTEM, *names])


def enter(root, *options):
    """Returns the prefix of a command that runs in `root`. None of its processes outlives it."""
    need("bwrap")
    prefix = ["bwrap", "--unshare-pid", "--die-with-parent", "--bind", root, "/", "--proc", "/proc"]
    prefix += ["--dev-bind", "/dev", "/dev", "--ro-bind", "/sys", "/sys"]
    # Otherwise the installation of procps would apply the root's sysctl settings to this machine.
    prefix += ["--ro-bind", "/proc/sys", "/proc/sys"]
    for path in "/etc/hosts", "/etc/resolv.conf":
        prefix += ["--ro-bind-try", path, path]
    for name in "QBD_BIN", "QBD_TEST_DIR", "PYTHONPATH", "TMPDIR":
        prefix += ["--unsetenv", name]
    return [*prefix, "--setenv", "PATH", "/usr/sbin:/usr/bin", *options]


def show(argv):
    """Runs a long command, whose output becomes part of the test's."""
    status = subprocess.run(argv, stdin=subprocess.DEVNULL).returncode
    require(status == 0, f"{shlex.join(argv)}: exit status {status}")
