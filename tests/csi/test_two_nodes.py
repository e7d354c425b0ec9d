#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A StatefulSet on two real kubelets loses no write when its node reboots or is lost.

node-2 runs Debian with systemd and the package, and node1 is the small guest of csi/kubelet. The
pod appends lines to a file, and tells the test over the network which of them it has synced. At
each start it also sends the whole file, which must have every line that was acknowledged before.

node-2 first reboots without a drain. Its network is then cut. The pod must move by itself, and the
node must recover by itself when it is connected again. At last, it loses its kubelet while the pod
keeps writing and the failover is off. The test follows the guide until the pod runs there again.
"""
import re
import shlex
import socket
import threading
import time

import kube

import deb
import kubelet_vm
from controller import start_controller
from guide_steps import blocks, replace, shell
from hosts import Host, ip
from machine import Machine
from node_vm import install, write
from qbdtest import main, require, say
from test_kubelet import KUBERNETES_PROGRAMS, PODS, Kubernetes, claim, pod_of

ADDRESS, STORAGE = "192.0.2.11", "192.0.2.12"
NODES = "/api/v1/nodes"
CONTROLLERS = ["statefulset", "taint-eviction-controller", "podgc"]

# The pod keeps trying after an error. Each of its runs writes different lines.
WRITER = """
run=$(hostname)-$RANDOM
n=0
{
    touch /data/lines
    echo found $(hostname) $(cat /data/lines)
    while n=$((n + 1)); do
        if echo $run-$n | dd of=/data/lines oflag=append conv=notrunc,fsync status=none; then
            echo acknowledged $run-$n
        else
            echo failed $run-$n
        fi
        usleep 200000
    done
} | nc $0 $1
"""
# The units and the cgroups are those of a node that kubeadm has set up. They decide when the
# shutdown stops the containers. No unit is ordered after a unit of qbd.
UNIT = """[Unit]
Wants=network-online.target
After=network-online.target
[Service]
Environment=GOGC=800
Restart=always
{}
[Install]
WantedBy=multi-user.target
"""
SERVICES = {
    "containerd": "Type=notify\nExecStart=containerd\nDelegate=yes\nKillMode=process",
    "kubelet": f"ExecStart=kubelet {kubelet_vm.KUBELET_OPTIONS} --node-ip {ADDRESS}",
}
SYSTEMD_CGROUPS = """
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = { SystemdCgroup = true }
"""
POD_MOUNT = "$(grep -om1 '/var/lib/kubelet/pods/[^ ]*csi/[^ ]*' /proc/mounts)"


class SystemdNode(kubelet_vm.CountedClock, Machine):
    name = "node-2"
    boot_limit_s = script_limit_s = 900

    def __init__(self, t):
        super().__init__(t, deb.build(), self.name, ADDRESS, [STORAGE])

    def _add_files(self, root):
        install(root, kubelet_vm.PROGRAMS)
        kubelet_vm.install_node(root)
        write(root, "etc/containerd/config.toml", kubelet_vm.CONTAINERD + SYSTEMD_CGROUPS)
        for name, service in SERVICES.items():
            write(root, f"etc/systemd/system/{name}.service", UNIT.format(service))

    def start(self, storage, k):
        self.boot()
        join, modules = blocks("Prepare the nodes")
        self.sh("dpkg -i qbd_*.deb")
        self.sh(replace(join, "TOKEN", storage.token("--role", "client")) + modules)
        files = kubelet_vm.kubelet_files(k, cgroupDriver="systemd", cgroupsPerQOS=True)
        writes = "".join(f"echo {shlex.quote(text)} >/{path}\n" for path, text in files.items())
        self.sh(f"mkdir /etc/kubernetes\n{writes}systemctl enable containerd kubelet")
        self.sh(f"systemctl start containerd{kubelet_vm.IMPORT_IMAGES}systemctl start kubelet")

    def reboot(self):
        """Requires that no step of the shutdown has reached its time limit. Returns its log."""
        console = self.shut_down()
        require("reboot: Restarting system" in console, f"the kernel has crashed: {console}")
        self.boot()
        log = self.sh("journalctl -b -1 -o short-monotonic -u 'qbd-*' -n 30 --no-pager")
        require("Broken pipe" not in log, "the script of a unit has logged an error")
        log = console + self.sh("journalctl -b -1 -o cat -p warning _PID=1")
        late = re.findall(r".*(?:[Tt]imed out|Waiting for process).*", log)
        require(not late, f"the shutdown has waited: {late}")
        return log


class Run:
    """The reports of one start of the pod's container."""

    def __init__(self, node, found):
        self.node, self.found, self.acknowledged, self.failed = node, found, [], []


class Reports:
    """Receives the reports of the pod. `runs` has the newest Run last."""

    def __init__(self):
        self.server, self.runs = socket.create_server((STORAGE, 0)), []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            connection = self.server.accept()[0]
            threading.Thread(target=self._receive, args=[connection], daemon=True).start()

    def _receive(self, connection):
        with connection, connection.makefile() as lines:
            _, node, *found = lines.readline().split()
            run = Run(node, found)
            self.runs.append(run)
            for kind, line in (report.split() for report in lines if report.endswith("\n")):
                getattr(run, kind).append(line)


def stateful_set(address, port):
    spec = pod_of("writer", WRITER)["spec"]
    spec["containers"][0]["command"] += [address, str(port)]
    spec |= {"restartPolicy": "Always", "terminationGracePeriodSeconds": 1}
    labels = {"app": "writer"}
    return {
        "apiVersion": "apps/v1",
        "kind": "StatefulSet",
        "metadata": {"name": "writer"},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec},
        },
    }


class Rig(Kubernetes):
    def __init__(self, t):
        for package in "containerd", "runc", "etcd-server":
            kube.unpack(package)  # The test's network namespace has no way to a mirror.
        self.test, self.large = t, SystemdNode(t)
        storage = Host(t, "storage", STORAGE)
        storage.init("--fixed-address", clients="")
        super().__init__(t, storage, kube.ControlPlane(t, address=STORAGE), CONTROLLERS)
        self.small, self.reports = kubelet_vm.KubeletVm(t, storage, self.k), Reports()
        self.runs, self.n_starts = self.reports.runs, 0
        t.on_failure.append(lambda: print(self.large.console()[-3000:], flush=True))

    def kubectl(self, command):
        say(command.strip())
        shell(self.test, command, KUBECONFIG=self.k.kubeconfig, HOME=self.test.dir)

    def wait_for_writes(self, run, when):
        target = len(run.acknowledged) + 5

        def has_written():
            require(not run.failed, f"the pod on {run.node} cannot write {run.failed}")
            return len(run.acknowledged) >= target

        self.wait(f"the pod on {run.node} writes {when}", has_written)

    def wait_for_run(self, node):
        self.n_starts += 1
        self.wait(f"the pod starts on {node.name}", lambda: len(self.runs) >= self.n_starts, 300)
        run = self.runs[-1]
        require(len(self.runs) == self.n_starts, f"it has started {len(self.runs)} times")
        require(run.node == node.name, f"it runs on {run.node}")
        self.wait_for_writes(run, "to its claim")
        require(self.volume()["attached_to"] == node.name, self.volume())

    def has_released_volume(self, node):
        found = self.k.get(f"{NODES}/{node.name}")
        status = found["status"]
        is_ready = any((c["type"], c["status"]) == ("Ready", "True") for c in status["conditions"])
        return is_ready and not status.get("volumesInUse") and not found["spec"].get("taints")

    def move_pod_back(self):
        self.kubectl(f"kubectl cordon {self.small.name}")
        self.k.expect("DELETE", f"{PODS}/writer-0")
        self.wait_for_run(self.large)
        self.kubectl(f"kubectl uncordon {self.small.name}")
        self.require_all_writes()
        self.large.sh(f"cmp unsynced {POD_MOUNT}/unsynced")

    def require_all_writes(self):
        """The file may have further lines, whose acknowledgment has not reached the test."""
        old, new = self.runs[-2:]
        expected = old.found + old.acknowledged
        require(new.found[: len(expected)] == expected, f"expected {expected}, found {new.found}")
        say(f"the pod has found all {len(expected)} acknowledged lines, and has {len(new.found)}")


def first_node_starts(rig):
    rig.large.start(rig.storage, rig.k)
    rig.wait_for_driver(rig.large.name)
    rig.k.create(claim())
    rig.k.create(stateful_set(*rig.reports.server.getsockname()))
    rig.wait_for_run(rig.large)


def node_reboots_without_a_drain(rig):
    """Without periodic writeback, only the shutdown can write the file that is not synced."""
    rig.large.sh("echo 0 >/proc/sys/vm/dirty_writeback_centisecs")
    rig.large.sh(f"head -c 1M /dev/urandom | tee unsynced >{POD_MOUNT}/unsynced")
    log = rig.large.reboot()
    require(not re.search("qbd: volume|qbd.*Failed with", log), f"a flush has failed: {log}")
    require("I/O error" not in log, f"a file system has outlived its device: {log}")
    rig.wait_for_run(rig.large)
    rig.require_all_writes()
    rig.large.sh(f"cmp unsynced {POD_MOUNT}/unsynced")


def second_node_starts(rig):
    rig.small.start()
    rig.wait_for_driver(rig.small.name)


def node_is_cut_off(rig):
    """Only this step and the next depend on heartbeats, which a booting guest cannot send."""
    rig.k.start_node_controller()
    environment = rig.k.pod_environment()
    rig.failover = start_controller(
        rig.test, rig.storage, options=["--pod-failover"], env=environment
    )
    rig.test.on_failure.append(lambda: print(rig.failover.log(), flush=True))
    rig.wait_for_writes(rig.runs[-1], "before the cut")

    ip(f"link set {rig.large.tap} down")
    cut_at = time.monotonic()
    rig.wait("the pod is deleted", lambda: "pod was deleted" in rig.failover.log(), 300)
    rig.wait_for_run(rig.small)
    say(f"the new pod writes {time.monotonic() - cut_at:.0f} s after the cut")
    rig.require_all_writes()


def node_is_connected_again(rig):
    """kubelet is paused at first, so that the old pod has time to try its writes."""
    old = rig.runs[-2]
    rig.large.sh("kill -STOP $(pidof kubelet)")
    ip(f"link set {rig.large.tap} up")
    rig.wait("the old pod keeps trying, and gets errors", lambda: len(old.failed) >= 5, 300)
    rig.require_all_writes()

    rig.large.sh("kill -CONT $(pidof kubelet)")
    rig.wait("the node has recovered", lambda: rig.has_released_volume(rig.large), 300)
    rig.failover.stop()
    rig.large.sh("if grep nbd /proc/mounts || ls /sys/block/nbd*/pid; then false; fi")
    rig.wait_for_writes(rig.runs[-1], "after the return of the node")

    nodes = [f"{NODES}/{node.name}" for node in (rig.small, rig.large)]
    rig.wait(
        "no node has a taint", lambda: not any("taints" in rig.k.get(n)["spec"] for n in nodes)
    )
    rig.k.stop_node_controller()
    rig.move_pod_back()


def node_is_lost(rig):
    """The test marks the node as Kubernetes does."""
    old = rig.runs[-1]
    rig.large.sh("systemctl stop kubelet")
    unknown = {"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"}
    rig.k.expect("PATCH", f"{NODES}/{rig.large.name}/status", {"status": {"conditions": [unknown]}})
    rig.wait_for_writes(old, "without its kubelet")
    rig.kubectl(blocks("Handle a dead node")[1])
    rig.wait_for_run(rig.small)
    rig.wait("the old pod keeps trying, and gets errors", lambda: len(old.failed) >= 5)
    rig.require_all_writes()


def lost_node_returns(rig):
    """It reboots with a fenced device, which is still mounted and cannot be flushed."""
    rig.large.sh(f'test -n "{POD_MOUNT}"')
    rig.large.reboot()
    rig.kubectl(blocks("Handle a dead node")[1].strip() + "-")
    rig.wait("the node has recovered", lambda: rig.has_released_volume(rig.large), 300)
    rig.wait_for_writes(rig.runs[-1], "after the return of the lost node")
    rig.move_pod_back()
    rig.large.sh("! dmesg | grep -E 'I/O error|EXT4-fs (error|warning)'")


STEPS = [
    first_node_starts,
    node_reboots_without_a_drain,
    second_node_starts,
    node_is_cut_off,
    node_is_connected_again,
    node_is_lost,
    lost_node_returns,
]


def scenario(t):
    rig = Rig(t)
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(rig)


if __name__ == "__main__":
    kube.require_programs("kubectl", *KUBERNETES_PROGRAMS)
    main(scenario)
