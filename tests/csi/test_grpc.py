#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The gRPC server of qbd-csi answers good calls, refuses bad ones, and keeps within its limits.

The program is stub-csi, which has the real main.c and the services of stub_services.c.
"""
import contextlib
import os
import resource
import socket
import stat
import struct
from concurrent.futures import ThreadPoolExecutor

import frames
from csitest import DRIVER_NAME, CallError, Client, Driver, block, enum_name, is_listening, mount
from csitest import socket_dir
from frames import DATA, END_STREAM, Connection, frame, message, prefixed
from qbdtest import BIN, SCALE, main, require, run, say, wait_until

STUB = os.path.join(BIN, "stub-csi")
HOLD, FAIL, DESCRIBE = "ControllerUnpublishVolume", "CreateSnapshot", "ControllerPublishVolume"
STREAMS_MAX, CALLS_MAX, CONNECTIONS_MAX, REQUEST_MAX = 128, 256, 256, 65536
REFUSED_STREAM, CANCEL = 7, 8


def wait_for_log(d, text, count=1):
    wait_until(f"the log has {count} of: {text}", lambda: d.log().count(text) >= count, 60)


def wait_until_free(d, volume):
    def free():
        try:
            return [d.DeleteVolume(volume_id=volume)]
        except CallError as e:
            require(e.code in ("ABORTED", "UNAVAILABLE"), str(e))

    wait_until(f"volume {volume} is no longer busy", free, 60)


def describe(d, capability=block(), **fields):
    return dict(d.call(DESCRIBE, volume_capability=capability, **fields).publish_context)


def identity(d):
    info = d.GetPluginInfo()
    version = run([STUB, "--version"]).stdout
    require(info.name == DRIVER_NAME and f" {info.vendor_version}," in version, f"{info}")
    found = {
        enum_name(getattr(c, c.WhichOneof("type")), "type")
        for c in d.GetPluginCapabilities().capabilities
    }
    expected = {"CONTROLLER_SERVICE", "GROUP_CONTROLLER_SERVICE", "ONLINE"}
    require(found == expected, f"the capabilities are {found}")
    require(d.Probe().ready.value, "the driver is not ready")
    d.refuses("UNIMPLEMENTED", "NodeGetInfo")
    d.refuses("UNIMPLEMENTED", "GetInfo")


def arguments(d):
    for capability, expected in [
        (mount(""), "mount:"),
        (mount("xfs", "SINGLE_NODE_MULTI_WRITER"), "mount:xfs"),
        (mount("ext4", "SINGLE_NODE_READER_ONLY"), "mount:ext4 read_only"),
        (block("SINGLE_NODE_SINGLE_WRITER"), "block single_writer"),
        (block("MULTI_NODE_READER_ONLY"), "block read_only shared"),
        (mount("ext4", "MULTI_NODE_READER_ONLY"), "mount:ext4 read_only shared"),
        (block("MULTI_NODE_SINGLE_WRITER"), "block shared"),
        (block("MULTI_NODE_MULTI_WRITER"), "block shared"),
    ]:
        require(describe(d, capability)["access"] == expected, f"{capability} is not {expected}")
    shared = [mount(mode=f"MULTI_NODE_{m}") for m in ("SINGLE_WRITER", "MULTI_WRITER")]
    incomplete = [None, {}, {"block": {}}, {"access_mode": {"mode": 1}}, block("UNKNOWN")]
    for capability in [*shared, *incomplete, block(8), block(-1), mount("btrfs")]:
        d.refuses("INVALID_ARGUMENT", DESCRIBE, volume_capability=capability)
    snapshot = "0123456789abcdef" * 2
    for good in ["7", str(2**64 - 1), f"7@{snapshot}"]:
        require(describe(d, volume_id=good).get("id") == good, f"{good} is refused")
    volumes = ["", "0", "07", "+7", "-7", " 7", "7 ", "7/..", str(2**64)]
    snapshots = ["7@", f"7@{snapshot}0", f"7@{snapshot[1:]}", "7@" + "0" * 32]
    for bad in [*volumes, *snapshots, *(f"{v}@{snapshot}" for v in volumes)]:
        require("id" not in describe(d, volume_id=bad), f"{bad} is accepted")
    require("volume_id" in d.refuses("INVALID_ARGUMENT", HOLD), "the field is not named")
    d.refuses("INVALID_ARGUMENT", DESCRIBE, volume_capability=block(), volume_id="7\0x")
    d.refuses("INVALID_ARGUMENT", DESCRIBE, volume_capability=mount(flags=["ro", "a\0"]))


def sizes_and_texts(d):
    for text in [" 100% %41 größer € ", "a"]:
        require(d.refuses("NOT_FOUND", FAIL, name=text) == text, f"'{text}' has changed")
    require(d.refuses("NOT_FOUND", FAIL, name="a\tb") == "a b", "a control character has stayed")
    cut = d.refuses("NOT_FOUND", FAIL, name="a" + "€" * 1000)
    require(cut.rstrip("?") == "a" + "€" * 340, f"a long message becomes {cut}")
    large = "ü" * (REQUEST_MAX // 2 - 50)
    require(describe(d, volume_context={"a": "", "key": large})["key"] == large, "it has changed")
    for size in [REQUEST_MAX, 3 << 20]:
        d.refuses("RESOURCE_EXHAUSTED", FAIL, name="x" * size)
    ids = [int(e.volume.volume_id) for e in d.ListVolumes(max_entries=20000).entries]
    require(ids == list(range(20000)), "a response of 2 MB has changed")


def bad_requests(d):
    probe = message("Probe")
    secret = b"\x1a\x0b\x0a\x01k\x12\x06s3cret"
    with Connection(d.path) as c:
        for expected, method, body, headers in [
            ("200 0", "Probe", probe, {":authority": "/run/csi.sock"}),
            ("200 0", "Probe", probe, {"content-type": "application/grpc+proto"}),
            ("200 5", FAIL, prefixed(secret), {}),
            ("405 13", "Probe", probe, {":method": "GET"}),
            ("415 13", "Probe", probe, {"content-type": "application/grpc-web"}),
            ("200 12", "Probe", probe, {":path": "/csi.v1.Identity/Probe" + "e" * 5000}),
            ("200 12", "Probe", probe, {":path": "/csi.v1.Identity/Probe\0"}),
            ("200 12", "Probe", b"\1\0\0\0\0", {"grpc-encoding": "gzip"}),
            ("200 8", "Probe", b"\0\xff\xff\xff\xff", {}),
            ("200 13", "Probe", b"", {}),
            ("200 13", "Probe", probe[:4], {}),
            ("200 13", "Probe", probe + probe, {}),
            ("200 13", FAIL, message(FAIL, name="abc")[:-1], {}),
            ("200 13", FAIL, prefixed(b"\x12\x7fabc"), {}),
            ("200 3", FAIL, prefixed(b"\x12\x02\xc0\x80"), {}),
        ]:
            r = c.response(c.start(method, body, headers))
            require(f"{r[':status']} {r['grpc-status']}" == expected, f"{body} {headers}: {r}")
        require("s3cret" not in d.log(), "a secret is in the log")

        stream = c.begin(FAIL)
        for byte in message(FAIL, name="in parts"):
            c.send(frame(DATA, 0, stream, bytes([byte])))
        c.send(frame(DATA, END_STREAM, stream))
        require(c.response(stream)["grpc-message"] == "in parts", "the parts were not joined")

        # The client of a streaming method waits for an answer before it ends its request.
        stream = c.begin("Probe", {":path": "/grpc.health.v1.Health/Watch"})
        require(c.response(stream)["grpc-status"] == "12", "an unknown method is not refused")
        wait_until("it is reset", lambda: "reset" in c.responses[stream] or c.receive() is None)
        require(c.responses[stream].get("reset") == 0, "the stream stays open")

        c.send(frame(DATA, 0, 0, b"x"))
        c.wait_for(frames.GOAWAY)
        c.wait_for(None)
    with socket.socket(socket.AF_UNIX) as s, contextlib.suppress(ConnectionError):
        s.settimeout(60 * SCALE)
        s.connect(d.path)
        s.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        while s.recv(4096):
            pass
    wait_for_log(d, "HTTP/2 error")


def cancellation(t, d):
    with Connection(d.path) as c:
        stream = c.start(HOLD, message(HOLD, volume_id="a", node_id=t.path("end-a")))
        wait_for_log(d, "holds a.")
        require("volume a" in d.refuses("ABORTED", "DeleteVolume", volume_id="a"), "no volume")
        d.DeleteVolume(volume_id="aa")
        require("cancelled a." not in d.log(), "the call was cancelled too early")
        c.send(frame(frames.RST_STREAM, 0, stream, struct.pack(">I", CANCEL)))
        wait_for_log(d, "cancelled a.")
        d.refuses("ABORTED", "DeleteVolume", volume_id="a")  # Its handler is still running.
        os.mkdir(t.path("end-a"))
        wait_until_free(d, "a")
        c.start(HOLD, message(HOLD, volume_id="b"))
        wait_for_log(d, "holds b.")
    wait_for_log(d, "cancelled b.")
    wait_until_free(d, "b")
    d.refuses("DEADLINE_EXCEEDED", HOLD, volume_id="c", timeout=0.1)
    wait_until_free(d, "c")


def limits(d):
    with Connection(d.path) as a, Connection(d.path) as b:
        for i in range(CALLS_MAX):
            (a, b)[i // STREAMS_MAX].start(HOLD, message(HOLD, volume_id=f"many-{i}"))
        wait_for_log(d, "holds many-", CALLS_MAX)
        r = a.response(a.start("Probe", message("Probe")))
        require(r == {"reset": REFUSED_STREAM}, f"a stream above the limit gets {r}")
        d.refuses("UNAVAILABLE", "Probe")
    wait_for_log(d, "cancelled many-", CALLS_MAX)
    wait_until_free(d, "many-0")

    with contextlib.ExitStack() as stack:
        # The driver's own client has the remaining connection.
        others = [stack.enter_context(Connection(d.path)) for _ in range(CONNECTIONS_MAX - 1)]
        wait_for_log(d, "further clients must wait")
        late = stack.enter_context(Connection(d.path))
        stream = late.start("Probe", message("Probe"))
        d.Probe()
        others[0].socket.close()
        require(late.response(stream)["grpc-status"] == "0", "the waiting client is not served")

    # A client that reads nothing delays no other client.
    with Connection(d.path) as c:
        c.send(frame(frames.SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30)))
        c.send(frame(8, 0, 0, struct.pack(">I", 1 << 30)))  # WINDOW_UPDATE
        stream = c.start("ListVolumes", message("ListVolumes", max_entries=20000))
        c.wait_for(frames.HEADERS)
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda i: d.DeleteVolume(volume_id=str(i)), range(100)))
        require(c.response(stream)["grpc-status"] == "0", "the slow client is not served")


def no_descriptors(d):
    before = resource.prlimit(d.process.pid, resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as stack:
        resource.prlimit(d.process.pid, resource.RLIMIT_NOFILE, (16, before[1]))
        late = [stack.enter_context(Connection(d.path)) for _ in range(16)][-1]
        wait_for_log(d, "cannot accept a client")
        d.Probe()
        resource.prlimit(d.process.pid, resource.RLIMIT_NOFILE, before)
        require(late.response(late.start("Probe", message("Probe")))["grpc-status"] == "0", "late")


def sockets(t, d):
    def refused(text, *args, status=1):
        r = run([STUB, *args], check=False, env={"ASAN_OPTIONS": "detect_leaks=0"})
        good = r.returncode == status and text in r.stderr and "has started" not in r.stderr
        require(good, f"{args}: {r.returncode}: {r.stderr}")

    require(stat.S_IMODE(os.stat(d.path).st_mode) == 0o660, "the socket has another mode")
    refused("another process listens", "node", "--endpoint", f"unix:{d.path}")
    require(is_listening(d.path), "the second driver has removed the socket")
    file = os.path.join(os.path.dirname(d.path), "file")
    with open(file, "w"):
        refused("is not a socket", "node", "--endpoint", file)
    require(os.path.isfile(file), "the file was removed")
    refused("too long", "node", "--endpoint", "/" + "x" * 107)
    refused("cannot create the directory", "node", "--endpoint", f"{file}/a/csi.sock")
    refused("unix:///PATH", "node", "--endpoint", "tcp://127.0.0.1:1", status=2)
    refused("CSI_ENDPOINT", "node", status=2)
    refused("unrecognized option", "controller", "--registration-socket", "/a", status=2)
    refused("Usage", status=2)
    d.kill()
    d.argv, d.env = [STUB, "controller"], {"CSI_ENDPOINT": f"unix://{d.path}"}
    d.start()


def stop(t, d):
    with Connection(d.path) as c:
        running = c.start(HOLD, message(HOLD, volume_id="last", node_id=t.path("end-last")))
        incomplete = c.begin("Probe")
        c.response(c.start("Probe", message("Probe")))
        wait_for_log(d, "holds last.")
        d.process.terminate()
        c.wait_for(frames.GOAWAY)
        wait_for_log(d, "cancelled last.")
        c.send(frame(DATA, END_STREAM, incomplete, message("Probe")))
        require(c.response(incomplete)["grpc-status"] == "14", "a call starts during the stop")
        require("has stopped" not in d.log(), "the service has stopped before its last call")
        os.mkdir(t.path("end-last"))
        require(c.response(running)["grpc-status"] == "0", "the last call has lost its response")
    d.stop()
    require("the service has stopped" in d.log(), "the service was not stopped")
    require(not os.path.exists(d.path), "the socket was left behind")


def registration(t):
    base = socket_dir(t)
    path = f"{base}/reg.sock"
    d = Driver(t, "node", "--registration-socket", path, path=f"{base}/new/csi.sock", program=STUB)
    kubelet = Client(f"unix:{path}")
    info = kubelet.GetInfo()
    found = (info.type, info.name, info.endpoint, list(info.supported_versions))
    require(found == ("CSIPlugin", DRIVER_NAME, d.path, ["1.0.0"]), f"the plugin is {info}")
    os.link(path, f"{base}/old")  # This keeps the inode's number in use.
    kubelet.NotifyRegistrationStatus(error="no such node")
    wait_for_log(d, "no such node")

    def renewed():
        with contextlib.suppress(FileNotFoundError):
            return not os.path.samefile(path, f"{base}/old") and is_listening(path)

    wait_until("the socket is created again", renewed, 60)
    Client(f"unix:{path}").NotifyRegistrationStatus(plugin_registered=True)
    os.remove(d.path)
    with open(d.path, "w"):
        d.stop()
    require(not os.path.exists(path), "kubelet is not told that the driver has stopped")
    require(os.path.exists(d.path), "the driver has removed the file of another process")


def scenario(t):
    d = Driver(t, "controller", program=STUB)
    try:
        for check in (no_descriptors, identity, arguments, sizes_and_texts, bad_requests):
            say(check.__name__)
            check(d)
        say("cancellation and limits")
        cancellation(t, d)
        limits(d)
        say("sockets and signals")
        sockets(t, d)
        stop(t, d)
        require("Sanitizer" not in d.log(), "a sanitizer has found an error")
    except Exception:
        print(f"--- the end of the driver's log\n{d.log()[-4000:]}")
        raise
    registration(t)


main(scenario)
