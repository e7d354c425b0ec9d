#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Three real kubelets without qbd go from helm install to a healthy cluster, and keep its data.

A verifying writer runs through all steps. The commands come from the guide.
"""
import base64
import contextlib
import glob
import http.client
import json
import os
import shutil
import signal
import socket
import ssl
import time

import namespace_nodes
from csitest import CallError, mount
from guide_steps import blocks, replace
from namespace_nodes import NEXT_IMAGE, has_condition
from pods_rig import GUIDE_IMAGE, PODS, SECRETS, Rig
from qbdtest import MIB, main, require, run, say, verify

BUDGET = "/apis/policy/v1/namespaces/qbd/poddisruptionbudgets/qbd-guard"


def controller_creates_volume(rig, name):
    """The test calls the controller's socket in place of the provisioner."""

    def try_to_create():
        with contextlib.suppress(CallError):  # The login may not have reached the pod yet.
            controller = rig.find_controller()
            size = {"required_bytes": 8 * MIB}
            return controller and controller.CreateVolume(
                name=name, capacity_range=size, volume_capabilities=[mount()]
            )

    rig.wait("the controller has logged in, and creates a volume", try_to_create)


def turns(rig):
    """Returns the hosts that have taken a turn. No two turns may overlap."""
    events = [e for e in rig.json("events --limit 1000") if e["code"].startswith("restart_")]
    codes = [e["code"] for e in events]
    require(codes == ["restart_began", "restart_ended"] * (len(codes) // 2), f"the turns: {events}")
    return [e["message"].split()[-1] for e in events[::2]]


def installation(rig):
    os.makedirs(rig.test.path("node-1/var/lib"))
    rig.drive = rig.test.mount("node-1/var/lib/qbd-data", 2 << 30)
    rig.add_nodes(3)
    rig.install()
    rig.wait_healthy()

    for node in rig.nodes:
        path = f"/apis/storage.k8s.io/v1/csinodes/{node.name}"
        drivers = rig.wait(
            f"{node.name} has the driver", lambda: rig.k.get(path)["spec"]["drivers"]
        )
        require(drivers[0]["nodeID"] == node.name, drivers)
    controller_creates_volume(rig, "first")
    rig.start_writer(rig.nodes[0])


def large_reads_share_memory(rig):
    """Nothing in a pod may keep the front end from mapping the memory of its replica."""
    reads = [f"--cmd=read {i}M 1M" for i in range(64)]
    rig.qbd("volume create large 64M --clients all")
    rig.on(rig.nodes[0], "qbd attach large --socket")
    uri = rig.socket_uri(rig.nodes[0]).replace("db.sock", "large.sock")
    run(["qemu-io", "--format=raw", "--cmd=write 0 64M", *reads, uri])

    def are_shared():
        rows = [line.split() for line in rig.qbd("metrics").stdout.splitlines()]
        n_shared, n_large = (
            sum(int(row[-1]) for row in rows if row and row[0].startswith(f"qbd_replica_{name}"))
            for name in ("shared_reads_total", "large_local_reads_total")
        )
        say(f"{n_shared} of {n_large} large local reads were shared")
        return n_shared > 0.9 * n_large > 0

    rig.wait("the reads are shared", are_shared, 30)
    rig.on(rig.nodes[0], "qbd detach large")
    rig.qbd("volume delete large --now --yes")


def web_page(rig):
    def get_page():
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        try:
            with context.wrap_socket(socket.create_connection(("127.0.0.1", 7400))) as s:
                s.sendall(b"GET / HTTP/1.0\r\nHost: localhost:7400\r\n\r\n")
                return b" 200 " in s.recv(100)
        except OSError:
            return False

    command = blocks("Open the web page")[0]
    environment = os.environ | {"KUBECONFIG": rig.k.kubeconfig, "HOME": rig.test.dir}
    forwarder = rig.test.popen(["bash", "-c", command], env=environment)
    rig.wait("the page answers", get_page, 60)
    os.killpg(forwarder.pid, signal.SIGTERM)


def monitoring(rig):
    """The test scrapes as the ServiceMonitor says, because it has no Prometheus Operator."""
    for kind in "ServiceMonitor", "PrometheusRule":
        names = {"kind": kind, "plural": f"{kind.lower()}s"}
        schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        version = {"name": "v1", "served": True, "storage": True}
        spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": names}
        spec["versions"] = [version | {"schema": {"openAPIV3Schema": schema}}]
        definition = {"metadata": {"name": f"{names['plural']}.{spec['group']}"}, "spec": spec}
        rig.k.expect("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    rig.sh("kubectl wait --for condition=established crd --all")

    old = rig.uids()
    rig.sh(blocks("Monitor the cluster")[0])
    rig.wait_healthy(gone=old)

    def fetch(kind, *options):
        return json.loads(rig.sh(f"kubectl -n qbd get {kind} -o json {' '.join(options)}").stdout)

    (endpoint,) = fetch("servicemonitor/qbd")["spec"]["endpoints"]
    require("QbdError" in json.dumps(fetch("prometheusrule/qbd")["spec"]["groups"]), "no rules")

    def value_of(reference):
        secret = rig.k.call("GET", f"{SECRETS}/{reference['name']}")[1]
        return base64.b64decode(secret.get("data", {}).get(reference["key"], "")).decode()

    def targets():
        selector = ",".join(map("=".join, fetch("service/qbd-metrics")["spec"]["selector"].items()))
        return [pod["status"]["podIP"] for pod in fetch("pods", "-l", selector)["items"]]

    token = rig.wait("a token", lambda: value_of(endpoint["authorization"]["credentials"]))
    rig.wait("each manager is a target", lambda: len(targets()) == 3)
    context = ssl.create_default_context(cadata=value_of(endpoint["tlsConfig"]["ca"]["secret"]))
    for address in targets():
        name = endpoint["tlsConfig"]["serverName"]
        client = http.client.HTTPConnection(address, 7400)
        client.connect()
        client.sock = context.wrap_socket(client.sock, server_hostname=name)
        client.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
        require(b"qbd_health" in client.getresponse().read(), f"{address} has no metrics")


def dead_daemon(rig):
    node = rig.nodes[1]
    pid_file = f"/var/lib/qbd/run/{node.name}-disk1.pid"
    old = rig.on(node, f"cat {pid_file}").stdout
    rig.on(node, f"kill -9 {old.split()[0]}")
    rig.wait("the replica runs again", lambda: rig.on(node, f"cat {pid_file}").stdout != old)
    rig.wait_for_log(node, f"{node.name}-disk1 info: ")
    rig.wait_healthy()

    refusal = rig.on(node, "qbd cluster stop", check=False).stderr
    require("stop its container" in refusal, refusal)


def upgrade(rig):
    old = rig.uids()
    rig.sh(replace(blocks("Upgrade")[0], GUIDE_IMAGE, NEXT_IMAGE))
    rig.wait_healthy(gone=old)
    require(sorted(turns(rig)) == [node.name for node in rig.nodes], turns(rig))

    def images():
        return [pod["spec"]["containers"][0]["image"] for pod in rig.pods("guard").values()]

    rig.wait("the guards have the new image", lambda: images() == [NEXT_IMAGE] * 3)


def upgrade_to_another_directory(rig):
    command = replace(blocks("Upgrade")[0], GUIDE_IMAGE, NEXT_IMAGE)
    for value in "storage.directory", "node.qbdDir":
        changed = replace(command, "--set ", f"--dry-run=server --set {value}=/var/lib/new --set ")
        refusal = rig.sh(changed, check=False).stderr
        require(f"Set {value} again" in refusal, f"the upgrade changes {value}: {refusal}")


def wait_for_advice_on_host(rig, living):
    """Nothing marks the pods of a dead node here, so kubectl must not choose the pod itself."""

    def advice():
        output = rig.on(living, "qbd status --json", check=False).stdout
        problems = json.loads(output)["problems"] if output else []
        return [p["advice"] for p in problems if p["code"] == "host_down"]

    return rig.wait("the status names the host", advice)[0]


def rollback_of_broken_upgrade(rig):
    """A pod that is never replaced creates its guard while the chart has the broken image."""
    broken = "localhost/qbd:missing"

    def nodes_with_broken(component):
        """A new pod has no node until the scheduler has seen it."""
        specs = [pod["spec"] for pod in rig.pods(component).values() if "nodeName" in pod["spec"]]
        return [spec["nodeName"] for spec in specs if spec["containers"][0]["image"] == broken]

    upgrade_only = blocks("Upgrade")[0].partition("kubectl")[0]
    rig.sh(replace(upgrade_only, GUIDE_IMAGE, broken))
    first = rig.wait("a pod has the broken image", lambda: nodes_with_broken("storage"))
    other = next(node for node in rig.nodes if node.name not in first)

    text = wait_for_advice_on_host(rig, other)
    require("Its pod is restarting" in text, text)

    template = "cat /etc/qbd-pod/guard.yaml"
    rig.wait("an old pod has the new template", lambda: broken in rig.on(other, template).stdout)
    rig.sh(f"kubectl cordon {other.name}; kubectl -n qbd delete pod qbd-guard-{other.name}")

    # The pod creates its guard at once only if it has seen the cordon.
    time.sleep(12)
    rig.sh(f"kubectl uncordon {other.name}")
    rig.wait("its guard has the broken image", lambda: nodes_with_broken("guard"), 400)
    require(nodes_with_broken("storage") == first, "the upgrade has continued")

    rig.sh("helm rollback qbd --namespace qbd")
    rig.wait_healthy()
    wait_for_budget(rig, 1, "may stop")


def deletion_of_all_pods(rig):
    old, n_turns = rig.uids(), len(turns(rig))
    rig.sh("kubectl -n qbd delete pods --all --wait=false")
    rig.wait_healthy(gone=old)
    require(len(turns(rig)) == n_turns + 3, turns(rig))


def forced_deletion_of_all_pods(rig):
    old = rig.uids()
    rig.sh("kubectl -n qbd delete pods --all --force")
    rig.wait_healthy(gone=old)


def evict_guard(rig, node):
    name = f"qbd-guard-{node.name}"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    return rig.k.call("POST", f"{PODS}/{name}/eviction", eviction)[0]


def wait_for_budget(rig, n_allowed, reason):
    def is_expected():
        status, budget = rig.k.call("GET", BUDGET)
        return (
            status == 200
            and budget["status"].get("observedGeneration") == budget["metadata"]["generation"]
            and budget["status"]["disruptionsAllowed"] == n_allowed
            and reason in budget["metadata"]["annotations"]["csi.qbd/reason"]
        )

    rig.wait(f"the budget allows {n_allowed} evictions: {reason}", is_expected, 400)


def drain_and_reboot(rig):
    _, second, third = rig.nodes
    drain, uncordon, _ = (text.replace("node-2", third.name) for text in blocks("Reboot a node"))

    # A volume with one replica blocks the drain of its own node, and of no other.
    rig.qbd("volume create single 8M --replicas 1")
    (holder,) = rig.wait("a node has a hold", lambda: list(rig.pods("hold")))
    rig.wait("the hold runs", lambda: has_condition(rig.pods("hold")[holder], "Ready"))
    wait_for_budget(rig, 1, "may stop")

    # The drain evicts the guard. That returns at once only if the pod has seen the cordon.
    blocked = rig.sh(f"{drain.strip().replace(third.name, holder)} --timeout 12s", check=False)
    require("disruption budget" in blocked.stderr, f"the drain is not blocked: {blocked}")
    rig.sh(uncordon.replace(third.name, holder))
    rig.qbd("volume delete single --now --yes")
    rig.wait("the hold has ended", lambda: not rig.pods("hold"))

    wait_for_budget(rig, 1, "may stop")
    rig.sh(drain)
    require(evict_guard(rig, second) == 429, "two nodes can be drained at once")

    third.power_off()
    rig.require_writes()
    wait_for_budget(rig, 0, "must not stop")
    advice = wait_for_advice_on_host(rig, second)
    require("kubectl get pods" in advice, advice)

    third.boot()
    rig.wait_healthy()
    require(evict_guard(rig, second) == 429, "the drained node does not count")
    rig.sh(uncordon)
    wait_for_budget(rig, 1, "may stop")


def late_drive(rig):
    """The node mounts its drive after the pod has started."""
    node = rig.nodes[1]
    data, drive = f"{node.dir}/var/lib/qbd-data", f"{node.dir}/drive"
    node.power_off()
    os.rename(data, drive)
    node.boot()

    rig.wait_for_log(node, "Mount that disk on the node")
    node.run("mount", "--bind", drive, "/var/lib/qbd-data")
    rig.wait_healthy()

    node.power_off()
    os.rename(drive, data)
    node.boot()
    rig.wait_healthy()


def hung_drive(rig):
    """The writer's node gets a new front end, although its replica can neither end nor start."""
    node = rig.nodes[0]
    old = rig.pod_name(node)
    run(["fsfreeze", "--freeze", rig.drive])
    try:
        rig.require_writes()
        rig.sh(f"kubectl -n qbd delete pod {old} --wait=false")
        rig.wait("the pod is replaced", lambda: rig.pod_name(node) not in (None, old), 500)
        rig.wait_for_log(node, f"starting {node.name}-frontend")
        rig.require_writes()
        require(not rig.is_ready(node), "the pod is ready without its replica")
    finally:
        run(["fsfreeze", "--unfreeze", rig.drive])

    rig.wait("the pod is ready", lambda: rig.is_ready(node))
    rig.qbd(f"disk drain {node.name}-disk1 --cancel", check=False)
    rig.wait_healthy()


def lost_secrets(rig):
    def password():
        status, secret = rig.k.call("GET", f"{SECRETS}/qbd-login")
        return status == 200 and base64.b64decode(secret["data"]["password"])

    old = password()
    rig.sh("kubectl -n qbd delete configmap/qbd-cluster secret/qbd-login secret/qbd-storage-token")
    rig.wait("the login is replaced", lambda: password() not in (False, old))
    controller_creates_volume(rig, "second")


def fourth_node(rig):
    rig.add_nodes(1)
    rig.wait_healthy()


def wiped_node(rig):
    node = rig.nodes[2]
    node.power_off()
    shutil.rmtree(node.dir)
    node.boot()

    rig.wait_for_log(node, "admit it again with: ")
    require(not os.listdir(f"{node.dir}/var/lib/qbd-data"), "it has formatted a disk by itself")
    rig.admit_again(node)
    rig.wait_for_log(node, "qbd rebuild DISK replaces it")

    rig.sh(replace(blocks("Return a wiped node")[0], "node-2", node.name).replace(" -it", ""))
    rig.wait_healthy()
    roles = {host["name"]: host["role"] for host in rig.json("host list")}
    require(list(roles.values()).count("manager") == 3, roles)


def wait_until_no_daemon_runs(rig):
    def has_daemon(node):
        return glob.glob(f"{node.dir}/var/lib/kubelet/pods/*/volumes/*empty-dir/scratch")

    # A pod that waited for its turn would need more time than this.
    rig.wait("all pods have ended", lambda: not any(map(has_daemon, rig.nodes)), 110)


def uninstallation(rig):
    rig.sh(*blocks("Uninstall"))
    wait_until_no_daemon_runs(rig)
    rig.wait("no object is left", lambda: not rig.sh("kubectl -n qbd get pods,secrets,pdb").stdout)

    rig.install()
    rig.wait_healthy()
    controller_creates_volume(rig, "third")


def deleted_namespace(rig):
    """One node is off meanwhile. It must not keep the others from starting."""
    rig.sh("kubectl delete namespace qbd --wait=false")
    wait_until_no_daemon_runs(rig)

    # Without a change, Kubernetes looks at the namespace only after half of the grace period.
    def is_gone():
        patch = {"metadata": {"annotations": {"test": os.urandom(4).hex()}}}
        return rig.k.call("PATCH", "/api/v1/namespaces/qbd", patch)[0] == 404

    rig.wait("the namespace is gone", is_gone)

    last = rig.nodes[-1]
    last.power_off()
    rig.install()
    rig.require_writes()
    last.boot()
    rig.wait_healthy()


STEPS = [
    installation,
    large_reads_share_memory,
    web_page,
    dead_daemon,
    upgrade,
    upgrade_to_another_directory,
    rollback_of_broken_upgrade,
    deletion_of_all_pods,
    forced_deletion_of_all_pods,
    drain_and_reboot,
    late_drive,
    hung_drive,
    lost_secrets,
    monitoring,
    fourth_node,
    wiped_node,
    uninstallation,
    deleted_namespace,
]


def scenario(t):
    with Rig(t) as rig:
        for step in STEPS:
            say(f"==== {step.__name__.replace('_', ' ')}")
            step(rig)
            rig.require_writes()

        rig.writer.finish()
        verify(rig.uri, t.path("model"))
        rig.qbd("scrub --now")


if __name__ == "__main__":
    namespace_nodes.prepare()
    main(scenario)
