#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd status, --check and the metrics give the same verdict about real daemons.

The simulator checks the verdict under broken links and disks. This test checks that the reports
reach the three commands.
"""
import json
import os
import resource
import signal
import socket
import subprocess

from qbdtest import main, require, socket_path, wait_until

WARNING, ERROR = 1, 2


def problems(c):
    return {
        (p["code"], p["subject"]): p
        for p in json.loads(c.tool("status", "--json").stdout)["problems"]
    }


def expect(c, exit_status, code, subject):
    found = wait_until(
        f"the problem {code} of '{subject}'", lambda: problems(c).get((code, subject)), 60, 0.2
    )
    check = c.tool("status", "--check", check=False)
    require(
        check.returncode == exit_status and "may fail" not in check.stdout,
        f"--check: {check}",
    )
    require(
        f'code="{code}",subject="{subject}"' in c.tool("metrics").stdout,
        f"the metrics lack {code}",
    )
    require(
        found["advice"][:60] in c.tool("status").stdout, f"the tables lack the advice for {code}"
    )
    return found["message"]


def expect_ok(c):
    wait_until(
        "the status is ok",
        lambda: c.tool("status", "--check", check=False).returncode == 0,
        60,
        0.2,
    )


# Advice: clients_refused
def check_refused_clients(c, uri):
    def connect(n):
        clients = [socket.socket(socket.AF_UNIX) for _ in range(n)]
        for client in clients:
            client.connect(socket_path(uri))
        return clients

    pid = c.pid("nbdserver-1")
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(
        pid, resource.RLIMIT_NOFILE, (len(os.listdir(f"/proc/{pid}/fd")) + 2, limits[1])
    )
    clients = connect(20)
    message = expect(c, ERROR, "clients_refused", "nbdserver-1")
    require("Too many open files" in message, message)
    for client in clients:
        client.close()
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    expect_ok(c)


def check_cause_beside_a_standby(t):
    c = t.cluster("two")
    uri = c.start("--size", "16M", "--wal-size", "64M", "--extent-size", "64M", "--nbdservers", "2")
    c.hold()
    c.hold(uri.replace("nbdserver-1", "nbdserver-2"))
    expect_ok(c)
    c.kill("replica-1")
    c.kill("replica-2")
    wait_until(
        "the holder names the cause",
        lambda: any(
            code == "frontend_waiting" and "no majority" in p["message"]
            for (code, _), p in problems(c).items()
        ),
        30,
        0.2,
    )
    c.end()


def check_freshness(c):
    """The first status after each event must show it."""
    require(not problems(c), f"a new cluster has problems: {problems(c)}")
    for n in range(8):
        c.tool("volume", "create", f"more-{n}", "1M")
    expect_ok(c)
    c.kill("replica-2")
    found = problems(c)
    require(list(found) == [("disk_down", "replica-2")], f"one dead disk causes {list(found)}")
    problem = found["disk_down", "replica-2"]
    require(problem["volume_count"] == 9, f"not all volumes are counted: {problem}")
    expect(c, WARNING, "disk_down", "replica-2")
    c.follow("`".join(problem["advice"].split("`")[:3]))
    require(("disk_down", "replica-2") not in problems(c), "the disk still counts as down")
    expect_ok(c)


def check_without_manager(c):
    for stop in ("kill", "pause"):
        c.qbd(stop, "manager-1")
        r = c.tool("status", "--json", "--check", check=False, timeout=20)
        status = json.loads(r.stdout)
        codes = [p["code"] for p in status["problems"]]
        require(r.returncode == WARNING and codes == ["manager_down", "no_manager"], f"{stop}: {r}")
        require(status["volumes"]["healthy"] == 9, f"{stop}: {status}")
        require(c.status()["up_to_date"] == 3, f"{stop}: qbd volume show needs a manager")
        c.follow(status["problems"][0]["advice"])
        expect_ok(c)


def scenario(t):
    check_cause_beside_a_standby(t)
    c = t.cluster()
    uri = c.small()
    check_freshness(c)
    check_without_manager(c)

    # Without a majority, the one replica that is left passes on the front end's report.
    client = t.popen(["/usr/bin/python3", "-c", WRITER, uri], stdout=subprocess.PIPE)
    require(client.stdout.readline(), "the client did not connect")
    c.qbd("pause", "replica-1")
    c.qbd("pause", "replica-2")
    client.send_signal(signal.SIGUSR1)
    message = expect(c, ERROR, "requests_wait", "nbdserver-1")
    require("no majority" in message, message)
    c.qbd("resume", "replica-1")
    c.qbd("resume", "replica-2")
    require(client.wait(60) == 0, "the write that waited failed")
    expect_ok(c)

    check_refused_clients(c, uri)

    # All replicas are well, and the front end is not.
    client = c.hold()
    c.qbd("pause", "nbdserver-1")
    expect(c, ERROR, "no_frontend", "")
    c.qbd("resume", "nbdserver-1")
    expect_ok(c)

    # A volume that was taken out of use in order is no problem.
    client.shutdown()
    os.kill(c.pid("nbdserver-1"), signal.SIGTERM)
    wait_until("the front end has stopped", lambda: c.pid("nbdserver-1") is None)
    wait_until(
        "only the front end is missed",
        lambda: list(problems(c)) == [("frontend_silent", "nbdserver-1")],
    )
    require(c.status()["health"] == "healthy", f"the closed volume: {c.status()}")


WRITER = """
import nbd, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
h = nbd.NBD()
h.connect_uri(sys.argv[1])
print("connected", flush=True)
signal.sigwait([signal.SIGUSR1])
h.pwrite(bytes(range(256)) * 16, 0)
"""

main(scenario)
