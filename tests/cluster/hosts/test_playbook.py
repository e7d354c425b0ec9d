# SPDX-License-Identifier: Apache-2.0
"""The example playbook sets up three hosts with ten volumes, and its second run changes nothing."""
import json
import os
import re
import shutil
import sys
from pathlib import Path

from hosts import SMALL, Host
from qbdtest import BIN, SKIPPED, main, require, run

PLAYBOOK = Path(__file__).resolve().parents[3] / "tools/packaging/ansible/qbd.yml"


def describe(t, host):
    """Ansible runs its modules through this interpreter, which selects the host."""
    interpreter = Path(t.path(f"{host.name}-python"))
    interpreter.write_text(
        f'#!/bin/sh\nQBD_ROOT={host.dir} PATH={BIN}:$PATH exec {sys.executable} "$@"\n'
    )
    interpreter.chmod(0o755)
    return {
        "ansible_connection": "local",
        "ansible_python_interpreter": str(interpreter),
        "qbd_drives": [host.disk()],
        "qbd_host_options": ["--no-systemd", "--address", host.address],
        "qbd_disk_options": SMALL,
    }


def play(t, group, *options, check=True):
    """Returns the number of changes."""
    Path(t.path("inventory.json")).write_text(json.dumps({"qbd": group}))
    own = {"ANSIBLE_HOME": t.path("ansible"), "ANSIBLE_REMOTE_TMP": t.path("ansible/remote")}
    argv = ["ansible-playbook", "-i", t.path("inventory.json"), str(PLAYBOOK), *options]
    result = run(argv, env=os.environ | own | {"LC_ALL": "C.UTF-8"}, timeout=600, check=False)
    require((result.returncode == 0) == check, f"{result.stdout}\n{result.stderr}")
    require("the password" not in result.stdout, "the output has a password")
    return sum(map(int, re.findall(r" changed=(\d+)", result.stdout)))


def scenario(t):
    hosts = [Host(t, name) for name in ("a", "b", "c")]
    a, b, c = hosts
    volumes = {f"v{i}": {"size_bytes": 16 << 20} for i in range(10)}
    Path(t.path("config.json")).write_text(json.dumps({"version": 1, "volumes": volumes}))
    group = {
        "hosts": {host.name: describe(t, host) for host in hosts},
        "vars": {"qbd_config": t.path("config.json"), "qbd_passwords": {"alice": "the password"}},
    }

    play(t, group, "--limit", "b", check=False)
    require(not os.path.exists(b.dir), "a run for one host has founded a cluster")

    require(play(t, group) > 0, "the first run reports no change")
    made = c.json("volume", "list")
    require([v["name"] for v in made] == sorted(volumes), f"the volumes are {made}")
    require(len(a.json("disk", "list")) == 3, "each host has a disk")
    require([u["name"] for u in a.json("user", "list")] == ["alice"], "the user is missing")

    tokens = a.json("cluster", "token", "--list")
    require(play(t, group) == 0, "the second run reports a change")
    require(a.json("cluster", "token", "--list") == tokens, "the second run has created a token")

    group["hosts"]["a"]["qbd_drives"].insert(0, a.disk(2))
    require(play(t, group) == 1, "a further drive is one change")
    require(len(a.json("disk", "list")) == 4, "the further drive is missing")


if not shutil.which("ansible-playbook"):
    print("SKIP: it needs the package ansible-core")
    sys.exit(SKIPPED)
main(scenario)
