#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd config` takes files as editors save them, asks before a reduction, and can be repeated."""
import json
import re
from pathlib import Path

from hosts import Api, Host, next_token, refused
from qbdtest import MIB, main, require, wait_until
from sessions import Browser, add_user

GUIDE = Path(__file__).resolve().parents[3] / "docs/reference/settings.md"


def apply(t, host, contents, *options, **kw):
    if isinstance(contents, dict):
        contents = json.dumps({"version": 1} | contents, indent=2).encode()
    Path(t.path("cluster.json")).write_bytes(contents)
    return host.qbd("config", "apply", t.path("cluster.json"), *options, **kw)


def changes(t, host, contents, *options):
    return json.loads(apply(t, host, contents, "--json", *options).stdout)["changed"]


def applies_the_example_of_the_guide(t, a):
    example = json.loads(re.search(r"```json\n(.*?)```", GUIDE.read_text(), re.S)[1])
    example["templates"]["nightly"] |= {"target": t.path("backups")}
    before = a.json("config", "export")
    require(changes(t, a, example, "--dry-run"), "the dry run finds no change")
    require(a.json("config", "export") == before, "the dry run has changed something")

    result = apply(t, a, example)
    require("create the volume db" in result.stdout and "made 7 changes" in result.stdout, result)
    require(not changes(t, a, example), "the second run has changed something")
    require(a.json("volume", "show", "db")["iops_limit"] == 5000, "the limit is missing")


def a_new_user_needs_a_password(a):
    browser = Browser(a.json("status")["page"], Api(a).context)
    for password in "", "any password":
        browser.expect(401, "POST", "/v1/session", {"name": "ann", "password": password})
    add_user(a, "ann", "a long password", verb="password")
    browser.log_in("ann", "a long password")
    require("$" not in a.qbd("config", "export").stdout, "the export has a hash")


def takes_the_files_of_editors(t, a):
    text = a.qbd("config", "export").stdout
    for contents in text.encode(), text.replace("\n", "\r\n").encode("utf-8-sig"):
        require(not changes(t, a, contents), "the export differs from the cluster")
        require(not Api(a, a).expect(200, "POST", "/v1/config", contents)["changed"], contents)

    edited = text.replace('"iops_limit": 5000', '"iops_limit": 6000')
    for contents, message in (
        (edited.encode("utf-16"), "save it as UTF-8"),
        (edited.replace('"ann"', '"änn"').encode("latin-1"), "save it as UTF-8"),
        (edited.replace('"version": 1,', '"version": 1').encode(), "line 3, column"),
        (edited.replace('"wal": {', '"db": {').encode(), "duplicate object key"),
        (edited.replace('"role"', '"rule"').encode(), "users.ann.rule: this member is not known"),
        (edited[:-20].encode(), "premature end"),
        (b"", "it is empty"),
        (edited.encode() + b" " * 8 * MIB, "larger than 8 MiB"),
    ):
        result = apply(t, a, contents, check=False)
        refused(result, message)
        require(
            "cluster.json: " in result.stderr and "nothing was changed" in result.stderr, result
        )
    refused(a.qbd("config", "apply", t.path("missing"), check=False), "missing: ")
    require(a.qbd("config", "export").stdout == text, "a wrong file has changed something")


def asks_before_a_reduction(t, a):
    fewer = {"volumes": {"db": {"replicas": 1}}}
    refused(apply(t, a, fewer, check=False), "add --yes to confirm; nothing was changed")
    declined = a.on_terminal("n\n", "config", "apply", t.path("cluster.json"))
    require("1 instead of 3 replicas" in declined.stdout and declined.returncode == 1, declined)
    require(a.json("volume", "show", "db")["replicas"] == 3, "it has not waited for the answer")
    require(changes(t, a, fewer, "--yes"), "--yes has changed nothing")


def says_what_is_done(t, a):
    load = t.load(a.uri("wal"), "--rate", 100, "--size", MIB)
    load.wait_progress(10)
    contents = {
        "settings": {"keep-trash": "9d"},
        "volumes": {"wal": {"sector_size_bytes": 512}},
        "users": {"bob": {"role": "csi"}},
    }
    result = apply(t, a, contents, check=False)
    refused(result, "1 of 3 changes are made")
    for line in "done: change the settings", "failed: change the volume", "not done: create the":
        require(f"\n{line}" in result.stdout, result.stdout)
    load.finish()


def only_an_operator_sends_a_large_file(hosts):
    absent = {f"far-{i}": {"create": False, "size_bytes": MIB} for i in range(30000)}
    large = {"version": 1, "volumes": absent}
    for host in hosts:  # Two of them forward the request.
        reply = Api(host, host).expect(200, "POST", "/v1/config?dry_run=true", large)
        require(len(reply["notes"]) > len(absent), "a volume has no note")
        Api(host).expect(401, "POST", "/v1/config", b"[" * MIB)


def scenario(t):
    hosts = a, b, c = [Host(t, name) for name in "abc"]
    b.join(next_token(a.init()), b.disk())
    c.join(a.token(), c.disk())
    wait_until("three disks", lambda: [d["state"] for d in a.json("disk", "list")] == ["up"] * 3)

    applies_the_example_of_the_guide(t, a)
    a_new_user_needs_a_password(a)
    takes_the_files_of_editors(t, b)
    asks_before_a_reduction(t, a)
    a.qbd("volume", "allow", "wal", "plain:0.0.0.0/0")
    says_what_is_done(t, a)
    only_an_operator_sends_a_large_file(hosts)


main(scenario)
