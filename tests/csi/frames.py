# SPDX-License-Identifier: Apache-2.0
"""Test helpers: an HTTP/2 client that sends what no gRPC library would send."""
import socket
import struct

import hpack

from csitest import path_of, request_of
from qbdtest import SCALE, require

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY = 0, 1, 3, 4, 6, 7
END_STREAM, END_HEADERS = 1, 4


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def prefixed(payload):
    return struct.pack(">BI", 0, len(payload)) + payload


def message(method, /, **fields):
    return prefixed(request_of(method, **fields).SerializeToString())


class Connection:
    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(path)
        self.socket.settimeout(60 * SCALE)
        self.encoder, self.decoder = hpack.Encoder(), hpack.Decoder()
        self.next_stream = 1
        self.responses = {}  # the headers and trailers of each stream, and "reset"
        self.ended = set()
        self.send(PREFACE + frame(SETTINGS, 0, 0))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, data):
        self.socket.sendall(data)

    def begin(self, method, headers=None, flags=0):
        """Sends the headers of a call, and returns its stream."""
        usual = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path_of(method),
            ":authority": "localhost",
            "content-type": "application/grpc",
        }
        stream, self.next_stream = self.next_stream, self.next_stream + 2
        block = self.encoder.encode(list((usual | (headers or {})).items()))
        self.send(frame(HEADERS, END_HEADERS | flags, stream, block))
        return stream

    def start(self, method, body, headers=None):
        stream = self.begin(method, headers)
        self.send(frame(DATA, END_STREAM, stream, body))
        return stream

    def take(self, n):
        data = b""
        while len(data) < n and (more := self.socket.recv(n - len(data))):
            data += more
        return data

    def receive(self):
        """Reads a frame, and returns its type. Returns None at the end of the connection."""
        try:
            head = self.take(9)
        except ConnectionResetError:
            return None
        if len(head) < 9:
            return None
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        payload = self.take(int.from_bytes(head[:3], "big"))
        response = self.responses.setdefault(stream, {})
        if kind == HEADERS:
            response.update(self.decoder.decode(payload))
        elif kind == RST_STREAM:
            response["reset"] = int.from_bytes(payload, "big")
        if kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
            self.ended.add(stream)
        return kind

    def response(self, stream):
        while stream not in self.ended:
            require(self.receive() is not None, "the server has closed the connection")
        return self.responses[stream]

    def wait_for(self, kind):
        """Reads until a frame of this type, or with None until the connection ends."""
        while (got := self.receive()) != kind:
            require(got is not None, "the server has closed the connection")
