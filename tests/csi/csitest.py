# SPDX-License-Identifier: Apache-2.0
"""Test helpers: a gRPC client for qbd-csi that shares no code with it, and the driver's process.

    driver = Driver(t, "controller", "--option", ...)
    volume = driver.CreateVolume(name="a", volume_capabilities=[mount()]).volume
    driver.refuses("NOT_FOUND", "ControllerGetVolume", volume_id="99")

The fields of a request are keyword arguments. A nested message is a dict, and an enum value is its
name. Import this module before qbdtest, because it puts tests/lib/cluster on the module path.
"""
import functools
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import weakref

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

for folder in "kernel", "lib/cluster":
    sys.path.insert(1, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", folder))

from qbdtest import BIN, SCALE, Failure, require, wait_until

QBD_CSI = os.path.join(BIN, "qbd-csi")
DRIVER_NAME = "csi.qbd"

with open(os.path.join(BIN, "..", "generated", "csi.descriptors"), "rb") as _f:
    FILES = descriptor_pb2.FileDescriptorSet.FromString(_f.read()).file

_POOL = descriptor_pool.DescriptorPool()
_FACTORY = message_factory.MessageFactory(_POOL)
METHODS = {}  # the descriptor of each method, by its name
for _file in FILES:
    _POOL.Add(_file)
    for _service in _POOL.FindFileByName(_file.name).services_by_name.values():
        METHODS.update(_service.methods_by_name)


def path_of(method):
    return f"/{METHODS[method].containing_service.full_name}/{method}"


def request_of(method, /, **fields):
    return _FACTORY.GetPrototype(METHODS[method].input_type)(**fields)


def enum_name(message, field):
    """Returns the name of the value of an enum field."""
    values = message.DESCRIPTOR.fields_by_name[field].enum_type.values_by_number
    return values[getattr(message, field)].name


def mount(fs_type="ext4", mode="SINGLE_NODE_WRITER", flags=()):
    """Returns the VolumeCapability of a file system."""
    return {"mount": {"fs_type": fs_type, "mount_flags": flags}, "access_mode": {"mode": mode}}


def block(mode="SINGLE_NODE_WRITER"):
    """Returns the VolumeCapability of a raw block volume."""
    return {"block": {}, "access_mode": {"mode": mode}}


class CallError(Failure):
    """A call has failed. `code` is the name of its status, such as "NOT_FOUND"."""

    def __init__(self, method, code, message):
        super().__init__(f"{method}: {code}: {message}")
        self.code, self.message = code, message


class Client:
    """Calls a driver at a gRPC address, such as unix:PATH or HOST:PORT. Threads may share it."""

    def __init__(self, address):
        self.address = address
        self.reconnect()

    def reconnect(self):
        """Opens a new channel, which does not wait for the end of an earlier one's backoff."""
        self.channel = grpc.insecure_channel(
            self.address, [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        )

    def __getattr__(self, name):
        if name not in METHODS:
            raise AttributeError(name)
        return functools.partial(self.call, name)

    def call(self, method, /, timeout=120.0, **fields):
        """Returns the response, or raises CallError."""
        request = request_of(method, **fields).SerializeToString()
        try:
            reply = self.channel.unary_unary(path_of(method))(request, timeout=timeout * SCALE)
        except grpc.RpcError as e:
            raise CallError(method, e.code().name, e.details()) from None
        return _FACTORY.GetPrototype(METHODS[method].output_type).FromString(reply)

    def refuses(self, code, method, /, **fields):
        """Requires that the call fails with the code. Returns the message."""
        try:
            self.call(method, **fields)
        except CallError as e:
            require(e.code == code, f"expected {code} for {fields}, but got {e}")
            return e.message
        raise Failure(f"{method} succeeded for {fields}, but should have failed with {code}")


def socket_dir(owner):
    """Returns a directory whose path is short enough for sockets. It lives as long as `owner`."""
    path = tempfile.mkdtemp(prefix="qbd-csi-", dir="/tmp")
    weakref.finalize(owner, shutil.rmtree, path, ignore_errors=True)
    return path


def is_listening(path):
    with socket.socket(socket.AF_UNIX) as s:
        return s.connect_ex(path) == 0


class Driver(Client):
    """Starts `qbd-csi MODE ARGS`, and is its client. The test's end kills the process."""

    def __init__(self, t, mode, *args, path=None, env=None, program=QBD_CSI):
        self.t, self.env = t, env
        self.path = path or os.path.join(socket_dir(t), "csi.sock")
        self.argv = [program, mode, "--endpoint", f"unix://{self.path}", *map(str, args)]
        self.log_path = t.path(f"csi-{mode}-{len(t.processes)}.log")
        super().__init__(f"unix:{self.path}")
        self.start()

    def start(self):
        with open(self.log_path, "a") as log:
            self.process = self.t.popen(
                self.argv, stdout=log, stderr=subprocess.STDOUT, env=os.environ | (self.env or {})
            )

        def ready():
            require(self.process.poll() is None, f"qbd-csi has ended: {self.log()[-2000:]}")
            return is_listening(self.path)

        wait_until("qbd-csi listens", ready, 60)
        self.reconnect()
        try:
            self.Probe()  # It is answered when the service has started.
        except CallError as e:
            raise Failure(f"{e}; the log of qbd-csi: {self.log()[-2000:]}") from None

    def kill(self):
        """Kills the driver and its children, as the end of its container does."""
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def stop(self):
        """Requires that SIGTERM ends the driver cleanly."""
        self.process.terminate()
        status = self.process.wait(60 * SCALE)
        require(status == 0, f"qbd-csi has ended with {status}: {self.log()[-2000:]}")

    def log(self):
        with open(self.log_path, errors="replace") as f:
            return f.read()
