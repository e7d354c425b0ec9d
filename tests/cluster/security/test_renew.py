#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Certificates renew themselves on all hosts, even after the whole cluster was switched off."""
import ssl
import time

from hosts import Api, Host, refused
from qbdtest import SCALE, main, require, run, say, wait_until

LIFE_S = int(20 * SCALE)


def expiry(host):
    text = run(["openssl", "x509", "-noout", "-enddate", "-in", f"{host.dir}/tls/client-cert.pem"])
    return ssl.cert_time_to_seconds(text.stdout.strip().split("=")[1])


# Advice: certificate_expired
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
    a.qbd("volume", "set", "db", "clients", "client")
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

    problems = {(p["code"], p["subject"]) for p in a.json("status")["problems"]}
    require({("certificate_expired", name) for name in ("away", "c")} <= problems, problems)
    require('host="away"} -' in a.qbd("metrics").stdout, "no metric shows the expiry")
    refused(away.qbd("volume", "list", check=False), "has expired")

    say("the whole cluster is off until all certificates have expired")
    for host in *hosts, client:
        host.kill()
    last = max(expiry(host) for host in (*hosts, client))
    wait_until("all certificates have expired", lambda: time.time() > last + 1, pause=0.2)
    for host in away, client, *reversed(hosts):
        host.qbd("cluster", "start")
    wait_until(
        "the cluster is healthy",
        lambda: a.qbd("status", "--check", check=False).returncode == 0,
        pause=0.5,
    )
    t.compare(uri, "image")

    for host in b, c:
        host.kill("*-disk1")
    wait_until("the catalog has no majority", lambda: not a.json("status")["leader"], pause=0.3)
    a.qbd("cluster", "rebuild-catalog", "--force", "--yes")
    wait_until(
        "the new catalog has the racks of the hosts",
        lambda: {"b", "c", "d"} <= {host["rack"] for host in a.json("host", "list")},
        pause=0.3,
    )


main(scenario)
