#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The README and the guide show what their commands really print on a terminal.

This covers the quick start, the deployment and the replacement of a disk. The servers have
directories instead of drives, small logs, and no systemd.

The comparison ignores the white space, and the values in VARYING. A line "..." on a page stands for
any lines.
"""
import fcntl
import os
import pty
import re
import select
import shutil
import struct
import termios

from guide import session
from hosts import enter_network, ip, make_host, make_switch
from qbdtest import BIN, Failure, eventually, main, require, say, wait_until

COLUMNS = 96
SMALL = "--wal-size 64M --extent-size 64M"
SIZE = r"[\d.]+ ?(?:bytes|B|[KMGTP]iB)"
# Where a page has the first pattern, the output may have any value of the second.
VARYING = [
    (r"\b\d+ ?GiB", None),  # A whole number is the size of a volume, so it must be equal.
    (rf"(?!0 bytes/s){SIZE}/s", rf"(?!0 bytes){SIZE}/s"),
    (r"0 bytes/s", None),
    (SIZE, SIZE),
    (r"[1-9]\d* writes", r"[1-9]\d* writes"),
    (r"\d+ %", r"\d+ %"),
    (r"\d+ (?:ms|s|min)\b(?=:)", r"\d+ (?:ms|s|min)"),
    (r"127\.0\.0\.1:\d+", r"127\.0\.0\.1:\d+"),
    (r"[\da-f]{8}-[\da-f-]{27}", r"[\da-f]{8}-[\da-f-]{27}"),
    (r"/var/tmp/demo/run", r"(?:/var/tmp/demo/run|/tmp/qbd-[\w-]+)"),  # A long path gets a link.
    (r"\bTOKEN\b", r"qbd1-\S+"),
    (r"host\d-manager leads", r"host\d-manager leads"),
    (r"https://192\.0\.2\.1\d", r"https://192\.0\.2\.1[123]"),  # The leader has the page.
    (r"automatic", r"(?:automatic|host\d-disk\d|replica-\d)"),  # The copy may have begun.
]
# These commands change nothing. They are repeated until the cluster has reached the page's state.
REPORT = re.compile(r"qbd (status|\w+ list|.* --dry-run)")
PLAN_ROWS = re.compile(r"(?<=BLOCKED_BY\n)(.* - *\n)+")
# A terminal erases the progress. The other lines appear only on a slow machine, or on tmpfs.
NOISE = re.compile(r"^.*\r\033\[K|^(qbd.*waiting up to \d+ s|note: +disks that can lose).*\n", re.M)


def pattern_of(shown):
    """Returns a regular expression for the output, with one space after each word."""
    varying = "|".join(f"({on_page})" for on_page, _ in VARYING)

    def translate(found):
        return found.lastindex and VARYING[found.lastindex - 1][1] or re.escape(found[0])

    pieces = re.split(r"(?m)^\.\.\.\n", shown)
    return "(?:.* )?".join(re.sub(f"{varying}|.", translate, words(piece)) for piece in pieces)


def words(text):
    """The order of a plan's rows depends on the ids of the volumes, so they are sorted."""
    text = PLAN_ROWS.sub(lambda rows: "".join(sorted(rows[0].splitlines(True))), text)
    return "".join(f"{word} " for word in text.split())


class Terminal:
    """A shell on a terminal. `changes` maps words of the pages to those that the test needs."""

    def __init__(self, t, changes, prefix=(), **environment):
        self.changes = changes
        self.screen, device = pty.openpty()
        fcntl.ioctl(device, termios.TIOCSWINSZ, struct.pack("4H", 50, COLUMNS, 0, 0))
        commands, self.keyboard = os.pipe()
        loop = f'exec <&1; while read -rd "" -u {commands} c; do eval "$c"; echo "<exit $?>"; done'
        t.popen(
            [*prefix, "bash", "-c", loop],
            stdout=device,
            stderr=device,
            pass_fds=[commands],
            cwd=t.dir,
            env=os.environ | environment | {"PATH": f"{BIN}:{os.environ['PATH']}"},
        )
        os.close(device)
        os.close(commands)

    def run(self, command):
        """Returns the output. It answers each question with yes."""
        for on_page, in_test in self.changes.items():
            command = command.replace(on_page, in_test)
        os.write(self.keyboard, command.encode() + b"\0")
        output = bytearray()

        def read_status():
            if select.select([self.screen], [], [], 1)[0]:
                output.extend(os.read(self.screen, 4096))
                if output.endswith(b"[y/N] "):
                    os.write(self.screen, b"y\n")
            return re.fullmatch(r"(?s)(.*)<exit (\d+)>\r\n", output.decode())

        text, status = wait_until(f"the end of {command}", read_status, 120, 0).groups()
        text = NOISE.sub("", text.replace("\r\n", "\n")).replace(" --no-systemd", "")
        for on_page, in_test in self.changes.items():
            text = text.replace(in_test, on_page)
        require(status == "0", f"{command.strip()} has exited with {status}:\n{text}")
        return text

    def check(self, command, shown):
        """Returns the output."""

        def compare():
            text = self.run(command)
            if not re.fullmatch(pattern_of(shown), words(text)):
                raise Failure(f"the page shows\n$ {command}{shown}but the output is\n{text}")
            return text

        say(f"$ {command.strip()}")
        return eventually(compare) if REPORT.match(command) else compare()

    def follow(self, page, heading):
        for command, shown in session(page, heading):
            # A move prints its plan only once, so the manager must already know the new disk.
            if re.fullmatch(r"qbd (rebuild|disk drain) \S+\n", command):
                plan = shown[: PLAN_ROWS.search(shown).end()]
                self.check(command.replace("\n", " --dry-run\n"), f"{plan}...\n")
            self.check(command, shown)

    def await_health(self):
        eventually(lambda: self.run("qbd status --check"), 60)


def local_terminal(t, name):
    """Returns a terminal in whose /var/tmp/demo a local cluster may run."""
    t.cluster(f"{name}/demo")
    os.mkdir(t.path(name))
    changes = {
        "/var/tmp": t.path(name),
        "local start": f"local start --no-polling {SMALL}",
        "local restart": "local restart --no-polling",
        "local add": "local add --no-polling",
    }
    return Terminal(t, changes)


def await_writes(t):
    """Waits until the journal of qbd bench has counted further acknowledged writes."""

    def count():
        with open(t.path("writes"), "rb") as f:
            return int.from_bytes(f.read(80)[72:], "little")

    wait_until("the journal exists", lambda: os.path.exists(t.path("writes")))
    target = count() + 100
    wait_until("the writer goes on", lambda: count() >= target)


def readme(t):
    terminal = local_terminal(t, "readme")
    for command, shown in session("../../README", "Try it"):
        terminal.check(command, shown)
        if re.match("qbd (bench|local kill)", command):
            await_writes(t)
    terminal.run("qbd local stop")


def quick_start(t):
    terminal = local_terminal(t, "quick-start")
    for heading in "Start the cluster", "Write and read data", "Kill a replica", "Replace a disk":
        terminal.follow("quick-start", heading)
        terminal.await_health()
    terminal.follow("quick-start", "Watch the cluster heal")
    terminal.follow("quick-start", "Stop the cluster")


def host_terminal(t, host):
    options = f"--no-systemd --name {host.name} {SMALL}"
    changes = {
        "/srv/qbd/": f"{host.dir}-directory-",
        "/dev/sd": f"{host.dir}-sd",
        "cluster init": f"cluster init {options}",
        "qbd cluster join": f"qbd cluster join {options}",
        "disk add": f"disk add {SMALL}",
    }
    idle = {f"QBD_{daemon}_OPTIONS": "--no-polling" for daemon in ("REPLICA", "NBDSERVER")}
    return Terminal(t, changes, host.prefix, QBD_ROOT=host.dir, **idle)


def deploy(hosts, terminals):
    init, (join, shown), create = session("deploy", "Set up the cluster")
    token = re.search(r"qbd cluster join (\S+)", terminals[0].check(*init))[1]
    terminals[1].check(join.replace("TOKEN", token), shown)
    terminals[2].run(f"qbd cluster join {hosts[0].token()} /srv/qbd/disk1")
    terminals[0].check(*create)
    terminals[0].follow("deploy", "Check the cluster")


def replace_disks(hosts, terminals):
    # The manager must move no replica by itself, because the page lists the replicas of a disk.
    terminals[0].run("qbd cluster set rebalance off")
    terminals[0].run("qbd bench db --workload seq-write --ops 4 --overwrite")

    hosts[2].kill("*-disk1")
    wait_until("the replica has ended", lambda: not any(hosts[2].pids("*-disk1")))
    shutil.rmtree(f"{hosts[2].dir}-directory-disk1")
    terminals[2].follow("maintenance", "Replace a lost disk")
    terminals[2].await_health()

    terminals[0].run("qbd disk add /dev/sdc")
    terminals[0].follow("maintenance", "Drain a disk that still works")


def scenario(t):
    ip("link set lo up")
    readme(t)
    quick_start(t)

    make_switch()
    hosts = [make_host(t, number) for number in (1, 2, 3)]
    terminals = [host_terminal(t, host) for host in hosts]
    deploy(hosts, terminals)
    replace_disks(hosts, terminals)


enter_network()
main(scenario)
