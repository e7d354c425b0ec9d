#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The lists say where a volume is, who uses it, how busy it is, and how much more data fits."""
import http.client
import json
import os
import re

from hosts import SMALL, Api, Host, refused
from qbdtest import MIB, main, require, run, say, wait_until

ONE = "--replicas", 1


def classes(a):
    def wait_for_disk(name):
        wait_until(name, lambda: a.json("volume", "show", "db")["disks"] == [name], 60, 0.2)

    disks = [(d["class"], d["directory"]) for d in a.json("disk", "list")]
    require(disks == [("slow", a.disk()), ("fast", a.disk(2))], disks)
    refused(a.qbd("volume", "create", "db", "1g", *ONE, "--class", "tape", check=False), "tape")
    a.qbd("volume", "create", "db", "0.5GiB", *ONE, "--class", "fast")
    wait_for_disk("a-disk2")
    a.qbd("volume", "set", "db", "class", "slow")
    wait_for_disk("a-disk1")
    capacity = a.json("status")["capacity"]
    require([c["name"] for c in capacity["classes"]] == ["fast", "slow"], capacity)
    for c in capacity["classes"]:
        require(0 < c["available_bytes"] < capacity["available_bytes"], capacity)
    a.qbd("disk", "set", "a-disk2", "class", "slow")
    a.qbd("disk", "set", "a-disk1", "class", "tape")
    wait_for_disk("a-disk2")
    require(a.json("snapshot", "create", "db")["name"].startswith("manual-"), "no default name")
    a.qbd("volume", "clone", "db", "copy")
    require(a.json("volume", "show", "copy")["class"] == "slow", "the clone has another class")


def plain_words(a):
    """The outputs for people name values and next steps, and leave the internals out."""
    require("2 more hosts are needed" in a.qbd("status").stdout, "the status hides a lack of hosts")
    require("default (4 MiB/s)" in a.qbd("cluster", "get").stdout, "a default has no value")
    refused(a.qbd("volume", "delete", "copy", check=False), "after one day")

    clone = a.qbd("volume", "show", "copy").stdout
    require(re.search(r"^base: +db$", clone, re.M), clone)
    origin = a.qbd("volume", "show", "db").stdout
    require(re.search(r"^snapshots: +1$", origin, re.M), origin)
    require(a.json("volume", "show", "db")["snapshots"] == 2, "the JSON has changed its meaning")

    detailed = a.qbd("volume", "show", "db", "--wide").stdout
    for word in "voter", "parts:", "secondary:", "csi:":
        require(word in detailed and word not in origin, f"{word}: {origin}{detailed}")
    require("holder" not in origin, origin)


def remembered_backups(t, a):
    """restored_classes() has made the only backup so far."""
    target, other = os.path.realpath(t.path("backups")), os.path.realpath(t.path("other"))
    require(target in a.qbd("volume", "show", "kept").stdout, "the volume lacks its last backup")
    require("backed up kept@" in a.qbd("events", "kept").stdout, "the backup has no event")

    a.qbd("backup", "create", "same", "other", cwd=t.dir)
    listed = {b["volume"]: b["target"] for b in a.json("backup", "list")}
    require(listed == {"kept": target, "same": other}, listed)

    os.rename(other, t.path("moved"))
    partial = a.qbd("backup", "list", check=False)
    require(partial.returncode == 1 and "kept@" in partial.stdout, partial)
    require(other in partial.stderr, partial)


def restored_classes(t, a):
    def restore(name, *options):
        done = a.qbd("backup", "restore", t.path("backups"), "kept", name, *ONE, *options)
        return a.json("volume", "show", name)["class"], "class tape" in done.stderr

    a.qbd("volume", "create", "kept", "1M", *ONE, "--class", "tape")
    a.qbd("backup", "create", "kept", t.path("backups"))
    bare_rate = a.qbd("backup", "create", "kept", t.path("backups"), "--rate", 50, check=False)
    refused(bare_rate, "--rate 50M", status=2)
    require(restore("same") == ("tape", False), "the restore has not inherited the class")
    require(restore("free", "--class", "any") == ("", False), "--class has no effect")
    a.qbd("disk", "set", "a-disk1", "class", "slow")
    require(restore("other") == ("", True), "a missing class needs a warning")


def top(t, a):
    def shows_the_load():
        report = a.json("top")
        rows = report["volumes"][0], report["disks"][1]
        return [row["name"] for row in rows if row["load"]["write_iops"]] == ["db", "a-disk2"]

    load = t.load(a.uri("db"), "--size", 4 * MIB, "--workload", "write", "--rate", 200)
    wait_until("the busy volume comes first, and its disk has load", shows_the_load, 60, 0.2)
    for command, text in (
        ("top --once", "db"),
        ("volume ls", "127.0.0.1"),
        ("volume show db", "127.0.0.1"),
        ("disk list", "tape"),
        ("disk show a-disk2", a.disk(2)),
        ("host list", a.address),
        ("host show a", a.address),
        ("status", "left for data"),
    ):
        output = a.qbd(*command.split()).stdout
        say(f"qbd {command}\n{output}")
        require(text in output, f"qbd {command} lacks {text}")
    load.finish()


def script_with_token(t, a):
    with open(t.path("events"), "w") as f:
        t.popen(a.argv("events", "--follow"), stdout=f)
    token = a.json("cluster", "token", "--role", "operator")
    api = Api(a, bearer=token["token"])
    body = {"name": "huge", "size_bytes": 1 << 40, "replicas": 1, "clients": ["typo"]}
    warnings = str(api.expect(201, "POST", "/v1/volumes", body)["warnings"])
    require("larger than the disks" in warnings and "typo" in warnings, warnings)
    require(re.search(r"GiB free for its data, and its writes fail only", warnings), warnings)
    wait_until("the event names the token", lambda: f"token:{token['id']}" in a.read("../events"))
    (largest,) = api.expect(200, "GET", "/v1/volumes?sort=-size_bytes&limit=1")
    require(largest["name"] == "huge", largest)
    api.expect(400, "GET", "/v1/volumes?sort=color")
    for path in "tokens", "users", "clients":
        api.expect(403, "POST", f"/v1/{path}", {})
    require(Host(t, "b").join(token["token"], check=False).returncode, "it is a join token")
    a.qbd("cluster", "token", "--revoke", token["id"])
    api.expect(401, "GET", "/v1/status")


def plain_http(a):
    address = Api(a).address
    for path, expected in ("/", (302, f"https://{address}/")), ("/v1/status", (400, None)):
        connection = http.client.HTTPConnection(address)
        connection.request("GET", path)
        with connection.getresponse() as reply:
            require((reply.status, reply.getheader("Location")) == expected, reply.headers)


def one_lost_disk(c):
    """The cluster has a coded volume, and more volumes with replicas."""

    def has_effect():
        return any("cause" in problem for problem in c.json("status")["problems"])

    c.tool("volume", "create", "third", "1M")
    text = c.tool("status").stdout
    require(re.search(r"^space: .* with 3 replicas$", text, re.M), text)
    require("more host" not in text, text)

    c.kill("replica-2")
    wait_until("the coded volume has its problem", has_effect)
    text = c.tool("status").stdout
    # It is an error if the volume with one replica happens to be on that disk.
    headings = re.findall(r"^(?:warning|error): replica-2", text, re.M)
    require(len(headings) == 1 and "has no redundancy" in text, text)
    require("replica-2(unavailable)" in c.tool("volume", "list", "--wide").stdout, "no mark")

    c.restart("replica-2")
    c.wait_healthy()


def restored_layouts(t):
    def restore(backup, name, *options):
        done = c.tool("backup", "restore", target, backup, name, "--json", *options)
        volume = json.loads(done.stdout)
        warns = "could not give" in done.stderr
        require(warns == ("could not give" in str(volume["warnings"])), done)
        return volume["erasure"] or volume["replicas"], warns

    target, c = t.path("layouts"), t.cluster()
    c.small()
    for name, *layout in ("one", *ONE), ("coded", "--erasure", "2+1"):
        c.tool("volume", "create", name, "1M", *layout)
        c.tool("backup", "create", name, target)
    require("left for data with the erasure code" in c.tool("status").stdout, "no layout")
    require(restore("one", "single") == (1, False), "the replicas are not inherited")
    require(restore("coded", "same") == ("2+1", False), "the code is not inherited")
    require(restore("coded", "copies", "--replicas", 3) == (3, False), "--replicas has no effect")
    one_lost_disk(c)
    c.tool("disk", "set", "replica-3", "class", "witness")
    require(restore("coded", "two") == (2, True), "a missing host needs a warning")


def one_handshake(a):
    """The kernel lists a closed connection for a minute."""
    server = a.node("manager")["client_address"]

    def client_ports():
        lines = run(["ss", "-Htan", f"( src {server} or dst {server} )"]).stdout.splitlines()
        return {end for line in lines for end in line.split()[3:5]} - {server, "0.0.0.0:*"}

    def count_connections():
        before = client_ports()
        a.qbd("volume", "show", "db")
        return len(client_ports() - before)

    # A daemon may connect at the same time.
    counts = [count_connections() for _ in range(5)]
    require(min(counts) <= 1, f"a command that only reads makes {counts} connections")


def scenario(t):
    a = Host(t, "a")
    a.init("--class", "slow")
    a.qbd("disk", "add", a.disk(2), *SMALL, "--class", "fast")
    classes(a)
    one_handshake(a)
    plain_words(a)
    top(t, a)
    script_with_token(t, a)
    plain_http(a)
    restored_classes(t, a)
    remembered_backups(t, a)
    restored_layouts(t)


main(scenario)
