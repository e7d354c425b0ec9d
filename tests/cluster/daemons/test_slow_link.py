#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Many connections of a daemon fill a slow link, and do not overflow its queue. The simulator has
no TCP, so this test covers the send windows (docs/internals/load.md#beats)."""
import json
import os

import nbd
from hosts import enter_network, make_host, make_switch
from qbdtest import main, require, run

READERS = 16
DATA = os.urandom(512 << 10)


def connect(host):
    client = nbd.NBD()
    client.connect_uri(host.uri("db"))
    return client


def scenario(t):
    make_switch()
    host = make_host(t, 1)
    host.init()
    host.qbd("volume", "create", "db", "16M", "--replicas", 1)
    readers = [(connect(host), nbd.Buffer(len(DATA))) for _ in range(READERS)]
    readers[0][0].pwrite(DATA, 0)
    run([*host.prefix, *"tc qdisc add dev eth0 root tbf rate 10mbit burst 32k limit 800k".split()])
    for client, buffer in readers:
        client.aio_pread(buffer, 0)
    while busy := [client for client, _ in readers if client.aio_in_flight()]:
        for client in busy:
            client.poll(1)
    require(all(buffer.to_bytearray() == DATA for _, buffer in readers), "the data differs")
    (queue,) = json.loads(run([*host.prefix, *"tc -s -j qdisc show dev eth0".split()]).stdout)
    require(queue["drops"] == 0, f"the queue has overflowed: {queue}")


enter_network()
main(scenario)
