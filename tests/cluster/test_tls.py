#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests a cluster that uses TLS for all connections.

Replicas and a front end are killed and certificates are renewed during a write load. Every qbd
command must work. A peer is refused unless the cluster's authority signed a certificate for the
role that the peer claims.
"""
import json
import os
import shutil
import socket
import ssl

from qbdtest import BIN, REPLICAS, main, require, run, say, verify, wait_until


def renewed(t, c, load):
    """SIGHUP: new certificates for new connections, and those that stand go on."""
    before = load.connects()
    for unit, name in [("replica", n) for n in REPLICAS] + [("frontend", "nbdserver-1")]:
        run(
            [
                os.path.join(BIN, "qbd"),
                "pki",
                "issue",
                "--pki",
                c.dir + "/pki",
                unit,
                name,
                "--host",
                "127.0.0.1",
            ]
        )
        os.kill(c.pid(name), 1)
        wait_until(
            f"{name} has read them", lambda: "reloaded the cluster's TLS credentials" in c.log(name)
        )
    load.wait_progress(200)
    require(load.connects() == before, "the client lost its connection")
    # What is no good is refused, and the old stays.
    with open(c.dir + "/pki/replica-1/server-key.pem", "w") as f:
        f.write("nonsense")
    os.kill(c.pid("replica-1"), 1)
    wait_until("replica-1 says so", lambda: "the old credentials stay in use" in c.log("replica-1"))
    require(c.replica("replica-1")["state"] == "up to date", "replica-1 no longer answers")
    run([os.path.join(BIN, "qbd"), "pki", "issue", "--pki", c.dir + "/pki", "replica", "replica-1"])


def every_command(t, c, uri):
    require("replica-3" in c.tool("status").stdout, "status")
    page = c.tool("metrics", "--once").stdout
    for name in REPLICAS + ("nbdserver-1",):
        require(f'"{name}"' in page, f"the metrics say nothing of {name}")
    c.tool("trace", "--count", "1", "--interval", "200")
    c.tool("bench", "--runtime", "1")
    c.tool("scrub", "--now")
    name = c.qbd("add", "replica").stdout.strip()
    c.tool("rebuild", "--add", name)
    require(c.status()["of"] == 4, "four voters")
    c.tool("rebuild", "--remove", name)


def detached_rebuild(t, c):
    """If no front end holds the volume, qbd rebuild acts as one, with an operator's certificate."""
    c.kill("nbdserver-1")
    c.kill("replica-2")
    c.qbd("wipe", "replica-2")
    c.restart("replica-2")
    c.tool("rebuild", "--lost", "replica-2")
    c.restart("nbdserver-1")
    c.wait_up_to_date()


def clients_without_a_key(t, c):
    """Whoever has no certificate, one of another authority, or one for something else."""
    address = c.dir + "/run/replica-1.sock"

    def says(party):
        x = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        x.check_hostname = False
        x.load_verify_locations(c.dir + "/pki/ca-cert.pem")
        if party:
            x.load_cert_chain(party + "/client-cert.pem", party + "/client-key.pem")
        with socket.socket(socket.AF_UNIX) as s:
            s.settimeout(20)
            s.connect(address)
            try:
                with x.wrap_socket(s) as k:
                    k.sendall(b"\0" * 200)
                    return "open" if not k.recv(100) else "answered"
            except (ssl.SSLError, ConnectionError) as e:
                return str(e)

    with socket.socket(socket.AF_UNIX) as s:
        s.settimeout(20)
        s.connect(address)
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
    run([os.path.join(BIN, "qbd"), "pki", "init", "--pki", t.path("foreign")])
    run([os.path.join(BIN, "qbd"), "pki", "issue", "--pki", t.path("foreign"), "operator", "qbd"])
    for party in None, t.path("foreign/qbd"):
        answer = says(party)
        require("alert" in answer.lower() or "reset" in answer.lower(), f"{party}: {answer}")
    # A client's certificate is of the right authority, and opens no replica.
    shutil.copytree(c.dir + "/pki", t.path("stolen"))
    shutil.rmtree(t.path("stolen/qbd"))
    shutil.copytree(c.dir + "/pki/client", t.path("stolen/qbd"))
    with open(c.config()) as f, open(t.path("stolen.conf"), "w") as g:
        g.write(f.read().replace("tls = pki", "tls = stolen"))
    r = run(
        [os.path.join(BIN, "qbd"), "status", "--cluster", t.path("stolen.conf"), "--json"],
        check=False,
    )
    require(
        '"up_to_date": 0' in json.dumps(json.loads(r.stdout)["volumes"][0])
        if r.stdout
        else r.returncode != 0,
        f"a client's certificate is enough: {r.stdout}",
    )
    wait_until(
        "replica-1 speaks of it",
        lambda: "its certificate is not an operator's" in c.log("replica-1"),
    )
    # Without TLS the tool hears nothing either.
    with open(c.config()) as f, open(t.path("plain.conf"), "w") as g:
        g.write(f.read().replace("tls = pki\n", ""))
    r = run([os.path.join(BIN, "qbd"), "status", "--cluster", t.path("plain.conf")], check=False)
    require(
        "the state is unknown: no replica answers" in r.stdout and "unreachable" in r.stdout,
        r.stdout,
    )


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
    run([os.path.join(BIN, "qbd"), "pki", "issue", "--pki", c.dir + "/pki", "client", "other"])
    with open(c.config()) as f:
        text = f.read()
    with open(c.config(), "w") as f:
        f.write(text.replace("\ngroup = ", "\nclient = subject CN=client,OU=client\ngroup = "))
    c.kill("nbdserver-2")
    c.kill("nbdserver-1")
    c.restart("nbdserver-1")
    run(["nbdinfo", "--size", uri])  # it holds the volume
    c.restart("nbdserver-2")
    run(["nbdinfo", "--size", standby])
    other = run(["nbdinfo", "--size", standby.replace("/pki/client", "/pki/other")], check=False)
    require(other.returncode != 0, "a client that is not on the list was let in")
    wait_until(
        "nbdserver-2 logs the refusal",
        lambda: "denied for CN=other,OU=client" in c.log("nbdserver-2"),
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
    before = load.connects()
    for name in REPLICAS[:2]:
        c.kill(name)
        load.wait_progress(200)
        c.restart(name)
        c.wait_up_to_date()
    require(load.connects() == before, "the death of a replica cost the client a connection")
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
