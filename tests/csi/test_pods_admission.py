#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The chart's pods refuse data that is not theirs, and a client node gets no rights of a server.

Three real kubelets have the label for storage, and a fourth is a client node. The attacks use that
kubelet's own credential and files, and the service account of an ordinary pod.
"""
import base64
import json
import os
import shutil
from pathlib import Path

import namespace_nodes
from guide_steps import blocks
from hosts import Host
from namespace_nodes import IDLE_IMAGE, IMAGE
from pods_rig import PODS, SECRETS, Rig
from qbdtest import main, require, run, say, verify

LABEL = "node-restriction.kubernetes.io/qbd-storage"
PRIVATE_SECRETS = "qbd-storage-token", "qbd-login", "qbd-backup"
DIRECTORIES = "var/lib/qbd", "var/lib/qbd-data"


def checksums(node):
    """A pod locks an empty host directory before it learns the name of its host."""
    find = "find qbd qbd-data -type f ! -name run.lock -size -2000k | sort | xargs -r sha256sum"
    return run(["sh", "-c", find], cwd=f"{node.dir}/var/lib").stdout


def move_directories(source, target):
    for directory in DIRECTORIES:
        shutil.rmtree(f"{target}/{directory}", ignore_errors=True)
        os.makedirs(f"{target}/var/lib", exist_ok=True)
        os.rename(f"{source}/{directory}", f"{target}/{directory}")


def require_no_cluster(rig):
    founded = [n.name for n in rig.nodes[:2] if os.path.exists(f"{n.dir}/var/lib/qbd/host.json")]
    require(not founded, f"{founded} have founded a cluster")


def nothing_is_founded_beside_other_data(rig):
    first, _, third, _ = rig.add_nodes(4)
    rig.sh(*blocks("Choose the storage nodes"))

    native = Host(rig.test, "native")
    native.init(clients="")
    native.qbd("cluster", "stop")
    third.power_off()
    run(["cp", "-a", native.dir, f"{third.dir}/var/lib/qbd"])
    run(["cp", "-a", native.disk(), f"{third.dir}/var/lib/qbd-data"])
    before = checksums(third)

    rig.install("--set storage.labeledNodesOnly=true")
    rig.wait_for_log(first, "the node node-3 has not reported")
    require_no_cluster(rig)

    third.boot()
    rig.wait_for_log(third, "installed without this chart")
    rig.wait_for_log(first, "while the node node-3 has data")
    require_no_cluster(rig)
    require(checksums(third) == before, "the pod has changed the files of the native host")

    # The pod stands still meanwhile, so that it never sees half of the change.
    third.power_off()
    move_directories(third.dir, rig.test.path("native-data"))
    Path(third.dir, "var/lib/qbd-data").mkdir()
    Path(third.dir, "var/lib/qbd-data/precious").write_text("data")
    third.boot()
    rig.wait_for_log(third, "storage.directory to an empty directory")
    require_no_cluster(rig)
    rig.sh(f"kubectl label node {first.name} karpenter.sh/nodepool=default")
    rig.sh(f"kubectl label node {first.name} topology.kubernetes.io/zone=zone-a")
    os.remove(f"{third.dir}/var/lib/qbd-data/precious")

    def is_refused():
        logs = rig.sh("kubectl -n qbd logs -l app.kubernetes.io/component=storage", check=False)
        return "storage.acceptReplaceableNodes=true" in logs.stdout

    rig.wait("the founder refuses the managed pool", is_refused)
    require_no_cluster(rig)
    chart = "qbd tools/packaging/helm/qbd-csi --namespace qbd --reset-then-reuse-values"
    rig.sh(f"helm upgrade {chart} --set storage.acceptReplaceableNodes=true")


def client_node_joins(rig):
    client = rig.nodes[3]
    rig.wait_healthy(rig.nodes[:3])
    rig.wait("the client pod is ready", lambda: rig.is_ready(client, "client"))

    roles = {host["name"]: host["role"] for host in rig.json("host list")}
    require(rig.json("host show node-1")["rack"] == "zone-a", "the zone is not the rack")
    require(roles[client.name] == "client", roles)
    require(client.name not in rig.pods("controller"), "the controller runs on the client node")
    rig.start_writer(client, "client")


def require_refusal(rig, token, method, path, body=None):
    status, reply = rig.k.call(method, path, body, token)
    require(status == 403, f"{method} {path} is answered with {status}: {reply}")


def token_of(rig, namespace, pod, caller):
    """A kubelet may get the token of each pod on its node."""
    owner = {"apiVersion": "v1", "kind": "Pod"} | {k: pod["metadata"][k] for k in ("name", "uid")}
    account = pod["spec"]["serviceAccountName"]
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
    status, reply = rig.k.call("POST", path, {"spec": {"boundObjectRef": owner}}, caller)
    return status == 201 and reply["status"]["token"]


def idle_pod(node, **spec):
    spec |= {"nodeName": node.name, "containers": [{"name": "main", "image": IDLE_IMAGE}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "attacker"}, "spec": spec}


def attack_api(rig, token):
    client = rig.nodes[3]
    for name in PRIVATE_SECRETS:
        require_refusal(rig, token, "GET", f"{SECRETS}/{name}")
    require_refusal(rig, token, "GET", SECRETS)
    require_refusal(rig, token, "PATCH", f"{SECRETS}/qbd-client-token", {"stringData": {"a": "b"}})

    for name in "qbd-cluster", "qbd-pod-templates":
        require_refusal(rig, token, "PATCH", f"/api/v1/namespaces/qbd/configmaps/{name}", {})
    labels = {"metadata": {"labels": {LABEL: "true"}}}
    require_refusal(rig, token, "PATCH", f"/api/v1/nodes/{client.name}", labels)

    # A kubelet can create mirror pods, but none with a service account.
    pod = idle_pod(client, serviceAccountName="qbd-storage")
    require_refusal(rig, token, "POST", PODS, pod)
    pod["metadata"]["annotations"] = {"kubernetes.io/config.mirror": "true"}
    require_refusal(rig, token, "POST", PODS, pod)
    require_refusal(rig, token, "DELETE", f"{PODS}/qbd-guard-node-1")


def attacks_from_client_node(rig):
    client = rig.nodes[3]
    kubelet = rig.k.node_tokens[client.name]
    attack_api(rig, kubelet)

    for pod in rig.k.get(PODS)["items"]:
        token = token_of(rig, "qbd", pod, kubelet)
        if token:
            require(pod["spec"]["nodeName"] == client.name, f"it has the token of {pod}")
            attack_api(rig, token)

    say("a mirror pod cannot pose as a guard or a storage pod")
    mirror = idle_pod(client)
    owner = {"apiVersion": "v1", "kind": "Node", "name": client.name, "controller": True}
    owner["uid"] = rig.k.get(f"/api/v1/nodes/{client.name}")["metadata"]["uid"]
    mirror["metadata"] |= {
        "annotations": {"kubernetes.io/config.mirror": "true"},
        "ownerReferences": [owner],
    }
    rig.k.expect("POST", "/api/v1/namespaces/apps/pods?dryRun=All", mirror, kubelet)
    status, reply = rig.k.call("POST", PODS, mirror, kubelet)
    require(status >= 400 and "must not create pods" in reply["message"], reply)

    say("the client's key and token give no rights in qbd")
    for command in "cluster token", "volume create stolen 8M", "host remove node-1 --yes":
        refusal = rig.on(client, f"qbd {command}", "client", check=False)
        require(refusal.returncode == 1 and "is not allowed" in refusal.stderr, refusal)

    own = token_of(rig, "qbd", rig.pods("client")[client.name], kubelet)

    def published():
        secret = rig.k.expect("GET", f"{SECRETS}/qbd-client-token", token=own)
        return {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}

    rig.wait("no token is published", lambda: published() == {"nodes": "{}", "token": ""})
    tokens = rig.json("cluster token --list")
    require(all(t["name"] and t["uses_left"] == 0 for t in tokens), f"a token is left: {tokens}")


def rights_of_storage_node(rig):
    own, other = rig.nodes[:2]
    token = token_of(rig, "qbd", rig.pods("storage")[own.name], rig.k.node_tokens[own.name])
    guard = rig.pods("guard")[own.name]

    def refused(method, path, body, text):
        status, reply = rig.k.call(method, f"{path}?dryRun=All", body, token)
        require(status >= 400 and text in reply["message"], f"{method} {path}: {reply}")

    def new_guard(**spec):
        metadata = {"name": "qbd-guard-new", "labels": guard["metadata"]["labels"]}
        return {"metadata": metadata, "spec": guard["spec"] | spec}

    rig.k.expect("POST", f"{PODS}?dryRun=All", new_guard(), token)
    refused("POST", PODS, new_guard(nodeName=other.name), "own node")
    refused("POST", PODS, new_guard(serviceAccountName="qbd-csi-controller"), "no account")
    refused("POST", PODS, new_guard(volumes=[{"name": "a", "hostPath": {"path": "/"}}]), "volume")
    refused("DELETE", f"{PODS}/{rig.pod_name(other)}", None, "own node")
    plugin = f"{PODS}/{rig.pod_name(own, 'node')}"
    refused("PATCH", plugin, {"metadata": {"labels": {"a": "b"}}}, "its guard and its hold")


def deleted_login_gets_a_new_password(rig):
    def password():
        return rig.k.get(f"{SECRETS}/qbd-login")["data"]["password"]

    old = password()
    rig.qbd("user delete kubernetes-csi")
    rig.wait("the login is back", lambda: rig.json("user list"))
    require(password() != old, "the revoked password is back")


def attacks_from_ordinary_pod(rig):
    pod = rig.k.create(idle_pod(rig.nodes[0]))
    token = token_of(rig, "apps", pod, rig.k.token)
    attack_api(rig, token)
    require_refusal(rig, token, "GET", f"{SECRETS}/qbd-client-token")


def upgrade_without_the_old_values(rig):
    chart = "tools/packaging/helm/qbd-csi"
    result = rig.sh(f"helm upgrade qbd {chart} --namespace qbd --set image={IMAGE}", check=False)
    require("This release has client nodes" in result.stderr, result)


def wiped_client_node(rig):
    client = rig.nodes[3]
    rig.writer.finish()
    rig.on(client, "qbd detach db", "client")
    client.power_off()
    shutil.rmtree(client.dir)
    client.boot()

    rig.admit_again(client, "client")
    rig.wait("the client pod is ready", lambda: rig.is_ready(client, "client"))


def foreign_data_is_refused(rig):
    first, _, third, _ = rig.nodes
    own = rig.test.path("own-data")

    def boot_with(source, text):
        move_directories(source, third.dir)
        before = checksums(third)
        third.boot()
        rig.wait_for_log(third, text)
        third.power_off()
        require(checksums(third) == before, "the pod has changed the files")
        move_directories(third.dir, source)

    third.power_off()
    move_directories(third.dir, own)

    copy = rig.test.path("copy")
    for directory in DIRECTORIES:
        run(["mkdir", "-p", f"{copy}/var/lib"])
        run(["cp", "-a", f"{first.dir}/{directory}", f"{copy}/var/lib"])
    boot_with(copy, "belongs to the node node-1")

    shutil.rmtree(f"{copy}/var/lib/qbd")
    os.mkdir(f"{copy}/var/lib/qbd")
    boot_with(copy, "node-1-disk1, which is not of this node")

    # It looks like the data that an earlier installation of the chart has left on this node.
    host_file = Path(rig.test.path("native-data"), "var/lib/qbd/host.json")
    host_file.write_text(
        json.dumps(json.loads(host_file.read_text()) | {"kubernetes_node": "node-3"})
    )
    boot_with(rig.test.path("native-data"), "but the storage nodes form the cluster")

    say("a node that has lost only its keys returns with its disk")
    move_directories(own, third.dir)
    shutil.rmtree(f"{third.dir}/var/lib/qbd")
    third.boot()
    rig.admit_again(third)
    rig.wait_healthy(rig.nodes[:3])
    require(len(rig.json("disk list")) == 3, "the node has formatted a new disk")


def removed_name_is_not_used_again(rig):
    client = rig.nodes[3]
    client.power_off()
    rig.qbd(f"host remove {client.name} --yes")
    shutil.rmtree(client.dir)
    client.boot()
    rig.wait_for_log(client, "node-4_2 is ready", "client")

    rig.on(client, "qbd attach db --socket", "client")
    verify(rig.socket_uri(client), rig.test.path("model"))


def new_machine_has_the_name_of_a_deleted_one(rig):
    """An autoscaler replaces client nodes like this, and no administrator is there."""
    client = rig.nodes[3]
    client.power_off()
    rig.sh(f"kubectl delete node {client.name}")
    rig.k.expect(
        "DELETE", f"{PODS}?fieldSelector=spec.nodeName%3Dnode-4", {"gracePeriodSeconds": 0}
    )
    shutil.rmtree(client.dir)
    client.boot()
    rig.wait_for_log(client, "node-4_3 is ready", "client")


STEPS = [
    nothing_is_founded_beside_other_data,
    client_node_joins,
    attacks_from_client_node,
    attacks_from_ordinary_pod,
    rights_of_storage_node,
    deleted_login_gets_a_new_password,
    upgrade_without_the_old_values,
    wiped_client_node,
    foreign_data_is_refused,
    removed_name_is_not_used_again,
    new_machine_has_the_name_of_a_deleted_one,
]


def scenario(t):
    with Rig(t) as rig:
        for step in STEPS:
            say(f"==== {step.__name__.replace('_', ' ')}")
            step(rig)


if __name__ == "__main__":
    namespace_nodes.prepare()
    main(scenario)
