# SPDX-License-Identifier: Apache-2.0
"""No secret reaches a log, a message, an event, a metric, the support bundle or a replica's drive.

The playbook sets up two hosts. They get every kind of secret, also in the wrong places, and their
backups fail in the ways that quote a secret."""
import base64
import os
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

from hosts import Api, Host
from playbook import describe, play, require_ansible, system_log
from qbdtest import QBD, main, require, run, say, wait_until

S3_KEY, S3_TOKEN = "planted/secret+key", "planted-session-token" * 30
PASSWORD, URL_PASSWORD, PROXY_PASSWORD = "planted password", "planted/in-url", "planted in proxy"
PATHS = "status events schedules jobs sites mirrors users tokens config".split()


class QuotingServer(BaseHTTPRequestHandler):
    """It refuses each request, and quotes the credentials."""

    def log_message(self, *args):
        pass

    def do_GET(self):
        quoted = f"{S3_KEY} {self.headers['x-amz-security-token']}"
        body = f"<Error><Code>InvalidToken</Code><Message>{quoted}</Message></Error>".encode()
        self.send_response(403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Search:
    def __init__(self):
        self.secrets = {
            "the key for S3": S3_KEY,
            "the session token for S3": S3_TOKEN[:21],
            "a user's password": PASSWORD,
            "the password in a URL": URL_PASSWORD,
            "the password of a proxy": PROXY_PASSWORD,
        }
        self.places = {}

    def add_token(self, kind, token):
        """The secret of a token counts in each of its encodings."""
        secret = base64.urlsafe_b64decode(token.removeprefix("qbd1-"))[56:72]
        self.secrets |= {kind: token[81:101], f"{kind} in hex": secret.hex(), f"raw {kind}": secret}

    def add_place(self, name, contents):
        self.places[f"{name} ({len(self.places)})"] = contents

    def fail(self, host, *command, says="", **options):
        result = host.qbd(*command, check=False, **options)
        require(result.returncode != 0 and says in result.stderr, f"expected '{says}': {result}")
        self.add_place(f"the error of qbd {command[0]} {command[1]}", result.stdout + result.stderr)

    def check(self, place, contents):
        def encode(text):
            return text.encode() if isinstance(text, str) else text

        for kind, secret in self.secrets.items():
            at = encode(contents).find(encode(secret))
            require(at < 0, f"{place} has {kind}: {encode(contents)[max(at - 200, 0) : at + 100]}")


def plant(t, search, a, other):
    """Returns the token of the other site."""
    site_token = other.token("--role", "site", "--name", "here")
    search.add_token("the other site's token", site_token)
    a.qbd("site", "add", "there", site_token)
    other.qbd("volume", "create", "far", "4M", "--replicas", 1)
    other.qbd("mirror", "add", "far", "--to", "here")
    a.qbd("mirror", "add", "far", "--from", "there", "--replicas", 1)
    wait_until("a round", lambda: a.json("mirror", "list")[0]["state"] == "ok", 90, 0.5)

    for role in "storage", "client", "site":
        search.add_token(f"a {role} token", a.token("--role", role, "--name", f"new-{role}"))
    for role in "viewer", "operator":
        token = search.secrets[f"a {role} token"] = a.token("--role", role)
        Api(a, bearer=token).expect(200, "GET", "/v1/status")

    response, _ = Api(a, a).call("POST", "/v1/session", {"name": "ann", "password": PASSWORD})
    search.secrets["a session"] = response.getheader("Set-Cookie").split(";")[0].split("=")[1]
    for key in "ca/ca-key", "tls/server-key":
        search.secrets[key] = a.read(f"{key}.pem").splitlines()[2]
    search.secrets["the sealing key"] = a.read("nodes/a-manager/sealing-key.pem").strip()

    search.secrets["the key of the backups"] = "abcdefabcdef" + os.urandom(3).hex()
    Path(t.path("key")).write_text(search.secrets["the key of the backups"] + " " + "1" * 32)
    return site_token


def make_mistakes(t, search, a, site_token):
    search.fail(a, "site", "add", site_token, "there")
    search.fail(a, "site", "add", "there", site_token[:-3])
    search.fail(a, "site", "add", "there", site_token, f"https://me:{URL_PASSWORD}@127.0.0.1:1")
    search.fail(a, "site", "list", site_token)
    search.fail(a, "cluster", "token", "--revoke", search.secrets["a viewer token"])
    search.fail(a, "config", "apply", t.path("key"), says="line 1")
    for target in "s3://me:{}@bucket/qbd", "sftp://me:{}@127.0.0.1/qbd", "me:{}@127.0.0.1:qbd":
        target = target.format(URL_PASSWORD)
        search.fail(a, "backup", "create", "db", target, "--no-encryption", cwd=t.dir)
        if "://" in target:
            search.fail(a, "schedule", "set", "db", "--every=1d", "--keep=1", "--backup", target)

    target = f"s3://bucket/qbd?secret_key={URL_PASSWORD}"
    options = "--every=1d", "--keep=1", "--no-encryption", "--backup", target
    search.fail(a, "schedule", "set", "db", *options, says="cannot have a query")
    search.fail(a, "backup", "list", target)

    for token in site_token, search.secrets["a operator token"]:
        search.add_place("an unknown command", run([QBD, token], check=False).stderr)
        for command in (
            ("cluster", "token", "--role", "viewer", "--name", token),
            ("cluster", "set", "default-clients", token),
            ("volume", "allow", "db", token),
            ("volume", "allow", "db", f"psk:{token}"),
            ("volume", "create", token, "4M", "--replicas", 1),
        ):
            search.fail(a, *command)

    api = Api(a, a)
    for body in f'{{"name": "ann", "password": "{PASSWORD}', {"name": "bob", "password": PASSWORD}:
        response, reply = api.call("POST", "/v1/session", body)
        require(response.status >= 400, reply)
        search.add_place("the reply to a login", str(reply))


def fail_backups(t, search, hosts, server):
    """Each manager gets the variables, because any of them may lead after the restart."""
    a = hosts[0]
    endpoint = f"127.0.0.1:{server.server_port}"
    common = {
        "AWS_ACCESS_KEY_ID": "planted",
        "AWS_SECRET_ACCESS_KEY": S3_KEY,
        "AWS_SESSION_TOKEN": S3_TOKEN,
        "AWS_ENDPOINT_URL": f"http://{endpoint}",
        "no_proxy": "",
        "NO_PROXY": "",
        "http_proxy": "",
        "all_proxy": "",
        "ALL_PROXY": "",
    }
    faults = {
        "InvalidToken": {},
        "the proxy": {"http_proxy": f"me:{PROXY_PASSWORD}@{endpoint}"},
        "credentials or a query": {"AWS_ENDPOINT_URL": f"http://planted:{S3_KEY}@{endpoint}"},
    }
    for number, (words, variables) in enumerate(faults.items()):
        say(f"a backup fails: {words}")
        volume, target = f"v{number}", f"s3://bucket/{number}"
        a.qbd("volume", "create", volume, "4M", "--replicas", 1)
        with mock.patch.dict(os.environ, common | variables):
            search.fail(a, "backup", "list", target, says=words)
            for host in hosts:
                host.kill("*-manager")
                wait_until(
                    "the manager has ended", lambda host=host: not any(host.pids("*-manager"))
                )
            for host in hosts:
                host.qbd("cluster", "start")

        options = "--backup", target, "--key-file", t.path("key")
        a.qbd("schedule", "set", volume, "--every=1d", "--keep=1", *options)
        wait_until("the status has the error", lambda w=words: w in str(a.json("status")), 120, 0.5)
        collect_reports(search, a)


def collect_reports(search, a):
    api = Api(a, a)
    for path in *(f"/v1/{name}" for name in PATHS), "/metrics":
        search.add_place(path, str(api.expect(200, "GET", path)))
    search.add_place("qbd status", a.qbd("status").stdout)


def search_files(t, search, hosts):
    for host in hosts:
        host.qbd("support-bundle", f"{host.dir}.tar.gz")
        with tarfile.open(f"{host.dir}.tar.gz") as bundle:
            for member in filter(tarfile.TarInfo.isfile, bundle):
                search.check(member.name, bundle.extractfile(member).read())

    has_catalog = False
    for host in hosts:
        host.qbd("cluster", "stop")
        for path in *Path(host.dir, "logs").iterdir(), *Path(host.disk()).rglob("*"):
            contents = path.read_bytes().rstrip(b"\0") if path.is_file() else b""
            has_catalog |= b"sealed_secret" in contents
            search.check(path, contents)
    require(has_catalog, "the search has not seen the record of the site")


def scenario(t):
    a, b, other = Host(t, "a"), Host(t, "b"), Host(t, "other")
    search = Search()
    group = {
        "hosts": {host.name: describe(t, host) for host in (a, b)},
        "vars": {"qbd_passwords": {"ann": PASSWORD}},
    }
    for place, text in ("the playbook's output", play(t, group)), ("syslog", system_log(t)):
        require("qbd1-" not in text, f"{place} has a token")
        search.add_place(place, text)

    other.init()
    a.qbd("volume", "create", "db", "4M", "--replicas", 1)
    make_mistakes(t, search, a, plant(t, search, a, other))

    with ThreadingHTTPServer(("127.0.0.1", 0), QuotingServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        fail_backups(t, search, [a, b], server)
        search_files(t, search, [a, b, other])
        server.shutdown()

    for place, contents in search.places.items():
        search.check(place, contents)


require_ansible()
main(scenario)
