#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The API, the JSON output, the metrics, the options and the codes only gain entries.

Each line of a list in tests/compat/VERSION/ is `name: fact fact`. This build must have each name
with at least those facts. QBD_RECORD=VERSION writes the lists of a new release.

The list of the API comes from openapi.json. To show that it is true, the test uses the operations.
Each field that occurs must be described, and each described field must occur.
"""
import base64
import collections
import json
import os
import re
import sys
from pathlib import Path

import nbd
from hosts import Api, Host, next_token
from openapi import TYPES, Description
from qbdtest import BIN, MIB, eventually, main, require, run, wait_until
from sessions import Browser

SOURCE = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(SOURCE / "tools/packaging"))

import manual  # noqa: E402

# These need lost data, a full disk or an older release. Each also stands for the fields below it.
NOT_PROVOKED = (
    "POST /v1/catalog",
    "DELETE /v1/orphans/{id}",
    "DELETE /v1/volumes/{id} 200.warnings",
    "POST /v1/upgrade 200.multi_writer_volumes",
    "POST /v1/run-steps",  # These two have only internal fields.
    "POST /v1/site-steps",
    "Orphan",
    "Backup.damage",
    "Backup.lost",
    "Mirror.unreadable_ranges",
    "ErrorDetail.outage_since",
)
CHART_SCHEMA = SOURCE / "tools/packaging/helm/qbd-csi/values.schema.json"
VOLUME = "/v1/volumes/{id}"
LONG_AGO = "2001-01-01T00:00:00Z"
LIMITS = {"iops_limit": 10**6, "bandwidth_limit_bytes": 1 << 30}


def keep_promise(file, entries):
    present = collections.defaultdict(dict)
    for name, facts in entries:
        present[name] |= dict.fromkeys(facts)
    if version := os.environ.get("QBD_RECORD"):
        path = SOURCE / "tests/compat" / version / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(" ".join([f"{n}:", *present[n]]) + "\n" for n in sorted(present)))
    lists, broken = sorted(SOURCE.glob(f"tests/compat/*/{file}")), []
    require(lists, f"tests/compat has no list {file}")
    for path in lists:
        for line in path.read_text().splitlines():
            name, facts = line.split(":", 1)
            if name not in present or not set(facts.split()) <= set(present[name]):
                found = " ".join(present.get(name, ["no such entry"]))
                broken.append(f"{path} promises '{line}', but this build has: {found}")
    require(not broken, "\n".join(broken))


# ---- options and codes ----


def options(page):
    command = " ".join(page.words)
    yield command, []
    for usage in page.usages:  # Commands such as qbd local have their verbs only here.
        yield from ((f"{command} {verb}", []) for verb in re.findall(r"(?<![\w/-])[a-z]+\b", usage))
    for option, _ in page.options:
        short, name, value = re.match(r"(-.(?=,)|)[, ]*([\w-]+)(=?)", option).groups()
        yield f"{command} {name}", ["value" if value else "flag", *short.split()]
    for child in page.children.values():
        yield from options(child)


def chart_values(schema, prefix):
    for key, member in schema.get("properties", {}).items():
        yield prefix + key, []
        yield from chart_values(member, f"{prefix}{key}.")


def all_options(host):
    for program in "qbd", *manual.DAEMONS:
        yield from options(manual.read_help(BIN, [program]))
    yield from ((f"qbd cluster set {key}", []) for key in host.json("cluster", "get"))
    yield from chart_values(json.loads(CHART_SCHEMA.read_text()), "chart ")


def codes():
    """A code counts if a table of the documentation has it, and the daemons' source too."""
    folders = "base/api", "manager", "replica"
    source = "".join(p.read_text() for d in folders for p in (SOURCE / d).rglob("*.c"))
    for kind, page, title, column in (
        ("problem", "reference/health.md", "Problems", 1),
        ("note", "reference/health.md", "Notes", 1),
        ("disk state", "reference/health.md", "Disk states", 1),
        ("attachment state", "reference/health.md", "Attachment states", 1),
        ("error", "reference/api.md", "Errors", 2),
        ("reduction", "reference/api.md", "Changes that reduce a protection", 2),
        ("event", "reference/events.md", "What the cluster notices", 1),
    ):
        section = (SOURCE / "docs" / page).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
        for row in re.findall(r"(?m)^\|.*", section):
            for code in re.findall(r"`(\w+)`", row.split("|")[column]):
                require(f'"{code}"' in source, f"docs/{page} has the unknown {kind} {code}")
                yield f"{kind} {code}", []
    routes = (SOURCE / "manager/http/openapi.json").read_text()
    for code in re.findall(r'"event_code": "(\w+)"', routes):
        yield f"event {code}", []


# ---- the API ----


class Caller:
    def __init__(self, host):
        self.api, self.arguments = Api(host, host), {}
        self.description = Description(self.api.expect(200, "GET", "/v1/openapi.json"))

    def __call__(self, method, path, body=None, via=None, **arguments):
        """Repeats a request while it conflicts with work that is still under way."""

        def send():
            url = path.format(**self.arguments | arguments)
            response, reply = (via or self.api).call(method, url, body)
            require(response.status not in (409, 503), f"{method} {url}: {reply}")
            return response, reply

        response, reply = eventually(send)
        self.description.check_exchange(method, path.split("?")[0], body, response, reply)
        return reply

    def read_all(self):
        for path, item in self.description.root["paths"].items():
            if "get" in item and path != "/v1/session":
                query = {"changes": "?since=s", "trace": "?seconds=1"}.get(path.split("/")[-1], "")
                self("GET", path + query)


def create_volume(call, a, target):
    body = {"name": "db", "size_bytes": 8 * MIB, "replicas": 2, "clients": ["plain:0.0.0.0/0"]}
    body |= {"class": "any", "sector_size_bytes": 512, "multi_writer": True, **LIMITS}
    call("POST", "/v1/volumes", body)
    call.arguments["id"] = call("POST", "/v1/volumes", body)["id"]
    call("PATCH", VOLUME, body | {"shrink": False, "read_only": False, "csi": False})
    call("PATCH", VOLUME, {"keep_old_data": False, "zero_old_data": False})
    call("PATCH", VOLUME, {"locality": True, "heal_on_any_class": False})
    call("PATCH", VOLUME, {"claim": "shop/db", "claim_options": "storage-class=qbd"})
    call("PATCH", VOLUME, {"default_schedule": True})
    call("PATCH", VOLUME, {"restore": False})
    call("PATCH", VOLUME, {"add_clients": ["unknown"], "remove_clients": ["other"]})
    for _ in range(2):
        call("POST", VOLUME + "/snapshots", {"name": "s", "id": "1" * 32, "force": False})
        body = {"name": "u", "volume_ids": [call.arguments["id"]], "request_id": "1" * 32}
        call("POST", "/v1/snapshots", body | {"force": False})
    a.qbd("bench", "db", "--workload", "write", "--overwrite", "--ops", 8, "--size", MIB)
    call.arguments["snapshot"] = call("POST", VOLUME + "/snapshots", {"name": "t"})["id"]
    call("PUT", VOLUME + "/snapshots/{snapshot}/use")
    schedule = {"every": "1d", "at": "02:00", "keep": 1, "keep_backups": 1, "rate_bytes": 1 << 30}
    schedule["no_encryption"] = False
    call("PUT", VOLUME + "/schedule", schedule | target)
    call.arguments["template"] = "gold"
    call("PUT", "/v1/schedule-templates/{template}", schedule | target)
    wait_until("the first backup", lambda: call("GET", VOLUME + "/schedule")["last_backup"])


def follow_remedies(call):
    """Two hosts may not be under maintenance at once, unless that is forced."""
    begin = {"maintenance": True}
    call("PATCH", "/v1/hosts/{name}", begin | {"force": True}, name="b")
    refusal = call.api.expect(409, "PATCH", "/v1/hosts/a", begin)
    call.description.check(refusal, call.description.schemas["Error"], "Error")
    message, neutral = refusal["error"]["message"], refusal["error"]["neutral"]
    require("`qbd host maintenance b off`" in message and "--force" in message, message)
    require("qbd" not in neutral and "--" not in neutral, neutral)

    end, force = refusal["error"]["remedies"]
    call.api.expect(200, "PATCH", "/v1/hosts/a", begin | {force["repeat_with"]: True})
    call("PATCH", "/v1/hosts/{name}", {"maintenance": False}, name="a")
    require(not call.api.expect(200, **end["request"])["maintenance"], end)


def use_backup_jobs(call, target):
    for body in (
        {
            "action": "create",
            "backup": "db@s",
            "full": True,
            "no_encryption": False,
            "salvage": True,
            "rate_bytes": 1 << 30,
        },
        {
            "action": "restore",
            "force": True,
            "backup": "db@s",
            "name": "copy",
            "replicas": 1,
            "clients": [],
        },
        {"action": "restore", "backup": "db", "name": "x", "latest": True, "before": LONG_AGO},
        {"action": "restore", "all": True, "dry_run": True, "cluster": "0", "class": "any"},
        {"action": "prune", "keep": 9, "part": "1/2"},
    ):
        call.arguments["job"] = call("POST", "/v1/backup-jobs", body | target)["id"]
        wait_until("the job ends", lambda: call("GET", "/v1/backup-jobs/{job}")["ended_at"])
    call("DELETE", "/v1/backup-jobs/{job}")
    call("DELETE", "/v1/jobs/{job}")
    report = {"snapshot": "s", "target": target["target"], "created_s": 1, "scheduled": False}
    call("PUT", VOLUME + "/last-backup", report | {"deleted": True})
    call("PUT", VOLUME + "/last-backup", report)
    call("PUT", VOLUME + "/open-share")
    call("PUT", "/v1/backup-pause", {"restore": "old", "unfinished": True})
    call("GET", "/v1/backup-pause")
    call("GET", "/v1/config?identities=true")
    call("POST", "/v1/config", {"version": 1, "backups_paused": True})
    call("DELETE", "/v1/backup-pause?force=true")


def use_draft(call):
    earlier = call.arguments["id"]
    draft = {"name": "incomplete-restore-01234567-new", "size_bytes": 1 << 20, "force": True}
    call.arguments["id"] = call("POST", "/v1/volumes", draft)["id"]
    call("PUT", VOLUME + "/reservation", {"data_bytes": 4096, "written_bytes": 0, "force": False})
    call("PATCH", VOLUME, {"name": draft["name"], "restored_from": "old/1@0"})
    call("DELETE", VOLUME)
    call.arguments["id"] = earlier


def use_lists(call, volume):
    def run_job(path, body, end="done"):
        body |= {"volume_ids": [volume["id"]], "snapshot": "s"}
        job = call("POST", path, body)["id"]
        wait_until("the job", lambda: call("GET", "/v1/jobs/{job}", job=job)["state"] == end)
        require(call("POST", path, body)["id"] == job, "a repetition has started another job")

    call("POST", VOLUME + "/snapshots", {"name": "s"}, id=volume["id"])
    run_job("/v1/rollbacks", {"request_id": "2" * 32, "force": False, "expect": [{"name": "wal"}]})
    body = {"request_id": "3" * 32, "names": ["twin"], "size_bytes": MIB, "replicas": 1}
    body |= {"clients": [], "class": "", "iops_limit": 0, "bandwidth_limit_bytes": 0}
    run_job("/v1/clones", body | {"multi_writer": False, "sector_size_bytes": 4096})
    coded = {"request_id": "4" * 32, "names": ["none"], "erasure": "2+1"}
    run_job("/v1/clones", coded, "failed")  # Only two hosts store data.
    run_job("/v1/clones", {"request_id": "5" * 32, "names": ["none"], "schedule": "none"}, "failed")
    call("DELETE", VOLUME + "/rollback?force=true", id=volume["id"])


def use_clone(call):
    origin = {"volume_id": call.arguments["id"], "snapshot": "t"}
    clone = call("POST", "/v1/volumes", {"name": "clone", "from": origin, "replicas": 1})
    (source,) = clone["disks"]
    partner = call("POST", "/v1/volumes", {"name": "wal", "size_bytes": MIB, "replicas": 1})
    body = {"name": "protected", "size_bytes": MIB, "replicas": 1, "schedule": "plain"}
    call("PUT", "/v1/schedule-templates/{template}", {"every": "1d", "keep": 1}, template="plain")
    protected = call("POST", "/v1/volumes", body)["id"]
    call("GET", VOLUME + "/schedule?name=plain", id=protected)
    url = f"/v1/volumes/{protected}/schedule?name=plain&accept="
    refusal = call.api.expect(409, "DELETE", url + "none", code="not_accepted")
    call.description.check(refusal, call.description.schemas["Error"], "Error")
    call.api.expect(200, "DELETE", url + refusal["error"]["accept"])
    call("PUT", VOLUME + "/schedule?template=plain", id=protected)
    call("DELETE", VOLUME + "?now=true", id=protected)
    call("DELETE", "/v1/schedule-templates/{template}", template="plain")

    unprotected = call("POST", "/v1/volumes", {"name": "bare", "size_bytes": MIB, "replicas": 1})
    call("PATCH", "/v1/settings", {"default-schedule": "gold"})
    call("GET", "/v1/schedule-templates/{template}", template="gold")
    url = f"/v1/schedules?volume_id={unprotected['id']}"
    wait_until("the default schedule", lambda: call("GET", url))
    call("PATCH", "/v1/settings", {"default-schedule": "none"})
    call("DELETE", VOLUME + "?now=true", id=unprotected["id"])
    both = {"every": "1d", "keep": 1, "volume_ids": [call.arguments["id"], partner["id"]]}
    call("PUT", VOLUME + "/schedule?name=both", both)
    call("DELETE", VOLUME + "/schedule?name=both")
    use_lists(call, partner)
    (other,) = {"a-disk1", "b-disk1"} - {source}
    for method, path, body in (
        ("POST", "/attachment", {"host": "a", "shared": False, "restore": False, "force": False}),
        ("POST", "/attachment", {"host": "b", "beside": "a"}),
        ("DELETE", "/attachment?only=b", None),
        ("PATCH", "", {"clients": ["hv"]}),
        ("POST", "/attachment", {"host": "a", "migrate_to": "hv"}),
        ("DELETE", "/attachment?client=hv", None),
        ("DELETE", "/attachment", None),
        ("POST", "/flatten", {"force": False}),
        ("DELETE", "/flatten", None),
        ("POST", "/snapshots", {"name": "s"}),
        ("POST", "/rollback", {"snapshot": "s", "dry_run": True, "volume_ids": [clone["id"]]}),
        ("POST", "/rollback", {"snapshot": "s", "trial": True}),
        ("POST", "/rollback", {"snapshot": "s", "force": False}),
        ("DELETE", "/rollback", None),
        ("DELETE", "/snapshots/{snapshot}", None),
        ("POST", "/move", {"from": source, "to": other}),
        ("DELETE", "/move", None),
        ("DELETE", "", None),
    ):
        call(method, VOLUME + path, body, id=clone["id"], snapshot="s")
    call("GET", "/v1/volumes?trash=true")
    call("POST", VOLUME + "/undelete", {"name": "back"}, id=clone["id"])


def use_credentials(t, call, a):
    def csr(*key):
        new = (
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-keyout",
            t.path("k"),
        )
        return run(["openssl", "req", "-new", "-subj", "/CN=x", *(key or new)]).stdout

    for _ in "new", "repeated":
        call("POST", "/v1/users", {"name": "bob", "password": "password", "role": "viewer"})
    call("PATCH", "/v1/users/{name}", {"password": "another one"}, name="bob")
    browser = Browser(a.json("status")["page"], Api(a).context)
    call("POST", "/v1/session", {"name": "bob", "password": "another one"}, browser)
    call("GET", "/v1/session", via=browser)
    call("DELETE", "/v1/session", via=browser)
    call("POST", "/v1/clients", {"name": "app", "csr": csr()})
    call("POST", "/v1/tokens", {"name": "later", "only_new": True})
    token = call("POST", "/v1/tokens", {"role": "viewer", "life_seconds": 3600})
    call("POST", "/v1/token-check", {"token": token["token"]})
    for kind in "users", "clients", "tokens":
        call("GET", f"/v1/{kind}")
    call("DELETE", "/v1/users/{name}", name="bob")
    call("DELETE", "/v1/clients/{name}", name="app")
    call("DELETE", "/v1/tokens/{id}", id=token["id"])
    own = csr("-key", f"{a.dir}/tls/client-key.pem")
    call("POST", "/v1/certificate", {"csr": own, "reconnect": True, "addresses": [a.address]})
    call("POST", "/v1/certificate", {"csr": csr(), "operator_key": "new"})
    for is_first in True, False:  # The second time replaces the host's key.
        body = {"role": "storage", "name": "new", "uses": 1, "only_new": is_first}
        token = call("POST", "/v1/tokens", body)["token"]
        secret = base64.urlsafe_b64decode(token[5:])[56:72].hex()  # See base/api/join_token.c.
        body = {"secret": secret, "host": "new", "role": "storage", "csr": csr()}
        call("POST", "/v1/join", body | {"rack": "r", "addresses": ["192.0.2.1"]}, Api(a))
    call("DELETE", "/v1/hosts/{name}", name="new")
    Host(t, "client").join(a.token("--role", "client"))
    call("PATCH", "/v1/hosts/{name}", {"manages_volumes": True}, name="client")


def use_mirror(t, call):
    other = Host(t, "other")
    other.init()
    token = other.token("--role", "site", "--name", "here")
    settings = {"addresses": [f"{other.address}:7400"]}
    call("POST", "/v1/sites", {"name": "there", "token": token} | settings)
    call("PATCH", "/v1/sites/{site}", settings | {"rate_bytes": 0}, site="there")
    call("POST", "/v1/volumes", {"name": "mirrored", "size_bytes": MIB})
    volumes = {"volumes": ["mirrored"]}
    choices = {"to": "there", "every_seconds": 60, "replicas": 1, "class": "any"}
    mirror = call("POST", "/v1/mirrors", volumes | choices)["id"]
    call("POST", "/v1/mirrors", volumes | {"to": "there", "erasure": "2+1"})
    for order in "demote", "promote":
        call("POST", f"/v1/mirrors/{order}", volumes | {"force": True})
        wait_until("the order ends", lambda: not call("GET", "/v1/mirrors")[0]["order"])
        call("POST", "/v1/mirrors", volumes | {"from" if order == "demote" else "to": "there"})
    call("POST", "/v1/mirrors/demote", volumes)
    wait_until("the order ends", lambda: not call("GET", "/v1/mirrors")[0]["order"])
    call("POST", "/v1/mirrors/promote", volumes | {"cancel": True})
    wait_until("the order ends", lambda: not call("GET", "/v1/mirrors")[0]["order"])
    call("GET", "/v1/status")
    call("GET", "/v1/sites")
    call("DELETE", "/v1/mirrors/{mirror}", mirror=mirror)
    call("DELETE", "/v1/sites/{site}", site="there")


def use_erasure(t, call, a, target):
    """Each way to create a volume accepts a code, and rounds an odd size up."""
    call("PATCH", "/v1/disks/{disk}", {"class": "ssd"}, disk="w-disk1")
    call("POST", "/v1/volumes", {"name": "coded", "size_bytes": MIB, "erasure": "2+1"})
    image, data = Path(t.path("image")), os.urandom(3 * 4096)
    image.write_bytes(data)
    a.qbd("volume", "import", image, "odd", "--replicas", 1)
    a.qbd("volume", "import", image, "imported", "--erasure", "2+1")
    a.qbd("volume", "clone", "odd,wal", "cloned,wal2", "--erasure", "2+1")
    restore = {"action": "restore", "name": "from-backup", "erasure": "2+1"}
    call("PUT", "/v1/schedule-templates/{template}", {"every": "1d", "keep": 1}, template="plain")
    inherit = {"action": "restore", "name": "like-backup", "schedule": "plain"}
    for volume, last in ("odd", restore), ("imported", inherit):
        for body in {"action": "create"}, last:
            job = call("POST", "/v1/backup-jobs", body | target | {"backup": volume})["id"]
            path = "/v1/backup-jobs/{job}"
            wait_until("the job ends", lambda: call("GET", path, job=job)["ended_at"])
    for name in "imported", "cloned", "from-backup", "like-backup":
        require(re.search(r"erasure code: +2\+1", a.qbd("volume", "show", name).stdout), name)
        a.qbd("volume", "export", name, t.path(name))
        require(Path(t.path(name)).read_bytes() == data + bytes(4096), f"{name} differs")

    coded = a.json("volume", "show", "like-backup")["id"]
    shrunk = call("PATCH", VOLUME, {"size_bytes": 4096, "shrink": True}, id=coded)
    require(shrunk["size_bytes"] == 8192 and shrunk["undo"], shrunk)
    require("2+1" in a.qbd("volume", "list").stdout, "the list lacks the code")


def use_config(call):
    """The client of db prevents the new sector size."""
    config = call("GET", "/v1/config")
    config["templates"]["gold"]["keep"] += 1
    config["volumes"]["db"]["schedules"]["default"]["keep"] += 1
    require(call("POST", "/v1/config", config)["complete"], "a change has failed")
    config["volumes"]["db"]["sector_size_bytes"] = 4096
    require(call("POST", "/v1/config", config)["failed"], "no change has failed")


def use_hosts(call, b):
    call("PATCH", "/v1/settings", {"rebalance": "off"})
    call("POST", "/v1/upgrade")
    call("PATCH", "/v1/hosts/{name}", {"rack": "r1", "maintenance": False, "force": False})
    report = {"findings": {}, "volumes": {}, "version": "", "managers": []}
    call("PUT", "/v1/hosts/{name}/attachments", report)
    call("POST", "/v1/hosts/{name}/restart", {"force": True, "life_seconds": 3600})
    call("DELETE", "/v1/hosts/{name}/restart")
    call("PATCH", "/v1/disks/{disk}", {"class": "fast"})
    call("PATCH", "/v1/settings", {"default-class": "fast"})
    call("GET", "/v1/status")
    call("PATCH", "/v1/settings", {"default-class": "auto"})
    b.kill("*-disk1")
    wait_until("the disk is down", lambda: call("GET", "/v1/disks/{disk}")["state"] == "down")
    wait_until("a problem has a cause", lambda: "'cause'" in str(call("GET", "/v1/status")))
    call.read_all()
    for path in "/v1/disks/{disk}/drain", "/v1/disks/{disk}/lost":
        call("POST", path, {"dry_run": True})
        call("POST", path)
        call("DELETE", path)
    call("DELETE", VOLUME + "/schedule")
    call("DELETE", "/v1/disks/{disk}?force=true")


# ---- the JSON output and the metrics ----


def shape(value, name):
    # These are the daemons' own reports, whose contents may change.
    if not name.endswith(("components[].status", "components[].position")):
        yield name, [] if value is None else [TYPES[type(value)]]
        for key in value if isinstance(value, dict) else []:
            yield from shape(value[key], f"{name}.{key}")
        for item in value if isinstance(value, list) else []:
            yield from shape(item, f"{name}[]")


def outputs(t, description, a):
    def of_api(name, value, kind):
        """The list has only the fields that the command adds to an object of the API."""
        name, items = (f"{name}[]", value) if isinstance(value, list) else (name, [value])
        schema = description.schemas[kind]
        for item in items:
            own = {key: item.pop(key) for key in item.keys() - schema["properties"].keys()}
            description.check(item, schema, kind)
            yield name, [kind]
            yield from shape(own, name)

    target, writes = t.path("own-target"), "--workload mixed --overwrite --flush --seed 1 --ops 64"
    a.attach_socket("copy")
    for command, arguments, kind in (
        ("status", "", "Status"),
        ("events", "", "Event"),
        ("volume create", "new 4M", "Volume"),
        ("volume list", "", "Volume"),
        ("volume show", "db", "Volume"),
        ("disk list", "", "Disk"),
        ("disk show", "a-disk1", "Disk"),
        ("host list", "", "Host"),
        ("host show", "a", "Host"),
        ("schedule list", "", "Schedule"),
        ("schedule list", "--templates", "ScheduleTemplate"),
        ("cluster token", "", "Token"),
        ("snapshot create", "new@s", "Snapshot"),
        ("snapshot list", "", "Snapshot"),
        ("snapshot diff", "db@s db@t", None),
        ("snapshot delete", "new@s --yes", None),
        ("backup create", f"db@s {target}", "Backup"),
        ("backup create", f"db@t {target}", "Backup"),
        ("backup list", target, "Backup"),
        ("backup verify", target, None),
        ("backup prune", f"{target} --keep 1 --yes", None),
        ("backup restore", f"{target} db@t restored", "Volume"),
        ("attach --list", "", None),
        ("bench", f"new {writes} --verify --journal {t.path('journal')}", None),
        ("bench --check", f"--journal {t.path('journal')}", None),
        ("doctor", "", None),
    ):
        # qbd doctor fails on a machine that is not fit for production.
        result = a.qbd(*command.split(), *arguments.split(), "--json", check=command != "doctor")
        name, value = f"qbd {command} $", json.loads(result.stdout)
        yield from of_api(name, value, kind) if kind else shape(value, name)
    for command, kinds in ("top", dict(volumes="Volume", disks="Disk")), (
        "trace",
        dict(volumes="Trace"),
    ):
        value = a.json(command)
        for key, kind in kinds.items():
            yield from of_api(f"qbd {command} $.{key}", value.pop(key), kind)
        yield from shape(value, f"qbd {command} $")
    local = t.cluster()
    local.small("--replicas", 1)
    yield from shape(local.local_status(), "qbd local status $")
    bundle = local.json("support-bundle", t.path("bundle.tar.gz"))
    for part in bundle["parts"]:  # Whether a part is missing depends on the machine.
        part["missing"] = part["missing"] and None
    yield from shape(bundle, "qbd support-bundle $")
    local.qbd("stop")


def metrics(page):
    """Some metrics exist only during a fault, a resync or a scrub, and are listed without labels.

    unit/manager/metrics/test_metrics shows that a page can have all metrics of the reference.
    """
    reference = (SOURCE / "docs/reference/metrics.md").read_text()
    types = dict(re.findall(r"(?m)^\| `(qbd_\w+)` \| (\w+)", reference))
    types |= dict(re.findall(r"(?m)^# TYPE (\w+) (\w+)", page))
    yield from ((name, [kind]) for name, kind in types.items())
    for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", page):
        yield name, re.findall(r'(\w+)="[^"]*"', labels)


def use_remote_client(call, a):
    client = nbd.NBD()
    client.set_uri_allow_local_file(True)
    client.connect_uri(a.uri("db").replace("nbd:", "nbds:") + f"?tls-certificates={a.dir}/tls")

    def is_named():
        verdict = call("GET", "/v1/hosts/{name}/ok-to-stop?loss=true", name="a")
        return any("name" in remote for remote in verdict["remote_clients"])

    wait_until("the remote client is named", is_named)
    client.shutdown()


def use_writers_lock(call, a):
    body = {"name": "locked", "size_bytes": MIB, "clients": ["plain:0.0.0.0/0"]}
    volume = call("POST", "/v1/volumes", body)["id"]
    client = nbd.NBD()
    client.connect_uri(a.uri("locked"))
    client.pwrite(bytes(4096), 0)
    call("DELETE", VOLUME + "/attachment?force=true", id=volume)


def use_local_client(call, a):
    a.qbd("volume", "create", "local", "4M")
    client = nbd.NBD()
    client.connect_uri(a.attach_socket("local"))

    def is_listed():
        return call("GET", "/v1/hosts/{name}/ok-to-stop", name="a").get("local_clients")

    wait_until("the local client is listed", is_listed)
    client.shutdown()
    a.qbd("detach", "local")


def scenario(t):
    a, b, w = Host(t, "a").shorten_sockets(), Host(t, "b"), Host(t, "w")
    b.join(next_token(a.init()), b.disk())
    keep_promise("options.txt", all_options(a))
    keep_promise("codes.txt", codes())
    call = Caller(a)
    keep_promise("api.txt", call.description.entries())
    call("GET", "/v1/status")  # With two hosts, it has a note with remedies.
    use_credentials(t, call, a)
    w.join(a.token(), w.disk(), "--witness")
    call.arguments |= {"disk": "b-disk1", "name": "b"}
    target = {"target": t.path("target"), "key_file": t.path("key")}
    Path(target["key_file"]).write_bytes(os.urandom(32))
    create_volume(call, a, target)
    use_backup_jobs(call, target)
    use_draft(call)
    follow_remedies(call)
    use_clone(call)
    use_mirror(t, call)
    t.load(a.uri("db"), "--rate", 100, "--offset", 4 * MIB, "--size", MIB).wait_progress(100)
    use_config(call)
    use_remote_client(call, a)
    use_local_client(call, a)
    use_writers_lock(call, a)
    a.qbd("scrub", "--now")
    keep_promise("json.txt", outputs(t, call.description, a))
    wait_until("the catalog has three voters", lambda: call("GET", "/v1/catalog")["voters"] == 3)
    wait_until("the load has a history", lambda: call("GET", "/v1/history")["samples"])
    use_erasure(t, call, a, target)
    w.kill_frontend()  # The page then has a problem.
    eventually(lambda: keep_promise("metrics.txt", metrics(call("GET", "/metrics"))))
    use_hosts(call, b)
    error = call.api.expect(404, "GET", "/v1/hosts/unknown")
    call.description.check(error, call.description.schemas["Error"], "Error")
    error = call.api.expect(400, "GET", "/v1/hosts?color=red", code="invalid")
    call.description.check(error, call.description.schemas["Error"], "Error")
    unseen = [name for name in call.description.unseen() if not name.startswith(NOT_PROVOKED)]
    require(not unseen, f"openapi.json describes these, but they never occurred: {unseen}")


main(scenario)
