#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The commands take lists of volumes. They check all volumes first, and can be repeated."""
from qbdtest import QBD, eventually, main, require, say, wait_until


def write(c, text):
    for volume in "db", "wal":
        client = c.hold(c.uri_of(volume))
        client.pwrite(f"{volume} {text}".ljust(4096).encode(), 0)
        client.shutdown()


def require_text(c, names, text):
    for name, origin in zip(names.split(","), ("db", "wal")):
        client = c.hold(c.uri_of(name))
        found = client.pread(4096, 0).decode().strip()
        client.shutdown()
        require(found == f"{origin} {text}", f"{name} has '{found[:40]}' instead of '{text}'")


def snapshots(c):
    return sorted(f"{s['volume']}@{s['name']}" for s in c.json("snapshot", "list") if s["name"])


def refuses(c, command, *texts):
    def state():
        return snapshots(c), [v["name"] for v in c.json("volume", "list")]

    before = state()
    r = c.tool(*command.split(), check=False)
    has_texts = all(text in r.stderr for text in texts)
    require(r.returncode and has_texts, f"{command}: {r.stdout}{r.stderr}")
    require(state() == before, f"{command} has changed something")


def take(t, c):
    write(c, "old")
    first, second = c.json("snapshot", "create", "db,wal@s")
    require(first["id"] == second["id"] and second["volume"] == "wal", (first, second))
    write(c, "new")
    c.tool("snapshot", "create", "wal@apart")
    refuses(c, "snapshot create db,wal@apart", "volume wal: it already has")
    refuses(c, "snapshot create db,db@x", "twice")
    refuses(c, "snapshot create db,none@x", "no volume none")
    c.tool("snapshot", "create", "db@apart")
    require("snapshots s of db,wal" in c.tool("events").stdout, "the event is missing")


def clone(t, c):
    refuses(c, "volume clone db,wal@apart a,b", "not taken together")
    refuses(c, "volume clone db,wal@s a", "needs a new name")
    refuses(c, "volume clone db,wal@s a,db", "db already exists")
    c.tool("volume", "clone", "wal@s", "b")
    refuses(c, "snapshot delete db,wal@s --yes", "clones need wal@s")
    refuses(c, "volume clone db,wal@s a,b", "b already exists")
    c.tool("volume", "delete", "b", "--now", "--yes")
    require(len(c.json("volume", "clone", "db,wal@s", "a,b")) == 2, "a clone is not listed")
    require_text(c, "a,b", "old")
    refuses(c, "volume clone db,wal@s a,b", "already exists")
    before = snapshots(c)
    c.tool("volume", "clone", "db,wal", "c,d")
    require_text(c, "c,d", "new")
    require(snapshots(c) == before, snapshots(c))


def roll_back(t, c):
    client = c.hold(c.uri_of("wal"))
    refuses(c, "volume rollback db,wal@s --yes", "volume wal is in use")
    require_text(c, "db,wal", "new")
    client.shutdown()
    eventually(lambda: c.tool("volume", "rollback", "db,wal@s", "--yes"))
    require_text(c, "db,wal", "old")


def back_up(t, c):
    target, before = t.path("backups"), snapshots(c)
    refuses(c, f"backup create db,wal@apart {target}", "not taken together")
    slow = t.popen([QBD, "backup", "create", "db,wal", target, "--rate=1B", f"--dir={c.dir}"])
    wait_until("the backup has its snapshots", lambda: len(snapshots(c)) == len(before) + 2)
    slow.kill()
    slow.wait()
    first = c.json("backup", "create", "db,wal", target)
    write(c, "saved")
    second = c.json("backup", "create", "db,wal", target)
    require([b["parent"] for b in second] == [b["name"] for b in first], second)
    require(snapshots(c) == before, f"snapshots are left: {snapshots(c)}")
    for b in first:
        path = f"/v1/volumes/{b['volume_id']}/snapshots/{b['id']}?bookmark=true"
        require(c.call("GET", path)[0] == 404, "the old bookmark stays")
    shared, name = second[0]["id"], second[0]["snapshot"]
    refuses(c, f"backup restore {target} {shared} e", "several volumes")
    refuses(c, f"backup prune {target} {shared} --yes", "several volumes")
    refuses(c, f"backup restore {target} db,wal@{name} e,db", "db already exists")
    c.tool("backup", "restore", target, f"db,wal@{shared}", "e,f")
    require_text(c, "e,f", "saved")


def delete(t, c):
    refuses(c, "snapshot delete db,wal@apart --yes", "not taken together")
    c.tool("snapshot", "create", "db,wal@rescue")
    c.tool("volume", "clone", "db,wal@rescue", "g,h")
    c.tool("volume", "delete", "g", "h", "--yes")
    c.tool("snapshot", "delete", "db,wal@rescue", "--yes")  # Clones in the trash only defer it.
    c.tool("snapshot", "delete", "db@apart", "--yes")
    c.tool("snapshot", "delete", "db,wal@apart", "--yes")
    c.tool("snapshot", "delete", "db,wal@s", "--yes", "--deferred")
    require(snapshots(c) == [], snapshots(c))


def schedule(t, c):
    target = t.path("scheduled")
    c.tool("schedule", "set", "db,wal", "--every=1d", "--keep=1", "--backup", target)
    name = wait_until("the backups", lambda: c.json("schedule", "list")[0]["last_backup"], 60, 0.3)
    require("db,wal" in c.tool("schedule", "list").stdout, "the list is not shown")
    c.tool("backup", "restore", target, f"db,wal@{name}", "g,h")
    require_text(c, "g,h", "saved")
    unnamed = "ends the schedule", "although the command does not name each of them"
    refuses(c, f"schedule set wal --every=1d --keep=1 --backup {target}", "(volume db)", *unnamed)
    refuses(c, "schedule set a,wal --every=1d --keep=1", "another schedule with this name")
    refuses(c, "schedule delete db", "(volumes ", "wal", *unnamed)
    c.tool("schedule", "delete", "wal,db")
    require(c.json("schedule", "list") == [], "the schedule stays")


def scenario(t):
    c = t.cluster()
    c.small("--volume", "db", "--size", "16M", "--no-polling")
    c.create("wal", "8M")
    for step in take, clone, roll_back, back_up, delete, schedule:
        say(step.__name__.replace("_", " "))
        step(t, c)


main(scenario)
