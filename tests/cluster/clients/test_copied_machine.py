#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""A copy of a client host, or of a certificate, cannot write beside its original. A reboot and a
new address need no operator."""
import shutil
from pathlib import Path

from guests import Guest
from hosts import enter_network, ip, make_host, make_switch, refused
from qbdtest import main, require, run, say, wait_until


def write(uri, check=True):
    return run(["qemu-io", "-f", "raw", "-c", "write 0 4k", uri], check=check)


def conflict(desk, subject):
    problems = desk.json("status")["problems"]
    found = [p for p in problems if (p["code"], p["subject"]) == ("credential_copied", subject)]
    return found[0]["message"] if found else ""


def copy_host(t, original, number):
    """Returns a machine that boots from a copy of the original's files."""
    copy = make_host(t, number).shorten_sockets()
    shutil.copytree(
        original.dir, copy.dir, ignore=shutil.ignore_patterns("run"), dirs_exist_ok=True
    )
    for config in Path(copy.dir).glob("nodes/*/node.json"):
        config.write_text(config.read_text().replace(original.dir, copy.dir))
    copy.change_boot_id()
    copy.qbd("cluster", "start")
    return copy


def a_copy_of_a_host_is_refused(t, desk, app):
    guest = Guest(t, "original", app, app.qbd("attach", "db", "--socket").stdout.strip())
    require(guest.writes(), "the original cannot write")

    copy = copy_host(t, app, 6)
    refused(copy.qbd("attach", "db", "--socket", check=False), f"machine at {app.address} has")
    wait_until("the status names the copy", lambda: copy.address in conflict(desk, app.name))
    require(app.address in conflict(desk, app.name), "the status lacks the original")

    say("a detach on the copy leaves the token alone, even while the original is not connected")
    guest.quit()
    copy.qbd("detach", "db")
    require(desk.json("volume", "show", "db")["attached_to"] == app.name, "the token has ended")
    write(app.attach_socket("db"))
    return copy


def the_earlier_boot_stays_out(t, desk, app, copy):
    uri = app.attach_socket("db")
    write(copy.attach_socket("db"))
    copy.qbd("cluster", "stop")

    app.qbd("cluster", "stop")
    app.qbd("cluster", "start")
    require("one of the two is a copy" in write(uri, check=False).stderr, "the earlier boot writes")

    say("its next boot needs no manager")
    desk.kill("*-manager")
    app.qbd("cluster", "stop")
    app.change_boot_id()
    app.qbd("cluster", "start")
    write(uri)
    desk.qbd("cluster", "start")


def a_certificate_writes_from_one_address(t, holder, standby, first, second):
    holder.qbd("client", "add", "hv", t.path("hv"))
    holder.qbd("volume", "create", "vm", "16M", "--replicas", "1", "--clients", "hv")
    keeper = Guest(t, "keeper", second, holder, "vm+ro", t.path("hv"))

    for server in holder, standby:
        guest = Guest(t, "first", first, server, "vm+single", t.path("hv"))
        require(guest.writes(), "the first machine cannot write")
        copy = Guest(t, "second", second, standby, "vm+single", t.path("hv"))
        require(f"has the writer's lock at {first.address}" in copy.refusal, copy.refusal)
        require(guest.writes(), "the second machine has cut the first one off")
        wait_until("the status names both", lambda: second.address in conflict(holder, "hv"))

        say("the first machine falls silent, as after a change of its address")
        ip(f"link set dev {first.name} down")
        moved = Guest(t, "moved", second, holder, "vm+single", t.path("hv"))
        require(moved.writes(), f"the machine cannot write from its new address: {moved.refusal}")
        guest.kill()
        moved.quit()
        ip(f"link set dev {first.name} up")
    keeper.quit()


def scenario(t):
    make_switch()
    a, b, first, second = (make_host(t, number) for number in (1, 2, 3, 4))
    a.init(clients="")
    b.join(a.token(), b.disk())

    app = make_host(t, 5).shorten_sockets()
    app.change_boot_id()
    app.qbd("cluster", "join", a.token("--role", "client"), "--no-systemd", "--name", app.name)
    a.qbd("volume", "create", "db", "16M", "--replicas", "1", "--clients", app.name)

    copy = a_copy_of_a_host_is_refused(t, a, app)
    the_earlier_boot_stays_out(t, a, app, copy)
    a_certificate_writes_from_one_address(t, a, b, first, second)


enter_network()
main(scenario)
