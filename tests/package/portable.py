# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the portable build of these programs, and systems that lack its libraries."""
import functools
import glob
import os
from collections import namedtuple

import deb
from qbdtest import require, run, say

SUITES = {11: "bullseye", 12: "bookworm", 13: deb.DEBIAN_13}
Files = namedtuple("Files", "archive deb rpm")
# It prints the libraries that the processes of qbd have loaded.
LOADED_LIBRARIES = r"""
for process in $(grep -ls '^qbd' /proc/[0-9]*/comm); do
    grep -os '/.*\.so.*' ${process%comm}maps || true
done | sort -u
"""


@functools.cache
def build():
    """Packages this build with this machine's libraries. To test the files of a release instead,
    set QBD_PORTABLE to the folder with the results of build-portable."""
    if folder := os.environ.get("QBD_PORTABLE"):
        return Files(*(glob.glob(f"{folder}/*.{end}")[0] for end in ("tar.gz", "deb", "rpm")))

    deb.need("patchelf", "rpmbuild")
    script = f"{deb.SOURCE}/tools/packaging/build-portable"
    files = Files(*run([script, deb.BUILD], timeout=1200).stdout.splitlines())
    say(f"built {', '.join(files)}")
    return files


def system(release):
    """Returns a cached root directory of that release of Debian. Do not change it."""
    packages = [*deb.SYSTEM, "kmod", *["rpm"] * (release == 12)]
    suite = SUITES[release]
    return deb.bootstrap(f"{deb.BUILD}/tests/package/plain-{suite}", suite, "apt", packages)


def require_private_libraries(host, prefix):
    """The daemons must use the libraries of qbd. Only the system's modules for the lookup of
    users and hosts may add others, so the check covers all libraries that qbd has."""
    loaded = host.sh(LOADED_LIBRARIES).splitlines()
    require(f"{prefix}/lib/qbd/libc.so.6" in loaded, f"no daemon has the private libc: {loaded}")

    own = {name.split(".so")[0] for name in host.sh(f"ls {prefix}/lib/qbd").split()}
    foreign = [
        path
        for path in loaded
        if not path.startswith(f"{prefix}/lib/qbd/") and path.split("/")[-1].split(".so")[0] in own
    ]
    require(not foreign, f"a daemon uses libraries of the system: {foreign}")
