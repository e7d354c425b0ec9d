#!/usr/bin/python3
"""A front end in a replica's process: it serves, hands over when it is stopped in order, loses nothing when it is killed together with its replica, and speaks TLS with it."""
import json
import os
import signal
from pathlib import Path

from qbdtest import BIN, SCALE, main, nbd_go, require, run, say, socket_path, verify, wait_until


class Beside:
    """replica-1 and nbdserver-1 of a local cluster, as one process with the options of both."""

    def __init__(self, t, c, *more):
        self.t, self.log = t, t.path(f"{c.dir.rsplit('/', 1)[1]}.log")
        self.argv = [*c.take("replica-1"), "--", *c.take("nbdserver-1")[1:], *more]
        self.start()

    def start(self):
        with open(self.log, "a") as log:
            self.process = self.t.popen(self.argv, stderr=log)

    def end(self, how):
        self.process.send_signal(how)
        return self.process.wait(timeout=60 * SCALE)

    def check_log(self):
        with open(self.log, errors="replace") as f:
            text = f.read()
        require("(this process)" in text, "the front end reached its replica without a socket")
        bad = [line for line in text.splitlines() if any(w in line for w in ("Assertion", "Sanitizer", "runtime error:"))]
        require(not bad, "\n".join(bad[:5]))


def status(c):
    """By the configuration: the processes are not those that `qbd local` knows."""
    return json.loads(run([os.path.join(BIN, "qbd"), "status", "--cluster", c.config(), "--json"]).stdout)["volumes"][0]


def wait_up_to_date(c):
    wait_until("3 replicas up to date", lambda: status(c)["up_to_date"] == 3, 60, 0.1)


def works_and_ends(t):
    c = t.cluster()
    uri = c.small("--nbdservers", 2, "--log-level", "debug").replace("nbdserver-2", "nbdserver-1")  # either may serve first
    c.kill("nbdserver-2")
    one = Beside(t, c)
    wait_until("it serves", lambda: nbd_go(socket_path(uri), "vol0")[0], 30)
    c.restart("nbdserver-2")
    load = t.load(uri, "--depth", 8, "--read-percent", 40)
    load.wait_progress(1000)
    wait_up_to_date(c)
    require(status(c)["holder"] == "nbdserver-1", "it holds the volume itself")

    other = socket_path(uri).replace("nbdserver-1", "nbdserver-2")
    for how, expected in ((signal.SIGTERM, 0), (signal.SIGKILL, -9), (signal.SIGTERM, 0)):
        say(f"{how.name} under load")
        require(one.end(how) == expected, f"it ended with {one.process.returncode}, not {expected}")
        wait_until("the other front end takes over", lambda: nbd_go(other, "vol0@holder")[0], 30)
        one.start()  # clients come through the other one now
        load.wait_progress(500)
        wait_up_to_date(c)
        c.kill("nbdserver-2")
        wait_until("it has the volume again", lambda: nbd_go(socket_path(uri), "vol0@holder")[0], 30)
        c.restart("nbdserver-2")
        load.wait_progress(500)
    load.finish()
    verify(uri, t.path("model"))
    one.check_log()
    c.kill("nbdserver-2")
    require(one.end(signal.SIGTERM) == 0, "it ends in order")


def speaks_tls(t):
    c = t.cluster("secret")
    uri = c.small("--tls", "--log-level", "debug")
    one = Beside(t, c)
    wait_until("it serves", lambda: run(["nbdinfo", "--size", uri], check=False).returncode == 0, 30)
    wait_up_to_date(c)
    t.write_random(uri, "image", 20)
    t.compare(uri, "image")
    one.check_log()
    require(one.end(signal.SIGTERM) == 0, "it ends in order")


def cannot_begin(t, name, *wrong):
    """It holds nothing then, and its replica serves."""
    c = t.cluster(name)
    other = c.small("--nbdservers", 2).replace("nbdserver-1", "nbdserver-2")
    c.kill("nbdserver-2")
    one = Beside(t, c, *wrong)
    wait_until("the log says so", lambda: "without a front end" in Path(one.log).read_text())
    wait_until("nobody holds the volume", lambda: not status(c)["holder"])
    c.restart("nbdserver-2")
    wait_until("another front end takes it", lambda: nbd_go(socket_path(other), "vol0@holder")[0])
    wait_up_to_date(c)
    require(one.end(signal.SIGTERM) == 0, "it ends in order")


def scenario(t):
    cannot_begin(t, "volume", "--volume", "vol0", "--volume", "typo")
    cannot_begin(t, "address", "--listen", "192.0.2.1:10809")
    works_and_ends(t)
    speaks_tls(t)


main(scenario)
