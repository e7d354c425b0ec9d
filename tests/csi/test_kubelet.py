#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A claim becomes a volume on /dev/nbd0 of a real Kubernetes node, and outlives the driver's pod.

The chart is applied to a real control plane, and kubelet runs the chart's DaemonSet in a virtual
machine. The Controller service runs on this host, and the test does the work of its sidecars.

A pod writes and syncs all the time. Meanwhile the driver is killed, its pod is replaced, the front
end is killed with and without a driver, and the claim is expanded. The pod must see no error. A
second pod then reads the data, after the volume was unstaged and staged again.
"""
import hashlib

import kube
from controller import api_address, start_controller
from csitest import DRIVER_NAME
from hosts import Host
from kubelet_vm import BUSYBOX_IMAGE, DRIVER_IMAGE, KubeletVm
from node_vm import SERVICE
from qbdtest import MIB, main, require, say, wait_until
from sidecars import ATTACHMENTS, VOLUMES, Sidecars, size_bytes

KUBERNETES_PROGRAMS = ["helm", "kube-controller-manager", "kube-scheduler", "kubelet"]
CONTROLLERS = [
    "daemonset",
    "attachdetach",
    "persistentvolume-binder",
    "pvc-protection",
    "pv-protection",
]
PODS = "/api/v1/namespaces/qbd/pods"
CLAIM = "/api/v1/namespaces/qbd/persistentvolumeclaims/data"
DAEMON_SET = "/apis/apps/v1/namespaces/qbd/daemonsets/qbd-csi-node"
SIZE_MIB, NEW_SIZE_MIB = 64, 192

# After each round, it prints the number of rounds and the size of the file system.
WRITER = """
set -e -o pipefail
rounds=0
until [ -e /data/stop ]; do
    seq $((rounds * 1000)) $((rounds * 1000 + 999)) |
        dd of=/data/numbers bs=64k oflag=append conv=notrunc,fsync status=none
    rounds=$((rounds + 1))
    stat -f -c "$rounds %b %S" /data
    usleep 200000
done
echo $rounds >/dev/termination-log
"""
READER = "sha256sum </data/numbers >/dev/termination-log"


def claim():
    spec = {
        "storageClassName": "qbd",
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": f"{SIZE_MIB}Mi"}},
    }
    metadata = {"name": "data"}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}


def pod_of(name, script):
    """The pod is not root, so it can write only if kubelet has applied its fsGroup."""
    container = {
        "name": "main",
        "image": BUSYBOX_IMAGE,
        "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    spec = {
        "containers": [container],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "securityContext": {"runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 2000},
        "hostNetwork": True,
        "restartPolicy": "Never",
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


class Kubernetes:
    """The control plane `k` with the chart and the Controller service, but without nodes."""

    def __init__(self, t, storage, k, more_controllers=()):
        self.storage, self.k = storage, k
        self.k.start_controllers(*CONTROLLERS, *more_controllers)
        self.sidecars = Sidecars(self.k, start_controller(t, self.storage))
        values = [
            f"image={DRIVER_IMAGE}",
            f"managers={{{api_address(self.storage)}}}",
            "storageClass.parameters.replicas=1",
            "snapshots.enabled=false",
        ]
        for obj in kube.render(*(f"--set={value}" for value in values)):
            self.k.create(obj)
        t.on_failure.append(self.show_events)

    def show_events(self):
        events = self.k.get("/api/v1/events")["items"]
        for e in sorted(events, key=lambda e: e["metadata"]["creationTimestamp"])[-30:]:
            print(f"{e['involvedObject']['name']}: {e['reason']}: {e.get('message')}", flush=True)

    def wait(self, what, condition, timeout=120):
        """The sidecars work meanwhile, and no pod may fail."""

        def check():
            self.k.require_running()
            self.sidecars.step()
            for pod in self.k.get(PODS)["items"]:
                is_deleted = "deletionTimestamp" in pod["metadata"]
                require(pod["status"]["phase"] != "Failed" or is_deleted, f"a pod failed: {pod}")
            return condition()

        result = wait_until(what, check, timeout, 0.5)
        say(what)
        return result

    def is_registered(self, name):
        status, node = self.k.call("GET", f"/apis/storage.k8s.io/v1/csinodes/{name}")
        drivers = node["spec"]["drivers"] if status == 200 else None
        return [(d["name"], d["nodeID"]) for d in drivers or []] == [(DRIVER_NAME, name)]

    def wait_for_driver(self, name):
        self.wait(f"{name} has registered the driver", lambda: self.is_registered(name), 240)

    def volume(self):
        (volume,) = self.storage.json("volume", "list")
        return self.storage.json("volume", "show", volume["name"])


class Scenario(Kubernetes):
    def __init__(self, t):
        storage = Host(t, "host1")
        storage.init(clients="")
        super().__init__(t, storage, kube.ControlPlane(t))
        self.vm = KubeletVm(t, storage, self.k)

    def pids(self, command=f"pidof qbd-csi; {SERVICE}"):
        return self.vm.sh(command, check=False).stdout.split()

    def progress(self):
        """Returns the writer's rounds, and the size of its file system in MiB."""
        log = "/var/log/pods/qbd_writer_*/main/0.log"
        words = self.vm.sh(f"grep -s ' stdout F ' {log} | tail -n 1").stdout.split()
        rounds, blocks, block_bytes = map(int, words[3:] or (0, 0, 0))
        return rounds, blocks * block_bytes // MIB

    def wait_for_writes(self, when):
        target = self.progress()[0] + 3
        self.wait(f"the pod writes {when}", lambda: self.progress()[0] >= target)

    def restart_front_end(self):
        require(any(self.storage.pids("*-frontend")), "no front end runs")
        self.storage.kill("*-frontend")
        wait_until("the front end ends", lambda: not any(self.storage.pids("*-frontend")))
        self.storage.qbd("cluster", "start")
        self.vm.kill_frontend()
        self.vm.sh("qbd cluster start")
        say("the holder and the node's front end were killed and started again")

    def finish_pod(self, name):
        """Deletes the pod when it has succeeded, and waits until its volume has left the node."""
        path = f"{PODS}/{name}"
        self.wait(f"the {name} ends", lambda: self.k.get(path)["status"]["phase"] == "Succeeded")
        state = self.k.get(path)["status"]["containerStatuses"][0]["state"]
        self.k.expect("DELETE", path)
        self.wait("the volume is detached", lambda: not self.k.get(ATTACHMENTS)["items"])
        left = self.vm.sh("grep nbd /proc/mounts; ls /sys/block/nbd*/pid 2>/dev/null", check=False)
        require(not left.stdout, f"the node still has a device: {left.stdout}")
        require(not self.volume()["attached_to"], f"it is still attached: {self.volume()}")
        return state["terminated"]["message"].split()[0]

    def start_writer(self):
        self.k.create(claim())
        self.k.create(pod_of("writer", WRITER))
        self.wait_for_writes("to its claim")
        self.vm.sh("grep '^/dev/nbd0 /var/lib/kubelet/pods/.* ext4 rw' /proc/mounts")
        volume = self.volume()
        require(volume["name"].startswith("qbd-data-"), f"the claim's name is missing: {volume}")
        require(volume["attached_to"] == self.vm.name, f"it is not exclusive: {volume}")

    def kill_driver(self):
        """The service dies with the container. Only a new one can connect the device again."""
        old = self.pids()
        require(len(old) > 1, f"expected the driver and a service: {self.vm.sh('ps').stdout}")
        self.vm.sh("kill -9 $(pidof qbd-csi)")
        self.wait("the driver is killed", lambda: not set(old) & set(self.pids()))
        self.wait("the restarted driver has a service", lambda: self.pids(SERVICE))
        self.restart_front_end()
        self.wait_for_writes("through the new service")

    def replace_driver_pod(self):
        """The device loses all connections while the node has no driver."""

        def select_nodes(value):
            patch = {"spec": {"template": {"spec": {"nodeSelector": {"test": value}}}}}
            self.k.expect("PATCH", DAEMON_SET, patch)

        def has_only_writer():
            running = [p for p in self.k.get(PODS)["items"] if p["spec"].get("nodeName")]
            return len(running) == 1 and not self.pids("pidof qbd-csi")

        select_nodes("none")
        self.wait("the driver's pod is deleted", has_only_writer)
        self.wait_for_writes("without a driver")
        self.restart_front_end()
        select_nodes(None)
        self.wait_for_writes("through the driver's new pod")
        self.wait_for_driver(self.vm.name)

    def expand(self):
        require(self.progress()[1] <= SIZE_MIB, f"the file system is too large: {self.progress()}")
        patch = {"spec": {"resources": {"requests": {"storage": f"{NEW_SIZE_MIB}Mi"}}}}
        self.k.expect("PATCH", CLAIM, patch)
        self.sidecars.step()
        # kubelet looks at the volumes of a pod once a minute, and whenever the pod changes.
        self.k.expect("PATCH", f"{PODS}/writer", {"metadata": {"annotations": {"test": "expand"}}})
        self.wait(
            "kubelet has expanded the claim",
            lambda: size_bytes(self.k.get(CLAIM)["status"]["capacity"]) == NEW_SIZE_MIB * MIB,
        )
        self.wait_for_writes("to the expanded volume")
        require(self.progress()[1] > NEW_SIZE_MIB * 0.8, f"it has not grown: {self.progress()}")

    def verify(self):
        errors = self.vm.sh("dmesg | grep -E 'I/O error|EXT4-fs (error|warning)'", check=False)
        require(not errors.stdout, f"the kernel reports: {errors.stdout}")
        self.vm.sh("touch $(awk '/^.dev.nbd0 .*pods/ { print $2 }' /proc/mounts)/stop")
        rounds = int(self.finish_pod("writer"))
        self.k.create(pod_of("reader", READER))
        expected = hashlib.sha256("".join(f"{i}\n" for i in range(rounds * 1000)).encode())
        require(self.finish_pod("reader") == expected.hexdigest(), "the reader found other data")
        say(f"the reader has found all {rounds} writes")

    def delete_claim(self):
        self.k.expect("DELETE", CLAIM)
        self.wait("the claim's volume is gone", lambda: not self.k.get(VOLUMES)["items"])
        wait_until("qbd has no volume", lambda: not self.storage.json("volume", "list"), pause=0.2)


def scenario(t):
    s = Scenario(t)
    s.vm.start()
    s.wait_for_driver(s.vm.name)
    s.start_writer()
    s.kill_driver()
    s.replace_driver_pod()
    s.expand()
    s.verify()
    s.delete_claim()


if __name__ == "__main__":
    kube.require_programs(*KUBERNETES_PROGRAMS)
    main(scenario)
