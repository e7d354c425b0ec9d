#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Rollbacks and clones of lists wait for format level 3, except with the programs of 0.4."""
from controller import api_address, credentials, start_controller
from controller_lab import SIZE, Controller, creation, from_volume
from csitest import Driver
from hosts import refused
from qbdtest import BIN, main, require, run
from upgrades import SOURCE, InstalledHost, build_baseline

ONE_COPY = {"replicas": "1"}


def use_lists(host, build, name):
    """Rolls a list back, and clones it from a snapshot and from its present contents."""
    for words in (
        ["rollback", "db,wal@s", "--yes"],
        ["clone", "db,wal@s", f"db-{name},wal-{name}"],
        ["clone", "db", f"live-{name}"],
    ):
        yield run([f"{build}/qbd", *host.argv("volume", *words)[1:]], check=False)


def require_clones(csi, origin, name):
    clone = csi.create(name, parameters=ONE_COPY, **from_volume(origin))
    require(clone != origin, "the clone is its origin")


def scenario(t):
    commit = (SOURCE / "tests/compat/baseline").read_text().split()[-1]
    old = build_baseline(t, commit) / "build/release/bin"
    host = InstalledHost(t, "a").install(old)
    host.init()
    for name in "db", "wal":
        host.qbd("volume", "create", name, "4M", "--replicas", 1)
    host.qbd("snapshot", "create", "db,wal@s")
    host.install(BIN)
    host.qbd("host", "restart", "--force", "--yes")  # The volumes have no other host.

    csi = Controller(start_controller(t, host))
    options = "--managers", api_address(host), "--credentials", credentials(t, host)
    old_csi = Controller(Driver(t, "controller", *options, program=old / "qbd-csi"))
    origin = csi.create("origin", parameters=ONE_COPY)

    for result in use_lists(host, BIN, "early"):
        refused(result, "qbd cluster upgrade")
    clone = creation("early", SIZE, parameters=ONE_COPY, **from_volume(origin))
    message = csi.refuses("UNAVAILABLE", "CreateVolume", **clone)
    require("format level" in message, message)
    for result in use_lists(host, old, "before"):
        require(result.returncode == 0, result)
    require_clones(old_csi, origin, "before")

    host.qbd("cluster", "upgrade")
    for result in *use_lists(host, old, "old"), *use_lists(host, BIN, "new"):
        require(result.returncode == 0, result)
    require_clones(old_csi, origin, "old")
    require_clones(csi, origin, "new")


main(scenario)
