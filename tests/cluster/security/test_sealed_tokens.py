# SPDX-License-Identifier: Apache-2.0
"""The sealed token of another site outlasts a new CA and a new manager, but not the loss of all."""
import shutil
from pathlib import Path

from hosts import Host
from qbdtest import QBD, eventually, main, require, run, wait_until


def problems(host):
    return {p["code"]: p["advice"] for p in host.json("status")["problems"]}


def expect_round(t, primary, secondary):
    """Only a secondary that can open its token receives the new data."""

    def received():
        return secondary.json("mirror", "list")[0]["received_bytes"]

    before = received()
    t.write_random(primary.uri("db"), "image", 1)
    wait_until("a round", lambda: received() >= before + (1 << 20), 120, 0.5)
    require("site_token_unreadable" not in problems(secondary), "the status asks for a token")


def replace_authority(t, host):
    """These are the steps of docs/reference/tls.md."""
    run([QBD, "pki", "init", "--pki", t.path("new-ca")])
    with open(f"{host.dir}/tls/ca-cert.pem", "a") as trusted:
        trusted.write(Path(t.path("new-ca/ca-cert.pem")).read_text())
    for name in "ca-key.pem", "ca-cert.pem":
        shutil.copyfile(t.path(f"new-ca/{name}"), f"{host.dir}/ca/{name}")

    for verb in "stop", "start", "renew":
        host.qbd("cluster", verb)
    shutil.copyfile(t.path("new-ca/ca-cert.pem"), f"{host.dir}/tls/ca-cert.pem")
    for verb in "stop", "start":
        host.qbd("cluster", verb)


def scenario(t):
    a, b, c = (Host(t, name) for name in "abc")
    a.init()
    b.init()
    b.qbd("site", "add", "a", a.token("--role", "site", "--name", "b"))
    a.qbd("volume", "create", "db", "4M", "--replicas", 1)
    a.qbd("mirror", "add", "db", "--to", "b")
    b.qbd("mirror", "add", "db", "--from", "a", "--every", "5s", "--replicas", 1)
    expect_round(t, a, b)

    replace_authority(t, b)
    expect_round(t, a, b)

    # The new host never sees the first CA, so it needs the keys of the manager before it.
    c.join(b.token(), c.disk())
    eventually(lambda: c.qbd("host", "demote"))
    require(not list(Path(c.dir).rglob("sealing-key.pem")), "a demoted host keeps the keys")
    c.qbd("host", "promote")
    eventually(lambda: b.qbd("host", "demote"))  # The host must know the other manager.
    expect_round(t, a, b)

    c.end()
    b.qbd("cluster", "recover-manager", "--yes")
    wait_until("the problem", lambda: "site_token_unreadable" in problems(b), 90, 0.5)
    require("qbd site add" in problems(b)["site_token_unreadable"], problems(b))

    (old,) = (x for x in a.json("cluster", "token", "--list") if x["role"] == "site")
    a.qbd("cluster", "token", "--revoke", old["id"], "--yes")
    b.qbd("site", "add", "a", a.token("--role", "site", "--name", "b"))
    expect_round(t, a, b)


main(scenario)
