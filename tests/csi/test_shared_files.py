#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Pods on two real kubelets share one claim, and keep their writes and locks when its server moves.

Each pod locks a file, appends synced lines through the locked descriptor, and reports each of them
to the test. The kernel fails such a write if the lock was lost. The server moves three times. First
its kubelet hangs, so that it is fenced while it serves. Then its pod is deleted, and then its node
loses its power. The driver's failover does all that, without a taint.

The claim has XFS and gets another device on each node, which is the hardest case for file handles.
Each move also changes the address from which the server sees a node.
"""
import concurrent.futures
import hashlib
import socket
import threading

import kube

import shares
from csitest import DRIVER_NAME, CallError, Client, mount
from guide_steps import shell
from hosts import Host
from kubelet_vm import DRIVER_IMAGE
from network_vm import NetworkVm
from qbdtest import MIB, main, require, say
from sidecars import ATTACHMENTS, VOLUMES
from test_kubelet import CLAIM, CONTROLLERS, KUBERNETES_PROGRAMS, PODS, Kubernetes, claim, pod_of
from vm import free_port

MORE_CONTROLLERS = [*shares.CONTROLLERS, "endpointslice", "taint-eviction-controller", "podgc"]
SIZE_MIB, NEW_SIZE_MIB = 300, 600
MOUNT = "$(awk '/pods.* nfs4 / { print $2; exit }' /proc/mounts)"
EXPORT = "$(awk '/^.dev.nbd.*pods/ { print $2; exit }' /proc/mounts)"
DEVICE = "$(awk '/^.dev.nbd.*pods/ { print $1; exit }' /proc/mounts)"

WRITER = """
exec 3>>/data/$(hostname) && flock -n 3 || exit
n=0
while n=$((n + 1)); do
    if echo $n | dd conv=fsync status=none >&3; then
        echo $(hostname) acknowledged $n
    else
        echo $(hostname) failed $n
    fi
    usleep 500000
done | nc $0 $1
"""
# It is root in its container, so it can use a low source port. It also tries to avoid the relay.
ATTACKER = """
trap exit TERM
while sleep 1; do
    timeout 5 nfs-cat "nfs://$0//secret?version=4&nfsport=7449" 2>/dev/null || echo refused
    timeout 5 nfs-cat "nfs://$1//secret?version=4&nfsport=2050" 2>/dev/null | sed s/pass/bypassed/
done
"""


class Reports:
    """`acknowledged` has the number of synced lines by node, and `failures` has whole reports."""

    def __init__(self):
        self.server = socket.create_server(("127.0.0.1", 0))
        self.acknowledged, self.failures = {}, []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            connection = self.server.accept()[0]
            threading.Thread(target=self._receive, args=[connection], daemon=True).start()

    def _receive(self, connection):
        with connection, connection.makefile() as lines:
            for node, kind, n in (line.split() for line in lines if line.endswith("\n")):
                if kind == "acknowledged":
                    self.acknowledged[node] = int(n)
                else:
                    self.failures.append((node, n))


class Rig(Kubernetes):
    def __init__(self, t):
        self.test, self.storage, self.k = t, Host(t, "host1"), kube.ControlPlane(t)
        self.storage.init(clients="")
        self.k.start_controllers(*CONTROLLERS, *MORE_CONTROLLERS)
        for obj in shares.render(self.storage, f"image={DRIVER_IMAGE}", "storageClass.fsType=xfs"):
            self.k.create(obj)
        controller = shares.start_controller(t, self.k, self.storage, "--pod-failover")
        self.sidecars = shares.ProtectingSidecars(self.k, controller)
        t.on_failure.append(self.show_events)

        ports = free_port(), free_port()
        self.nodes = [NetworkVm(t, self.storage, self.k, number, ports) for number in (1, 2)]
        self.first, self.second = self.nodes
        self.reports, self.enforces, self.share = Reports(), True, None
        self.writers = []  # The nodes that have the claim.

    def kubectl(self, command):
        say(command.strip())
        shell(self.test, command, KUBECONFIG=self.k.kubeconfig, HOME=self.test.dir)

    def wait(self, what, condition, timeout=300):
        """The policies are enforced meanwhile, and no write may fail."""

        def check():
            require(not self.reports.failures, f"writes have failed: {self.reports.failures}")
            policies = self.k.get(shares.POLICIES)["items"] if self.enforces else []
            pods = self.k.get(shares.SERVER_PODS)["items"]
            for node in self.nodes:
                node.enforce(policies, pods)
            return condition()

        return super().wait(what, check, timeout)

    def start_writer(self, node):
        pod = pod_of(f"writer-{node.name}", WRITER)
        pod["spec"] |= {"nodeName": node.name, "terminationGracePeriodSeconds": 1}
        port = self.reports.server.getsockname()[1]
        pod["spec"]["containers"][0]["command"] += [kube.USER_NETWORK_HOST, str(port)]

        self.reports.acknowledged[node.name] = 0
        self.writers.append(node)
        self.k.create(pod)

    def wait_for_writes(self, when):
        done = self.reports.acknowledged
        targets = {node.name: done[node.name] + 4 for node in self.writers}
        self.wait(
            f"the pods write {when}", lambda: all(done[n] >= targets[n] for n in targets), 600
        )

    def server_pod(self):
        return f"{shares.SERVER_PODS}/qbd-{self.share}-0"

    def address(self):
        return shares.server_objects(self.k, self.share)["service"]["spec"]["clusterIP"]

    def context(self, node):
        attachments = (a for a in self.k.get(ATTACHMENTS)["items"] if a["status"]["attached"])
        contexts = (
            a["status"]["attachmentMetadata"]
            for a in attachments
            if a["spec"]["nodeName"] == node.name
        )
        return next(context for context in contexts if context.get("share") == self.share)

    def wait_for_server(self, node):
        def runs():
            status, pod = self.k.call("GET", self.server_pod())
            is_there = status == 200 and pod["spec"].get("nodeName") == node.name
            return is_there and pod["status"]["phase"] == "Running"

        self.wait(f"the server runs on {node.name}", runs, 600)

    def mark_unreachable(self, node):
        """Kubernetes' own controller would also mark a guest that is only slow."""
        unknown = {"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"}
        path = f"/api/v1/nodes/{node.name}/status"
        self.k.expect("PATCH", path, {"status": {"conditions": [unknown]}})

    def require_all_writes(self):
        for name, count in dict(self.reports.acknowledged).items():
            found = self.first.sh(f"head -n {count} {MOUNT}/{name}", timeout=300).stdout.split()
            require(found == [str(n + 1) for n in range(count)], f"{name} of {count}: {found}")
            say(f"all {count} synced lines of {name} are there")

    def require_locks(self):
        """Each node asks for the lock of the other, and for one that is free."""
        for node, other in self.nodes, self.nodes[::-1]:
            node.sh(f"flock -n {MOUNT}/secret true", timeout=300)
            status = node.sh(f"flock -n -E 75 {MOUNT}/{other.name} true", check=False).returncode
            require(status == 75, f"{other.name} has lost its lock: {status}")
        say("each pod has its lock")


def nodes_start(rig):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        list(pool.map(NetworkVm.start, rig.nodes))
    rig.storage.qbd("volume", "create", "other", "8M", "--replicas", 1)
    rig.storage.qbd("volume", "allow", "other", rig.second.name)
    rig.second.sh("qbd attach other", timeout=300)
    for node in rig.nodes:
        rig.wait_for_driver(node.name)


def one_node_gets_the_claim(rig):
    rig.kubectl("kubectl cordon node1")
    wanted = claim()
    wanted["spec"]["accessModes"] = ["ReadWriteMany"]
    wanted["spec"]["resources"]["requests"]["storage"] = f"{SIZE_MIB}Mi"
    rig.k.create(wanted)
    name = rig.wait("the claim is bound", lambda: rig.k.get(CLAIM)["spec"].get("volumeName"))
    rig.share = rig.k.get(f"{VOLUMES}/{name}")["spec"]["csi"]["volumeHandle"]

    rig.start_writer(rig.second)
    rig.wait_for_server(rig.second)
    rig.wait_for_writes("on one node")
    rig.second.sh(f"echo password >{MOUNT}/secret")


def pods_share_the_claim(rig):
    rig.start_writer(rig.first)
    rig.wait_for_writes("to one claim")
    rig.require_locks()

    # The server records its clients on the volume, under the names that they have sent. Its
    # own cache does not notice that, so they are read on its node.
    records = rig.second.sh(f"find {EXPORT}/.qbd-nfs").stdout
    records += rig.first.sh("cat /proc/self/mountstats").stdout
    records += rig.second.sh("cat /var/log/pods/qbd-nfs*/nfs/0.log; dmesg").stdout
    for node in rig.nodes:
        identity, secret = rig.context(node)["machineName"].rsplit("-", 1)
        require(identity in records and secret not in records, f"{node.name}: {records}")


def server_is_fenced_while_it_serves(rig):
    """Both pods still have their connections to it, and must get none of its I/O errors."""
    rig.kubectl("kubectl uncordon node1; kubectl cordon node2")
    rig.second.sh("kill -STOP $(pidof kubelet)")
    rig.mark_unreachable(rig.second)

    rig.wait_for_server(rig.first)
    rig.second.sh("grep 'file system of .* has failed' /var/log/pods/qbd-nfs*/nfs/0.log")
    rig.wait_for_writes("after the fence")
    rig.require_locks()
    rig.require_all_writes()

    rig.second.sh("kill -CONT $(pidof kubelet)")
    rig.wait("the old mount is gone", lambda: not rig.second.holds("grep ^/dev/nbd /proc/mounts"))


def other_pods_cannot_read(rig):
    """Only the second node has the claim, and no policy is enforced.

    Both pods can read once a mount of 0.4 opens the share, which shows that their client works.
    """
    rig.first.sh("! grep nfs4 /proc/mounts")
    rig.enforces = False
    rig.wait("no policy is enforced", lambda: True)
    server = rig.k.get(rig.server_pod())["status"]["podIP"]
    for node in rig.nodes:
        container = {"name": "main", "image": DRIVER_IMAGE}
        container["command"] = ["bash", "-c", ATTACKER, rig.address(), server]
        spec = {"nodeName": node.name, "containers": [container]}
        metadata = {"name": f"attacker-{node.name}"}
        rig.k.create({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})

    def outputs():
        command = "cat /var/log/pods/qbd_attacker*/main/0.log"
        return [node.sh(command, check=False).stdout for node in rig.nodes]

    rig.wait("both attackers have tried", lambda: all(o.count("refused") >= 2 for o in outputs()))
    require(not any("password" in o for o in outputs()), f"a pod has read the claim: {outputs()}")
    require(not any("bypassed" in o for o in outputs()), "nfs-ganesha serves a pod directly")
    rig.second.sh("grep 'first call has no secret' /var/log/pods/qbd-nfs*/nfs/0.log")

    # The controller is given an attachment as version 0.4 has left it, of a node that is gone.
    name = "csi-" + hashlib.sha256(f"{rig.share}{DRIVER_NAME}old".encode()).hexdigest()
    source = {"persistentVolumeName": rig.k.get(CLAIM)["spec"]["volumeName"]}
    old = {"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment"}
    old["spec"] = {"attacher": DRIVER_NAME, "nodeName": "old", "source": source}
    status = {"attached": True, "attachmentMetadata": {"server": rig.address(), "share": rig.share}}
    rig.k.create(old | {"metadata": {"name": name}})
    rig.k.expect("PATCH", f"{ATTACHMENTS}/{name}/status", {"status": status})
    rig.wait("they read an open share", lambda: all("password" in o for o in outputs()))

    rig.k.expect("DELETE", f"{ATTACHMENTS}/{name}")
    rig.wait(
        "they are refused again",
        lambda: all(o.rpartition("password")[2].count("refused") >= 3 for o in outputs()),
    )
    rig.wait_for_writes("meanwhile")
    rig.enforces = True
    for node in rig.nodes:
        rig.k.expect("DELETE", f"{PODS}/attacker-{node.name}")


def claim_grows(rig):
    def size_mib():
        blocks_, block_bytes = rig.second.sh(f"stat -f -c '%b %S' {MOUNT}").stdout.split()
        return int(blocks_) * int(block_bytes) // MIB

    require(size_mib() <= SIZE_MIB, f"the file system has {size_mib()} MiB")
    patch = {"spec": {"resources": {"requests": {"storage": f"{NEW_SIZE_MIB}Mi"}}}}
    rig.k.expect("PATCH", CLAIM, patch)
    rig.wait("the file system has grown", lambda: size_mib() > NEW_SIZE_MIB * 0.8, 600)


def plugin_works_without_the_server(rig):
    """No node may take the server. The calls are the test's own, beside those of kubelet."""
    node = rig.first
    plugin = Client(node.forward("/var/lib/kubelet/plugins/csi.qbd/csi.sock"))
    request = {
        "volume_id": rig.share,
        "volume_capability": mount("xfs", "MULTI_NODE_MULTI_WRITER"),
        "publish_context": rig.context(node),
    }
    path = "/var/lib/kubelet/reader"
    for _ in range(2):
        plugin.NodePublishVolume(**request, target_path=path, readonly=True)
    plugin.refuses("ALREADY_EXISTS", "NodePublishVolume", **request, target_path=path)
    node.require_failure(f"grep password {path}/secret && touch {path}/new", "Read-only")
    stats = plugin.NodeGetVolumeStats(volume_id=rig.share, volume_path=path)
    require(stats.usage[0].total > SIZE_MIB * MIB and not stats.volume_condition.abnormal, stats)

    rig.old_device = node.sh(f"echo {DEVICE}").stdout.strip()
    rig.kubectl("kubectl cordon node1")
    rig.k.expect("DELETE", rig.server_pod())
    rig.wait("the server has ended", lambda: not node.holds("pidof ganesha.nfsd"))
    stats = plugin.NodeGetVolumeStats(volume_id=rig.share, volume_path=path)
    require(stats.volume_condition.abnormal, f"the server is away, but: {stats}")
    plugin.NodeUnpublishVolume(volume_id=rig.share, target_path=path)
    node.sh(f"test ! -e {path}")

    with concurrent.futures.ThreadPoolExecutor() as pool:
        call = pool.submit(plugin.NodePublishVolume, **request, target_path=path)
        rig.wait("a mount waits", lambda: node.holds("ls /var/lib/kubelet | grep -x reader"))
        pids = node.sh("pidof qbd-csi").stdout.split()
        node.sh(f"kill {min(pids, key=int)}")
        rig.wait("the plugin stops", lambda: not node.holds(f"test -e /proc/{min(pids, key=int)}"))
        require(isinstance(call.exception(), CallError), "the mount has succeeded")


def server_starts_on_the_other_node(rig):
    rig.kubectl("kubectl uncordon node2")
    rig.wait_for_server(rig.second)
    device = rig.second.sh(f"echo {DEVICE}").stdout.strip()
    require(device != rig.old_device, f"both nodes use {device}")
    rig.wait_for_writes("to the new server")
    rig.require_locks()
    rig.require_all_writes()


def node_of_the_server_is_lost(rig):
    rig.kubectl("kubectl uncordon node1; kubectl cordon node2")
    rig.nodes.remove(rig.second)
    rig.writers.remove(rig.second)
    rig.second.end()
    rig.mark_unreachable(rig.second)

    rig.wait_for_server(rig.first)
    rig.wait_for_writes("after the loss of a node")
    rig.require_all_writes()
    # The server holds the clients' locks as locks of open file descriptions.
    rig.first.sh(f'grep "OFDLCK.*WRITE.*:$(stat -c %i {MOUNT}/node1) " /proc/locks')
    rig.first.sh("! dmesg | grep -iE 'lost .* locks|lock reclaim failed'")
    free = f"flock -n {MOUNT}/node2 true"
    rig.wait("the lock of the lost pod is free", lambda: rig.first.holds(free))


def claim_is_deleted(rig):
    """Only the taint lets Kubernetes release the share from the lost node at once."""
    rig.kubectl("kubectl taint node node2 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute")
    rig.k.expect("DELETE", f"{PODS}/writer-node1")
    rig.wait("no volume is attached", lambda: not rig.k.get(ATTACHMENTS)["items"])
    rig.wait("the server is gone", lambda: not shares.server_objects(rig.k, rig.share))
    rig.first.sh("! grep -E 'nfs4|nbd' /proc/mounts")
    rig.k.expect("DELETE", CLAIM)
    rig.wait("the claim's volume is gone", lambda: not rig.k.get(VOLUMES)["items"])
    names = [volume["name"] for volume in rig.storage.json("volume", "list")]
    require(names == ["other"], f"volumes are left: {names}")


STEPS = [
    nodes_start,
    one_node_gets_the_claim,
    other_pods_cannot_read,
    pods_share_the_claim,
    server_is_fenced_while_it_serves,
    claim_grows,
    plugin_works_without_the_server,
    server_starts_on_the_other_node,
    node_of_the_server_is_lost,
    claim_is_deleted,
]


def scenario(t):
    rig = Rig(t)
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(rig)


if __name__ == "__main__":
    kube.require_programs("kubectl", "kube-proxy", *KUBERNETES_PROGRAMS)
    main(scenario)
