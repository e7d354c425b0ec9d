#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The chart's values back up all claims, and the guide brings them back in a new cluster.

Each Kubernetes cluster has real kubelets, and lives in a process of its own. Only the bucket and
the key survive the first one. The nodes have neither the sidecars nor the nbd driver, so the test
does the provisioner's work, and reads and writes the volumes through sockets.
"""
import os
import shutil
import sys
from pathlib import Path

import namespace_nodes
from csitest import CallError, block, mount
from guide_steps import blocks
from minio_server import start_minio
from pods_rig import Rig
from qbdtest import MIB, SKIPPED, main, require, run

# The names of these volumes differ only in their hashes.
CLAIM = "data-keycloak-with-a-very-long-name-postgresql-primary-0"
NAMESPACES = "customer-acme-production", "customer-acme-staging", "customer-apex-production"
SURVIVORS = os.environ.get("QBD_SURVIVORS")
SCHEDULES = (
    "--set backup.schedule.every=15s --set backup.otherSchedules.gold.every=10s "
    "--set backup.otherSchedules.gold.keep=2"
)


def start(rig):
    start_minio(rig.test, "192.0.2.1", f"{SURVIVORS}/minio")
    variables = [f"{k}={v}\n" for k, v in os.environ.items() if k.startswith("AWS_")]
    Path(rig.test.path("backup.env")).write_text("".join(variables))
    rig.add_nodes(3)
    rig.install()
    rig.wait_healthy()

    make_key, set_up, _ = blocks("Back up every claim")
    if not os.path.exists(f"{SURVIVORS}/backup.key"):
        rig.sh(f"cd {SURVIVORS}; {make_key}")
    shutil.copy(f"{SURVIVORS}/backup.key", rig.test.dir)

    old = rig.uids()
    rig.sh(f"{set_up.rstrip()} {SCHEDULES}")
    rig.wait_healthy(gone=old)
    rig.wait("the values are applied", lambda: rig.json("cluster get default-schedule") == "backup")


def provision(rig, namespace, name, is_block):
    def create_volume():
        try:
            controller = rig.find_controller()
            return controller and controller.CreateVolume(
                name=f"pvc-{namespace}-{name}",
                capacity_range={"required_bytes": 16 * MIB},
                volume_capabilities=[block() if is_block else mount()],
                parameters={
                    "csi.storage.k8s.io/pvc/namespace": namespace,
                    "csi.storage.k8s.io/pvc/name": name,
                },
            )
        except CallError:  # The login may not have reached the pod yet.
            return None

    handle = rig.wait("the controller creates a volume", create_volume).volume.volume_id
    size = {"storage": "16Mi"}
    shared = {"storageClassName": "qbd", "accessModes": ["ReadWriteOnce"]}
    shared["volumeMode"] = "Block" if is_block else "Filesystem"
    spec = shared | {"capacity": size, "csi": {"driver": "csi.qbd", "volumeHandle": handle}}
    metadata = {"name": f"pvc-{handle}"}
    rig.k.create(
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
    )

    spec = shared | {"volumeName": metadata["name"], "resources": {"requests": size}}
    metadata = {"namespace": namespace, "name": name}
    rig.k.create(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
    )


def volume_of(rig, namespace, name=CLAIM):
    """Follows the claim to its volume, as the driver does."""
    path = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"
    rig.wait(f"{namespace}/{name} is bound", lambda: rig.k.get(path)["status"]["phase"] == "Bound")
    bound = rig.k.get(f"/api/v1/persistentvolumes/{rig.k.get(path)['spec']['volumeName']}")
    handle = bound["spec"]["csi"]["volumeHandle"]
    return next(v for v in rig.json("volume list") if v["id"] == handle)


def use(rig, namespace, verb):
    """Each claim has a pattern of its own, behind the place of a file system's signature."""
    name, node = volume_of(rig, namespace)["name"], rig.nodes[0]
    socket = rig.on(node, f"qbd attach {name} --socket").stdout.strip()
    directory = os.open(f"{node.dir}{os.path.dirname(socket)}", os.O_PATH)
    uri = f"nbd+unix:///?socket=/proc/{os.getpid()}/fd/{directory}/{os.path.basename(socket)}"
    command = f"{verb} -P {NAMESPACES.index(namespace) + 1} 2M 1M"
    run(["qemu-io", "-f", "raw", "-c", command, uri])
    rig.on(node, f"qbd detach {name}")


def old_cluster(rig):
    for namespace in NAMESPACES:
        rig.sh(f"kubectl create namespace {namespace}")
        provision(rig, namespace, CLAIM, is_block=namespace == NAMESPACES[0])
        use(rig, namespace, "write")
    provision(rig, NAMESPACES[0], "cache", is_block=False)

    def annotate(namespace, name, value):
        rig.sh(f"kubectl -n {namespace} annotate --overwrite pvc {name} csi.qbd/schedule={value}")

    annotate(NAMESPACES[0], "cache", "none")
    annotate(NAMESPACES[1], CLAIM, "gold")
    annotate(NAMESPACES[2], CLAIM, "missing")
    rig.wait("gold applies", lambda: volume_of(rig, NAMESPACES[1])["schedules"] == ["gold"])
    rig.wait("none applies", lambda: not volume_of(rig, NAMESPACES[0], "cache")["schedules"])
    events = f"kubectl -n {NAMESPACES[2]} get events"
    rig.wait("the claim has an event", lambda: "ScheduleNotSet" in rig.sh(events).stdout)
    require(volume_of(rig, NAMESPACES[2])["schedules"] == ["backup"], "it has lost its schedule")

    refusal = rig.qbd(f"volume delete {volume_of(rig, NAMESPACES[2])['name']}", check=False)
    require(f"{NAMESPACES[2]}/{CLAIM}" in refusal.stderr, f"the claim is not named: {refusal}")

    def is_backed_up():
        rows = rig.json("backup list s3://bucket/qbd --key-file /etc/qbd-backup/key") or []
        fresh = [b for b in rows if b["id"] not in before and b.get("claim_name") == CLAIM]
        return {b["claim_namespace"] for b in fresh if b["data_bytes"] > 0} == set(NAMESPACES)

    listed = rig.json("backup list s3://bucket/qbd --key-file /etc/qbd-backup/key") or []
    before = {b["id"] for b in listed}
    rig.wait("each backup names its claim", is_backed_up)

    # The advice for a host, to edit a file in /etc, cannot be followed in a pod.
    rig.sh("kubectl -n qbd delete secret qbd-backup; kubectl -n qbd rollout restart ds qbd-storage")
    rig.wait("the status names the Secret", lambda: "credentialsSecret" in str(rig.json("status")))


def new_cluster(rig):
    rig.sh(*blocks("Restore all claims"))
    for namespace in NAMESPACES:
        use(rig, namespace, "read")

    claims = {
        c["metadata"]["namespace"]: c
        for c in rig.k.get("/api/v1/persistentvolumeclaims")["items"]
        if c["metadata"]["name"] == CLAIM
    }
    modes = [claims[namespace]["spec"]["volumeMode"] for namespace in NAMESPACES]
    require(modes == ["Block", "Filesystem", "Filesystem"], modes)
    require(volume_of(rig, NAMESPACES[1])["schedules"] == ["gold"], "the schedule is lost")

    rig.qbd("schedule resume --all")
    rig.wait("it backs up", lambda: rig.json("status")["backups"]["recent"] >= len(NAMESPACES))


def life(t):
    with Rig(t) as rig:
        start(rig)
        globals()[os.environ["QBD_LIFE"]](rig)


def both_lives(t):
    os.mkdir(t.path("survivors"))
    for name in "old_cluster", "new_cluster":
        variables = {"QBD_SURVIVORS": t.path("survivors"), "QBD_LIFE": name}
        status = t.popen([sys.executable, __file__], env=os.environ | variables).wait()
        if status == SKIPPED:
            sys.exit(status)
        require(status == 0, f"the {name} has failed")


if __name__ == "__main__":
    if SURVIVORS:
        namespace_nodes.prepare()
    main(life if SURVIVORS else both_lives)
