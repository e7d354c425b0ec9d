#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Hosts with DNS names need no name server, and still follow a name to a new address."""
import os
import re
import socket
import sys
import threading

from hosts import enter_network, ip, make_host, make_switch
from qbdtest import main, run, say, wait_until
from sites import catch_up


class NameServer:
    """Answers for the names in `records`, and drops all queries while `is_silent` is set."""

    def __init__(self, t):
        self.records, self.is_silent = {}, False
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("192.0.2.1", 53))
        threading.Thread(target=self.serve, daemon=True).start()

        with open(t.path("resolv.conf"), "w") as f:
            print("nameserver 192.0.2.1", file=f)
        run(["mount", "--bind", f.name, "/etc/resolv.conf"])

    def serve(self):
        while True:
            query, peer = self.socket.recvfrom(512)
            end = query.index(0, 12) + 5
            name = re.sub(rb"[\0-\x1f]", b".", query[13 : end - 5]).decode()
            address, asks_for_ipv4 = self.records.get(name), query[end - 3] == 1

            record = b""
            if address and asks_for_ipv4:
                record = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(address)
            header = bytes([0x85, 0x80 if address else 0x83, 0, 1, 0, bool(record), 0, 0, 0, 0])
            if not self.is_silent:
                self.socket.sendto(query[:2] + header + query[12:end] + record, peer)


class Secondary:
    """A cluster of one host, which mirrors the volume `mirrored` of the host `primary`."""

    def __init__(self, host, primary):
        self.host = host
        host.init()
        host.qbd("site", "add", "a", primary.token("--role", "site", "--name", "b"))
        primary.qbd("site", "add", "b", host.token("--role", "site", "--name", "a"))
        primary.qbd("volume", "create", "mirrored", "4M")
        primary.qbd("mirror", "add", "mirrored", "--to", "b")
        host.qbd("mirror", "add", "mirrored", "--from", "a", "--every", "5s", "--replicas", "1")
        catch_up(self)

    def mirror(self):
        return self.host.json("mirror", "list")[0]


def await_health(host):
    def is_healthy():
        return host.qbd("status", "--check", check=False).returncode == 0

    wait_until(f"{host.name} finds the cluster healthy", is_healthy, 120, 1)


def await_saved(hosts, name, address):
    def has_saved(host):
        path = f"nodes/{host.name}-frontend/names.json"
        return os.path.exists(f"{host.dir}/{path}") and address in host.read(path)

    wait_until(f"the hosts have saved {name}", lambda: all(map(has_saved, hosts)), 60)


def reboot(hosts):
    for host in hosts:
        host.kill()
    for host in hosts:
        wait_until("the daemons have ended", lambda: not any(host.pids()))
        host.qbd("cluster", "start")


def use_volume(t, storage, client, pattern):
    uri = client.attach_socket("db")
    run([*client.prefix, "qemu-io", "-f", "raw", "-c", f"write -P {pattern} 0 4M", uri])
    client.qbd("detach", "db")
    storage.qbd("bench", "db", "--runtime", "1", "--connections", "2")

    # A backup and a restore reach the front end through libnbd, which has its own lookup.
    storage.qbd("backup", "create", "db", t.path(f"target{pattern}"))
    storage.qbd("backup", "restore", t.path(f"target{pattern}"), "db", f"copy{pattern}")
    uri = storage.attach_socket(f"copy{pattern}")
    run([*storage.prefix, "qemu-io", "-f", "raw", "-c", f"read -P {pattern} 0 4M", uri])


def is_one_writer(host, other):
    """It writes through loopback, and meanwhile with its address through another front end."""
    host.qbd(
        "volume",
        "create",
        "plain",
        "4M",
        "--clients",
        "plain:127.0.0.0/8,plain:192.0.2.0/24",
    )
    script = (
        "h.pwrite(bytes(512), 0); second = nbd.NBD();"
        f"second.connect_uri('nbd://{other}/plain'); second.pwrite(bytes(512), 0)"
    )
    run(
        [
            *host.prefix,
            sys.executable,
            "-m",
            "nbd",
            "-u",
            "nbd://127.0.0.1/plain",
            "-c",
            script,
        ]
    )


def move(host, server, address):
    host.qbd("cluster", "stop")
    ip("address flush dev eth0", host.prefix)
    ip(f"address add {address}/24 dev eth0", host.prefix)
    server.records[host.address] = address
    host.qbd("cluster", "start")


def scenario(t):
    make_switch()
    server = NameServer(t)
    a, b, c, client = hosts = [make_host(t, number).shorten_sockets() for number in range(1, 5)]
    remote = make_host(t, 5)
    for host in a, b, c, remote:
        server.records[f"{host.name}.example.org"] = host.address
        host.address = f"{host.name}.example.org"

    a.init()
    b.join(a.token(), b.disk())
    c.join(a.token(), c.disk(), "--fixed-address")
    client.join(a.token("--role", "client"))
    await_health(a)
    a.qbd("volume", "create", "db", "64M")
    for host in a, b, c:
        await_saved(hosts, host.address, server.records[host.address])
    is_one_writer(b, server.records[c.address])
    secondary = Secondary(remote, a)

    say("all hosts boot without a name server")
    server.is_silent = True
    reboot([*hosts, remote])
    for host in c, client, remote:
        await_health(host)
    catch_up(secondary)
    use_volume(t, b, client, 1)

    say("a name gets a new address")
    server.is_silent = False
    move(c, server, "192.0.2.99")
    await_saved(hosts, c.address, "192.0.2.99")
    await_health(a)
    catch_up(secondary)

    say("the name server has forgotten all names")
    server.records = {}
    reboot(hosts)
    await_health(c)
    use_volume(t, c, client, 2)

    say("the mirror needs the manager that has moved")
    remote.qbd("site", "set", "a", "address", c.node("manager")["client_address"])
    catch_up(secondary)


enter_network()
if "QBD_TEST_HAS_MOUNTS" not in os.environ:
    os.environ["QBD_TEST_HAS_MOUNTS"] = "1"
    os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv])
main(scenario)
