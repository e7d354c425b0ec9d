#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Only one front end holds a volume at a time.

A second front end forwards its clients to the first. It takes over when the first is killed or
stopped.

When a replaced front end resumes, none of its old requests may take effect.
"""
import os
import time

from qbdtest import main, nbd_go, require, say, socket_path, verify, wait_until


def holds(path):
    return nbd_go(path, "vol0+holder")


def stands_by(path, holder):
    good, words = holds(path)
    require(not good, "a second front end held the volume while the first lived")
    require(holder in words, f"the refusal does not name the holder {holder}: {words}")
    say(f"refused: {words}")
    wait_until("it serves through the holder", lambda: nbd_go(path, "vol0")[0], 10)


def scenario(t):
    c = t.cluster()
    uri1 = c.small("--nbdservers", 2)
    uri1 = uri1.replace("nbdserver-2", "nbdserver-1")
    c.hold(uri1)
    r = c.qbd("add", "nbdserver")
    require(r.stdout.strip() == "nbdserver-3", f"add prints the name: {r.stdout}")
    c.kill("nbdserver-3")
    path1 = socket_path(uri1)
    path2 = path1.replace("nbdserver-1", "nbdserver-2")
    uri2 = uri1.replace("nbdserver-1", "nbdserver-2")
    require(os.path.exists(path2), f"{path2} is there")
    stands_by(path2, "nbdserver-1")
    c.kill("manager-1")  # failover needs no manager
    require(c.status()["holder"] == "nbdserver-1", "the status tells the holder")

    through = t.load(
        uri2, "--depth", 8, "--read-percent", 40
    )  # by way of nbdserver-1, and then not any more
    through.wait_progress(300)
    connects = through.connects()
    c.kill("nbdserver-1")
    through.wait_progress(300)
    say(f"clients of nbdserver-2 went on, over {through.connects() - connects} new connections")
    through.finish()
    verify(uri2, t.path("model"))
    c.kill("nbdserver-2")
    c.restart("nbdserver-1")
    wait_until("nbdserver-1 has the volume again", lambda: holds(path1)[0], 30)
    c.restart("nbdserver-2")

    load = t.load(uri1, "--depth", 8, drain=False)
    load.wait_progress(300)
    c.kill("nbdserver-1")
    load.finish()
    began = time.monotonic()
    wait_until("nbdserver-2 takes over", lambda: holds(path2)[0], 30)
    say(f"nbdserver-2 took over after {time.monotonic() - began:.1f} s")
    verify(uri2, t.path("model"))
    load = t.load(uri2, "--depth", 8)
    load.wait_progress(200)
    c.restart("nbdserver-1")
    wait_until(
        "nbdserver-1 learns who holds the volume", lambda: "nbdserver-2" in holds(path1)[1], 30
    )
    stands_by(path1, "nbdserver-2")
    require(c.qbd("uri").stdout.strip() == uri2, "uri tells the front end that serves")
    load.wait_progress(200)

    say("SIGSTOP nbdserver-2 under load: its requests are on their way")
    c.qbd("pause", "nbdserver-2")
    load.kill()  # so that its unanswered requests stay unanswered
    wait_until("nbdserver-1 takes over", lambda: holds(path1)[0], 30)
    c.hold(uri1)
    load = t.load(uri1, "--depth", 8, "--read-percent", 40)
    load.wait_progress(500)
    say("SIGCONT nbdserver-2")
    c.qbd("resume", "nbdserver-2")
    load.wait_progress(1500)  # reads among them are checked at once: no ghost
    load.finish()
    stands_by(path2, "nbdserver-1")
    verify(uri1, t.path("model"))


main(scenario)
