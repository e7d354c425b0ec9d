# SPDX-License-Identifier: Apache-2.0
"""The cluster of test_controller.py: three storage hosts, two client hosts and two controllers."""
import concurrent.futures
import functools
import os

import nbd
from controller import Proxy, start_controller
from csitest import CallError, block
from hosts import Api, Host
from qbdtest import MIB, require, wait_until

SIZE = 4 * MIB
SHARED = block("MULTI_NODE_MULTI_WRITER")
UNKNOWN_ID = "4096"
UNKNOWN_SNAPSHOT = "a" * 32


def from_volume(volume):
    return {"volume_content_source": {"volume": {"volume_id": volume}}}


def from_snapshot(snapshot):
    return {"volume_content_source": {"snapshot": {"snapshot_id": snapshot}}}


def creation(name, size=SIZE, **fields):
    """Returns the fields of a CreateVolume."""
    defaults = {"capacity_range": {"required_bytes": size}, "volume_capabilities": [block()]}
    return {"name": name} | defaults | fields


def publication(volume, node, capability=block()):
    """Returns the fields of a ControllerPublishVolume."""
    return {"volume_id": volume, "node_id": node, "volume_capability": capability}


def persist(function, *args, **fields):
    """Repeats a call as an orchestrator does, while it says that it may still succeed."""

    def attempt():
        try:
            return [function(*args, **fields)]
        except CallError as e:
            if e.code not in ("UNAVAILABLE", "ABORTED"):
                raise
            return None

    return wait_until(f"a call with {args} {fields} succeeds", attempt, 120, 0.1)[0]


def together(functions):
    """Runs the functions at once. Returns their results, with the code for each failed call."""

    def outcome(function):
        try:
            return function()
        except CallError as e:
            return e.code

    with concurrent.futures.ThreadPoolExecutor(len(functions)) as pool:
        return list(pool.map(outcome, functions))


def write_fails(connection):
    try:
        connection.pwrite(b"late", 0)
    except nbd.Error:
        return True
    return False


class Controller:
    """A Driver with short forms of the frequent calls. Only call() and refuses() never repeat."""

    def __init__(self, driver):
        self.driver = driver

    def __getattr__(self, name):
        value = getattr(self.driver, name)
        return functools.partial(persist, value) if name[0].isupper() else value

    def create(self, name, size=SIZE, **fields):
        return self.CreateVolume(**creation(name, size, **fields)).volume.volume_id

    def delete(self, *ids):
        for i in ids:
            if "@" in i:
                self.DeleteSnapshot(snapshot_id=i)
            else:
                self.DeleteVolume(volume_id=i)

    def snapshot(self, volume, name):
        return self.CreateSnapshot(source_volume_id=volume, name=name).snapshot.snapshot_id

    def publish(self, *args):
        return self.ControllerPublishVolume(**publication(*args)).publish_context["token"]

    def unpublish(self, volume, node):
        self.ControllerUnpublishVolume(volume_id=volume, node_id=node)

    def status(self, volume):
        return self.ControllerGetVolume(volume_id=volume).status

    def nodes(self, volume):
        return sorted(self.status(volume).published_node_ids)

    def volumes(self):
        return sorted(entry.volume.volume_id for entry in self.ListVolumes().entries)

    def snapshots(self, **fields):
        return sorted(entry.snapshot.snapshot_id for entry in self.ListSnapshots(**fields).entries)


class Lab:
    """`csi` talks to the managers, and `proxied` is a second controller behind `proxy`."""

    def __init__(self, t):
        self.t, self.hosts = t, {name: Host(t, name) for name in ("a", "b", "c", "n1", "n2")}
        self.storage = a, b, c = [self.hosts[name] for name in "abc"]
        a.init(clients="")
        a.qbd("cluster", "set", "rebalance", "off")
        a.qbd("cluster", "set", "keep-trash", "0s")  # Each step must leave the cluster empty.
        for host in b, c:
            host.join(a.token(), host.disk())
        for name in "n1", "n2":
            self.hosts[name].join(a.token("--role", "client"))
        wait_until("the catalog has three replicas", lambda: self.get("catalog")["voters"] == 3, 90)
        self.csi = Controller(start_controller(t, *self.storage))
        self.proxy = Proxy(self.storage)
        self.proxied = Controller(start_controller(t, a, addresses=[self.proxy.address]))

    def api(self, method, path, body=None, or_status=None):
        """Sends a request with a host's certificate, and requires success or that status."""

        def attempt():
            for host in self.storage:
                try:
                    response, reply = Api(host, host).call(method, f"/v1/{path}", body)
                except OSError:
                    continue
                if response.status != 503:
                    is_expected = response.status < 300 or response.status == or_status
                    require(is_expected, f"{method} {path}: {reply}")
                    return [reply]
            return None

        return wait_until(f"{method} {path} succeeds", attempt, 90, 0.2)[0]

    def get(self, path):
        return self.api("GET", path)

    def volume(self, volume):
        return self.get(f"volumes/{volume}")

    def settings(self, volume):
        v = self.volume(volume)
        return v["replicas"], v["iops_limit"], v["bandwidth_limit_bytes"]

    def wait_until_flat(self, volume):
        wait_until("the clone is flattened", lambda: not self.volume(volume)["base"], 90, 0.1)

    def names(self):
        """Returns the names of all volumes, including the hidden ones."""
        return [volume["name"] for volume in self.get("volumes?hidden=true")]

    def require_empty(self):
        """The manager frees hidden volumes in the background."""
        visible = self.get("volumes")
        require(not visible, f"volumes are left: {visible}")
        wait_until("the hidden volumes are freed", lambda: not self.names(), 90, 0.2)
        require(self.csi.volumes() == self.csi.snapshots() == [], "the lists are not empty")

    def connect(self, host, volume, token=None):
        """Connects as the agent of a node does. Without a token, it is a plain client."""
        h = nbd.NBD()
        h.set_tls(nbd.TLS_REQUIRE)
        h.set_tls_certificates(f"{self.hosts[host].dir}/tls")
        h.set_export_name(f"any+id={volume}" + (f"+token={token}" if token else ""))
        h.connect_tcp(*self.storage[0].node("frontend")["client_address"].rsplit(":", 1))
        return h

    def require_refused(self, host, volume, token):
        try:
            self.connect(host, volume, token)
        except nbd.Error as e:
            require("policy" in str(e), f"{host} is refused with: {e}")
        else:
            require(False, f"{host} can connect again")

    def scribble(self, volume, image=bytes(SIZE)):
        """Writes to a random place of a volume that has this image. Returns the new image."""
        data, offset = os.urandom(100_000), self.t.random.randrange(len(image) - 100_000)
        h = self.connect("a", volume)
        h.pwrite(data, offset)
        h.shutdown()
        return image[:offset] + data + image[offset + len(data) :]

    def require_image(self, volume, image):
        """The volume must have the image, followed by zeroes."""
        h = self.connect("a", volume)
        found = h.pread(h.get_size(), 0)
        h.shutdown()
        require(found == image.ljust(len(found), b"\0"), f"volume {volume} has other data")
