# SPDX-License-Identifier: Apache-2.0
"""Gets attachments from the API of a local cluster, as qbd attach does, but without a device."""
import http.client
import json
import socket
import ssl

from qbdtest import SCALE


def connect_to_api(c):
    address = c.read("nodes", "manager-1", "node.json")["node"]["client_address"]
    if address.startswith("unix:"):
        s = socket.socket(socket.AF_UNIX)
        s.connect(address.removeprefix("unix:"))
        return s
    context = ssl.create_default_context(cafile=f"{c.dir}/tls/ca-cert.pem")
    context.load_cert_chain(f"{c.dir}/tls/client-cert.pem", f"{c.dir}/tls/client-key.pem")
    s = socket.create_connection(tuple(address.rsplit(":", 1)))
    return context.wrap_socket(s, server_hostname="qbd-manager")


def attach(c, **body):
    """Attaches the first volume. Returns the reply, which has `token` or `error`."""
    path = f"/v1/volumes/{c.status()['id']}/attachment"
    api = http.client.HTTPConnection("qbd-manager")
    with connect_to_api(c) as api.sock:
        api.sock.settimeout(60 * SCALE)
        api.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        return json.load(api.getresponse())
