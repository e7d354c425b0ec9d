#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The chart and the programs of the last release are upgraded by the guide.

Three writers verify their data meanwhile. One uses a socket of a storage node. The others are pods
with a claim of their own and with a shared claim. They run on a client node, which is a virtual
machine with the kernel's nbd driver and NFS client, and with kube-proxy.
"""
import concurrent.futures
import contextlib
import os
import shutil

import kube

import kubelet_vm
import namespace_nodes
import network_vm
import shares
from csitest import CallError
from guide_steps import blocks, replace
from kubelet_vm import BUSYBOX_IMAGE, KubeletVm
from namespace_nodes import IMAGE, NEXT_IMAGE, has_condition, install_qbd
from node_vm import install, write
from pods_rig import GUIDE_IMAGE, Rig
from qbdtest import BIN, main, require, run, say, verify
from sidecars import ATTACHMENTS, VOLUMES
from test_kubelet import claim, pod_of
from upgrades import SOURCE, build_baseline, last_release
from vm import Kernel

SWITCH = "192.0.2.1"
APPS = "/api/v1/namespaces/apps"
IO_ERRORS = "I/O error|EXT4-fs (error|warning)"
CLAIMS = {"own": "ReadWriteOnce", "shared": "ReadWriteMany"}

# It checks the lines of its predecessor, and then reports each line that it has synced. The kernel
# fails a write through the locked descriptor if an NFS server has lost the lock.
WRITER = """
trap exit TERM
exec 3>>/data/lines && flock -n 3 || exit
n=$(wc -l </data/lines)
seq $n | cmp - /data/lines || exit
echo found $n
while n=$((n + 1)) && echo $n | dd conv=fsync status=none >&3; do
    echo synced $n
    sleep 1
done
exit 1
"""


class ClientNode(KubeletVm):
    """The chart's pod joins the cluster, so the guest itself does not."""

    more_programs, more_modules = ["kube-proxy", "nft"], network_vm.MODULES

    def __init__(self, t, k, old_build):
        super().__init__(t, None, k)
        network_vm.add_network(self.root, namespace_nodes.N_NODES_MAX + 1)
        install(f"{self.root}/images/busybox", ["flock"])

        # kube-proxy takes over the address of the service "kubernetes".
        config = k.kubeconfig_text(SWITCH, kubelet_vm.KUBELET["tlsCertFile"])
        write(self.root, "etc/kubernetes/kubeconfig", config)

        shutil.rmtree(f"{self.root}/images/driver")
        self._add_image("old", old_build)
        self._add_image("new", BIN)
        images = [(BUSYBOX_IMAGE, "busybox", kubelet_vm.PAUSE)]
        images += [(IMAGE, "old", []), (NEXT_IMAGE, "new", [])]
        kubelet_vm.write_images(f"{self.root}/images.tar", images)

    def _add_image(self, name, build):
        """The script of the NFS server needs Debian's programs instead of those of busybox."""
        image = f"{self.root}/images/{name}"
        install_qbd(image, build)
        for program in os.listdir(f"{network_vm.server_system()}/bin"):
            with contextlib.suppress(FileNotFoundError):
                os.remove(f"{image}/bin/{program}")
        network_vm.add_server(image)

    def start(self):
        self.boot(joins=False)
        self.sh(kubelet_vm.START + network_vm.START_PROXY, timeout=480)


class UpgradeRig(Rig):
    def __init__(self, t, old_tree):
        self.old_tree, self.old_build = old_tree, old_tree / "build/release/bin"
        super().__init__(t, {self.old_build: [IMAGE], BIN: [NEXT_IMAGE]})
        self.writers, self.sidecars = [], None

    def use_chart_of(self, tree):
        os.remove(self.test.path("tools"))
        os.symlink(tree / "tools", self.test.path("tools"))

    def step_sidecars(self):
        """Like the real sidecars, it repeats a failed call, also at the next controller."""
        if not self.sidecars and (controller := self.find_controller()):
            self.sidecars = shares.ProtectingSidecars(self.k, controller)
        try:
            if self.sidecars:
                self.sidecars.step()
        except CallError as e:
            say(f"sidecar: {e}")
            self.sidecars = None

    def wait(self, what, condition, timeout=600):
        """The sidecars work meanwhile, and no writer may end."""

        def check():
            self.step_sidecars()
            for name in self.writers:
                status = self.k.get(f"{APPS}/pods/{name}")["status"]
                require(status["phase"] in ("Pending", "Running"), f"{name} has ended: {status}")
            return condition()

        return super().wait(what, check, timeout)

    def sh_with_sidecars(self, script):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            command = pool.submit(self.sh, script)
            self.wait(f"'{script.split(' --')[0]}' ends", command.done, 1000)
            command.result()

    def start_pod(self, name):
        pod = pod_of(name, WRITER)
        pod["spec"]["nodeName"] = self.vm.name
        pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = name
        self.k.create(pod)
        self.writers.append(name)

    def count(self, name, word):
        """Returns the last number that a writer has reported with this word, or 0."""
        uid = self.k.get(f"{APPS}/pods/{name}")["metadata"]["uid"]
        log = f"/var/log/pods/apps_{name}_{uid}/main/0.log"
        words = self.vm.sh(f"grep -s ' F {word} ' {log} | tail -n 1").stdout.split()
        return int(words[-1]) if words else 0

    def wait_for_writes(self, when):
        for name in self.writers:
            target = self.count(name, "synced") + 3
            self.wait(f"{name} writes {when}", lambda: self.count(name, "synced") >= target, 900)
        self.vm.sh(f"! dmesg | grep -E '{IO_ERRORS}|lost .* locks'")
        self.require_writes()

    def wait_until_all_pods_have(self, image):
        def is_done(pod):
            is_staying = "deletionTimestamp" not in pod["metadata"]
            has_image = pod["spec"]["containers"][0]["image"] == image
            return is_staying and has_image and has_condition(pod, "Ready")

        def are_done():
            pods = self.k.get("/api/v1/pods")["items"]
            is_complete = all(self.is_ready(self.vm, kind) for kind in ("client", "node"))
            own = [pod for pod in pods if pod["metadata"]["namespace"].startswith("qbd")]
            return is_complete and all(map(is_done, own))

        self.wait(f"all pods of qbd run {image}", are_done, 1200)


def let_servers_run_on_guest(rig):
    """Both charts put the NFS servers on storage nodes, which may lack the nbd driver here.

    They also start during the guest's drain, as they would on another node.
    """
    kind = {"apiVersion": "admissionregistration.k8s.io/v1beta1", "metadata": {"name": "guest"}}
    pods = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}
    patch = f"""[
        JSONPatch{{op: "remove", path: "/spec/nodeSelector"}},
        JSONPatch{{op: "add", path: "/spec/nodeName", value: "{rig.vm.name}"}}
    ]"""
    spec = {
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": shares.NAMESPACE}},
            "resourceRules": [pods | {"operations": ["CREATE"]}],
        },
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}],
    }
    rig.k.create(kind | {"kind": "MutatingAdmissionPolicy", "spec": spec})
    rig.k.create(kind | {"kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": "guest"}})


def tell_proxy_of_api_server(rig):
    metadata = {"name": "test", "namespace": "default"}
    metadata["labels"] = {"kubernetes.io/service-name": "kubernetes"}
    endpoints = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata}
    endpoints |= {"addressType": "IPv4", "endpoints": [{"addresses": [SWITCH]}]}
    rig.k.create(endpoints | {"ports": [{"name": "https", "port": rig.k.port}]})


def installation_of_the_last_release(rig):
    rig.vm = ClientNode(rig.test, rig.k, rig.old_build)
    let_servers_run_on_guest(rig)
    tell_proxy_of_api_server(rig)
    rig.vm.start()
    rig.add_nodes(3)

    rig.sh(*blocks("Choose the storage nodes"))
    rig.use_chart_of(rig.old_tree)
    rig.install("--set storage.labeledNodesOnly=true")
    rig.wait_healthy()
    rig.wait_until_all_pods_have(IMAGE)
    version = run([rig.old_build / "qbd", "--version"]).stdout.strip()
    require(version in rig.qbd("--version").stdout, f"the pods do not run {version}")


def writers_start(rig):
    for name, mode in CLAIMS.items():
        wanted = claim() | {"metadata": {"name": name}}
        wanted["spec"]["accessModes"] = [mode]
        rig.k.create(wanted)
        rig.start_pod(name)
    rig.start_writer(rig.nodes[0])
    rig.wait_for_writes("with the last release")


def upgrade(rig):
    rig.use_chart_of(SOURCE)
    rig.sh_with_sidecars(replace(blocks("Upgrade")[0], GUIDE_IMAGE, NEXT_IMAGE))
    rig.wait_until_all_pods_have(NEXT_IMAGE)

    rig.wait_healthy()
    rig.wait_for_writes("after the upgrade")

    # The attacher may publish a volume again at any time.
    rig.sidecars = None
    rig.wait("the sidecars use the new controller", lambda: rig.sidecars)
    for attachment in rig.k.get(ATTACHMENTS)["items"]:
        volume = rig.k.get(f"{VOLUMES}/{attachment['spec']['source']['persistentVolumeName']}")
        rig.sidecars.attach(attachment, volume)

    def claims():
        return {volume["claim"] for volume in rig.json("volume list")}

    rig.wait("the volumes name their claims", lambda: claims() == {"", "apps/own", "apps/shared"})


def level_rises(rig):
    hosts = {host["name"] for host in rig.json("host list")}
    require(hosts == {node.name for node in [*rig.nodes, rig.vm]}, hosts)

    rig.qbd("cluster upgrade")
    rig.wait_healthy()
    rig.wait_for_writes("at the new format level")


def drain_keeps_the_data(rig):
    synced = {name: rig.count(name, "synced") for name in CLAIMS}
    drain, uncordon, _ = (text.replace("node-2", rig.vm.name) for text in blocks("Reboot a node"))
    rig.writers = []
    rig.sh_with_sidecars(f"{drain.strip()} --force")  # No controller owns the writers.
    rig.wait("no volume is attached", lambda: not rig.k.get(ATTACHMENTS)["items"])
    rig.sh(uncordon)

    # A writer that ends while its server restarts gives up its lock, which the kernel logs as lost.
    rig.vm.sh(f"! dmesg -c | grep -E '{IO_ERRORS}'")

    for name in CLAIMS:
        rig.start_pod(name)
    rig.wait_for_writes("after the drain")
    for name, count in synced.items():
        found = rig.count(name, "found")
        require(found >= count, f"{name} has synced {count} lines, but only {found} are there")
        say(f"all {count} synced lines of {name} are there")


def new_mount_outlives_its_server(rig):
    rig.sh_with_sidecars(f"kubectl --namespace {shares.NAMESPACE} delete pods --all")
    rig.wait_for_writes("to the next server")


STEPS = [
    installation_of_the_last_release,
    writers_start,
    upgrade,
    level_rises,
    drain_keeps_the_data,
    new_mount_outlives_its_server,
]


def scenario(t):
    # These downloads come first, because the test's network namespace reaches no mirror.
    kube.require_programs("kube-proxy")
    Kernel()
    network_vm.server_system()
    old_tree = build_baseline(t, last_release())
    namespace_nodes.prepare()

    with UpgradeRig(t, old_tree) as rig:
        for step in STEPS:
            say(f"==== {step.__name__.replace('_', ' ')}")
            step(rig)

        rig.writer.finish()
        verify(rig.uri, t.path("model"))
        rig.qbd("scrub --now")


if __name__ == "__main__":
    main(scenario)
