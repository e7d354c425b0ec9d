# SPDX-License-Identifier: Apache-2.0
"""Test helper: a real qemu without a guest system, whose disk is a volume."""
import json
import os
import socket
from pathlib import Path

from qbdtest import SCALE, require, wait_until


class Guest:
    """`server` is a socket's path or a storage host. `refusal` says why qemu has not started."""

    def __init__(self, t, name, machine, server, export=None, certificates=None, incoming=None):
        self.machine, self.log = machine, Path(t.path(f"{name}.log"))
        options = ["-incoming", f"tcp:0.0.0.0:{incoming}"] if incoming else []
        disk = "if=none,id=disk,format=raw,file.driver=nbd,file.reconnect-delay=60,"
        if certificates:
            disk += f"file.server.type=inet,file.server.host={server.address},"
            disk += f"file.server.port=10809,file.export={export},file.tls-creds=tls,"
            options += ["-object", f"tls-creds-x509,id=tls,endpoint=client,dir={certificates}"]
        else:
            disk += f"file.server.type=unix,file.server.path={server},"
        disk += "readonly=on" if export and "+ro" in export else "auto-read-only=off"

        ours, theirs = socket.socketpair()
        options += ["-chardev", f"socket,id=qmp,fd={theirs.fileno()}", "-mon", "qmp,mode=control"]
        qemu = ["qemu-system-x86_64", "-M", "none", "-nodefaults", "-display", "none"]
        with open(self.log, "w") as log, theirs:
            argv = [*machine.prefix, *qemu, *options, "-drive", disk]
            self.process = t.popen(argv, stdout=log, stderr=log, pass_fds=[theirs.fileno()])

        ours.settimeout(120 * SCALE)
        self.monitor = ours.makefile("rw")
        self.refusal = "" if self.ask("qmp_capabilities") is not None else self.log.read_text()

    def ask(self, command, **arguments):
        """Returns the result of a command of QMP, or None if qemu has ended."""
        try:
            print(json.dumps({"execute": command, "arguments": arguments}), file=self.monitor)
            self.monitor.flush()
            for reply in map(json.loads, self.monitor):
                require("error" not in reply, reply)
                if "return" in reply:
                    return reply["return"]
        except ConnectionError:
            pass
        return None

    def writes(self):
        before = os.path.getsize(self.log)
        said = self.ask("human-monitor-command", **{"command-line": 'qemu-io disk "write 0 4k"'})
        return "wrote 4096" in (said or "") + self.log.read_text()[before:]

    def migrate(self, target, port, cancel):
        """A migration that is canceled stops shortly before its end. Both processes stay."""
        pause = {"capability": "pause-before-switchover", "state": cancel}
        self.ask("migrate-set-capabilities", capabilities=[pause])
        self.ask("migrate", uri=f"tcp:{target.machine.address}:{port}")
        if cancel:
            self.await_migration("pre-switchover")
            self.ask("migrate_cancel")
        self.await_migration("cancelled" if cancel else "completed")
        if not cancel:
            target.await_migration("completed")

    def await_migration(self, state):
        wait_until(f"{state}", lambda: self.ask("query-migrate").get("status") == state, pause=0.1)

    def quit(self):
        self.ask("quit")
        self.process.wait(60 * SCALE)

    def kill(self):
        self.process.kill()
        self.process.wait()
