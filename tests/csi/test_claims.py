#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A volume keeps its claim and its schedule while the objects around it change in Kubernetes.

The controller has the chart's rights on a real API server. The test binds the claims itself.
"""
import kube

import shares
from csitest import DRIVER_NAME, mount
from hosts import Host
from qbdtest import MIB, main, require, say, wait_until
from sidecars import VOLUMES

CLAIMS = "/api/v1/namespaces/qbd/persistentvolumeclaims"
CLASS = "/apis/storage.k8s.io/v1/storageclasses/protected"
SIZE = {"storage": "8Mi"}
MODES = {"storageClassName": "protected", "accessModes": ["ReadWriteOnce"]}


class Rig:
    def __init__(self, t):
        self.host, self.k = Host(t, "host1"), kube.ControlPlane(t)
        self.host.init(clients="")
        for name in "hourly", "gold":
            self.host.qbd("schedule", "set", "--template", name, "--every", "1h", "--keep", 1)
        for obj in shares.render(self.host, "image=qbd:1"):
            self.k.create(obj)
        self.csi = shares.start_controller(t, self.k, self.host, "--watch-claims")
        t.on_failure.append(lambda: print(self.csi.log()[-3000:]))

        self.create_class(schedule="hourly")
        self.id = self.create_volume("db", schedule="hourly")
        self.bind("first", self.id, "db")
        self.marker = self.create_volume("marker")
        self.bind("z-marker", self.marker, "marker")

    def create_class(self, **parameters):
        kind = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass"}
        fields = {"provisioner": DRIVER_NAME, "parameters": parameters}
        self.k.create(kind | fields | {"metadata": {"name": "protected"}})

    def create_volume(self, name, **parameters):
        return self.csi.CreateVolume(
            name=name,
            capacity_range={"required_bytes": 8 * MIB},
            volume_capabilities=[mount()],
            parameters={"replicas": "1"} | parameters,
        ).volume.volume_id

    def bind(self, name, handle, claim):
        spec = MODES | {"volumeName": name, "resources": {"requests": SIZE}}
        kind = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
        metadata = self.k.create(kind | {"metadata": {"name": claim}, "spec": spec})["metadata"]

        spec = MODES | {"capacity": SIZE, "csi": {"driver": DRIVER_NAME, "volumeHandle": handle}}
        spec["claimRef"] = {key: metadata[key] for key in ("namespace", "name", "uid")}
        kind = {"apiVersion": "v1", "kind": "PersistentVolume"}
        self.k.create(kind | {"metadata": {"name": name}, "spec": spec})
        self.set_phase(name, "Bound")

    def set_phase(self, name, phase):
        self.k.expect("PATCH", f"{VOLUMES}/{name}/status", {"status": {"phase": phase}})

    def annotate(self, schedule):
        patch = {"metadata": {"annotations": {"csi.qbd/schedule": schedule}}}
        self.k.expect("PATCH", f"{CLAIMS}/db", patch)

    def volume(self, handle):
        return next(v for v in self.host.json("volume", "list") if v["id"] == handle)

    def run_pass(self):
        """A controller makes a pass when it starts. It visits the bound marker last."""
        self.csi.stop()
        self.host.qbd("volume", "set", self.volume(self.marker)["name"], "claim", "")
        self.csi.start()
        wait_until("the controller makes a pass", lambda: self.volume(self.marker)["claim"])

    def expect(self, claim, *schedules):
        for _ in range(2):
            self.run_pass()
            volume = self.volume(self.id)
            require((volume["claim"], volume["schedules"]) == (claim, list(schedules)), volume)


def class_is_replaced(rig):
    rig.expect("qbd/db", "hourly")
    rig.k.expect("DELETE", CLASS)
    rig.expect("qbd/db", "hourly")
    rig.create_class()
    rig.expect("qbd/db", "hourly")

    rig.k.expect("DELETE", CLASS)
    rig.create_class(schedule="hourly")


def annotation_comes_and_goes(rig):
    for choice, schedules in ("gold", ["gold"]), ("missing", ["gold"]), ("none", []):
        rig.annotate(choice)
        rig.expect("qbd/db", *schedules)
    rig.annotate(None)
    rig.expect("qbd/db", "hourly")


def old_persistent_volume_stays(rig):
    rig.set_phase("first", "Released")
    rig.run_pass()
    wait_until("the claim has ended", lambda: not rig.volume(rig.id)["claim"])

    rig.bind("second", rig.id, "again")
    rig.expect("qbd/again", "hourly")


def scenario(t):
    rig = Rig(t)
    for step in class_is_replaced, annotation_comes_and_goes, old_persistent_volume_stays:
        say(step.__name__.replace("_", " "))
        step(rig)


if __name__ == "__main__":
    kube.require_programs("helm")
    main(scenario)
