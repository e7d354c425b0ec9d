#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The API over HTTPS: roles, and malformed, huge and slow requests."""
import concurrent.futures
import re
import resource
import socket
import ssl
import time

from hosts import Api, Host, next_token
from qbdtest import SCALE, main, require, run, wait_until
from sessions import Browser


def roles(a, client):
    token = a.json("cluster", "token", "--role", "viewer")
    viewer, guest = Api(a, bearer=token["token"]), Api(a, client)
    require("health" in viewer.expect(200, "GET", "/v1/status"), "the status has no health")
    require("qbd_" in viewer.expect(200, "GET", "/metrics"), "the metrics are empty")
    attachment = f"/v1/volumes/{a.json('volume', 'show', 'db')['id']}/attachment"
    guest.expect(403, "POST", attachment, {"force": True})
    guest.expect(403, "POST", attachment, {"host": "a"})
    snapshots = attachment.replace("attachment", "snapshots")
    guest.expect(403, "POST", snapshots, {"name": "s"})
    require(guest.expect(200, "POST", attachment, {})["attached_to"] == "client", "not attached")
    guest.expect(201, "POST", snapshots, {"name": "s", "id": "1" * 32})
    guest.expect(200, "POST", snapshots, {"name": "s", "id": "1" * 32})
    guest.expect(409, "POST", snapshots, {"name": "s"}, "name_taken")
    guest.expect(403, "DELETE", f"{snapshots}/s")
    guest.expect(403, "POST", snapshots, {"name": "auto-20270115-080000-3f9a2c"})
    made = client.json("backup", "create", "db", f"{client.dir}-backups")
    require(made["warnings"] == [], f"a client cannot clean up after its backup: {made}")
    guest.expect(201, "POST", snapshots, {"name": "backup-export-00000001"})
    guest.expect(201, "POST", snapshots, {"name": "backup-monday"})
    guest.expect(403, "DELETE", f"{snapshots}/backup-monday")
    for n in range(30):
        guest.expect(201 if n < 29 else 409, "POST", snapshots, {"name": f"s{n}"})
    a.qbd("snapshot", "create", "db@backup-export-00000002")
    guest.expect(403, "DELETE", f"{snapshots}/backup-export-00000002")
    a.qbd("volume", "set", "db", "clients", "other", "--yes")
    guest.expect(403, "DELETE", f"{snapshots}/backup-export-00000001")
    guest.expect(403, "DELETE", attachment, None, "not_admitted")
    require(a.json("volume", "show", "db")["attached_hosts"] == [], "the list is no fence")
    a.qbd("volume", "set", "db", "clients", "client")
    require("token" not in guest.expect(200, "DELETE", attachment), "a detach reveals the token")
    guest.expect(403, "DELETE", f"{snapshots}/backup-export-00000001")

    found = run(["grep", "-rlF", token["token"], a.dir, f"{a.disk()}/wal"], check=False).stdout
    require(not found, f"the secret is in {found}")
    certificates(a, client, token["token"])
    a.qbd("cluster", "token", "--revoke", token["id"])
    viewer.expect(401, "GET", "/v1/status", code="token_unknown")


def certificates(a, client, viewer_secret):
    """No request gets a certificate with more rights than its caller has."""
    key = f"{client.dir}/tls/client-key.pem"
    csr = run(["openssl", "req", "-new", "-key", key, "-subj", "/OU=manager/CN=a"]).stdout
    guest, path = Api(a, client), "/v1/certificate"
    reply = guest.expect(200, "POST", path, {"csr": csr, "role": "manager", "host": "a"})
    require(b"manager" not in ssl.PEM_cert_to_DER_cert(reply["certificate"]), "it is a manager's")
    require(reply["role"] == "client" and "authority_key" not in reply, reply)
    for body in {}, {"csr": csr[:99]}, {"csr": csr, "rack": "/"}:
        guest.expect(400, "POST", path, body)
    for addresses in ["qbd-manager"], ["x,DNS:y"], ["example.org"], [1], "x", ["x"] * 33:
        guest.expect(400, "POST", path, {"csr": csr, "addresses": addresses})
    reply = guest.expect(200, "POST", path, {"csr": csr, "addresses": ["localhost"]})
    require(b"localhost" not in ssl.PEM_cert_to_DER_cert(reply["certificate"]), "it has a name")
    other = run(["openssl", "req", "-new", "-key", f"{a.dir}/tls/client-key.pem", "-subj", "/CN=a"])
    guest.expect(403, "POST", path, {"csr": other.stdout})
    body = {"secret": viewer_secret, "host": "x", "role": "client", "csr": csr}
    Api(a).expect(403, "POST", "/v1/join", body)
    Api(a).expect(401, "POST", "/v1/join")


def raw(api, data):
    """Returns the start of the response, which is empty if the manager hangs up."""
    with api.connect().sock as s:
        try:
            s.sendall(data)
            return s.recv(12)
        except (ConnectionError, ssl.SSLError):
            return b""


def malformed(api):
    for body in b"{", b"[]", b"\xff", b'{"a":1,"a":2}', b"[" * 60000, b'{"name":"a\\u0000"}', {}:
        api.expect(400, "POST", "/v1/volumes", body, "invalid")
    for body in (
        {"role": "root"},
        {"life_seconds": -1},
        {"life_seconds": 2**62},
        {"rol": "client"},
    ):
        api.expect(400, "POST", "/v1/tokens", body, "invalid")
    for path in "/v1/hosts/a%00b", "/v1/%ff", "/v1/volumes?name=a&name=b", "v1":
        api.expect(400, "GET", path)
    require(api.expect(200, "GET", "/v1/volumes?search=gr%C3%B6%C3%9Fe") == [], "a volume matches")
    for query in "search=%ff", "search=a%00b", "name=%C3%B6":
        api.expect(400, "GET", f"/v1/volumes?{query}")
    api.expect(404, "GET", "/v1/../../etc/passwd")
    api.expect(405, "PUT", "/v1/status")
    api.expect(414, "GET", "/" + "x" * 2000)
    api.expect(413, "POST", "/v1/volumes", iter([b" " * 60000] * 20), "too_large")
    post = b"POST /v1/volumes HTTP/1.1\r\nHost: a\r\n"
    require(raw(api, post + b"Content-Length: 99999999999\r\n\r\n")[9:] == b"413", "a huge body")
    for data in (
        b"nonsense\r\n\r\n",
        b"GET \r\n\r\n",
        b"\xff\xfe /v1/status HTTP/1.1\r\nHost: a\r\n\r\n",
        b"GET /" + b"x" * 1000000,
        post + b"X: y\r\n" * 100000,
        post + b"Content-Length: -1\r\n\r\n",
        post + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n",
    ):
        answer = raw(api, data)
        require(answer[9:10] in (b"", b"4"), f"{data[:70]}: {answer}")


def later_version(a, api):
    """A manager must not carry out a request of which it understands only a part."""
    volume = f"/v1/volumes/{a.json('volume', 'show', 'db')['id']}"
    for method, path, body, word in (
        ("DELETE", f"{volume}?now=true&dry_run=true", None, "dry_run"),
        ("DELETE", f"{volume}?now=if-empty", None, "true or false"),
        ("DELETE", f"{volume}?bookmark=true", None, "bookmark"),
        ("GET", "/v1/volumes?tag=scratch", None, "tag"),
        ("POST", "/v1/upgrade", {"dry_run": True}, "dry_run"),
        ("POST", "/v1/clients", {"name": "app", "csr": "", "read_only": True}, "read_only"),
    ):
        reply = api.expect(400, method, path, body, "invalid")
        require(word in reply["error"]["message"], f"{method} {path}: {reply}")


def trickle(api):
    """Returns whether the manager hangs up on a request that never ends."""
    with api.connect().sock as s:
        try:
            s.sendall(b"GET /v1/status HTTP/1.1\r\nX: ")
            for _ in range(int(300 * SCALE)):
                s.sendall(b"x")
                time.sleep(0.2)
        except OSError:
            return True
    return False


def flood(api):
    """More idle connections than the manager keeps do not block a caller, even at their address."""
    host, port = api.address.split(":")
    sources = [(f"127.0.0.{1 + i % 9}", 0) for i in range(900)]
    sockets = [socket.create_connection((host, port), 60, source) for source in sources]
    api.expect(200, "GET", "/v1/status")
    for s in sockets:
        s.close()


def logins(a, operator):
    """A browser needs no certificate, and gains nothing from one."""
    page = a.json("status")["page"]
    require(page == f"https://{operator.address}/", page)
    user = {"name": "bob", "password": "correct horse"}
    operator.expect(201, "POST", "/v1/users", user | {"role": "viewer"})
    viewer = Browser(page, Api(a).context).log_in(**user)
    require(re.match("__Host-.*; Secure$", viewer.set_cookie), viewer.set_cookie)
    viewer.expect(200, "GET", "/")
    viewer.expect(200, "GET", "/v1/status")
    with_certificate = Browser(page, operator.context)
    with_certificate.expect(200, "POST", "/v1/upgrade")
    for headers in viewer.headers, {"Origin": "https://example.org"}:
        with_certificate.but(**headers).expect(403, "POST", "/v1/upgrade")
    actors = {e["code"]: e["actor"] for e in operator.expect(200, "GET", "/v1/events?limit=1000")}
    require((actors["host_joined"], actors["user_added"]) == ("b", "a"), actors)
    public = str(viewer.expect(200, "GET", "/v1/events?limit=1000"))
    require("host_joined" in public and not re.search("bob|token", public), public)


def no_descriptors(a, operator):
    def cpu_ticks():
        with open(f"/proc/{pid}/stat") as f:
            return sum(map(int, f.read().rsplit(")", 1)[1].split()[11:13]))

    pid = int(next(a.pids("*-manager")))
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    with socket.create_connection(operator.address.rsplit(":", 1)):
        wait_until("the manager warns", lambda: "the API cannot accept" in a.log("a-manager"))
        before = cpu_ticks()
        time.sleep(1)
        require(cpu_ticks() - before < 50, "the manager repeats accept() without a pause")
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
    operator.expect(200, "GET", "/v1/volumes")


def scenario(t):
    a, b, client = (Host(t, name) for name in ("a", "b", "client"))
    token = next_token(a.init())
    operator = Api(a, a)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        slow = pool.submit(trickle, Api(a))
        b.join(token, b.disk())
        client.join(a.token("--role", "client"))
        a.qbd("volume", "create", "db", "16M", "--replicas", 1)
        roles(a, client)
        logins(a, operator)
        malformed(operator)
        later_version(a, operator)
        flood(operator)
        require(slow.result(), "a slow request keeps its connection")
    require([v["name"] for v in a.json("volume", "list")] == ["db"], "the volumes have changed")
    no_descriptors(a, operator)
    with operator.connect().sock:
        a.qbd("cluster", "stop")
    require(a.log("a-manager").endswith("stopped\n"), "the manager did not stop in order")


main(scenario)
