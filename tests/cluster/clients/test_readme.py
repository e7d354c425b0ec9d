#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Runs the README's commands for qemu, fio and qbd rebuild, and the guide's commands for fio.

The three servers have the README's names and addresses, in network namespaces. Only the new drive
is replaced, by a directory. package/readme runs the commands for a client machine.
"""
import os
import shutil

from guide import guide
from hosts import SMALL, enter_network, ip, make_host, make_switch
from qbdtest import main, require, wait_until

*_, FIO, REBUILD = guide("../../README", "Use it")
JOBS = 4


def start_servers(t):
    ip("link set lo up")
    make_switch()
    hosts = [make_host(t, number).shorten_sockets() for number in (1, 2, 3)]
    hosts[0].init(clients="plain:192.0.2.1/32")
    for host in hosts[1:]:
        host.join(hosts[0].token(), host.disk())
    return hosts


def run_with_several_jobs(host, recipe):
    """The jobs write less than the recipe says, to save time."""
    script = recipe.replace("fio ", f"fio --numjobs={JOBS} ").replace("--size=64M", "--size=4M")
    report = host.sh(script)
    require(report.count("err= 0") == JOBS and "WRITE: bw=" in report, "a job has not written")


def measure(t, host):
    run_with_several_jobs(host, FIO)
    host.qbd("volume", "delete", "test", "--yes")

    create, with_tls, on_socket = guide("attach", "Test with fio")
    host.qbd("client", "add", "app-1", t.path("app-1"))
    host.sh(create)
    run_with_several_jobs(host, on_socket)

    # libnbd has a fixed path for the credentials of root, so the recipe gets a private /etc.
    os.makedirs(t.path("etc/pki"))
    shutil.copytree(t.path("app-1"), t.path("etc/pki/app-1"))
    prefix, host.prefix = host.prefix, [*host.prefix, "unshare", "--mount"]
    run_with_several_jobs(host, f"mount --bind {t.path('etc')} /etc\n{with_tls}")
    host.prefix = prefix


def lose_disk(host):
    host.kill("*-disk1")
    wait_until("the replica has ended", lambda: not any(host.pids("*-disk1")))
    shutil.rmtree(host.disk())


def rebuild(t, hosts):
    hosts[0].qbd("volume", "create", "db", "10G")
    uri = hosts[0].uri("db")
    t.write_random(uri, "before", 4)

    lose_disk(hosts[2])
    report = hosts[2].sh(REBUILD.replace("/dev/sdc", " ".join([hosts[2].disk(2), *SMALL])))
    require("qbd cluster start on host3" in report, "the rebuild does not release the drive")
    hosts[2].sh("qbd cluster start")
    hosts[0].wait_healthy()

    # Every majority now includes the rebuilt disk.
    lose_disk(hosts[1])
    t.compare(uri, "before")
    t.write_random(uri, "after", 4)
    t.compare(uri, "after")


def scenario(t):
    hosts = start_servers(t)
    measure(t, hosts[1])
    rebuild(t, hosts)


enter_network()
main(scenario)
