#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests exclusive attachment over TLS, with libnbd in place of the kernel.

Only the attached host may write, at the holder and through a standby. Fencing needs no manager.
"""
import nbd
from attachment import attach
from qbdtest import main, require, say, wait_until


class Host:
    """Connects to the front ends with one of the cluster's certificates."""

    def __init__(self, c, name, credentials):
        self.c, self.name, self.credentials = c, name, f"{c.dir}/{credentials}"

    def connect(self, front, export):
        node = self.c.read("nodes", f"nbdserver-{front}", "node.json")["node"]
        h = nbd.NBD()
        h.set_tls(nbd.TLS_REQUIRE)
        h.set_tls_certificates(self.credentials)
        h.set_export_name(export)
        address = node["client_address"]
        if address.startswith("unix:"):
            h.connect_unix(address.removeprefix("unix:"))
        else:
            h.connect_tcp(*address.rsplit(":", 1))
        return h

    def is_refused(self, export, fronts=(1, 2)):
        for front in fronts:
            try:
                self.connect(front, export)
                require(False, f"nbdserver-{front} admits {self.name} to {export}")
            except nbd.Error as e:
                require("policy" in str(e), f"{export} is refused with: {e}")

    def attach(self, force=False):
        reply = attach(self.c, host=self.name, force=force)
        require(reply.get("attached_to") == self.name, f"{self.name} cannot attach: {reply}")
        return f"vol0+token={reply['token']}"


def is_fenced(h):
    try:
        h.pwrite(b"late", 0)
    except nbd.Error:
        return True
    return False


def scenario(t):
    c = t.cluster()
    c.small("--nbdservers", 2, "--tls")
    first, second = Host(c, "client", "pki/client"), Host(c, c.read("host.json")["host"], "tls")

    say("connected writers prevent an attachment, and notice nothing")
    plain = [second.connect(front, "vol0") for front in (1, 2)]
    error = attach(c, host=first.name)["error"]
    require(
        error["code"] == "in_use" and f"2 connections from {second.name}" in error["message"],
        f"the refusal is {error}",
    )
    for h in plain:
        h.pwrite(b"free", 0)

    say("the first host takes the volume")
    old_export = first.attach(force=True)
    require(all(map(is_fenced, plain)), "a client without a token can still write")
    writers = [first.connect(front, old_export) for front in (1, 2)]
    for h in writers:
        h.pwrite(b"1st ", 0)
    first.is_refused("vol0")
    second.is_refused(old_export)
    require(attach(c, host=second.name)["error"]["code"] == "attached", "two hosts are attached")
    require(c.tool("detach", "vol0", check=False).returncode == 1, "another host can detach it")
    for front in (1, 2):
        h = second.connect(front, "vol0+ro")
        require(h.is_read_only() and h.pread(4, 0) == b"1st ", "a reader sees other data")

    say("the second host takes the volume, and the manager and the holder die")
    export = second.attach(force=True)
    require(all(map(is_fenced, writers)), "the first host can still write")
    first.is_refused(old_export)
    writers = {front: second.connect(front, export) for front in (1, 2)}
    holder = int(wait_until("there is a holder", lambda: c.status()["holder"])[-1])
    standby = 3 - holder
    c.kill("manager-1")
    c.kill(f"nbdserver-{holder}")
    require(writers[standby].pread(4, 0) == b"1st ", "a fenced write has taken effect")
    writers[standby].pwrite(b"2nd ", 0)
    first.is_refused(old_export, [standby])
    c.restart(f"nbdserver-{holder}")
    second.connect(holder, export).shutdown()

    say("an old token stays invalid when the volume is shared again, and when it returns")
    c.restart("manager-1")
    said = c.tool("detach", "--force", "vol0").stdout
    require(f"ended the attachment of vol0 to {second.name}" in said, said)
    said = c.tool("detach", "vol0").stdout
    require("vol0 is not attached" in said, f"a second detach says: {said}")
    require(is_fenced(writers[standby]), "the second host can still write")
    require(first.connect(1, "vol0").pread(4, 0) == b"2nd ", "the data has changed")
    first.is_refused(old_export)
    first.attach(force=True)
    first.is_refused(old_export)


main(scenario)
