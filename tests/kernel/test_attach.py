#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests qbd attach with a real Linux kernel and two front ends.

The holder of the volume is killed during a verifying fio load on /dev/nbd0. fio must see no error
and no data loss, and the pause must be about one lease. A holder that is stopped and resumed must
not execute requests that the kernel has resent to the other front end.

The guest has a stored attachment, and the manager is dead throughout.

With --tls, the front ends require TLS, and the kernel encrypts the connections.
"""
import json
import os
import signal
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.insert(0, os.path.join(HERE, "..", "cluster"))

from attachment import attach  # noqa: E402
from guest import Frontends, guest_with_qbd, skip_without  # noqa: E402
from qbdtest import BIN, SCALE, main, require, say  # noqa: E402

# Requests in flight are resent after this time. A pause of less than half of it means that no
# request was in flight.
LEASE_MS = 2000
RESENT_MS = 3000  # at most, from then on, or from when the other front end has taken over
BOOT_SECONDS = 15  # at most, on a machine that has time
TLS = "--tls" in sys.argv
FIO = os.environ.get("QBD_KERNEL_FIO", "--size=16M --rate_iops=1500")


def scenario(t):
    cluster = t.cluster()
    cluster.small("--nbdservers", 2, *(["--tls"] if TLS else []))
    granted = attach(cluster, shared=True)
    cluster.kill("manager-1")
    frontends = Frontends(t, cluster)
    files = frontends.root("var/lib/qbd", "client", "pki/client" if TLS else None)
    files[f"stored/{granted['id']}.json"] = json.dumps(
        granted | {"volume": "vol0", "device": "/dev/nbd0", "shared": True}
    )
    programs = ["fio", os.path.join(BIN, "rewrite")]
    vm = guest_with_qbd(t, "test_attach.sh", programs, {"FIO": f"'{FIO}'"}, files)
    stopped = []

    def on_request(line):
        word, _, rest = line.partition(" ")
        if word in ("kill", "end"):
            frontends.restart_holder(
                signal.SIGKILL if word == "kill" else signal.SIGTERM, "without an agent" not in rest
            )
        elif word == "stop":
            stopped.append(frontends.processes[frontends.end_holder(signal.SIGSTOP)])
        elif word == "wake":
            stopped.pop().send_signal(signal.SIGCONT)
        elif word == "pause":
            pause_ms, start_ms = map(int, rest.split())
            most = max(LEASE_MS + start_ms, frontends.takeover_ms) + RESENT_MS * max(
                SCALE, vm.boot_seconds / BOOT_SECONDS
            )  # an emulated machine among busy neighbours is slow in everything
            say(
                f"the longest write took {pause_ms} ms, the other front end "
                f"{frontends.takeover_ms:.0f} to take over"
            )
            require(
                LEASE_MS / 2 < pause_ms < most,
                f"the longest write took {pause_ms} ms, not {LEASE_MS // 2} to {most:.0f}",
            )

    vm.run(on_request, 240)


skip_without("fio")
main(scenario)
