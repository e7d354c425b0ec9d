#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""The resource agent passes ocf-tester, and fences only its own attachments.

Pacemaker has no resource here. It only keeps the agent's record, and the test calls the actions.
"""
import signal

from hosts import refused
from pacemaker_hosts import AGENT, make_hosts, run_test, wait_until_healthy
from qbdtest import require, say, wait_until

FAILED, NOT_CONFIGURED, NOT_RUNNING = 1, 6, 7
CALL = "OCF_ROOT=/usr/lib/ocf OCF_RESKEY_CRM_meta_interval=10000 OCF_RESKEY_volume=db"
RECORD = "crm_attribute --type crm_config --set-name qbd --name qbd-db"
FOREIGN = "Pacemaker has not made the attachment of db to"


def agent(host, action, status=0, text="", variables=""):
    r = host.run(f"{CALL} {variables} {AGENT} {action}", check=False)
    require(r.returncode == status and text in r.stderr, f"{action} on {host.name}: {r}")


def attachments(host):
    listed = host.json("volume", "show", "db")["attachments"]
    return {a["host"]: a["attachment_id"] for a in listed if "attachment_id" in a}


def require_untouched(owner, other):
    """No action on either host may take or end the manual attachment of `owner`."""
    before = attachments(owner)
    require(list(before) == [owner.name], before)
    for host in other, owner:
        agent(host, "monitor", NOT_RUNNING)
        agent(host, "start", FAILED, f"{FOREIGN} {owner.name}")
        agent(host, "stop")
    require(attachments(owner) == before, "the manual attachment has ended")
    owner.run("test -e /dev/qbd/db; qbd detach db")


def ocf_tester_passes(a, b, c):
    say(a.run(f"ocf-tester -n db -o volume=db {AGENT}").stdout)


def bad_configuration_is_refused(a, b, c):
    agent(a, "start", NOT_CONFIGURED, "name of a volume", "OCF_RESKEY_volume=db@snapshot")
    agent(a, "start", NOT_CONFIGURED, "clone", "OCF_RESKEY_CRM_meta_clone_max=3")
    missing = "OCF_RESKEY_volume=missing OCF_RESKEY_CRM_meta_timeout=1000"
    agent(a, "start", FAILED, "qbd volume show missing", missing)
    agent(a, "stop", variables=missing)


def start_fences_and_stop_does_not(a, b, c):
    agent(a, "start")
    agent(b, "start")
    wait_until("the fence is noticed", lambda: a.json("attach", "--list")[0]["fenced"])
    agent(a, "monitor", FAILED, "was fenced")

    before = attachments(b)
    for host in a, a, c:
        agent(host, "stop")
        agent(host, "monitor", NOT_RUNNING)
    require(attachments(b) == before and list(before) == [b.name], "a stop has fenced")
    agent(b, "monitor")
    agent(b, "stop")


def manual_attachment_on_the_recorded_host_stays(a, b, c):
    for options in "", "--shared":
        agent(a, "start")
        agent(a, "stop")
        a.run(f"qbd attach db {options}")
        require_untouched(a, b)


def manual_command_cannot_continue_the_attachment(a, b, c):
    """After a reboot, it would get the token that the record names."""
    agent(a, "start")
    a.run("rm /dev/qbd/db")
    agent(a, "monitor", NOT_RUNNING)
    refused(a.qbd("attach", "db", "--socket", check=False), "pacemaker has attached db")
    agent(a, "start")
    agent(a, "stop")


def forced_manual_attachment_stays(a, b, c):
    agent(a, "start")
    c.run("qbd attach db --force")
    agent(a, "stop")
    require_untouched(c, a)


def old_id_fences_nothing(a, b, c):
    agent(a, "start")
    old = attachments(a)[a.name]
    require(a.json("attach", "--list")[0]["attachment_id"] == old, "the host has another id")
    agent(a, "stop")
    a.run("qbd attach db")
    fence = ["detach", "db", "--host", a.name, "--force", "--attachment", old]
    for host in a, b:
        refused(host.qbd(*fence, check=False), "has another id")
    require_untouched(a, b)


def monitor_restores_the_record(a, b, c):
    """Without the record, the attachment is like that of another Pacemaker cluster."""
    agent(a, "start")
    b.run(f"{RECORD} --delete")
    agent(b, "start", FAILED, FOREIGN)

    a.run("qemu-io -f raw -c 'sleep 600000' nbd+unix://?socket=/dev/qbd/db &>/dev/null &")
    wait_until("a client", lambda: a.json("attach", "--list")[0]["state"] == "connected")
    agent(a, "monitor")
    agent(b, "start")
    agent(a, "stop")
    agent(b, "stop")


def crash_during_a_start_blocks_nothing(a, b, c):
    a.run(f"touch /run/hang-after-attach; {CALL} {AGENT} start &>/dev/null &")
    a.run("until [ -e /dev/qbd/db ]; do sleep 0.1; done")
    a.crash()
    agent(b, "start")
    a.boot()
    wait_until("it has returned", lambda: len(a.status().online) == 3, 60, 1)
    agent(b, "stop")
    wait_until_healthy(b)


def interrupted_start_exposes_no_manual_attachment(a, b, c):
    """No other start replaces the record. Pacemaker runs a stop, or a probe after a reboot."""
    probe = "OCF_RESKEY_CRM_meta_interval=0"
    a.run(f"{RECORD} --update {a.name}")
    agent(a, "stop")
    a.run("qbd attach db")
    require_untouched(a, b)

    a.run(f"{RECORD} --update {a.name}; qbd attach db")
    agent(a, "monitor", NOT_RUNNING, variables=probe)
    require_untouched(a, b)

    a.run(f"{RECORD} --update {a.name}; qbd attach db --tag pacemaker; rm /dev/qbd/db")
    agent(a, "monitor", NOT_RUNNING, variables=probe)
    record = a.run(f"{RECORD} --query --quiet").stdout.strip()
    require(record == f"{a.name}/{attachments(a)[a.name]}", record)
    agent(a, "stop")


def abandoned_start_fences_nothing(a, b, c):
    """The host b is cut off during its start, and returns after a has started the volume."""
    start = f"{CALL} OCF_RESKEY_CRM_meta_timeout=1200000 {AGENT} start"
    b.run(f"touch /run/refuse-show; ({start} 2>/run/reason || touch /run/ended) &>/dev/null &")
    b.run("until [ -e /run/refused ]; do sleep 0.1; done")
    agent(a, "start")
    before = attachments(a)

    b.run("rm /run/refuse-show; until [ -e /run/ended ]; do sleep 0.1; done")
    require(attachments(a) == before, "the abandoned start has fenced the healthy host")
    b.run(f"grep 'meanwhile started db on {a.name}' /run/reason")
    agent(a, "stop")


def damaged_file_on_an_idle_host_blocks_nothing(a, b, c):
    path = f"{c.dir}/attach/777.json"
    c.run(f"mkdir -p {c.dir}/attach; touch {path}; ! qbd attach --list --json")
    agent(c, "monitor", NOT_RUNNING)
    agent(c, "stop")
    c.run(f"rm {path}")


def stop_needs_no_manager(a, b, c):
    agent(a, "start")
    for host in a, b, c:
        host.kill("*-manager", signal.SIGKILL)
    agent(a, "monitor")
    agent(a, "stop")
    agent(a, "monitor", NOT_RUNNING)
    agent(b, "start", FAILED, "does not answer", "OCF_RESKEY_CRM_meta_timeout=1000")

    for host in a, b, c:
        host.qbd("cluster", "start")
    refused(a.qbd("attach", "db", "--socket", check=False), "pacemaker has attached db")
    agent(b, "start")
    agent(a, "start")


STEPS = [
    ocf_tester_passes,
    bad_configuration_is_refused,
    start_fences_and_stop_does_not,
    manual_attachment_on_the_recorded_host_stays,
    manual_command_cannot_continue_the_attachment,
    forced_manual_attachment_stays,
    old_id_fences_nothing,
    monitor_restores_the_record,
    crash_during_a_start_blocks_nothing,
    interrupted_start_exposes_no_manual_attachment,
    abandoned_start_fences_nothing,
    damaged_file_on_an_idle_host_blocks_nothing,
    stop_needs_no_manager,
]


def scenario(t):
    hosts = make_hosts(t)
    for step in STEPS:
        say(step.__name__.replace("_", " "))
        step(*hosts)


run_test(scenario)
