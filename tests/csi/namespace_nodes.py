# SPDX-License-Identifier: Apache-2.0
"""A Kubernetes cluster whose nodes are real kubelets, each in namespaces of its own.

The nodes share this machine's kernel, so they need no emulator and may lack the nbd driver. The API
server has the authorizer and the admission plugins that confine a kubelet to its own node.
"""
import contextlib
import glob
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tarfile
from pathlib import Path

import kube
import kubelet_vm
from hosts import ip, plug_in
from machine import create_network
from node_vm import FILE_SYSTEM_PROGRAMS, install, install_busybox, write
from qbdtest import BIN, SKIPPED, require, run, say, wait_until

PROGRAMS = ["helm", "kubectl", "kube-controller-manager", "kube-scheduler", "kubelet", "socat"]
CONTROLLERS = """daemonset deployment replicaset statefulset disruption garbagecollector namespace
    serviceaccount root-ca-cert-publisher podgc attachdetach persistentvolume-binder pvc-protection
    pv-protection endpointslice""".split()
# The address of the service "kubernetes". No kube-proxy runs, so the switch has it.
API_ADDRESS = "10.96.0.1"
N_NODES_MAX = 5
IMAGE, NEXT_IMAGE, IDLE_IMAGE = "localhost/qbd:first", "localhost/qbd:next", "localhost/idle:test"
SIDECARS = "provisioner attacher resizer snapshotter healthMonitor".split()
QBD_PROGRAMS = "qbd qbd-csi qbd-manager qbd-nbdserver qbd-replica".split()
ACCOUNTS = {
    "etc/passwd": "root:x:0:0::/:\nqbd:x:7400:7400::/:\nqbd-manager:x:7401:7401::/:\n",
    "etc/group": "root:x:0:\nqbd:x:7400:\nqbd-manager:x:7401:\nqbd-clients:x:7402:qbd\n",
}

CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{idle}"
  disable_apparmor = true
  restrict_oom_score_adj = true
  cni = {{ bin_dir = "{cni}", conf_dir = "/var/lib/cni-config" }}
"""
KUBELET = {
    "enableServer": True,
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "failSwapOn": False,
    "evictionHard": {"memory.available": "1Mi"},
    "imageGCHighThresholdPercent": 100,
    "nodeStatusUpdateFrequency": "10s",
    "syncFrequency": "10s",
}
# kubelet writes these settings of the kernel unless it finds the values that it wants.
START = """
set -e
hostname $NODE
for dir in run var/lib var/log; do mount --rbind $DIR/$dir /$dir; done
for setting in kernel/panic=10 kernel/panic_on_oops=1 vm/overcommit_memory=1 vm/panic_on_oom=0 \\
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp /run/setting.XXXXXX)
    echo ${setting#*=} >$file
    [ ! -e /proc/sys/${setting%=*} ] || mount --bind $file /proc/sys/${setting%=*}
done
echo 1 >/proc/sys/net/ipv4/ip_forward
mount --make-rshared /

containerd --config $DIR/containerd.toml >/var/log/containerd.log 2>&1 &
until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.1; done
ctr -n k8s.io images import $IMAGES >/dev/null
kubelet --config $DIR/kubelet.json --kubeconfig $DIR/kubeconfig --node-ip $ADDRESS \\
    --housekeeping-interval 1m >/var/log/kubelet.log 2>&1 &
wait
"""


def prepare():
    """Call it first. It moves the test into a network namespace, which reaches no mirror."""
    kube.require_programs(*PROGRAMS)
    for package in "containerd", "runc", "etcd-server", "containernetworking-plugins":
        kube.unpack(package)
    if os.geteuid() != 0:
        print("SKIP: kubelet needs root")
        sys.exit(SKIPPED)
    create_network()


def install_qbd(root, build=BIN):
    """The files of a small image. It has the programs of a build, and busybox for the rest."""
    install_busybox(root)
    install(root, [f"{build}/{name}" for name in QBD_PROGRAMS] + FILE_SYSTEM_PROGRAMS)
    for path, text in ACCOUNTS.items():
        write(root, path, text)
    os.symlink("/bin/busybox", f"{root}/usr/bin/env")
    os.makedirs(f"{root}/var")
    os.symlink("../run", f"{root}/var/run")


def write_images(t, builds):
    """The idle image ignores its arguments, so it also stands in for the sidecars."""
    install_busybox(t.path("idle-image"))
    images = [("idle-image", [IDLE_IMAGE], kubelet_vm.PAUSE)]
    for i, (build, tags) in enumerate(builds.items()):
        install_qbd(t.path(f"qbd-image-{i}"), build)
        images.append((f"qbd-image-{i}", tags, []))

    manifest = []
    with tarfile.open(t.path("images.tar"), "w") as archive:
        for name, tags, entry_point in images:
            layer = shutil.make_archive(t.path(name), "tar", t.path(name))
            digest = run(["sha256sum", layer]).stdout.split()[0]
            config = {
                "architecture": "amd64",
                "os": "linux",
                "config": {"Entrypoint": entry_point, "Env": ["PATH=/usr/sbin:/usr/bin:/bin"]},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
            }
            archive.add(layer, f"{name}.tar")
            kubelet_vm.add_bytes(archive, f"{name}.json", json.dumps(config).encode())
            manifest.append({"Config": f"{name}.json", "RepoTags": tags, "Layers": [f"{name}.tar"]})
        kubelet_vm.add_bytes(archive, "manifest.json", json.dumps(manifest).encode())
    return t.path("images.tar")


class SecureControlPlane(kube.ControlPlane):
    """`node_tokens` maps the name of each possible node to the credential of its kubelet."""

    SECURITY = [
        "--authorization-mode=Node,RBAC",
        "--enable-admission-plugins=NodeRestriction",
        "--disable-admission-plugins=TaintNodesByCondition",
        "--kubelet-preferred-address-types=InternalIP",
        "--feature-gates=MutatingAdmissionPolicy=true",
        "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
    ]

    def __init__(self, t):
        names = [f"node-{number}" for number in range(1, N_NODES_MAX + 1)]
        self.node_tokens = {name: secrets.token_hex(16) for name in names}
        super().__init__(t, namespace="apps", address=API_ADDRESS)

        listen = f"TCP-LISTEN:443,bind={API_ADDRESS},fork,reuseaddr"
        self.forwarder = t.popen(["socat", listen, f"TCP:127.0.0.1:{self.port}"])

    def _write_credentials(self):
        super()._write_credentials()
        with open(f"{self.dir}/tokens.csv", "a") as f:
            for name, token in self.node_tokens.items():
                f.write(f"{token},system:node:{name},{name},system:nodes\n")


class Node:
    """`dir` has the node's /run, /var/lib and /var/log, which outlast a reboot."""

    def __init__(self, t, k, number, images):
        self.test, self.k, self.images = t, k, images
        self.name, self.dir = f"node-{number}", t.path(f"node-{number}")
        self.pod_network = f"10.244.{number}.0/24"
        self.process = None

        holder = t.popen(["unshare", "--net", "sleep", "infinity"])
        _, self.address, self.enter = plug_in(holder.pid, number)
        ip("route add default via 192.0.2.1", self.enter)
        ip(f"route add {self.pod_network} via {self.address}")
        t.on_failure.append(self.show_logs)

    def _write_files(self):
        k = self.k
        cni = f"{kube.unpack('containernetworking-plugins')}/usr/lib/cni"
        addresses = {"type": "host-local", "subnet": self.pod_network}
        plugin = {"type": "ptp", "ipam": addresses | {"routes": [{"dst": "0.0.0.0/0"}]}}
        settings = KUBELET | {"tlsCertFile": k.cert, "tlsPrivateKeyFile": k.key}

        for path, text in {
            "containerd.toml": CONTAINERD.format(idle=IDLE_IMAGE, cni=cni),
            "kubelet.json": json.dumps(kubelet_vm.KUBELET | settings),
            "kubeconfig": k.kubeconfig_text(k.address, k.cert).replace(
                k.token, k.node_tokens[self.name]
            ),
            "var/lib/cni-config/pods.conflist": json.dumps(
                {"cniVersion": "0.3.1", "name": "pods", "plugins": [plugin]}
            ),
        }.items():
            write(self.dir, path, text)

    def boot(self):
        self._write_files()
        shutil.rmtree(f"{self.dir}/run", ignore_errors=True)
        for path in "run", "var/log":
            os.makedirs(f"{self.dir}/{path}", exist_ok=True)

        variables = {"NODE": self.name, "DIR": self.dir, "ADDRESS": self.address}
        variables |= {"IMAGES": self.images, "GOGC": "400"}
        unshare = "unshare --mount --pid --uts --ipc --fork --kill-child --mount-proc".split()
        self.process = self.test.popen(
            [*self.enter, *unshare, "sh", "-c", f"exec 2>>$DIR/var/log/boot.log\n{START}"],
            env=os.environ | variables,
            stderr=subprocess.DEVNULL,  # unshare complains when its child is killed.
        )

    def is_ready(self):
        require(self.process.poll() is None, f"{self.name} has ended")
        status, node = self.k.call("GET", f"/api/v1/nodes/{self.name}")
        return status == 200 and has_condition(node, "Ready")

    def _first_processes(self):
        with open(f"/proc/{self.process.pid}/task/{self.process.pid}/children") as f:
            return f.read().split()

    def run(self, *argv):
        """Runs a command among the node's mounts."""
        return run(["nsenter", "--mount", f"--target={self._first_processes()[0]}", *argv])

    def power_off(self):
        """Also removes the cgroups of its containers, which the whole machine shares."""
        if not self.process:
            return

        # Process 1 of the node ends only after all its other processes.
        for pid in self._first_processes():
            os.kill(int(pid), signal.SIGKILL)
        self.process.wait()
        self.process = None

        for task in glob.glob(f"{self.dir}/run/containerd/*.task/k8s.io/*"):
            name = f"k8s.io/{os.path.basename(task)}"
            for cgroup in glob.glob(f"/sys/fs/cgroup/*/{name}") + [f"/sys/fs/cgroup/{name}"]:
                with contextlib.suppress(OSError):
                    os.rmdir(cgroup)

    def show_logs(self):
        logs = glob.glob(f"{self.dir}/var/log/pods/qbd_*/qbd*/*.log")
        for path in glob.glob(f"{self.dir}/var/log/*.log") + logs:
            with contextlib.suppress(OSError), open(path, errors="replace") as f:
                lines = [line[:400].rstrip() for line in f.readlines()[-15:]]
                print(f"--- {path.removeprefix(self.test.dir)}", *lines, sep="\n", flush=True)


def has_condition(obj, kind):
    conditions = obj.get("status", {}).get("conditions") or []
    return any((c["type"], c["status"]) == (kind, "True") for c in conditions)


class Kubernetes:
    """Use it in a `with` statement. `nodes` has the nodes in the order of their numbers.

    `builds` maps directories with programs of qbd to the names of their images.
    """

    def __init__(self, t, builds=None):
        ip("address add 192.0.2.1/24 dev switch")
        ip(f"address add {API_ADDRESS}/32 dev switch")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")

        self.test, self.nodes = t, []
        self.k = SecureControlPlane(t)
        self.k.start_controllers(*CONTROLLERS)
        self.images = write_images(t, builds or {BIN: [IMAGE, NEXT_IMAGE]})

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        for node in self.nodes:
            node.power_off()

    def add_nodes(self, count):
        first = len(self.nodes) + 1
        new = [Node(self.test, self.k, first + i, self.images) for i in range(count)]
        self.nodes += new
        for node in new:
            node.boot()
        for node in new:
            self.wait(f"{node.name} is ready", node.is_ready)
        return new

    def wait(self, what, condition, timeout=300):
        def check():
            self.k.require_running()
            return condition()

        result = wait_until(what, check, timeout, 0.5)
        say(what)
        return result
