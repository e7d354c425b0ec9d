#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Five hosts with real daemons go through random faults, under verifying clients and backups.

The seed determines the faults and actions of each round, but not how the daemons interleave. See
docs/internals/testing.md#the-chaos-test.
"""
import argparse
import itertools
import json
import os
import random
import signal
import sys
import time

sys.path.insert(1, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../lib/cluster"))
import qbdtest
from actions import ACTIONS, back_up
from advice import Operator
from clients import Client, IdleClient
from faults import FAULTS
from hosts import make_switch
from lab import FORMAT, Lab, ended, enter_sandbox, note
from qbdtest import MIB
from soak import Usage, bulk_client
from watcher import Watcher

BUSY_VOLUMES = 4
GIB = 1024 * MIB
THREE_COPIES, TWO_COPIES, CODED = "--replicas=3", "--replicas=2", "--erasure=2+1"
# The volumes take these layouts in turn. The first and the third volume are wide.
LAYOUTS = {
    "copies": (THREE_COPIES, THREE_COPIES, TWO_COPIES, TWO_COPIES),
    "coded": (CODED,),
    "mixed": (CODED, THREE_COPIES, TWO_COPIES, CODED),
}


def draw_faults(lab, hosts, rng):
    """Only the first fault may destroy something, because the redundancy is still complete."""
    faults = []
    for host in hosts[: rng.choice((1, 2, 2, 3, 3))]:
        # EXEMPT(one_loss_at_a_time)
        kinds = [kind for kind in FAULTS if not (faults and kind.destroys)]
        (kind,) = rng.choices(kinds, [kind.weight for kind in kinds])
        faults.append(kind(lab, host, rng))
    return faults


def replace_removed_disks(lab):
    for host in lab.hosts:
        if not lab.disks(host):
            host.crash("*-disk*")
            host.new_disk()
            host.insist("disk", "add", "--replace", host.disk(), *FORMAT)


def play_round(lab, operator, number):
    def begin(fault):
        note(f"BEGIN {fault}")
        lab.faults.append(fault)
        lab.finish(f"{fault} begins", fault.begin)

    def act(name, action, *args):
        note(f"BEGIN {name}")
        operator.start(name, action, lab, *args)

    rng = random.Random(f"{options.seed} {number}")
    hosts = rng.sample(lab.hosts, len(lab.hosts))
    if options.soak_gib:
        hosts.sort(key=lambda host: host is not lab.desk)
    lab.desk, serviced, *others = hosts
    lab.round = number
    note(f"ROUND {number}")
    heal_after = rng.choice(("10s", "10s", "15m"))
    lab.finish("a setting changes", lab.desk.insist, "cluster", "set", "heal-after", heal_after)
    encrypts = "off" if number % 2 else "on"
    lab.finish("a setting changes", lab.desk.insist, "cluster", "set", "encrypt-data", encrypts)
    length_s, faults = rng.choice((8, 15, 25, 40)), draw_faults(lab, others, rng)
    client, action = rng.choice(lab.clients[:BUSY_VOLUMES]), rng.choice([None, *ACTIONS])
    steps = [(rng.uniform(0, 8), act, f"backup of {client.volume}", back_up, client, number)]
    if action:
        name = f"{action.__name__} of {serviced.name}"
        steps.append((rng.uniform(0, 8), act, name, action, serviced))
    for fault in faults:
        at_s = 0 if fault.destroys else rng.uniform(0, 8)
        steps.append((at_s, begin, fault))
        if not fault.destroys and rng.random() < 0.25:
            steps.append((rng.uniform(at_s, length_s), operator.end_fault, fault, "by itself"))
    now_s = 0
    for at_s, function, *args in sorted(steps, key=lambda step: step[0]):
        lab.sleep(at_s - now_s)
        now_s = at_s
        function(*args)
    lab.sleep(length_s - now_s)

    # EXEMPT(waiting_and_retrying)
    if len(faults) == 1 and not action:
        for c, acked in [(c, c.acked) for c in lab.clients]:
            lab.wait(f"{c.volume} serves despite a single fault", lambda: c.acked > acked)
    operator.heal()
    for fault in list(lab.faults):
        operator.end_fault(fault, "the cluster is healthy despite it")
    lab.wait("the remaining faults end", lambda: not lab.faults)
    # EXEMPT(no_place)
    operator.start("replacing removed disks", replace_removed_disks, lab)
    operator.heal()


def report(lab, operator):
    print(f"--- the last status\n{json.dumps(operator.watcher.status, indent=1)}")
    print(f"faults that last: {', '.join(map(str, lab.faults)) or 'none'}")
    print(f"unfinished work: {', '.join(operator.busy()) or 'none'}")
    print(f"logs: {lab.t.path('host*-logs')}; earlier statuses: {lab.t.path('statuses')}")
    arguments = " ".join(f"--{k.replace('_', '-')} {v}" for k, v in vars(options).items())
    print(f"The actions are listed above. To repeat them: {sys.argv[0]} {arguments}", flush=True)


def kinds_of_clients():
    return [Client if i < BUSY_VOLUMES else IdleClient for i in range(options.volumes)]


def add_volume(lab, volume, kind, layout):
    # Only a volume above 1 GiB has several parts. It is striped over two rows of eight parts.
    is_wide = kind is Client and len(lab.clients) % 2 == 0
    size = "1025M" if is_wide else kind.size_bytes
    lab.desk.insist("volume", "create", volume, size, layout, unless="already")
    part_offsets = [mib * MIB for mib in (*range(8), *range(1016, 1024)) if is_wide]
    lab.clients.append(kind(lab, volume, options.seed, part_offsets))


def play(lab):
    lab.finish("the hosts join", lab.set_up)
    operator = Operator(lab, Watcher(lab))
    lab.t.show_logs = lambda: report(lab, operator)
    layouts = itertools.cycle(LAYOUTS[options.layouts])
    for i, kind in enumerate(kinds_of_clients()):
        lab.finish(f"vol{i} is created", add_volume, lab, f"vol{i}", kind, next(layouts))
    for copies, layout in ((2, TWO_COPIES), (3, THREE_COPIES)) if options.soak_gib else ():
        kind = bulk_client(options.soak_gib * GIB // 2)
        lab.finish(f"bulk{copies} is filled", add_volume, lab, f"bulk{copies}", kind, layout)
    operator.heal()
    usage = Usage(lab) if options.soak_gib else None

    number, until = options.first_round, time.monotonic() + 60 * options.minutes
    # Two rounds cover both values of encrypt-data.
    while time.monotonic() < until or number < options.first_round + 2:
        play_round(lab, operator, number)
        number += 1
        if usage:
            usage.sample()

    for client in lab.clients:
        client.stopping = True
    for client in lab.clients:
        lab.wait(f"all of {client.volume} is verified", lambda: not client.thread.is_alive())
    note(
        f"{number - options.first_round} rounds, {sum(c.acked for c in lab.clients)} writes, "
        f"{operator.watcher.n_statuses} statuses, {operator.watcher.n_outages} checks of an outage"
    )
    if usage:
        usage.check()


def scenario(t):
    make_switch()
    lab = Lab(t, sum(kind.size_bytes for kind in kinds_of_clients()), options.soak_gib * GIB)
    signal.signal(signal.SIGTERM, lambda *_: lab.errors.append(qbdtest.Failure("terminated")))
    try:
        play(lab)
    finally:
        ended.set()


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--seed", type=int, default=qbdtest.SEED, help="default: a new one")
parser.add_argument("--minutes", type=float, default=2, help="begin rounds for this long")
parser.add_argument("--volumes", type=int, default=BUSY_VOLUMES, help="all but 4 are nearly idle")
parser.add_argument("--layouts", choices=LAYOUTS, default="copies", help="of the volumes")
parser.add_argument("--soak-gib", type=int, default=0, help="add this much data, and check growth")
parser.add_argument("--first-round", type=int, default=1, help="skip the rounds before this one")
options = parser.parse_args()
enter_sandbox(options.seed)
qbdtest.main(scenario)
