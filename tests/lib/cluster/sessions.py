# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the users of a cluster, and a client that sends requests as a browser does."""
import copy
import http.client
import json
import subprocess
import urllib.parse

from qbdtest import QBD, SCALE, exchange, require, wait_until


def add_user(c, name, password, *options, verb="add", check=True):
    argv = [QBD, "user", verb, name, *options, "--dir", c.dir]
    r = subprocess.run(argv, input=password + "\n", capture_output=True, text=True)
    require(not check or r.returncode == 0, r.stderr)
    return r


class Browser:
    """It keeps its cookie, and sends its page's origin. `context` is needed for HTTPS."""

    def __init__(self, page, context=None, source="127.0.0.1", **headers):
        self.address, self.context = urllib.parse.urlsplit(page).netloc, context
        self.source, self.set_cookie = source, None
        self.headers = {"Origin": page.rstrip("/")} | headers

    def but(self, **headers):
        """Returns a copy with other headers. None removes a header."""
        other = copy.copy(self)
        other.headers = {k: v for k, v in (self.headers | headers).items() if v is not None}
        return other

    def connect(self):
        options = {"timeout": 60 * SCALE, "source_address": (self.source, 0)}
        if self.context:
            return http.client.HTTPSConnection(self.address, context=self.context, **options)
        return http.client.HTTPConnection(self.address, **options)

    def call(self, method, path, body=None, expected=None):
        """Returns the response and its decoded body."""
        body = None if body is None else json.dumps(body)
        response, text = exchange(self.connect, method, path, body, self.headers, expected)
        if response.getheader("Set-Cookie"):
            self.set_cookie = response.getheader("Set-Cookie")
            self.headers["Cookie"] = self.set_cookie.split(";")[0]
        is_json = response.getheader("Content-Type") == "application/json"
        return response, json.loads(text) if is_json else text

    def expect(self, status, method, path, body=None, code=None):
        response, reply = self.call(method, path, body, status)
        what = f"{method} {path} with {self.headers}: {response.status} {reply}"
        require(response.status == status, f"expected {status}: {what}")
        require(not code or reply["error"]["code"] == code, what)
        return reply

    def until(self, status, method, path, body=None):
        """Repeats a request while it conflicts with work that is still under way."""

        def attempt():
            response, reply = self.call(method, path, body)
            require(response.status in (status, 409), f"{method} {path}: {reply}")
            return response.status == status

        wait_until(f"{method} {path} succeeds", attempt, 60, 0.2)

    def log_in(self, name, password):
        self.expect(200, "POST", "/v1/session", {"name": name, "password": password})
        return self
