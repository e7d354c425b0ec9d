# SPDX-License-Identifier: Apache-2.0
"""The steps of test_controller.py with concurrent calls and with failures."""
import os
import threading
from functools import partial

from controller import USER, api_address, set_password, write_secret
from controller_lab import (
    SHARED,
    SIZE,
    UNKNOWN_ID,
    creation,
    from_snapshot,
    from_volume,
    publication,
    together,
    write_fails,
)
from csitest import block
from qbdtest import QBD, SCALE, require, run, say, wait_until


def calls_for(volume, snapshot=None):
    """Returns a request of each call that needs the present state of the volume."""
    named = {"volume_id": volume}
    return [
        ("DeleteVolume", named),
        ("ControllerPublishVolume", publication(volume, "n2")),
        ("ControllerUnpublishVolume", named | {"node_id": "n1"}),
        ("ControllerExpandVolume", named | {"capacity_range": {"required_bytes": SIZE}}),
        ("ControllerModifyVolume", named | {"mutable_parameters": {"iops-limit": "none"}}),
        ("CreateSnapshot", {"source_volume_id": volume, "name": "another"}),
    ] + bool(snapshot) * [
        ("ValidateVolumeCapabilities", named | {"volume_capabilities": [block()]}),
        ("CreateVolume", creation("another", **from_volume(volume))),
        ("CreateVolume", creation("yet-another", **from_snapshot(snapshot))),
        ("DeleteSnapshot", {"snapshot_id": snapshot}),
        ("ListSnapshots", {"snapshot_id": snapshot}),
        ("ListSnapshots", {"source_volume_id": volume}),
    ]


def concurrency(lab):
    csi, other = lab.csi, lab.proxied
    v = csi.create("v")
    arrived, release = threading.Event(), threading.Event()

    def hold(method, path, body, forward):
        if method == "POST" and "attachment" in path:
            arrived.set()
            release.wait(120 * SCALE)
        return forward()

    def meanwhile():
        try:
            require(arrived.wait(60 * SCALE), "the request does not arrive")
            for method, fields in calls_for(v):
                other.refuses("ABORTED", method, **fields)
            other.delete(other.create("unrelated"))
            return other.nodes(v)
        finally:
            release.set()

    lab.proxy.hook = hold
    token, nodes = together([partial(other.publish, v, "n1"), meanwhile])
    require(nodes == [] and token == csi.publish(v, "n1"), (token, nodes))
    csi.unpublish(v, "n1")

    say("two controllers, which share no locks")
    lab.proxy.hook = None
    both = [csi, other]
    clones = set(together([partial(c.create, "clone", **from_volume(v)) for c in both * 3]))
    require(len(clones) == 1 and csi.volumes() == sorted([v, *clones]), clones)
    require(all(s["state"] == "hidden" for s in lab.get("snapshots")), "a snapshot is left")
    tokens = together([partial(both[i].publish, v, f"n{i + 1}") for i in range(2)])
    require(tokens.count("FAILED_PRECONDITION") == 1 and len(csi.nodes(v)) == 1, tokens)
    csi.unpublish(v, "")

    say("restores of one snapshot do not exclude each other")
    s = csi.snapshot(v, "s")
    conflicts = csi.log().count("another call")
    restored = together([partial(csi.create, f"r-{i}", **from_snapshot(s)) for i in range(40)])
    require(csi.volumes() == sorted([v, *clones, *restored]), restored)
    require(csi.log().count("another call") == conflicts, "a restore has locked its source")
    results = together([partial(csi.delete, i) for i in [*clones, *restored]])
    require(results == [None] * 41, results)

    say("the last snapshot is deleted just before the volume gets its mark")

    def overtake(method, path, body, forward):
        if method == "PATCH":
            csi.delete(s)
        return forward()

    lab.proxy.hook = overtake
    other.delete(v)


def lost_replies(lab):
    """Each change takes effect, and its first reply is lost. Every call thus ends after each step,
    as it would if the manager or the controller died there."""
    csi, lost = lab.proxied, []

    def lose(*request):
        answer = request[3]()
        if request[0] == "GET" or request[:3] in lost:
            return answer
        lost.append(request[:3])
        return None

    lab.proxy.hook = lose
    v = csi.create("v", parameters={"replicas": "1", "iops-limit": "100000"})
    require(lab.settings(v) == (1, 100000, 0) and len(lost) == 2, lost)
    image = lab.scribble(v)
    s = csi.snapshot(v, "s")
    clone = csi.create("clone", **from_volume(v))
    lab.wait_until_flat(clone)
    require(lab.settings(clone) == (3, 0, 0), "the clone has the limits of its origin")
    live = [row["id"] for row in lab.get("snapshots") if row["state"] == "live"]
    require([f"{v}@{i}" for i in live] == [s] and csi.volumes() == sorted([v, clone]), live)
    csi.ControllerExpandVolume(volume_id=clone, capacity_range={"required_bytes": 2 * SIZE})
    for capability, nodes in (block(), ["n1"]), (SHARED, ["n1", "n2"]):
        lost.clear()
        tokens = {node: csi.publish(clone, node, capability) for node in nodes}
        for node, token in tokens.items():
            writer = lab.connect(node, clone, token)
            csi.unpublish(clone, node)
            require(write_fails(writer), f"{node} can still write")
            lab.require_refused(node, clone, token)
        require(csi.nodes(clone) == [] and not lab.volume(clone)["clients"], lab.volume(clone))
    lab.require_image(clone, image)
    csi.delete(v, s, clone)


def empty_disks(lab):
    """A disk that answers without the volume's data does not count for the majority."""
    v = lab.csi.create("v")
    s = lab.csi.snapshot(v, "s")

    def lose_two(method, path, body, forward):
        status, reply = forward()
        if path == f"/v1/volumes/{v}" and status == 200:
            reply["members"][1:] = 2 * [{"role": "voter", "state": "missing"}]
        return status, reply

    lab.proxied.volumes()
    lab.proxy.hook = lose_two
    for method, fields in calls_for(v, s):
        lab.proxied.refuses("UNAVAILABLE", method, **fields)
    lab.csi.delete(s, v)


def dying_manager(lab):
    csi, killed = lab.proxied, []

    def kill(method, path, body, forward):
        if method == "GET" or (method == "POST" and "attachment" in path):
            return forward()
        lab.proxy.hook = None
        name = lab.get("status")["leader"]
        leader = next(h for h in lab.storage if h.node("manager")["name"] == name)
        lab.proxy.managers.sort(key=api_address(leader).__ne__)
        killed.append(leader)
        forward(lambda: leader.kill("*-manager"))
        return None

    def with_death(function, *args):
        logins = lab.csi.log().count("logged in")
        lab.proxy.hook = kill
        result = function(*args)
        lab.csi.volumes()
        require(lab.csi.log().count("logged in") > logins, "no login at the new leader")
        killed.pop().qbd("cluster", "start")
        return result

    v = with_death(csi.create, "v")
    require(csi.volumes() == [v], "the volume exists twice")
    writer = lab.connect("n1", v, csi.publish(v, "n1"))
    with_death(csi.unpublish, v, "n1")
    require(write_fails(writer), "the node can still write")
    csi.delete(v)


def silence(lab):
    """A volume is neither absent nor deleted because its disks or the managers do not answer."""
    csi = lab.csi
    request = creation("single", parameters={"replicas": "1"})
    v, triple = csi.CreateVolume(**request).volume.volume_id, csi.create("triple")
    image, s = lab.scribble(v), csi.snapshot(v, "s")
    csi.publish(v, "n1")
    condition = csi.status(v).volume_condition
    require(not condition.abnormal and condition.message, condition)
    calls = [*calls_for(v, s), ("CreateVolume", request), ("ListSnapshots", {})]

    def require_unavailable():
        for method, fields in calls:
            csi.refuses("UNAVAILABLE", method, **fields)
        condition = csi.status(v).volume_condition
        require(condition.abnormal and "unavailable" in condition.message, condition)
        require(csi.volumes() == sorted([v, triple]), "a silent volume is not listed")

    host = lab.hosts[lab.volume(v)["members"][0]["host"]]
    host.kill("*-disk1")
    wait_until("the disk is missed", lambda: lab.volume(v)["health"] == "unavailable", 60, 0.2)
    require_unavailable()
    condition = csi.status(triple).volume_condition
    require(condition.abnormal and "degraded" in condition.message, condition)

    say("no manager answers")
    for h in lab.storage:
        h.kill("*-manager")
    others = [("DeleteVolume", {"volume_id": UNKNOWN_ID}), ("ListVolumes", {}), ("GetCapacity", {})]
    others += [("ControllerGetVolume", {"volume_id": v})]
    codes = together([partial(csi.call, m, **f) for m, f in [calls[2], *calls[6:], *others]])
    require(set(codes) == {"UNAVAILABLE"}, codes)

    say("the new leader has never heard of the volume's disk")
    for h in lab.storage:
        if h != host:
            h.qbd("cluster", "start")
    require(lab.volume(v)["size_bytes"] == 0, "the leader knows the volume")
    require_unavailable()
    host.qbd("cluster", "start")
    csi.unpublish(v, "n1")
    lab.require_image(v, image)

    say("a catalog that was rebuilt has the volume as an orphan")

    def forget(method, path, body, forward):
        if path == "/v1/orphans":
            return 200, [{"id": v}]
        if not path.startswith(f"/v1/volumes/{v}"):
            return forward()
        return 404, {"error": {"code": "not_found", "message": "there is no such volume"}}

    lab.proxied.volumes()
    lab.proxy.hook = forget
    for method, fields in calls_for(v, s):
        lab.proxied.refuses("UNAVAILABLE", method, **fields)
    csi.delete(s, v, triple)


def logins(lab):
    csi, a = lab.csi, lab.storage[0]
    csi.delete(csi.create("v"))
    require(any(e["actor"] == USER for e in a.json("events") if "volume" in e["code"]), "no actor")
    set_password(a, "a new password")
    message = csi.refuses("UNAUTHENTICATED", "DeleteVolume", volume_id=UNKNOWN_ID)
    require("password is wrong" in message, message)
    write_secret(lab.t, "password", "a new password")
    before = csi.log().count("logged in")
    require(together([csi.volumes] * 16) == [[]] * 16, "concurrent calls cannot log in")
    require(csi.log().count("logged in") == before + 1, "each call logs in")
    require("a new password" not in csi.log(), "the log has the password")

    say("a server without the cluster's certificate gets no request")
    requests = []
    lab.proxy.hook = lambda *request: requests.append(request)
    other = lab.t.path("other-ca")
    run([QBD, "pki", "init", "--pki", other])
    with open(f"{other}/ca-cert.pem") as f:
        write_secret(lab.t, "ca-cert.pem", f.read())
    message = lab.proxied.refuses("UNAVAILABLE", "ListVolumes")
    require("certificate" in message and not requests, message)
    write_secret(lab.t, "ca-cert.pem", a.read("tls/ca-cert.pem"))
    write_secret(lab.t, "manager-keys", "ab" * 32)
    message = lab.proxied.refuses("UNAVAILABLE", "ListVolumes")
    require("known manager" in message and not requests, message)
    os.remove(lab.t.path("secret/manager-keys"))
