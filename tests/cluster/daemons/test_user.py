#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Daemons that root starts with --user serve as that user, in every thread, with no way back."""
import glob
import os
import pwd
import tempfile

from qbdtest import SKIPPED, Cluster, main, nbd_go, require, run, socket_path, wait_until

NOBODY = pwd.getpwnam("nobody")


def has_no_privileges(pid):
    want = {
        "Uid": [str(NOBODY.pw_uid)] * 4,
        "Gid": [str(NOBODY.pw_gid)] * 4,
        "Groups": [str(NOBODY.pw_gid)],
        "CapPrm": ["0" * 16],
        "NoNewPrivs": ["1"],
    }
    for path in [f"/proc/{pid}/status", *glob.glob(f"/proc/{pid}/task/*/status")]:
        try:
            with open(path) as f:
                got = {
                    key: value.split()
                    for key, value in (line.split(":", 1) for line in f)
                    if key in want
                }
        except (FileNotFoundError, ProcessLookupError):
            require("/task/" in path, f"process {pid} has ended")
            continue  # a helper thread that has ended
        require(got == want, f"{path}: {got}")


def serve(t, c):
    uri = c.small("--replicas", 1, "--threads", 2)
    lines = [c.take(name) for name in ("replica-1", "nbdserver-1", "manager-1")]
    run(["chown", "-R", "nobody", os.path.dirname(c.dir)])
    for argv in lines:
        r = run([*argv, "--user", "no-such-user"], check=False)
        require(r.returncode == 1 and "no such user" in r.stderr, r.stderr)
    daemons = [t.popen([*argv, "--user", "nobody"]) for argv in lines]
    wait_until("it serves", lambda: nbd_go(socket_path(uri), "vol0")[0])
    c.tool("cluster", "get")
    for p in daemons:
        has_no_privileges(p.pid)
    t.write_random(uri, "image", 8)
    t.compare(uri, "image")
    for p in reversed(daemons):
        p.terminate()
        require(p.wait() == 0, "it ends in order")


def scenario(t):
    if os.geteuid() != 0:
        print("SKIP: only root can become another user")
        raise SystemExit(SKIPPED)
    with tempfile.TemporaryDirectory(
        dir="/var/tmp"
    ) as reachable:  # the build may be where nobody gets in
        c = Cluster(reachable)
        try:
            serve(t, c)
        finally:
            run(["chown", "-R", "root", reachable])
            c.end()


main(scenario)
