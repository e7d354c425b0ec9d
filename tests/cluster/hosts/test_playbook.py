# SPDX-License-Identifier: Apache-2.0
"""The example playbook sets up three hosts with ten volumes, and its second run changes nothing."""
import json
import os
from pathlib import Path

from hosts import Host
from playbook import count_changes, describe, play, require_ansible, system_log
from qbdtest import main, require


def changes(t, group):
    output = play(t, group)
    for place, text in ("the output", output), ("the system log", system_log(t)):
        require("the password" not in text, f"{place} has a password")
        require("qbd1-" not in text, f"{place} has a token")
    return count_changes(output)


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

    require(changes(t, group) > 0, "the first run reports no change")
    made = c.json("volume", "list")
    require([v["name"] for v in made] == sorted(volumes), f"the volumes are {made}")
    require(len(a.json("disk", "list")) == 3, "each host has a disk")
    require([u["name"] for u in a.json("user", "list")] == ["alice"], "the user is missing")

    tokens = a.json("cluster", "token", "--list")
    require(changes(t, group) == 0, "the second run reports a change")
    require(a.json("cluster", "token", "--list") == tokens, "the second run has created a token")

    group["hosts"]["a"]["qbd_drives"].insert(0, a.disk(2))
    require(changes(t, group) == 1, "a further drive is one change")
    require(len(a.json("disk", "list")) == 4, "the further drive is missing")

    # The tasks with a secret hide their results, but not their errors.
    group["vars"]["qbd_passwords"]["no name"] = "the password"
    output = play(t, group, check=False)
    require("qbd user add: " in output and "the password" not in output, output)


require_ansible()
main(scenario)
