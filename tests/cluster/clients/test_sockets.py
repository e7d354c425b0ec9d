#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd attach --socket on a storage host and on a client host, in a cluster that needs TLS."""
import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import nbd
from hosts import Host, next_token, refused
from qbdtest import BIN, BLOCK, WAIT_SCALE, Failure, main, require, run, say, verify, wait_until

LOAD = ("--size", "2M", "--connections", 1, "--depth", 4, "--rate", 200)
OFFSET = 4 << 20  # The load does not write here.
OLD, NEW = b"o" * BLOCK, b"n" * BLOCK


def connect(uri):
    client = nbd.NBD()
    client.connect_uri(uri)
    return client


def read(uri):
    client = connect(uri)
    data = client.pread(BLOCK, OFFSET)
    client.shutdown()
    return data


def require_error(what, action):
    try:
        action()
    except nbd.Error:
        return
    raise Failure(what)


def expect_states(host, states):
    def listed():
        return {a["volume"]: a["state"] for a in host.json("attach", "--list")}

    wait_until(f"{host.name} lists {states}", lambda: listed() == states)


def only_forwards(client, a):
    (pid,) = client.pids("*-frontend")
    require(f"pid={pid}," not in run(["ss", "-Hltnp"]).stdout, "the client host has opened a port")
    for book in a.read("nodes/a-manager/book.json"), client.read("book.json"):
        require("client-frontend" not in book, "the client host is in an address book")
    for name in os.listdir(client.sockets):
        require(os.stat(f"{client.sockets}/{name}").st_mode & 0o077 == 0, f"others can use {name}")


def failover(t, uri, client, a, b):
    """The client host must learn of b by itself, because b joins after the attachment."""
    load = t.load(uri, *LOAD)
    load.wait_progress(20)
    connects = load.connects()
    expect_states(client, {"db": "connected"})
    refused(client.qbd("detach", "db", check=False), "is in use", status=3)
    a.kill_frontend()
    load.wait_progress(20)
    require(load.connects() == connects, "the holder's death has disconnected a local client")
    say("the socket returns after a crash, and keeps its volume when another one gets the name")
    b.qbd("volume", "rename", "db", "renamed")
    b.qbd("volume", "create", "db", "8M", "--replicas", 1)
    client.kill_frontend()
    expect_states(client, {"db": "no-socket"})
    refused(client.qbd("detach", "db", check=False), "may be waiting to reconnect")
    client.qbd("cluster", "start")
    load.wait_progress(20)
    load.finish()
    verify(uri, t.path("model"))


def fencing(t, uri, client, b):
    writer = connect(uri)
    writer.pwrite(OLD, OFFSET)
    b.qbd("snapshot", "create", "renamed@old")
    refused(b.qbd("attach", "renamed", "--socket", check=False), "attached exclusively to client")
    taken = b.attach_socket("renamed", "--force")
    connect(taken).pwrite(NEW, OFFSET)
    require_error("the fenced host can write", lambda: writer.pwrite(OLD, OFFSET))
    require_error("the fenced host can connect", lambda: connect(uri))
    refused(client.qbd("attach", "renamed", "--socket", check=False), "exclusively to b")
    expect_states(client, {"db": "refused"})
    client.qbd("detach", "db")
    require(not os.path.exists(f"{client.sockets}/db.sock"), "the socket is left behind")
    verify(taken, t.path("model"))
    for host in client, b:
        snapshot = host.attach_socket("renamed@old")
        require(read(snapshot) == OLD and connect(snapshot).is_read_only(), "a wrong snapshot")
        host.qbd("detach", "renamed@old", "--force")
    expect_states(client, {})
    return taken


def watchdog(t, host):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"{host.sockets}/notify")
        manager.settimeout(30 * WAIT_SCALE)
        variables = {"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "400000"}
        state = f"{host.dir}/nodes/{host.name}-frontend"
        t.popen(
            [f"{BIN}/qbd-nbdserver", "--state", state, "--threads=2"], env=os.environ | variables
        )
        require([manager.recv(64) for _ in range(4)].count(b"WATCHDOG=1") >= 3, "no keep-alive")


def directory_is_restored(uri, host, writer):
    """The table of the sockets' users must return too, or a restart would forget the fences."""
    with open(f"{host.sockets}/.users", "rb") as table:
        users = table.read()
    shutil.rmtree(host.sockets)
    wait_until("the socket is back", lambda: os.path.exists(f"{host.sockets}/db.sock"))
    with open(f"{host.sockets}/.users", "rb") as table:
        require(table.read() == users, "the front end has not restored its table")
    writer.pwrite(OLD, OFFSET)
    require(read(uri) == OLD and host.attach_socket("db") == uri, "the socket does not work")


def stale_socket_is_removed(host):
    say("a volume that is detached while the front end is dead leaves no socket behind")
    host.attach_socket("other")
    host.kill_frontend()
    host.qbd("detach", "other", "--force")
    host.qbd("cluster", "start")

    expect_states(host, {"db": "no-client"})
    require(not os.path.exists(f"{host.sockets}/other.sock"), "the old socket is still there")


def record_of(host, volume):
    return f"{host.json('volume', 'show', volume)['id']}.json"


def stale_socket_restores_record(host):
    say("a record that is lost while the front end is dead returns from its fallback")
    host.attach_socket("other")
    host.kill_frontend()
    os.unlink(f"{host.dir}/attach/{record_of(host, 'other')}")
    host.qbd("cluster", "start")

    expect_states(host, {"db": "no-client", "other": "no-client"})
    host.qbd("detach", "other")


def relay(connection, real_path, request):
    with connection, socket.socket(socket.AF_UNIX) as frontend:
        frontend.connect(real_path)
        frontend.sendall(request)
        connection.sendall(frontend.makefile("rb").read())


def hold_request(listener, real_path, held):
    """Relays the requests to a control socket. Returns the connection that has sent `held`."""
    while True:
        connection, _ = listener.accept()
        request = connection.recv(4096)
        if request == held.encode():
            return connection
        relay(connection, real_path, request)


def suspended_attach(host):
    """Starts qbd attach, and suspends it when it has saved its record and waits for the front end.

    Returns the process, and the connection on which it waits."""
    record = record_of(host, "other")
    control, moved = f"{host.sockets}/.control", f"{host.sockets}/.moved"
    os.rename(control, moved)

    with socket.create_server(control, family=socket.AF_UNIX) as listener:
        listener.settimeout(60 * WAIT_SCALE)
        argv = host.argv("attach", "other", "--socket")
        command = subprocess.Popen(argv, stderr=subprocess.PIPE, text=True)
        connection = hold_request(listener, moved, record)

    stat = Path(f"/proc/{command.pid}/stat")
    wait_until("qbd attach waits", lambda: stat.read_text().split()[2] == "S")
    command.send_signal(signal.SIGSTOP)
    os.waitpid(command.pid, os.WUNTRACED)
    os.rename(moved, control)
    return command, connection


def suspended_command_continues(host):
    say("a command that is suspended while it waits for the front end continues to wait")
    command, connection = suspended_attach(host)
    command.send_signal(signal.SIGCONT)
    relay(connection, f"{host.sockets}/.control", record_of(host, "other").encode())

    errors = command.communicate()[1]
    require(command.returncode == 0, f"qbd attach has failed: {errors}")
    host.qbd("detach", "other")


def failed_command_spares_other_command(host):
    say("a command that fails does not release the attachment that a second one has continued")
    first, connection = suspended_attach(host)
    connection.close()

    try:
        writer = connect(host.attach_socket("other"))
    finally:
        first.send_signal(signal.SIGCONT)
    errors = first.communicate()[1]
    require(first.returncode != 0, "the first command has not failed")
    require("may still be attached" in errors, f"the message hides the attachment: {errors}")

    writer.pwrite(OLD, OFFSET)
    writer.shutdown()
    host.qbd("detach", "other")


def scenario(t):
    a, b, client = (Host(t, name).shorten_sockets() for name in ("a", "b", "client"))
    token = next_token(a.init("--fixed-address"))
    a.qbd("cluster", "set", "require-tls", "on")
    for name in "db", "other":
        a.qbd("volume", "create", name, "8M", "--replicas", 1)
    client.join(a.token("--role", "client"))
    uri = client.attach_socket("db")
    writer = connect(uri)
    os.unlink(f"{client.sockets}/db.sock")
    require(uri.endswith("/db.sock") and client.attach_socket("db") == uri, uri)
    writer.pwrite(OLD, OFFSET)  # The socket's file is back, and its client has stayed.
    directory_is_restored(uri, client, writer)
    writer.shutdown()
    require_error("a socket reaches other volumes", lambda: connect(uri.replace("/?", "/other?")))
    stale_socket_is_removed(client)
    stale_socket_restores_record(client)
    suspended_command_continues(client)
    failed_command_spares_other_command(client)
    b.join(token, "--fixed-address", b.disk())
    only_forwards(client, a)
    failover(t, uri, client, a, b)
    say("a storage host takes the volume")
    uri = fencing(t, uri, client, b)
    require(read(uri) == NEW, "a write of the fenced host has taken effect")
    b.kill("*-frontend", signal.SIGTERM)
    wait_until("the front end stops", lambda: not any(b.pids("*-frontend")))
    watchdog(t, b)
    writer = connect(uri)
    writer.pwrite(OLD, OFFSET)
    b.qbd("detach", "renamed", "--force")
    require_error("a detached socket can write", lambda: writer.pwrite(OLD, OFFSET))
    require(not b.json("volume", "show", "renamed")["attached_to"], "the volume stays exclusive")


main(scenario)
