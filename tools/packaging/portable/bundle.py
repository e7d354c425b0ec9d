#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Makes an installed tree of qbd independent of the libraries of the system that runs it.

    bundle.py TREE PREFIX ARCHITECTURE NBDKIT_DEB

TREE has the result of `cmake --install` for the final path PREFIX. This script adds nbdkit, and the
loader and the libraries of this Debian system, to TREE/lib/qbd. It makes the programs use them, and
lists their versions, licenses and sources. The libraries themselves stay as Debian has built them.
"""
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

TREE, PREFIX, ARCHITECTURE, NBDKIT_DEB = Path(sys.argv[1]), *sys.argv[2:]
PRIVATE, DOCUMENTS = TREE / "lib/qbd", TREE / "share/doc/qbd"
PACKAGE_FORMAT = "--showformat=${Package} ${Version} ${source:Package} ${source:Version}"
# The C library opens the first when a thread is cancelled. It opens the second to find any user at
# all, if /etc/nsswitch.conf says "compat", as on SUSE. The host's copy needs the host's C library.
OPENED_LATER = ["libgcc_s.so.1", "libnss_compat.so.2"]

INTRODUCTION = """\
# Third-party software

This build of qbd contains the following packages of Debian, or parts of them. The security updates
of your system do not reach these copies, so they need a new release of qbd.

The libraries are unchanged, and you may replace them in `lib/qbd`. In nbdkit, only the paths of the
loader and the libraries were changed. Each link in the column "Source" leads to the complete source
code of that version. The column "Licenses" names the licenses of that whole source package, and its
link leads to the terms of each file. `/usr/share/common-licenses` in those terms means the folder
`third-party/common-licenses`.

| Package | Version | Files | Licenses | Source |
|---|---|---|---|---|
"""


@dataclass
class Package:
    name: str
    version: str
    source: str
    source_version: str
    copyright: Path
    files: list = field(default_factory=list)


def output(*argv):
    return subprocess.run(argv, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def describe(line, root=Path("/")):
    """`line` has the fields of PACKAGE_FORMAT. The package's files are below `root`."""
    fields = line.split()
    return Package(*fields, root / "usr/share/doc" / fields[0] / "copyright")


def installed_package(name):
    return describe(output("dpkg-query", "--show", PACKAGE_FORMAT, name))


def find_library(name):
    """Returns the path of a library, and the name of its package."""
    triplet = output("dpkg-architecture", "-qDEB_HOST_MULTIARCH", f"-a{ARCHITECTURE}", "--force")
    owners = output("dpkg-query", "--search", f"*/lib/{triplet}/{name}").splitlines()
    package, path = next(line for line in owners if "diversion " not in line).split(": ")
    return Path(path), package


def needed_libraries(path):
    return output("patchelf", "--print-needed", path).split()


def add_nbdkit(unpacked):
    output("dpkg-deb", "--extract", NBDKIT_DEB, unpacked)
    package = describe(output("dpkg-deb", "--show", PACKAGE_FORMAT, NBDKIT_DEB), unpacked)

    shutil.copy(unpacked / "usr/bin/nbdkit", PRIVATE)
    package.files.append("nbdkit")
    return package


def add_file_types():
    """libmagic reads only the database of its own version."""
    shutil.copy("/usr/lib/file/magic.mgc", PRIVATE)
    package = installed_package("libmagic-mgc")
    package.files.append("magic.mgc")
    return package


def add_libraries(names):
    """Adds these libraries, and all that they need. Returns their packages."""
    packages = {}
    while names:
        name = names.pop()
        if (PRIVATE / name).exists():
            continue

        path, package = find_library(name)
        # A library with its own search path would ignore that of the program.
        assert not output("patchelf", "--print-rpath", path), f"{path} has a search path"
        shutil.copy(path, PRIVATE / name)
        names += needed_libraries(path)

        if package not in packages:
            packages[package] = installed_package(package)
        packages[package].files.append(name)
    return list(packages.values())


def use_private_libraries(program, loader):
    """Unlike DT_RUNPATH, the DT_RPATH of a program also applies to its plugins and to the needs of
    its libraries, and it takes precedence over LD_LIBRARY_PATH."""
    relative = "$ORIGIN" if program.parent == PRIVATE else "$ORIGIN/../lib/qbd"
    # The relative path serves the unpacked archive. The loader ignores it if SELinux or AppArmor
    # has started the program in another domain, so the absolute path follows.
    search_path = f"{relative}:{PREFIX}/lib/qbd"
    output("patchelf", "--force-rpath", "--set-rpath", search_path, program)
    output("patchelf", "--set-interpreter", f"{PREFIX}/lib/qbd/{loader}", program)


def license_names(package):
    """A copyright file in Debian's machine-readable format has short names. Most others refer to
    the files of common licenses."""
    terms = package.copyright.read_text()
    names = re.findall(r"^License: *(\S.*\S)", terms, re.MULTILINE)
    names = names or re.findall(r"/common-licenses/([\w.-]*\w)", terms)
    return "; ".join(sorted(set(names))) or "see the terms"


def write_notice(packages):
    terms = DOCUMENTS / "third-party"
    shutil.copytree("/usr/share/common-licenses", terms / "common-licenses")

    rows = []
    for p in sorted(packages, key=lambda p: p.name):
        shutil.copy(p.copyright, terms / p.name)
        licenses = f"[{license_names(p)}](third-party/{p.name})"
        source = f"https://snapshot.debian.org/package/{p.source}/{quote(p.source_version)}/"
        cells = p.name, p.version, ", ".join(sorted(p.files)), licenses, f"<{source}>"
        rows.append(f"| {' | '.join(cells)} |\n")
    (DOCUMENTS / "THIRD-PARTY.md").write_text(INTRODUCTION + "".join(rows))


def main():
    with tempfile.TemporaryDirectory() as unpacked:
        nbdkit = add_nbdkit(Path(unpacked))
        programs = [*TREE.glob("bin/*"), PRIVATE / "nbdkit"]
        loader = Path(output("patchelf", "--print-interpreter", programs[0])).name

        needed = [name for p in [*programs, *PRIVATE.glob("*.so")] for name in needed_libraries(p)]
        libraries = add_libraries([loader, *OPENED_LATER, *needed])
        for program in programs:
            use_private_libraries(program, loader)

        chart = installed_package("libjs-chart.js")
        chart.files.append("chart.min.js, as a part of qbd-manager")
        write_notice([nbdkit, chart, add_file_types(), *libraries])


main()
