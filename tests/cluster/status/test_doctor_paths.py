#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""qbd doctor tells the faults of the paths between hosts in network namespaces apart."""
import json
import os
import shutil
import signal
import sys

from hosts import enter_network, expect_finding, ip, make_host, make_switch, next_token
from qbdtest import SCALE, SKIPPED, main, require, run, say, wait_until


def doctor(host, *prefix, timeout=120):
    argv = [*prefix, *host.argv("doctor", "--json", "--timeout", f"{timeout * SCALE:.0f}s")]
    return json.loads(run(argv, check=False, timeout=180).stdout)["checks"]


def with_silence(host, *wanted):
    """A silent port costs two thirds of the time limit, so the limit grows only on a slow machine.
    Returns the checks, once they have the wanted finding."""
    for timeout in 3, 9, 30, 90:
        checks = doctor(host, timeout=timeout)
        if any(all(word in json.dumps(c) for word in wanted) for c in checks):
            return checks
    require(False, f"no finding has {wanted}: {checks}")


def require_no_black_hole(checks):
    require(not any(c["check"] == "mtu" for c in checks), checks)


def healthy(one, client):
    # A host learns of new daemons a moment after they have joined.
    for host, ports in (one, 5), (client, 2):
        wanted = f"host2 answers on {ports} ports"
        wait_until(wanted, lambda: wanted in json.dumps(doctor(host)), 120, 0.5)
    checks = doctor(one)
    require(not any(c["level"] == "error" for c in checks), checks)
    expect_finding(checks, "path", "ok", "5 ports, also with large packets; MTU 1500", "host2")
    expect_finding(checks, "time", "ok", "agrees", "host2")
    expect_finding(checks, "certificates", "ok", "the certificate is valid for 36")
    expect_finding(checks, "disk", "ok", "direct I/O", one.disk())
    checks = doctor(client)
    require(not any(c["level"] == "error" for c in checks), checks)
    expect_finding(checks, "path", "ok", "2 ports", "host2")


def clocks(one):
    def days_later(days):
        return doctor(one, "faketime", "-m", "--exclude-monotonic", "-f", f"+{days}d")

    checks = days_later(350.5)
    expect_finding(checks, "time", "error", "350 days behind", "host2")
    expect_finding(checks, "certificates", "warning", "expires in 14 days")
    expect_finding(days_later(400), "certificates", "error", "has expired")


def black_hole(one, client):
    """A switch port drops large packets, and sends no ICMP message. 600 bytes are too few for the
    TLS handshake."""
    for port_mtu, working_mtu in (1420, 1400), (600, 576):
        ip(f"link set dev host2 mtu {port_mtu}")
        for host in one, client:
            text = f"MTU black hole: packets of {working_mtu} bytes arrive"
            expect_finding(with_silence(host, text), "mtu", "error", "1500 bytes", "host2")
    ip("link set dev host2 mtu 1500")


def failures(one, two):
    (replica,) = two.pids("*-disk1")
    os.kill(replica, signal.SIGSTOP)
    require_no_black_hole(with_silence(one, "host2-disk1", "even with small packets"))

    say("no manager runs, and a daemon of this host has a low limit")
    for host in one, two:
        host.kill("*-manager")
    two.kill("*-disk1")
    wait_until("they end", lambda: not any(two.pids("*-disk1")) and not any(two.pids("*-manager")))
    run(["prlimit", "--nofile=900", f"--pid={next(one.pids('*-disk1'))}"])
    checks = doctor(one)
    expect_finding(checks, "path", "error", "qbd cluster start` on host2", "host2-disk1")
    expect_finding(checks, "path", "error", "qbd rebuild host2-disk1", "host2-disk1")
    expect_finding(checks, "path", "error", "Connection refused", "host2-manager")
    expect_finding(checks, "limits", "warning", "900 for open files", "host1-disk1")
    require(not any(c["subject"] == "host2-frontend" for c in checks), checks)

    say("a blackhole route")
    ip(f"route add blackhole {two.address}", one.prefix)
    for report in one.json("status"), doctor(one):
        require("No route to host" in json.dumps(report), report)
    ip(f"route del blackhole {two.address}", one.prefix)

    say("a host is cut off, and a disk is not mounted")
    ip("link set dev host2 down")
    os.rename(one.disk(), one.disk(2))
    checks = with_silence(one, "host2 is unreachable")
    require_no_black_hole(checks)
    expect_finding(with_silence(one, "should hold"), "disk", "error", "mount that disk")


def scenario(t):
    make_switch()
    one, two, client = hosts = [make_host(t, number) for number in (1, 2, 3)]
    for host in hosts:
        # A virtual link passes the large packets of segmentation offload regardless of its MTU.
        ip("link set dev eth0 gso_max_segs 1", host.prefix)
    two.join(next_token(one.init()), two.disk())
    client.join(one.token("--role", "client"))
    healthy(one, client)
    say("clocks")
    clocks(one)
    say("an MTU black hole")
    black_hole(one, client)
    say("a daemon hangs")
    failures(one, two)


if not shutil.which("faketime"):
    print("SKIP: faketime is missing")
    sys.exit(SKIPPED)
enter_network()
main(scenario)
