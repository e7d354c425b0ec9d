# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the chart runs qbd itself on the nodes of namespace_nodes.py."""
import base64
import contextlib
import json
import os
from pathlib import Path

import kube
import yaml
from csitest import Client
from guide_steps import blocks, replace
from namespace_nodes import IDLE_IMAGE, IMAGE, SIDECARS, Kubernetes, has_condition
from qbdtest import require, run, say

PODS = "/api/v1/namespaces/qbd/pods"
SECRETS = "/api/v1/namespaces/qbd/secrets"
VERSION = yaml.safe_load(Path(kube.CHART, "Chart.yaml").read_text())["appVersion"]
GUIDE_IMAGE = f"registry.example.com/qbd:{VERSION}"
# The nodes cannot fetch the sidecars, and the disks are small.
VALUES = {
    "sidecars": {name: IDLE_IMAGE for name in SIDECARS},
    "storage": {
        "capacity": "1G",
        "options": ["--wal-size=64M", "--extent-size=64M"],
        "resources": {"requests": {"cpu": "1m", "memory": "1Mi"}},
    },
}


class Rig(Kubernetes):
    def __init__(self, t, builds=None):
        super().__init__(t, builds)
        os.symlink(os.path.join(kube.HERE, "..", "..", "tools"), t.path("tools"))
        with open(t.path("test-values.json"), "w") as f:
            json.dump(VALUES, f)

        self.cluster = self.status = None
        t.on_failure.append(lambda: print(self.sh("kubectl get pods -A -o wide").stdout))
        t.on_failure.append(lambda: print(f"the last status: {json.dumps(self.status)}"))

    def sh(self, script, check=True):
        """Runs commands as the administrator of Kubernetes."""
        environment = os.environ | {"KUBECONFIG": self.k.kubeconfig, "HOME": self.test.dir}
        argv = ["bash", "-e", "-o", "pipefail", "-c", script]
        return run(argv, 900, check, cwd=self.test.dir, env=environment)

    def install(self, options=""):
        script = replace(blocks("Install")[0], GUIDE_IMAGE, IMAGE).rstrip()
        if self.k.call("GET", "/api/v1/namespaces/qbd")[0] == 200:
            script = script[script.index("helm install") :]
        self.sh(f"{script} --values test-values.json {options}")

    def pods(self, component):
        """Maps the names of nodes to their pods."""
        pods = self.k.get(f"{PODS}?labelSelector=app.kubernetes.io/component%3D{component}")
        return {pod["spec"].get("nodeName"): pod for pod in pods["items"]}

    def pod_name(self, node, component="storage"):
        pod = self.pods(component).get(node.name)
        return pod and pod["metadata"]["name"]

    def uids(self, component="storage"):
        return {pod["metadata"]["uid"] for pod in self.pods(component).values()}

    def is_ready(self, node, component="storage"):
        pod = self.pods(component).get(node.name)
        return pod and has_condition(pod, "Ready") and "deletionTimestamp" not in pod["metadata"]

    def on(self, node, command, component="storage", check=True):
        pod = self.pod_name(node, component)
        return self.sh(f"kubectl -n qbd exec {pod} -- {command}", check)

    def qbd(self, arguments, check=True):
        """Runs the command as the guide says."""
        command = replace(blocks("Run qbd commands")[0], "qbd status", f"qbd {arguments}")
        return self.sh(replace(command, " -it", ""), check)

    def json(self, arguments):
        result = self.qbd(f"{arguments} --json", check=False)
        return json.loads(result.stdout) if result.stdout else None

    def find_controller(self):
        """Returns a client of the controller's socket, or None while no controller runs."""
        pods = self.pods("controller").values()
        uids = [pod["metadata"]["uid"] for pod in pods if has_condition(pod, "Ready")]
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                is_driver = (process / "cmdline").read_text().startswith("qbd-csi\0controller")
                if is_driver and any(uid in (process / "mountinfo").read_text() for uid in uids):
                    return Client(f"unix:{process}/root/csi/csi.sock")

    def wait_for_log(self, node, text, component="storage"):
        """Returns the last line of the pod's log that has the text."""

        def find():
            log = self.sh(f"kubectl -n qbd logs {self.pod_name(node, component)}", check=False)
            return next((line for line in log.stdout.splitlines()[::-1] if text in line), None)

        return self.wait(f"the pod on {node.name} logs '{text}'", find)

    def admit_again(self, node, component="storage"):
        """Runs the command in the log of a wiped node. The token must not be an argument."""
        line = self.wait_for_log(node, "admit it again with: ", component)
        traced = self.sh(f"set -x; {line.partition('admit it again with: ')[2]}")
        require("qbd1-" not in traced.stdout + traced.stderr, "the token is visible")

    def wait_healthy(self, nodes=None, gone=frozenset()):
        """`gone` has the UIDs of pods that must have been replaced."""
        nodes = nodes or self.nodes
        self.wait(
            "all storage pods are ready",
            lambda: not gone & self.uids() and all(self.is_ready(node) for node in nodes),
            600,
        )

        def is_healthy():
            self.status = status = self.json("status")
            return status and status["health"] == "ok" and status["frontends"]["up"] == len(nodes)

        self.wait("the cluster is healthy", is_healthy)

        self.require_no_secret_in_logs()
        cluster = self.status["cluster"]
        self.cluster = self.cluster or cluster
        require(cluster == self.cluster, f"the cluster {self.cluster} has become {cluster}")

    def require_no_secret_in_logs(self):
        every_pod = "-l app.kubernetes.io/name=qbd-csi --all-containers --ignore-errors --tail=-1"
        logs = self.sh(f"kubectl -n qbd logs {every_pod}", check=False).stdout
        status, login = self.k.call("GET", f"{SECRETS}/qbd-login")
        secrets = ["qbd1-", "PRIVATE KEY"]
        if status == 200:
            secrets.append(base64.b64decode(login["data"]["password"]).decode())
        require(not [secret for secret in secrets if secret in logs], "a log has a secret")

    @staticmethod
    def socket_uri(node):
        """The real path is too long for the address of a socket."""
        directory = os.open(f"{node.dir}/run/qbd/volumes", os.O_PATH)
        return f"nbd+unix:///?socket=/proc/{os.getpid()}/fd/{directory}/db.sock"

    def start_writer(self, node, component="storage"):
        """It uses a socket of the node's front end, as a device would."""
        self.qbd("volume create db 64M --clients all")
        self.on(node, "qbd attach db --socket", component)

        self.uri = self.socket_uri(node)
        options = "--rate", 200, "--depth", 4, "--connections", 1, "--reconnect", 1200
        self.writer = self.test.load(self.uri, *options, seconds=7200)
        self.require_writes()

    def require_writes(self):
        self.writer.wait_progress(100, 120)
        say("the writer continues")
