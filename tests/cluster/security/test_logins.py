#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Logins on a local cluster. Requests without a login, with a read-only login or from another site
change nothing. The same requests of an operator do, and the event log names that operator."""
import re
import time


from qbdtest import main, require, run
from sessions import Browser, add_user

PASSWORD = "correct horse"
# These requests work without a role, because their bodies have the secret.
PUBLIC = {("POST", "/v1/session"), ("DELETE", "/v1/session"), ("POST", "/v1/join")}
# The changing routes, in an order in which an operator's requests have these results.
ORDERS = [
    ("POST", "/v1/volumes", {"name": "new", "size_bytes": 1 << 20}, 201),
    ("PATCH", "/v1/volumes/{id}", {"size_bytes": 1 << 25}, 200),
    ("POST", "/v1/volumes/{id}/snapshots", {"name": "s"}, 201),
    ("DELETE", "/v1/volumes/{id}/snapshots/{snapshot}", None, 200),
    ("POST", "/v1/volumes/{id}/attachment", {"host": "h"}, 200),
    ("DELETE", "/v1/volumes/{id}/attachment?host=h", None, 200),
    ("PUT", "/v1/volumes/{id}/schedule", {"every": "1d", "keep": 1}, 200),
    ("DELETE", "/v1/volumes/{id}/schedule", None, 200),
    ("PUT", "/v1/schedule-templates/{template}", {"every": "1d", "keep": 1}, 200),
    ("DELETE", "/v1/schedule-templates/{template}", None, 200),
    ("POST", "/v1/hosts/{name}/restart", {}, 200),
    ("DELETE", "/v1/hosts/{name}/restart", None, 200),
    ("PATCH", "/v1/hosts/{name}", {"rack": "r1"}, 200),
    ("PATCH", "/v1/settings", {"heal-after": "1h"}, 200),
    ("POST", "/v1/upgrade", None, 200),
    ("POST", "/v1/backup-jobs", {"action": "verify", "target": "/missing"}, 202),
    ("POST", "/v1/users", {"name": "host-1", "password": PASSWORD, "role": "operator"}, 201),
    ("PATCH", "/v1/users/{name}", {"password": PASSWORD}, 200),
    ("DELETE", "/v1/users/{name}", None, 200),
    ("POST", "/v1/disks/{disk}/drain", {}, 202),
    ("DELETE", "/v1/disks/{disk}/drain", None, 200),
    ("DELETE", "/v1/disks/{disk}/lost", None, 200),
    ("DELETE", "/v1/volumes/{id}/move", None, 200),
    ("POST", "/v1/volumes/{id}/rollback", {"snapshot": "s"}, 202),
    ("DELETE", "/v1/volumes/{id}/rollback", None, 200),
    ("PATCH", "/v1/disks/{disk}", {"class": "fast"}, 200),
    ("DELETE", "/v1/volumes/{id}", None, 200),
    ("POST", "/v1/volumes/{id}/undelete", {}, 200),
    ("DELETE", "/v1/volumes/{id}?now=true", None, 200),
]


def changing_routes(page):
    for path, item in Browser(page).expect(200, "GET", "/v1/openapi.json")["paths"].items():
        for method in set(item) - {"get", "parameters"}:
            yield method.upper(), path


def state(operator):
    """Returns all that an order can change. Log positions and space change by themselves."""
    keys = "name id size_bytes attached_to disks rack maintenance role job every state".split()
    lists = "volumes snapshots disks hosts schedules users backup-jobs tokens".split()
    return operator.expect(200, "GET", "/v1/settings"), [
        [[row.get(key) for key in keys] for row in operator.expect(200, "GET", f"/v1/{name}")]
        for name in lists
    ]


def orders_of(operator):
    """The end of a job names its user too, but it is no order."""
    events = operator.expect(200, "GET", "/v1/events?limit=1000")
    ends = "_job_done", "_job_failed", "_job_canceled"
    return [e for e in events if e["actor"] and not e["code"].endswith(ends)]


def refusals(page, operator, viewer, arguments):
    port = int(page.split(":")[2].strip("/"))
    forged = Browser(page, Cookie=operator.headers["Cookie"].split("=")[0] + "=" + "0" * 64)
    foreign = [
        operator.but(Origin=origin)
        for origin in (None, "null", "http://example.org", f"http://127.0.0.1:{port + 1}")
    ]
    foreign.append(operator.but(Host=f"example.org:{port}", Origin=f"http://example.org:{port}"))
    requests = {(method, path.split("?")[0]): (path, body) for method, path, body, _ in ORDERS}
    routes = set(changing_routes(page))
    require(set(requests) | PUBLIC <= routes, "the description lacks a route")
    before = state(operator), orders_of(operator)
    for method, route in sorted(routes):
        path, body = requests.get((method, route), (route, {}))
        path = path.format(**arguments)
        for caller in foreign:
            caller.expect(403, method, path, body, "forbidden")
        if route == "/v1/site-steps":  # No login can replace the token of a site.
            for caller in Browser(page), forged, viewer, operator:
                caller.expect(403, method, path, body, "forbidden")
        elif (method, route) not in PUBLIC:
            Browser(page).expect(401, method, path, body, "login_required")
            for _ in range(10):  # A sanitizer then has a chance to see a race between the threads.
                forged.expect(401, method, path, body, "login_required")
            viewer.expect(403, method, path, body, "forbidden")
    for caller in foreign[1:]:
        caller.expect(403, "GET", "/v1/status")
    require((state(operator), orders_of(operator)) == before, "a refused request had an effect")
    Browser(page).expect(401, "GET", "/v1/status", code="login_required")
    operator.but(Host="localhost:1", Origin="http://localhost:1").expect(200, "GET", "/v1/status")


def orders(operator, arguments):
    for method, path, body, status in ORDERS:
        newest = orders_of(operator)[0]["sequence"]
        operator.until(status, method, path.format(**arguments), body)
        events = [e for e in orders_of(operator) if e["sequence"] > newest]
        require(len(events) == 1, f"{method} {path}: {events}")
        e = events[0]
        print(e["message"])
        require((e["actor"], e["actor_type"]) == ("ann", "user") and e["code"] != "order", e)
        require(
            "{id}" not in path or (e["volume_id"] == arguments["id"] and "db" in e["message"]), e
        )
    before = orders_of(operator)
    operator.expect(200, "POST", "/v1/disks/replica-2/drain", {"dry_run": True})
    new = "/v1/volumes/" + operator.expect(200, "POST", "/v1/volumes", ORDERS[0][2])["id"]
    operator.expect(400, "DELETE", new, {"dry_run": True})
    operator.expect(200, "DELETE", new + "/attachment?host=h")
    operator.expect(400, "POST", "/v1/volumes", {})
    require(orders_of(operator) == before, "a request without an effect is in the log")
    operator.expect(200, "PATCH", "/v1/hosts/host-2", {"maintenance": True})
    refusal = operator.expect(409, "POST", "/v1/hosts/host-3/restart", {})
    require("host-2 is under maintenance" in refusal["error"]["message"], refusal)
    operator.expect(200, "PATCH", "/v1/hosts/host-2", {"maintenance": False})


def files(page):
    response, text = Browser(page).call("GET", "/")
    policy = response.getheader("Content-Security-Policy")
    require("default-src 'self'" in policy and "frame-ancestors 'none'" in policy, policy)
    assets = re.findall(r'"/?(assets/[^"]+)"', text)
    require(assets, text)
    for path in [*assets, "assets/chart.js"]:
        Browser(page).expect(200, "GET", "/" + path)
    Browser(page).expect(404, "GET", "/assets/../v1/status")
    Browser(page, Host="example.org").expect(403, "GET", "/")


def sessions(c, page, operator):
    def stays(browser):
        return browser.call("GET", "/v1/status")[0].status == 200

    first, second = (Browser(page).log_in("bob", PASSWORD) for _ in range(2))
    require("; HttpOnly; SameSite=Strict" in first.set_cookie, first.set_cookie)
    first.but().expect(200, "DELETE", "/v1/session")
    require(not stays(first) and stays(second), "a logout must end its own session only")
    add_user(c, "bob", PASSWORD, verb="password")
    require(not stays(second), "a session has outlived its password")
    third = Browser(page).log_in("bob", PASSWORD)
    c.tool("user", "delete", "bob")
    add_user(c, "bob", PASSWORD)
    require(not stays(third) and stays(operator), "a session has outlived its user")
    require("8 to 256" in add_user(c, "eve", "short", check=False).stderr, "a short password")
    for broken, cause in (f"{PASSWORD}\rmore", "as one line"), (f"{PASSWORD}\0more", "a NUL"):
        require(cause in add_user(c, "eve", broken, check=False).stderr, repr(broken))
    require([u["name"] for u in c.json("user", "list")] == ["ann", "bob"], "the users")
    require("$y$" not in c.tool("user", "list", "--json").stdout, "the list has a hash")


def guessing(page, operator):
    attacker, began, n = Browser(page, source="127.0.0.2"), time.monotonic(), 0
    wrong = [("ann", "wrong password"), ("ann", ""), (PASSWORD, PASSWORD), ("ann", "x" * 9999)]
    while True:
        body = dict(zip(("name", "password"), wrong[n % len(wrong)]))
        response, reply = attacker.call("POST", "/v1/session", body)
        if response.status == 429:
            break
        require(reply["error"]["code"] == "login_failed" and not attacker.set_cookie, reply)
        n += 1
        require(n <= 10 + (time.monotonic() - began) / 10, f"{n} attempts were not limited")
    Browser(page).log_in("ann", PASSWORD)
    failures = [e for e in operator.expect(200, "GET", "/v1/events") if e["code"] == "login_failed"]
    require(len(failures) == 5 and "ann from 127.0.0.2" in failures[-1]["message"], failures)


def scenario(t):
    c = t.cluster()
    c.small("--volume", "db", "--size", "16M")
    page = c.json("status")["page"]
    add_user(c, "ann", PASSWORD)
    add_user(c, "bob", PASSWORD, "--read-only")
    c.tool("snapshot", "create", "db@old")
    operator, viewer = (Browser(page).log_in(name, PASSWORD) for name in ("ann", "bob"))
    arguments = {"id": c.status()["id"], "snapshot": "old", "disk": "replica-1", "name": "host-1"}
    arguments["template"] = "gold"
    files(page)
    refusals(page, operator, viewer, arguments | {"job": "1", "mirror": "1", "site": "b"})
    orders(operator, arguments)
    sessions(c, page, operator)
    guessing(page, operator)
    secrets = PASSWORD, operator.headers["Cookie"].split("=")[1]
    places = f"{c.dir}/logs", f"{c.dir}/nodes", f"{c.dir}/data/replica-1/wal"
    found = run(["grep", "-rlF", "\n".join(secrets), *places], check=False)
    require(found.returncode == 1, f"a secret is stored: {found.stdout} {found.stderr}")


main(scenario)
