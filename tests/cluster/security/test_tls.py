#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests a cluster that uses TLS for all connections.

Replicas and a front end are killed and certificates are renewed during a write load. Every qbd
command must work. A peer is refused unless the cluster's authority signed a certificate for the
role that the peer claims.
"""
import json
import os
import re
import shutil
import signal
import ssl

from qbdtest import QBD, REPLICAS, connect_tcp, main, require, run, say, verify, wait_until


def replace(c, directory, *names):
    """Replaces these files by those of the client's side, as a renewal replaces files."""
    for name in names:
        shutil.copy(f"{c.dir}/{directory}/client-{name}.pem", f"{c.dir}/{directory}/new")
        os.rename(f"{c.dir}/{directory}/new", f"{c.dir}/{directory}/server-{name}.pem")


def renewed(t, c, load):
    """New certificates apply to new connections, and the existing connections go on."""
    before, reloaded = load.connects(), "reloaded the cluster's TLS credentials"
    counts = {name: c.log(name).count(reloaded) for name in c.names()}
    replace(c, "pki/storage", "cert")
    replace(c, "tls", "cert")
    for name, count in counts.items():
        wait_until(f"{name} has read them", lambda: c.log(name).count(reloaded) > count)
    load.wait_progress(200)
    require(load.connects() == before, "the client lost its connection")
    # Invalid files are refused, and the old credentials stay.
    with open(c.dir + "/pki/storage/server-key.pem", "w") as f:
        f.write("nonsense")
    os.kill(c.pid("replica-1"), signal.SIGHUP)
    wait_until("replica-1 says so", lambda: "the old credentials stay in use" in c.log("replica-1"))
    c.kill("manager-1")  # The next status then needs a new connection to the replica.
    c.restart("manager-1")
    c.wait_up_to_date()
    replace(c, "pki/storage", "key")


def every_command(t, c, uri):
    client = c.hold()
    require(c.json("status")["disks"]["up"] == 3, "status")
    page = c.tool("metrics").stdout
    for name in REPLICAS + ("nbdserver-1",):
        require(f'"{name}"' in page, f"the metrics say nothing of {name}")
    c.tool("trace", "--count", "1", "--interval", "200")
    c.tool("bench", "--runtime", "1")
    c.tool("scrub", "--now")
    name = c.qbd("add", "replica").stdout.strip()
    c.tool("volume", "move", "vol0", "--from", "replica-3", "--to", name)
    require(name in c.status()["disks"], "the replica has not moved")
    client.shutdown()


def detached_rebuild(t, c):
    """If no front end holds the volume, the manager has one open it."""
    c.kill("replica-2")
    c.qbd("wipe", "replica-2")
    c.restart("replica-2")
    c.tool("rebuild", "--lost", "replica-2", "--yes")
    c.wait_up_to_date()


def clients_without_a_key(t, c):
    """A peer has no certificate, one of another authority, or one for another role."""
    address = c.node("replica-1")["address"]

    def says(party):
        x = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        x.check_hostname = False
        x.load_verify_locations(c.dir + "/ca/ca-cert.pem")
        if party:
            x.load_cert_chain(party + "/client-cert.pem", party + "/client-key.pem")
        with connect_tcp(address) as s:
            try:
                with x.wrap_socket(s) as k:
                    k.sendall(b"\0" * 200)
                    return "open" if not k.recv(100) else "answered"
            except (ssl.SSLError, ConnectionError) as e:
                return str(e)

    with connect_tcp(address) as s:
        s.sendall(b"QBD1" + b"\0" * 100)
        try:
            while s.recv(1000):
                pass
        except ConnectionError:
            pass
    wait_until(
        "replica-1 speaks of a peer without TLS",
        lambda: "it does not use TLS" in c.log("replica-1"),
    )
    run([QBD, "pki", "init", "--pki", t.path("foreign")])
    run([QBD, "pki", "issue", "--pki", t.path("foreign"), "manager", "qbd"])
    for party in None, t.path("foreign/qbd"):
        answer = says(party)
        require("alert" in answer.lower() or "reset" in answer.lower(), f"{party}: {answer}")
    # A client's certificate is of the right authority, and opens no replica.
    shutil.copytree(c.dir + "/pki/client", t.path("stolen/tls"))
    shutil.copy(f"{c.dir}/book.json", t.path("stolen"))
    with open(t.path("stolen/host.json"), "w") as f:
        json.dump({"cluster": c.read("host.json")["cluster"], "role": "storage"}, f)
    c.kill("manager-1")  # qbd status then asks the disks.
    status = [QBD, "status", "--root", t.path("stolen")]
    r = run(status, check=False)
    require("daemons:   0 of " in r.stdout, f"a client's certificate is enough: {r}")
    wait_until(
        "replica-1 speaks of it",
        lambda: "its certificate is not a storage host's" in c.log("replica-1"),
    )
    # Without credentials, the command does not fall back to plain text.
    shutil.rmtree(t.path("stolen/tls"))
    r = run(status, check=False)
    require(r.returncode == 1 and "cannot read the credentials" in r.stderr, r)
    c.restart("manager-1")


def passed_on(t, c, uri):
    """A standby front end reaches the holder over TLS.

    Access to the volume depends on the client's identity, not on the standby's.
    """
    address = [
        c.component(c.qbd("add", "nbdserver").stdout.strip() if i else "nbdserver-1")[
            "address"
        ].removeprefix("unix:")
        for i in range(2)
    ]
    standby = uri.replace(address[0], address[1])
    c.tool("client", "add", "other", f"{c.dir}/pki/other")
    c.tool("volume", "set", "vol0", "clients", "client")
    c.hold()
    run(["nbdinfo", "--size", standby])
    other = run(["nbdinfo", "--map", standby.replace("/pki/client", "/pki/other")], check=False)
    require(other.returncode != 0, "a client that is not on the list was let in")
    wait_until(
        "nbdserver-2 logs the refusal",
        lambda: re.search("denied for (CN=)?other", c.log("nbdserver-2")),
    )
    load = t.load(standby, "--depth", 8, "--read-percent", 40)
    load.wait_progress(300)
    require(c.status()["holder"] == "nbdserver-1", "nbdserver-2 took the volume")
    c.kill("nbdserver-1")
    load.wait_progress(300)
    load.finish()
    verify(standby, t.path("model"))
    c.restart("nbdserver-1")


def scenario(t):
    c = t.cluster()
    uri = c.small("--tls")
    require(uri.startswith("nbds://127.0.0.1:"), uri)  # where qbd attach can have TLS, too
    load = t.load(uri, "--depth", 8, "--rate", 500)
    load.wait_progress(200)
    renewed(t, c, load)
    c.kill("nbdserver-1")
    c.restart("nbdserver-1")
    load.wait_progress(200)
    report = load.finish()
    say(f"{report['writes']} writes, longest wait {report['longest_ms']:.0f} ms")
    verify(uri, t.path("model"))
    every_command(t, c, uri)
    detached_rebuild(t, c)
    clients_without_a_key(t, c)
    verify(uri, t.path("model"))
    passed_on(t, c, uri)


main(scenario)
