# SPDX-License-Identifier: Apache-2.0
"""Records real NBD clients as inputs for fuzz_nbd_handshake, fuzz_nbd_transmit and fuzz_tls.

    record_nbd.py SERVER DIR

A proxy between tests/nbd/check_clients.py and the server keeps the first bytes of each connection.
The transmission phase begins at the magic number of the first request.
"""

import hashlib
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

KEPT = 4096
REQUEST_MAGIC = bytes.fromhex("25609513")
STARTTLS = b"IHAVEOPT\0\0\0\5"
HERE = Path(__file__).resolve().parent
CHECKS = [
    "nbdinfo",
    "options",
    "oldest_client",
    "read_write_structured",
    "read_write_simple",
    "errors",
    "many_connections",
    "garbage",
    "nbdcopy",
    "qemu_img",
    "qemu_io",
    "fio_verify",
]


def copy(source, to, note):
    try:
        while data := source.recv(1 << 16):
            note(data)
            to.sendall(data)
        to.shutdown(socket.SHUT_WR)
    except OSError:
        pass


def keep(folder, data):
    (folder / hashlib.sha1(data).hexdigest()[:10]).write_bytes(data)


def record_connection(client, address, out):
    said = bytearray()

    def note(data):
        if len(said) < KEPT:
            said.extend(data[: KEPT - len(said)])

    server = socket.socket(socket.AF_UNIX)
    server.connect(address)
    back = threading.Thread(target=copy, args=(server, client, lambda data: None), daemon=True)
    back.start()
    copy(client, server, note)
    back.join()
    client.close()
    server.close()
    if STARTTLS in said:  # with a key that the fuzzer's server does not have
        keep(out / "tls", b"\0" + said)
        return
    steps = b"".join(
        bytes([0, len(part)]) + part
        for part in (said[i : i + 60] for i in range(4, min(len(said), 900), 60))
    )
    for client_with_key in (1, 2, 3):
        keep(out / "tls", bytes([client_with_key]) + steps)
    at = said.find(REQUEST_MAGIC)
    keep(out / "nbd_handshake", b"\1" + said[: at + 28 if at >= 0 else None])
    structured = 1 if b"IHAVEOPT\0\0\0\x08" in said else 0
    if at >= 0:
        keep(out / "nbd_transmit", bytes([structured]) + said[at:])


def main():
    server, out = sys.argv[1], Path(sys.argv[2])
    with tempfile.TemporaryDirectory() as folder:
        address, proxy = f"{folder}/server", f"{folder}/proxy"
        qbd, pki, keys = Path(server).with_name("qbd"), f"{folder}/pki", Path(folder, "keys")
        keys.write_text(f"fuzz:{'cd' * 16}\n")
        for words in (["init"], ["issue", "storage", "server"], ["issue", "client", "client"]):
            subprocess.run(
                [qbd, "pki", *words, "--pki", pki], check=True, stdout=subprocess.DEVNULL
            )
        process = subprocess.Popen(
            [server, f"unix:{address}", str((96 << 20) + 512), "300", "on", f"{pki}/server", keys],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        process.stdout.readline()  # ready
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(proxy)
        listener.listen(64)

        def serve():
            while True:
                client, _ = listener.accept()
                threading.Thread(
                    target=record_connection, args=(client, address, out), daemon=True
                ).start()

        threading.Thread(target=serve, daemon=True).start()
        try:
            subprocess.run(
                [
                    sys.executable,
                    HERE.parent / "nbd" / "check_clients.py",
                    "--uri",
                    f"nbd+unix:///memory?socket={proxy}",
                    *CHECKS,
                ],
                check=True,
            )
            for credentials in (f"tls-psk-file={keys}", f"tls-certificates={pki}/client"):
                subprocess.run(
                    ["nbdinfo", "--size", f"nbds+unix://fuzz@/memory?socket={proxy}&{credentials}"],
                    check=True,
                )
        finally:
            process.terminate()
            process.wait()


main()
