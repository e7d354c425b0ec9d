#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The page and the API at a standby, behind a proxy, and with the administrator's certificate."""
import concurrent.futures
import contextlib
import json
import os
import signal
import socket
import ssl

from hosts import Api, Host, loopback_address
from qbdtest import main, require, run, wait_until
from sessions import Browser

USER = {"name": "ann", "password": "correct horse"}
PROXY, WEB_IP, WEB_PORT = "127.0.0.9", loopback_address(), 7399


def browser(host, **options):
    return Browser(f"https://{Api(host).address}/", Api(host).context, **options)


def last_event(a, code):
    return [e for e in a.json("events", "--limit", 500) if e["code"] == code][-1]


def callers(a, b, client):
    """The leader sees the caller, and never the standby."""
    guest, viewer = Api(b, client), Api(b, bearer=a.token("--role", "viewer"))
    wait_until("b forwards", lambda: guest.call("GET", "/v1/status")[0].status == 200)
    Api(b, a).expect(201, "POST", "/v1/users", USER | {"role": "viewer"})
    require(last_event(a, "user_added")["actor"] == "a", "the actor is wrong")
    a.qbd("volume", "create", "db", "16M", "--replicas", 1)
    response, (volume,) = viewer.call("GET", "/v1/volumes?search=d%62")
    require(response.getheader("X-Total-Count") == "1", response.headers)
    require("qbd_" in viewer.expect(200, "GET", "/metrics"), "the metrics are empty")
    guest.expect(403, "POST", f"/v1/volumes/{volume['id']}/attachment", {"force": True})
    Api(b, bearer="wrong").expect(401, "GET", "/v1/status", code="token_unknown")
    user = browser(b, Host="qbd.example.org", Origin="https://qbd.example.org").log_in(**USER)
    user.expect(200, "GET", "/")
    user.expect(200, "GET", "/v1/status")
    for caller in viewer, user:
        caller.expect(403, "POST", "/v1/upgrade")
    user.but(Origin="https://example.org").expect(403, "DELETE", "/v1/session")

    claim = {"method": "GET", "address": "192.0.2.1", "bearer": "", "role": 1}
    for caller, status in (
        (Api(a, b), 200),
        (Api(b, a), 503),  # A request is forwarded only once.
        *((other, 421) for other in (Api(a), Api(a, client), guest, viewer, user)),
    ):
        caller.headers["Qbd-Caller"] = json.dumps(claim)
        caller.expect(status, "FORWARD", "/v1/status")
        # Only the leader can say that a route does not exist, because it may be newer.
        caller.expect(404 if status == 200 else status, "FORWARD", "/v1/later")
    Api(b, a).expect(404, "GET", "/v1/later", code="not_found")
    Api(a, b).expect(421, "FORWARD", "/v1/status")
    user.but().expect(200, "DELETE", "/v1/session")
    user.expect(401, "GET", "/v1/status")


def guessing(a, b):
    """Only the proxy can name an address, and guesses from other addresses lock no user out."""

    def behind(address, source=PROXY):
        return browser(b, source=source, **{"X-Forwarded-For": f"203.0.113.1, {address}"})

    wrong = "POST", "/v1/session", USER | {"password": "x" * 300}  # It costs no hash.
    for source, seen in (PROXY, "192.0.2.1"), ("127.0.0.8", "127.0.0.8"):
        behind("192.0.2.1", source).expect(401, *wrong)
        require(f"from {seen} " in last_event(a, "login_failed")["message"], seen)
    for number in range(1, 9):
        attacker = behind(f"192.0.2.{number}")
        wait_until("the limit", lambda: attacker.call(*wrong)[0].status == 429, pause=0)
    for _ in range(7):
        behind("198.51.100.1").log_in(**USER)


def own_certificate(t, b):
    def verify(name, authority):
        with socket.create_connection((WEB_IP, WEB_PORT)) as s:
            ssl.create_default_context(cafile=authority).wrap_socket(
                s, server_hostname=name
            ).close()

    own, cluster = t.path("web.pem"), f"{b.dir}/tls/ca-cert.pem"
    require(b.log("b-manager").count("browsers will warn") == 1, "the files are missing")
    for _ in range(2):
        run(
            "openssl req -x509 -nodes -newkey ed25519 -subj /CN=web -addext".split()
            + [f"subjectAltName=DNS:qbd.example.org,DNS:qbd-manager,IP:{WEB_IP}"]
            + ["-out", own, "-keyout", t.path("web.key")]
        )
        verify("qbd.example.org", own)
        verify(WEB_IP, own)
        verify("qbd-manager", cluster)
        Api(b, b).expect(200, "GET", "/v1/status")
    os.truncate(own, 100)
    verify("qbd-manager", cluster)
    Api(b, b).expect(200, "GET", "/v1/status")


def lost_leader(a, b):
    """The leader hangs, and then the test answers at its address while its lease lasts."""
    os.kill(next(a.pids("*-manager")), signal.SIGSTOP)
    Api(b, b).expect(503, "POST", "/v1/tokens", code="no_leader")
    a.kill("*-manager")
    ip, port = Api(a).address.split(":")

    def listen():
        try:
            return socket.create_server((ip, int(port)))
        except OSError:
            return None

    listener = wait_until("the leader's port is free", listen)
    listener.settimeout(0.1)

    def pose_as(host, method, status, code):
        """Returns what the standby has sent."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(f"{host.dir}/tls/server-cert.pem", f"{host.dir}/tls/server-key.pem")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            reply = pool.submit(Api(b, b).expect, status, method, "/v1/tokens", None, code)

            # The first connection may be one that the standby has already given up.
            received = b""
            while not reply.done():
                with contextlib.suppress(ConnectionError, TimeoutError, ssl.SSLError):
                    with context.wrap_socket(listener.accept()[0], server_side=True) as s:
                        received += s.recv(4096)
            reply.result()
        return received

    require(not pose_as(b, "POST", 503, "no_leader"), "another host has received the request")
    wait_until("the request arrives", lambda: pose_as(a, "GET", 503, "no_leader"))
    pose_as(a, "POST", 504, "outcome_unknown")


def scenario(t):
    a, b, client = (Host(t, name) for name in ("a", "b", "client"))
    a.init()
    a.qbd("cluster", "set", "lease", "60s")
    os.kill(next(a.pids("*-manager")), signal.SIGTERM)  # Its next term begins with that lease.
    wait_until("the manager has ended", lambda: not any(a.pids("*-manager")))
    a.qbd("cluster", "start")
    client.join(a.token("--role", "client"))
    os.environ["QBD_MANAGER_OPTIONS"] = (
        f"--web-listen {WEB_IP}:{WEB_PORT} --web-proxy {PROXY} "
        f"--web-certificate {t.path('web.pem')} --web-key {t.path('web.key')}"
    )
    b.join(a.token(), b.disk())
    callers(a, b, client)
    guessing(a, b)
    own_certificate(t, b)
    for host in a, b, client:
        host.kill("renew")  # Only the standby may connect to the leader's address.
    lost_leader(a, b)


main(scenario)
