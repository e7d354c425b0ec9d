#!/usr/bin/python3
"""qbd status, --check and the metrics tell the same truth about real daemons.

The simulator checks the verdict under broken links and disks. This test checks that the reports reach the three commands."""
import json
import os
import signal
import subprocess

from qbdtest import main, require, wait_until


def problems(c):
    return {(p["code"], p["subject"]): p for p in json.loads(c.tool("status", "--json").stdout)["problems"]}


def expect(c, exit_status, code, subject):
    found = wait_until(f"the problem {code} of '{subject}'", lambda: problems(c).get((code, subject)), 60, 0.2)
    check = c.tool("status", "--check", check=False)
    require(check.returncode == exit_status and "may fail" not in check.stdout.replace("none of them may fail", ""), f"--check: {check}")
    require(f'code="{code}",subject="{subject}"' in c.tool("metrics", "--once").stdout, f"the metrics lack {code}")
    require(found["advice"] in c.tool("status").stdout, f"the tables lack the advice for {code}")
    return found["message"]


def expect_ok(c):
    wait_until("the status is ok", lambda: c.tool("status", "--check", check=False).returncode == 0, 60, 0.2)


def scenario(t):
    c = t.cluster()
    uri = c.small()
    expect_ok(c)

    # Without a majority, the one replica that is left passes on the front end's report.
    client = t.popen(["/usr/bin/python3", "-c", WRITER, uri], stdout=subprocess.PIPE)
    require(client.stdout.readline(), "the client did not connect")
    c.qbd("pause", "replica-1")
    c.qbd("pause", "replica-2")
    client.send_signal(signal.SIGUSR1)
    message = expect(c, 1, "requests_wait", "nbdserver-1")
    require("no majority" in message, message)
    c.qbd("resume", "replica-1")
    c.qbd("resume", "replica-2")
    require(client.wait(60) == 0, "the write that waited failed")
    expect_ok(c)

    # All replicas are well, and the front end is not.
    c.qbd("pause", "nbdserver-1")
    expect(c, 1, "no_frontend", "")
    c.qbd("resume", "nbdserver-1")
    expect_ok(c)

    # A volume that was taken out of use in order is no problem.
    os.kill(c.pid("nbdserver-1"), signal.SIGTERM)
    wait_until("the front end has stopped", lambda: c.pid("nbdserver-1") is None)
    expect_ok(c)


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
