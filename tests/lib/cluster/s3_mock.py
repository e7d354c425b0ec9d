# SPDX-License-Identifier: Apache-2.0
"""An S3 server in memory that can answer as the services do that the tests cannot run. It checks
signatures as Amazon documents them, so it notices what a version of libcurl signs wrongly."""
import base64
import hashlib
import hmac
import http.server
import os
import re
import threading
import time
import urllib.parse
from xml.sax.saxutils import escape

ACCESS_KEY, SECRET_KEY = "tester", "se/cret+1"
NOW = time.strftime("%FT%T.000Z", time.gmtime())


def listing(rows, more=None):
    """`rows` has (key, size, storage class). `more` is the XML that leads to the next page."""
    contents = "".join(
        f"<Contents><Key>{escape(key)}</Key><Size>{size}</Size><LastModified>{NOW}</LastModified>"
        f"<StorageClass>{kind}</StorageClass></Contents>"
        for key, size, kind in rows
    )
    truncated = f"<IsTruncated>{'false' if more is None else 'true'}</IsTruncated>"
    return f"<ListBucketResult>{truncated}{more or ''}{contents}</ListBucketResult>".encode()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *args):
        pass

    def reply(self, status, body=b"", headers=()):
        self.send_response(status)
        for header in [("Content-Length", len(body)), *headers]:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def error(self, status, code):
        self.reply(status, f"<Error><Code>{code}</Code><Message>no</Message></Error>".encode())

    def is_signed(self, path):
        form = rf"Credential={ACCESS_KEY}/(\S+), ?SignedHeaders=(\S+), ?Signature=(\w+)"
        if not (found := re.search(form, self.headers["Authorization"])):
            return False

        scope, names, signature = found.groups()
        query = sorted(f"{k}={urllib.parse.quote(v, safe='')}" for k, v in self.query.items())
        headers = "".join(f"{name}:{self.headers[name]}\n" for name in names.split(";"))
        parts = self.command, path, "&".join(query), headers, names
        request = "\n".join([*parts, self.headers["x-amz-content-sha256"]]).encode()
        text = "AWS4-HMAC-SHA256", self.headers["x-amz-date"], scope

        key = f"AWS4{SECRET_KEY}".encode()
        for part in *scope.split("/"), "\n".join([*text, hashlib.sha256(request).hexdigest()]):
            key = hmac.digest(key, part.encode(), "sha256")
        return key.hex() == signature

    def serve(self):
        url = urllib.parse.urlsplit(self.path)
        self.key, self.query = url.path.split("/", 2)[2], dict(urllib.parse.parse_qsl(url.query))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))

        if not self.is_signed(url.path):
            self.error(403, "SignatureDoesNotMatch")
        elif self.server.intercept(self):
            pass
        elif self.command == "PUT":
            self.put(body)
        elif self.command == "DELETE":
            self.server.objects.pop(self.key, None)
            self.reply(204, headers=[("x-amz-delete-marker", "true")] * self.server.has_versions)
        elif self.key:
            self.get()
        else:
            self.list()

    do_GET = do_PUT = do_DELETE = serve

    def put(self, body):
        """Like a bucket with Object Lock, it demands a checksum."""
        s = self.server
        if self.headers["Content-MD5"] != base64.b64encode(hashlib.md5(body).digest()).decode():
            self.error(400, "InvalidRequest")
        elif self.headers["If-None-Match"] and not s.has_conditions:
            self.error(501, "NotImplemented")
        elif self.headers["If-None-Match"] and self.key in s.objects:
            self.error(412, "PreconditionFailed")
        else:
            s.objects[self.key] = body
            s.archived.discard(self.key)
            self.reply(200)

    def get(self):
        s = self.server
        if self.key not in s.objects:
            self.error(*s.missing)
        elif self.key in s.archived and not s.is_thawed:
            self.error(403, "InvalidObjectState")
        else:
            self.reply(200, s.objects[self.key])

    def list(self):
        """Hidden keys take room on a page, as deleted keys do in a bucket with versions."""
        s, query, objects = self.server, self.query, dict(self.server.objects)
        is_version_2 = query.get("list-type") == "2"
        after = query.get("start-after" if is_version_2 else "marker", "")
        if "continuation-token" in query:
            after = bytes.fromhex(query["continuation-token"].removeprefix("1x+/")).decode()

        keys = sorted(k for k in {*objects, *s.hidden} if k.startswith(query["prefix"]))
        keys = [key for key in keys if key > after]
        page, more = keys[: s.page_keys], None
        if page != keys and is_version_2:
            more = f"<NextContinuationToken>1x+/{page[-1].encode().hex()}</NextContinuationToken>"
        elif page != keys:
            more = f"<NextMarker>{escape(page[-1])}</NextMarker>" * ("delimiter" in query)

        shown = [key for key in page if key in objects]
        rows = [(k, len(objects[k]), "GLACIER" if k in s.archived else "STANDARD") for k in shown]
        self.reply(200, listing(rows, more))


class S3Mock(http.server.ThreadingHTTPServer):
    """Serves one bucket with any name, and points this process's AWS_* variables to it."""

    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects = {}
        self.reset()
        threading.Thread(target=self.serve_forever, daemon=True).start()

        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(AWS_ACCESS_KEY_ID=ACCESS_KEY, AWS_SECRET_ACCESS_KEY=SECRET_KEY)
        os.environ.update(AWS_ENDPOINT_URL=f"http://127.0.0.1:{self.server_port}", no_proxy="*")

    def reset(self):
        """Ends all special behavior, and keeps the objects."""
        self.page_keys, self.hidden = 1000, set()
        self.missing = 404, "NoSuchKey"
        self.has_conditions, self.has_versions = True, False
        self.archived, self.is_thawed = set(), False
        self.intercept = lambda request: False  # It returns True if it has answered.

    def keys(self, prefix):
        return sorted(key for key in list(self.objects) if key.startswith(prefix))

    def handle_error(self, *args):
        """A client that refuses a reply closes its connection."""
