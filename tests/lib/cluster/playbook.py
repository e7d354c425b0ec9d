# SPDX-License-Identifier: Apache-2.0
"""Runs the example playbook for hosts of hosts.py, and records what Ansible logs on them."""
import json
import os
import re
import shutil
import sys
from pathlib import Path

from hosts import SMALL
from qbdtest import BIN, SKIPPED, require, run

PLAYBOOK = Path(__file__).resolve().parents[3] / "tools/packaging/ansible/qbd.yml"
# Python loads this file into each module of Ansible. Nothing then reaches the machine's own log.
SITE_CUSTOMIZE = """
import sys, syslog
def record(*arguments):
    with open({path!r}, "a") as log:
        print(arguments[-1], file=log)
syslog.syslog = record
sys.modules["systemd"] = None
"""


def require_ansible():
    if not shutil.which("ansible-playbook"):
        print("SKIP: it needs the package ansible-core")
        sys.exit(SKIPPED)


def describe(t, host):
    """Ansible runs its modules through this interpreter, which selects the host."""
    modules = Path(t.path("python"))
    modules.mkdir(exist_ok=True)
    (modules / "sitecustomize.py").write_text(SITE_CUSTOMIZE.format(path=t.path("syslog")))

    interpreter = Path(t.path(f"{host.name}-python"))
    variables = f"QBD_ROOT={host.dir} PATH={BIN}:$PATH PYTHONPATH={modules}"
    interpreter.write_text(f'#!/bin/sh\n{variables} exec {sys.executable} "$@"\n')
    interpreter.chmod(0o755)
    return {
        "ansible_connection": "local",
        "ansible_python_interpreter": str(interpreter),
        "qbd_drives": [host.disk()],
        "qbd_host_options": ["--no-systemd", "--address", host.address],
        "qbd_disk_options": SMALL,
    }


def system_log(t):
    text = Path(t.path("syslog")).read_text()
    require("Invoked with" in text, "Ansible has logged nothing")
    return text


def play(t, group, *options, check=True):
    """Returns the output, which shows the result of each task."""
    Path(t.path("inventory.json")).write_text(json.dumps({"qbd": group}))
    own = {"ANSIBLE_HOME": t.path("ansible"), "ANSIBLE_REMOTE_TMP": t.path("ansible/remote")}
    argv = ["ansible-playbook", "-v", "-i", t.path("inventory.json"), str(PLAYBOOK), *options]
    result = run(argv, env=os.environ | own | {"LC_ALL": "C.UTF-8"}, timeout=600, check=False)
    require((result.returncode == 0) == check, f"{result.stdout}\n{result.stderr}")
    return result.stdout + result.stderr


def count_changes(output):
    return sum(map(int, re.findall(r" changed=(\d+)", output)))
