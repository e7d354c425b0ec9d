#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qemu reconnects when the front end is stopped cleanly and restarted, as in an upgrade.

No request may fail or be lost.
"""
import os
import signal
import subprocess

from qbdtest import MIB, SCALE, main, require, run, say, socket_path, wait_until

SIZE = 32 * MIB
WRITES = 4 * SIZE // 4096  # of one load; another one begins when they are done too early
RESTARTS = 8


def gone(pid):
    return not os.path.exists(f"/proc/{pid}")


def begin(t, image):
    return t.popen(
        [
            "qemu-img",
            "bench",
            "-w",
            "-c",
            str(WRITES),
            "-d",
            "32",
            "-s",
            "4096",
            "--pattern",
            "165",
            "-t",
            "none",
            "--image-opts",
            image,
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def finish(bench, restarts):
    out, _ = bench.communicate(timeout=120 * SCALE)
    require(bench.returncode == 0, f"after {restarts} restarts qemu says: {out}")


def scenario(t):
    c = t.cluster()
    uri = c.small("--size", SIZE)
    image = (
        f"driver=raw,file.driver=nbd,file.server.type=unix,file.server.path={socket_path(uri)},"
        "file.export=vol0,file.reconnect-delay=60"
    )
    bench, loads, restarts = begin(t, image), 1, 0
    while restarts < RESTARTS:
        before = c.status()["commit"]
        wait_until(
            "it writes",
            lambda: bench.poll() is not None or c.status()["commit"] > before + 100,
            60 * SCALE,
        )
        if bench.poll() is not None:
            finish(bench, restarts)
            bench, loads = begin(t, image), loads + 1
            continue
        pid = c.pid("nbdserver-1")
        os.kill(pid, signal.SIGTERM)
        wait_until("the front end ends by itself", lambda: gone(pid), 30 * SCALE)
        c.restart("nbdserver-1")
        restarts += 1
    finish(bench, restarts)
    copy = t.path("copy")
    run(["qemu-img", "convert", "-O", "raw", "--image-opts", image, copy])
    with open(copy, "rb") as f:
        while piece := f.read(MIB):
            require(
                piece == b"\xa5" * len(piece),
                f"what was written is not there, before byte {f.tell()}",
            )
    say(f"{loads * WRITES} writes over {restarts} restarts, none failed, all there")


main(scenario)
