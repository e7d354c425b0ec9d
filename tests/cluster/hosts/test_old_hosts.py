#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd host restart refuses while a running host is too old for this build, and changes nothing.

A client host stands in for the old one. Its reports end, and the test sends one in their place.
"""
import nbd

from hosts import Api, Host, refused
from qbdtest import main, require, wait_until

WAYS = "to 0.4 first", "stop all hosts"


def scenario(t):
    a, app = Host(t, "a"), Host(t, "app")
    a.init("--fixed-address")
    app.join(a.token("--role", "client"))
    a.qbd("volume", "create", "db", "16M", "--replicas", 1)
    uri = app.attach_socket("db")
    app.kill("renew")

    def restart(*options):
        before = set(a.pids())
        result = a.qbd("host", "restart", *options, check=False, timeout=180)
        require(result.returncode == 0 or set(a.pids()) == before, "a daemon was restarted")
        return result

    def report(version):
        body = {"volumes": {}, **({"version": version} if version else {})}
        Api(a, a).expect(200, "PUT", "/v1/hosts/app/attachments", body)

    report("0.3.0")
    for words in "app runs version 0.3.0", *WAYS:
        refused(restart("--force", "--yes"), words)

    # Without a version, only its connected attachment shows that the host runs.
    report(None)
    writer = nbd.NBD()
    writer.connect_uri(uri)
    writer.pwrite(bytes(4096), 0)
    wait_until(
        "it is connected",
        lambda: a.json("volume", "show", "db")["attachments"][0]["state"] == "connected",
    )
    refused(restart("--force"), "app reports no version")

    report("0.4.0")
    require(restart("--force").returncode == 0, "a host of the last release is refused")


main(scenario)
