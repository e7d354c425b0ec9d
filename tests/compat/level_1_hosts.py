# SPDX-License-Identifier: Apache-2.0
"""The surroundings of the stored hosts in level-1/.

Their files and certificates name paths, users and addresses. The hosts therefore run in namespaces
that provide the same ones on every machine.
"""
import os
import sys

from qbdtest import BIN, SKIPPED, run
from samples import HERE
from upgrades import InstalledHost

FOLDER = HERE / "level-1"
USERS = {"root": 0, "qbd": 61234, "qbd-manager": 61230}


def enter_namespaces():
    """Runs the script again in namespaces of its own, unless it is there already."""
    if sys.argv[-1] == "--in-namespace":
        return
    unshare = ["unshare", "--mount", "--net"]
    if os.path.realpath(BIN).startswith("/srv/") or run([*unshare, "true"], check=False).returncode:
        print("SKIP: this test needs namespaces, and a build outside /srv")
        sys.exit(SKIPPED)
    os.execvp("unshare", [*unshare, sys.executable, *sys.argv, "--in-namespace"])


def make_hosts(t, build):
    os.umask(0o022)
    os.chmod(t.dir, 0o755)
    run(["mount", "--bind", t.dir, "/srv"])
    with open(t.path("passwd"), "w") as passwd:
        passwd.writelines(f"{name}:x:{n}:{n}::/:\n" for name, n in USERS.items())
    run(["mount", "--bind", passwd.name, "/etc/passwd"])
    run("ip link set lo up".split())

    hosts = [InstalledHost(t, name, f"192.0.2.{i}") for i, name in enumerate("abc", 1)]
    for host in hosts:
        run(["ip", "address", "add", host.address, "dev", "lo"])
        host.dir, host.bin = f"/srv/{host.name}", f"/srv/{host.name}-bin"
        host.install(build)
    return hosts
