# SPDX-License-Identifier: Apache-2.0
"""Runs imports and exports in a test's directory."""
import os
import re

from hosts import refused
from qbdtest import BIN, run, say

IMPORT = "qbd volume import --replicas 1"


def shell(host, command, **options):
    env = os.environ | {"PATH": f"{BIN}:{os.environ['PATH']}", "QBD_ROOT": host.dir}
    r = run(["bash", "-eo", "pipefail", "-c", command], env=env, cwd=f"{host.dir}/..", **options)
    r.stderr = re.sub(r"(?m)^(im|ex)ported \d.*\n", "", r.stderr)  # A slow machine shows progress.
    return r


def refuses(host, command, *texts):
    result = shell(host, command, check=False)
    say(result.stderr.strip())
    for text in texts:
        refused(result, text)
