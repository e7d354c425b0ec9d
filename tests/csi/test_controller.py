#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Tests every call of the Controller service against a cluster with TLS, with libnbd as the nodes.

The names of steps as arguments select these steps. Each step must leave the cluster empty.
"""
import itertools
import re
import sys
import time
from functools import partial

from csitest import QBD_CSI, block, enum_name, mount
from controller import api_address
from controller_faults import concurrency, dying_manager, empty_disks, logins, lost_replies, silence
from controller_lab import (
    SHARED,
    SIZE,
    UNKNOWN_ID,
    UNKNOWN_SNAPSHOT,
    Lab,
    creation,
    from_snapshot,
    from_volume,
    publication,
    write_fails,
)
from hosts import Host, refused
from qbdtest import MIB, main, require, run, say, wait_until


def claim(namespace, name):
    return {"csi.storage.k8s.io/pvc/namespace": namespace, "csi.storage.k8s.io/pvc/name": name}


def options(lab):
    argv = [QBD_CSI, "controller", "--endpoint", lab.csi.path + "2"]
    address = api_address(lab.storage[0])
    for args, text, status in [
        (["--managers", f"{address},https://a:1"], "is not an address", 2),
        (["--managers", address], "needs --credentials", 2),
        (["--managers", address, "--credentials", lab.t.dir], "ca-cert.pem: No such file", 1),
    ]:
        refused(run(argv + args, check=False), text, status)
    offered = {enum_name(c.rpc, "type") for c in lab.csi.ControllerGetCapabilities().capabilities}
    require(len(offered) == 13 and "UNKNOWN" not in offered, offered)


def bad_arguments(lab):
    csi = lab.csi
    v = csi.create("v", 2 * SIZE)
    s = csi.snapshot(v, "s")
    new, unknown = creation("new"), {"volume_id": UNKNOWN_ID}
    grow = {"volume_id": v, "capacity_range": {"required_bytes": 3 * SIZE}}
    valid = {"volume_id": v, "volume_capabilities": [block()]}
    modify = {"volume_id": v, "mutable_parameters": {"iops-limit": "100"}}
    take, publish = {"source_volume_id": v, "name": "t"}, publication(v, "n1")
    small = {"capacity_range": {"limit_bytes": SIZE}}
    capabilities = [{}, {"block": {}}, mount("ntfs"), mount(mode="MULTI_NODE_MULTI_WRITER")]
    parameters = [{"replica": "3"}, *({"replicas": n} for n in ("4", "7", "", "none", "-1"))]
    parameters += [{"sector-size": n} for n in ("0", "1024", "7680")]
    parameters += [{"iops-limit": n} for n in ("9", "1K", "1000000001")]
    parameters += [{"bandwidth-limit": n} for n in ("1023K", "1048577", "2T", "5Mx")]
    ranges = [{"required_bytes": -1}, {"limit_bytes": -1}, {"required_bytes": 2, "limit_bytes": 1}]
    cases = {
        "INVALID_ARGUMENT": [
            ("CreateVolume", new | {"name": ""}),
            ("CreateVolume", new | {"volume_capabilities": []}),
            ("CreateVolume", new | from_volume("")),
            ("CreateVolume", new | {"mutable_parameters": {"color": "red"}}),
            *(("CreateVolume", new | {"volume_capabilities": [block(), c]}) for c in capabilities),
            *(("CreateVolume", new | {"parameters": p}) for p in parameters),
            *(("CreateVolume", new | {"capacity_range": r}) for r in ranges),
            *(("ControllerPublishVolume", publication(v, "n1", c)) for c in capabilities + [None]),
            ("ControllerPublishVolume", publication("", "n1")),
            ("ControllerPublishVolume", publication(v, "")),
            ("ControllerExpandVolume", {"volume_id": v}),
            ("ControllerExpandVolume", grow | {"volume_id": ""}),
            ("ControllerExpandVolume", grow | {"volume_capability": mount("ntfs")}),
            ("ControllerModifyVolume", {"volume_id": v}),
            ("ControllerModifyVolume", modify | {"volume_id": ""}),
            ("ControllerModifyVolume", modify | {"mutable_parameters": {"color": "red"}}),
            ("ValidateVolumeCapabilities", {"volume_id": v}),
            ("ValidateVolumeCapabilities", valid | {"volume_id": ""}),
            ("ValidateVolumeCapabilities", valid | {"volume_capabilities": [{}]}),
            ("CreateSnapshot", take | {"name": ""}),
            ("CreateSnapshot", take | {"source_volume_id": ""}),
            ("CreateSnapshot", take | {"parameters": {"replicas": "3"}}),
            ("GetCapacity", {"parameters": {"replicas": "4"}}),
            *((method, {"max_entries": -1}) for method in ("ListVolumes", "ListSnapshots")),
            *((method, {}) for method in ("DeleteVolume", "DeleteSnapshot", "ControllerGetVolume")),
            ("ControllerUnpublishVolume", {"node_id": "n1"}),
        ],
        "NOT_FOUND": [
            *(("CreateVolume", new | from_volume(i)) for i in (UNKNOWN_ID, "../hosts", s)),
            *(("CreateVolume", new | from_snapshot(i)) for i in (v, f"{v}@{UNKNOWN_SNAPSHOT}")),
            ("CreateVolume", new | from_snapshot(f"{UNKNOWN_ID}@{UNKNOWN_SNAPSHOT}")),
            *(("ControllerPublishVolume", publication(v, node)) for node in ("n3", "n1?x", "é")),
            ("ControllerPublishVolume", publish | unknown),
            ("ControllerExpandVolume", grow | unknown),
            ("ControllerModifyVolume", modify | unknown),
            ("ValidateVolumeCapabilities", valid | unknown),
            ("ControllerGetVolume", unknown),
            ("CreateSnapshot", take | {"source_volume_id": UNKNOWN_ID}),
        ],
        "OUT_OF_RANGE": [
            ("CreateVolume", creation("new", 2**63 - 1)),
            ("CreateVolume", new | {"capacity_range": {"required_bytes": 1, "limit_bytes": 4095}}),
            ("CreateVolume", new | small | {"volume_capabilities": [mount("xfs")]}),
            ("CreateVolume", new | small | from_snapshot(s)),
            ("CreateVolume", new | small | from_volume(v)),
            ("ControllerExpandVolume", grow | small),
        ],
        "RESOURCE_EXHAUSTED": [
            ("CreateVolume", new | {"parameters": {"replicas": "5"}}),
            ("CreateVolume", new | {"parameters": {"replicas": "5"}} | from_volume(v)),
        ],
        "ABORTED": [(m, {"starting_token": "1"}) for m in ("ListVolumes", "ListSnapshots")],
    }
    for code, calls in cases.items():
        for method, fields in calls:
            require(csi.refuses(code, method, **fields), f"{method} has no message for {fields}")
    name = lab.volume(v)["name"]
    csi.delete(UNKNOWN_ID, name, f"{v}?force=true", f"0{v}", f"{v}@{UNKNOWN_SNAPSHOT}", f"{v}@s")
    for volume, node in (UNKNOWN_ID, "n1"), ("x", "n1"), (v, "n3"), (v, "n1&force=true"):
        csi.unpublish(volume, node)
    require(lab.names() == [name] and len(lab.get("snapshots")) == 1, "a bad call has an effect")
    csi.delete(s, v)


def volumes(lab):
    csi = lab.csi
    limits = {"iops-limit": "1000000000", "bandwidth-limit": "1T"}
    request = creation("pvc-1", MIB + 1, parameters=claim("shop", "data-db-0") | limits)
    first = csi.CreateVolume(**request).volume
    v, name = first.volume_id, lab.volume(first.volume_id)["name"]
    require(re.fullmatch("shop-data-db-0-[0-9a-f]{20}", name), name)
    require(first.capacity_bytes == 2 * MIB and lab.settings(v) == (3, 10**9, 2**40), first)
    require(csi.CreateVolume(**request).volume == first, "a repeated call has another result")
    require(csi.create("pvc-1", MIB, parameters=limits) == v, "a compatible call does not find it")
    for other in [
        {"capacity_range": {"required_bytes": 3 * MIB}},
        {"capacity_range": {"limit_bytes": MIB}},
        {"parameters": limits | {"replicas": "1"}},
        {"mutable_parameters": {"iops-limit": "none"}},
        from_volume(v),
    ]:
        csi.refuses("ALREADY_EXISTS", "CreateVolume", **request | other)

    say("sizes and names")
    for fields, size in [
        ({"capacity_range": None, "name": "-/é " * 25}, 1024 * MIB),
        ({"capacity_range": {"required_bytes": 5000, "limit_bytes": 9000}}, 8192),
        ({"capacity_range": {"limit_bytes": 3 * MIB + 1}}, 3 * MIB),
        ({"volume_capabilities": [mount("xfs")]}, 300 * MIB),
        ({"volume_capabilities": [mount("")], "parameters": claim("n" * 63, "c" * 29)}, 8 * MIB),
    ]:
        volume = csi.CreateVolume(**creation("other") | fields).volume
        found = lab.volume(volume.volume_id)
        require(volume.capacity_bytes == found["size_bytes"] == size, f"{fields}: {volume}")
        csi.delete(volume.volume_id)
    require(found["name"].startswith(f"{'n' * 12}-{'c' * 29}-"), found["name"])

    say("expanding, modifying and validating")
    token = csi.publish(v, "n1")
    for wanted in SIZE, SIZE, MIB:
        r = csi.ControllerExpandVolume(volume_id=v, capacity_range={"required_bytes": wanted})
        require(r.capacity_bytes == SIZE and r.node_expansion_required, r)
    require(lab.connect("n1", v, token).get_size() == SIZE, "the node sees the old size")
    for _ in range(2):
        changes = {"iops-limit": "10", "bandwidth-limit": "none", "locality": "off"}
        csi.ControllerModifyVolume(volume_id=v, mutable_parameters=changes)
    require(lab.settings(v) == (3, 10, 0), lab.settings(v))
    w = csi.create("remote", parameters={"locality": "off"})
    require(not lab.volume(v)["locality"] and not lab.volume(w)["locality"], "locality is on")
    csi.delete(w)
    validate = partial(csi.ValidateVolumeCapabilities, volume_id=v)
    r = validate(volume_capabilities=[mount("xfs"), SHARED], parameters={"replicas": "3"})
    require(len(r.confirmed.volume_capabilities) == 2 and r.confirmed.parameters["replicas"], r)
    for r in [
        validate(volume_capabilities=[block(), mount(mode="MULTI_NODE_MULTI_WRITER")]),
        validate(volume_capabilities=[block()], parameters={"replicas": "1"}),
    ]:
        require(r.message and not r.HasField("confirmed"), r)
    csi.unpublish(v, "n1")

    say("a copy with a similar name is neither taken nor deleted")
    copies = [f"{name}-copy", f"{name[:9]}-csi-deleted-{v}"]
    ids = [lab.api("POST", "volumes", {"name": n, "size_bytes": SIZE})["id"] for n in copies]
    csi.delete(v, v, f"{ids[1]}@{UNKNOWN_SNAPSHOT}")
    again = csi.CreateVolume(**request).volume.volume_id
    require(csi.volumes() == sorted([again, *ids]) and again != v, csi.volumes())
    for i in ids:
        refusal = csi.refuses("PERMISSION_DENIED", "DeleteVolume", volume_id=i)
        require("set the property csi of the volume" in refusal and "`" not in refusal, refusal)
        lab.api("PATCH", f"volumes/{i}", {"csi": True})
    csi.delete(again, *ids)

    say("capacity")
    one, three, five = (
        csi.GetCapacity(parameters={"replicas": n}).available_capacity for n in "135"
    )
    disk = lab.get("disks")[0]["capacity_bytes"]
    require(0.7 * disk < three <= 0.85 * disk and 2.7 * three < one and five == 0, (one, three))
    require(csi.GetCapacity(volume_capabilities=[{"mount": {}}]).available_capacity, "no capacity")
    require(not csi.GetCapacity(volume_capabilities=[mount("ntfs")]).available_capacity, "ntfs")


def sectors(lab):
    csi = lab.csi
    small, large = {"sector-size": "512"}, {"sector-size": "4096"}
    v, default = csi.create("v", parameters=small), csi.create("default")
    clone = csi.create("clone", **from_volume(v))
    sizes = [lab.volume(volume)["sector_size_bytes"] for volume in (v, clone, default)]
    require(sizes == [512, 512, 4096], sizes)
    require(csi.create("v", parameters=small) == v, "a repeated call has another result")
    csi.refuses("ALREADY_EXISTS", "CreateVolume", **creation("v", parameters=large))
    other = creation("other", parameters=large) | from_volume(v)
    require("512 bytes" in csi.refuses("INVALID_ARGUMENT", "CreateVolume", **other), "no reason")
    csi.refuses("INVALID_ARGUMENT", "ControllerModifyVolume", volume_id=v, mutable_parameters=large)
    csi.delete(clone, v, default)


def erasure(lab):
    csi, coded = lab.csi, {"erasure": "2+1"}
    room = [csi.GetCapacity(parameters=p).available_capacity for p in (coded, {})]
    require(1.9 * room[1] < room[0] < 2.1 * room[1], room)
    for wrong in {"erasure": "4+2"}, coded | {"replicas": "2"}:
        csi.refuses("INVALID_ARGUMENT", "CreateVolume", **creation("v", parameters=wrong))
    odd = {"capacity_range": {"required_bytes": SIZE + 4096, "limit_bytes": SIZE + 4096}}
    csi.refuses("OUT_OF_RANGE", "CreateVolume", **creation("v", parameters=coded) | odd)
    v = csi.create("v", parameters=coded)
    require(csi.create("v", parameters=coded | {"replicas": "3"}) == v, "a repeated call differs")
    csi.refuses("ALREADY_EXISTS", "CreateVolume", **creation("v"))
    csi.refuses("OUT_OF_RANGE", "ControllerExpandVolume", volume_id=v, **odd)
    three = {"replicas": "3"}
    csi.refuses("INVALID_ARGUMENT", "ControllerModifyVolume", volume_id=v, mutable_parameters=three)
    say("three copies must not depend on a coded source")
    clone = csi.create("clone", **from_volume(v))
    require([lab.volume(i)["erasure"] for i in (v, clone)] == ["2+1", None], lab.get("volumes"))
    wait_until("the clone is flattened", lambda: not lab.volume(clone)["base"])
    csi.delete(clone, v)


def classes(lab):
    csi, fast, tape = lab.csi, {"class": "fast"}, {"class": "tape"}
    for disk in lab.get("disks"):
        lab.api("PATCH", f"disks/{disk['name']}", fast)
    v = csi.create("v", parameters=fast)
    clone = csi.create("clone", **from_volume(v))
    require([lab.volume(i)["class"] for i in (v, clone)] == ["fast", ""], lab.get("volumes"))
    require(csi.create("v", parameters=fast) == v, "a repeated call has another result")
    csi.refuses("ALREADY_EXISTS", "CreateVolume", **creation("v", parameters=tape))
    csi.refuses("RESOURCE_EXHAUSTED", "CreateVolume", **creation("w", parameters=tape))
    csi.refuses("INVALID_ARGUMENT", "CreateVolume", **creation("w", parameters={"class": "a b"}))
    room = [csi.GetCapacity(parameters=p).available_capacity for p in (fast, tape)]
    require(room[0] > 0 == room[1], room)
    csi.refuses("INVALID_ARGUMENT", "ControllerModifyVolume", volume_id=v, mutable_parameters=tape)
    csi.ControllerModifyVolume(volume_id=v, mutable_parameters={"class": "any"})
    require(not lab.volume(v)["class"], "the volume has kept its class")

    lab.api("PATCH", "settings", {"default-class": "fast"})
    usual, anywhere = csi.create("usual"), csi.create("anywhere", parameters={"class": "any"})
    require([lab.volume(i)["class"] for i in (usual, anywhere)] == ["fast", ""], "wrong defaults")
    lab.api("PATCH", "settings", {"default-class": "auto"})
    csi.delete(clone, v, usual, anywhere)


def witnesses(lab):
    csi, two = lab.csi, {"replicas": "2"}
    small = lab.get("disks")[-1]
    lab.api("PATCH", f"disks/{small['name']}", {"class": "witness"})
    room = [csi.GetCapacity(parameters=p).available_capacity for p in (two, {"replicas": "3"})]
    require(small["capacity_bytes"] > room[0] > 0 == room[1], room)
    v = csi.create("v", parameters=two)
    require(lab.volume(v)["witnesses"] == [small["name"]], lab.volume(v))
    csi.delete(v)
    lab.api("PATCH", f"disks/{small['name']}", {"class": small["class"]})


def fencing(lab):
    csi = lab.csi
    v = csi.create("v")
    lab.require_refused("n2", v, None)
    plain = lab.connect("a", v)
    csi.refuses("FAILED_PRECONDITION", "ControllerPublishVolume", **publication(v, "n1"))
    csi.refuses("FAILED_PRECONDITION", "DeleteVolume", volume_id=v)
    plain.shutdown()
    token = csi.publish(v, "n1")
    first = lab.connect("n1", v, token)
    require(csi.publish(v, "n1") == token and csi.nodes(v) == ["n1"], "the token has changed")
    for capability in block(), SHARED:
        fields = publication(v, "n2", capability)
        message = csi.refuses("FAILED_PRECONDITION", "ControllerPublishVolume", **fields)
        require("n1" in message, message)
    csi.refuses("ALREADY_EXISTS", "ControllerPublishVolume", **publication(v, "n1", SHARED))
    csi.refuses("FAILED_PRECONDITION", "DeleteVolume", volume_id=v)
    csi.unpublish(v, "n2")
    first.pwrite(b"1st ", 0)

    say("a node that is still connected is fenced")
    csi.unpublish(v, "n1")
    require(write_fails(first) and csi.nodes(v) == [], "the node can still write")
    lab.require_refused("n1", v, token)
    second = lab.connect("n2", v, csi.publish(v, "n2"))
    require(second.pread(4, 0) == b"1st ", "a fenced write has taken effect")
    csi.unpublish(v, "n1")
    second.pwrite(b"2nd ", 0)

    say("an unpublish spares the host that has taken the volume meanwhile")

    def steal(method, path, body, forward):
        if "force=true" in path:
            lab.api("POST", f"volumes/{v}/attachment", {"host": "n1", "force": True})
        return forward()

    lab.proxy.hook = steal
    lab.proxied.unpublish(v, "n2")
    require(write_fails(second) and csi.nodes(v) == ["n1"], "the other host was detached")
    third = lab.connect("n1", v, csi.publish(v, "n1"))
    csi.unpublish(v, "")
    require(write_fails(third), "a call for all nodes does not fence")
    csi.delete(v)


def sharing(lab):
    csi = lab.csi
    v = csi.create("v")
    tokens = {node: csi.publish(v, node, SHARED) for node in ("n1", "n2", "n1")}
    first, second = (lab.connect(node, v, token) for node, token in tokens.items())
    first.pwrite(b"1st ", 0)
    require(second.pread(4, 0) == b"1st " and csi.nodes(v) == ["n1", "n2"], csi.nodes(v))
    csi.refuses("ALREADY_EXISTS", "ControllerPublishVolume", **publication(v, "n1"))
    csi.refuses("FAILED_PRECONDITION", "ControllerPublishVolume", **publication(v, "a"))
    csi.refuses("FAILED_PRECONDITION", "DeleteVolume", volume_id=v)
    clone = csi.create("clone", **from_volume(v))
    require(csi.nodes(clone) == [] == lab.volume(clone)["clients"], "inherited nodes")
    csi.publish(clone, "n2", SHARED)
    csi.create("clone", **from_volume(v))
    require(csi.nodes(clone) == ["n2"], "a late CreateVolume has changed the nodes")

    say("each node is fenced, and the other one goes on")
    csi.unpublish(v, "n1")
    require(write_fails(first) and second.pread(4, 0) == b"1st ", "the first node can still write")
    lab.require_refused("n1", v, tokens["n1"])
    second.pwrite(b"2nd ", 0)
    csi.unpublish(v, "n2")
    require(write_fails(second) and csi.nodes(v) == [], "the last node can still write")
    for node, token in tokens.items():
        lab.require_refused(node, v, token)
    token = csi.publish(clone, "a", SHARED)
    storage_host = lab.connect("a", clone, token)
    csi.unpublish(clone, "")
    require(write_fails(storage_host) and csi.nodes(clone) == [], "a storage host can still write")

    say("the tokens of other hosts leave no room for a node")
    for host in [f"h{n:062}" for n in range(31)] + [f"h{n}" for n in range(12)]:
        lab.api("POST", f"volumes/{clone}/attachment", {"host": host, "shared": True}, 507)
    csi.refuses("RESOURCE_EXHAUSTED", "ControllerPublishVolume", **publication(clone, "n1", SHARED))
    csi.refuses("FAILED_PRECONDITION", "DeleteVolume", volume_id=clone)
    lab.api("POST", f"volumes/{clone}/attachment", {"host": "a"})
    lab.api("DELETE", f"volumes/{clone}/attachment?host=a")

    say("an administrator's client list stays")
    lab.api("PATCH", f"volumes/{v}", {"clients": ["n1"]})
    csi.refuses("FAILED_PRECONDITION", "ControllerPublishVolume", **publication(v, "n1", SHARED))
    csi.publish(v, "n1")
    csi.unpublish(v, "n1")
    require(lab.volume(v)["clients"] == ["n1"], "the list was changed")
    csi.delete(v, clone)


def readers(lab):
    """No node can get a volume for writing while other nodes have mounted it read-only."""
    csi, reader = lab.csi, mount(mode="MULTI_NODE_READER_ONLY")
    csi.refuses("INVALID_ARGUMENT", "CreateVolume", **creation("r", volume_capabilities=[reader]))
    source = csi.create("source")
    image = lab.scribble(source)
    v = csi.create("r", volume_capabilities=[reader], **from_volume(source))

    def is_refused(code, node, capability):
        csi.refuses(code, "ControllerPublishVolume", **publication(v, node, capability))

    for node in "n1", "n2", "n1":
        require(lab.connect(node, v, csi.publish(v, node, reader)).pread(SIZE, 0) == image, node)
    require(csi.nodes(v) == ["n1", "n2"], csi.nodes(v))
    growth = {"volume_id": v, "capacity_range": {"required_bytes": 2 * SIZE}}
    for capability, needs_node in (reader, False), (block("MULTI_NODE_READER_ONLY"), True):
        reply = csi.ControllerExpandVolume(**growth, volume_capability=capability)
        require(reply.node_expansion_required == needs_node, reply)
    for node in "n1", "n2":
        for writer in mount(), SHARED:
            is_refused("ALREADY_EXISTS", "n2", writer)
            is_refused("FAILED_PRECONDITION", "a", writer)
        csi.unpublish(v, node)
    require(lab.volume(v)["clients"] == [], "the list is not empty")
    for writer in mount(), SHARED:
        csi.publish(v, "n1", writer)
        is_refused("FAILED_PRECONDITION", "n2", reader)
        csi.unpublish(v, "n1")
    csi.delete(v, source)


def pages(method, size, before_page=lambda ids: None, **fields):
    """Returns the ids in the order of the pages."""
    ids, token = [], ""
    while True:
        page = method(max_entries=size, starting_token=token, **fields)
        require(0 < len(page.entries) <= size, page)
        for entry in page.entries:
            item = entry.ListFields()[0][1]
            ids.append(getattr(item, "snapshot_id", None) or item.volume_id)
        if not (token := page.next_token):
            return ids
        before_page(ids)


def snapshots(lab):
    csi = lab.csi
    v, w = csi.create("v", parameters={"iops-limit": "100000"}), csi.create("w")
    old = lab.scribble(v)
    title = {"csi.storage.k8s.io/volumesnapshot/name": "nightly"}
    take = partial(csi.CreateSnapshot, source_volume_id=v, name="snapshot-1", parameters=title)
    began = int(time.time())
    first = take().snapshot
    require(first.ready_to_use and (first.size_bytes, first.source_volume_id) == (SIZE, v), first)
    require(began <= first.creation_time.seconds <= time.time(), first)
    require(lab.get("snapshots")[0]["name"].startswith("csi-nightly-"), lab.get("snapshots"))
    new, s = lab.scribble(v, old), first.snapshot_id
    require(take().snapshot == first, "a repeated call has another result")
    csi.refuses("ALREADY_EXISTS", "CreateSnapshot", source_volume_id=w, name="snapshot-1")

    say("clones have the data of their source, and their own parameters")
    request = creation("restored", 2 * SIZE, **from_snapshot(s))
    restored = csi.CreateVolume(**request).volume
    require(restored.content_source.snapshot.snapshot_id == s, restored)
    require(restored.capacity_bytes == 2 * SIZE and lab.settings(restored.volume_id)[1] == 0, "")
    csi.refuses("ALREADY_EXISTS", "CreateVolume", **request | from_volume(v))
    cloned = csi.create("cloned", MIB, **from_volume(v))
    lab.scribble(v, new)
    require(csi.create("cloned", MIB, **from_volume(v)) == cloned, "a second clone was made")
    lab.require_image(restored.volume_id, old)
    lab.require_image(cloned, new)

    say("lists")
    others = [csi.snapshot(w, f"w-{i}") for i in range(4)]
    require(pages(csi.ListSnapshots, 2) == sorted([s, *others]), csi.snapshots())
    require(pages(csi.ListSnapshots, 2, source_volume_id=w) == sorted(others), csi.snapshots())
    require(csi.ListSnapshots(snapshot_id=s).entries[0].snapshot == first, "it is listed otherwise")
    for fields in [
        {"snapshot_id": s, "source_volume_id": w},
        *({"snapshot_id": i} for i in ("x", f"{v}@{UNKNOWN_SNAPSHOT}")),
        *({"source_volume_id": i} for i in ("x", UNKNOWN_ID, cloned)),
    ]:
        require(csi.snapshots(**fields) == [], f"{fields} selects snapshots")
    csi.publish(w, "n2")
    entry = next(e for e in csi.ListVolumes().entries if e.volume.volume_id == w)
    require(
        entry.volume.capacity_bytes == SIZE and entry.status.published_node_ids == ["n2"], entry
    )
    csi.unpublish(w, "n2")
    everything = sorted([v, w, cloned, restored.volume_id])
    listed = pages(csi.ListVolumes, 1, lambda ids: csi.delete(ids[-1]))
    require(listed == everything, "a deletion between the pages hides a volume")
    csi.delete(*everything)

    say("snapshots outlive their volume")
    require(csi.volumes() == [] and csi.snapshots() == sorted([s, *others]), csi.snapshots())
    require(take().snapshot == first, "a repeated call does not find the snapshot")
    csi.refuses("NOT_FOUND", "CreateSnapshot", source_volume_id=v, name="late")
    csi.refuses("NOT_FOUND", "ControllerGetVolume", volume_id=v)
    csi.refuses("NOT_FOUND", "ControllerPublishVolume", **publication(v, "n1"))
    csi.refuses("NOT_FOUND", "CreateVolume", **creation("late", **from_volume(v)))
    reborn = csi.create("v", **from_snapshot(s))
    csi.delete(v, s, s, *others)
    csi.refuses("NOT_FOUND", "CreateVolume", **creation("late", **from_snapshot(s)))
    lab.require_image(reborn, old)

    say("a schedule's snapshot outlives its claim, which then goes to the trash")
    lab.storage[0].qbd("cluster", "set", "keep-trash", "1h")
    lab.api("PUT", f"volumes/{reborn}/schedule", {"every": "1h", "keep": 2})
    [auto] = wait_until("it runs", lambda: csi.snapshots(source_volume_id=reborn), 60, 0.2)
    csi.delete(reborn)
    require(lab.volume(reborn)["name"].endswith(f"-csi-deleted-{reborn}"), lab.names())
    require(lab.get("schedules") == [], "the schedule of a deleted claim does not pause")
    again = csi.create("again", **from_snapshot(auto))
    lab.require_image(again, old)
    csi.delete(auto, again)
    for volume in again, reborn:
        require(lab.volume(volume)["trash"], f"volume {volume} is not in the trash")
        lab.api("DELETE", f"volumes/{volume}?now=true&deferred=true")
    lab.storage[0].qbd("cluster", "set", "keep-trash", "0s")


def group_snapshots(lab):
    csi, create = lab.csi, "CreateVolumeGroupSnapshot"
    require(csi.GroupControllerGetCapabilities().capabilities[0].rpc.type == 1, "no capability")
    v, w, other = map(csi.create, ("v", "w", "other"))
    images = {volume: lab.scribble(volume) for volume in (v, w)}
    for ids in [], [v, v], list(map(str, range(1, 34))):
        csi.refuses("INVALID_ARGUMENT", create, name="g", source_volume_ids=ids)
    csi.refuses("NOT_FOUND", create, name="g", source_volume_ids=[v, UNKNOWN_ID])
    take = partial(csi.call, create, name="g", source_volume_ids=[v, w])

    say("a repeated call replaces an incomplete group snapshot, and finds a complete one")
    first = take().group_snapshot
    lab.api("DELETE", f"volumes/{w}/snapshots/{first.group_snapshot_id}")
    group = take().group_snapshot
    key = {"group_snapshot_id": group.group_snapshot_id}
    require(group.ready_to_use and group.group_snapshot_id != first.group_snapshot_id, group)
    require(take().group_snapshot == group, "a repeated call has another result")
    reverse = take(source_volume_ids=[w, v]).group_snapshot
    require(reverse.group_snapshot_id == group.group_snapshot_id, reverse)
    for ids in [v], [other], [v, w, other]:
        csi.refuses("ALREADY_EXISTS", create, name="g", source_volume_ids=ids)
    members = [s.snapshot_id for s in group.snapshots]
    require(csi.GetVolumeGroupSnapshot(**key, snapshot_ids=members).group_snapshot == group, "")
    for ids in members[:1], [*members, f"{other}@{UNKNOWN_SNAPSHOT}"]:
        csi.refuses("INVALID_ARGUMENT", "DeleteVolumeGroupSnapshot", **key, snapshot_ids=ids)

    say("the snapshots outlive their volumes")
    csi.delete(v, w, other)
    for s in group.snapshots:
        require(s.group_snapshot_id == group.group_snapshot_id, s)
        restored = csi.create(f"of-{s.source_volume_id}", **from_snapshot(s.snapshot_id))
        lab.require_image(restored, images[s.source_volume_id])
        csi.delete(restored)
    for _ in range(2):
        csi.DeleteVolumeGroupSnapshot(**key, snapshot_ids=members)
    csi.DeleteVolumeGroupSnapshot(group_snapshot_id="unknown")
    csi.refuses("NOT_FOUND", "GetVolumeGroupSnapshot", **key)


def leavers(lab):
    """Long names, sizes beyond the limit, and a node that has left the cluster."""
    csi, meta = lab.csi, "csi.storage.k8s.io/pvc/"
    claim = {f"{meta}namespace": "logging", f"{meta}name": "search-master-" * 4 + "17"}
    v, shared = csi.create("v", parameters=claim), csi.create("shared")
    require(re.match(r"logging-search-.*-master-17-", lab.volume(v)["name"]), lab.names())
    huge = {"volume_id": v, "capacity_range": {"required_bytes": 500 << 40}}
    csi.refuses("OUT_OF_RANGE", "ControllerExpandVolume", **huge)
    Host(lab.t, "leaver").join(lab.storage[0].token("--role", "client"))
    csi.publish(v, "leaver")
    csi.publish(shared, "leaver", SHARED)
    csi.refuses("FAILED_PRECONDITION", "DeleteVolume", volume_id=shared)
    lab.api("DELETE", "hosts/leaver")
    csi.publish(v, "n1")
    csi.unpublish(v, "n1")
    csi.delete(v, shared)


def every_order(lab):
    """Deletes a volume, its snapshot, a restored volume and a clone in all 24 orders."""
    csi = lab.csi

    def check(number, order):
        ids = {"volume": csi.create(f"volume-{number}")}
        images = {"restored": lab.scribble(ids["volume"])}
        ids["snapshot"] = csi.snapshot(ids["volume"], f"snapshot-{number}")
        images["volume"] = images["clone"] = lab.scribble(ids["volume"], images["restored"])
        ids["restored"] = csi.create(f"restored-{number}", **from_snapshot(ids["snapshot"]))
        ids["clone"] = csi.create(f"clone-{number}", **from_volume(ids["volume"]))
        for kind in order:
            csi.delete(ids.pop(kind))
            for left in ids.keys() & images.keys():
                lab.require_image(ids[left], images[left])
            if "snapshot" in ids:
                require(csi.snapshots(snapshot_id=ids["snapshot"]), f"{order}: no snapshot")

    for number, order in enumerate(
        itertools.permutations(("volume", "snapshot", "restored", "clone"))
    ):
        check(number, order)


def chain(lab):
    """Each generation is a copy of the last one, which is then deleted."""
    csi = lab.csi
    volume = csi.create("generation-0")
    image = lab.scribble(volume)
    for n in range(1, 19):
        sources = [volume, csi.snapshot(volume, f"snapshot-{n}")] if n % 2 else [volume]
        source = from_snapshot(sources[1]) if n % 2 else from_volume(volume)
        volume = csi.create(f"generation-{n}", **source)
        csi.delete(*sources)
        image = lab.scribble(volume, image)
    lab.require_image(volume, image)

    say("without room for a copy, the chain grows, but never to a volume that cannot be restored")
    full = 507, {"error": {"code": "no_space", "message": "the disks are full"}}
    lab.proxy.hook = lambda method, path, body, forward: full if "flatten" in path else forward()
    ids = [csi.create("depth-0")]
    for n in range(1, 8):
        ids.append(lab.proxied.create(f"depth-{n}", **from_volume(ids[-1])))
    deepest = creation("depth-8", **from_volume(ids[-1]))
    require("full" in lab.proxied.refuses("RESOURCE_EXHAUSTED", "CreateVolume", **deepest), "")
    require(csi.volumes() == sorted([volume, *ids]), "the refused volume is left")
    ids.append(csi.CreateVolume(**deepest).volume.volume_id)
    lab.wait_until_flat(ids[-1])

    say("a clone does not depend on fewer replicas than it has, or use up its origin's snapshots")
    single = csi.create("single", parameters={"replicas": "1"}, **from_volume(volume))
    require(lab.volume(single)["base"] and not lab.volume(single)["job"], "a needless flatten")
    weak = creation("triple", **from_volume(single))
    require("replicas" in lab.proxied.refuses("RESOURCE_EXHAUSTED", "CreateVolume", **weak), "")
    triple = csi.create("triple", **from_volume(single))
    lab.wait_until_flat(triple)
    lab.require_image(triple, image)
    for n in range(128):
        lab.api("POST", f"volumes/{triple}/snapshots", {"name": f"auto-{n}"})
    late = csi.create("late", **from_volume(triple))
    lab.wait_until_flat(late)
    csi.delete(volume, *ids, single, triple, late, *csi.snapshots(source_volume_id=triple))


def replicas(lab):
    """No change gives a clone more replicas than one of its bases has."""
    csi, one = lab.csi, {"parameters": {"replicas": "1"}}

    def change(volume, n):
        return {"volume_id": volume, "mutable_parameters": {"replicas": n, "iops-limit": "100"}}

    def refuse(volume, n, cause):
        before = lab.settings(volume)
        message = csi.refuses("INVALID_ARGUMENT", "ControllerModifyVolume", **change(volume, n))
        require(cause in message and lab.settings(volume) == before, message)

    strong, weak = csi.create("strong"), csi.create("weak", **one)
    refuse(strong, "5", "5 hosts")
    of_strong = csi.create("of-strong", **from_volume(strong))
    refuse(strong, "1", "of-strong")
    of_weak = csi.create("of-weak", **one, **from_volume(weak))
    csi.delete(weak)
    refuse(of_weak, "3", "-deleted-")
    for volume, n in (of_strong, "1"), (of_strong, "3"), (of_strong, "1"), (strong, "1"):
        csi.ControllerModifyVolume(**change(volume, n))
        require(lab.settings(volume)[0] == int(n), lab.settings(volume))
    csi.delete(strong, of_strong, of_weak)


def templates(lab):
    csi, gold = lab.csi, {"parameters": {"schedule": "gold"}}
    csi.refuses("INVALID_ARGUMENT", "CreateVolume", **creation("v", **gold))
    require(not lab.names(), "a volume was created without its schedule")
    lab.api("PUT", "schedule-templates/gold", {"every": "1d", "keep": 1})
    weak = csi.create("weak", parameters={"replicas": "1"})
    image = lab.scribble(weak)
    csi.refuses("ALREADY_EXISTS", "CreateVolume", **creation("weak", **gold))
    change = {"volume_id": weak, "mutable_parameters": gold["parameters"]}
    csi.refuses("INVALID_ARGUMENT", "ControllerModifyVolume", **change)

    say("a clone is flattened even if its schedule has taken a snapshot first")
    n_flattens = 0

    def delay_flatten(method, path, body, forward):
        nonlocal n_flattens
        if path.endswith("/flatten") and (n_flattens := n_flattens + 1) == 1:
            schedule = path.removeprefix("/v1/").replace("flatten", "schedule?name=gold")
            wait_until("the first run", lambda: lab.get(schedule)["last_snapshot"])
        return forward()

    lab.proxy.hook = delay_flatten
    clone = lab.proxied.create("clone", **gold, **from_volume(weak))
    require(n_flattens > 1, "the snapshot has not prevented the first attempt")
    lab.wait_until_flat(clone)
    lab.require_image(clone, image)
    for volume in weak, clone:
        reply = csi.ValidateVolumeCapabilities(
            volume_id=volume, volume_capabilities=[block()], **gold
        )
        require(reply.HasField("confirmed") == (volume == clone), reply)
    csi.delete(weak, clone)
    lab.api("DELETE", "schedule-templates/gold")


def wide(lab):
    """A volume of many parts gets further ones, and is copied to larger volumes."""
    csi, size, data = lab.csi, 40 << 30, lab.t.random.randbytes(2 * MIB)
    v = csi.create("v", size)
    n_parts = lab.volume(v)["part_count"]
    csi.ControllerExpandVolume(volume_id=v, capacity_range={"required_bytes": 2 * size})
    require(lab.volume(v)["part_count"] > n_parts > 1, "the volume has no new parts")
    node = lab.connect("n1", v, csi.publish(v, "n1"))
    offsets = 0, size - MIB, 2 * size - len(data)
    for offset in offsets:
        node.pwrite(data, offset)
    s = csi.snapshot(v, "s")
    copies = [
        csi.create("r", 3 * size, **from_snapshot(s)),
        csi.create("c", 3 * size, **from_volume(v)),
    ]
    node.pwrite(b"later", size)
    csi.unpublish(v, "n1")
    csi.delete(v, s)
    for copy in copies:
        node = lab.connect("n2", copy, csi.publish(copy, "n2"))
        require(all(node.pread(len(data), at) == data for at in offsets), "the copy differs")
        require(node.pread(MIB, 3 * size - MIB) == bytes(MIB), "the new range has data")
        csi.unpublish(copy, "n2")
    csi.delete(*copies)


STEPS = [options, bad_arguments, volumes, sectors, classes, fencing, sharing, snapshots]
STEPS += [
    group_snapshots,
    leavers,
    every_order,
    chain,
    wide,
    erasure,
    witnesses,
    templates,
    readers,
]
STEPS += [replicas, concurrency, lost_replies, empty_disks, dying_manager, silence, logins]


def scenario(t):
    lab = Lab(t)
    try:
        for step in STEPS:
            if step.__name__ in sys.argv[1:] or not sys.argv[1:]:
                say(f"--- {step.__name__}")
                step(lab)
                lab.proxy.hook = None
                lab.require_empty()
        lab.csi.stop()
        lab.proxied.stop()
    except Exception:
        print(f"--- the controllers\n{lab.csi.log()[-3000:]}\n{lab.proxied.log()[-3000:]}")
        raise


main(scenario)
