# SPDX-License-Identifier: Apache-2.0
"""Two Kubernetes nodes with a network for pods, the real kube-proxy, and the kernel's NFS client.

A second network card connects the two guests, and each routes the addresses of its own pods. No
network plugin that enforces a NetworkPolicy is packaged, so enforce() translates the policies.
"""
import copy
import json
import os
import shlex
import shutil

import kube

import deb
import kubelet_vm
from node_vm import copy as copy_file
from node_vm import install, write
from qbdtest import require, run

# The driver's image also gets these packages. The attacker of the test uses the last one.
PACKAGES = "bash coreutils sed util-linux nfs-ganesha-vfs libnfs-utils".split()
MODULES = """veth nfsv4 xfs nf_conntrack_netlink nft_chain_nat nft_ct nft_fib_ipv4 nft_fib_ipv6
    nft_masq nft_nat nft_numgen nft_reject_ipv4 nft_reject_ipv6""".split()
CNI = """
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "/opt/cni/bin"
"""
START_LINK = """
ip address add 192.0.2.{own}/24 dev eth1
ip link set eth1 up
ip route add 10.244.{other}.0/24 via 192.0.2.{other}
"""
START_PROXY = """
echo 1 >/proc/sys/net/ipv4/ip_forward
kube-proxy --kubeconfig /etc/kubernetes/kubeconfig --proxy-mode nftables \
    --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 >/var/log/kube-proxy.log 2>&1 &
"""


def add_network(root, number):
    """Gives the pods of a guest addresses of their own."""
    plugins = f"{kube.unpack('containernetworking-plugins')}/usr/lib/cni"
    for name in "loopback", "ptp", "host-local":
        copy_file(root, f"{plugins}/{name}", f"opt/cni/bin/{name}")
    ipam = {"type": "host-local", "subnet": f"10.244.{number}.0/24"}
    ipam["routes"] = [{"dst": "0.0.0.0/0"}]
    network = kubelet_vm.NETWORK | {"plugins": [{"type": "ptp", "ipam": ipam}]}
    write(root, "etc/cni/net.d/none.conflist", json.dumps(network))
    write(root, "etc/containerd/config.toml", kubelet_vm.CONTAINERD + CNI)


def server_system():
    return deb.bootstrap(f"{deb.BUILD}/tests/csi/nfs-root", deb.SUITE, "extract", PACKAGES)


def add_server(image):
    """Adds the NFS server to the files of an image."""
    own = f"{image}.own"
    os.rename(image, own)
    run(["cp", "-a", server_system(), image], 600)
    run(["rm", "-r", *(f"{image}/{name}" for name in ("dev", "usr/share", "var"))])

    # A copy through one of the system's absolute links would overwrite a file of this host.
    run(["cp", "-a", "--remove-destination", f"{own}/.", image], 600)
    shutil.rmtree(own)
    os.symlink("../proc/self/mounts", f"{image}/etc/mtab")


class NetworkVm(kubelet_vm.KubeletVm):
    """`number` is 1 or 2. `ports` are two free UDP ports, and are the same for both guests."""

    more_programs, more_modules = ["kube-proxy", "nft", "flock"], MODULES

    def __init__(self, t, storage, k, number, ports):
        self.name, self.number, self.rules = f"node{number}", number, None
        t = copy.copy(t)  # The files of both guests have the same names.
        t.dir = t.path(self.name)
        os.mkdir(t.dir)
        super().__init__(t, storage, k)

        link = f"udp=127.0.0.1:{ports[2 - number]},localaddr=127.0.0.1:{ports[number - 1]}"
        self.devices += ["-netdev", f"socket,id=link,{link}", "-device"]
        self.devices += [f"virtio-net-pci,netdev=link,mac=52:54:00:00:01:0{number},romfile="]
        add_network(self.root, number)
        add_server(f"{self.root}/images/driver")
        install(f"{self.root}/images/busybox", ["flock"])

    def start(self):
        self.boot()
        kubelet = kubelet_vm.START.replace("10.0.2.15", f"192.0.2.{self.number}")
        link = START_LINK.format(own=self.number, other=3 - self.number)
        self.sh(link + kubelet + START_PROXY, timeout=480)

    def enforce(self, policies, pods):
        """Filters the connections to the pods of one namespace. The pods' own node is exempt."""
        rules = []
        for pod in pods:
            address = pod["status"].get("podIP")
            specs = [p["spec"] for p in policies if selects(p, pod)]
            if address and specs:
                for rule in (rule for spec in specs for rule in spec.get("ingress", [])):
                    rules.append(f"ip daddr {address} {translate(rule)} accept")
                rules.append(f"ip daddr {address} drop")

        text = "table ip pods\nflush table ip pods\ntable ip pods {\nchain forward {\n"
        text += "type filter hook forward priority 0\nct state established accept\n"
        text += "".join(f"{rule}\n" for rule in rules) + "}\n}"
        if text != self.rules:
            self.sh(f"echo {shlex.quote(text)} >/run/policy.nft; nft -f /run/policy.nft")
            self.rules = text


def selects(policy, pod):
    labels = policy["spec"]["podSelector"].get("matchLabels", {})
    return labels.items() <= pod["metadata"]["labels"].items()


def translate(rule):
    """As in Kubernetes, a rule without peers or without ports matches all of them."""
    require(all(list(peer) == ["ipBlock"] for peer in rule.get("from", [])), f"unknown: {rule}")
    sources = ",".join(peer["ipBlock"]["cidr"] for peer in rule.get("from", [])) or "0.0.0.0/0"
    ports = ",".join(str(port["port"]) for port in rule.get("ports", [])) or "0-65535"
    return f"ip saddr {{ {sources} }} tcp dport {{ {ports} }}"
