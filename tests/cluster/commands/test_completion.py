#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The bash completion offers the commands, verbs, options and names that fit at the cursor."""
import os
import re
import subprocess
import sys

from qbdtest import QBD, SKIPPED, main, require

LIBRARY = "/usr/share/bash-completion/bash_completion"
SCRIPT = os.path.join(os.path.dirname(__file__), "../../../tools/packaging/completion.bash")
DRIVER = """
source "$1"; source "$2"; COMP_LINE=$3; COMP_POINT=${#3}; shift 3
COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
_qbd "$1"
printf '%s\\n' "${COMPREPLY[@]}"
"""

CASES = {
    "sn": "snapshot",
    "help vol": "volume",
    "volume ren": "rename",
    "volume resize --s": "--shrink",
    "volume create --rep": "--replicas=",
    "volume create ": "",
    "volume show ": "db vol0",
    "volume show db ": "",
    "volume move --no-wait --from replica-1 d": "db",
    "volume move db --to=replica-": "replica-1 replica-2 replica-3",
    "volume set db read": "read-only",
    "volume set db read-only ": "off on",
    "volume set db locality ": "off on",
    "volume rollback d": "db@",
    "volume clone d": "db",
    "volume clone db@": "db@monday",
    "snapshot create db@": "",
    "attach d": "db",
    "attach db@m": "db@monday",
    "scrub --volume v": "vol0",
    "rebuild --lost replica-2": "replica-2",
    "rebuild replica-2": "replica-2",
    "host maintenance host-": "host-1 host-2 host-3",
    "host maintenance host-1 ": "off on",
    "cluster get heal": "heal-after",
    "local st": "start status stop",
    "local kill man": "manager-1",
    "local add n": "nbdserver",
    "pki issue c": "client",
    "nonsense ": "",
}


def complete(line, **environment):
    line = f"{QBD} {line}"
    words = re.sub("=", " = ", line).split(" ")  # as readline splits them
    result = subprocess.run(
        ["bash", "-c", DRIVER, "bash", LIBRARY, SCRIPT, line, *words],
        env=os.environ | environment,
        capture_output=True,
        text=True,
    )
    require(not result.stderr, f"completing '{line}' prints: {result.stderr}")
    return " ".join(sorted(result.stdout.split()))


def scenario(t):
    c = t.cluster()
    c.small()
    c.tool("volume", "create", "db", "16M")
    c.tool("snapshot", "create", "db@monday")
    patient = {"QBD_COMPLETION_TIMEOUT": "60"}
    for line, expected in CASES.items():
        offered = complete(line, QBD_DIR=c.dir, **patient)
        require(offered == expected, f"'{line}' offers '{offered}', not '{expected}'")
    offered = complete(f"volume --dir {c.dir} show d", **patient)
    require(offered == "db", f"with --dir, the completion offers '{offered}'")

    c.qbd("pause", "manager-1")
    offered = complete("disk drain ", QBD_DIR=c.dir, QBD_COMPLETION_TIMEOUT="0.2")
    require(not offered, f"without a manager, the completion offers '{offered}'")


if not os.path.exists(LIBRARY):
    print("SKIP: bash-completion is not installed")
    sys.exit(SKIPPED)
main(scenario)
