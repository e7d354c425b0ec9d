#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Changes a volume's voters at a bad moment or with the wrong file.

The front end restarts during a rebuild, two replicas are added at once, commands use an old
configuration, and a lost disk returns with its old identity.
"""
import os
import shutil
import time

from qbdtest import BIN, REPLICAS, main, nbd_go, require, run, say, socket_path, wait_until


def begin(t, c, *args):
    return t.popen(
        [os.path.join(BIN, "qbd"), "rebuild", "--dir", c.dir, *args],
        stdout=open(t.path("rebuild.out"), "a"),
        stderr=open(t.path("rebuild.out"), "a"),
    )


def finish(t, *commands):
    for p in commands:
        p.wait(120)
        with open(t.path("rebuild.out")) as f:
            require(p.returncode == 0, f"qbd rebuild: {f.read()[-2000:]}")


def with_file(c, file, command, *args):
    """As on real machines."""
    return run([os.path.join(BIN, "qbd"), command, "--cluster", file, *args], check=False)


def refused(r, *words):
    require(
        r.returncode == 1 and all(w in r.stderr for w in words),
        f"refused with {words}: {r.returncode} {r.stdout} {r.stderr}",
    )
    say(f"refused: {r.stderr.strip()}")


def voters(c):
    return c.replica("replica-1")["group"]["voters"]


def identity(c, name):
    return c.component(name)["status"]["identity"]


def front_end_restarts(t, c):
    slow = "resync_floor = 1048576\nresync_ceiling = 4194304\n"
    c.edit_config("lease_ms", slow + "lease_ms")
    c.kill("replica-2")
    c.qbd("wipe", "replica-2")
    c.restart("replica-2")
    rebuild = begin(t, c, "--lost", "replica-2")
    wait_until("it copies", lambda: c.replica("replica-2")["state"] == "resyncing")
    c.kill("nbdserver-1")
    time.sleep(8)  # the lease is over, and the command has looked for a front end
    require(rebuild.poll() is None, "the resync is too fast for this test")
    require(c.status()["holder"] != "qbd-rebuild", "the command holds the volume while it copies")
    c.restart("nbdserver-1")
    wait_until("a client gets in", lambda: nbd_go(socket_path(c.uri), "vol0")[0], 10)
    require(rebuild.poll() is None, "the client got in when the rebuild was over")
    say("the front end came back while the resync went on")
    c.kill("nbdserver-1")  # and for the change nobody is there
    finish(t, rebuild)
    c.edit_config(slow, "")
    c.restart("nbdserver-1")
    c.wait_up_to_date(3)


def wrong_one(t, c):
    """The dead one is replica-3; and a new disk whose identity is not in the file."""
    before = t.path("before.conf")
    shutil.copy(c.config(), before)
    c.kill("replica-3")
    refused(
        c.tool("rebuild", "--lost", "replica-2", check=False),
        "replica-2 is running",
        "replica-3 does not",
        "--live",
    )
    c.qbd("wipe", "replica-3")
    c.restart("replica-3")
    refused(
        with_file(c, before, "rebuild", "--lost", "replica-3"),
        "is not the disk that the configuration names",
        identity(c, "replica-3"),
    )
    c.tool("rebuild", "--lost", "replica-3")
    said = c.tool("rebuild", "--lost", "replica-3").stdout
    require(
        "already done: replica-3 is a voter and has all data; add --live" in said,
        f"what is done is done: {said}",
    )


def two_are_added(t, c):
    names = [c.qbd("add", "replica").stdout.strip() for _ in range(2)]
    finish(t, *[begin(t, c, "--add", n) for n in names])
    require(len(voters(c)) == 5, f"both vote: {voters(c)}")
    c.wait_up_to_date(5)
    finish(t, *[begin(t, c, "--remove", n) for n in names])
    require(len(voters(c)) == 3, f"neither votes: {voters(c)}")
    say("two were added at once, and two were taken out")
    return names


def old_file(t, c, names):
    """replica-2 and replica-3 are replaced by others; who has the old file knows neither."""
    old, status = t.path("old.conf"), "unix:" + os.path.join(
        os.path.realpath(os.path.join(c.dir, "run")), "nbdserver-1.status"
    )
    with open(c.config()) as f:
        text = f.read()
    sections = text.split("\n\n")
    with open(old, "w") as f:
        f.write(
            "\n\n".join(
                s for s in sections if not any(s.startswith(f"[replica {n}]") for n in names)
            )
        )
    for n, onto in zip(REPLICAS[1:], names):
        c.tool("rebuild", "--lost", n, "--onto", onto, "--live")
    c.wait_up_to_date(3)
    # One unknown voter is guessed at; here it is a healthy one.
    half = t.path("half.conf")
    with open(half, "w") as f:
        f.write("\n\n".join(s for s in sections if not s.startswith(f"[replica {names[1]}]")))
    refused(
        with_file(c, half, "rebuild", "--remove", "replica-3", "--frontend", status),
        "--live",
        identity(c, names[1]),
    )
    refused(
        with_file(c, half, "rebuild", "--lost", "replica-3", "--frontend", status),
        "--live",
        identity(c, names[1]),
    )
    c.kill("nbdserver-1")
    time.sleep(3)  # its lease
    refused(
        with_file(c, half, "rebuild", "--remove", "replica-3"),
        "specify its identity: " + identity(c, names[1]),
    )
    text = with_file(c, old, "status").stdout
    require(
        "may be outdated" in text and "is lost" not in text,
        f"of voters that the file does not name it says nothing: {text}",
    )
    r = with_file(c, old, "recover", "--from", "replica-1")
    require(
        r.returncode == 0
        and "nothing was changed" in r.stdout
        and "check that this file is current" in r.stdout,
        f"the plan: {r.stdout} {r.stderr}",
    )
    before = voters(c)
    refused(
        with_file(c, old, "recover", "--from", "replica-1", "--i-accept-data-loss"), "--retired"
    )
    require(voters(c) == before, "the voters are as before")
    c.restart("nbdserver-1")
    # A replacement under the same name: other machines need its new identity.
    c.kill(names[0])
    c.qbd("wipe", names[0])
    c.restart(names[0])
    current = t.path("current.conf")
    shutil.copy(c.config(), current)
    r = with_file(c, current, "rebuild", "--lost", names[0], "--frontend", status)
    require(
        r.returncode == 0
        and f"[replica {names[0]}]\nidentity = {identity(c, names[0])}\naddress = " in r.stdout
        and "\nreplicas = " in r.stdout,
        f"what to write: {r.stdout} {r.stderr}",
    )
    say("the new identity is told")


def old_identity(t, c):
    """A volume that was written to, and one that was only created."""
    conf = t.path("two.conf")
    with open(c.config()) as f:
        text = f.read()
    cluster = text.split("\nid = ", 1)[1].splitlines()[0]
    with open(conf, "w") as f:
        f.write(
            text
            + "\n[volume fresh]\ngroup = 9\nsize = 64M\nreplicas = replica-1 replica-2 replica-3\n"
        )
    run([os.path.join(BIN, "qbd"), "volume", "create", "--cluster", conf, "fresh"])
    was = identity(c, "replica-3")
    c.kill("replica-3")
    c.qbd("wipe", "replica-3")
    run(
        [
            os.path.join(BIN, "qbd-replica"),
            "format",
            "--dir",
            os.path.join(c.dir, "data", "replica-3"),
            "--cluster",
            cluster,
            "--name",
            "replica-3",
            "--identity",
            was,
            "--wal-size",
            "64M",
            "--extent-size",
            "64M",
        ]
    )
    c.restart("replica-3")
    refused(
        with_file(c, conf, "volume", "create", "vol0"),
        "replica-3 has lost",
        "new identity",
        "qbd rebuild --lost replica-3",
    )
    require(
        [g["group"] for g in c.component("replica-3")["status"]["groups"]] == [],
        "it was given nothing",
    )
    r = with_file(c, conf, "volume", "create", "fresh")
    require(r.returncode == 0, f"a creation that was interrupted is finished: {r.stderr}")


def scenario(t):
    c = t.cluster()
    uri = c.start("--size", "256M", "--wal-size", "64M", "--extent-size", "64M")
    old_identity(t, c)
    refused(
        c.tool("rebuild", "--lost", "replica-2", check=False),
        "replica-2 is running and has all data",
        "--live",
    )  # nobody was ever replaced
    c.kill("replica-3")
    c.qbd("wipe", "replica-3")
    c.restart("replica-3")
    c.tool("rebuild", "--lost", "replica-3")
    t.write_random(uri, "data", 96)
    front_end_restarts(t, c)
    wrong_one(t, c)
    names = two_are_added(t, c)
    old_file(t, c, names)
    t.compare(c.uri, "data")


main(scenario)
