#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Each of three hosts is switched off in turn, while a second site mirrors a coded volume."""
from coded import CODE, LOAD
from hosts import refused
from qbdtest import main, require, run, verify, wait_until
from sites import Site, follow_guide
from two_servers import stop


def wait_status(host, what, condition):
    wait_until(what, lambda: condition(host.json("status")), 60, 0.3)


def lacks_fragments(status):
    return status["leader"] and any(p["code"] == "fragments_missing" for p in status["problems"])


def switch_off(t, absent, desk):
    load = t.load(desk.uri("db"), *LOAD)
    load.wait_progress(20)
    desk.qbd("host", "ok-to-stop", absent.name)
    stop(absent)
    load.wait_progress(20, 90)
    wait_status(desk, "the status names the risk", lacks_fragments)
    shown = desk.json("volume", "show", "db")
    require(shown["may_fail"] == 0, f"the status promises too much: {shown}")
    result = desk.qbd("host", "ok-to-stop", desk.name, check=False)
    require(result.returncode == 1, f"a second host may stop: {result}")
    desk.qbd("snapshot", "create", f"db@{absent.name}")
    desk.qbd("volume", "create", absent.name, "4M", CODE)
    t.write_random(desk.uri(absent.name), f"{absent.name}.data", 1)
    absent.qbd("cluster", "start")
    wait_status(desk, "the health is ok", lambda status: status["health"] == "ok")
    require(load.finish()["lost"] == 0, "requests of the client have failed")


def mirror_into_a_coded_volume(t, a, b):
    """The second round changes only halves of stripes. Site.mirror() takes the first by name."""
    b.qbd("volume", "create", "copy", "4M", "--replicas", 1)
    t.write_random(b.uri("copy"), "copy", 1)
    b.qbd("mirror", "add", "copy", "--to", "a")
    a.qbd("mirror", "add", "copy", "--from", "b", "--every", "5s", CODE)
    a.catch_up()
    run(["qemu-io", "-f", "raw", "-c", "write 4k 4k", "-c", "discard 16k 4k", b.uri("copy")])
    a.catch_up()
    a.qbd("volume", "clone", "copy", "drill")
    require(a.json("volume", "show", "copy")["erasure"] == "2+1", "the secondary is not coded")
    run(["qemu-img", "compare", "-f", "raw", "-F", "raw", a.uri("drill"), b.uri("copy")])


def scenario(t):
    a, b = Site(t, "a"), Site(t, "b", 1)
    a.qbd("volume", "create", "db", "16M", CODE)
    for change in ("replicas", 1), ("replicas", 3), ("erasure", "none"):
        refused(a.qbd("volume", "set", "db", *change, check=False), "clone it")
    follow_guide("Pair the sites", a, b)
    a.qbd("mirror", "add", "db", "--to", "b")
    b.qbd("mirror", "add", "db", "--from", "a", "--every", "5s", "--replicas", 1)
    wait_status(a, "the health is ok", lambda status: status["health"] == "ok")
    for absent, desk in zip(a.hosts, a.hosts[1:] + a.hosts):
        switch_off(t, absent, desk)
    b.catch_up()
    b.qbd("volume", "clone", "db", "drill")
    verify(b.uri("drill"), t.path("model"))

    mirror_into_a_coded_volume(t, a, b)
    stop(a.hosts[1])
    verify(a.uri("db"), t.path("model"))
    for host in a.hosts:
        t.compare(a.uri(host.name), f"{host.name}.data")


main(scenario)
