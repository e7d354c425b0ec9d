# SPDX-License-Identifier: Apache-2.0
"""Does the work of the provisioner, the attacher and the resizer, which are not packaged.

Each of these sidecars turns objects of the Kubernetes API into calls of the Controller service, and
stores the results in the API. This version repeats no call, so that every failure ends the test.
"""
from csitest import DRIVER_NAME, mount
from qbdtest import require, say

VOLUMES = "/api/v1/persistentvolumes"
ATTACHMENTS = "/apis/storage.k8s.io/v1/volumeattachments"
NODE_ID = "csi.alpha.kubernetes.io/node-id"
RESERVED = "csi.storage.k8s.io/"
UNITS = {"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30}
MODES = {
    "ReadWriteOnce": "SINGLE_NODE_MULTI_WRITER",
    "ReadWriteOncePod": "SINGLE_NODE_SINGLE_WRITER",
    "ReadWriteMany": "MULTI_NODE_MULTI_WRITER",
}


def size_bytes(resources):
    text = resources["storage"]
    return int(text[:-2]) * UNITS[text[-2:]] if text[-2:] in UNITS else int(text)


def capability(fs_type, mount_options, spec):
    """`spec` is that of a claim or a volume."""
    return mount(fs_type, MODES[spec["accessModes"][0]], mount_options)


def capability_of(volume):
    spec = volume["spec"]
    return capability(spec["csi"]["fsType"], spec.get("mountOptions", []), spec)


class Sidecars:
    """`k` is a kube.ControlPlane, and `controller` is a csitest.Client."""

    def __init__(self, k, controller):
        self.k, self.controller = k, controller
        self.claims = f"/api/v1/namespaces/{k.namespace}/persistentvolumeclaims"

    def step(self):
        """Does the work that is due now."""
        # In this order, the volume of each attachment is known.
        attachments = self.k.get(ATTACHMENTS)["items"]
        volumes = {v["metadata"]["name"]: v for v in self.k.get(VOLUMES)["items"]}
        for claim in self.k.get(self.claims)["items"]:
            name = f"pvc-{claim['metadata']['uid']}"
            annotations = claim["metadata"].get("annotations", {})
            wanted = size_bytes(claim["spec"]["resources"]["requests"])
            if name in volumes:
                if wanted > size_bytes(volumes[name]["spec"]["capacity"]):
                    self.expand(claim, volumes[name], wanted)
            elif annotations.get("volume.kubernetes.io/storage-provisioner") == DRIVER_NAME:
                self.provision(claim, name, wanted)
        for attachment in attachments:
            volume = volumes[attachment["spec"]["source"]["persistentVolumeName"]]
            if "deletionTimestamp" in attachment["metadata"]:
                self.detach(attachment, volume)
            elif not attachment["status"]["attached"] and self.node_id(attachment):
                self.attach(attachment, volume)
        for volume in volumes.values():
            is_deleted = "deletionTimestamp" in volume["metadata"]
            is_kept = volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
            is_released = volume["status"].get("phase") == "Released"
            if is_released and not (attachments or is_deleted or is_kept):
                self.delete(volume)

    def provision(self, claim, name, wanted):
        class_name, metadata = claim["spec"]["storageClassName"], claim["metadata"]
        storage_class = self.k.get(f"/apis/storage.k8s.io/v1/storageclasses/{class_name}")
        given, options = storage_class.get("parameters", {}), storage_class.get("mountOptions", [])
        fs_type = given[f"{RESERVED}fstype"]
        parameters = {key: value for key, value in given.items() if not key.startswith(RESERVED)}
        parameters[f"{RESERVED}pvc/name"] = metadata["name"]
        parameters[f"{RESERVED}pvc/namespace"] = metadata["namespace"]
        parameters[f"{RESERVED}pv/name"] = name
        volume = self.controller.CreateVolume(
            name=name,
            capacity_range={"required_bytes": wanted},
            volume_capabilities=[capability(fs_type, options, claim["spec"])],
            parameters=parameters,
        ).volume
        say(f"provisioner: volume {volume.volume_id} is created")
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": {"storage": str(volume.capacity_bytes)},
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
            "storageClassName": class_name,
            "mountOptions": options,
            "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
            "csi": {
                "driver": DRIVER_NAME,
                "volumeHandle": volume.volume_id,
                "fsType": fs_type,
                "volumeAttributes": dict(volume.volume_context),
            },
        }
        metadata = {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER_NAME}}
        self.k.create(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
        )

    def delete(self, volume):
        self.controller.DeleteVolume(volume_id=volume["spec"]["csi"]["volumeHandle"])
        self.k.expect("DELETE", f"{VOLUMES}/{volume['metadata']['name']}")
        say("provisioner: the volume is deleted")

    def node_id(self, attachment):
        """Returns None until kubelet has registered the driver."""
        node = self.k.get(f"/apis/storage.k8s.io/v1/csinodes/{attachment['spec']['nodeName']}")
        drivers = node["spec"]["drivers"] or []
        return next((d["nodeID"] for d in drivers if d["name"] == DRIVER_NAME), None)

    def attach(self, attachment, volume):
        path, source = f"{ATTACHMENTS}/{attachment['metadata']['name']}", volume["spec"]["csi"]
        metadata = {"finalizers": ["external-attacher/csi-qbd"]}
        metadata["annotations"] = {NODE_ID: self.node_id(attachment)}
        self.k.expect("PATCH", path, {"metadata": metadata})
        context = self.controller.ControllerPublishVolume(
            volume_id=source["volumeHandle"],
            node_id=self.node_id(attachment),
            volume_capability=capability_of(volume),
            volume_context=source.get("volumeAttributes"),
        ).publish_context
        status = {"attached": True, "attachmentMetadata": dict(context)}
        self.k.expect("PATCH", f"{path}/status", {"status": status})
        say("attacher: the volume is published")

    def detach(self, attachment, volume):
        self.controller.ControllerUnpublishVolume(
            volume_id=volume["spec"]["csi"]["volumeHandle"], node_id=self.node_id(attachment)
        )
        path = f"{ATTACHMENTS}/{attachment['metadata']['name']}"
        self.k.expect("PATCH", path, {"metadata": {"finalizers": None}})
        say("attacher: the volume is unpublished")

    def expand(self, claim, volume, wanted):
        """Leaves the file system and the claim's capacity to kubelet."""
        reply = self.controller.ControllerExpandVolume(
            volume_id=volume["spec"]["csi"]["volumeHandle"],
            capacity_range={"required_bytes": wanted},
            volume_capability=capability_of(volume),
        )
        is_share = volume["spec"]["accessModes"] == ["ReadWriteMany"]
        require(reply.node_expansion_required != is_share, "the wrong node would grow it, or none")
        size = {"storage": str(reply.capacity_bytes)}
        status = {
            "allocatedResources": size,
            "allocatedResourceStatuses": {"storage": "NodeResizePending"},
        }
        if is_share:
            status = {"capacity": size}
        path = f"{self.claims}/{claim['metadata']['name']}/status"
        self.k.expect("PATCH", path, {"status": status})
        path = f"{VOLUMES}/{volume['metadata']['name']}"
        self.k.expect("PATCH", path, {"spec": {"capacity": size}})
        say("resizer: the volume is expanded")
