#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A full and five incremental backups go to MinIO, and the cluster is destroyed. Each backup is
restored into a new cluster, and also by a script that shares no code with qbd."""
import http.client
import http.server
import json
import os
import re
import shutil
import socket
import ssl
import threading

from backups import SIZE, SMALL, Volume, read_image, require_equal, script_image
from hosts import refused
from minio_server import PASSWORD, USER, s3, start_minio
from qbdtest import QBD, main, require, run, say, wait_until

TARGET = "s3://bucket/some/prefix"


class Proxy(http.server.BaseHTTPRequestHandler):
    """Passes requests on to MinIO. It fails some, and cuts each listing into small pages."""

    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        minio = http.client.HTTPConnection(self.server.minio)
        minio.request(self.command, self.path, body, dict(self.headers))
        reply = minio.getresponse()
        status, data = reply.status, reply.read()
        if "list-type" in self.path and "objects" in self.path:
            data = self.first_page(data)
        self.server.requests.append((self.command, self.path))
        n = len(self.server.requests)
        if n % 7 == 3:
            status, data = 503, b""  # qbd does not repeat a request whose error is huge.
        self.send_response(status)
        self.send_header("Content-Length", len(data))
        self.end_headers()
        self.wfile.write(data[: len(data) // 2] if n % 7 == 6 else data)

    def first_page(self, listing):
        rows = re.findall(rb"<Contents>.*?</Contents>", listing)
        more = b"true" if len(rows) > 10 else b"false"
        page = b"<ListBucketResult><IsTruncated>%s</IsTruncated>%s</ListBucketResult>"
        return page % (more, b"".join(rows[:10]))

    do_GET = do_PUT = do_DELETE = relay

    def log_message(self, *args):
        pass


def start_proxy(t, minio):
    """Returns the server, which speaks HTTPS, and the variables that lead to it."""
    key, certificate = t.path("proxy-key.pem"), t.path("proxy.pem")
    run(
        ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=proxy"]
        + ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", certificate]
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.minio, server.requests = minio, []
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"https://127.0.0.1:{server.server_port}"
    return server, dict(AWS_ENDPOINT_URL_S3=url, AWS_CA_BUNDLE=certificate)


def without_cluster(*args, check=False, **variables):
    return run([QBD, "backup", *args], check=check, env=os.environ | variables)


def credentials():
    refused(without_cluster("list", TARGET, AWS_SECRET_ACCESS_KEY="x"), "SignatureDoesNotMatch")
    refused(without_cluster("list", "s3://missing"), "create the bucket")
    reply = s3("/", "-d", "Action=AssumeRole&Version=2011-06-15", service="sts").stdout
    temporary = {
        f"AWS_{variable}": re.search(f"<{tag}>(.*?)<", reply)[1]
        for variable, tag in [
            ("ACCESS_KEY_ID", "AccessKeyId"),
            ("SECRET_ACCESS_KEY", "SecretAccessKey"),
            ("SESSION_TOKEN", "SessionToken"),
        ]
    }
    without_cluster("verify", TARGET, check=True, **temporary)


def prune_over_a_bad_link(t, minio):
    server, variables = start_proxy(t, minio)
    refused(without_cluster("list", TARGET, **variables | {"AWS_CA_BUNDLE": ""}), "AWS_CA_BUNDLE")
    result = without_cluster("prune", TARGET, "--keep=1", "-y", "--json", check=True, **variables)
    pruned = json.loads(result.stdout)
    require(pruned["freed_bytes"] > 0 and pruned["kept"] == 1, result)
    require(any("start-after" in path for _, path in server.requests), "there was one page")
    again = without_cluster("prune", TARGET, "--keep=1", "--json", check=True)
    require(json.loads(again.stdout)["freed_bytes"] == 0, f"a page was lost: {again}")
    without_cluster("verify", TARGET, check=True)


def moving_bytes_are_progress(t):
    """A schedule cancels a command that prints no progress. This reply never becomes complete."""
    with socket.create_server(("127.0.0.1", 0)) as server, open(t.path("slow.log"), "w") as log:
        env = dict(AWS_ACCESS_KEY_ID=USER, AWS_SECRET_ACCESS_KEY=PASSWORD, no_proxy="*")
        env["AWS_ENDPOINT_URL_S3"] = f"http://127.0.0.1:{server.getsockname()[1]}"
        argv = [QBD, "backup", "verify", TARGET, "--json"]
        command = t.popen(argv, env=os.environ | env, stdout=log, stderr=log)
        server.settimeout(60)
        with server.accept()[0] as client:
            client.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n")

            def reports_progress():
                client.sendall(bytes(100))
                return os.path.getsize(log.name) > 0

            wait_until("the command reports progress", reports_progress, 60, 0.1)
            command.kill()
            command.wait()
    with open(log.name) as log:
        require("done_bytes" in log.read(), "the line is no report of progress")


def scenario(t):
    moving_bytes_are_progress(t)
    old, new, images = t.cluster("old"), t.cluster("new"), {}
    minio = start_minio(t)
    old.start(*SMALL)
    volume = Volume(t, old.create("db", SIZE, "--replicas", 1))
    for i in range(6):
        changed = volume.change()
        made = old.json("backup", "create", "db", TARGET, "--no-encryption")
        require(i == 0 or (made["parent"] and made["read_bytes"] <= changed), made)
        images[made["name"]] = dict(volume.image)
    volume.nbd.shutdown()
    old.end()
    shutil.rmtree(old.dir)
    say("the cluster is destroyed")

    new.start(*SMALL)
    require([b["name"] for b in new.json("backup", "list", TARGET)] == list(images), "the list")
    for i, (name, image) in enumerate(images.items()):
        new.tool("backup", "restore", TARGET, name, f"db{i}", "--replicas", 1)
        require_equal(read_image(new.uri_of(f"db{i}")), image, name)
        require_equal(script_image(t, TARGET, name), image, f"{name} by the script")
    say("all backups are equal")
    credentials()
    prune_over_a_bad_link(t, minio)


main(scenario)
