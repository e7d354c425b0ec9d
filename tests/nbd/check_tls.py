#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs real NBD clients over TLS: libnbd, nbdinfo, nbdcopy and qemu-img.

Python's ssl module covers the cases that no client produces.

    check_tls.py --server NBD_MEMORY_SERVER --qbd QBD [CHECK ...]
    check_tls.py --list

The output and the exit status are as in check_clients.py.
"""

import argparse
import errno
import json
import os
import socket
import ssl
import struct
import sys
import tempfile

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
from check_clients import MIB, MemoryServer, libnbd, need, run, run_checks

CHECKS = []
KEY = "5a" * 32
OPTION, REPLY = 0x49484156454F5054, 0x3E889045565A9
GO, LIST, STARTTLS, STRUCTURED, EXPORT_NAME, ABORT, SET_CONTEXT, EXTENDED = 7, 3, 5, 8, 1, 2, 10, 11
ACK, INFO, SERVER, CONTEXT, POLICY, INVALID, TLS_REQD = (
    1,
    3,
    2,
    4,
    2**31 + 2,
    2**31 + 3,
    2**31 + 5,
)


def check(f):
    CHECKS.append(f)
    return f


class Context:
    def __init__(self, qbd, server, tmp):
        self.qbd, self.binary, self.tmp = qbd, server, tmp
        run(qbd, "pki", "init", "--pki", self.path("pki"))
        run(
            qbd,
            "pki",
            "issue",
            "--pki",
            self.path("pki"),
            "storage",
            "server",
            "--host",
            "localhost",
            "--host",
            "127.0.0.1",
        )
        for name in "app-1", "app-2":
            run(qbd, "pki", "issue", "--pki", self.path("pki"), "client", name)
        run(qbd, "pki", "init", "--pki", self.path("foreign"))
        run(qbd, "pki", "issue", "--pki", self.path("foreign"), "client", "app-1")
        # qemu needs a directory with keys.psk. A server has all keys there, and a client has one
        # line with its own key.
        os.mkdir(self.path("psk"))
        with open(self.path("psk/keys.psk"), "w") as f:
            f.write(f"backup:{KEY}\nother:{KEY[2:]}00\n")

    def path(self, name):
        return os.path.join(self.tmp, name)

    def serve(self, mode="required", tcp=True):
        return Served(self, mode, tcp)

    def uri(self, server, party="app-1", export="memory"):
        """With the client's certificate, or with a key."""
        how = (
            f"tls-psk-file={self.path('psk/keys.psk')}"
            if party == "psk"
            else f"tls-certificates={self.path('pki/' + party)}"
        )
        user = "backup@" if party == "psk" else ""
        if server.path:
            return f"nbds+unix://{user}/{export}?socket={server.path}&{how}"
        return f"nbds://{user}localhost:{server.port}/{export}?{how}"


class Served(MemoryServer):
    def __init__(self, c, mode, tcp):
        super().__init__(c.binary, c.tmp, tcp, [mode, c.path("pki/server"), c.path("psk/keys.psk")])
        self.path = None if tcp else self.uri.split("socket=")[1]
        self.port = int(self.uri.split(":")[2].split("/")[0]) if tcp else None

    def __enter__(self):
        return self

    def __exit__(self, kind, value, trace):
        status, log = self.stop()
        self.said = log
        if kind is None and status != 0:
            raise AssertionError(f"the server ended with {status}:\n{log[-3000:]}")


# ---- clients that people use ----


@check
def nbdinfo(c):
    """certificates and keys, over TCP and a unix socket"""
    need("nbdinfo")
    for tcp in True, False:
        with c.serve(tcp=tcp) as s:
            for party in "app-1", "psk":
                e = json.loads(run("nbdinfo", "--json", c.uri(s, party)))
                assert e["TLS"] is True, e
                assert e["exports"][0]["export-size"] == 96 * MIB + 512
                names = [
                    x["export-name"]
                    for x in json.loads(run("nbdinfo", "--list", "--json", c.uri(s, party)))[
                        "exports"
                    ]
                ]
                assert names == ["memory", "other", "readonly"], names


@check
def nbdcopy(c):
    """there and back, with several connections"""
    need("nbdcopy", "cmp")
    there, back = c.path("there"), c.path("back")
    with open(there, "wb") as f:
        f.write(os.urandom(96 * MIB + 512))
    with c.serve() as s:
        for party in "app-1", "psk":
            run("nbdcopy", "--connections=4", there, c.uri(s, party))
            run("nbdcopy", "--connections=4", c.uri(s, party), back)
            run("cmp", there, back)
    os.unlink(there)
    os.unlink(back)


def qemu(c, s, credentials, *command):
    where = f"driver=nbd,host=127.0.0.1,port={s.port},export=memory,tls-creds=t"
    return run("qemu-img", command[0], "--object", credentials, *command[1:], "--image-opts", where)


@check
def qemu_img(c):
    """tls-creds-x509 with verification of the host's name, and tls-creds-psk"""
    need("qemu-img")
    with open(c.path("psk/keys.psk")) as f:
        keys = f.read()
    with c.serve() as s:
        x509 = f"tls-creds-x509,id=t,endpoint=client,dir={c.path('pki/app-1')}"
        assert "96 MiB" in qemu(c, s, x509, "info")
        with open(c.path("image"), "wb") as f:
            f.write(os.urandom(96 * MIB + 512))
        target = f"driver=nbd,host=127.0.0.1,port={s.port},export=memory,tls-creds=t"
        run(
            "qemu-img",
            "convert",
            "--object",
            x509,
            "-n",
            "-f",
            "raw",
            "--target-image-opts",
            c.path("image"),
            target,
        )
        run(
            "qemu-img",
            "compare",
            "--object",
            x509,
            "--image-opts",
            f"driver=raw,file.driver=file,file.filename={c.path('image')}",
            target,
        )
        os.mkdir(c.path("qemu-psk"))
        with open(c.path("qemu-psk/keys.psk"), "w") as f:
            f.write(keys)
        assert "96 MiB" in qemu(
            c,
            s,
            f"tls-creds-psk,id=t,endpoint=client,username=backup,dir={c.path('qemu-psk')}",
            "info",
        )


@check
def nbd_client(c):
    """its list of exports"""
    need("nbd-client")
    with c.serve() as s:
        party = c.path("pki/app-1")
        out = run(
            "nbd-client",
            "-l",
            "localhost",
            str(s.port),
            "-certfile",
            f"{party}/client-cert.pem",
            "-keyfile",
            f"{party}/client-key.pem",
            "-cacertfile",
            f"{party}/ca-cert.pem",
            "-tlshostname",
            "localhost",
        )
        assert "memory" in out and "readonly" in out, out


@check
def versions(c):
    """GnuTLS's clients speak 1.3, and 1.2 where they are told to"""
    need("nbdinfo")
    config = c.path("gnutls")
    with open(config, "w") as f:
        f.write("[overrides]\ndisabled-version = tls1.3\n")
    with c.serve() as s:
        for party in "app-1", "psk":
            run("nbdinfo", "--size", c.uri(s, party))
            run(
                "nbdinfo",
                "--size",
                c.uri(s, party),
                env=dict(os.environ, GNUTLS_SYSTEM_PRIORITY_FILE=config),
            )
    for how in (
        "CN=app-1,OU=client (TLSv1.3",
        "the key backup (TLSv1.3",
        "CN=app-1,OU=client (TLSv1.2",
        "the key backup (TLSv1.2",
    ):
        assert how in s.said, f"{how}: {s.said}"


# ---- who may ----


@check
def who_may_use_what(c):
    """a list of clients, by certificate and by key"""
    nbd = libnbd()

    def size(s, party, export):
        h = nbd.NBD()
        h.set_uri_allow_local_file(True)
        h.connect_uri(c.uri(s, party, export))
        return h.get_size()

    with c.serve() as s:
        assert (
            size(s, "app-1", "readonly") > 0
            and size(s, "psk", "readonly") > 0
            and size(s, "app-2", "memory") > 0
        )
        try:
            size(s, "app-2", "readonly")
        except nbd.Error as e:
            assert "policy" in str(e).lower(), e
        else:
            raise AssertionError("app-2 may use what is not for it")
    assert "allow readonly app-2` if that volume exists; access is denied for CN=app-2" in s.said


@check
def who_is_not_let_in(c):
    """another authority's client, a wrong key, plain text"""
    need("nbdinfo")

    def refused(uri, *says):
        try:
            run("nbdinfo", "--map", uri)  # With --size, nbdinfo 1.22 omits the reason.
        except AssertionError as e:
            assert any(x in str(e) for x in says), e
        else:
            raise AssertionError(f"{uri} was let in")

    with c.serve() as s:
        refused(c.uri(s).replace("/pki/app-1", "/foreign/app-1"), "certificate", "signer")
        refused(f"nbd://localhost:{s.port}/memory", "TLS", "policy")
        with open(c.path("wrong.psk"), "w") as f:
            f.write(f"backup:{KEY[2:]}00\n")
        refused(c.uri(s, "psk").replace("/psk/keys.psk", "/wrong.psk"), "gnutls", "TLS")
        run("nbdinfo", "--size", c.uri(s))


# ---- what no client does ----


def exactly(s, n):
    data = b""
    while len(data) < n:
        more = s.recv(n - len(data))
        if not more:
            raise EOFError(f"{len(data)} of {n} bytes")
        data += more
    return data


def option(number, data=b""):
    return struct.pack(">QII", OPTION, number, len(data)) + data


def answer(s):
    magic, number, kind, length = struct.unpack(">QIII", exactly(s, 20))
    assert magic == REPLY
    return number, kind, exactly(s, length)


def plain(s):
    k = socket.create_connection(("127.0.0.1", s.port))
    exactly(k, 18)
    k.sendall(struct.pack(">I", 3))
    return k


def context(c, party="app-1"):
    x = ssl.create_default_context(cafile=c.path("pki/ca-cert.pem"))
    x.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
    x.load_cert_chain(c.path(f"pki/{party}/client-cert.pem"), c.path(f"pki/{party}/client-key.pem"))
    return x


def secure(c, k, **how):
    """STARTTLS on a plain connection"""
    k.sendall(option(STARTTLS))
    assert answer(k) == (STARTTLS, ACK, b"")
    return context(c).wrap_socket(k, server_hostname="localhost", **how)


@check
def starttls_forgets(c):
    """what was agreed on before is forgotten; a second STARTTLS is ERR_INVALID"""
    with c.serve("on") as s:
        k = plain(s)
        for number in STRUCTURED, EXTENDED:
            k.sendall(option(number))
            assert answer(k)[1] == ACK
        k.sendall(
            option(SET_CONTEXT, struct.pack(">I6sII15s", 6, b"memory", 1, 15, b"base:allocation"))
        )
        assert (answer(k)[1], answer(k)[1]) == (CONTEXT, ACK)
        t = secure(c, k)
        t.sendall(option(STARTTLS) + option(LIST))
        assert answer(t)[:2] == (STARTTLS, INVALID)
        for _ in range(3):
            assert answer(t)[:2] == (LIST, SERVER)
        assert answer(t)[:2] == (LIST, ACK)
        t.sendall(option(GO, struct.pack(">I6sH", 6, b"memory", 0)))
        flags = struct.unpack(">HQH", answer(t)[2])[2]
        assert answer(t)[1] == ACK
        assert not flags & 128, "SEND_DF needs structured replies, which TLS made forgotten"
        t.sendall(struct.pack(">IHHQQI", 0x25609513, 0, 0, 77, 0, 4096))  # READ: a simple reply
        assert struct.unpack(">IIQ", exactly(t, 16)) == (0x67446698, 0, 77)
        exactly(t, 4096)
        t.sendall(
            struct.pack(">IHHQQI", 0x25609513, 0, 7, 78, 0, 4096)
        )  # BLOCK_STATUS: no context is selected
        assert struct.unpack(">IIQ", exactly(t, 16)) == (0x67446698, errno.EINVAL, 78)
        t.close()
    with c.serve("required") as s:
        t = secure(c, plain(s))
        t.sendall(option(STARTTLS))
        assert answer(t)[:2] == (STARTTLS, INVALID)
        t.close()


@check
def the_end_is_said(c):
    """whoever is disconnected, politely or not, hears from TLS that nothing was cut off"""

    def ends(s, *said):
        t = secure(c, plain(s), suppress_ragged_eofs=False)
        for x in said:
            t.sendall(x)
        while t.recv(4096):  # raises SSLEOFError where the stream just stops
            pass
        t.close()

    go = option(GO, struct.pack(">I6sH", 6, b"memory", 0))
    with c.serve("required") as s:
        ends(s, option(ABORT))
        ends(s, go, struct.pack(">IHHQQI", 0x25609513, 0, 2, 0, 0, 0))  # DISC
        ends(s, option(EXPORT_NAME, b"nothing"))
        ends(s, go, b"no request, but as long as one")


@check
def nothing_is_smuggled_in(c):
    """options that follow STARTTLS in plain text are never taken for something said over TLS"""
    with c.serve("required") as s:
        k = plain(s)
        k.sendall(option(STARTTLS) + option(STRUCTURED) + option(LIST))
        assert answer(k)[:2] == (STARTTLS, ACK)
        rest = b""
        try:
            while more := k.recv(4096):
                rest += more
        except ConnectionResetError:
            pass
        assert struct.pack(">Q", REPLY) not in rest, "an option was answered"
        k.close()
    assert "does not use TLS" in s.said, s.said


@check
def an_eager_handshake(c):
    """a client that does not wait for the answer to STARTTLS before it begins the handshake"""
    with c.serve("required") as s:
        k = plain(s)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        t = context(c).wrap_bio(incoming, outgoing, server_hostname="localhost")
        try:
            t.do_handshake()
        except ssl.SSLWantReadError:
            pass
        k.sendall(option(STARTTLS) + outgoing.read())
        assert answer(k)[:2] == (STARTTLS, ACK)
        while True:
            try:
                t.do_handshake()
                break
            except ssl.SSLWantReadError:
                incoming.write(k.recv(65536))
        t.write(option(LIST))
        k.sendall(outgoing.read())
        incoming.write(k.recv(65536))
        assert t.read(20)[:8] == struct.pack(">Q", REPLY)
        k.close()


def main():
    ap = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    ap.add_argument("--server")
    ap.add_argument("--qbd")
    ap.add_argument("--list", action="store_true")
    ap.add_argument("checks", nargs="*")
    a = ap.parse_args()
    if a.list:
        print("\n".join(f.__name__ for f in CHECKS))
        return 0
    selected = [f for f in CHECKS if not a.checks or f.__name__ in a.checks]
    if not a.server or not a.qbd or not selected:
        ap.error("say --server and --qbd, and checks that exist")
    with tempfile.TemporaryDirectory(prefix="qbd-tls-") as tmp:
        counts = run_checks(selected, Context(a.qbd, a.server, tmp))
    return 1 if counts["FAIL"] else 0 if counts["ok"] else 77


if __name__ == "__main__":
    sys.exit(main())
