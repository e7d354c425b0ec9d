#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The controller makes, repairs and removes the NFS server of a share, on a real API server.

It has only the chart's rights and templates. No kubelet runs, so the test creates the nodes and the
VolumeAttachments itself, and the servers' pods stay pending. csi/shared_files runs them.
"""
import copy
import hashlib
import http.server
import json
import ssl
import threading

import yaml

import kube

import shares
from csitest import DRIVER_NAME, CallError, Driver, block, mount
from hosts import Host
from qbdtest import MIB, main, require, run, say, wait_until
from shares import COLLECTIONS, NAMESPACE
from sidecars import ATTACHMENTS, NODE_ID, VOLUMES

MANY = mount(mode="MULTI_NODE_MULTI_WRITER")
CONTROLLERS = ["persistentvolume-binder", "pvc-protection", "pv-protection", *shares.CONTROLLERS]
# The addresses that a node reports, its annotations, and the sources that must be admitted for it.
NODES = {
    "plain": (["192.0.2.1", "2001:DB8:0::1"], {}, {"192.0.2.1/32", "2001:db8::1/128"}),
    "flannel": (
        ["192.0.2.2"],
        {"flannel.alpha.coreos.com/backend-type": "vxlan"},
        {"192.0.2.2/32", "10.244.1.0/32"},
    ),
    "hostile": (
        ["192.0.2.3", "0.0.0.0/0", "::ffff:192.0.2.9", '"}}], x: [', "name"],
        {"projectcalico.org/IPv4IPIPTunnelAddr": "10.244.7.7/8"},
        {"192.0.2.3/32", "0.0.0.0/32", "10.244.7.7/32"},
    ),
    "silent": ([], {}, set()),
}


class Rig:
    def __init__(self, t):
        self.test, self.host, self.k = t, Host(t, "host1"), kube.ControlPlane(t)
        self.host.init(clients="")
        self.k.start_controllers(*CONTROLLERS)
        for obj in shares.render(self.host, "image=qbd:1"):
            self.k.create(obj)
        self.csi = shares.start_controller(t, self.k, self.host)
        t.on_failure.append(lambda: print(self.csi.log()[-3000:]))

        for i, (name, (addresses, annotations, _)) in enumerate(NODES.items()):
            node = {"apiVersion": "v1", "kind": "Node", "spec": {"podCIDR": f"10.244.{i}.0/24"}}
            node["metadata"] = {"name": name, "annotations": annotations}
            node["status"] = {
                "addresses": [{"type": "InternalIP", "address": a} for a in addresses]
            }
            self.k.create(node)
        self.share = self.address = None
        self.contexts = {}  # The last publish_context of each node.

    def create(self, name, **fields):
        fields.setdefault("volume_capabilities", [mount(), MANY])
        size = {"required_bytes": 8 * MIB}
        parameters = {"replicas": "1"} | fields.pop("parameters", {})
        reply = self.csi.CreateVolume(
            name=name, capacity_range=size, parameters=parameters, **fields
        )
        return reply.volume.volume_id

    def claim(self, name, *options):
        """Creates the PersistentVolume that qbd volume claim prints, with the name "user"."""
        printed = self.host.qbd(
            "volume", "claim", name, "a/b", "--access-mode=ReadWriteMany", *options
        )
        pv = next(yaml.safe_load_all(printed.stdout))
        pv["metadata"]["name"] = "user"
        return self.k.create(pv)["spec"]["csi"]["volumeHandle"]

    def attachment(self, node):
        return "csi-" + hashlib.sha256(f"{self.share}{DRIVER_NAME}{node}".encode()).hexdigest()

    def request(self, node, node_id=None):
        """Kubernetes creates the attachment before the attacher calls the driver."""
        spec = {"attacher": DRIVER_NAME, "nodeName": node}
        spec["source"] = {"persistentVolumeName": "user"}
        metadata = {"name": self.attachment(node), "finalizers": ["external-attacher/csi-qbd"]}
        metadata["annotations"] = {NODE_ID: node_id or f"host-{node}"}
        kind = {"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment"}
        self.k.create(kind | {"metadata": metadata, "spec": spec})

    def publish(self, node):
        def attempt():
            try:
                fields = {"volume_id": self.share, "volume_capability": MANY}
                fields["node_id"] = f"host-{node}"
                return dict(self.csi.ControllerPublishVolume(**fields).publish_context)
            except CallError as e:
                require("is still being deleted" in e.message, str(e))
                return None

        context = wait_until("the previous server is gone", attempt, 60, 0.2)
        self.store(node, context)
        return context.get("address")

    def store(self, node, context):
        self.contexts[node] = context
        status = {"attached": True, "attachmentMetadata": context}
        self.k.expect("PATCH", f"{ATTACHMENTS}/{self.attachment(node)}/status", {"status": status})

    def unpublish(self, node, calls=2):
        path = f"{ATTACHMENTS}/{self.attachment(node)}"
        self.k.expect("DELETE", path)
        for _ in range(calls):
            self.csi.ControllerUnpublishVolume(volume_id=self.share, node_id="any")
        self.k.expect("PATCH", path, {"metadata": {"finalizers": None}})

    def objects(self):
        return shares.server_objects(self.k, self.share)

    def require_admitted(self, *nodes):
        rules = self.objects()["policy"]["spec"].get("ingress", [])
        require(all(rule.get("from") for rule in rules), f"a rule admits everyone: {rules}")
        found = {peer["ipBlock"]["cidr"] for rule in rules for peer in rule["from"]}
        require(found == set().union(*(NODES[n][2] for n in nodes)), f"{nodes} have {found}")

    def require_listed(self, *nodes, is_open=False):
        """Checks the server's list of secrets, and what the attacher and the monitor see."""
        names = [self.contexts[node].get("machineName") for node in nodes]
        lines = [hashlib.sha256(name.encode()).hexdigest() if name else "any" for name in names]
        listed = self.objects()["nodes"]
        require(sorted(listed["data"]["nodes"].split()) == sorted(set(lines)), listed)
        require((listed["metadata"]["labels"]["csi.qbd/access"] == "open") == is_open, listed)

        first = self.csi.ListVolumes(max_entries=1)
        (entry,) = self.csi.ListVolumes(starting_token=first.next_token).entries
        require(entry.volume.volume_id == self.share, entry)
        require(not first.entries[0].status.published_node_ids, first)
        for status in entry.status, self.csi.ControllerGetVolume(volume_id=self.share).status:
            require(set(status.published_node_ids) == {f"host-{n}" for n in nodes}, status)
            condition = status.volume_condition
            require(condition.abnormal == ("qbd 0.4" in condition.message) == is_open, status)

    def wait_for_server(self, what, condition=lambda objects: True):
        def is_whole():
            objects = self.objects()
            if len(objects) < len(COLLECTIONS):
                return None
            is_deleted = any("deletionTimestamp" in o["metadata"] for o in objects.values())
            is_bound = all(
                objects[key]["status"]["phase"] == "Bound" for key in ("volume", "claim")
            )
            return is_bound and not is_deleted and condition(objects) and objects

        objects = wait_until(what, is_whole, 60, 0.2)
        require(objects["service"]["spec"]["clusterIP"] == self.address, "the address has changed")
        say(what)
        return objects

    def wait_for_removal(self):
        def is_gone():
            return not self.objects() and not self.k.get(shares.SERVER_PODS)["items"]

        wait_until("the server is gone", is_gone, 60, 0.2)


def volume_is_ordinary(rig):
    """It has snapshots and clones in both directions, and has no server while no node uses it."""
    csi = rig.csi
    share = rig.share = rig.create("a")
    require(share.startswith("nfs-") and rig.create("a") == share, f"the id is {share}")
    require(csi.ControllerGetVolume(volume_id=share).volume.volume_id == share, "another id")
    require(
        csi.GetCapacity(
            volume_capabilities=[MANY], parameters={"replicas": "1"}
        ).available_capacity,
        "no capacity",
    )
    for capability, is_valid in (MANY, True), (block(), False):
        reply = csi.ValidateVolumeCapabilities(volume_id=share, volume_capabilities=[capability])
        require(reply.HasField("confirmed") == is_valid, f"{capability}: {reply}")

    snapshot = csi.CreateSnapshot(source_volume_id=share, name="s").snapshot
    require(snapshot.source_volume_id == share, snapshot)
    require(len(csi.ListSnapshots(source_volume_id=share).entries) == 1, "it is not listed")
    restored = rig.create(
        "b", volume_content_source={"snapshot": {"snapshot_id": snapshot.snapshot_id}}
    )
    source = {"volume": {"volume_id": share}}
    clone = rig.create("c", volume_content_source=source, volume_capabilities=[mount()])
    require(restored.startswith("nfs-") and clone.isdigit(), f"the ids are {restored}, {clone}")

    group = csi.CreateVolumeGroupSnapshot(name="g", source_volume_ids=[restored, clone])
    members = group.group_snapshot.snapshots
    require({s.source_volume_id for s in members} == {restored, clone}, group)
    for s in snapshot, *members:
        csi.DeleteSnapshot(snapshot_id=s.snapshot_id)
    for volume in restored, clone:
        csi.DeleteVolume(volume_id=volume)

    (volume,) = rig.host.json("volume", "list")
    require(rig.claim(volume["name"]) == share, "qbd volume claim prints another id")
    publication = {"volume_id": share, "node_id": "any"}
    csi.refuses(
        "FAILED_PRECONDITION", "ControllerPublishVolume", **publication, volume_capability=MANY
    )
    csi.refuses(
        "INVALID_ARGUMENT", "ControllerPublishVolume", **publication, volume_capability=block()
    )
    require(not rig.objects(), "it has a server")


def policy_admits_only_the_nodes_with_the_claim(rig):
    rig.request("silent")
    rig.address = rig.publish("silent")
    rig.require_admitted()
    spec = rig.wait_for_server("the first node has got a server")["volume"]["spec"]
    require(f"nfs-{spec['csi']['volumeHandle']}" == rig.share, spec)
    require(spec["mountOptions"] == ["dirsync", "discard"], spec)
    require(spec["persistentVolumeReclaimPolicy"] == "Retain", spec)

    nodes = []
    for node in "plain", "flannel", "hostile":
        rig.request(node)
        nodes.append(node)
        require(rig.publish(node) == rig.publish(node) == rig.address, "the address has changed")
        rig.require_admitted(*nodes)
    for node in "silent", "flannel", "hostile":
        rig.unpublish(node)
    rig.require_admitted("plain")


def each_node_has_its_own_secret(rig):
    rig.require_listed("plain")
    old = rig.contexts["flannel"]
    require("server" not in old, "a node plugin of 0.4 would mount without the secret")
    rig.request("flannel")
    rig.publish("flannel")
    require(rig.contexts["flannel"] == old, "a mount that has remained would be locked out")
    rig.require_listed("plain", "flannel")

    pod = rig.k.get(f"{shares.SERVER_PODS}/qbd-{rig.share}-0")
    version = rig.objects()["nodes"]["metadata"]["resourceVersion"]
    require(pod["metadata"]["annotations"]["csi.qbd/nodes-version"] == version, pod)

    rig.request("hostile", "host-plain")
    fields = {"volume_id": rig.share, "node_id": "host-plain", "volume_capability": MANY}
    message = rig.csi.refuses("FAILED_PRECONDITION", "ControllerPublishVolume", **fields)
    require("both claim" in message, message)
    for node in "hostile", "flannel":
        rig.unpublish(node)
    rig.require_listed("plain")


def lost_key_is_replaced(rig):
    """A node that has the claim keeps its secret, and a further node still gets one."""
    old = dict(rig.contexts)
    rig.k.expect("DELETE", f"/api/v1/namespaces/{NAMESPACE}/secrets/qbd-key")
    rig.request("flannel")
    for node in "flannel", "plain":
        rig.publish(node)
    require(rig.contexts["plain"] == old["plain"], "its mount would be locked out")
    require(rig.contexts["flannel"] != old["flannel"], "the new key is the old one")
    rig.require_listed("plain", "flannel")
    rig.unpublish("flannel")


def old_mount_keeps_the_share_open(rig):
    old = {"server": rig.address, "share": rig.share}
    rig.request("silent")
    rig.store("silent", old)
    rig.publish("silent")
    require(rig.contexts["silent"] == old, f"its kernel cannot send {rig.contexts['silent']}")
    rig.wait_for_server("the share is open", lambda o: "any" in o["nodes"]["data"]["nodes"])
    rig.require_listed("plain", "silent", is_open=True)

    def find_note():
        notes = rig.host.json("status")["notes"]
        return next((note for note in notes if note["code"] == "open_shares"), None)

    (volume,) = rig.host.json("volume", "list")
    message = wait_until("the status has a note", find_note, 60, 0.5)["message"]
    require(volume["name"] in message, message)

    rig.unpublish("silent")
    rig.require_listed("plain")


def long_list_is_read_whole(rig):
    """The attachments of another driver fill the first page."""
    other = {"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment"}
    other["spec"] = {"attacher": "other", "nodeName": "a", "source": {"persistentVolumeName": "a"}}
    for i in range(510):
        rig.k.create(other | {"metadata": {"name": f"a{i}", "labels": {"other": "true"}}})
    rig.require_listed("plain")
    rig.k.expect("DELETE", f"{ATTACHMENTS}?labelSelector=other")


def faulty_api_server_gives_no_list(rig):
    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version, wbufsize, disable_nagle_algorithm = "HTTP/1.1", -1, True

        def do_GET(self):
            status, reply = server.answer(self.path)
            body = json.dumps(reply).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.answer, server.handle_error = lambda path: (500, {}), lambda *_: None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(rig.k.cert, rig.k.key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()

    env = rig.csi.env | {"KUBERNETES_SERVICE_PORT": str(server.server_port)}
    csi = Driver(rig.test, "controller", *rig.csi.argv[4:], env=env)
    page = {"items": [], "metadata": {"continue": "a&b"}}
    for server.answer, words in [
        (lambda path: (200, {"items": [], "padding": "x" * 17 * MIB}), "more than 16 MiB"),
        (lambda path: (200, page), "more than 1000 pages"),
        (lambda path: (410, {}) if path.endswith("=a%26b") else (200, page), "status 410"),
        (lambda path: (200, {"metadata": {"continue": "x" * 3000}}), "too long"),
    ]:
        message = csi.refuses("UNAVAILABLE", "ListVolumes")
        require(words in message, message)
    csi.stop()
    server.shutdown()


def server_outlives_the_unpublishing_of_its_node(rig):
    """The server's node may have a pod with the claim too. Its volume must then not be fenced."""
    inner = {"volume_id": rig.share.removeprefix("nfs-"), "node_id": rig.host.name}
    rig.csi.ControllerPublishVolume(**inner, volume_capability=mount())
    rig.csi.ControllerUnpublishVolume(volume_id=rig.share, node_id=rig.host.name)
    message = rig.csi.refuses("FAILED_PRECONDITION", "DeleteVolume", volume_id=rig.share)
    require("still published to host1" in message, message)
    rig.csi.ControllerUnpublishVolume(**inner)


def deleted_objects_come_back(rig):
    """All objects at once stand for a deleted namespace. The controller is down meanwhile."""
    for keys in ["service", "policy", "nodes", "pods"], ["claim"], ["volume"], list(COLLECTIONS):
        old = rig.objects()
        rig.csi.kill()
        for key in keys:
            rig.k.expect("DELETE", f"{COLLECTIONS[key]}/qbd-{rig.share}")
        rig.csi.start()
        new = rig.wait_for_server(f"{keys} are back")
        require(all(new[k]["metadata"]["uid"] != old[k]["metadata"]["uid"] for k in keys), new)
        rig.require_admitted("plain")
        rig.require_listed("plain")


def server_follows_the_size_and_the_chart(rig):
    size = {"required_bytes": 16 * MIB}
    reply = rig.csi.ControllerExpandVolume(
        volume_id=rig.share, capacity_range=size, volume_capability=MANY
    )
    require(reply.capacity_bytes == 16 * MIB and not reply.node_expansion_required, reply)
    rig.k.expect("PATCH", f"{VOLUMES}/user", {"spec": {"capacity": {"storage": "16Mi"}}})

    for obj in shares.render(rig.host, "image=qbd:2"):
        if obj["kind"] in ("ConfigMap", "ValidatingAdmissionPolicy"):
            rig.k.expect("PATCH", f"{rig.k.path_of(obj)}/{obj['metadata']['name']}", obj)
    shares.mount_templates(rig.k, rig.test.path("templates"))

    def is_new(objects):
        images = [
            p["spec"]["containers"][0]["image"] for p in rig.k.get(shares.SERVER_PODS)["items"]
        ]
        return images == ["qbd:2"] and objects["volume"]["spec"]["capacity"]["storage"] == "16Mi"

    rig.wait_for_server("the server has the new size and image", is_new)


def server_that_keeps_failing_gets_a_new_pod(rig):
    path = f"{shares.SERVER_PODS}/qbd-{rig.share}-0"
    old_uid = rig.k.get(path)["metadata"]["uid"]
    container = {"name": "nfs", "image": "a", "imageID": "", "ready": False, "restartCount": 0}
    container["state"] = {"waiting": {"reason": "CreateContainerError"}}
    container["lastState"] = {"terminated": {"exitCode": 1, "message": "its last words"}}
    rig.k.expect("PATCH", f"{path}/status", {"status": {"containerStatuses": [container]}})

    def is_replaced():
        status, pod = rig.k.call("GET", path)
        return status == 200 and pod["metadata"]["uid"] != old_uid

    wait_until("the pod is replaced", is_replaced, 60, 0.2)
    wait_until("the controller logs the cause", lambda: "its last words" in rig.csi.log())


def controller_can_run_nothing_else(rig):
    token, objects = shares.controller_token(rig.k), rig.objects()

    def attempt(key, path=None, value=None, namespace=NAMESPACE):
        """Creates a copy of an object, with one member of its spec replaced."""
        obj = {
            field: copy.deepcopy(objects[key][field]) for field in ("apiVersion", "kind", "spec")
        }
        obj["metadata"] = {"name": "qbd-nfs-1"}
        obj["spec"] |= {
            "claim": {"volumeName": "qbd-nfs-1"},
            "service": {"clusterIP": None, "clusterIPs": None},
        }.get(key, {})
        if path:
            parent = obj["spec"]
            for step in path[:-1]:
                parent = parent[step]
            parent |= value if path[-1] is None else {path[-1]: value}
        collection = COLLECTIONS[key].replace(NAMESPACE, namespace)
        return rig.k.call("POST", f"{collection}?dryRun=All", obj, token)

    for key in COLLECTIONS.keys() - {"nodes"}:
        require(attempt(key)[0] == 201, f"the unchanged {key} is refused: {attempt(key)}")
    require(attempt("pods", namespace="qbd")[0] == 403, "it can run pods beside qbd's Secrets")

    pod, host_path = ("template", "spec"), {"path": "/"}
    server = (*pod, "containers", 0)
    other = {"name": "other", "image": "other"}
    volumes = objects["pods"]["spec"]["template"]["spec"]["volumes"]
    for change in [
        ("volume", (None,), {"csi": None, "hostPath": host_path, "mountOptions": None}),
        ("claim", ("volumeName",), "user"),
        ("service", ("externalIPs",), ["192.0.2.1"]),
        ("service", ("type",), "NodePort"),
        ("pods", (*pod, "volumes"), [*volumes, {"name": "host", "hostPath": host_path}]),
        ("pods", (*pod, "hostPID"), True),
        ("pods", (*pod, "hostNetwork"), True),
        ("pods", (*pod, "initContainers"), [other]),
        ("pods", (*pod, "automountServiceAccountToken"), True),
        ("pods", (*server, "image"), "other"),
        ("pods", (*server, "command"), ["sh"]),
        ("pods", (*server, "env"), [{"name": "BASH_ENV", "value": "/tmp/export/x"}]),
        ("pods", (*server, "livenessProbe"), {"exec": {"command": ["sh"]}}),
        ("pods", (*server, "volumeMounts"), [{"name": "export", "mountPath": "/usr/bin"}]),
        ("pods", (*server, "securityContext"), {"privileged": True}),
        ("pods", (*server, "securityContext", "capabilities", "add"), ["SYS_MODULE"]),
    ]:
        status, reply = attempt(*change)
        require(status >= 400 and "qbd-csi-shares" in reply["message"], f"{change}: {reply}")

    path = f"{shares.SERVER_PODS}/qbd-{rig.share}-0"
    containers = rig.k.get(path)["spec"]["containers"]
    containers[0]["image"] = "other"
    for patch in {"spec": {"containers": containers}}, {"metadata": {"labels": {"a": "b"}}}:
        status, reply = rig.k.call("PATCH", f"{path}?dryRun=All", patch, token)
        require(status >= 400 and "only the annotations" in reply["message"], f"{patch}: {reply}")
    path = f"/api/v1/namespaces/{NAMESPACE}/secrets/registry"
    require(rig.k.call("GET", path, token=token)[0] == 403, "it can read other Secrets")


def node_cannot_pose_as_a_server(rig):
    """The administrator's group stands for the right of every kubelet to create mirror pods."""
    pod = {"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"name": "a", "image": "a"}]}}
    pod["metadata"] = {"name": "mirror", "labels": {"csi.qbd/share": rig.share}}
    with open(rig.test.path("pod.yaml"), "w") as f:
        yaml.safe_dump(pod, f)
    command = ["kubectl", f"--kubeconfig={rig.k.kubeconfig}", f"--cache-dir={rig.test.dir}"]
    command += ["--as=system:node:plain", "--as-group=system:nodes", "--as-group=system:masters"]
    command += ["create", "--dry-run=server", "--validate=false", "-f", rig.test.path("pod.yaml")]
    run([*command, "--namespace=default"])
    refusal = run([*command, f"--namespace={NAMESPACE}"], check=False).stderr
    require("A node must not create pods" in refusal, f"it is not refused: {refusal}")


def node_plugin_checks_its_calls(rig):
    """None of these calls mounts anything, so they need no NFS client."""
    node, path = Driver(rig.test, "node", "--root", rig.host.dir), rig.test.path("target")
    request = {"volume_id": rig.share, "volume_capability": MANY}
    node.NodeStageVolume(**request, staging_target_path=path)
    node.NodeExpandVolume(**request, volume_path=path)
    address = {"address": "192.0.2.1"}
    for context in {}, {"server": "192.0.2.1,soft"}, address, address | {"machineName": "a"}:
        fields = request | {"target_path": path, "publish_context": context}
        node.refuses("INVALID_ARGUMENT", "NodePublishVolume", **fields)
    node.refuses("NOT_FOUND", "NodeGetVolumeStats", volume_id=rig.share, volume_path=path)
    node.NodeUnpublishVolume(volume_id=rig.share, target_path=path)
    node.NodeUnstageVolume(volume_id=rig.share, staging_target_path=path)
    node.stop()


def status_forgets_the_open_share(rig):
    wait_until("the note ends", lambda: "open_shares" not in str(rig.host.json("status")), 90, 1)


def server_ends_with_its_last_node(rig):
    old_name = rig.contexts["plain"]["machineName"]
    rig.unpublish("plain")
    rig.request("plain")
    rig.address = rig.publish("plain")
    require(rig.contexts["plain"]["machineName"] != old_name, "a new server has an old secret")
    rig.wait_for_server("a node that comes right after the last one gets a server")

    rig.unpublish("plain", calls=0)
    rig.wait_for_removal()
    say("the server goes even if its attachment was removed by force")

    rig.csi.DeleteVolume(volume_id=rig.share)
    require(not rig.host.json("volume", "list"), "the volume is still there")
    rig.k.expect("DELETE", f"{VOLUMES}/user")
    wait_until("the PersistentVolume is gone", lambda: not rig.k.get(VOLUMES)["items"], 60, 0.2)


def server_gets_the_key(rig):
    rig.create("secret", parameters={"encrypted": "true"})
    (volume,) = rig.host.json("volume", "list")
    rig.share = rig.claim(volume["name"], "--secret", "key")
    rig.request("plain")
    rig.publish("plain")
    source = rig.objects()["volume"]["spec"]["csi"]
    require(source["volumeAttributes"] == {"encrypted": "true"}, source)
    require(source["nodeStageSecretRef"] == {"namespace": "a", "name": "key"}, source)
    rig.unpublish("plain")
    rig.wait_for_removal()
    rig.csi.stop()


STEPS = [
    volume_is_ordinary,
    policy_admits_only_the_nodes_with_the_claim,
    each_node_has_its_own_secret,
    lost_key_is_replaced,
    old_mount_keeps_the_share_open,
    long_list_is_read_whole,
    faulty_api_server_gives_no_list,
    server_outlives_the_unpublishing_of_its_node,
    deleted_objects_come_back,
    server_follows_the_size_and_the_chart,
    server_that_keeps_failing_gets_a_new_pod,
    controller_can_run_nothing_else,
    node_cannot_pose_as_a_server,
    node_plugin_checks_its_calls,
    status_forgets_the_open_share,
    server_ends_with_its_last_node,
    server_gets_the_key,
]


def scenario(t):
    rig = Rig(t)
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(rig)


kube.require_programs("helm", "kubectl", "kube-controller-manager", "kube-scheduler")
main(scenario)
