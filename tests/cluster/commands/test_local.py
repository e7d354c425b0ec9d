#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The contract of `qbd local`: exit statuses, one line of reason, files, processes."""
import concurrent.futures
import contextlib
import json
import os
import shutil
import signal
import socket
import time

from qbdtest import (
    BIN,
    MIB,
    QBD,
    eventually,
    main,
    nbd_go,
    require,
    run,
    say,
    socket_path,
    wait_until,
)


def fails(c, *args, status=1):
    r = c.qbd(*args, check=False)
    require(
        r.returncode == status,
        f"qbd local {' '.join(args)}: exit status {r.returncode}, not {status}",
    )
    require(
        len(r.stderr.strip().splitlines()) == 1,
        f"qbd local {' '.join(args)}: not one line: {r.stderr}",
    )
    say(r.stderr.strip())


def start_and_look(c):
    fails(c, "status")
    fails(c, "start", "--size", "4097", status=2)
    fails(c, "start", "--replicas", "0", status=2)
    require(not os.path.exists(c.dir), "a refused start leaves nothing")
    uri = c.small("--volume", "db", "--no-polling")
    require(c.qbd("uri").stdout.strip() == uri and "/db?socket=" in uri, f"the URI: {uri}")
    require(
        c.names() == ["replica-1", "replica-2", "replica-3", "nbdserver-1", "manager-1"],
        f"the components' names: {c.names()}",
    )
    for s in c.local_status()["components"]:
        require(s["state"] == "running" and s["pid"] == c.pid(s["name"]), f"{s['name']} runs: {s}")
        require(
            s["kind"] == "manager" or "polling off" in c.log(s["name"]),
            f"{s['name']} does not poll",
        )
        require(os.getsid(s["pid"]) == s["pid"], f"{s['name']} has a session of its own")
        require(os.readlink(f"/proc/{s['pid']}/fd/0") == "/dev/null", "stdin is /dev/null")
    table = c.qbd("status").stdout
    require("replica-2" in table and "nbdserver-1" in table, f"the table: {table}")
    say("\n" + table)
    client = c.hold()

    def shows_the_volume():
        text = c.tool("volume", "show", "db", "--wide").stdout
        require("3 of 3 replicas up to date" in text and "nbdserver-1" in text, text)
        return text

    say("\n" + eventually(shows_the_volume))
    client.shutdown()
    return uri


def processes(t, c, uri):
    pids = {n: c.pid(n) for n in c.names()}
    require(c.start() == uri, "starting a running cluster again")
    require(pids == {n: c.pid(n) for n in c.names()}, "restarts nothing that runs")
    fails(c, "start", "--size", "1G")
    fails(c, "start", "--volume", "other")
    fails(c, "restart", "replica-1")
    fails(c, "kill", "replica-9")
    fails(c, "wipe", "nbdserver-1")
    fails(c, "pid", "replica-0")
    c.qbd("kill", "replica-2")
    fails(c, "pid", "replica-2")
    fails(c, "kill", "replica-2")
    fails(c, "pause", "replica-2")
    time.sleep(0.5)
    require(
        c.component("replica-2")["state"] == "stopped",
        "nothing is restarted behind the user's back",
    )

    def advises_the_local_command():
        problems = json.loads(c.tool("status", "--json").stdout)["problems"]
        advice = [p["advice"] for p in problems if p["code"] == "disk_down"]
        require(advice and advice[0].startswith("Run `qbd local restart replica-2"), problems)
        require("Check qbd-replica" not in advice[0], advice)

    eventually(advises_the_local_command)
    # A pid file that names somebody else's process is not believed.
    innocent = t.popen(["sleep", "600"])
    path = os.path.join(c.dir, "run", "replica-2.pid")
    with open(path) as f:
        old = f.read().split()
    with open(path, "w") as f:
        f.write(f"{innocent.pid} {old[1]} {old[2]}\n")
    fails(c, "kill", "replica-2")
    require(innocent.poll() is None, "a reused pid is not killed")
    innocent.send_signal(signal.SIGKILL)
    innocent.wait()
    c.restart("replica-2")
    require(c.pid("replica-2") not in (None, pids["replica-2"]), "it runs again")
    require(c.pid("replica-1") == pids["replica-1"], "and the others were left alone")


def taken_ports_and_old_certificates(t):
    """Two clusters start at once. One starts again without its ports or a valid certificate."""
    c, twin = t.cluster("moved"), t.cluster("twin")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        uri, _ = pool.map(lambda each: each.small("--replicas", 1), (c, twin))
    twin.qbd("stop")
    t.write_random(uri, "image", 1)
    c.qbd("stop")
    for tls in "tls", "pki/storage":
        old, key = f"{c.dir}/{tls}/client-cert.pem", f"{c.dir}/{tls}/client-key.pem"
        run(["openssl", "x509", "-in", old, "-out", t.path("expired"), "-days", "0", "-key", key])
        for path in old, old.replace("client-cert", "server-cert"):
            shutil.copy(t.path("expired"), path)
    with contextlib.ExitStack() as stack:
        for address in c.node("replica-1")["address"], c.node("manager-1")["client_address"]:
            host, port = address.split(":")
            stack.enter_context(socket.create_server((host, int(port))))
        require(c.start() == uri, "the URI has changed")
        t.compare(uri, "image")
        c.tool("volume", "resize", "vol0", "+64M")
    c.qbd("stop")


def private_and_independent_of_the_clock(c):
    require(os.stat(c.dir).st_mode & 0o077 == 0, "the directory ignores the umask")
    for tls in "tls", "pki/storage", "pki/client":
        files = f"{c.dir}/ca/ca-cert.pem", f"{c.dir}/{tls}/client-cert.pem"
        for at in 60, int(time.time()) + 50 * 365 * 86400:
            run(["openssl", "verify", "-attime", str(at), "-CAfile", *files])


def removed_disk_returns(c):
    """The only disk of a host is removed, and an empty disk takes its place."""

    def is_up():
        return any(d["name"] == "replica-2" and d["state"] == "up" for d in c.json("disk", "list"))

    wait_until("the added disk", is_up)
    c.tool("disk", "drain", "replica-2")
    eventually(lambda: c.tool("disk", "remove", "replica-2"))
    c.qbd("kill", "replica-2", check=False)
    c.qbd("wipe", "replica-2")
    c.restart("replica-2")
    wait_until("the empty disk", is_up)


def rearranged(t):
    """The data and the directory move behind links, and a replica loses its state directory."""

    def move(path, to, link):
        os.rename(path, to)
        run(["ln", "-sfn", to, link])

    c = t.cluster("linked")
    mask = os.umask(0o077)
    uri = c.small("--replicas", 1)
    os.umask(mask)
    private_and_independent_of_the_clock(c)
    t.write_random(uri, "linked-image", 1)
    c.qbd("kill", "all")
    data = f"{c.dir}/data"
    move(data, t.path("first-disk"), data)
    shutil.rmtree(f"{c.dir}/nodes/replica-1")
    c.start()
    c.qbd("add", "replica")
    removed_disk_returns(c)
    c.qbd("stop")
    move(t.path("first-disk"), t.path("second-disk"), data)
    move(c.dir, t.path("elsewhere"), c.dir)
    t.compare(c.start(), "linked-image")
    c.qbd("stop")


def health_check(c):
    """qbd status --check: a line, and an exit status for whoever reads none."""

    def check(status, words):
        r = c.tool("status", "--check", check=False)
        require(
            r.returncode == status and words in r.stdout and len(r.stdout.splitlines()) == 1,
            f"--check, not {status}, {words}: {r.returncode}, {r.stdout}",
        )

    eventually(lambda: check(0, "any 1 disk may fail"))
    c.kill("replica-3")
    check(1, "the failure of a disk can stop a volume")
    c.kill("replica-2")
    check(2, "requests wait")
    c.restart("replica-2")
    c.restart("replica-3")
    c.wait_up_to_date()


def which_cluster(c):
    """All commands select a cluster in the same way, and refuse with the same message."""
    commands = (
        ("status",),
        ("scrub",),
        ("rebuild", "--lost", "replica-4"),
        ("recover", "--from", "replica-1", "--all"),
        ("volume", "create", "db", "1G"),
        ("disk", "list"),
        ("bench", "db"),
    )
    for command in commands:
        for given, status, words in (
            (("--dir", ""), 2, "either --dir DIR or --root DIR"),
            (("--dir", c.dir, "--root", c.dir), 2, "either --dir DIR or --root DIR"),
            (("--root", os.path.join(c.dir, "logs")), 1, "this host is not in a cluster"),
            (("--dir", os.path.join(c.dir, "local.json")), 1, "Not a directory"),
            (("--dir", os.path.join(c.dir, "logs")), 1, "logs contains no local cluster"),
        ):
            r = run([os.path.join(BIN, "qbd"), *command, *given], check=False)
            require(
                r.returncode == status
                and words in r.stderr
                and len(r.stderr.strip().splitlines()) == 1,
                f"{command} {given}: {r.returncode}, {r.stderr}",
            )
            require(r.stdout == "", f"{command} {given}: {r.stdout}")
    for variable in ("QBD_DIR", "QBD_ROOT"):
        r = run([QBD, "status", "--json"], env={variable: c.dir})
        require(json.loads(r.stdout)["cluster"] == c.read("host.json")["cluster"], variable)
        run([QBD, "bench", "db", "--ops", "10"], env={variable: c.dir})
    require(run([QBD, "local", "uri"], env={"QBD_DIR": c.dir}).stdout.strip() == c.uri, "QBD_DIR")


def without_manager(c):
    """Components are added and restarted without a manager, which finds them later."""
    other = c.create("other")
    c.kill("manager-1")
    require(c.qbd("add", "replica").stdout.strip() == "replica-4", "add prints the name")
    for name in ("replica-1", "nbdserver-1"):
        c.kill(name)
        c.restart(name)
    require(c.uri_of("other") == other, "the URI needs no manager")
    require("/other%40monday?" in c.uri_of("other@monday"), "the URI of a snapshot")
    fails(c, "uri", "--volume", "missing")
    c.hold(other).shutdown()
    require(c.qbd("add", "manager").stdout.strip() == "manager-2", "add prints the name")
    wait_until("four hosts", lambda: len({d["host"] for d in c.json("disk", "list")}) == 4)
    c.restart("manager-1")


def other_shape(t):
    """A cluster of one limited disk gets a new address and lease, and loses its first volume."""
    c = t.cluster("single")
    c.start("--replicas", 1, "--managers", 3, "--capacity", "1G", "--wal-size", "64M")
    (disk,) = c.json("disk", "list")
    require(512 * MIB < disk["capacity_bytes"] <= 1024 * MIB, f"the capacity: {disk}")
    roles = [s["detail"] for s in c.local_status()["components"] if s["kind"] == "manager"]
    require(sorted(roles) == ["leader", "standby", "standby"], f"the managers: {roles}")
    fails(c, "add", "manager")
    fails(c, "start", "--listen", "127.0.0.1:0")
    c.tool("volume", "rename", "vol0", "renamed")
    c.qbd("stop")
    said = c.qbd("start", "--listen", "127.0.0.1:0", "--lease-ms", 3000).stderr
    require("vol0 no longer exists" in said, f"the start said: {said}")
    require(c.tool("cluster", "get", "lease").stdout.strip() == "3000ms", "the new lease")
    require(c.uri_of("renamed").startswith("nbd://127.0.0.1:"), "the new address")
    c.hold(c.uri_of("renamed")).shutdown()
    c.qbd("stop")


def configuration(c):
    return c.read("local.json"), [c.read("nodes", name, "node.json") for name in c.names()]


def data_out_of_reach(c):
    """DIR/data is not mounted: nothing is formatted in its place, and nothing is changed."""
    data = os.path.join(c.dir, "data")
    before = configuration(c)
    os.rename(data, data + ".away")
    fails(c, "start")
    require(
        "mounted" in c.qbd("restart", "replica-1", check=False).stderr, "nor is one replica started"
    )
    fails(c, "add", "replica")
    require(not os.path.exists(data), "nothing is made where the data were")
    require(configuration(c) == before, "the configuration was changed")
    os.mkdir(data)  # an empty mount point
    fails(c, "start")
    os.rename(data + ".away", data)


def disk_out_of_reach(t, c):
    """A replica's directory is a link to a disk that is not mounted.

    The replica keeps its identity, and has its data again when the disk returns.
    """
    data, disk = os.path.join(c.dir, "data", "replica-2"), t.path("disk")
    os.rename(data, disk)
    os.symlink(disk, data)
    before = configuration(c)
    os.rename(disk, disk + ".away")
    said = c.qbd("start", check=False).stderr
    require(
        "not all of its replicas have started: replica-2 exited with" in said,
        f"the start said: {said}",
    )
    require(configuration(c) == before, "the configuration was changed")
    os.rename(disk + ".away", disk)
    c.restart("replica-2")
    c.wait_up_to_date()


def somebody_elses(t):
    """Whoever can write into the directory decides what is opened and ended there."""
    c = t.cluster("open")
    os.mkdir(c.dir)
    os.chmod(c.dir, 0o777)
    fails(c, "start")
    os.chmod(c.dir, 0o755)
    if os.geteuid() == 0:
        os.chown(c.dir, 1, 1)
        fails(c, "start")
    require(os.listdir(c.dir) == [], "nothing is made in it")


def interrupted(t):
    """A first start that was ended anywhere is begun again by the next one, as it was told."""
    c = t.cluster("interrupted")
    small = ("--size", "64M", "--wal-size", "64M", "--extent-size", "64M")
    c.start(*small, "--tls", "--threads", "2", "--listen", "127.0.0.2:0")
    c.qbd("stop")
    local, data = os.path.join(c.dir, "local.json"), os.path.join(c.dir, "data")
    with open(local) as f:
        text = f.read()
    with open(local, "w") as f:
        f.write(text.replace('"created": true', '"created": false'))
    disk = os.stat(data).st_ino
    require(c.start().startswith("nbds://127.0.0.2:"), "where it listens was forgotten")
    c.qbd("stop")
    require(os.stat(data).st_ino == disk, "DIR/data may be a mount point")
    with open(local) as f:
        require('"threads": 2' in f.read(), "its threads were forgotten")
    for name in os.listdir(data):
        shutil.rmtree(os.path.join(data, name))
    os.unlink(local)  # the authority is there, and nothing else
    c.start(*small, "--tls")
    c.qbd("stop")


def a_copy(t, c):
    """What is said to a copy of the directory does not reach the original's daemons."""
    copy = t.cluster("copy")
    os.mkdir(copy.dir)
    run(
        [
            "cp",
            "-a",
            *[
                os.path.join(c.dir, name)
                for name in ("local.json", "host.json", "book.json", "run")
            ],
            copy.dir,
        ]
    )
    for command in ("start", "status", "uri", "stop"):
        fails(copy, command)
    fails(copy, "kill", "all")
    for command in (("status",), ("bench", "--workload", "write", "--overwrite", "--runtime", "1")):
        r = copy.tool(*command, check=False)
        require(
            r.returncode == 1 and "works only in its original directory" in r.stderr,
            f"qbd {command[0]} on a copy: {r.returncode}, {r.stderr}",
        )
    shutil.rmtree(copy.dir)
    require(
        all(s["state"] == "running" for s in c.local_status()["components"]), "the original runs"
    )


def scenario(t):
    c = t.cluster("a directory; with a name that is long enough for no socket " + "x" * 60)
    somebody_elses(t)
    interrupted(t)
    other_shape(t)
    rearranged(t)
    taken_ports_and_old_certificates(t)
    uri = start_and_look(c)
    processes(t, c, uri)
    health_check(c)
    which_cluster(c)
    without_manager(c)
    a_copy(t, c)
    require(c.component("replica-4")["state"] == "running", "and it runs")
    fails(c, "add", "volume", status=2)
    c.qbd("stop")
    require(
        all(s["state"] == "stopped" and s["pid"] is None for s in c.local_status()["components"]),
        "all is stopped",
    )
    c.qbd("stop")
    require(c.start() == uri, "the URI stays")
    c.qbd("stop")
    data_out_of_reach(c)
    require(c.start() == uri, "it starts when its data are back")
    c.qbd("stop")
    disk_out_of_reach(t, c)
    # A replica that cannot start is told of, with its own words; the others serve without it.
    c.qbd("stop")
    superblock = os.path.join(c.dir, "data", "replica-3", "superblock")
    with open(superblock, "r+b") as f:
        image = f.read()
        f.seek(0)
        f.write(bytes(len(image)))
    said = c.qbd("start", check=False)
    require(
        said.returncode == 1
        and "not all of its replicas have started: replica-3 exited with" in said.stderr,
        f"the start said: {said.stderr}",
    )
    require(
        said.stdout.endswith(f"ready {uri}\n") and c.component("replica-3")["state"] != "running",
        "the volume serves without replica-3",
    )
    with open(superblock, "r+b") as f:
        f.write(image)
    c.start()
    wait_until(
        "GO", lambda: nbd_go(socket_path(uri).replace("%3B", ";").replace("%20", " "), "db")[0], 20
    )
    c.qbd("stop")
    require(
        not [p for p in os.listdir("/proc") if p.isdigit() and c.dir in cmdline(p)],
        "nothing is left running",
    )


def cmdline(pid):
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as f:
            return f.read().replace(b"\0", b" ").decode(errors="replace")
    except OSError:
        return ""


main(scenario)
