#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Starts this build on stopped hosts that are stored at format level 1.

    test_upgrade_level_1.py COMMIT

Version 0.2 has founded the hosts in level-1/, and version 0.4 has run them without `qbd cluster
upgrade`. The level must rise by itself, and each host must get its operator key. Under load, the
hosts then change to a commit of the file `baseline` and back, and the level rises to the highest.

The stored files name paths, users and addresses, so the test provides those in namespaces of its
own. The certificates are valid until 2126, and their keys protect nothing else.
"""
import json
import os
import sys

from hosts import Api
from qbdtest import BIN, SKIPPED, eventually, main, require, run, say, wait_until
from samples import HERE, require_contents
from upgrades import InstalledHost, build_baseline, finish_load, highest_level, start_load

SAMPLE = HERE / "level-1"
USERS = {"root": 0, "qbd": 61234, "qbd-manager": 61230}
SUPERBLOCK_FEATURES = slice(152, 160)  # The bytes of features_incompat.


def unpack_hosts(t):
    os.umask(0o022)
    os.chmod(t.dir, 0o755)
    run(["mount", "--bind", t.dir, "/srv"])
    with open(t.path("passwd"), "w") as passwd:
        passwd.writelines(f"{name}:x:{n}:{n}::/:\n" for name, n in USERS.items())
    run(["mount", "--bind", passwd.name, "/etc/passwd"])
    run("ip link set lo up".split())
    run(["tar", "--numeric-owner", "-xpf", SAMPLE / "hosts.tar.xz", "-C", "/srv"])

    hosts = [InstalledHost(t, name, f"192.0.2.{i}") for i, name in enumerate("abc", 1)]
    for host in hosts:
        run(["ip", "address", "add", host.address, "dev", "lo"])
        host.dir, host.bin = f"/srv/{host.name}", f"/srv/{host.name}-bin"
        host.install(BIN)
    return hosts


def stored_levels(host):
    """Returns the levels in the books of the host's daemons, and in the superblock of its disk."""
    books = (f"nodes/{host.name}-{daemon}/book.json" for daemon in ("manager", "frontend", "disk1"))
    levels = {json.loads(host.read(book))["settings"]["level"] for book in books}
    with open(f"{host.disk()}/superblock", "rb") as superblock:
        features = int.from_bytes(superblock.read(4096)[SUPERBLOCK_FEATURES], "little")
    return levels | {1 + features.bit_length()}


def wait_level(hosts, level):
    for host in hosts:
        wait_until(f"{host.name} has stored level {level}", lambda: stored_levels(host) == {level})


def check_stored_contents(host):
    for export, digests in json.loads((SAMPLE / "contents.json").read_text()).items():
        require_contents(host.uri(export), digests)
    require([s["volume"] for s in host.json("schedule", "list")] == ["pair"], "a schedule is lost")


def change_all(hosts, loads, build, name):
    """Root's commands must work on every host in each mix of builds."""
    for changing in hosts:
        changing.change_to(build)
        for load in loads.values():
            load.wait_progress(20)
        for host in hosts:
            host.wait_healthy()
            host.qbd("snapshot", "create", f"load-{host.name}@{name}-{changing.name}")
        wait_level(hosts, 2)
        check_stored_contents(changing)


def require_only_root_operates(host, manager):
    Api(manager, host).expect(201, "POST", "/v1/tokens", {})
    daemons = Api(manager)
    tls = f"{host.dir}/tls"
    daemons.context.load_cert_chain(f"{tls}/server-cert.pem", f"{tls}/server-key.pem")
    daemons.expect(403, "POST", "/v1/tokens", {})


def check_operator_keys(hosts):
    for host in hosts:
        path = f"{host.dir}/tls/operator-cert.pem"
        wait_until(f"{host.name} has its operator key", lambda: os.path.exists(path), 120, 0.2)
        eventually(lambda: require_only_root_operates(host, hosts[0]))


def scenario(t):
    old = build_baseline(t, sys.argv[1]) / "build/release/bin"
    hosts = a, b, c = unpack_hosts(t)
    require(all(stored_levels(host) == {1} for host in hosts), "the hosts are not at level 1")

    for start in [t.popen(host.argv("cluster", "start")) for host in hosts]:
        require(start.wait() == 0, "a host does not start")
    for host in hosts:
        host.wait_healthy()
        check_stored_contents(host)
    wait_level(hosts, 2)
    check_operator_keys(hosts)
    say("the level has risen, and the hosts have their operator keys")

    loads = {}
    for host in hosts:
        volume = f"load-{host.name}"
        host.qbd("volume", "create", volume, "64M")
        loads[host.uri(volume)] = start_load(t, host.uri(volume), volume)
    a.qbd("volume", "create", "coded", "8M", "--erasure", "2+1")
    t.write_random(b.uri("coded"), "coded", 2)

    for build, name in (old, "return"), (BIN, "again"):
        change_all(hosts, loads, build, name)
        check_operator_keys(hosts)
        t.compare(c.uri("coded"), "coded")

    a.qbd("cluster", "upgrade")
    wait_level(hosts, highest_level(BIN))
    check_stored_contents(b)
    for uri, load in loads.items():
        finish_load(load, uri)


if sys.argv[-1] != "--in-namespace":
    unshare = ["unshare", "--mount", "--net"]
    if os.path.realpath(BIN).startswith("/srv/") or run([*unshare, "true"], check=False).returncode:
        print("SKIP: this test needs namespaces, and a build outside /srv")
        sys.exit(SKIPPED)
    os.execvp("unshare", [*unshare, sys.executable, *sys.argv, "--in-namespace"])
main(scenario)
