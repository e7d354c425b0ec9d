#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The archive of qbd support-bundle has its parts and no secret, also if the cluster is ill.

Each secret exists where qbd keeps it. Those that a message could quote are also put into a log.
"""
import base64
import glob
import json
import os
import signal
import tarfile
from unittest import mock

import nbd
from hosts import Api, Host, refused
from qbdtest import QBD, SCALE, main, require, run, say, wait_until

CLUSTER_PARTS = "settings hosts disks volumes snapshots schedules orphans events".split()
S3 = {
    "AWS_ACCESS_KEY_ID": "planted-access-key",
    "AWS_SECRET_ACCESS_KEY": "planted/secret+key",
    "AWS_SESSION_TOKEN": "planted-session-token",
}


def write(path, text):
    with open(path, "a") as f:
        f.write(text)


def bundle(t, cluster_option, timeout=120):
    """Returns the files of the archive, and the reason for each missing part."""
    path = t.path(f"bundle-{os.urandom(4).hex()}.tar.gz")
    argv = [QBD, "support-bundle", path, *cluster_option, f"--timeout={timeout * SCALE:.0f}s"]
    text = run(argv, timeout=240).stdout
    require(glob.glob(f"{path}*") == [path] and os.stat(path).st_mode & 0o77 == 0, "its files")
    with tarfile.open(path) as tar:
        require(all(m.isfile() or m.isdir() for m in tar), "the archive has a link")
        files = {m.name.split("/", 1)[1]: tar.extractfile(m).read() for m in tar if m.isfile()}
    parts = json.loads(files["index.json"])["parts"]
    missing = {p["name"]: p["missing"] for p in parts if p["missing"]}
    for part in parts:
        name = part["name"]
        require(f"missing: {name}: " in text if name in missing else name in files, name)
        if name.endswith(".json") and name not in missing:
            json.loads(files[name])
    refused(run([*argv, "--json"], check=False), "already exists")
    return files, missing


def plant(t, host):
    """Returns the secrets by their kind."""
    api, secrets = Api(host, host), dict(S3)
    volume = host.json("volume", "create", "db", "4M", "--replicas", 1)["id"]
    secrets["volume data"] = os.urandom(16).hex()
    client = nbd.NBD()
    client.connect_uri(host.uri("db"))
    client.pwrite(secrets["volume data"].encode() * 128, 0)
    client.shutdown()
    host.qbd("snapshot", "create", "db@one")

    secrets["backup key"] = os.urandom(16).hex()
    key_file = f"{host.dir}/backup.key"
    write(key_file, secrets["backup key"])
    options = ("--backup", f"{host.dir}/backups", "--key-file", key_file)
    host.qbd("schedule", "set", "db", "--every", "1h", "--keep", 2, *options)
    write(f"{host.dir}/backup.env", "".join(f"{k}={v}\n" for k, v in S3.items()))

    secrets["password"] = "planted password"
    login = {"name": "ann", "password": secrets["password"]}
    api.expect(201, "POST", "/v1/users", login | {"role": "viewer"})
    response, _ = api.call("POST", "/v1/session", login)
    cookie = response.getheader("Set-Cookie").split(";")[0]
    secrets["session"] = cookie.split("=")[1]
    secrets["join token"] = host.token()
    secrets["secret of the join token"] = secrets["join token"][80:96]
    secrets["viewer token"] = host.token("--role", "viewer")
    attachment = api.expect(200, "POST", f"/v1/volumes/{volume}/attachment", {})
    secrets["attachment token"] = attachment["token"]
    os.mkdir(f"{host.dir}/attach")
    write(f"{host.dir}/attach/{volume}.json", json.dumps(attachment))
    secrets["password hash"] = "$y$j9T$" + base64.b32encode(os.urandom(20)).decode()
    secrets["password in a URL"] = "planted-in-url"
    for key in "tls/client-key.pem", "tls/server-key.pem", "ca/ca-key.pem":
        secrets[key] = host.read(key).splitlines()[2]

    quoted = [secrets[kind] for kind in (*S3, "join token", "viewer token", "password hash")]
    quoted += [cookie, f"db+token={attachment['token']}", "https://me:planted-in-url@s3/"]
    quoted += [host.read("ca/ca-key.pem"), "the end"]
    write(f"{host.dir}/logs/setup.log", "".join(f"error: {text}\n" for text in quoted))
    write(f"{host.dir}/logs/notes.txt", secrets["password"])
    write(f"{host.dir}/nodes/{host.name}-manager/core", secrets["password"])
    os.symlink(key_file, f"{host.dir}/logs/link.log")
    os.mkfifo(f"{host.dir}/logs/pipe.log")
    return secrets


def require_no_secret(files, secrets):
    for name, data in files.items():
        for kind, secret in secrets.items():
            require(secret[-16:].encode() not in data, f"{name} has a secret: {kind}")


def journal(t, host, secrets):
    """No journal runs here, so a script takes the place of journalctl."""
    os.makedirs(t.path("unit-host/bin"))
    os.symlink(f"{host.dir}/tls", t.path("unit-host/tls"))
    write(t.path("unit-host/book.json"), host.read("book.json"))
    state = json.loads(host.read("host.json")) | {"systemd": True}
    write(t.path("unit-host/host.json"), json.dumps(state))
    script = t.path("unit-host/bin/journalctl")
    write(script, f'#!/bin/sh\necho "$@"\nsed "s/^/qbd[7]: /" {host.dir}/logs/setup.log\n')
    os.chmod(script, 0o755)
    with mock.patch.dict(os.environ, PATH=f"{os.path.dirname(script)}:{os.environ['PATH']}"):
        files, _ = bundle(t, ("--root", t.path("unit-host")))
    log = files["logs/journal.log"]
    require(b"--unit=qbd-*" in log and b"qbd[7]: error: the end" in log, log)
    require_no_secret(files, secrets)


def real_host(t):
    host = Host(t, "one")
    host.init()
    secrets = plant(t, host)
    try:
        files, missing = bundle(t, ("--root", host.dir))
    finally:
        os.remove(f"{host.dir}/logs/pipe.log")
    require(sorted(missing) == ["logs/link.log", "logs/pipe.log"], missing)
    require_no_secret(files, secrets)
    for name, text in {
        "versions.txt": "protocol",
        "doctor.json": "io_uring",
        "cluster/status.txt": "health:",
        "cluster/metrics.txt": "qbd_cluster_used_bytes",
        "cluster/volumes.json": '"db"',
        "cluster/schedules.json": "backup.key",
        "cluster/events.json": "created volume db",
        "daemons/one-disk1.json": "groups",
        "state/nodes/one-disk1/node.json": host.disk(),
        "logs/one-manager.log": "this manager leads",
        "logs/setup.log": "error: the end",
    }.items():
        require(text.encode() in files[name], f"{name} lacks {text}")
    journal(t, host, secrets)

    say("the manager hangs")
    os.kill(next(host.pids("*-manager")), signal.SIGSTOP)

    def has_the_rest():
        files, missing = bundle(t, ("--root", host.dir), next(timeouts))
        require(all(f"cluster/{part}.json" in missing for part in CLUSTER_PARTS), missing)
        require_no_secret(files, secrets)
        return {"cluster/status.json", "logs/one-manager.log"} <= files.keys() - missing.keys()

    timeouts = iter((6, 20, 120))  # The longer limits serve a slow machine.
    wait_until("the other parts are there", has_the_rest, 300)


def local_cluster(t):
    c = t.cluster()
    c.small("--replicas", 1)
    write(f"{c.dir}/logs/old.log", "first line\n" + ("x" * 99 + "\n") * 100_000 + "last line\n")
    c.kill("nbdserver-1")
    files, missing = bundle(t, ("--dir", c.dir))
    require(list(missing) == ["daemons/nbdserver-1.json"], missing)
    log = files["logs/old.log"]
    require(log.startswith(b"x" * 99) and log.endswith(b"last line\n"), "the end of a long log")
    errors = [c for c in json.loads(files["doctor.json"])["checks"] if c["level"] == "error"]
    require(any("qbd local restart nbdserver-1" in c["advice"] for c in errors), errors)


def scenario(t):
    os.environ.update(S3)
    real_host(t)
    say("a local cluster")
    local_cluster(t)
    say("a host that has not joined")
    files, missing = bundle(t, ("--root", t.path("nothing")))
    require("doctor.json" in files and "not in a cluster" in missing["cluster/status.txt"], missing)


main(scenario)
