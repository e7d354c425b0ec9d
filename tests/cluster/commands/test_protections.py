#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs every changing command beside a volume with all protections.

A command that lowers one must ask on a terminal, must warn or ask for --yes without one, and must
name that protection. measure() is the judge. It only reads the lists, and shares nothing with the
manager's comparison.
"""
import dataclasses
import os
import re
import shlex
import subprocess

from qbdtest import QBD, SCALE, main, require, run, say, wait_until
from sites import Site

READING = """
    volume list, volume show, snapshot list, snapshot diff, schedule list, trash list, backup list,
    backup verify, backup open, cluster get, disk list, disk show, host list, host show, host name,
    host ok-to-stop, mirror list, site list, orphan list, user list, client list, status, top,
    events, metrics, config export, trace, doctor, support-bundle"""
# These commands never send a change to the managers of a cluster of hosts.
UNRELATED = "local, pki, bench"

# The words of which a question or a warning must have one.
WORDS = {
    "copies": "replica|all its data",
    "spread": "rack|replica|all its data",
    "catalog": "catalog",
    "snapshots": "snapshot",
    "backups": "backup",
    "schedule": "schedule",
    "kept snapshots": "snapshots",
    "kept backups": "backups",
    "history": "for only|keeps only",
    "frequency": "only every",
    "target": "backups",
    "encryption": "encryption",
    "key": "key file|encryption",
    "mirror": "mirror",
    "rounds": "only every",
    "trash time": "trash",
    "trash": "trash|deleted",
    "healing": "replaces the replicas",
    "wire": "encryption",
}
NIGHTLY = "--every 1d --keep 7 --backup {target} --keep-backups 9 --key-file {key}"
TEMPLATE = f"schedule set --template nightly {NIGHTLY}"
OWN = f"schedule set db --name nightly {NIGHTLY}"
FOLLOW = "volume set db schedule nightly"


@dataclasses.dataclass
class Row:
    """A command runs on the host a1, or on the host that it begins with, as in "b1: site list"."""

    command: str
    lowers: str = ""  # The protections, with commas.
    undo: tuple = ()
    needs_yes: bool = False  # Otherwise a script without --yes must still work.
    is_refused: bool = False  # It is only for another situation, such as a disaster.


def schedule_rows(command, undo):
    def row(old, new, lowers, needs_yes=False):
        return Row(command.replace(old, new), lowers, (undo,), needs_yes)

    backups = " --backup {target} --keep-backups 9 --key-file {key}"
    return [
        row("--keep 7", "--keep 8", ""),
        row("--keep 7", "--keep 2", "kept snapshots,history"),
        row("--keep-backups 9", "--keep-backups 8", "kept backups"),
        row("--keep-backups 9", "", "kept backups", needs_yes=True),
        row("--every 1d", "--every 2d", "frequency"),
        row("--every 1d", "--every 6h", "history"),
        row("--backup {target}", "--backup {target}2", "target"),
        row("--key-file {key}", "--key-file {key}2", "key"),
        row("--key-file {key}", "", "encryption,key", needs_yes=True),
        row(backups, "", "target", needs_yes=True),
    ]


ROWS = [
    *schedule_rows(TEMPLATE, TEMPLATE),
    *schedule_rows(OWN, FOLLOW),
    Row(OWN.replace("--keep 7", "--keep 8")),
    Row(FOLLOW, "kept snapshots,history", needs_yes=True),
    Row("schedule delete db --name nightly", "schedule", (FOLLOW,)),
    Row("schedule delete --template nightly", undo=(TEMPLATE, FOLLOW)),
    Row("schedule resume --all"),
    Row("volume create wal 4M"),
    Row("schedule set db,wal --name pair --every 1d --keep 2"),
    Row("schedule set wal --name pair --every 1d --keep 2", "schedule", needs_yes=True),
    Row("schedule set wal,db --name pair --every 1d --keep 2"),
    Row("schedule delete wal --name pair", "schedule", needs_yes=True),
    Row("volume set db replicas 2", "copies", ("volume set db replicas 3",)),
    Row("config apply {dir}/fewer.json", "copies", ("volume set db replicas 3",), needs_yes=True),
    Row("volume set db class any"),
    Row("volume resize db 8M"),
    Row("volume allow db a2"),
    Row("volume disallow db a2"),
    Row("volume rename db other", is_refused=True),
    Row("volume move db --from a1-disk1 --to a2-disk1", is_refused=True),
    Row("volume export db@mine {dir}/image.raw"),
    Row("volume import {dir}/image.raw imported"),
    Row("volume clone db@mine clone"),
    Row("volume flatten clone"),
    Row("volume claim clone"),
    Row("volume rollback db@mine", needs_yes=True),
    Row("attach wal --socket"),
    Row("detach wal"),
    Row("libvirt take-over guest", is_refused=True),
    Row("scrub --now --volume db"),
    Row("snapshot create db@second"),
    Row("backup create db@second {dir}/manual"),
    Row("backup restore {dir}/manual db@second restored --schedule nightly"),
    Row("backup prune {dir}/manual --keep 1", "backups", needs_yes=True),
    Row("snapshot delete db@second", "snapshots", needs_yes=True),
    Row("volume delete wal imported", needs_yes=True),
    Row("trash delete wal", "trash", needs_yes=True),
    Row("trash empty", "trash", needs_yes=True),
    Row("cluster set keep-trash 1h", "trash time", ("cluster set keep-trash 1d",)),
    Row("cluster set heal-after 1d", "healing", ("cluster set heal-after 15m",)),
    Row("cluster set encrypt-data off", "wire", ("cluster set encrypt-data on",)),
    Row("cluster set rebalance off"),
    Row("host rack a2 r1", "spread", ("host rack a2 r2",)),
    Row("host maintenance a2 on", undo=("host maintenance a2 off",)),
    Row("host manage-volumes a2 on", is_refused=True),
    Row("host remove a2", is_refused=True),
    Row("a3: host demote"),
    Row("a3: host promote"),
    Row("a3: host restart"),
    Row("a3: cluster renew"),
    Row("a3: cluster stop", undo=("a3: cluster start",)),
    Row("cluster start"),
    Row("cluster run --kubernetes", is_refused=True),  # It is only for a pod, and never ends there.
    Row("cluster reconnect {address}"),
    Row("cluster upgrade"),
    Row("cluster init {dir}/unused", is_refused=True),
    Row("cluster join invalid", is_refused=True),
    Row("cluster recover-manager", is_refused=True),
    Row("cluster rebuild-catalog", is_refused=True),
    Row("recover --volume db --from a1-disk1", is_refused=True),
    Row("orphan delete 1", is_refused=True),
    Row("rebuild a2-disk1", is_refused=True),
    Row("disk set a2-disk1 class ssd"),
    Row("disk grow a1-disk1 --capacity 5G"),
    Row("disk add {dir}/spare --wal-size 64M --extent-size 64M --capacity 1G"),
    Row("disk drain a1-disk2"),
    Row("disk remove a1-disk2"),
    Row("disk adopt {dir}/unused", is_refused=True),
    Row("user add ann"),
    Row("user password ann"),
    Row("user delete ann"),
    Row("client add guest {dir}/guest"),
    Row("client remove guest"),
    Row("b1: site set a rate 50M"),
    Row(
        "b1: mirror add db --from a --every 2h",
        "rounds",
        ("b1: mirror add db --from a --every 1h",),
    ),
    Row("mirror demote db", "mirror", ("site add b {token_of_b}", "mirror promote db --cancel")),
    Row("b1: mirror promote db", is_refused=True),
    Row("b1: site remove a", "mirror"),
    Row("b1: site add a {token_of_a}"),
    Row("mirror remove db", "mirror", ("mirror add db --to b",)),
    Row("volume delete db", "copies,spread,snapshots,schedule,mirror", needs_yes=True),
    Row("volume undelete db"),
    Row("cluster token --revoke {token_id}", "mirror"),
    Row("disk remove a3-disk1 --force", "copies,spread,catalog", needs_yes=True),
]


def names(text):
    return {" ".join(name.split()) for name in text.split(",") if name}


def all_commands():
    for noun in re.findall(r"(?m)^  ([a-z-]+) ", run([QBD, "--help"]).stdout):
        usage = run([QBD, noun, "--help"]).stdout
        has_verbs = usage.startswith(f"Usage: qbd {noun} VERB") and noun not in names(UNRELATED)
        yield from (f"{noun} {v}" for v in re.findall(r"(?m)^  ([a-z-]+) ", usage) if has_verbs)
        yield from [] if has_verbs else [noun]


def check_table():
    commands = set(all_commands())
    require(len(commands) > 70, f"the help lists only {commands}")
    for command in commands - names(READING) - names(UNRELATED):
        has_row = any(re.match(rf"(\w+: )?{command}( |$)", row.command) for row in ROWS)
        require(has_row, f"qbd {command} needs a row in ROWS, or a place in READING")


def seconds(text):
    return int(text[:-1]) * {"s": 1, "m": 60, "h": 3600, "d": 86400}[text[-1]]


class World:
    def __init__(self, t):
        self.a, self.b = Site(t, "a"), Site(t, "b", 1)
        self.hosts = {host.name: host for host in self.a.hosts + self.b.hosts}
        self.values = {"dir": t.dir, "target": t.path("backups"), "key": t.path("key")}
        self.values["address"] = self.a.hosts[0].address
        self.values["token_of_a"] = self.a.hosts[0].token("--role", "site", "--name", "b")
        self.values["token_of_b"] = self.b.hosts[0].token("--role", "site", "--name", "a")
        self.values["token_id"] = self.site_tokens(self.a)[0]
        for name in "key", "key2":
            with open(t.path(name), "w", opener=lambda p, flags: os.open(p, flags, 0o600)) as f:
                f.write(os.urandom(32).hex())
        with open(t.path("fewer.json"), "w") as f:
            f.write('{"version": 1, "volumes": {"db": {"replicas": 2}}}')

        for command in (
            *(f"host rack a{i} r{i}" for i in (1, 2, 3)),
            TEMPLATE,
            "volume create db 4M --schedule nightly",
            "snapshot create db@mine",
            "backup create db@mine {dir}/manual",
            "mirror add db --to b",
            "b1: site add a {token_of_a}",
            "b1: mirror add db --from a --replicas 1 --every 1h",
        ):
            run(self.argv(command))

    def argv(self, command):
        host, _, words = command.rpartition(": ")
        return self.hosts[host or "a1"].argv(*shlex.split(words.format(**self.values)))

    def site_tokens(self, site):
        return [t["id"] for t in site.json("cluster", "token", "--list") if t["role"] == "site"]

    def follows(self, name):
        """Returns true if the schedules have taken the last change of their template."""
        keys = "every", "keep", "keep_backups", "target", "key_file"
        templates = [t for t in self.a.json("schedule", "list", "--templates") if t["name"] == name]
        followers = [s for s in self.a.json("schedule", "list") if s.get("template") == name]
        return all(s[k] == t[k] for s in followers for t in templates for k in keys)

    def measure_schedules(self):
        wait_until("the schedules follow", lambda: self.follows("nightly"), 60, 0.1)
        own = [
            s for s in self.a.json("schedule", "list") if "db" in s.get("volumes", [s["volume"]])
        ]
        facts = {"schedule": len(own)}
        for s in (s for s in own if s["name"] == "nightly"):
            facts["kept snapshots"] = s["keep"]
            facts["history"] = s["keep"] * s["every_seconds"]
            facts["frequency"] = -s["every_seconds"]
            facts["target"] = s["target"] == self.values["target"]
            if s["target"]:
                facts["kept backups"] = s["keep_backups"]
                facts["encryption"] = bool(s["key_file"])
                facts["key"] = s["key_file"] == self.values["key"]
        return facts

    def measure_mirror(self):
        """The secondary needs the site, and the primary needs a token for it."""
        mirrors = [
            (site, m)
            for site in (self.a, self.b)
            for m in site.json("mirror", "list")
            if m["site"] and "db" in m["volumes"]
        ]
        n_working = sum(
            bool(self.site_tokens(site) if m["role"] == "primary" else site.json("site", "list"))
            for site, m in mirrors
        )
        return {"mirror": n_working, "rounds": -self.b.mirror()["every_seconds"]}

    def measure(self):
        """Returns a number for each protection of db. A higher number is better."""
        a = self.a
        db = next((v for v in a.json("volume", "list") if v["name"] == "db"), None)
        racks = {host["name"]: host["rack"] for host in a.json("host", "list")}
        rack_of_disk = {disk["name"]: racks[disk["host"]] for disk in a.json("disk", "list")}
        disks = [name for name in (db["disks"] if db else []) if name in rack_of_disk]
        snapshots = [s["name"] for s in a.json("snapshot", "list") if s["volume"] == "db"]
        settings = a.json("cluster", "get")
        return {
            "copies": min(db["replicas"], len(disks)) if db else 0,
            "spread": len(set(rack_of_disk.values())) if db else 0,
            "catalog": len({name.split("-")[0] for name in rack_of_disk}),  # One for each host.
            "snapshots": len({"mine", "second"} & set(snapshots)),
            "backups": len(a.json("backup", "list", f"{self.values['dir']}/manual")),
            "trash": len({"wal", "imported"} & {v["name"] for v in a.json("trash", "list")}),
            "trash time": seconds(settings["keep-trash"]),
            "healing": -seconds(settings["heal-after"]),
            "wire": settings["encrypt-data"] == "on",
            **self.measure_schedules(),
            **self.measure_mirror(),
        }


def on_terminal(argv, answer):
    ours, theirs = os.openpty()
    os.write(ours, f"{answer}\n".encode())
    result = subprocess.run(argv, stdin=theirs, capture_output=True, text=True, timeout=120 * SCALE)
    os.close(ours)
    os.close(theirs)
    return result


def in_script(argv):
    options = {"capture_output": True, "text": True, "timeout": 120 * SCALE}
    return subprocess.run(argv, input="correct horse", **options)


def require_names(row, lowered, text):
    for protection in lowered:
        require(re.search(WORDS[protection], text), f"{row.command} hides {protection}: {text}")


def play(world, row, before):
    """Returns the protections after the row."""
    argv = world.argv(row.command)
    if row.lowers:
        declined = on_terminal(argv, "n")
        require(declined.returncode == 1 and "[y/N]" in declined.stderr, f"it must ask: {declined}")
        require(world.measure() == before, f"{row.command} has acted although it was declined")

    result = in_script(argv)
    text = result.stderr
    if row.needs_yes:
        require(result.returncode == 1 and "--yes" in text, f"it must ask for --yes: {result}")
        text += result.stdout  # qbd config apply names the protections in its plan.
        result = in_script([*argv, "--yes"])
        text += result.stderr
    say(f"{row.command}\n{text}".strip())
    require((result.returncode != 0) == row.is_refused, result)

    after = world.measure()
    lowered = {name for name in before if after.get(name, before[name]) < before[name]}
    require(lowered == names(row.lowers), f"{row.command} has lowered {lowered}")
    require_names(row, lowered, text)
    require(lowered or "warning: this" not in text, f"{row.command} warns in vain")

    for command in row.undo:
        run([*world.argv(command), *["--yes"] * ("cluster start" not in command)])
    return world.measure() if row.undo else after


def scenario(t):
    check_table()
    world = World(t)
    facts = world.measure()
    for row in ROWS:
        facts = play(world, row, facts)

    say("a forced removal names the majorities that it takes, and the answer yes continues")
    result = on_terminal(world.argv("disk remove a2-disk1 --force"), "y")
    for words in "no manager can lead", "the majority of the replicas":
        require(words in result.stderr.split("[y/N]")[0], result)
    require("not confirmed" not in result.stderr, result)


main(scenario)
