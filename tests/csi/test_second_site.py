#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A claim moves to the second site as the guide describes, and its node finds the data.

The second site has a real API server. The test does the work of the attacher, and connects with
the controller's token as the node plugin does. csi/node covers the mount.
"""
import os
import shutil
from pathlib import Path

import nbd

import kube
from controller import start_controller
from controller_lab import Controller
from csitest import mount
from guide_steps import blocks, replace, shell
from hosts import Host
from qbdtest import MIB, main, require, run
from sites import Site, follow_commands, follow_guide

SIZE = 8 * MIB
GUIDE_VOLUME = "default-db-5d1c0b7e9a3f42c68e10"


class Kubernetes:
    """A controller and a node without disks, on a site that admits no client by default."""

    def __init__(self, t, site, name):
        self.storage, self.node = site.hosts[0], Host(t, name)
        site.qbd("cluster", "set", "default-clients", "")
        self.node.join(self.storage.token("--role", "client"))
        self.csi = Controller(start_controller(t, self.storage))

    def connect(self, volume, capability):
        token = self.csi.publish(volume, self.node.name, capability)
        h = nbd.NBD()
        h.set_tls(nbd.TLS_REQUIRE)
        h.set_tls_certificates(f"{self.node.dir}/tls")
        h.set_export_name(f"any+id={volume}+token={token}")
        h.connect_tcp(*self.storage.node("frontend")["client_address"].rsplit(":", 1))
        return h


def make_file_system(t):
    os.mkdir(t.path("files"))
    Path(t.path("files/table")).write_bytes(os.urandom(MIB))
    run(["/usr/sbin/mkfs.ext4", "-q", "-b4096", "-d", t.path("files"), t.path("image"), "8M"])
    return Path(t.path("image")).read_bytes()


def scenario(t):
    a, b = Site(t, "a", 1), Site(t, "b", 1)
    first, image = Kubernetes(t, a, "node-a"), make_file_system(t)
    claim = {"csi.storage.k8s.io/pvc/namespace": "default", "csi.storage.k8s.io/pvc/name": "db"}
    fields = {"parameters": claim | {"replicas": "1"}, "volume_capabilities": [mount()]}
    pod = first.connect(first.csi.create("pvc-1", SIZE, **fields), mount())
    (name,) = (volume["name"] for volume in a.json("volume", "list"))
    section = blocks("Start a workload at the second site")
    before, after = (replace(text, GUIDE_VOLUME, name) for text in section)
    follow_guide("Pair the sites", a, b)
    follow_commands(replace(before, "--from a", "--from a --every 5s --replicas 1"), a, b)
    pod.pwrite(image, 0)
    b.catch_up()
    early = b.qbd("volume", "claim", name, check=False)
    require("secondary of a mirror" in early.stderr and not early.stdout, early)
    first.csi.stop()
    a.kill()

    shutil.rmtree(t.path("secret"))  # The second site has its own login.
    second, k = Kubernetes(t, b, "node-b"), kube.ControlPlane(t)
    environment = {"KUBECONFIG": k.kubeconfig, "HOME": t.dir, "QBD_ROOT": second.storage.dir}
    shell(t, replace(after, "--force", "--force --yes"), **environment)
    volume = k.get("/api/v1/namespaces/default/persistentvolumeclaims/db")["spec"]["volumeName"]
    source = k.get(f"/api/v1/persistentvolumes/{volume}")["spec"]["csi"]
    require(source["fsType"] == "ext4", source)
    pod = second.connect(source["volumeHandle"], mount("ext4", "SINGLE_NODE_SINGLE_WRITER"))
    require(pod.pread(SIZE, 0) == image, "the node finds other data")
    pod.pwrite(b"written at b", SIZE - MIB)
    second.csi.snapshot(source["volumeHandle"], "after")


kube.require_programs("kubectl")
main(scenario)
