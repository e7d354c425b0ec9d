#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A real Prometheus scrapes three hosts with TLS, by the configuration of the guide.

Every query of the dashboard must return numbers, and the targets must not multiply them. When a
disk is killed, the rules must notice it.
"""
import json
import math
import os
import re
import shutil
import socket
import sys
import urllib.error
import urllib.parse
import urllib.request

ROOT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..")
sys.path.insert(0, os.path.join(ROOT, "tests/lib/cluster"))

from hosts import Host, loopback_address  # noqa: E402
from qbdtest import SKIPPED, Failure, main, require, say, wait_until  # noqa: E402

MONITORING = os.path.join(ROOT, "tools", "packaging", "monitoring")
RULES = os.path.join(ROOT, "tools", "packaging", "helm", "qbd-csi", "files")
IOPS = 100


def configuration(t, hosts):
    """Returns the configuration of the guide, with the test's addresses, paths and interval."""
    with open(os.path.join(ROOT, "docs", "guide", "monitoring.md")) as f:
        text = re.search(r"```yaml\n(.*?)```", f.read(), re.S).group(1)
    with open(t.path("qbd-token"), "w") as f:
        f.write(hosts[0].qbd("cluster", "token", "--role", "viewer").stdout)
    shutil.copy(f"{hosts[0].dir}/tls/ca-cert.pem", t.path("qbd-ca.pem"))
    changes = {f"192.0.2.{11 + i}": host.address for i, host in enumerate(hosts)}
    changes |= {"/etc/prometheus": t.dir, "/usr/share/qbd/monitoring": RULES, "30s": "5s"}
    for old, new in changes.items():
        require(old in text, f"the configuration in the guide lacks {old}")
        text = text.replace(old, new)
    return "global: {evaluation_interval: 1s}\n" + text


class Prometheus:
    def __init__(self, t, text):
        host = loopback_address()
        with socket.create_server((host, 0)) as s:
            self.address = f"{host}:{s.getsockname()[1]}"
        with open(t.path("prometheus.yml"), "w") as f:
            f.write(text)
        self.process = t.popen(
            [
                "prometheus",
                f"--config.file={t.path('prometheus.yml')}",
                f"--storage.tsdb.path={t.path('tsdb')}",
                f"--web.listen-address={self.address}",
                "--log.level=warn",
            ]
        )
        wait_until("Prometheus is ready", self.is_ready, 120, 0.2)

    def open(self, path):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return opener.open(f"http://{self.address}{path}", timeout=60)

    def is_ready(self):
        require(self.process.poll() is None, "Prometheus has ended")
        try:
            return self.open("/-/ready").status == 200
        except OSError:
            return False

    def get(self, path, arguments=()):
        try:
            with self.open(f"/api/v1/{path}?{urllib.parse.urlencode(arguments)}") as reply:
                return json.load(reply)["data"]
        except urllib.error.HTTPError as e:
            raise Failure(f"{path} {arguments}: {e.read().decode()}") from None

    def query(self, expression):
        """Returns the labels and the value of each series whose value is a number."""
        series = self.get("query", {"query": expression})["result"]
        pairs = [(s["metric"], float(s["value"][1])) for s in series]
        return [(labels, value) for labels, value in pairs if math.isfinite(value)]


def expand(text, variables):
    return re.sub(r"\$(\w+)", lambda m: variables[m.group(1)], text)


def choose_variables(prometheus, dashboard):
    """Returns the first value that Grafana would offer for each variable, and the values of All."""
    first, everything = {"__rate_interval": "5m"}, {}
    for v in dashboard["templating"]["list"]:
        if v["type"] != "query":
            continue
        selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", v["query"]).groups()
        values = prometheus.get(f"label/{label}/values", {"match[]": expand(selector, first)})
        say(f"${v['name']} offers {values}")
        require(values, f"the variable {v['name']} has no value")
        first[v["name"]] = values[0]
        if v.get("includeAll"):
            everything[v["name"]] = v["allValue"]
    return first, first | everything


def await_data(prometheus, panels, variables):
    """Every query must return series that have the labels of its legend."""
    pending = [(p["title"], target) for p in panels for target in p["targets"]]

    def has_data(title, target):
        series = prometheus.query(expand(target["expr"], variables))
        wanted = set(re.findall(r"{{(\w+)}}", target["legendFormat"]))
        for labels, _ in series:
            require(wanted <= set(labels) and "instance" not in labels, f"{title}: {labels}")
        return series

    def all_have_data():
        pending[:] = [p for p in pending if not has_data(*p)]
        return not pending

    say(f"running {len(pending)} queries with {variables}")
    try:
        wait_until("every query returns data", all_have_data, 120, 1)
    finally:
        for title, target in pending:
            say(f"no data for {title}: {target['expr']}")


def check_rules(prometheus, disk):
    def active():
        return {
            (a["labels"]["alertname"], a["labels"].get("subject"))
            for a in prometheus.get("alerts")["alerts"]
        }

    expected = {("QbdRedundancyLost", None), ("QbdProblem", disk)}
    try:
        wait_until(f"these alerts are pending: {expected}", lambda: expected <= active(), 120, 0.5)
    finally:
        say(f"the alerts: {active()}")
    require(("QbdMetricsMissing", None) not in active(), "the metrics count as missing")
    for rule in prometheus.get("rules")["groups"][0]["rules"]:
        require(rule["health"] == "ok", f"{rule['name']}: {rule.get('lastError')}")


def scenario(t):
    hosts = a, b, c = [Host(t, name) for name in "abc"]
    a.init()
    for host in b, c:
        host.join(a.token(), host.disk())
    a.qbd("volume", "create", "db", "64M")
    a.qbd("volume", "set", "db", "iops-limit", IOPS)
    a.qbd("scrub", "--now", "--volume", "db")
    t.load(a.uri("db"))

    prometheus = Prometheus(t, configuration(t, hosts))
    try:
        wait_until("all targets are up", lambda: len(prometheus.query("up == 1")) == 3, 120, 0.5)
    finally:
        for target in prometheus.get("targets")["activeTargets"]:
            say(f"{target['scrapeUrl']} is {target['health']} {target['lastError']}")

    with open(os.path.join(MONITORING, "dashboard.json")) as f:
        dashboard = json.load(f)
    panels = [p for p in dashboard["panels"] if p["type"] != "row"]
    problems = [p for p in panels if p["title"] == "Problems"]
    first, everything = choose_variables(prometheus, dashboard)
    for variables in everything, first:
        await_data(prometheus, [p for p in panels if p not in problems], variables)
    for target in next(p for p in panels if p["title"] == "Daemons that answer")["targets"]:
        count = prometheus.query(expand(target["expr"], first))[0][1]
        require(count <= len(hosts), f"the dashboard counts {count} {target['legendFormat']}")

    disk = next(d["name"] for d in a.json("disk", "list") if d["host"] == c.name)
    c.kill(disk)
    await_data(prometheus, problems, everything)
    check_rules(prometheus, disk)


if not shutil.which("prometheus"):
    print("SKIP: prometheus is not installed")
    sys.exit(SKIPPED)
main(scenario)
