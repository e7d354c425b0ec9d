#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tries each party of the guide's trust table against each route of the API, each message on each
kind of daemon, each option of an export name and each NBD option. It then tries each party against
a host that has missed a removal, while that host boots and while it runs.

The guide and the source supply only the names. The tables here say who is admitted, and the test
fails if a name has no row."""
import base64
import copy
import json
import os
import pathlib
import re
import signal
import socket
import ssl
import struct
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import nbd

import wire
from hosts import Api, Host
from qbdtest import QBD, SCALE, main, require, run, say, wait_until
from sessions import Browser

SOURCE = pathlib.Path(__file__).resolve().parents[3]

NOBODY = set()
MANAGER = {"manager's host"}
ROOTS = MANAGER | {"storage host"}
STORAGE = ROOTS | {"daemon"}
HYPERVISOR = {"client host that manages volumes"}
HOSTS = STORAGE | HYPERVISOR | {"client host"}
LISTED = HOSTS | {"listed NBD client"}
OPERATORS = ROOTS | {"operator"}
PROVISIONERS = OPERATORS | HYPERVISOR | {"CSI login"}
ATTACHERS = PROVISIONERS | {"client host", "daemon"}
READERS = ATTACHERS | {"viewer", "read-only user"}
USERS = {"operator", "CSI login", "read-only user"}
PUBLIC = READERS | {"stranger", "site"}  # A bad certificate is refused even where none is needed.
WITHOUT_CERTIFICATE = PUBLIC - HOSTS
REFUSED_BY_TLS = {"foreign certificate", "expired certificate"}
BAD = REFUSED_BY_TLS | {"unrecorded certificate", "removed host"}
EVERYONE = PUBLIC | LISTED | BAD | {"unlisted NBD client"}

# A row has methods, and paths below /v1/ in which V is a volume that admits the party. Only
# operators and the hypervisor may change any other volume. V belongs to the CSI driver, so the
# hypervisor is an ordinary client host there.
ROUTES = [
    (PUBLIC, "GET", "authority"),
    (PUBLIC, "POST", "join session"),
    (READERS, "GET", "/metrics status catalog settings events history orphans schedules snapshots"),
    (READERS, "GET", "disks disks/{} disks/{}/drain disks/{}/lost"),
    (READERS, "GET", "hosts hosts/{} hosts/{}/ok-to-stop"),
    (READERS, "GET", "volumes V V/move V/flatten V/rollback V/schedule V/trace V/backups"),
    (READERS, "GET", "V/snapshots V/snapshots/{} V/snapshots/{}/changes"),
    (HOSTS | {"expired certificate"}, "POST", "certificate"),
    (ATTACHERS, "GET", "book jobs/{}"),
    (ATTACHERS, "POST", "V/attachment V/snapshots snapshots"),
    (ATTACHERS, "DELETE", "V/attachment V/snapshots/{}"),
    (ATTACHERS, "PUT", "hosts/{}/attachments V/snapshots/{}/use"),
    (PROVISIONERS, "POST", "volumes V/flatten clones"),
    (PROVISIONERS, "PATCH", "V"),
    (PROVISIONERS, "DELETE", "V"),
    (PROVISIONERS - HYPERVISOR, "DELETE", "V/schedule"),
    (PROVISIONERS - HYPERVISOR, "PUT", "V/open-share"),
    (OPERATORS | HYPERVISOR, "POST", "V/undelete V/rollback rollbacks"),
    (OPERATORS | HYPERVISOR, "PUT", "V/last-backup V/reservation"),
    (OPERATORS | HYPERVISOR, "DELETE", "V/flatten V/rollback"),
    (OPERATORS, "GET POST", "users tokens clients backup-jobs config"),
    (OPERATORS, "GET DELETE", "backup-jobs/{}"),
    (READERS, "GET", "backup-pause"),
    (OPERATORS, "PUT DELETE", "backup-pause"),
    (OPERATORS, "DELETE", "jobs/{}"),
    (OPERATORS, "GET", "jobs"),
    (OPERATORS, "POST", "catalog upgrade token-check"),
    (OPERATORS, "POST DELETE", "V/move disks/{}/drain disks/{}/lost hosts/{}/restart"),
    (OPERATORS, "PUT", "V/schedule"),
    (READERS, "GET", "schedule-templates schedule-templates/{}"),
    (OPERATORS, "PUT DELETE", "schedule-templates/{}"),
    (OPERATORS, "PATCH", "settings disks/{} hosts/{} users/{} sites/{}"),
    (OPERATORS, "DELETE", "disks/{} hosts/{} users/{} tokens/{} clients/{} orphans/{}"),
    (READERS, "GET", "sites mirrors"),
    (OPERATORS, "POST", "sites mirrors mirrors/demote mirrors/promote run-steps"),
    (OPERATORS, "DELETE", "sites/{} mirrors/{}"),
    ({"site"}, "POST", "site-steps"),
    (USERS, "GET DELETE", "session"),  # It ends the sessions, so it is last.
]

# The roles that a HELLO can claim, in the order of their numbers.
ROLES = {"frontend": STORAGE, "replica": STORAGE, "tool": STORAGE, "manager": MANAGER}
ANY = " ".join(ROLES)
# A row has the daemons, the roles from which they accept the messages, and the messages.
MESSAGES = [
    ("disk1", "frontend manager", "QUERY PREPARE FETCH OPEN ACCEPT BEAT RELEASE FORCE"),
    ("disk1", "frontend manager", "CHAINED CHECK STAMPS READ CACHE BLOCK_STATUS REPORT"),
    ("disk1", "frontend manager tool", "PROBE TABLE"),
    ("disk1", "replica", "CATCHUP REGIONS CHUNKS BLOCKS DIGESTS CRCS HISTORY PULL PROOF"),
    ("disk1", "manager", "MEMBER_COMMAND VERIFY"),
    ("disk1", "tool", "RECOVER RECOVER_PAIR TRUST"),
    ("disk1", "manager tool", "CREATE SCRUB INVENTORY"),
    ("frontend", "manager", "COMMAND"),
    ("manager", "manager", "CONFIG"),
    ("disk1 manager", ANY, "FIND"),
    ("disk1 frontend manager", "manager tool", "STATUS"),
    ("disk1 frontend manager", ANY, "BOOK"),
    ("", "", "HELLO REFUSED QUERY_ACK PROMISE NACK VALUE OPENED MISMATCH ACCEPTED BEAT_ACK"),
    ("", "", "CHECKED DATA BLOCK_STATUS_REPLY TABLE_REPLY PROBE_ACK CATCHUP_ENTRY CATCHUP_END"),
    ("", "", "REGIONS_REPLY CHUNKS_REPLY BLOCKS_REPLY DIGESTS_REPLY CRCS_REPLY CREATED DONE"),
    ("", "", "STATUS_REPLY BOOK_REPLY INVENTORY_REPLY FOUND COMMAND_REPLY VERIFY_REPLY PULLED"),
    ("", "", "PROOF_REPLY"),
    ("", "", "RESET"),  # It needs a link, which only a CHECK opens.
]

# Every party knows the ids and the fencing token. A standby claims to act for the listed client.
STANDBY = "+id={id}+standby+watch+host=" + b"listed".hex()
EXPORTS = [
    (LISTED, "db db@s db+ro db+single db+device db+fail-after=9 db+holder"),
    (LISTED, "x+id={id} db+token={token} db+snapshot={snapshot}"),
    (LISTED, "db+relay+watch db+relay+watch+local db+relay+watch+bound={token}"),
    (LISTED, "db+relay+watch+session=1+serial=1"),
    (STORAGE, f"db{STANDBY} db{STANDBY}+via=62+psk=62+from=62+lock=1+written"),
    (STORAGE, "db+id={id}+standby+watch+operator other other+ro other@s"),
    (STORAGE, f"db{STANDBY}+candidate"),  # The holder may change after it.
    (NOBODY, ".catalog"),
    (NOBODY, "db+mark=1"),  # Only the socket of an attachment knows marks.
    (NOBODY, "db+relay+watch+offer=1"),  # Even an accepted offer admits no client.
]
# The parties for which an option succeeds, with the snapshot db@s if it takes a name.
NBD_OPTIONS = [
    (LISTED, "EXPORT_NAME INFO GO LIST LIST_META_CONTEXT SET_META_CONTEXT"),
    (EVERYONE - REFUSED_BY_TLS, "ABORT STRUCTURED_REPLY EXTENDED_HEADERS QBD_BOOT"),
    (WITHOUT_CERTIFICATE, "STARTTLS"),  # The other parties already use TLS.
    (HOSTS, "QBD_MANAGERS"),
    (NOBODY, "PEEK_EXPORT"),
]


def source(pattern):
    return "".join(path.read_text() for path in SOURCE.glob(pattern))


def enumerators(pattern, prefix):
    values, value = {}, 0
    for name, number in re.findall(rf"^ +{prefix}(\w+)(?: = (\w+))?,", source(pattern), re.M):
        values[name] = value = int(number, 0) if number else value + 1
    return values


def require_rows(noun, names, rows):
    require(not set(names) - set(rows), f"add a row for each {noun} of {set(names) - set(rows)}")
    require(not set(rows) - set(names), f"there is no {noun} {set(rows) - set(names)}")


# ---- the parties ----


def secret_of(token):
    return base64.urlsafe_b64decode(token.removeprefix("qbd1-"))[56:72].hex()


class Identity:
    """A key, and a directory for its certificate."""

    def __init__(self, t, name, unit="storage"):
        self.name, self.dir = name, t.path(f"{name}-{uuid.uuid4()}")
        os.makedirs(f"{self.dir}/tls")
        self.key, self.certificate = (f"{self.dir}/tls/client-{x}.pem" for x in ("key", "cert"))
        self.csr = pathlib.Path(self.dir, "csr")
        new = "openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split()
        new += ["-addext", "extendedKeyUsage=clientAuth", "-subj", f"/OU={unit}/CN={name}"]
        self.csr.write_text(run([*new, "-keyout", self.key]).stdout)

    def join(self, a, role):
        """It becomes a host without daemons."""
        secret = secret_of(a.token("--name", self.name))
        body = {"secret": secret, "host": self.name, "role": role, "csr": self.csr.read_text()}
        return self.install(a, Api(a).expect(200, "POST", "/v1/join", body)["certificate"])

    def add_client(self, a):
        body = {"name": self.name, "csr": self.csr.read_text()}
        return self.install(a, Api(a, a).expect(201, "POST", "/v1/clients", body)["certificate"])

    def sign(self, a, ca, days):
        argv = ["openssl", "x509", "-req", "-in", str(self.csr), "-copy_extensions", "copy"]
        argv += ["-CA", f"{ca}/ca-cert.pem", "-CAkey", f"{ca}/ca-key.pem", "-days", str(days)]
        return self.install(a, run(argv).stdout)

    def install(self, a, certificate):
        pathlib.Path(self.certificate).write_text(certificate)
        return Api(a, self)


def log_in(a, role):
    api, login = Api(a), {"name": f"{role}-{os.urandom(4).hex()}", "password": "correct horse"}
    Api(a, a).expect(201, "POST", "/v1/users", login | {"role": role})
    api.headers = Browser(f"https://{api.address}/", api.context).log_in(**login).headers
    return api


def make_daemon(t, a):
    """Returns the first key of a storage host that has installed an operator key."""
    daemon = Identity(t, "daemon").join(a, "storage")
    body = {"csr": Identity(t, "daemon").csr.read_text(), "operator_key": "installed"}
    daemon.expect(200, "POST", "/v1/certificate", body)
    return daemon


def make_parties(t, a):
    """Each false certificate differs from the storage host's in only one respect."""
    removed, d, ca = Identity(t, "c").join(a, "storage"), Identity(t, "d"), f"{a.dir}/ca"
    d.join(a, "storage")
    expired, expired_at = d.sign(a, ca, 0), time.time() + 1
    twin = ["openssl", "x509", "-in", f"{ca}/ca-cert.pem", "-out", t.path("ca-cert.pem")]
    os.rename(Identity(t, "ca").key, t.path("ca-key.pem"))
    run([*twin, "-signkey", t.path("ca-key.pem")])
    parties = {
        "stranger": Api(a),
        "foreign certificate": d.sign(a, t.dir, 9),
        "unrecorded certificate": Identity(t, "d").sign(a, ca, 9),
        "expired certificate": expired,
        "removed host": removed,
        "unlisted NBD client": Identity(t, "unlisted").add_client(a),
        "listed NBD client": Identity(t, "listed").add_client(a),
        "viewer": Api(a, bearer=a.token("--role", "viewer")),
        "site": Api(a, bearer=secret_of(a.token("--role", "site", "--name", "far"))),
        "read-only user": log_in(a, "viewer"),
        "client host": Identity(t, "guest").join(a, "client"),
        "client host that manages volumes": Identity(t, "hypervisor").join(a, "client"),
        "CSI login": log_in(a, "csi"),
        "operator": log_in(a, "operator"),
        "daemon": make_daemon(t, a),
        "storage host": d.sign(a, ca, 9),
        "manager's host": Api(a, a),
    }
    a.qbd("host", "manage-volumes", "hypervisor", "on")
    a.qbd("host", "remove", "c")
    wait_until("the certificate has expired", lambda: time.time() > expired_at)
    table = source("docs/reference/trust.md").split("## Trust model")[1].split("\n## ")[0]
    require_rows("party", re.findall(r"^\| (?:an? )?(.*?) \|", table, re.M)[1:], parties)
    require_rows("party", parties, EVERYONE)
    return parties


def connect(address):
    s = socket.create_connection(address.rsplit(":", 1), 60 * SCALE)
    s.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return s


def receive(s, n):
    data = b""
    while len(data) < n:
        if not (part := s.recv(n - len(data))):
            raise ConnectionError
        data += part
    return data


# ---- the API ----


def api_admits(connection, api, method, path):
    """The body is not valid, so a request that is admitted changes nothing."""
    connection.request(method, path, '{"x": 1}' if method[0] == "P" else None, api.headers)
    response = connection.getresponse()
    text = response.read().decode()
    require(response.status // 100 in (2, 4) and "no route" not in text, f"{path}: {text}")
    return response.status != 403 and '"login_required"' not in text


def try_routes(parties, own, other, standby):
    rows = {
        (method, os.path.join("/v1", path.replace("V", "volumes/{}"))): admitted
        for admitted, methods, paths in ROUTES
        for method in methods.split()
        for path in paths.split()
    }
    table = pathlib.Path(QBD).parents[1].glob("manager/**/route_table.h")
    routes = re.findall(r'\.method = "(.*?)", \.path = "(.*?)"', next(table).read_text())
    require_rows("route", routes, rows)
    for party, api in parties.items():
        forwarded = copy.copy(api)
        forwarded.address = Api(standby).address
        forwarded.headers = {k: v for k, v in api.headers.items() if k != "Origin"}
        for path in "/v1/settings", "/v1/book", "/v1/users":
            result = api_admits(forwarded.connect(), forwarded, "GET", path)
            yield party, f"GET {path} at a standby", party in rows["GET", path], result
        connection = api.connect()
        for (method, route), admitted in rows.items():
            cases = [(own, admitted)]
            if method != "GET" and "volumes/{}" in route:
                cases = [(own, admitted if "client host" in admitted else admitted - HYPERVISOR)]
                cases.append((other, OPERATORS | admitted & HYPERVISOR))
            for volume, admitted in cases:
                if party in admitted and (method == "DELETE" or route.endswith("/trace")):
                    volume = "1"
                path = route.replace("{}", volume, 1).replace("{}", "s")
                result = api_admits(connection, api, method, path)
                yield party, f"{method} {path}", party in admitted, result
        connection.close()


def limits_of_csi(csi, own, other):
    csi.expect(403, "POST", "/v1/snapshots", {"name": "x", "volume_ids": [own, other]})
    csi.expect(403, "POST", "/v1/volumes", {"name": "x", "from": {"volume_id": other}})
    csi.expect(403, "DELETE", f"/v1/volumes/{own}?force=true")
    schedule = {"every": "1h", "keep": 1, "target": "/var/backups/qbd"}
    csi.expect(403, "PUT", f"/v1/volumes/{own}/schedule", schedule)
    csi.expect(403, "PUT", f"/v1/volumes/{own}/schedule?template=t", {"volume_ids": [own, other]})
    csi.expect(403, "PUT", f"/v1/volumes/{other}/schedule?template=t", {})
    for body in {"csi": False}, {"shrink": True}, {"name": "incomplete-restore-1"}:
        csi.expect(403, "PATCH", f"/v1/volumes/{own}", body)


# ---- the cluster protocol ----

TYPES = enumerators("base/proto/msg.h", "MSG_")


def sample_frames(peer):
    """Returns a valid frame of each type. The groups of the samples do not exist."""
    frames = {}
    for line in run([f"{os.path.dirname(QBD)}/sample-frames"]).stdout.split():
        frame = bytes.fromhex(line)
        magic, _, *fields, _, ballot = wire.HEADER.unpack_from(frame)
        fields += peer.identity, ballot
        header = wire.HEADER.pack(magic, wire.crc32c(wire.HEADER.pack(magic, 0, *fields)), *fields)
        frames.setdefault(fields[0], header + frame[len(header) :])
    # A random stamp would tell the disk that it went back in time.
    for kind in TYPES["CHECK"], TYPES["INVENTORY"]:
        frames[kind] = peer.frame(kind, 0, bytes(len(frames[kind]) - wire.HEADER.size))
    return {name: frames[number] for name, number in TYPES.items()}


def exchange(api, address, data):
    """Returns whether the daemon has sent anything but a refusal, and the text of its refusal."""
    answered = False
    try:
        with api.context.wrap_socket(connect(address), server_hostname=address.split(":")[0]) as s:
            s.sendall(data)
            while True:
                _, _, kind, _, n, n_payload, *_ = wire.HEADER.unpack(receive(s, wire.HEADER.size))
                body = receive(s, n + n_payload)
                if kind == wire.REFUSED:
                    return answered, body.rstrip(b"\0").decode()
                answered = True
    except (ConnectionError, ssl.SSLError):
        return answered, ""


def try_messages(parties, a, daemon):
    rows = {name: row for row in MESSAGES for name in row[2].split()}
    require_rows("message", TYPES, rows)
    node, cluster = a.node(daemon), uuid.UUID(json.loads(a.read("host.json"))["cluster"]).bytes
    peer = wire.Replica(cluster, uuid.UUID(node["id"]).bytes, node["address"])
    frames = sample_frames(peer)
    for party, api in parties.items():
        for number, (role, admitted) in enumerate(ROLES.items(), 1):
            fields = wire.VERSION, number, wire.LEVEL, wire.LEVEL, cluster, b"\1" * 16, b"test"
            hello = peer.frame(wire.HELLO, 0, struct.pack("<IIHH4x16s16s64s", *fields))
            if party not in admitted:
                answered, _ = exchange(api, peer.address, hello + b"".join(map(frames.get, rows)))
                yield party, f"any message to the {daemon} as a {role}", False, answered
                continue
            for name, (daemons, roles, _) in rows.items():
                expected = daemon in daemons.split() and role in roles.split()
                if party != "storage host" and role != "manager" and not expected:
                    continue  # Each refusal costs a handshake, and the storage host tries this one.
                # Some messages have no reply, so a message follows that is always refused.
                last = "DONE" if name != "DONE" else "CREATED"
                greeted, why = exchange(api, peer.address, hello + frames[name] + frames[last])
                require(greeted, f"the {daemon} refuses the {party} as a {role}: {why}")
                accepted = bool(why) and f"does not accept {name} " not in why
                yield party, f"{name} to the {daemon} as a {role} ({why})", expected, accepted
    for name in rows.keys() - {"HELLO"}:
        answered, _ = exchange(parties["client host"], peer.address, frames[name])
        yield "client host", f"{name} to the {daemon} without HELLO", False, answered


# ---- NBD ----

OPTIONS = enumerators("base/proto/nbd.h", "NBD_OPT_")


def negotiate(s, option, export=""):
    """Returns whether the option succeeds, or reveals anything about a volume."""
    name = struct.pack(">I", len(export)) + export.encode()
    query = name + struct.pack(">II", 1, 21) + b"qemu:dirty-bitmap:old"
    data = {"EXPORT_NAME": export.encode(), "INFO": name + bytes(2), "GO": name + bytes(2)}
    data["QBD_BOOT"] = struct.pack(">II", 1, 1)
    data = query if "META" in option else data.get(option, b"")
    s.sendall(b"IHAVEOPT" + struct.pack(">II", OPTIONS[option], len(data)) + data)
    if option == "EXPORT_NAME":
        return bool(receive(s, 10))
    kind, length = struct.unpack(">12xII", receive(s, 20))
    receive(s, length)
    return kind < 1 << 31 and (length > 0 or not re.search("LIST|META", option))


def nbd_admits(party, api, host, option, export):
    s = connect(host.node("frontend")["client_address"])
    try:
        receive(s, 18)
        s.sendall(struct.pack(">I", 3))
        if party not in WITHOUT_CERTIFICATE:
            require(negotiate(s, "STARTTLS"), "the front end offers no TLS")
            s = api.context.wrap_socket(s, server_hostname=host.address)
        if "META" in option:
            negotiate(s, "STRUCTURED_REPLY")
        return negotiate(s, option, export)
    except (ConnectionError, ssl.SSLError):
        return False
    finally:
        s.close()


def try_nbd(parties, hosts, facts):
    """Only the holder admits some names, so a party counts as admitted if any front end does."""
    exports = {name.format(**facts): who for who, names in EXPORTS for name in names.split()}
    options = {name: who for who, names in NBD_OPTIONS for name in names.split()}
    keys = re.findall(r'strcmp\(key, "(.*?)"\)', source("nbdserver/volume/common/name.c"))
    require_rows("export option", keys, re.findall(r"\+([a-z-]+)", " ".join(exports)))
    require_rows("NBD option", OPTIONS, options)
    cases = [("GO", *row) for row in exports.items()] + [(o, "db@s", w) for o, w in options.items()]
    user = nbd.NBD()  # A standby is admitted only while the volume is open.
    user.set_uri_allow_local_file(True)
    user.connect_uri(f"nbds{hosts[0].uri('db')[3:]}?tls-certificates={hosts[0].dir}/tls")
    for option, export, admitted in cases:
        for party, api in parties.items():
            result = any(nbd_admits(party, api, host, option, export) for host in hosts)
            yield party, f"{option} {export}", party in admitted, result


def judge(subject, attempts):
    attempts = list(attempts)
    wrong = [
        f"the {party} is {'admitted' if result else 'refused'}: {what}"
        for party, what, expected, result in attempts
        if result != expected
    ]
    require(not wrong, "\n".join(wrong))
    say(f"{subject}: {len(attempts)} attempts, of which {sum(a[3] for a in attempts)} are admitted")


# ---- a late host ----


def try_late_ports(parties, late, is_open):
    node, cluster = late.node("disk1"), uuid.UUID(json.loads(late.read("host.json"))["cluster"])
    peer = wire.Replica(cluster.bytes, uuid.UUID(node["id"]).bytes, node["address"])
    frames = sample_frames(peer)
    fields = wire.VERSION, 1, wire.LEVEL, wire.LEVEL, cluster.bytes, b"\1" * 16, b"test"
    hello = peer.frame(wire.HELLO, 0, struct.pack("<IIHH4x16s16s64s", *fields))
    for party, api in parties.items():
        _, why = exchange(api, peer.address, hello + frames["FIND"] + frames["DONE"])
        yield party, f"FIND ({why})", is_open and party in STORAGE, "accept DONE" in why
        there = copy.copy(api)
        there.address = Api(late).address
        there.headers = {k: v for k, v in api.headers.items() if k != "Origin"}
        response, reply = there.call("GET", "/v1/settings", expected=503)
        yield party, f"the API ({reply})", is_open and party in READERS, response.status == 200


def begin_late_nbd(parties, late):
    pool = ThreadPoolExecutor(len(parties))
    return {p: pool.submit(nbd_admits, p, api, late, "GO", "db+ro") for p, api in parties.items()}


def judge_late_host(subject, parties, a, late):
    await_daemons(a)
    attempts = begin_late_nbd(parties, late).items()
    judge(f"NBD at {subject}", ((p, "GO", p in LISTED, f.result()) for p, f in attempts))
    wait_until(
        "it finds the leader", lambda: Api(late, a).call("GET", "/v1/hosts")[0].status == 200
    )
    for party, role in ("read-only user", "viewer"), ("CSI login", "csi"), ("operator", "operator"):
        parties[party] = log_in(a, role)
    judge(subject, try_late_ports(parties, late, True))


def await_daemons(a):
    def all_are_up():
        status = a.json("status")
        is_up = all(
            status[k]["up"] == status[k]["total"] for k in ("disks", "frontends", "managers")
        )
        return status["leader"] and is_up

    wait_until("all daemons are up", all_are_up, 120 * SCALE, 0.3)


def remove_unnoticed(t, a, late, name, interrupt):
    """Returns a storage host that `late` has known, and whose removal it has missed."""
    thief = Identity(t, name).join(a, "storage")
    require(nbd_admits("storage host", thief, late, "GO", "db+ro"), "it was never admitted")
    interrupt()
    wait_until("it is down", lambda: a.json("host", "show", late.name)["state"] == "down", 60)
    require(late.name in a.json("host", "remove", name)["late_hosts"], "the late host is not named")
    return thief


def try_late_host(t, parties, a, b):
    late = Host(t, "late")
    late.join(a.token(), late.disk())
    parties["removed host"] = remove_unnoticed(t, a, late, "e", lambda: late.qbd("cluster", "stop"))
    for host in a, b:
        host.qbd("cluster", "stop")
    late.qbd("cluster", "start")
    judge("a closed host", try_late_ports(parties, late, False))
    attempts = begin_late_nbd(parties, late)
    for host in a, b:
        host.qbd("cluster", "start")
    # Even a listed client is refused if the volume's only disk starts too late.
    admitted = {party for party, attempt in attempts.items() if attempt.result()}
    require(admitted <= LISTED, f"these clients have waited, and were admitted: {admitted}")
    judge_late_host("a late host that boots", parties, a, late)

    parties["removed host"] = remove_unnoticed(
        t, a, late, "f", lambda: late.kill("*", signal.SIGSTOP)
    )
    late.kill("*", signal.SIGCONT)
    wait_until("it has the removal", lambda: not a.json("host", "remove", "f")["late_hosts"], 60)
    judge_late_host("a late host that runs", parties, a, late)


def scenario(t):
    a, b = Host(t, "a"), Host(t, "b")
    a.init(clients="")
    b.join(a.token(), b.disk())
    a.qbd("cluster", "set", "rebalance", "off")
    parties = make_parties(t, a)
    own, other = (
        a.json("volume", "create", v, "1M", "--replicas", 1)["id"] for v in ("db", "other")
    )
    a.qbd("volume", "set", "db", "clients", "c,daemon,guest,hypervisor,listed")
    a.qbd("volume", "set", "db", "csi", "on")
    a.qbd("snapshot", "create", "other@s")
    a.qbd("snapshot", "create", "db@old")
    # A request without a host gets the token of the volume itself, which +bound names.
    facts = parties["operator"].expect(
        200, "POST", f"/v1/volumes/{own}/attachment", {"shared": True}
    )
    facts["snapshot"] = a.json("snapshot", "create", "db@s")["id"]
    limits_of_csi(parties["CSI login"], own, other)
    for party in "client host", *HYPERVISOR:  # Each may take snapshots of only one of the volumes.
        for ids in [own, other], [other, own]:
            parties[party].expect(403, "POST", "/v1/snapshots", {"name": "x", "volume_ids": ids})
    judge("the API", try_routes(parties, own, other, b))
    judge("NBD", try_nbd(parties, (a, b), facts))
    try_late_host(t, parties, a, b)
    # This is last, because the sample of BOOK adds a front end that never answers.
    for daemon in "disk1", "frontend", "manager":
        judge(f"the port of the {daemon}", try_messages(parties, a, daemon))


main(scenario)
