#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""`qbd host restart` and `maintenance on` cut off no writer without the operator's consent."""
import json
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import nbd
from hosts import Host, refused
from qbdtest import BIN, BLOCK, SCALE, main, require, say, wait_until

REFUSED = 3
ON_SOCKET = "the client of the attachment's socket"


def connect(uri):
    client = nbd.NBD()
    client.connect_uri(uri)
    return client


def with_options(uri, options):
    return uri.replace("///", f"///{options}", 1)


def under_maintenance(desk):
    return [h["name"] for h in desk.json("host", "list") if h["maintenance"]]


def expect_refusal(desk, host, text):
    """Neither command may change anything. `desk` is another host, which runs `maintenance on`."""
    pids, marked = set(host.pids()), under_maintenance(desk)
    commands = [(host, "restart")]
    if host.name != "client":
        commands.append((desk, "maintenance", host.name, "on"))

    for where, *words in commands:
        for option in [], ["--force"]:
            result = where.qbd("host", *words, *option, check=False)
            refused(result, text, REFUSED)
            require("add --yes; nothing was changed" in result.stderr, result)
    require(set(host.pids()) == pids, f"a daemon of {host.name} has restarted")
    require(under_maintenance(desk) == marked, "a refusal has changed the maintenance")


def maintain(desk, host, *options):
    """Returns the warnings."""
    result = desk.qbd("host", "maintenance", host.name, "on", *options)
    desk.qbd("host", "maintenance", host.name, "off")
    return result.stderr


def each_kind_of_writer_counts(a, b):
    for uri, name in (
        (b.uri("db"), "the remote client 127."),
        (f"nbd+unix:///db?socket={b.sockets}/direct", "front end's unix socket (volume db)"),
        (b.attach_socket("vm"), f"{ON_SOCKET} (volume vm); stop it first"),
    ):
        say(f"a writer uses {uri}")
        writer = connect(uri)
        expect_refusal(a, b, name)
        writer.pwrite(bytes(BLOCK), 0)
        require("gets I/O errors" in maintain(a, b, "--yes"), "--yes hides the warning")
        writer.shutdown()


def a_repeated_maintenance_is_checked(a, b):
    a.qbd("host", "maintenance", "b", "on")
    refused(a.qbd("host", "maintenance", "c", "on", check=False), "--force")

    writers = [connect(b.attach_socket("vm")), connect(b.uri("db"))]
    expect_refusal(a, b, f"(volume db), {ON_SOCKET} (volume vm); stop them first")
    listed = a.json("host", "ok-to-stop", "b")["local_clients"]
    require(listed == [{"volume": "vm", "kind": "attachment", "writes": True}], listed)

    a.qbd("host", "maintenance", "b", "off")
    for writer in writers:
        writer.shutdown()


def only_writers_are_asked_about(a, host, volume):
    uri = host.attach_socket(volume)
    writer, pids = connect(uri), set(host.pids())
    expect_refusal(a, host, f"{ON_SOCKET} (volume {volume})")
    result = host.on_terminal("n\n", "host", "restart")
    require(result.returncode == 1 and "not confirmed" in result.stderr, result)
    require(set(host.pids()) == pids, "the host has restarted without consent")

    for answer, option in ("y\n", []), ("n\n", ["--yes"]):
        writer, pids = connect(uri), set(host.pids())
        result = host.on_terminal(answer, "host", "restart", *option)
        require(result.returncode == 0 and not set(host.pids()) & pids, result)
        require(result.stderr.count("warning:") == 1, result)
        require(result.stderr.count("Continue?") == (0 if option else 1), result)

    say("the writer has lost its connection, and a reader only causes a warning")
    reader = connect(with_options(uri, "+ro"))
    result = host.on_terminal("n\n", "host", "restart")
    require(result.returncode == 0 and f"volume {volume}: {ON_SOCKET}" in result.stderr, result)
    reader = connect(with_options(uri, "+ro"))
    require(ON_SOCKET in host.qbd("host", "restart").stderr, "a script gets no warning")
    del writer, reader


def connect_as_device(host, volume, options=""):
    """The front end takes a client for a kept device if the record's export has +device."""
    uri = host.attach_socket(volume)
    path = Path(host.dir, "attach", f"{host.json('volume', 'show', volume)['id']}.json")
    record = json.loads(path.read_text())
    path.write_text(json.dumps({**record, "export": f"{record['export']}+device"}))

    with socket.socket(socket.AF_UNIX) as control:
        control.connect(f"{host.sockets}/.control")
        control.sendall(path.name.encode())
        require(json.load(control.makefile())["open"], "the socket is closed")
    return connect(with_options(uri, f"+device{options}"))


def a_kept_device_only_pauses(a, b):
    say("the clients are kept devices")
    impatient = connect_as_device(b, "impatient", "+fail-after=29")
    expect_refusal(a, b, "the device with a short fail-after time (volume impatient)")
    impatient.shutdown()

    devices = [connect_as_device(b, "kept"), connect_as_device(b, "patient", "+fail-after=30")]
    require(not maintain(a, b) + b.qbd("host", "restart").stderr, "a kept device causes a warning")
    del devices


class BackgroundRestart:
    def __init__(self, t, argv):
        self.output = Path(t.path("restart-output"))
        with open(self.output, "w") as out:
            self.process = t.popen(argv, stdout=out, stderr=subprocess.PIPE, text=True)

    def wait_for(self, words):
        wait_until(f"the restart says '{words}'", lambda: words in self.output.read_text(), 60, 0.1)

    def expect_refusal(self, text):
        error = self.process.communicate(timeout=180 * SCALE)[1]
        require(self.process.returncode == REFUSED and text in error.splitlines()[-1], error)


def a_writer_appears_during_the_wait(t, a, b):
    say("a writer connects while the restart waits for its turn")
    pids = set(b.pids())
    a.qbd("host", "maintenance", "c", "on")
    restart = BackgroundRestart(t, b.argv("host", "restart"))
    restart.wait_for("waiting: ")

    writer = connect(b.uri("db"))
    a.qbd("host", "maintenance", "c", "off")
    restart.expect_refusal("add --yes; nothing was restarted")
    require(set(b.pids()) == pids and not under_maintenance(a), "the refusal has left a change")
    writer.shutdown()


def refuse_after_the_manager(t, b, disturb, text):
    """The new manager starts only after disturb() has run. The front end is the next daemon."""
    folder = Path(t.path("slow-bin"))
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    shutil.copy(f"{BIN}/qbd", folder)
    for name in "qbd-nbdserver", "qbd-replica":
        (folder / name).symlink_to(f"{BIN}/{name}")
    (folder / "qbd-manager").write_text(
        f'#!/bin/sh\nuntil [ -e {folder}/go ]; do sleep 0.1; done\nexec {BIN}/qbd-manager "$@"\n'
    )
    (folder / "qbd-manager").chmod(0o755)

    frontend = set(b.pids("*-frontend"))
    restart = BackgroundRestart(t, [folder / "qbd", *b.argv("host", "restart")[1:]])
    restart.wait_for("restarting b-manager")
    result = disturb()
    (folder / "go").touch()
    restart.expect_refusal(text)
    require(set(b.pids("*-frontend")) == frontend, "the front end has restarted")
    return result


def a_writer_appears_between_two_daemons(t, a, b):
    say("a writer connects after the restart of the manager")
    outcome = "add --yes; no front end or replica was restarted"
    for marked in ["b"], []:
        a.qbd("host", "maintenance", "b", "on" if marked else "off")
        writer = refuse_after_the_manager(t, b, lambda: connect(b.uri("db")), outcome)
        require(under_maintenance(a) == marked, "the refusal has changed the maintenance")
        writer.pwrite(bytes(BLOCK), 0)
        writer.shutdown()
    require(not maintain(a, a), "another host gets no turn")


def a_hung_front_end_may_have_writers(t, a, b, client):
    say("the front end hangs")
    refuse_after_the_manager(t, b, lambda: b.kill("*-frontend", signal.SIGSTOP), "cannot ask")
    require(not under_maintenance(a), "the refusal has kept the turn")
    refused(a.qbd("host", "maintenance", "b", "on", check=False), "cannot ask b-frontend", REFUSED)

    client.kill("*-frontend", signal.SIGSTOP)
    refused(client.qbd("host", "restart", check=False), "cannot ask client-frontend", REFUSED)
    for host in b, client:
        require("cannot ask" in host.qbd("host", "restart", "--yes").stderr, "there is no warning")


def an_ended_front_end_has_no_writers(a, b, client):
    say("the front end has ended")
    for host in b, client:
        host.kill_frontend()
        require(not host.qbd("host", "restart").stderr, "an ended front end causes a warning")

    b.kill()
    wait_until("b is down", lambda: a.json("host", "show", "b")["state"] == "down", 60, 0.2)
    require(not maintain(a, b), "a dead host causes a warning")


def scenario(t):
    a, b, c, client = (Host(t, name).shorten_sockets() for name in ("a", "b", "c", "client"))
    a.init()
    listens = {"QBD_NBDSERVER_OPTIONS": f"--listen unix:{b.sockets}/direct"}
    b.join(a.token(), b.disk(), env=os.environ | listens)
    c.join(a.token(), c.disk())
    client.join(a.token("--role", "client"))
    for volume in "db", "vm", "app", "kept", "patient", "impatient":
        a.qbd("volume", "create", volume, "4M")
    a.wait_healthy()

    each_kind_of_writer_counts(a, b)
    a_repeated_maintenance_is_checked(a, b)
    only_writers_are_asked_about(a, b, "vm")
    only_writers_are_asked_about(a, client, "app")
    a_kept_device_only_pauses(a, b)
    a_writer_appears_during_the_wait(t, a, b)
    a_writer_appears_between_two_daemons(t, a, b)
    a_hung_front_end_may_have_writers(t, a, b, client)
    an_ended_front_end_has_no_writers(a, b, client)


main(scenario)
