#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A claim moves to the second site as the guide describes, and its node finds the data.

The second site has a real API server, and a guest in which the node plugin mounts the volume. The
test does the work of the attacher and of kubelet.
"""
import hashlib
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
from test_node import Rig, Volume

SIZE = 8 * MIB
GUIDE_VOLUME = "default-db-5d1c0b7e9a3f42c68e10"


def controller_of(t, site):
    """The site then admits no client by default."""
    site.qbd("cluster", "set", "default-clients", "")
    return Controller(start_controller(t, site.hosts[0]))


def connect(t, site, csi, volume):
    """Joins a node, and connects with the controller's token as the node plugin does."""
    storage, node = site.hosts[0], Host(t, "node-a")
    node.join(storage.token("--role", "client"))
    h = nbd.NBD()
    h.set_tls(nbd.TLS_REQUIRE)
    h.set_tls_certificates(f"{node.dir}/tls")
    h.set_export_name(f"any+id={volume}+token={csi.publish(volume, node.name, mount())}")
    h.connect_tcp(*storage.node("frontend")["client_address"].rsplit(":", 1))
    return h


def make_file_system(t):
    os.mkdir(t.path("files"))
    Path(t.path("files/table")).write_bytes(os.urandom(MIB))
    run(["/usr/sbin/mkfs.ext4", "-q", "-b4096", "-d", t.path("files"), t.path("image"), "8M"])
    return Path(t.path("image")).read_bytes()


def scenario(t):
    a, b = Site(t, "a", 1), Site(t, "b", 1)
    first, image = controller_of(t, a), make_file_system(t)
    claim = {"csi.storage.k8s.io/pvc/namespace": "default", "csi.storage.k8s.io/pvc/name": "db"}
    fields = {"parameters": claim | {"replicas": "1"}, "volume_capabilities": [mount()]}
    pod = connect(t, a, first, first.create("pvc-1", SIZE, **fields))
    (name,) = (volume["name"] for volume in a.json("volume", "list"))
    section = blocks("Start a workload at the second site")
    before, after = (replace(text, GUIDE_VOLUME, name) for text in section)
    follow_guide("Pair the sites", a, b)
    follow_commands(replace(before, "--from a", "--from a --every 5s --replicas 1"), a, b)
    pod.pwrite(image, 0)
    b.catch_up()
    early = b.qbd("volume", "claim", name, check=False)
    require("secondary of a mirror" in early.stderr and not early.stdout, early)
    first.stop()
    a.kill()

    shutil.rmtree(t.path("secret"))  # The second site has its own login.
    second, k = controller_of(t, b), kube.ControlPlane(t)
    environment = {"KUBECONFIG": k.kubeconfig, "HOME": t.dir, "QBD_ROOT": b.hosts[0].dir}
    shell(t, replace(after, "--force", "--force --yes"), **environment)
    volume = k.get("/api/v1/namespaces/default/persistentvolumeclaims/db")["spec"]["volumeName"]
    source = k.get(f"/api/v1/persistentvolumes/{volume}")["spec"]["csi"]
    require(source["fsType"] == "ext4", source)

    node = Rig(t, storage=b.hosts[0])
    node.vm.boot()
    node.install_driver()
    capability = mount(source["fsType"], "SINGLE_NODE_SINGLE_WRITER")
    v = Volume(node, name, capability, handle=source["volumeHandle"])
    v.context = {"token": second.publish(v.id, node.vm.name, capability)}
    node.sh(f"mkdir -p {v.staging}")
    v.up()
    expected = hashlib.sha256(Path(t.path("files/table")).read_bytes()).hexdigest()
    require(expected in node.sh(f"sha256sum {v.target}/table").stdout, "the pod finds other data")
    node.sh(f"echo written at b | dd of={v.target}/new conv=fsync")
    second.snapshot(v.id, "after")


kube.require_programs("kubectl")
main(scenario)
