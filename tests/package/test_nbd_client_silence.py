#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The unit qbd-nbd@ ends a connection whose server is silent for a minute, and then returns.

It needs Linux 6.14 or later. If a send of an interrupted write reaches its time limit there, the
driver keeps the socket, and sends the data of a later write as the rest of that one.
"""
import deb
from client_machine import ClientMachine, copy_certificates, start_servers
from hosts import ip
from qbdtest import main, require, say

LINK = "/dev/qbd-nbd/db"
SYS = f"/sys/block/$(basename $(readlink {LINK}))"
# One request that is larger than all buffers on the way, so that no other one reaches a time limit.
WRITE_MIB = 32


def write(letter, place):
    options = f"bs={WRITE_MIB}M seek={place} count=1 oflag=direct"
    return f"taskset 1 dd if=/root/{letter} of={LINK} {options}"


def count(m, letter, place):
    read = f"dd if={LINK} bs={WRITE_MIB}M skip={place} count=1 iflag=direct status=none"
    return int(m.sh(f"{read} | tr -dc {letter} | wc -c"))


def interrupted_write(m, server):
    say("a signal interrupts a write, and the server is silent for over a minute")
    m.sh(f"for l in A B; do head -c {WRITE_MIB}M /dev/zero | tr '\\0' $l >/root/$l; done")
    m.sh(f"echo {WRITE_MIB * 1024} >{SYS}/queue/max_sectors_kb")
    ip(f"link set dev {server.name} down")

    m.sh(f"systemd-run -u first {write('A', 0)}")
    m.until(f"[ $(tr -dc 1-9 <{SYS}/inflight) ]")
    m.sh("sleep 5; systemctl kill -s STOP first; sleep 1; systemctl kill -s CONT first")
    m.sh("until systemctl -q is-failed first; do [ $SECONDS -lt 120 ]; sleep 1; done")

    # Later writes must fail. One of them would get the tag of the first.
    ip(f"link set dev {server.name} up")
    m.sh(f"systemd-run -u second {write('B', 1)}")
    m.sh("until systemctl -q is-failed second; do [ $SECONDS -lt 120 ]; sleep 1; done")

    m.sh("systemctl restart qbd-nbd@db")
    require(count(m, "B", 0) == 0, "the first write has stored data of the second")


def lone_flush(m, server):
    say("the server is silent while only a flush waits, which the device's counters do not show")
    ip(f"link set dev {server.name} down")
    m.sh(f"systemd-run -u flush sync {LINK}")
    m.sh("until systemctl -q is-failed flush; do [ $SECONDS -lt 120 ]; sleep 1; done")
    ip(f"link set dev {server.name} up")


def scenario(t):
    m = ClientMachine(t, deb.build(), "app-1")
    server, *_ = start_servers(t)
    m.first_boot()

    server.qbd("volume", "create", "db", "128M")
    server.qbd("client", "add", "app-1", t.path("pki/app-1"))
    server.qbd("volume", "allow", "db", "app-1")
    copy_certificates(t, m)
    unit = "/etc/pki/app-1/qbd-nbd@.service"
    m.sh(f"cp {unit} /etc/systemd/system/; systemctl start qbd-nbd@db")

    interrupted_write(m, server)
    lone_flush(m, server)


main(scenario)
