# SPDX-License-Identifier: Apache-2.0
"""Test helpers: the chart and a controller that serves shares, with the chart's own rights."""
import os
from pathlib import Path

import kube
from controller import api_address, credentials
from csitest import Driver
from sidecars import ATTACHMENTS, VOLUMES, Sidecars

NAMESPACE = "qbd-nfs"
CONTROLLERS = ["statefulset", "garbagecollector"]
SERVER_PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
POLICIES = f"/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/networkpolicies"
COLLECTIONS = {
    "volume": VOLUMES,
    "claim": f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims",
    "policy": POLICIES,
    "nodes": f"/api/v1/namespaces/{NAMESPACE}/configmaps",
    "service": f"/api/v1/namespaces/{NAMESPACE}/services",
    "pods": f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets",
}


def render(storage, *values):
    values += (
        f"managers={{{api_address(storage)}}}",
        "storageClass.parameters.replicas=1",
        "snapshots.enabled=false",
    )
    return kube.render(*(f"--set={value}" for value in values))


def mount_templates(k, directory):
    """Replaces each file atomically, as kubelet does."""
    for name, text in k.get("/api/v1/namespaces/qbd/configmaps/qbd-csi-shares")["data"].items():
        Path(directory, "new").write_text(text)
        os.rename(f"{directory}/new", f"{directory}/{name}")


def controller_token(k):
    path = "/api/v1/namespaces/qbd/serviceaccounts/qbd-csi-controller/token"
    return k.expect("POST", path, {"spec": {"expirationSeconds": 86400}})["status"]["token"]


def start_controller(t, k, storage, *more_options):
    os.mkdir(t.path("templates"))
    mount_templates(k, t.path("templates"))
    options = ["--managers", api_address(storage), "--credentials", credentials(t, storage)]
    options += ["--share-templates", t.path("templates"), *more_options]
    return Driver(t, "controller", *options, env=k.pod_environment())


def server_objects(k, share):
    """Returns the objects of a share's server that exist, by the keys of COLLECTIONS."""
    replies = {key: k.call("GET", f"{path}/qbd-{share}") for key, path in COLLECTIONS.items()}
    return {key: obj for key, (status, obj) in replies.items() if status == 200}


class ProtectingSidecars(Sidecars):
    """Like the real attacher, it keeps a PersistentVolume until that has no attachment."""

    FINALIZER = "external-attacher/csi-qbd"

    def _set_finalizers(self, volume, finalizers):
        metadata = {"finalizers": finalizers}
        self.k.expect("PATCH", f"{VOLUMES}/{volume['metadata']['name']}", {"metadata": metadata})

    def attach(self, attachment, volume):
        finalizers = volume["metadata"].get("finalizers", [])
        self._set_finalizers(volume, sorted({*finalizers, self.FINALIZER}))
        super().attach(attachment, volume)

    def step(self):
        super().step()
        attachments = self.k.get(ATTACHMENTS)["items"]
        used = {a["spec"]["source"]["persistentVolumeName"] for a in attachments}
        for volume in self.k.get(VOLUMES)["items"]:
            finalizers = volume["metadata"].get("finalizers", [])
            if self.FINALIZER in finalizers and volume["metadata"]["name"] not in used:
                self._set_finalizers(volume, [f for f in finalizers if f != self.FINALIZER])
