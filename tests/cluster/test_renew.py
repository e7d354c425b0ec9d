#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Certificates renew themselves on all hosts, and a host with an expired one can return."""
import ssl
import time

from hosts import Api, Host, refused
from qbdtest import SCALE, main, require, run, wait_until

LIFE_S = int(20 * SCALE)


def expiry(host):
    text = run(["openssl", "x509", "-noout", "-enddate", "-in", f"{host.dir}/tls/client-cert.pem"])
    return ssl.cert_time_to_seconds(text.stdout.strip().split("=")[1])


def scenario(t):
    hosts = a, b, c, storage = [Host(t, name) for name in "abcd"]
    client, away = Host(t, "client"), Host(t, "away")
    a.init("--certificate-life", f"{LIFE_S}s")
    for host in hosts[1:]:
        host.join(a.token(), host.disk(), "--rack", host.name)
    for host in client, away:
        host.join(a.token("--role", "client"))
    a.qbd("cluster", "set", "rebalance", "off")
    a.qbd("volume", "create", "db", "16M")
    for host in away, c:
        host.qbd("cluster", "stop")

    last = max(expiry(host) for host in (*hosts, client, away))
    require(last <= time.time() + LIFE_S, "--certificate-life has no effect")
    wait_until("the first certificates have expired", lambda: time.time() > last + 1, pause=0.2)
    for host in a, b, storage, client:
        require(expiry(host) > last, f"{host.name} has not renewed its certificate")
        Api(b, host).expect(200, "GET", "/v1/book")
    uri = storage.uri("db").replace("nbd:", "nbds:") + f"?tls-certificates={client.dir}/tls"
    t.write_random(uri, "image", 1)
    t.compare(uri, "image")

    refused(away.qbd("cluster", "renew", check=False), "has expired")
    away.join(a.token("--role", "client"))
    away.qbd("cluster", "renew")
    c.qbd("cluster", "start")
    wait_until(
        "all disks are back",
        lambda: all(disk["state"] == "up" for disk in away.json("disk", "list")),
        pause=0.3,
    )

    for host in b, c:
        host.kill("*-disk1")
    wait_until("the catalog has no majority", lambda: not a.json("status")["leader"], pause=0.3)
    a.qbd("cluster", "rebuild-catalog", "--force", "--yes")
    wait_until(
        "the hosts have told the new catalog their racks",
        lambda: {"b", "c", "d"} <= {host["rack"] for host in a.json("host", "list")},
        pause=0.3,
    )


main(scenario)
