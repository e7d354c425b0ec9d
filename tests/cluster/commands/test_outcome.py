#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A failed command names the cause, says what it changed, and suggests a safe way to retry."""
import contextlib
import json
import os
import resource
import select
import shlex
import signal
import socket
import ssl
import subprocess
import threading
import tempfile
import uuid

from qbdtest import BIN, MIB, SCALE, connect_tls, main, require, run, say, wait_until

QBD = os.path.join(BIN, "qbd")


def fails(result, *phrases):
    """Checks the result of a failed command, and returns its message."""
    say(result.stderr.strip())
    require(result.returncode == 1, f"exit status {result.returncode}: {result.stderr}")
    for phrase in phrases:
        require(phrase in result.stderr, f"the message lacks {phrase!r}: {result.stderr}")
    return result.stderr.strip()


def size_mib(c):
    return int(run(["nbdinfo", "--size", c.uri]).stdout) // MIB


def suggested_command(message):
    return [QBD, *shlex.split(message.rsplit(": qbd ", 1)[1])]


def fake_replica(t, script):
    """Returns a --bin-dir whose qbd-replica runs the shell script before the real program."""
    directory = tempfile.mkdtemp(dir=t.dir)
    path = os.path.join(directory, "qbd-replica")
    with open(path, "w") as f:
        f.write(f'#!/bin/sh\n{script}\nexec {shlex.quote(os.path.join(BIN, "qbd-replica"))} "$@"\n')
    os.chmod(path, 0o755)
    return directory


def resize_without_majority(c):
    """The volume has a single replica, so that the catalog keeps its majority."""
    created = c.tool("volume", "create", "single", "64M", "--replicas", 1, "--json").stdout
    (disk,) = json.loads(created)["disks"]
    c.kill(disk)
    wait_until("the manager has noticed it", lambda: "no majority" in c.tool("status").stdout)
    fails(
        c.tool("volume", "resize", "single", "+64M", check=False), "majority", "nothing was changed"
    )
    c.restart(disk)
    c.wait_up_to_date()
    size = run(["nbdinfo", "--size", c.uri.replace("/vol0", "/single")]).stdout
    require(int(size) == 64 * MIB, "the refused resize took effect")


@contextlib.contextmanager
def impostor(t, c, name, key):
    """Yields a listener, and a directory whose address book has it in place of a daemon."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(30 * SCALE)
        wrong = {key: f"127.0.0.1:{server.getsockname()[1]}", "version": 1000}
        yield server, c.copy_root(
            t.path("it's a copy"),
            lambda nodes: [n | wrong if n["name"] == name else n for n in nodes],
        )
    c.copy_root(t.path("it's a copy"))


def relay_unless_patch(c, plain):
    """Relays one connection, but ends it in place of the reply to a PATCH."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{c.dir}/tls/server-cert.pem", f"{c.dir}/tls/server-key.pem")
    manager, request = connect_tls(c.dir, c.node("manager-1")["client_address"]), b""
    # On a slow machine, the command may abandon a connection and try again.
    with contextlib.suppress(OSError), manager, context.wrap_socket(plain, True) as client:
        while True:
            source = select.select([client, manager], [], [])[0][0]
            data = source.recv(65536)
            if not data or (source is manager and request.startswith(b"PATCH")):
                return
            request = request or data
            (manager if source is client else client).sendall(data)


def resize_with_late_failure(t, c):
    """The resize succeeds, and the manager's reply is lost."""
    with impostor(t, c, "manager-1", "client_address") as (server, root):
        command = t.popen(
            [QBD, "volume", "resize", "vol0", "+64M", "--dir", root],
            stderr=subprocess.PIPE,
            text=True,
        )
        # The command keeps its connection for reading while it sends the change on another.
        while command.poll() is None:
            if select.select([server], [], [], 0.1)[0]:
                arguments = c, server.accept()[0]
                threading.Thread(target=relay_unless_patch, args=arguments, daemon=True).start()
    stderr = command.communicate(timeout=30 * SCALE)[1]
    message = fails(
        subprocess.CompletedProcess(command.args, command.returncode, "", stderr),
        "may still take effect",
        f"vol0 {128 * MIB} --dir",
    )
    require(size_mib(c) == 128, "the resize did not take effect")
    run(suggested_command(message))
    require(size_mib(c) == 128, "the suggested command changed the size again")


def quoted_errors(t, c):
    def restart(script):
        return c.qbd("restart", "replica-2", "--bin-dir", fake_replica(t, script), check=False)

    c.kill("replica-2")
    message = fails(
        restart(
            "echo T r error: first; echo T r error: the cause; yes T r info: an error: no | "
            "head -500; exit 3"
        ),
        "exited with status 3",
        '"error: the cause"',
    )
    require("first" not in message, "only the last error is quoted")
    fails(restart("echo T r info: stopped; kill -9 $$"), "signal 9", "no error from this start")
    fails(restart("echo r: bad option; echo Try --help; exit 1"), '"r: bad option"')
    for obstacle, action in (
        (os.path.join(c.dir, "run", "replica-2.pid"), "write"),
        (os.path.join(c.dir, "logs", "replica-2.log"), "open"),
    ):
        if os.path.exists(obstacle):
            os.unlink(obstacle)
        os.symlink("missing/file", obstacle)
        fails(
            c.qbd("restart", "replica-2", check=False),
            f"cannot {action} {obstacle}: No such file or directory",
        )
        os.unlink(obstacle)
    programs = fake_replica(t, "")
    os.chmod(os.path.join(programs, "qbd-replica"), 0o644)
    fails(c.qbd("restart", "replica-2", "--bin-dir", programs, check=False), "Permission denied")
    c.restart("replica-2")


def unreadable_pid_file(c):
    """A replica that may be running must not be wiped."""
    path = os.path.join(c.dir, "run", "replica-1.pid")
    os.rename(path, path + ".away")
    os.symlink(path, path)
    try:
        fails(
            c.qbd("wipe", "replica-1", check=False),
            "cannot determine whether replica-1 is running",
            "Too many levels of symbolic links",
        )
    finally:
        os.rename(path + ".away", path)


def add_that_fails(t, c):
    fails(
        c.qbd("add", "replica", "--bin-dir", fake_replica(t, "exit 1"), check=False),
        "replica-4 was not added",
    )
    script = '[ "$1" = format ] || exit 1; echo qbd-replica: warning: a bad disk >&2'
    message = fails(
        c.qbd("add", "replica", "--bin-dir", fake_replica(t, script), check=False),
        "qbd: warning: a bad disk\n",
        "replica-4 was added",
    )
    run(suggested_command(message))
    require(
        c.pid("replica-4") and "replica-5" not in c.names(),
        "the suggested command starts the replica that was added",
    )


def interrupted_scrub(t, c):
    """The signal arrives while the command waits for a daemon that has accepted its connection."""
    with impostor(t, c, "replica-1", "address") as (server, root):
        command = t.popen([QBD, "scrub", "--dir", root], stderr=subprocess.PIPE, text=True)
        with server.accept()[0]:
            command.send_signal(signal.SIGTERM)
            message = command.communicate(timeout=30 * SCALE)[1]
    require(
        command.returncode == -signal.SIGTERM
        and "interrupted; replicas that have begun" in message,
        f"{command.returncode}: {message}",
    )


def lost_output(c):
    for arguments in (
        ["--version"],
        ["local", "--help"],
        ["local", "uri", "--dir", c.dir],
        ["volume", "resize", "vol0", "192M", "--dir", c.dir],
    ):
        fails(
            run(["sh", "-c", 'exec "$@" >/dev/full', "sh", QBD, *arguments], check=False),
            "standard output: No space left on device",
        )
    require(size_mib(c) == 192, "the resize is in effect, as the message says")
    fails(
        run(["sh", "-c", 'exec "$@" >&-', "sh", QBD, "local", "uri", "--dir", c.dir], check=False),
        "standard output: Bad file descriptor",
    )


def format_with_lost_output(t):
    command = [
        os.path.join(BIN, "qbd-replica"),
        "format",
        "--dir",
        t.path("disk"),
        "--cluster",
        str(uuid.uuid4()),
        "--name",
        "r",
        "--wal-size",
        "64M",
        "--extent-size",
        "64M",
    ]
    fails(
        run(["sh", "-c", 'exec "$@" >/dev/full', "sh", *command], check=False),
        "No space left on device",
        "is formatted, and its identity is",
    )


def pki_failures(t):
    def forbid_writes():
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))

    pki = [QBD, "pki", "--pki", t.path("pki")]
    fails(
        run([*pki, "init"], check=False, preexec_fn=forbid_writes),
        "File too large",
        "no certificate authority was created",
    )
    run([*pki, "init"])
    os.makedirs(t.path("pki/guest/client-cert.pem"))
    fails(run([*pki, "issue", "client", "guest"], check=False), "Is a directory", "may not match")


def scenario(t):
    pki_failures(t)
    format_with_lost_output(t)
    c = t.cluster("it's a cluster")
    c.start("--size", "64M", "--wal-size", "64M", "--extent-size", "64M")
    resize_without_majority(c)
    resize_with_late_failure(t, c)
    lost_output(c)
    interrupted_scrub(t, c)
    unreadable_pid_file(c)
    quoted_errors(t, c)
    add_that_fails(t, c)


main(scenario)
