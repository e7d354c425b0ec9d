#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Hosts with DNS names and separate users: only root is an operator, and a join trusts only the
managers' keys. The test runs in namespaces of its own."""
import glob
import json
import os
import socket
import ssl
import stat
import sys

from hosts import Api, Host
from qbdtest import QBD, SCALE, SKIPPED, main, require, run, wait_until

DAEMON, MANAGER = 61234, 61230
KEY = "tls/client-key.pem"


def replace(t, path, lines):
    with open(t.path(os.path.basename(path)), "w") as f:
        f.write("\n".join(lines) + "\n")
    run(["mount", "--bind", f.name, path])


def make_hosts(t):
    hosts = [Host(t, name, f"192.0.2.{i}") for i, name in enumerate("abc", 1)]
    users = {"root": 0, "qbd": DAEMON, "qbd-manager": MANAGER}
    os.umask(0o022)
    os.chmod(t.dir, 0o755)
    run(["mount", "--bind", t.dir, "/srv"])
    replace(t, "/etc/passwd", [f"{name}:x:{n}:{n}::/:" for name, n in users.items()])
    replace(t, "/etc/hosts", [f"{h.address} {h.name}.example.org" for h in hosts])
    for h in hosts:
        run(["ip", "address", "add", h.address, "dev", "lo"])
        h.dir, h.address = f"/srv/{h.name}", f"{h.name}.example.org"
    return hosts


def only_root_operates(host, managers):
    as_daemon = {"user": DAEMON, "group": DAEMON, "extra_groups": [], "check": False}
    keys = glob.glob(f"{host.dir}/*/*-key.pem")
    keys = [key for key in keys if run(["cat", key], **as_daemon).returncode == 0]
    require(keys, "the daemons can read no key")
    caller = {"method": "GET", "address": "", "bearer": "", "role": 4, "host": host.name}
    for manager in managers:
        Api(manager, host).expect(201, "POST", "/v1/tokens", {})
        for key in keys:
            api = Api(manager)
            api.context.load_cert_chain(key.replace("-key.pem", "-cert.pem"), key)
            api.expect(403, "POST", "/v1/tokens", {})
            api.expect(200, "PUT", f"/v1/hosts/{host.name}/attachments", {"volumes": {}})
            api.headers = {"Qbd-Caller": json.dumps(caller)}
            api.expect(421, "FORWARD", "/v1/users")


def expect_key_mode(host):
    for name, wanted in ("client-key", 0o600), ("client-cert", 0o644):
        mode = os.lstat(f"{host.dir}/tls/{name}.pem").st_mode
        require(mode == stat.S_IFREG | wanted, f"{name} has the mode {mode:o}")


# Advice: renewal_fails
def failed_installation_is_named(a, b):
    def named():
        problems = a.json("status")["problems"]
        failures = [p for p in problems if p["code"] == "renewal_fails"]
        return [p["subject"] for p in failures if "operator key" in p["message"]]

    os.remove(f"{b.dir}/operator-request.pem")
    wait_until("the status names the host", lambda: named() == ["b"], 90 * SCALE, 1)
    b.qbd("cluster", "renew")
    wait_until("the problem ends", lambda: not named(), 90 * SCALE, 1)


def lost_operator_key(a, b):
    old, token = Api(a, b), Api(a, bearer=b.token("--role", "operator"))
    os.remove(f"{b.dir}/operator/operator-key.pem")
    b.qbd("cluster", "renew")
    old.expect(403, "GET", "/v1/users")
    token.expect(401, "GET", "/v1/status")
    only_root_operates(b, [a, b])


def impostor_gets_no_request(t, a, b, c):
    """It has a manager's certificate from the cluster's CA."""
    token = a.token()
    for host in a, b:
        host.qbd("cluster", "stop")
    run([QBD, "pki", "issue", "--pki", f"{a.dir}/ca", "manager", "a"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{a.dir}/ca/a/server-cert.pem", f"{a.dir}/ca/a/server-key.pem")
    with socket.create_server(("", int(Api(a).address.split(":")[1]))) as server:
        server.settimeout(60 * SCALE)
        join = t.popen(c.argv("cluster", "join", *c.options(), token))
        try:
            request = context.wrap_socket(server.accept()[0], server_side=True).recv(100)
        except (ConnectionError, ssl.SSLError):
            request = b""
    require(not request and join.wait() == 1, f"the impostor has received {request}")


def scenario(t):
    a, b, c = make_hosts(t)
    a.init("--user", "qbd", "--fixed-address", clients="")
    b.join(a.token(), "--user", "qbd", "--fixed-address", b.disk())
    a.qbd("volume", "create", "db", "16M", "--replicas", 1)
    for host in a, b:
        host.qbd("cluster", "renew")
        only_root_operates(host, [a, b])
        expect_key_mode(host)
        argv = ["nbdinfo", "--size", f"nbds{host.uri('db')[3:]}?tls-certificates={host.dir}/tls"]
        wait_until("a stock client is admitted", lambda: not run(argv, check=False).returncode)
    require(not any(h["rack"] for h in a.json("host", "list")), "a key was taken for a rack")
    failed_installation_is_named(a, b)
    os.chmod(f"{b.dir}/{KEY}", 0o604)  # Some hosts have stored the key with this mode.
    b.qbd("cluster", "start")
    expect_key_mode(b)
    lost_operator_key(a, b)
    expect_key_mode(b)
    impostor_gets_no_request(t, a, b, c)


if sys.argv[1:] != ["--in-namespace"]:
    unshare = ["unshare", "--mount", "--net"]
    if os.path.realpath(QBD).startswith("/srv/") or run([*unshare, "true"], check=False).returncode:
        print("SKIP: this test needs namespaces, and a build outside /srv")
        sys.exit(SKIPPED)
    os.execvp("unshare", [*unshare, sys.executable, sys.argv[0], "--in-namespace"])
run("ip link set lo up".split())
main(scenario)
