#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The Helm chart passes helm lint, and installs into a real API server as the guide describes.

The server accepts every object of the chart and of the guide with strict validation, and checks the
privileges of the pods. The real driver accepts the chart's arguments, Secret and classes.
The same holds for the output of qbd volume claim.
"""
import base64
import glob
import json
import os
import re

import nbd
import yaml

import kube
import shares
import sidecars
from csitest import DRIVER_NAME, QBD_CSI, Client, block, is_listening, mount, socket_dir
from guide_steps import MANAGERS, blocks, host_with_login, replace, shell
from hosts import Api, refused
from qbdtest import MIB, main, require, run, say, wait_until
from upgrades import last_release

SOURCE = os.path.realpath(os.path.join(kube.HERE, "..", ".."))
WORKLOADS = "/apis/apps/v1/namespaces/qbd"
SNAPSHOT_API = "snapshot.storage.k8s.io/v1"
REQUIRED = {"image": "example.com/qbd-csi:1", "managers": MANAGERS}

# Together with the defaults, these values take every branch of the templates.
TOLERATION = {"key": "storage", "operator": "Exists"}
CHANGED = {
    "image": "example.com:5000/qbd-csi@sha256:" + "0" * 64,
    "imagePullSecrets": ["registry"],
    "managers": ["[2001:db8::1]:7400", "qbd.example.com:7400"],
    "credentialsSecret": "123",
    "storageClass": {
        "name": "456",
        "default": True,
        "fsType": "xfs",
        "reclaimPolicy": "Retain",
        "parameters": {"replicas": "1", "iops-limit": 1000000, "bandwidth-limit": "200M"}
        | {"schedule": "gold"},
        "encryptionSecret": "012",
        "mountOptions": [],
    },
    "snapshots": {"className": "789", "groups": True, "deletionPolicy": "Retain"},
    "healthMonitor": {"enabled": True},
    "controller": {"nodeSelector": {"qbd": "true"}, "tolerations": [TOLERATION]},
    "shares": {"nodeSelector": {"nfs": "true"}, "tolerations": [TOLERATION]},
    "node": {
        "kubeletDir": "/var/lib/k0s/kubelet",
        "qbdDir": "/srv/qbd",
        "maxVolumes": 200,
        "nodeSelector": {"qbd": "true"},
        "affinity": {
            "nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {
                    "nodeSelectorTerms": [
                        {"matchExpressions": [{"key": "no-qbd", "operator": "DoesNotExist"}]}
                    ]
                }
            }
        },
        "tolerations": [],
    },
}
SMALLEST = REQUIRED | {
    "storageClass": {"create": False},
    "snapshots": {"enabled": False},
    "podFailover": {"enabled": False},
}
IN_PODS = {"image": REQUIRED["image"]}
WITH_CLIENTS = {key: CHANGED[key] for key in ("image", "imagePullSecrets", "node")} | {
    "storage": {"labeledNodesOnly": True, "capacity": "500G", "options": ["--class=ssd"]}
    | {"env": [{"name": "https_proxy", "value": "http://192.0.2.1"}]},
    "podAnnotations": {"example.com/team": "storage"},
}

# Wrong values, and a word of the message for each.
NO_KEY = {"target": "s3://bucket", "noEncryption": True}
MISTAKES = [
    ({"managers": MANAGERS}, "Set image"),
    ({"image": "a", "storage": {"capacity": "5Gi"}}, "capacity"),
    (REQUIRED | {"managers": ["192.0.2.11"]}, "managers"),
    (REQUIRED | {"monitoring": {"enabled": True}}, "outside cluster"),
    (IN_PODS | {"backup": {"schedule": {"at": "2am"}}}, "2am"),
    (IN_PODS | {"backup": NO_KEY | {"schedule": {"at": "02:00 Europe/Berln"}}}, "Berln"),
    (IN_PODS | {"backup": {"schedule": {"every": "0d"}}}, "0d"),
    (IN_PODS | {"backup": {"schedule": {"keep": 365}}}, "keep"),
    (IN_PODS | {"backup": {"otherSchedules": {"none": {"every": "1h", "keep": 1}}}}, "none"),
    (IN_PODS | {"backup": {"otherSchedules": {"a b": {"every": "1h", "keep": 1}}}}, "a b"),
    (REQUIRED | {"storageclass": {}}, "storageclass"),
    (REQUIRED | {"storageClass": {"parameters": {"replicas": 4}}}, "replicas"),
    (REQUIRED | {"storageClass": {"parameters": {"erasure": "4+2"}}}, "erasure"),
    (REQUIRED | {"node": {"kubeletDir": "/var/lib/kubelet/"}}, "kubeletDir"),
    (REQUIRED | {"controller": {"tolerations": [{"operator": "Exists"}]}}, "without a key"),
    (REQUIRED | {"shares": {"tolerations": [{"operator": "Exists"}]}}, "without a key"),
]


def values_option(t, values):
    with open(t.path("values.json"), "w") as f:
        json.dump(values, f)
    return f"--values={t.path('values.json')}"


def lint_and_render(t):
    """Returns the objects of all variants."""
    run(["helm", "lint", kube.CHART])
    objects = []
    for values in REQUIRED, CHANGED, SMALLEST, IN_PODS, WITH_CLIENTS:
        run(["helm", "lint", "--strict", kube.CHART, values_option(t, values)])
        objects += kube.render(values_option(t, values))
    on_gke = kube.render(values_option(t, IN_PODS), "--api-versions=networking.gke.io/v1")
    quotas = [obj for obj in on_gke if obj["kind"] == "ResourceQuota"]
    require(quotas, "GKE would refuse the priority classes of the pods")
    objects += quotas

    plain = ["helm", "template", kube.CHART, values_option(t, IN_PODS)]
    require("installedApis" in run(plain).stdout, "the snapshots are dropped silently")
    listed = run([*plain, f"--set=installedApis={{{SNAPSHOT_API}}}"]).stdout
    require(listed == run([*plain, f"--api-versions={SNAPSHOT_API}"]).stdout, "they differ")
    for values, word in MISTAKES:
        r = run(["helm", "template", kube.CHART, values_option(t, values)], check=False)
        require(r.returncode and word in r.stderr, f"expected '{word}' for {values}: {r.stderr}")
    with open(f"{kube.CHART}/Chart.yaml") as f:
        version = yaml.safe_load(f)["appVersion"]
    printed = re.findall(r"\d[\w.-]+", run([QBD_CSI, "--version"]).stdout)[0]
    require(printed == version, f"Chart.yaml has the version {version}, but qbd-csi has {printed}")
    say("helm lint passes, and wrong values are refused")
    return objects


def objects_of_guide():
    with open(f"{SOURCE}/docs/guide/kubernetes.md") as f:
        texts = re.findall(r"^```yaml\n(apiVersion.*?)^```", f.read(), re.M | re.S)
    for path in sorted(glob.glob(f"{SOURCE}/docs/examples/*.yaml")):
        with open(path) as f:
            texts.append(f.read())
    objects = [obj for text in texts for obj in yaml.safe_load_all(text)]
    require(any(obj["kind"] == "StatefulSet" for obj in objects), "the guide has no database")
    return objects


def pod_of(workload):
    template = workload["spec"]["template"]
    metadata = template["metadata"] | {"name": "pod"}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


def validate(k, objects):
    known = [obj for obj in objects if not obj["apiVersion"].endswith(SNAPSHOT_API)]
    for obj in known:
        k.create(obj, "dryRun=All")
        if "template" in obj.get("spec", {}):  # A pod has stricter rules than its template.
            k.create(pod_of(obj), "dryRun=All")
    misspelled = known[0] | {"spce": {}}
    path = f"{k.path_of(misspelled)}?fieldValidation=Strict&dryRun=All"
    require(k.call("POST", path, misspelled)[0] == 400, "the server accepts an unknown field")
    say(f"the server accepts {len(known)} of {len(objects)} objects; the others are for snapshots")


def unpack_released_chart(t, chart):
    """Returns its folder. A source archive has no history, so it gets the present chart."""
    archive = ["git", "-C", SOURCE, "archive", "--prefix=old/", "-o", t.path("old.tar")]
    if run([*archive, last_release(), chart], check=False).returncode:
        return chart

    run(["tar", "-xf", "old.tar"], cwd=t.dir)
    return f"old/{chart} --set snapshots.enabled=false"


def install(t, k, manager):
    (values,) = blocks("Install the driver", "yaml")
    with open(t.path("qbd-values.yaml"), "w") as f:
        f.write(replace(values, ", ".join(MANAGERS), manager))
    os.symlink(f"{SOURCE}/tools", t.path("tools"))
    environment = {"KUBECONFIG": k.kubeconfig, "HOME": t.dir}

    # The release begins with the chart of the previous version, and must keep its outside cluster.
    chart = os.path.relpath(kube.CHART, SOURCE)
    old_chart = unpack_released_chart(t, chart)
    shell(t, replace(*blocks("Install the driver"), chart, old_chart), **environment)

    upgrade = f"helm upgrade qbd-csi {chart} --namespace qbd"
    shell(t, f"! {upgrade} --set image=a 2>error; grep 'outside cluster' error", **environment)
    # This option drops the new chart's defaults, so a new value needs a refusal in the chart.
    shell(t, f"{upgrade} --reuse-values --dry-run=server", **environment)
    shell(t, f"{upgrade} --reset-then-reuse-values", **environment)
    shell(t, *blocks("Upgrade and maintain"), **environment)
    require(k.call("GET", f"{WORKLOADS}/daemonsets/qbd-storage")[0] == 404, "qbd runs in pods")
    require(k.get("/apis/storage.k8s.io/v1/csidrivers/" + DRIVER_NAME), "no CSIDriver")
    say("the commands of the guide install and upgrade the chart")


def check_privileges(k, controller, node):
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    metadata = {"name": "restricted", "labels": labels}
    k.create({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    for pod, expected in (controller, 201), (node, 403):
        status, reply = k.call("POST", "/api/v1/namespaces/restricted/pods?dryRun=All", pod)
        require(status == expected, f"the standard 'restricted': {status} {reply}")
    require(node["spec"]["automountServiceAccountToken"] is False, "the node plugin has a token")

    def is_allowed(verb, resource, group="", namespace="qbd"):
        attributes = {"verb": verb, "resource": resource, "group": group, "namespace": namespace}
        user = f"system:serviceaccount:qbd:{controller['spec']['serviceAccountName']}"
        spec = {"user": user, "resourceAttributes": attributes}
        reply = k.expect(
            "POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec}
        )
        return reply["status"]["allowed"]

    for right in ("create", "persistentvolumes", "", ""), (
        "update",
        "leases",
        "coordination.k8s.io",
    ):
        wait_until(f"the sidecars may {right}", lambda: is_allowed(*right))
    for right in [
        ("get", "secrets"),
        ("list", "secrets"),
        ("patch", "pods"),
        ("create", "pods"),
        ("patch", "nodes"),
        ("delete", "persistentvolumeclaims"),
        ("update", "leases", "coordination.k8s.io", "kube-system"),
    ]:
        require(not is_allowed(*right), f"the sidecars may {right}")
    say("the controller is restricted, and the sidecars' rights are limited")


def start_driver(t, k, pod, host):
    """Runs the pod's driver. In its arguments, a directory replaces each mounted volume."""
    container, paths = pod["spec"]["containers"][0], {}
    volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
    for volume_mount in container["volumeMounts"]:
        volume = volumes[volume_mount["name"]]
        is_host = volume.get("hostPath", {}).get("path") == "/var/lib/qbd"
        path = paths[volume_mount["mountPath"]] = host.dir if is_host else socket_dir(t)
        if volume["name"] == "kubelet":  # kubelet creates these before it starts a pod.
            os.mkdir(f"{path}/plugins")
            os.mkdir(f"{path}/plugins_registry")
        if volume["name"] == "shares":
            shares.mount_templates(k, path)
        if "secret" in volume:
            data = k.get(f"/api/v1/namespaces/qbd/secrets/{volume['secret']['secretName']}")["data"]
            for item in volume["secret"]["items"]:
                with open(f"{path}/{item['path']}", "wb") as f:
                    f.write(base64.b64decode(data[item["key"]]))
    mounted = rf"(=|=unix://)({'|'.join(paths)})(?=/|$)"
    args = [re.sub(mounted, lambda m: m[1] + paths[m[2]], arg) for arg in container["args"]]
    options = dict(arg.split("=", 1) for arg in args if "=" in arg)
    endpoint = options["--endpoint"].removeprefix("unix://")
    require(endpoint.startswith(tuple(paths.values())), f"{endpoint} is in no volume")
    require(container["command"] == [os.path.basename(QBD_CSI)], container["command"])
    process = t.popen([QBD_CSI, *args], env=os.environ | k.pod_environment())

    def is_ready():
        require(process.poll() is None, f"qbd-csi {args} has ended")
        return is_listening(options.get("--registration-socket", endpoint))

    wait_until("qbd-csi listens", is_ready, 60)
    return Client(f"unix:{endpoint}")


def check_classes(driver, objects):
    """Passes the parameters of each class to the driver, as the sidecars would."""
    parameters = {
        kind: {json.dumps(obj["parameters"]) for obj in objects if obj["kind"] == kind}
        for kind in ("StorageClass", "VolumeAttributesClass")
    }
    require(all(parameters.values()), f"a kind of class is missing: {parameters}")
    for obj in objects:
        name = obj.get("provisioner") or obj.get("driver") or obj.get("driverName")
        require(name == DRIVER_NAME or "Class" not in obj["kind"], f"another driver: {obj}")
    for i, text in enumerate(parameters["StorageClass"]):
        values = json.loads(text)
        driver.GetCapacity(parameters=values)
        volume = driver.CreateVolume(
            name=f"pvc-{i}",
            capacity_range={"required_bytes": 8 * MIB},
            volume_capabilities=[mount(values.pop("csi.storage.k8s.io/fstype"))],
            parameters=values | {"replicas": "1"},  # The cluster has only one host.
        ).volume
    driver.refuses("INVALID_ARGUMENT", "GetCapacity", parameters={"replicas": "4"})
    for text in parameters["VolumeAttributesClass"]:
        driver.ControllerModifyVolume(
            volume_id=volume.volume_id, mutable_parameters=json.loads(text)
        )
    say("the controller logs in with the Secret, and accepts the parameters of all classes")


def import_volumes(t, host):
    """The driver's name for an encrypted volume has a prefix, which a restored one may lack."""
    with open(t.path("key"), "w") as f:
        f.write("secret")
    luks = (
        f"cryptsetup luksFormat -q --pbkdf=pbkdf2 --pbkdf-force-iterations=1000 -d {t.path('key')}"
    )
    for name, size, command in (
        ("db", "1G", "mkfs.ext4 -q -E lazy_journal_init $0"),
        ("My_XFS.", "300M", "mkfs.xfs -q $0"),
        ("123", "4100K", "echo data | dd of=$0 conv=notrunc"),
        ("empty", "8M", ":"),
        ("LUKS.own", "34M", f"{luks} $0"),
        ("luks", "34M", f"{luks} $0"),
    ):
        image = t.path("image.raw")
        run(
            [
                "sh",
                "-ec",
                f"PATH=$PATH:/usr/sbin; rm -f $0; truncate -s {size} $0; {command}",
                image,
            ]
        )
        host.qbd("volume", "import", image, name, "--replicas", 1, "--sector-size", 4096)


def check_claims(t, k, driver, host):
    def claim(*args):
        """Returns the mode, the type and the size. The driver must accept the PersistentVolume."""
        volume, pvc = yaml.safe_load_all(host.qbd("volume", "claim", *args).stdout)
        spec, source = volume["spec"], volume["spec"]["csi"]
        for obj in volume, pvc:
            k.create(obj, "dryRun=All")
        require(spec["claimRef"] == pvc["metadata"], f"{volume} is not reserved for {pvc}")
        require(pvc["spec"]["volumeName"] == volume["metadata"]["name"], pvc)
        require(("nodeStageSecretRef" in source) == ("--secret" in args), source)
        found = driver.ControllerGetVolume(volume_id=source["volumeHandle"])
        require(found.volume.capacity_bytes == sidecars.size_bytes(spec["capacity"]), found)
        require(not found.status.published_node_ids, f"it is still published: {found}")
        return spec["volumeMode"], source.get("fsType"), spec["capacity"]["storage"]

    def is_refused(words, *args, status=1):
        result = host.qbd("volume", "claim", *args, check=False)
        refused(result, words, status)
        require(not result.stdout, f"kubectl would apply: {result.stdout}")

    import_volumes(t, host)
    Api(host, host).expect(
        200,
        "POST",
        f"/v1/volumes/{host.json('volume', 'show', 'db')['id']}/attachment",
        {"host": host.name},
    )
    is_refused("is attached to host1", "db")
    is_refused("is not encrypted", "db", "--force", "--secret", "key")
    is_refused("is encrypted", "luks")
    is_refused("is encrypted", "LUKS.own", "--block")
    for name in "db", "Shop/db", "shop/", "shop/a..b", "shop/a/b", 'shop/a"':
        is_refused("valid", "db", name, status=2)
    shown = host.json("volume", "show", "db")
    require(not shown["csi"] and shown["attached_to"], f"a refusal has changed it: {shown}")
    for args, expected in (
        (["db", "--force"], ("Filesystem", "ext4", "1Gi")),
        (["db", "--block", "--access-mode", "ReadWriteMany"], ("Block", None, "1Gi")),
        (["db", "--access-mode", "ReadWriteMany"], ("Filesystem", "ext4", "1Gi")),
        (["My_XFS.", "--access-mode", "ReadOnlyMany"], ("Filesystem", "xfs", "300Mi")),
        (["123", "--storage-class", "456"], ("Block", None, "4100Ki")),
        (["empty", "scratch/a.b"], ("Filesystem", "ext4", "8Mi")),
        (["LUKS.own", "--secret", "key"], ("Filesystem", None, "32Mi")),
        (["luks", "--block"], ("Block", None, "34Mi")),
    ):
        require(claim(*args) == expected, f"{args} does not give {expected}")

    say("a volume that has had other clients serves several nodes, once these clients are gone")
    host.qbd("volume", "allow", "123", "plain:127.0.0.0/8")
    client = nbd.NBD()
    client.connect_uri(host.uri("123"))
    wait_until("the client is reported", lambda: host.json("volume", "show", "123")["connected"])
    is_refused("in use by the client", "123", "--access-mode", "ReadWriteMany")
    warning = host.qbd("volume", "claim", "123").stderr
    require("in use by the client" in warning, f"it does not name the client: {warning}")
    client.pread(4096, 0)
    client.shutdown()
    wait_until("the client is gone", lambda: not host.json("volume", "show", "123")["connected"])
    claim("123", "--access-mode", "ReadWriteMany")
    driver.ControllerPublishVolume(
        volume_id=host.json("volume", "show", "123")["id"],
        node_id=host.name,
        volume_capability=block("MULTI_NODE_MULTI_WRITER"),
    )

    say("a rebuilt Kubernetes takes a volume from the nodes of the old one")
    publication = {"volume_id": shown["id"], "node_id": host.name}
    for capability in block("MULTI_NODE_MULTI_WRITER"), mount():
        driver.ControllerPublishVolume(**publication, volume_capability=capability)
        is_refused("is attached to host1", "db")
        claim("db", "--force")
    k.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}})
    environment = {"KUBECONFIG": k.kubeconfig, "HOME": t.dir, "QBD_ROOT": host.dir}
    shell(t, *blocks("Use an existing volume"), **environment)
    require(k.get("/api/v1/namespaces/shop/persistentvolumeclaims/db"), "there is no claim")
    host.qbd("snapshot", "create", "db@s")
    driver.DeleteVolume(volume_id=shown["id"])
    is_refused("deleted claim", f"db-csi-deleted-{shown['id']}")


def scenario(t):
    objects = lint_and_render(t) + objects_of_guide()
    host, manager = host_with_login(t)
    host.qbd("schedule", "set", "--template", "gold", "--every", "1d", "--keep", 1)
    k = kube.ControlPlane(t, namespace="scratch")
    for obj in objects:
        if "namespace" in obj["metadata"]:
            obj["metadata"]["namespace"] = k.namespace
    validate(k, objects)
    install(t, k, manager)
    controller = pod_of(k.get(f"{WORKLOADS}/deployments/qbd-csi-controller"))
    node = pod_of(k.get(f"{WORKLOADS}/daemonsets/qbd-csi-node"))
    check_privileges(k, controller, node)
    driver = start_driver(t, k, controller, host)
    check_classes(driver, objects)
    check_claims(t, k, driver, host)
    info = start_driver(t, k, node, host).NodeGetInfo()
    require((info.node_id, info.max_volumes_per_node) == (host.name, 500), f"NodeGetInfo: {info}")


kube.require_programs("helm", "kubectl")
main(scenario)
