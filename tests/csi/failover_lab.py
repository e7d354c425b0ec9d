# SPDX-License-Identifier: Apache-2.0
"""The cluster of test_failover.py: a real API server with the chart's rights, and a real qbd.

No kubelet and no controller of Kubernetes runs. The test writes their objects and heartbeats.
"""
import datetime
import hashlib
import threading
import time

import kube
from controller import start_controller
from controller_lab import Lab, write_fails
from csitest import DRIVER_NAME
from qbdtest import SCALE, require, wait_until
from sidecars import ATTACHMENTS

HEARTBEAT_S = 1 * SCALE
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
NODES, PODS = "/api/v1/nodes", "/api/v1/namespaces/shop/pods"
VALUES = ["--set=image=qbd", "--set=managers={192.0.2.1:7400}", "--set=snapshots.enabled=false"]
WITNESSES = ["healthy-1", "healthy-2", "healthy-3"]


def new(kind, name, spec, version="v1", **metadata):
    return {
        "apiVersion": version,
        "kind": kind,
        "metadata": {"name": name} | metadata,
        "spec": spec,
    }


class Claim:
    """A bound claim. Without `source`, it has a new qbd volume."""

    def __init__(self, c, name, mode="ReadWriteOnce", source=None, **parameters):
        self.c, self.name, self.connection = c, name, None
        self.volume = {"persistentVolumeClaim": {"claimName": name}}
        if not source:
            self.id = c.lab.csi.create(name, parameters=parameters)
            source = {"csi": {"driver": DRIVER_NAME, "volumeHandle": self.id}}

        size = {"storage": "4Mi"}
        spec = {"accessModes": [mode], "resources": {"requests": size}, "volumeName": name}
        metadata = c.k.create(new("PersistentVolumeClaim", name, spec))["metadata"]
        owner = {key: metadata[key] for key in ("namespace", "name", "uid")}
        spec = {"accessModes": [mode], "capacity": size, "claimRef": owner} | source
        c.k.create(new("PersistentVolume", name, spec))

    def attach(self, node, host="n1", is_published=True):
        """Does what Kubernetes, the attacher and the node plugin do."""
        name = "csi-" + hashlib.sha256(f"{self.id}{DRIVER_NAME}{node}".encode()).hexdigest()
        self.attachment = f"{ATTACHMENTS}/{name}"
        source = {"persistentVolumeName": self.name}
        spec = {"attacher": DRIVER_NAME, "nodeName": node, "source": source}
        self.c.k.create(new("VolumeAttachment", name, spec, "storage.k8s.io/v1"))
        if is_published:
            self.publish(host)
        return self

    def publish(self, host):
        self.host, self.token = host, self.c.lab.csi.publish(self.id, host)
        status = {"attached": True, "attachmentMetadata": {"token": self.token}}
        self.c.k.expect("PATCH", f"{self.attachment}/status", {"status": status})
        self.connection = self.c.lab.connect(host, self.id, self.token)

    def wait_until_released(self):
        wait_until(f"{self.name} is released", lambda: not self.c.exists(self.attachment), 60, 0.1)
        if self.connection:
            self.require_fenced()

    def require_fenced(self):
        require(write_fails(self.connection), f"the old node can write to {self.name}")
        self.c.lab.require_refused(self.host, self.id, self.token)

    def require_untouched(self):
        require(not write_fails(self.connection), f"{self.name} was fenced")
        require("labels" not in self.c.k.get(self.attachment)["metadata"], f"{self.name} is marked")


class Cluster:
    """`controller` moves the pods. Its requests to the managers pass `lab.proxy`."""

    def __init__(self, t):
        self.t, self.k, self.lab = t, kube.ControlPlane(t, "shop"), Lab(t)
        self.k.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "qbd"}})
        for obj in kube.render(*VALUES):
            # The failover must not depend on the rights of the sidecars.
            if "Role" not in obj["kind"] or obj["metadata"]["name"] == "qbd-csi-failover":
                self.k.create(obj)

        self.beating = frozenset()
        for name in WITNESSES:
            self.add_node(name)
        threading.Thread(target=self._send_heartbeats, daemon=True).start()
        self.controller = self.start_controller([self.lab.proxy.address])

    def start_controller(self, addresses=None):
        options = ["--pod-failover", f"--heartbeat-ms={int(HEARTBEAT_S * 1000)}"]
        environment = self.k.pod_environment()
        driver = start_controller(
            self.t, *self.lab.storage, addresses=addresses, options=options, env=environment
        )
        self.t.on_failure.append(lambda: print(driver.log()[-6000:], flush=True))
        return driver

    def _send_heartbeats(self):
        """The nodes' clocks are years behind, which must not matter."""
        while True:
            now = datetime.datetime.now() - datetime.timedelta(days=1000)
            patch = {"spec": {"renewTime": now.strftime("%Y-%m-%dT%H:%M:%S.%fZ")}}
            try:
                for name in self.beating:
                    self.k.call("PATCH", f"{LEASES}/{name}", patch)
            except OSError:
                pass  # The test has ended the server.
            time.sleep(HEARTBEAT_S / 3)

    def add_node(self, name):
        self.k.create(new("Node", name, {}))
        self.k.create(new("Lease", name, {}, "coordination.k8s.io/v1", namespace="kube-node-lease"))
        self.revive(name)
        return name

    def set_ready(self, name, status):
        patch = {"status": {"conditions": [{"type": "Ready", "status": status}]}}
        self.k.expect("PATCH", f"{NODES}/{name}/status", patch)

    def silence(self, *names):
        self.beating -= set(names)

    def kill(self, name):
        self.silence(name)
        self.set_ready(name, "Unknown")

    def revive(self, name):
        self.set_ready(name, "True")
        self.beating |= {name}

    def remove_node(self, name):
        self.k.expect("DELETE", f"{LEASES}/{name}")
        self.k.expect("DELETE", f"{NODES}/{name}")
        self.silence(name)

    def clean_up(self):
        self.lab.proxy.hook = None
        self.k.expect("DELETE", ATTACHMENTS)
        self.k.expect("DELETE", PODS, {"gracePeriodSeconds": 0})
        for node in self.k.get(NODES)["items"]:
            if node["metadata"]["name"] not in WITNESSES:
                self.remove_node(node["metadata"]["name"])

    def add_pod(self, name, node, *volumes, owner="StatefulSet", finalizers=(), **spec):
        """A volume is a Claim, or the source of a volume. Returns the name."""
        sources = [getattr(volume, "volume", volume) for volume in volumes]
        spec |= {
            "nodeName": node,
            "containers": [{"name": "main", "image": "none"}],
            "volumes": [{"name": f"v{i}"} | source for i, source in enumerate(sources)],
        }
        reference = {"apiVersion": "apps/v1", "kind": owner, "name": "a", "uid": "1"}
        owners = [reference | {"controller": True}] if owner else []
        self.k.create(new("Pod", name, spec, ownerReferences=owners, finalizers=finalizers))
        return name

    def add_workload(self, name):
        """Returns a Claim. Its pod and its new node have the same name."""
        claim = Claim(self, name).attach(self.add_node(name))
        self.add_pod(name, name, claim)
        return claim

    def exists(self, path):
        status, reply = self.k.call("GET", path)
        require(status in (200, 404), reply)
        return status == 200

    def require_stays(self, *pods):
        for pod in pods:
            require("deletionTimestamp" not in self.k.get(f"{PODS}/{pod}")["metadata"], pod)

    def events(self, name, reason):
        selector = f"source=qbd-csi,involvedObject.name={name},reason={reason}"
        events = self.k.get(f"/api/v1/events?fieldSelector={selector}")["items"]
        return [event["message"] for event in events]

    def wait_for_event(self, pod, reason, words):
        def has_event():
            return any(words in message for message in self.events(pod, reason))

        wait_until(f"{pod} has the event {reason} with '{words}'", has_event, 60, 0.1)

    def wait_until_moved(self, pod, *claims):
        self.wait_for_event(pod, "Failover", "the pod was deleted")
        require(not self.exists(f"{PODS}/{pod}"), f"the pod {pod} still exists")
        for claim in claims:
            claim.wait_until_released()

    def move_another_pod(self, name):
        """Afterward, the controller has had time to act on everything that came before."""
        claim = self.add_workload(name)
        self.kill(name)
        self.wait_until_moved(name, claim)
