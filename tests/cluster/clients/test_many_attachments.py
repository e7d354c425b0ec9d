#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A client host attaches 500 volumes with the default options, and uses all of them at once."""
import concurrent.futures
import resource

import nbd
from hosts import Api, Host
from qbdtest import BLOCK, MIB, main, require, run, say

VOLUMES = 500


def connect(uri):
    """Like the worker of a device, each client leaves a second connection in the handshake."""
    client, info = nbd.NBD(), nbd.NBD()
    client.connect_uri(uri)
    info.set_opt_mode(True)
    info.connect_uri(uri)
    info.opt_info()
    return client, info


def connect_all(uris):
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        return list(pool.map(connect, uris))


def block(number):
    return number.to_bytes(2, "little") * (BLOCK // 2)


def scenario(t):
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    storage, host = Host(t, "storage"), Host(t, "client").shorten_sockets()
    storage.init("--fixed-address")
    host.join(storage.token("--role", "client"))
    api, uris = Api(storage, storage), []
    for number in range(VOLUMES):
        api.expect(
            201, "POST", "/v1/volumes", {"name": f"v{number}", "size_bytes": MIB, "replicas": 1}
        )
        uris.append(host.attach_socket(f"v{number}"))
    say(f"{VOLUMES} volumes are attached")
    clients = connect_all(uris)
    for number, (client, _) in enumerate(clients):
        client.pwrite(block(number), 0)
    states = [a["state"] for a in host.json("attach", "--list")]
    require(states == ["connected"] * VOLUMES, states)
    for h in storage, host:
        status = f"/proc/{next(h.pids('*-frontend'))}/status"
        say(f"the front end of {h.name}: {run(['grep', 'VmRSS', status]).stdout.strip()}")
    host.qbd("host", "restart", "--yes")
    for number, (client, _) in enumerate(connect_all(uris)):
        require(client.pread(BLOCK, 0) == block(number), f"v{number} has other data")


main(scenario)
