# SPDX-License-Identifier: Apache-2.0
"""A repeated set-up command says whether it has changed something, and ignores no option."""
import json

from hosts import SMALL, Host, refused
from qbdtest import main, require, wait_until

UNCHANGED = "nothing was changed"


def hosts_and_disks(a, b):
    require(UNCHANGED not in a.init("--rack", "r1", clients="").stdout, "the first init")
    token = a.token()
    require(UNCHANGED not in b.join(token, b.disk()).stdout, "the first join")
    require(UNCHANGED not in b.qbd("disk", "add", *SMALL, b.disk(2)).stdout, "the first disk add")

    require(UNCHANGED in a.init("--rack", "r1", clients="").stdout, "the second init")
    require(UNCHANGED in b.join(token, b.disk()).stdout, "the second join")
    require(UNCHANGED in b.qbd("disk", "add", *SMALL, b.disk(2)).stdout, "the second disk add")

    refused(a.init(a.disk(2), check=False), "qbd disk add")
    refused(a.init("--certificate-life", "30d", check=False), "--certificate-life")
    refused(b.join(token, b.disk(), "--rack", "r3", check=False), "qbd host rack b r3")
    refused(b.join(token, b.disk(), "--address", a.address, check=False), "--address")
    for option, value in ("--class", "archive"), ("--capacity", "8G"), ("--shards", "3"):
        refused(b.qbd("disk", "add", b.disk(2), option, value, check=False), option)

    b.qbd("host", "rack", "b", "r3")
    b.qbd("disk", "set", "b-disk2", "class", "archive", "--yes")
    require(UNCHANGED in b.join(token, b.disk(), "--rack", "r3").stdout, "the rack agrees")
    require(UNCHANGED in b.qbd("disk", "add", b.disk(2), "--class", "archive").stdout, "the class")

    b.kill_frontend()
    require(UNCHANGED not in b.join(token, b.disk()).stdout, "it has started a daemon")


def users_and_tokens(a):
    def add(password, *options):
        return a.qbd("user", "add", "alice", "--json", *options, input=password, check=False)

    require(json.loads(add("the password").stdout)["changed"], "the first user add")
    require(not json.loads(add("the password").stdout)["changed"], "the second user add")
    refused(add("another password"), "with another password")
    refused(add("the password", "--read-only"), "with the role operator")

    named = ["cluster", "token", "--role", "viewer", "--name", "prometheus"]
    a.qbd(*named)
    refused(a.qbd(*named, check=False), "has the name prometheus")


def removal_keeps_only_the_viewer(a, b):
    b.token("--role", "viewer", "--name", "alerts")
    b.token("--role", "operator", "--name", "script")
    b.end()
    wait_until("b is down", lambda: a.json("host", "show", "b")["state"] == "down")

    for disk in "b-disk1", "b-disk2":
        a.qbd("disk", "remove", disk, "--force", "--yes")
    said = a.qbd("host", "remove", "b").stdout
    require("viewer alerts (token" in said and "operator script (token" in said, said)
    names = {token["name"] for token in a.json("cluster", "token", "--list")}
    require("alerts" in names and "script" not in names, f"the tokens are {names}")


def scenario(t):
    a, b = Host(t, "a"), Host(t, "b")
    hosts_and_disks(a, b)
    users_and_tokens(a)
    removal_keeps_only_the_viewer(a, b)


main(scenario)
